cimport cython

from ottla.broker.api.fetch cimport ConsumerReads, LongPoll, LongPolls
from ottla.broker.api.fetch_session cimport FetchSession, SessionPartition
from ottla.broker.kafka.codec.frames cimport RequestHeader
from ottla.broker.metrics.request_timing cimport RequestTiming
from ottla.log.primitives cimport i64
from ottla.protocol.primitives cimport Cursor, count, size, string

cdef i64 _FLEXIBLE_SINCE


cpdef decode_fetch(frame, i64 position, i64 version, elements_max=*)
# cached: _decode_topics
cdef bytes _label(Cursor cursor, i64 version)

@cython.locals(flexible=bint, length=i64, number=i64)
cdef _partitions(Cursor cursor, frame, i64 version)
cpdef decode_partition(encoded, i64 version, topic_id)
cdef _topic_id(view, label, i64 version)


@cython.final
cdef class KafkaFetchSession(FetchSession):
    cdef public i64 version
    cdef public LongPoll poll
    cdef public dict listed, _by_request
    cdef ConsumerReads _reads
    cdef LongPolls _polls
    cdef RequestHeader header
    cdef RequestTiming _timing
    cdef object _respond, _view, _caller, _meter
    # callbacks: _on_done

    @cython.locals(known=dict, entry=SessionPartition)
    cpdef put_topic(self, label, encoded)
    cdef _put_changed(self, label, encoded, bint needs_result)
    cpdef begin(self, decoded)
    cdef LongPoll when_done(self, respond, RequestTiming timing)

    @cython.locals(entry=SessionPartition)
    cpdef response(self, LongPoll poll)
    cdef _pay(self, LongPoll poll)


@cython.locals(session=KafkaFetchSession, version=i64, epoch=i64)
cdef i64 _accept(view, caller, RequestHeader header, request, LongPolls polls)

@cython.locals(session=KafkaFetchSession)
cpdef LongPoll begin_fetch(view, caller, RequestHeader header, frame, LongPolls polls, respond, RequestTiming timing)

@cython.locals(entry=SessionPartition, flexible=bint, total=i64)
cpdef tuple encode_results(dict found, i64 version, dict shared=*)

@cython.locals(entry=SessionPartition, entries=list, version=i64, flexible=bint)
cpdef list encode_fetch(
    RequestHeader header, i64 session_id, dict listed, dict records, errors=*, end_tags=*, i64 throttle_ms=*
)
cdef bytes _before_records(result, i64 version, bint flexible, i64 length)
