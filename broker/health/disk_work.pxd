cimport cython

from ottla.log.primitives cimport i64

cdef class DiskWork


@cython.final
cdef class _Call:
    cdef DiskWork owner
    cdef public bint is_awaited
    cdef public double queued_s
    cdef public object kind, pool, work, began_s, on_done

    # callbacks: run, done


@cython.final
cdef class DiskWork:
    cdef readonly object now_s
    cdef set _calls
    cdef dict _finished_s
    cdef double _longest_s, _awaited_s
    cdef i64 _awaited_count

    # callbacks: _submit
    cdef finish(self, _Call call)
