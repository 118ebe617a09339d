cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class RecentBudget:
    cdef public i64 free_bytes
    cdef public dict holders


@cython.final
cdef class RecentBatches:
    cdef RecentBudget _budget
    cdef list _batches, _offsets
    cdef i64 _newest, _end, _size_bytes

    cpdef add(self, i64 base_offset, i64 next_offset, bytes batch)

    @cython.locals(first=i64, end=i64, boundary=i64, data=bytes)
    cpdef bytes read(self, i64 offset, i64 max_bytes, i64 upper_bound)
    cpdef clear(self)
