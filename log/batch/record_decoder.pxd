cimport cython

from ottla.log.primitives cimport i64


@cython.locals(base_offset=i64, last=i64, length=i64, more=i64, size=i64, start=i64, end=i64, offset=i64)
@cython.locals(time=i64, last_time=i64, delta=object, timestamp=object, rest=bytes, header_bytes=bytes)
@cython.locals(offsets=list, timestamps=list, keys=list, values=list, all_headers=list)
cdef (i64, i64) _one_by_one(batch, bytes data, i64 position, i64 count, i64 previous, columns)

@cython.locals(skipped=i64, length=i64, more=i64, body=i64)
cpdef (i64, i64) skip_records(bytes data, i64 position, i64 count, i64 end_max)

@cython.locals(byte=i64, more=i64, number=object)
cpdef (i64, i64) read_int32(bytes data, i64 position)

@cython.locals(size=i64)
cdef tuple _nullable_bytes(bytes data, i64 position)

@cython.locals(count=i64, index=i64, size=i64, begin=i64, start=i64, end=i64)
@cython.locals(header=tuple, name=object, encoded=bytes, encoded_name=bytes)
cdef i64 _read_headers(bytes data, i64 position, list headers, list first) except -1
