cimport cython

from ottla.log.primitives cimport i64


@cython.locals(data=bytes, length=i64, whole=i64, at=i64, mask=i64, state=i64, word=i64)
cpdef i64 key_hash(key) except -1
cpdef key_partition(key, partition_count)
