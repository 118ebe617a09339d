cimport cython

from ottla.log.partition.journal cimport Journal
from ottla.log.primitives cimport i64
from ottla.log.segment.segment cimport Segment
from ottla.log.segment.segments cimport SegmentList


@cython.final
cdef class LogTail:
    cdef public i64 durable_end, cuts
    cdef public Journal journal
    cdef readonly bytes name
    cdef SegmentList _segments
    cdef Segment _segment
    cdef i64 _position, _size_bytes
    cdef list _parts
    cdef object _durability, _sync_records

    cpdef appended(self, parts, i64 size_bytes)
    cpdef bint is_held(self)
    cpdef bint fits_journal(self)
    cpdef add_to_journal(self)
    cpdef restart(self)
    cpdef committed(self, i64 cuts, i64 end)
