cimport cython

from ottla.broker.kafka.codec.frames cimport RequestHeader
from ottla.log.primitives cimport i64
from ottla.protocol.primitives cimport Cursor, count

cdef i64 _FLEXIBLE_SINCE

cpdef begin_commit(view, caller, RequestHeader header, frame, respond)
# callbacks: _respond

@cython.locals(flexible=bint, cursor=Cursor, _=i64)
cpdef tuple decode_commit(image, frame, i64 position, i64 version)
