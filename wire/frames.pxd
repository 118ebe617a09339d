cimport cython

from ottla.log.primitives cimport i64


cdef class ExtensionBase:
    pass


@cython.final
cdef class MaskingKeys:
    cdef object _rng
    cdef bytes _drawn
    cdef Py_ssize_t _at

    cpdef bytes next(self)


cpdef bytes small_frame(bytes payload)
cpdef bytes small_masked_frame(bytes payload, bytes key)


@cython.final
cdef class FrameReader:
    cdef public bint is_idle, paused, _masked
    cdef public i64 _max, _filled
    cdef public bytearray _data
    cdef public object scratch, memory, _take, _spare, _rest, _head, _body, _fragments, _fragments_opcode

    cpdef buffer(self)
    cpdef bint continues_large(self, i64 size)

    @cython.locals(start=i64)
    cpdef whole_message(self, i64 size)
