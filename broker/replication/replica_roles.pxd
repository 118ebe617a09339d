cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class InSyncReplicas:
    cdef public frozenset committed, pending
    cdef public object partition_epoch


@cython.final
cdef class AckTimer:
    cdef public bint is_armed
    cdef public i64 offset
    cdef public double began_s, taken_s
    cdef public object awaited


@cython.final
cdef class ReplicationHealth:
    cdef public bint is_degraded, may_refuse
    cdef public frozenset degraded, full
    cdef public object now_s, has_capacity, timers


@cython.final
cdef class SessionClock:
    cdef public double heard_at_s
    cdef public bint closed
    cdef public object broker_epoch


@cython.final
cdef class FollowerState:
    cdef public double caught_up_at_s, seen_at_s, removed_at_s, candidate_at_s
    cdef public i64 seen_log_end, removals
    cdef public bint is_lagging
    cdef public AckTimer timer
    cdef public SessionClock session
    cdef public object log_end, log_start


@cython.final
cdef class PartitionLeader:
    cdef public i64 high_watermark, log_end, held, min_insync
    cdef public InSyncReplicas isr
    cdef public ReplicationHealth health
    cdef public dict followers
    cdef public frozenset adding, candidates
    cdef public object local, leader_epoch, throttles, epoch_start
    cdef double _lag_s_max
    cdef object __weakref__

    @cython.locals(follower=FollowerState)
    cpdef bint appended(self, i64 log_end, held=*)

    @cython.locals(follower=FollowerState, timer=AckTimer)
    cdef _start_timers(self, i64 log_end)

    @cython.locals(follower=FollowerState, timer=AckTimer)
    cpdef bint fetched(self, replica, i64 offset, SessionClock session)
    cpdef bint enough_replicas(self)
    cpdef bint is_throttled(self, replica)

    @cython.locals(follower=FollowerState)
    cdef bint _is_complete(self, double now_s)

    @cython.locals(follower=FollowerState, candidate=i64, held=i64, members=frozenset)
    cdef bint _advance(self)


@cython.final
cdef class PartitionFollower:
    cdef i64 _fetch_offset
    cdef object _repeated_offset
    cdef public object leader_epoch, reported_log_start, removals, topic_id, partition, leader

    cpdef note_position(self, i64 log_end)
    cpdef bint is_repeated(self, batches, i64 log_end)
