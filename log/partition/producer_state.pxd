cimport cython

from ottla.log.batch.records cimport RecordBatch
from ottla.log.primitives cimport i64


@cython.final
cdef class OpenTransactions:
    cdef public dict open
    cdef object _ended

    cpdef first_unstable(self, i64 high_watermark)


@cython.final
@cython.no_gc
cdef class _Producer:
    cdef public i64 epoch, seen_ms, next_offset, next_sequence, coordinator_epoch, markers
    cdef bytes _packed

    @cython.locals(last_sequence=i64)
    cpdef cache(self, i64 sequence, i64 base_offset, i64 last_offset, i64 timestamp)


@cython.final
cdef class ProducerStateManager:
    cdef public i64 expiration_ms, expiration_min_ms, _producers_max, _idle_max, _end, _oldest_seen_ms
    cdef public object expiry_ms
    cdef public object _producers
    cdef dict _refused
    cdef public OpenTransactions transactions

    @cython.locals(producer=_Producer)
    cpdef check(self, RecordBatch batch, bint allow_unknown_producer=*, bint in_transaction=*, i64 now_ms=*)

    @cython.locals(producer=_Producer)
    cpdef update(self, RecordBatch batch, i64 now_ms)
