cimport cython

from ottla.log.batch.records cimport RecordBatch
from ottla.log.primitives cimport i64


@cython.locals(base_offset=object)
cpdef offset_after(data)


@cython.final
cdef class Segment:
    cdef public i64 base_offset, next_offset, size_bytes, index_bytes, accepts_until_ms, arrived_ms
    cdef public i64 _index_interval_bytes, _unindexed_bytes, _largest_ms, _largest_offset, _synced_bytes, _stored_arrival_ms
    cdef public bint _largest_is_known, is_sealed
    cdef public object _file, first_append_ms
    cdef public dict _starts
    cdef public bint closed, indexes_unsynced, cut_unsynced
    cdef public object path, index, time_index, aborted, cuts, last_batch, _state, _first_timestamp, _storage

    cdef _read(self, offset, max_bytes, upper_bound, bint may_be_piece)
    cpdef read_zero_copy(self, offset, max_bytes, upper_bound)
    cdef tuple _extent(self, offset, max_bytes, upper_bound)

    @cython.locals(position=i64, cursor=i64)
    cdef _find(self, offset)

    @cython.locals(position=i64, base_offset=object)
    cdef tuple _whole_batches(self, data, i64 start, offset, upper_bound)
    cdef i64 _checked_size(self, i64 length, i64 position)
    cdef _remember_start(self, offset, position)
    cpdef bint has_capacity_for(self, i64 size_bytes, i64 last_offset, i64 segment_bytes)

    @cython.locals(batch=RecordBatch, is_indexed=bint, start=i64, position=i64)
    cpdef append(self, parts, list batches)
    cpdef bint note_batch(self, RecordBatch batch, i64 position)
    cdef _largest_timestamp(self)
