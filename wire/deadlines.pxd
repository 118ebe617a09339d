cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class Deadlines:
    cdef public i64 _number
    cdef public double _timer_due_s
    cdef public dict _recent, _wanted
    cdef public object _heap, _time, _timer

    @cython.locals(due_s=double, number=object)
    cpdef add(self, double wait_s, expired)
    cpdef discard(self, number)
