cimport cython

from ottla.broker.api.fetch cimport LongPolls
from ottla.broker.kafka.apis.fetch cimport begin_fetch
from ottla.broker.kafka.codec.frames cimport RequestHeader
from ottla.log.primitives cimport i64


@cython.final
cdef class DataPath:
    cdef public bint is_open
    cdef LongPolls _polls
    cdef i64 _fetch_bytes_max
    cdef object _view, _meter, _logins, _fallbacks

    cpdef begin(self, caller, RequestHeader header, frame, respond, timing)
    cdef _begin_commit(self, caller, header, frame, respond)
