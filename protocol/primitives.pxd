cimport cython

from ottla.log.primitives cimport i64


@cython.freelist(2)
cdef class Cursor:
    cdef public i64 position, _size
    cdef public object _data
    cdef i64 _elements_max, _elements_left

    cpdef i64 skip(self, i64 size)
    cpdef tuple fields(self, layout)
    cpdef i64 int16(self)
    cpdef i64 int32(self)

    @cython.locals(value=i64, byte=i64, shift=i64)
    cpdef i64 uvarint(self)
    cpdef bytes take(self, i64 size)

    @cython.locals(count=i64, byte=i64)
    cpdef counted(self, bint flexible)

    @cython.locals(length=i64, byte=i64)
    cpdef str string(self, bint flexible)
    cpdef tags(self, bint flexible)


cpdef bytes uvarint(i64 value)
cpdef bytes string(str text, bint flexible)
cpdef bytes count(i64 length, bint flexible)
cpdef bytes size(i64 length, bint flexible)
