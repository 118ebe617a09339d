cimport cython

from ottla.log.batch.record_decoder cimport read_int32
from ottla.log.batch.records cimport RecordBatch
from ottla.log.primitives cimport i64

cdef bint _is_compiled
cdef object _new_hash, _update, _digest

cpdef bytes digest_of(key)


@cython.final
cdef class BatchKeys:
    cdef readonly list keys, offsets
    cdef readonly i64 next_offset
    cdef readonly bint is_done
    cdef list _flags
    cdef RecordBatch _batch
    cdef bytes _data
    cdef i64 _position, _left

    @cython.locals(batch=RecordBatch, count=i64, key_bytes=i64, flags=i64)
    cpdef i64 step(self)
    @cython.locals(length=i64, position=i64, end=i64, delta=i64, size=i64, start=i64, key_end=i64, value_size=i64)
    @cython.locals(data=bytes, offset=i64, is_in_order=bint)
    cdef i64 _read_record(self, i64 flags)
    @cython.locals(index=i64, offset=i64, end=i64, entries=bytearray)
    cpdef bytes entries(self, i64 first)


@cython.locals(at=i64)
cpdef list split_entries(bytes data)

@cython.locals(index=i64)
cdef i64 _copy(bytes source, i64 start, i64 size, bytearray target, i64 at)

@cython.locals(count=i64, index=i64, digit=i64, byte=i64, first=i64, end=i64, at=i64, following=i64, same=i64)
@cython.locals(order="long long[::1]", spare="long long[::1]", starts="long long[::1]", result=bytearray, is_sorted=bint)
cpdef bytes _radix_sorted(bytes data)
