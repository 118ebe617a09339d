cimport cython

from ottla.broker.api.produce cimport DelayedProduce
from ottla.broker.kafka.codec.frames cimport RequestHeader
from ottla.log.primitives cimport i64
from ottla.protocol.primitives cimport Cursor, count, string

cdef i64 _OLDEST, _FLEXIBLE_SINCE, _JOINS_SINCE


@cython.locals(flexible=bint, _=i64)
cpdef tuple decode_produce(frame, i64 position, i64 version, elements_max=*)

@cython.locals(number=i64, at=i64, index=i64, start=i64, end=i64, _=i64)
cdef list _decode_partitions(frame, Cursor cursor, bint flexible)


@cython.final
cdef class KafkaProduce:
    cdef public object postponed
    cdef DelayedProduce _pending
    cdef list _sizes
    cdef public i64 acks, _pause_ms
    cdef RequestHeader _header
    cdef object _view, _caller, _respond
    # callbacks: _on_done

    @cython.locals(partitions=list)
    cdef _append(self, list topics, tuple of_request, i64 version)
    cdef tuple _encoded(self, tuple results)


@cython.locals(partitions=list)
cdef tuple _request_refusal(caller, list topics, name, i64 version)
cdef tuple _batch_refusal(records, i64 version)

@cython.locals(version=i64, flexible=bint, start=Py_ssize_t, number=Py_ssize_t, partitions=list)
cpdef encode_produce(RequestHeader header, list sizes, tuple results, end_tags, i64 throttle_ms)
cdef bytes _encode_result(result, error, i64 version, bint flexible)
