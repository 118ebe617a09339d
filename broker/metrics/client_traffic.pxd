cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class Meter:
    cdef public i64 records, bytes
    cdef public double first_s, last_s
    cdef double _step_end_s
    cdef object _marks

    cpdef add(self, i64 records, i64 size, double now_s)
    cdef _begin_step(self, double now_s)
    cpdef absorb(self, Meter idle)


@cython.final
cdef class ClientTable:
    cdef public dict meters
    cdef public Meter unlisted
    cdef public double full_until_s


@cython.final
cdef class TopicMeters:
    cdef public dict written, read
    cdef public ClientTable producers, readers


@cython.final
cdef class TrafficMeters:
    cdef public dict topics
    cdef public object now_s, started_s, cpu
    cdef dict _tables
    cdef i64 _listed
    cdef object _exists

    @cython.locals(topic=TopicMeters, meter=Meter, now_s=double)
    cpdef wrote(self, name, client, i64 records, i64 size)

    @cython.locals(topic=TopicMeters, meter=Meter, now_s=double)
    cpdef served(self, name, client, i64 size)

    @cython.locals(topic=TopicMeters)
    cdef TopicMeters _topic(self, name)

    cdef Meter _admit(self, ClientTable table, client, double now_s)

    @cython.locals(meter=Meter, oldest_s=double)
    cdef bint _evict(self, ClientTable table, double now_s) except -1
