cimport cython

from ottla.log.batch.batch_builder cimport BatchBuilder
from ottla.log.primitives cimport i64
from ottla.protocol.key_hash cimport key_partition

# What users give stays a Python object until it is checked: a typed argument would refuse subclasses, and raise other
# errors. Limits are doubles, since an option may be a float.

cpdef encode_with(codec, value, what, topic)
cpdef tuple header_list(headers)
cpdef i64 content_size(content, what) except -1
cpdef i64 header_size(name, content) except -1
cpdef i64 smallest_batch_bytes(i64 size) except -1

cpdef _result(kind, topic, partition, base_offset, log_append_time_ms, list times, i64 index)
cpdef set_result(waiter, result)

cdef object _thread_id, _new_future
cdef list _forks


@cython.final
cdef class RecordEncoder:
    cdef object _key, _value, _intercept

    cpdef encode(self, topic, value, key, headers, partition, timestamp_ms)


@cython.final
cdef class BufferMemory:
    cdef public i64 used_bytes
    cdef public double limit_bytes


@cython.final
cdef class PendingBatch:
    cdef public i64 buffered_bytes, lazy_count, size_bytes, started_ms
    cdef public bint is_closed
    cdef public list waiters
    cdef public dict callers
    cdef public BufferMemory memory
    cdef public BatchBuilder builder
    cdef public object attempts, begun_s, data, identity, in_flight, maybe_stored, number, ordinal, sequence
    cdef public object caller, receipt, split, target, transactional

    @cython.locals(apart_ms=i64, limit_ms=i64)
    cpdef bint is_near(self, i64 timestamp_ms) except -1
    cpdef bint fits(self, i64 size, double limit) except -1
    @cython.locals(memory=BufferMemory, cost=i64, time_ms=i64, is_short=bint)
    cpdef add(self, key, value, headers, timestamp_ms, waiter, i64 size)
    @cython.locals(index=i64, times=list)
    cpdef set_results(self, kind, topic, base_offset, log_append_time_ms)
    # also for each batch: encoded


@cython.final
cdef class OpenBatches:
    cdef dict batches
    cdef tuple targets
    cdef object append, batch_bytes_max, metadata, partition_count

    cdef bint accepts(self, partition, i64 size) except -1


@cython.final
cdef class Appender:
    cdef object _clock, _tally, _partitioner, _start, _place, _loop, _thread
    cdef i64 _forks
    cdef dict _metadata, _topics

    cpdef send(self, topic, value, key, headers, partition, timestamp_ms)
    cpdef send_nowait(self, topic, value, key, headers, partition, timestamp_ms)
    cdef _checked_loop(self)
    @cython.locals(size=i64, is_framed=bint, fields=tuple, known=OpenBatches, batch=PendingBatch, limit=object)
    cpdef add(self, waiter, topic, value, key, headers, partition, timestamp_ms)
    @cython.locals(record=tuple)
    cpdef add_all(self, records)
    cdef _link(self, waiter, PendingBatch batch)
    cdef _partition(self, key, count)
    @cython.locals(known=OpenBatches)
    cpdef note_open(self, topic, OpenBatches fresh, partition, batch, limit)
    @cython.locals(known=OpenBatches)
    cpdef note_resolved(self, topic, batch)
