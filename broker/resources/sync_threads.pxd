cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class SyncThreads:
    cdef i64 _threads_max, _unfinished
    cdef list _threads
    cdef object _name, _calls

    # callbacks: submit, _work, _finish
