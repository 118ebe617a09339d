cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class ApiMetrics:
    cdef public i64 fast, until_flush, slow
    cdef public double slow_s, fast_queue_s, fast_local_s, fast_send_s, fast_total_s
    cdef public list pending
    cdef public object owner, protocol, api, phases, errors


cdef class RequestTiming:
    cdef public ApiMetrics metrics
    cdef public double received_s, queue_s, local_s, ready_s, throttle_s, waited_s
    cdef public object client, subject, errors

    cpdef finish(self, double sent_s)
