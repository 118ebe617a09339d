cimport cython

from ottla.broker.api.batch_validator cimport BatchValidator
from ottla.broker.metrics.client_traffic cimport TrafficMeters
from ottla.broker.replication.replica cimport Replica
from ottla.log.batch.records cimport RecordBatch
from ottla.log.primitives cimport i64
from ottla.wire.deadlines cimport Deadlines


@cython.final
cdef class ProduceContext:
    cdef public BatchValidator validator
    cdef public Deadlines deadlines
    cdef TrafficMeters meters
    cdef dict replicas
    cdef public object now_ms, manager, metrics, transactions


@cython.final
cdef class DelayedProduce:
    cdef public list results
    cdef public i64 refusals, deferred
    cdef readonly ProduceContext context
    cdef dict _named, _waiting
    cdef bint _allow_unknown_producer, _by_node, _has_waited, _is_over
    cdef object _request, _acks, _source, _now_ms, _on_done, _deadline

    @cython.locals(batch=RecordBatch, replica=Replica)
    cpdef append(self, topic_id, partition, data, Py_ssize_t index=*)

    @cython.locals(replica=Replica)
    cdef Replica _replica_for(self, topic_id, partition, index)

    @cython.locals(need_all=bint, end_before=i64, records=i64)
    cdef _store(self, Py_ssize_t index, Replica replica, RecordBatch batch)

    @cython.locals(wait_s=double)
    cpdef when_done(self, on_done)
    cpdef committed(self, replica)
    cpdef forget(self)
    cdef _finish(self)
