cimport cython

from ottla.log.primitives cimport i64


@cython.final
@cython.no_gc
@cython.freelist(8)
cdef class RecordBatch:
    cdef public i64 base_offset, last_offset, next_offset, size_bytes, magic, crc, attributes, last_offset_delta
    cdef public i64 base_timestamp, max_timestamp, record_count
    cdef public object leader_epoch, producer_id, producer_epoch, base_sequence, buffer
    cdef public bint has_valid_header

    @cython.locals(actual=i64)
    cpdef verify_crc(self)
    cpdef tuple stamped(self, i64 base_offset, leader_epoch)


cpdef RecordBatch batch_at(buffer, i64 position)
