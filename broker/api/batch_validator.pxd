cimport cython

from ottla.broker.replication.replica cimport Replica
from ottla.log.batch.records cimport RecordBatch
from ottla.log.batch.validation cimport BatchRules, validate_records, validated_header
from ottla.log.primitives cimport i64


@cython.final
@cython.freelist(2)
cdef class _Prepared:
    cdef public object outcome, schemas
    cdef public bint is_faulty


@cython.final
cdef class BatchValidator:
    cdef public dict counts
    cdef public set _tasks
    cdef public dict _faulty
    cdef i64 _batch_bytes_max
    cdef public object _memory, _run_blocking, _schemas, _clock, _waiting

    cpdef admit(self, Replica replica, data, source, i64 now_ms)
    cdef _count(self, _Prepared prepared, Replica replica, source)

    @cython.locals(batch=RecordBatch, max_bytes=i64)
    cdef _Prepared _prepare_on_loop(self, data, BatchRules rules, partition, i64 now_ms)

    @cython.locals(batch=RecordBatch, ready=RecordBatch)
    cdef _Prepared _prepare(self, data, BatchRules rules, partition, i64 now_ms, i64 max_bytes)


cdef i64 _on_loop_bytes_max(RecordBatch batch, BatchRules rules)
cdef RecordBatch _parsed(data)
