cimport cython


@cython.final
cdef class LazyTimeout:
    cdef public object _limit_s, _expired, _progress, _reached, _loop, _since_s, _timer

    cpdef guard(self)
