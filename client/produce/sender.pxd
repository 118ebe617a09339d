cimport cython

from ottla.client.produce.accumulator cimport Accumulator
from ottla.client.produce.appender cimport PendingBatch
from ottla.log.primitives cimport i64


@cython.final
cdef class InFlightRequest:
    cdef public list batches
    cdef public double overdue_s
    cdef public object broker, connection, watching


@cython.final
cdef class Sender:
    cdef public i64 waiting_callers
    cdef Accumulator _accumulator
    cdef bint _scheduled, _closed, _logged
    cdef double _timer_s, _refreshed_s
    cdef dict _problems, _connections, _fenced_from, _requests
    cdef list _moves
    cdef object _wait_for_space, _cluster, _acks, _request_timeout_s, _max_in_flight, _topic_name, _successor, _new_ids
    cdef object _after_loss, _on_stored, _on_failed, _transaction, _loop, _jobs, _timer
    cdef object __weakref__

    cdef dict _ready_by_leader(self, double now_s)
    cdef bint _metadata_is_old(self, double now_s) except -1
    cdef _set_timer(self, double at_s, double now_s)
    @cython.locals(requests=list)
    cdef _send_to(self, broker, list targets, double now_s, bint is_busy)
    cdef _write(self, InFlightRequest request)
    cdef _request(self, list batches, list parts)
    @cython.locals(request=InFlightRequest, requests=list, next_s=double)
    cdef double _watch_overdue(self, double now_s) except? -1
    @cython.locals(batch=PendingBatch, index=i64)
    cdef _handle_results(self, broker, list batches, tuple results)
    cdef _follow_topics(self)
    # callbacks: wake, postpone_wake, send_awaited, append, _step, _on_response
