cimport cython

from ottla.log.primitives cimport i64

# Keys, values and timestamps stay Python objects: callers give subclasses of bytes, buffers and numbers of any size.

cdef tuple _varints

cdef bytes _varint(i64 number)

@cython.locals(index=i64, size=i64, shared_size=i64, key_size=i64, delta=object, key=object, value=object)
@cython.locals(time=bytes, tail=bytes, offset=bytes, key_length=bytes, value_length=bytes)
cdef list _encode_records(list values, list keys, dict headers, list times)


@cython.final
cdef class BatchBuilder:
    cdef object _compression, _level, _time, _last_headers, _last_encoded
    cdef list _values, _keys, _times
    cdef dict _headers, _names

    cpdef add(self, key, value, headers, timestamp_ms)
    cdef _encode_headers(self, headers)
    cdef _fill_keys(self)
    cdef _fill_times(self)
    cpdef list timestamps(self)
