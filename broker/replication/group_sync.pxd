cimport cython

from ottla.broker.replication.replica cimport Replica
from ottla.log.partition.journal cimport Journal
from ottla.log.partition.log_tail cimport LogTail


@cython.final
cdef class GroupSync:
    cdef dict _grown, _queued, _syncing, _flushing, _timers
    cdef bint _is_stopped
    cdef object _run_for_syncs, _sync_segments, _sync_journal, _call_soon, _wake_flusher, _on_bug, _tasks

    # callbacks: appended, _commit_soon, _done
    @cython.locals(replica=Replica, tail=LogTail, journaled=dict, grown=dict)
    cdef _commit(self)

    @cython.locals(replica=Replica)
    cdef _finish(self, Journal journal, list commits, bint is_durable)
