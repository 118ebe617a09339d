cimport cython

from ottla.log.batch.records cimport RecordBatch, batch_at
from ottla.log.primitives cimport i64


@cython.final
cdef class BatchRules:
    cdef readonly i64 max_message_bytes, max_decompressed_message_bytes, segment_bytes, segment_index_bytes
    cdef readonly i64 before_max_ms, after_max_ms, retention_ms
    cdef readonly bint is_stamped, needs_keys, needs_more
    cdef readonly object config


cpdef timestamp_error(i64 timestamp_ms, BatchRules rules, i64 now_ms)
cpdef validate_records(RecordBatch batch, BatchRules rules, i64 now_ms, i64 max_bytes=*)

@cython.locals(
    position=i64, end=i64, length=i64, length_max=i64, more=i64, time=i64, last_time=i64, offset=i64, key=i64, size=i64,
    index=i64, invalid=i64, needs_keys=bint, delta_ms=object, timestamp_ms=i64, largest_ms=i64,
    headers=i64, count=i64, switch_at=i64, first_header=i64,
)
cdef i64 _walk(bytes data, i64 start, RecordBatch batch, BatchRules rules, i64 now_ms)
cdef i64 _timestamp(RecordBatch batch, delta_ms)  # a delta may have 70 bits

@cython.locals(number=i64, byte=i64, index=i64)
cdef (i64, i64) _zigzag(bytes data, i64 position)
cdef i64 _skip_bytes(bytes data, i64 position)

@cython.locals(zigzag=i64, count=i64)
cdef (i64, i64) _skip_headers(bytes data, i64 position, i64 before)

cpdef RecordBatch validated(data, BatchRules rules, i64 now_ms, bint by_coordinator=*)

@cython.locals(batch=RecordBatch)
cpdef RecordBatch validated_header(data, i64 max_message_bytes, bint by_coordinator=*)
cpdef check_stored(RecordBatch batch)

@cython.locals(batch=RecordBatch, position=i64)
cpdef list validated_from_leader(data, i64 log_end_offset, latest_epoch)
cdef _check_attributes(RecordBatch batch)
