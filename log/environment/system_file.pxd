from ottla.log.primitives cimport i64


# Not final: tests inject faults in subclasses.
cdef class SystemFile:
    cdef public i64 _size, _opened_size, _lent_to, _users, cuts
    cdef public bint has_failed, _closed, _kernel_reads_ahead
    cdef public object descriptor, on_closing, _lock
    cdef object __weakref__

    cpdef append_many(self, parts)
