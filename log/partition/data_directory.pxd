cimport cython

from ottla.log.primitives cimport i64

cdef class SyncPoint


@cython.final
cdef class DataDirectory:
    cdef public i64 appended_bytes, unsynced_bytes, unsynced_bytes_max, _unchecked_bytes, _checked_at_ms
    cdef public bint is_full, is_short
    cdef i64 _epoch_files, _epoch_files_second
    cdef public object failed, path, recent_budget, producer_expiration_ms, reserve_bytes, _storage, _clock
    cdef public object producer_expiration_min_ms, unwritten_limits, changed_logs, journal
    cdef public object on_flush_wanted, before_recovery_point_falls, on_synced, on_low_space, trash_bytes

    # callbacks: has_capacity
    cpdef bint admit(self, i64 size_bytes, i64 now_ms)
    cpdef note_appended(self, i64 size_bytes, SyncPoint point)


@cython.final
cdef class SyncPoint:
    cdef i64 appended_total, synced_total, _generation
    cdef object _floor, _synced
