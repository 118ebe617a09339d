cimport cython

from ottla.broker.kafka.codec.frames cimport RequestFrameReader, RequestHeader, read_header
from ottla.broker.metrics.request_timing cimport RequestTiming
from ottla.broker.resources.memory_budget cimport ArrivingMessage, MemoryBudget
from ottla.log.primitives cimport i64
from ottla.wire.frames cimport ExtensionBase

cdef class KafkaConnection


@cython.final
cdef class ResponseWriter:
    cdef public i64 unread_bytes
    cdef public object _transport, _parts, _memory, _on_drained, _count_unsent, _watchdog

    @cython.locals(size=i64)
    cdef write(self, parts)


@cython.final
cdef class _Request(RequestTiming):
    cdef public i64 size
    cdef public bint is_pipelined, is_done
    cdef public object frame, handler, outcome
    cdef public RequestHeader header
    cdef KafkaConnection connection
    # callbacks: respond


@cython.final
cdef class KafkaConnection(ExtensionBase):
    cdef public RequestFrameReader _reader
    cdef public ResponseWriter _writer
    cdef public MemoryBudget _memory
    cdef public ArrivingMessage _arriving
    cdef public list _queue
    cdef public i64 requests, _begun, _queued_bytes, _held, _arrived_bytes, _requests_max, _bytes_max
    cdef public double opened_s, deadline_s, log_in_by_s, _idle_s
    cdef public bint _is_beginning, _paused, _finishing, _is_output_closed, _closing, _is_orphaned, _has_dropped
    cdef public object caller, _server, _limits, _loop, _metrics, _now_s, _unsent, _transport
    cdef public object _serving, _capacity_wait, _muted, _quota_wait
    cdef object __weakref__

    cpdef get_buffer(self, sizehint)
    cpdef buffer_updated(self, i64 nbytes)

    @cython.locals(header=RequestHeader, request=_Request)
    cdef _receive(self, frame, received_s)
    cdef completed(self, _Request request)
    cdef _advance(self)

    @cython.locals(request=_Request, previous=_Request)
    cdef bint _may_begin(self)

    @cython.locals(started_s=double)
    cdef _begin(self, _Request request)

    @cython.locals(request=_Request, has_sent=bint)
    cdef bint _send_done(self)
    cdef _send(self, _Request request)
    cdef _note_activity(self)
    cdef _pause_or_resume(self)
