cimport cython

from ottla.log.primitives cimport i64

cdef dict _KEYS


@cython.final
cdef class RequestFrameReader:
    cdef public i64 bytes_min, bytes_max, _length, _filled
    cdef public bint shortens_produce, between_requests
    cdef public object memory, _shared, _oversized, _frame, _spare
    cdef bytes _start
    cdef bytearray _shared_bytes

    cpdef buffer(self)
    cpdef list received(self, i64 size)

    @cython.locals(position=i64, length=i64, end=i64)
    cdef list _split(self, bytearray data, i64 size)


@cython.final
@cython.no_gc
cdef class RequestHeader:
    cdef readonly i64 version, correlation_id, body_at
    cdef readonly bint is_supported
    cdef readonly object key, client_id


@cython.locals(oldest=i64, newest=i64, flexible_since=i64, end=i64)
cpdef RequestHeader read_header(frame)
