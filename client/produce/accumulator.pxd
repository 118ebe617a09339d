cimport cython

from ottla.client.produce.appender cimport BufferMemory, PendingBatch
from ottla.log.primitives cimport i64

# Limits stay Python objects, since an option may be a float or have any size.


@cython.final
cdef class PartitionQueue:
    cdef public i64 in_flight, next_sequence, next_ordinal, failures
    cdef public double muted_until_s
    cdef public bint has_gap
    cdef public list sent, replaces
    cdef public object target, waiting, identity, behind_gap, acknowledged_end


@cython.final
cdef class Accumulator:
    cdef public i64 last_number, to_send, _flush_to, _awaited_to
    cdef public BufferMemory memory
    cdef public dict _queues, _unfinished, _unresolved
    cdef public object limits, identity

    @cython.locals(queue=PartitionQueue, batch=PendingBatch)
    cpdef PendingBatch open_batch(self, target, size, batch_bytes_max)
    cdef _batch_bytes(self, PartitionQueue queue)
    cpdef batch_bytes(self, target, batch_bytes_max)
    cpdef PendingBatch append(self, target, key, value, headers, timestamp_ms, waiter, size, now_s, batch_bytes_max)
    cdef PendingBatch _new_batch(self, target, now_s)
    @cython.locals(queue=PartitionQueue)
    cdef _begin(self, PendingBatch batch)
    cpdef bint note_awaited(self) except -1
    cpdef list ready(self, double now_s)
    @cython.locals(oldest=PendingBatch, queue=PartitionQueue, at_s=double, lingered_s=double)
    cpdef double next_event_s(self, double now_s) except? -1
    @cython.locals(queue=PartitionQueue, batch=PendingBatch, free_bytes=i64)
    cpdef list drain(self, double now_s, i64 max_bytes, targets, bint is_idle=*)
    @cython.locals(batch=PendingBatch)
    cdef PendingBatch _next(self, PartitionQueue queue, double now_s, bint is_idle)
    cdef bint _lingers(self, PartitionQueue queue, PendingBatch batch, double now_s, bint is_idle) except -1
    cdef _identity_for(self, PartitionQueue queue)
    cdef _send(self, PartitionQueue queue, PendingBatch batch)
    cdef _number(self, PartitionQueue queue, PendingBatch batch)
    cpdef bint succeeded(self, PendingBatch batch, base_offset=*) except -1
    @cython.locals(batch=PendingBatch)
    cpdef list expire(self, double now_s)
    @cython.locals(queue=PartitionQueue)
    cdef PartitionQueue _end_flight(self, PendingBatch batch)
    cdef _resolve(self, PartitionQueue queue, PendingBatch batch)
    # also for each batch: note
