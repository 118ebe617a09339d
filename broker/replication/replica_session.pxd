cimport cython

from ottla.broker.replication.replica cimport Replica, is_in_newest_epoch, read_data
from ottla.broker.replication.replica_roles cimport PartitionLeader, SessionClock
from ottla.log.primitives cimport i64
from ottla.protocol.frames cimport decode_short_request, encode_short_response

cdef double _NEVER

cdef class ReplicaSession


@cython.final
cdef class CachedPartition:
    cdef public ReplicaSession session
    cdef public Replica replica
    cdef public PartitionLeader leader
    cdef public object fetch, number, backlog
    cdef public i64 sent_end, sent_high_watermark, sent_log_start, refused_offset
    cdef public bint sent, has_caught_up

    cpdef bint is_in_sync(self)
    cpdef tuple result(self, i64 size)
    cpdef readable(self, replica)
    cpdef advanced(self, replica)


@cython.final
cdef class ReplicaSession:
    cdef public SessionClock clock
    cdef public dict ready, advanced, errors, _entries, _held_back
    cdef public object follower, on_ready, pushes, throttle
    cdef i64 _out_of_sync_bytes
    cdef object _find, _time, _absent, _let_go, _numbers

    @cython.locals(entry=CachedPartition, acknowledges=bint)
    cpdef receive_short(self, list positions)

    @cython.locals(entry=CachedPartition)
    cpdef receive_synced(self, list positions)
    cdef _continue(self, CachedPartition entry, i64 offset, log_start, bint acknowledges)

    @cython.locals(entry=CachedPartition, size=i64)
    cpdef tuple collect_short(self, i64 budget)
    cdef _read(self, CachedPartition entry, i64 budget, bint is_first)
    cdef _read_fitting(self, CachedPartition entry, i64 size, i64 budget, bint is_first)
    cpdef read(self, CachedPartition entry, fetch, i64 size)


@cython.final
cdef class FollowerStream:
    cdef public ReplicaSession _session
    cdef double _due_s, _wait_s, _timer_due_s
    cdef i64 _bytes_max, _responses_sent
    cdef bint _is_short, _poll_scheduled, _is_over
    cdef object _stream, _metrics, _loop, _timer, _over, _close_code, _reason

    # callbacks: _take, _poll, _poll_soon
    cdef _await_response(self)

    @cython.locals(size=i64, parts=list, head=object)
    cdef _respond(self)
