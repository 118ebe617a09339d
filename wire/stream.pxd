cimport cython

from ottla.wire.frames cimport ExtensionBase, FrameReader, MaskingKeys, small_frame, small_masked_frame


@cython.final
cdef class Keepalive:
    cdef public double received_at_s
    cdef public object _interval_s, _pong_wait_s, _ping, _give_up, _alive_at_s, _loop, _pinged_at_s, _timer


@cython.final
cdef class WebSocketStream(ExtensionBase):
    cdef public FrameReader _reader
    cdef public MaskingKeys _keys
    cdef public Keepalive _keepalive
    cdef public bint writable, _plain, _held, _reading_stopped, _broken, _dropping, _close_sent, _close_received
    cdef public bint _has_sent_large
    cdef public object _transport, _loop, _on_message, _parts, _http, _on_lost, _queue, _on_end, _arrived, _writable
    cdef public object _ended, server_certificate, close_code, reason, progress
    cdef object __weakref__

    cpdef get_buffer(self, sizehint)
    cpdef buffer_updated(self, Py_ssize_t nbytes)
    # with a variable number of arguments: send
