cimport cython

from ottla.broker.metrics.topic_traffic cimport TopicStats
from ottla.broker.replication.replica_roles cimport PartitionFollower, PartitionLeader, SessionClock
from ottla.log.batch.records cimport RecordBatch
from ottla.log.partition.partition_log cimport AppendResult, PartitionLog
from ottla.log.primitives cimport i64


@cython.final
cdef class ProducePurgatory:
    cdef list _offsets, _waiters
    cdef dict _discarded

    cdef add(self, required, waiter)

    @cython.locals(count=Py_ssize_t)
    cdef list release(self, high_watermark)
    cdef list drain(self)


@cython.final
cdef class Replica:
    cdef public PartitionLog log
    cdef public PartitionLeader leader
    cdef public PartitionFollower follower
    cdef public i64 _high_watermark, copied_clean_below
    cdef public bint is_throttled, is_internal
    cdef public ProducePurgatory _acks, _durable
    cdef public tuple _log_readers
    cdef public dict _readers, _next_change, _trims
    cdef public set confirmed
    cdef public TopicStats traffic
    cdef public object topic_id, partition, leader_epoch, name, loader, known_leader, pointer, run_blocking
    cdef public object truncated_epoch
    cdef public object _is_current, on_growth, on_deletion, on_suspicion, trim_remote
    cdef object __weakref__

    cpdef PartitionLeader require_leader(self)
    cpdef AppendResult append(
        self, batch, bint need_all, bint allow_unknown_producer=*, bint in_transaction=*, bint by_coordinator=*, now_ms=*
    )
    cdef _note_growth(self, PartitionLeader leader)
    cpdef when_committed(self, required, waiter)
    cpdef when_durable(self, required, waiter)
    cpdef synced(self)
    cpdef i64 held(self)
    cpdef follower_fetched(self, replica, i64 offset, SessionClock session, log_start=*)
    cdef _committed(self)
    cpdef replicate(self, batches, i64 committed, log_start, now_ms)
    cpdef watch_once(self, reader)
    # callbacks: wake_readers


cpdef PartitionLeader check_epoch(Replica replica, epoch)
cpdef bint is_in_newest_epoch(PartitionLog log, i64 offset, last_epoch)
cpdef check_position(Replica replica, fetch)
cpdef tuple read(Replica replica, fetch, i64 max_bytes, bint committed=*, bint skips_empty=*)
cdef tuple _with_aborted(Replica replica, fetch, result, data)

@cython.locals(offset=i64, size=i64, data=object)
cpdef read_data(Replica replica, fetch, i64 max_bytes, i64 limit, bint skips_empty=*)
cpdef response_of(Replica replica, PartitionLeader leader, size, diverging)
