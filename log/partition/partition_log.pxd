cimport cython

from ottla.log.batch.records cimport RecordBatch
from ottla.log.batch.validation cimport BatchRules, validated, validated_from_leader
from ottla.log.partition.data_directory cimport DataDirectory, SyncPoint
from ottla.log.partition.log_tail cimport LogTail
from ottla.log.partition.producer_state cimport ProducerStateManager
from ottla.log.partition.recent_batches cimport RecentBatches
from ottla.log.primitives cimport i64
from ottla.log.segment.segment cimport Segment
from ottla.log.segment.segments cimport SegmentList


@cython.final
@cython.no_gc
@cython.freelist(2)
cdef class AppendResult:
    cdef readonly i64 base_offset, last_offset
    cdef readonly bint is_duplicate
    cdef readonly object log_append_time_ms


@cython.final
cdef class PartitionLog:
    cdef public i64 log_start_offset, log_end_offset, written_log_start, empty_batches_end, markers_end
    cdef public bint may_need_syncs, refuses_producers, has_aborted, _is_clean, counts_once_durable, awaits_last_sync
    cdef public SegmentList _segments
    cdef public ProducerStateManager _producers
    cdef public DataDirectory _shared
    cdef public SyncPoint _sync_point
    cdef public RecentBatches recent
    cdef public LogTail tail
    cdef readonly BatchRules rules
    cdef public object latest_epoch, _saved_epoch, remote, removals, _epochs, _clock
    cdef public object topic_partition, topic_id, directory, cut_bytes, first_dirty_offset, missing_from, cuts, moves
    cdef public object _storage, _has_remote_epochs, _snapshots, _swap, _durability, _replay, on_change
    cdef object __weakref__

    @cython.locals(segment=Segment)
    cpdef read_zero_copy(self, offset, max_bytes, upper_bound)
    cpdef i64 durable_log_start(self)
    cpdef i64 last_stable_offset(self, i64 high_watermark)

    @cython.locals(batch=RecordBatch, result=AppendResult)
    cpdef AppendResult append_as_leader(
        self, data, leader_epoch, bint allow_unknown_producer=*, bint in_transaction=*, bint by_coordinator=*, now_ms=*
    )
    cdef _append_stamped(self, RecordBatch batch, leader_epoch, time_ms, i64 now_ms)
    cpdef i64 append_as_follower(self, data, now_ms=*, bint is_follower=*)

    @cython.locals(last=RecordBatch, batch=RecordBatch)
    cdef _append_run(self, list run, parts, i64 size, i64 now_ms, bint is_follower=*)
