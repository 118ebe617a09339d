cimport cython

from ottla.log.batch.records cimport RecordBatch
from ottla.log.batch.validation cimport BatchRules
from ottla.log.primitives cimport i64
from ottla.log.segment.segment cimport Segment


@cython.final
cdef class SegmentList:
    cdef public Segment active
    cdef readonly BatchRules rules
    cdef public object config, _storage, _directory, _segments, _names_unsynced, _sealed_unsynced

    cpdef bint roll_if_needed(self, i64 size_bytes, i64 last_offset, i64 newest_ms, i64 now_ms)

    @cython.locals(first=RecordBatch, batch=RecordBatch)
    cpdef bint is_one_run(self, list batches, i64 size_bytes)
