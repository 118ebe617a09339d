cimport cython

from ottla.broker.metrics.request_timing cimport RequestTiming
from ottla.broker.resources.memory_budget cimport MemoryBudget
from ottla.log.primitives cimport i64
from ottla.wire.stream cimport WebSocketStream


@cython.final
cdef class StreamBudget:
    cdef public bint full
    cdef object _requests_left, _bytes_left, _has_capacity

    cpdef take(self, size)
    cpdef give(self, size)


@cython.final
cdef class SdkConnection:
    cdef public object requests, translate
    cdef WebSocketStream _stream
    cdef StreamBudget _own
    cdef MemoryBudget _total
    cdef bint _is_node, _finished, _is_over
    cdef double _pause_s
    cdef dict _producing
    cdef object _api, _checks, _source, _caller, _quota, _metrics, _now_s, _throttle_timers, _transport, _disk, _send_s
    cdef object _sending, _watchdog, _tasks, _fetch_sessions, _waiting, _refused, _postponed, _awaited, _over

    cdef _begin(self, frame, size, received_s)
    cdef _begin_produce(self, number, correlation_id, request, body, size, RequestTiming timing)
    cdef _release(self, bytes_, total)
    cdef bint _is_sent(self, frame) except -1
    # callbacks: _on_message, _produced
