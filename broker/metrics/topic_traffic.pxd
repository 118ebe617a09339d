cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class TopicStats:
    cdef public i64 bytes_in, messages_in, batches, refused_batches, bytes_out, reads, refused_reads
    cdef public object before
