cimport cython

from ottla.broker.replication.replica cimport Replica
from ottla.broker.replication.replica_roles cimport PartitionFollower
from ottla.log.primitives cimport i64
from ottla.protocol.frames cimport decode_short_response, encode_short_request

cdef class ReplicaFetcher


@cython.final
cdef class _Named:
    cdef ReplicaFetcher fetcher
    cdef Replica replica
    cdef PartitionFollower follower
    cdef object key, number, last_epoch
    cdef i64 fetch_offset
    cdef public bint is_dropped

    cdef bint is_continued(self)


@cython.final
cdef class _PostponedFetch:
    cdef ReplicaFetcher fetcher
    cdef object timer
    cdef i64 unsynced


@cython.final
cdef class ReplicaFetcher:
    cdef _PostponedFetch _postponed
    cdef public dict _replicas, _to_fetch, _forget, _named, _retries, _caught_up, _synced
    cdef public set _damaged, _preparing
    cdef public i64 _outstanding
    cdef bint _got_response, _send_scheduled, _is_silent
    cdef public object leader, _link, _lost, _clock, _numbers, _absent, _guard, _follower_throttle, _connect
    cdef public object _wait_ms_max, _partition_bytes_max, _tasks, _disk, _has_capacity, _held, _senders
    cdef object _failing_since_s, _warned_s, _fetches_unsynced, _loop

    # callbacks: _on_response, _acknowledge_synced, fetch_now, committed, take, send_short, send_synced
    cpdef synced(self, _Named named)
    cdef _handle(self, frame)

    @cython.locals(named=_Named)
    cdef bint _awaits_sync(self)
    cdef _send_safely(self, bint is_fetch)
    cdef _send(self, link)

    @cython.locals(named=_Named)
    cdef _send_synced(self, link)

    @cython.locals(named=_Named)
    cdef list _continued(self)

    @cython.locals(named=_Named)
    cdef _apply_short(self, list response)

    @cython.locals(named=_Named)
    cdef _apply_push(self, push, link)
    cdef _replicate(self, _Named named, batches, i64 high_watermark, log_start, now_ms)
