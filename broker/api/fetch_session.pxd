cimport cython

from ottla.broker.replication.replica cimport Replica
from ottla.log.primitives cimport i64

cdef class FetchSession


@cython.final
cdef class SessionPartition:
    cdef public FetchSession session
    cdef public Replica replica
    cdef public i64 read_to
    cdef public object topic, fetch, sent, read_epoch, encoded_request, encoded_result

    cdef bint is_at_end(self)
    cpdef readable(self, replica)


cdef class FetchSession:
    cdef public i64 id, size, name_bytes, cached_size
    cdef public double used_s
    cdef public dict topics, dirty, owner
    cdef public object next_epoch, refused, on_dirty
    cdef object _rack, _is_committed

    @cython.locals(partitions=dict, entry=SessionPartition)
    cpdef SessionPartition put(self, topic, fetch, bint needs_result=*)
    cpdef set_options(self, request)


@cython.final
cdef class FetchSessionCache:
    cdef public i64 partitions_max, _size, _last_id, _declined
    cdef public dict _sessions
    cdef object _now_s

    cpdef bint retain(self, FetchSession session)
