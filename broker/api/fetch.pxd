cimport cython

from ottla.broker.api.fetch_session cimport FetchSession, FetchSessionCache, SessionPartition
from ottla.broker.metrics.client_traffic cimport TrafficMeters
from ottla.broker.replication.replica cimport Replica, read
from ottla.broker.replication.replica_roles cimport PartitionLeader
from ottla.log.primitives cimport i64
from ottla.wire.deadlines cimport Deadlines

cdef class LongPoll


@cython.final
cdef class FetchPacer:
    cdef public bint is_busy
    cdef public i64 _work_bytes, _woken
    cdef public object response_bytes_max, _waiting

    cpdef count(self, i64 partitions, i64 size)


@cython.final
cdef class ConsumerReads:
    cdef public FetchPacer pacer
    cdef public FetchSessionCache sessions
    cdef TrafficMeters meters
    cdef public object manager, metrics, now_s, new_partitions

    @cython.locals(replica=Replica)
    cdef tuple read(self, SessionPartition entry, i64 budget, request, dict shared)


@cython.locals(found=tuple)
cdef tuple _read_shared(Replica replica, PartitionLeader leader, fetch, i64 budget, request, dict shared)
cdef bint _is_urgent(result)
cdef i64 _readable_end(result, request)


@cython.final
cdef class LongPolls:
    cdef public bint ended
    cdef public dict shared, waiting
    cdef public Deadlines deadlines
    cdef list _woken

    cdef wake(self, LongPoll poll)
    # callbacks: _continue_woken


@cython.final
cdef class LongPoll:
    cdef public bint is_done
    cdef public double local_s, queue_s
    cdef public object on_done, client
    cdef ConsumerReads _reader
    cdef LongPolls _polls
    cdef FetchSession _session
    cdef dict _reads
    cdef list _unread
    cdef i64 _budget, _size
    cdef int _progress, _wait, _outcome
    cdef bint _has_awaited_logs
    cdef object _request, _authorize, _order, _image, _waiting_for, _deadline, _failure

    @cython.locals(wait_s=double)
    cpdef begin(self, request, list order=*)

    @cython.locals(started_s=double)
    cpdef resume(self, bint has_turn=*)
    cdef _continue(self, bint has_turn)
    cdef _park(self)
    cdef _authorize_session(self)

    @cython.locals(entry=SessionPartition, turn=list)
    cdef _read_turn(self)
    cdef bint _has_enough(self)
    cdef _end(self)

    @cython.locals(entry=SessionPartition, size=i64)
    cpdef apply_quota(self, admit)

    @cython.locals(entry=SessionPartition, sent_bytes=i64)
    cpdef dict results(self, bint changed_only)
