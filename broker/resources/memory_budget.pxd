cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class MemoryBudget:
    cdef public bint full, is_tight, _is_granting
    cdef public i64 used, _request_bytes, _tight_bytes, _queue_bytes_max, _large_bytes_max, peak, limit
    cdef public object _idle, refusals, queues, clients, _connection_bytes, _waiting, _disconnected, _unlogged
    cdef public object _capacity_available, _timer

    cpdef take(self, i64 size)
    cpdef give(self, i64 size)
    # callbacks: response_bytes_max


@cython.final
cdef class ArrivingMessage:
    cdef public MemoryBudget budget
    cdef public bint is_waiting
    cdef object _reservation, _transport, _on_granted
