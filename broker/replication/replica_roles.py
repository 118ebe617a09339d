"""The replication protocol of one partition: the leader's and the follower's decisions in one leader epoch. No I/O.

The counterparts in Kafka are Partition (ISR and high watermark) and the truncation logic of AbstractFetcherThread. Each
leader epoch has a new object, so that nothing learned in an older epoch is used in a newer one.

A follower's fetch at an offset acknowledges everything below it. ``PartitionLeader`` derives the high watermark from
these offsets, and proposes ISR changes, which only the quorum can commit. While one is pending, the old or the new ISR
may be valid. So the high watermark waits for the *maximal* ISR, which is the union of both (KIP-497).

| follower    | in the maximal ISR | next state                                                                 |
|-------------|--------------------|----------------------------------------------------------------------------|
| out of sync | no                 | joining, if eligible, recently caught up, and past its backoff             |
| joining     | yes                | in sync if the quorum commits the change, else out of sync                 |
| in sync     | yes                | leaving, if not caught up for ``replica.lag.time.max.ms``                  |
| leaving     | yes                | out of sync if the quorum commits the change, else in sync                 |

Invariants:

* The high watermark never falls in an epoch, and rises only to an offset that every member of the maximal ISR has.
* It does not rise while the committed ISR has fewer than ``min.insync.replicas`` members (KIP-966).
* At most one ISR change is pending.
* ``PartitionFollower`` truncates to where the leader epochs of both logs diverge, never to the high watermark
  (KIP-101, KIP-279).
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ottla.common.failpoints import failpoint
from ottla.log.model import BrokerEpoch, BrokerId, Buffer, LeaderEpoch, Offset, OffsetAndEpoch, PartitionEpoch, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchResult

# --- ISR --------------------------------------------------------------------------------------------------------------


class InSyncReplicas:
    """One leader's view of the ISR. ``pending`` is the set that an open AlterPartition request proposes, or None."""

    __slots__ = ("committed", "partition_epoch", "pending")

    def __init__(self, committed: frozenset[BrokerId], partition_epoch: PartitionEpoch) -> None:
        self.committed = committed
        self.partition_epoch = partition_epoch
        self.pending: frozenset[BrokerId] | None = None

    @property
    def maximal(self) -> frozenset[BrokerId]:
        """All brokers whose copies the high watermark must wait for."""
        return self.committed if self.pending is None else self.committed | self.pending

    def propose(self, members: frozenset[BrokerId]) -> None:
        """Note that an AlterPartition for ``members`` is being sent. Only one may be open at a time."""
        assert self.pending is None
        self.pending = members

    def refused(self) -> None:
        """Clear the pending proposal, once the quorum has either accepted or refused it."""
        self.pending = None

    def commit(self, members: frozenset[BrokerId], partition_epoch: PartitionEpoch) -> None:
        """Apply ``members``, which the quorum committed at ``partition_epoch``.

        ``pending`` is kept, since only the proposal's response shows its outcome. This call may come before or after
        that response: the quorum refuses a proposal whose partition epoch is no longer the newest (compare-and-set).
        """
        assert partition_epoch >= self.partition_epoch
        self.committed = members
        self.partition_epoch = partition_epoch


# --- health -----------------------------------------------------------------------------------------------------------

SAMPLE_S_MAX = 1.0
REJOIN_S_MAX, REJOIN_RESET_S = 60.0, 300.0
CANDIDATE_LAG_S, CANDIDATE_S, CANDIDATE_PAUSE_S = 1.0, 1.5, 10.0
"""A follower with at most the first lag is a candidate for the second time, and then not again for the third."""


class AckTimer:
    """Times one append at a time until a follower acknowledges it. All partitions that it follows here share this."""

    __slots__ = ("awaited", "began_s", "is_armed", "offset", "taken_s")

    def __init__(self) -> None:
        self.is_armed = True  # the next append is timed
        self.awaited: FollowerState | None = None
        self.offset = 0
        self.began_s = self.taken_s = 0.0

    def take_sample(self, now_s: float) -> float:
        """Return the delay of the timed append so far, or 0 if there was none, and time another one.

        An append is given up after SAMPLE_S_MAX, so that a leader epoch that has ended needs no cleanup.
        """
        taken_s, self.taken_s = self.taken_s if self.awaited is None else now_s - self.began_s, 0.0
        if self.awaited is None or taken_s >= SAMPLE_S_MAX:
            self.is_armed, self.awaited = True, None
        return taken_s


class ReplicationHealth:
    """What all partitions that a broker leads share: the timers of their followers, and who is degraded."""

    def __init__(self, now_s: Callable[[], float] = float, has_capacity: Callable[[], bool] = lambda: True) -> None:
        self.now_s = now_s
        self.has_capacity = has_capacity  # whether the unsynced bytes are below their limit
        self.timers: defaultdict[BrokerId, AckTimer] = defaultdict(AckTimer)
        self.degraded: frozenset[BrokerId] = frozenset()
        self.is_degraded = False  # this broker
        self.full: frozenset[BrokerId] = frozenset()  # the other brokers whose disks are all full
        self.may_refuse = False  # because of one of these two, so that each append checks only this

    def note_degraded(self, degraded: frozenset[BrokerId], local: BrokerId) -> None:
        self.degraded, self.is_degraded = degraded, local in degraded
        self.note_full(self.full)

    def note_full(self, full: frozenset[BrokerId]) -> None:
        self.full, self.may_refuse = full, self.is_degraded or bool(full)


# --- partition leader -------------------------------------------------------------------------------------------------


class SessionClock:
    """The time of a follower's last request. All partitions of its stream share it, so one request renews them all."""

    __slots__ = ("broker_epoch", "closed", "heard_at_s")

    def __init__(self, heard_at_s: float, broker_epoch: BrokerEpoch) -> None:
        self.heard_at_s = heard_at_s
        self.broker_epoch = broker_epoch  # of the follower's incarnation: only its log is known (KIP-903)
        self.closed = False


class FollowerState:
    """A follower's state as the leader knows it in this epoch."""

    __slots__ = (
        "candidate_at_s",
        "caught_up_at_s",
        "is_lagging",
        "log_end",
        "log_start",
        "removals",
        "removed_at_s",
        "seen_at_s",
        "seen_log_end",
        "session",
        "timer",
    )

    def __init__(self, caught_up_at_s: float, timer: AckTimer) -> None:
        self.timer = timer
        self.candidate_at_s = caught_up_at_s - CANDIDATE_PAUSE_S
        self.is_lagging = False  # this leader has removed it from the ISR, and it has not joined since
        self.removals = 0  # how often that has happened recently ...
        self.removed_at_s = 0.0  # ... and when last
        self.caught_up_at_s = caught_up_at_s  # last time at which it surely had the leader's whole log
        self.log_end: Offset | None = None  # it has everything below; None until its first fetch of this epoch
        self.log_start = Offset(0)  # start offset of its log
        self.session: SessionClock | None = None  # of its last fetch
        # The leader's log end at a fetch, and its time. Under constant load a healthy follower may never fetch at
        # the current log end. So it counts as caught up as of this time once it reaches this offset.
        self.seen_log_end = Offset(0)
        self.seen_at_s = caught_up_at_s

    @property
    def live(self) -> bool:
        """Whether the follower's stream is open and has fetched this partition in this epoch."""
        return self.session is not None and not self.session.closed


class PartitionLeader:
    """The leader's side of replication (KIP-101, KIP-497, KIP-966).

    Invariant: log_start_offset <= high_watermark <= log_end_offset, and the high watermark never falls.
    """

    def __init__(
        self,
        *,
        local: BrokerId,
        leader_epoch: LeaderEpoch,
        partition_epoch: PartitionEpoch,
        replicas: Iterable[BrokerId],
        isr: Iterable[BrokerId],
        min_insync: int,
        high_watermark: Offset,
        log_end: Offset,
        now_s: float,
        lag_s_max: float,
        held: Offset | None = None,
        adding: Iterable[BrokerId] = (),
        health: ReplicationHealth | None = None,
    ) -> None:
        self.health = ReplicationHealth() if health is None else health
        self.local = local
        self.leader_epoch = leader_epoch
        self.isr = InSyncReplicas(frozenset(isr), partition_epoch)
        self.min_insync = min_insync
        self.high_watermark = high_watermark  # first offset not yet on every replica of the maximal ISR
        self.log_end = log_end  # next offset to be assigned
        # The leader's own acknowledged offset, which limits the high watermark like that of a follower. With flush=ack
        # it is the durable end, else the log end. Invariant: held <= log_end.
        self.held = log_end if held is None else held
        self.epoch_start = log_end  # first offset of this epoch
        # Every follower gets a full lag period from the start of the epoch before it counts as slow.
        self.followers = {
            replica: FollowerState(now_s, self.health.timers[replica]) for replica in replicas if replica != local
        }
        self.adding = frozenset(adding)  # replicas that a reassignment adds
        self.throttles: bool | None = None  # the topic's choice for all replicas not in sync; None: no choice
        self.candidates: frozenset[BrokerId] = frozenset()  # see ``choose_candidates``
        self._lag_s_max = lag_s_max
        self._advance()

    # --- events ------------------------------------------------------------------------------------------------------

    def appended(self, log_end: Offset, held: Offset | None = None) -> bool:
        """Note that the local log now ends at ``log_end``. Returns whether the high watermark rose.

        ``held`` is the offset up to which the log meets its flush policy; None means ``log_end``.
        """
        assert log_end >= self.log_end
        # A request does not name idle partitions, so only the session shows that a follower was caught up until now.
        # Record that before the log end moves, or the whole idle time would count as lag.
        for follower in self.followers.values():
            if follower.timer.is_armed:
                self._start_timers(log_end)
            session = follower.session
            if session is None or session.closed or follower.log_end != self.log_end:
                continue
            if session.heard_at_s > follower.caught_up_at_s:
                follower.caught_up_at_s = session.heard_at_s
        self.log_end, self.held = log_end, log_end if held is None else held
        return self._advance()

    def _start_timers(self, log_end: Offset) -> None:
        """Time this append for the followers that should keep up: not for those that copy after an absence."""
        if len(self.followers) < 2:
            return  # a delay says little without another follower of the same records
        for replica, follower in self.followers.items():
            timer = follower.timer
            if timer.is_armed and (
                replica in self.isr.committed
                or (
                    (follower.is_lagging or replica in self.health.degraded)
                    and follower.live
                    and replica not in self.adding
                )
            ):
                timer.is_armed, timer.awaited, timer.offset, timer.began_s = (
                    False,
                    follower,
                    log_end,
                    self.health.now_s(),
                )

    def begins_at(self, offset: Offset) -> None:
        """Note that the local log, which has no records, now begins at ``offset``."""
        self.log_end = self.held = offset
        self.high_watermark = max(self.high_watermark, offset)

    def synced(self, held: Offset) -> bool:
        """Record that the leader's log meets its flush policy up to ``held``. True if the high watermark rose."""
        self.held = held
        return self._advance()

    @failpoint("leader.fetched")
    def fetched(self, replica: BrokerId, offset: Offset, session: SessionClock) -> bool:
        """Note that ``replica`` has everything below ``offset``, since it fetches from there.

        Returns whether the high watermark rose. Raises KeyError if the broker is not a replica of this partition.
        """
        follower, now_s, log_end = self.followers[replica], session.heard_at_s, self.log_end
        if offset >= log_end:
            offset = log_end
            if now_s > follower.caught_up_at_s:
                follower.caught_up_at_s = now_s
        elif offset >= follower.seen_log_end:
            # It now has everything that the leader had at the time of an earlier fetch.
            follower.caught_up_at_s = max(follower.caught_up_at_s, follower.seen_at_s)
        if offset >= follower.seen_log_end:  # with pushes in flight, that takes several fetches
            follower.seen_log_end, follower.seen_at_s = log_end, now_s
        follower.log_end, follower.session = offset, session
        timer = follower.timer
        if timer.awaited is follower and offset >= timer.offset:
            timer.awaited, timer.taken_s = None, now_s - timer.began_s
        return self._advance()

    def starts_at(self, replica: BrokerId, log_start: Offset) -> bool:
        """Note the start offset of a follower's log. Returns whether it changed."""
        follower = self.followers[replica]
        moved, follower.log_start = follower.log_start != log_start, log_start
        return moved

    def log_starts(self) -> list[tuple[BrokerId, Offset]]:
        return [(replica, follower.log_start) for replica, follower in self.followers.items()]

    def all_start_at(self, offset: Offset) -> bool:
        """Return whether the log start offset ``offset`` is replicated as safely as a write with acks=all.

        The ISR must have min.insync.replicas members, and the logs of all followers in the maximal ISR must start at
        ``offset`` or later. Offset 0 needs no replication.
        """
        starts = (self.followers[replica].log_start for replica in self.isr.maximal if replica != self.local)
        return not offset or (self.enough_replicas() and all(start >= offset for start in starts))

    def isr_committed(self, members: Iterable[BrokerId], partition_epoch: PartitionEpoch) -> bool:
        """Apply the ISR that the image shows for this epoch. Returns whether the high watermark rose."""
        before = self.isr.committed
        self.isr.commit(frozenset(members), partition_epoch)
        for replica in self.isr.committed - before:
            if replica in self.followers:
                self.followers[replica].is_lagging = False
        return self._advance()

    def replicas_changed(self, replicas: Iterable[BrokerId], adding: Iterable[BrokerId], now_s: float) -> None:
        """Start tracking newly added replicas. Removals need no handling here, since they start a new leader epoch."""
        for replica in replicas:
            if replica != self.local and replica not in self.followers:
                self.followers[replica] = FollowerState(now_s, self.health.timers[replica])
        self.adding = frozenset(adding)

    def is_throttled(self, replica: BrokerId) -> bool:
        """Return whether replication to ``replica`` is throttled (KIP-73).

        A replica in the ISR never is. For others, ``throttles`` (from the topic's config) decides. If that is None, the
        replicas that a reassignment adds are throttled, and so are all others, unless writes wait for their return or
        their node is degraded.
        """
        returns = self.enough_replicas() and replica not in self.health.degraded
        chosen = (replica in self.adding or returns) if self.throttles is None else self.throttles
        return chosen and replica not in self.isr.committed

    def isr_resolved(self) -> bool:
        """Clear the pending ISR change once the metadata has its outcome. Returns whether the high watermark rose."""
        self.isr.refused()
        return self._advance()

    def stalled(self, stall_s: float, now_s: float) -> None:
        """Do not count ``stall_s``, during which this broker could not serve fetches, towards the followers' lag."""
        for replica, follower in self.followers.items():
            follower.caught_up_at_s = min(now_s, self.caught_up_at_s(replica) + stall_s)

    def set_min_insync(self, min_insync: int) -> bool:
        """Apply the topic's min.insync.replicas. Returns whether the high watermark rose."""
        self.min_insync = min_insync
        return self._advance()

    # --- decisions ---------------------------------------------------------------------------------------------------

    def propose_isr(self, now_s: float, eligible: Callable[[BrokerId], bool]) -> frozenset[BrokerId] | None:
        """Return the ISR to propose to the quorum, or None if it should not change or a change is pending.

        ``eligible`` returns whether a broker may join an ISR (unfenced and not draining: KIP-841).
        """
        if self.isr.pending is not None or self._is_complete(now_s):
            return None
        committed = self.isr.committed
        leaving = {r for r in committed if r != self.local and now_s - self.caught_up_at_s(r) > self._lag_s_max}
        joining = {r for r in self.followers if r not in committed and self._may_join(r, now_s) and eligible(r)}
        for replica in leaving:
            self._note_removal(self.followers[replica], now_s)
        proposed = (committed - leaving) | joining
        return proposed if proposed != committed else None

    def _note_removal(self, follower: FollowerState, now_s: float) -> None:
        if not follower.is_lagging:
            follower.removals = follower.removals + 1 if now_s - follower.removed_at_s < REJOIN_RESET_S else 1
            follower.is_lagging, follower.removed_at_s = True, now_s

    def _may_join(self, replica: BrokerId, now_s: float) -> bool:
        """Return whether a follower has caught up, and is unlikely to be removed again at once.

        A silent follower is still at the high watermark of an idle partition. One that has fallen behind repeatedly
        waits longer each time, unless the ISR needs it.
        """
        if not self._has_caught_up(replica) or now_s - self.caught_up_at_s(replica) > self._lag_s_max:
            return False
        return self._is_past_backoff(self.followers[replica], now_s)

    def choose_candidates(self, now_s: float, eligible: Callable[[BrokerId], bool]) -> bool:
        """Let the high watermark briefly wait for followers that keep up, but cannot reach it. True if it rose.

        Under continuous writes, the near replicas raise it before a distant follower's acknowledgement arrives.
        """
        chosen = []
        for replica, follower in self.followers.items():
            if replica in self.isr.maximal or not follower.live or not eligible(replica):
                continue
            # Before its first progress, ``caught_up_at_s`` is only the start of this epoch.
            keeps_up = (follower.log_end or 0) > self.epoch_start and now_s - follower.caught_up_at_s <= CANDIDATE_LAG_S
            is_due = now_s - follower.candidate_at_s >= CANDIDATE_PAUSE_S and self._is_past_backoff(follower, now_s)
            if keeps_up and is_due:
                follower.candidate_at_s = now_s
            if now_s - follower.candidate_at_s < CANDIDATE_S:
                chosen.append(replica)
        self.candidates = frozenset(chosen)
        return self._advance()

    def _is_past_backoff(self, follower: FollowerState, now_s: float) -> bool:
        if follower.removals < 2 or len(self.isr.committed) < max(2, self.min_insync):
            return True
        return now_s - follower.removed_at_s >= min(
            self._lag_s_max * (1 << min(follower.removals - 1, 16)), REJOIN_S_MAX
        )

    def _is_complete(self, now_s: float) -> bool:
        """Return whether all replicas are in sync, and all followers have recently fetched at the end of the log.

        This is the fast path of ``propose_isr``, which a broker calls repeatedly for thousands of healthy partitions.
        """
        if len(self.isr.committed) <= len(self.followers):
            return False
        for follower in self.followers.values():
            session = follower.session
            if session is None or session.closed or follower.log_end != self.log_end:
                return False
            if now_s - session.heard_at_s > self._lag_s_max:
                return False
        return True

    def enough_replicas(self) -> bool:
        """Return whether a write with acks=all is accepted now: the ISR has at least min.insync.replicas members."""
        return len(self.isr.committed) >= self.min_insync

    @property
    def latest_is_known(self) -> bool:
        """Whether the high watermark has reached this epoch's start. Until then, it may be below the old leader's."""
        return self.high_watermark >= self.epoch_start

    def caught_up_at_s(self, replica: BrokerId) -> float:
        """Return the last time at which a follower surely had everything that the leader had."""
        follower = self.followers[replica]
        if follower.live and follower.log_end == self.log_end:
            assert follower.session is not None
            return max(follower.caught_up_at_s, follower.session.heard_at_s)
        return follower.caught_up_at_s

    def _has_caught_up(self, replica: BrokerId) -> bool:
        follower = self.followers[replica]
        if not follower.live or follower.log_end is None:
            return False
        # A new leader's high watermark may be behind that of the previous leader. Any record below the start of this
        # epoch may thus be committed, and a member of the ISR must have it.
        return follower.log_end >= max(self.high_watermark, self.epoch_start)

    def _advance(self) -> bool:
        """Raise the high watermark as far as the maximal ISR allows, and return whether it rose.

        It stays while the ISR has fewer members than min.insync.replicas (KIP-966).
        """
        candidate, before, isr = self.held, self.high_watermark, self.isr
        if candidate <= before or len(isr.committed) < self.min_insync:
            return False
        # The quorum may already have committed the pending change, and may then elect a replica that it adds.
        members = isr.committed if isr.pending is None else isr.maximal
        if self.candidates:
            members = members | self.candidates
        for replica in members:
            if replica == self.local:
                continue
            follower = self.followers[replica]
            if follower.log_end is None or (held := follower.log_end) <= before:
                return False
            if held < candidate:
                candidate = held
        self.high_watermark = candidate
        return True


# --- partition follower -----------------------------------------------------------------------------------------------


class FollowerStep(NamedTuple):
    """What a follower must do after a fetch response. The actions apply in the order of the fields."""

    reset_to: Offset | None = None  # drop the whole log: all of it is below the start of the leader's log
    truncate_to: Offset | None = None  # truncate the log here first
    append: bool = False  # then append the response's batches to disk
    high_watermark: Offset | None = None  # set after the append, at most to the log's end
    log_start: Offset | None = None  # then raise the log start, at most to the high watermark
    wait: bool = False  # nothing can be done until the metadata or the leader changes


class PartitionFollower:
    """Follows ``leader`` in ``leader_epoch``. It has no position of its own: the log's end is the position."""

    def __init__(self, *, topic_id: TopicId, partition: int, leader: BrokerId, leader_epoch: LeaderEpoch) -> None:
        self.topic_id = topic_id
        self.partition = partition
        self.leader = leader
        self.leader_epoch = leader_epoch
        self.reported_log_start: Offset | None = None  # in the last fetch
        self.removals: int | None = None  # of the leader's last RemovalNotice that it has accepted
        self._fetch_offset = -1  # offset of the last fetch
        self._repeated_offset: int | None = None  # data from this offset on may arrive twice

    def next_fetch(
        self,
        log_end: Offset,
        last_epoch: LeaderEpoch | None,
        max_bytes: int,
        log_start: Offset = Offset(0),  # noqa: B008
        *,
        damaged: bool = False,
    ) -> FetchPartition:
        """Return the next fetch of this partition.

        The fetch acknowledges everything below ``log_end``, and confirms that this replica has deleted the records
        below ``log_start`` for good. ``damaged`` reports that the last response was damaged.
        """
        self.reported_log_start = log_start
        self.note_position(log_end)
        return FetchPartition(
            topic_id=self.topic_id,
            partition=self.partition,
            fetch_offset=log_end,
            current_leader_epoch=self.leader_epoch,
            last_fetched_epoch=last_epoch,
            max_bytes=max_bytes,
            log_start_offset=log_start,
            damaged=damaged,
            removals=self.removals,
        )

    def note_position(self, log_end: int) -> None:
        """Record the offset of the fetch being sent, so that ``is_repeated`` can detect duplicate data."""
        if log_end == self._fetch_offset:
            self._repeated_offset = log_end
        self._fetch_offset = log_end

    def is_repeated(self, batches: Buffer, log_end: Offset) -> bool:
        """Return whether these fetched batches duplicate ones that were already appended.

        Two fetches can name the same offset, for example if the second one only reports a new log start. The leader may
        have sent the data before it reads the second fetch, and then sends it again.
        """
        again = self._repeated_offset
        if again is None or log_end <= again:
            return False
        self._repeated_offset = None  # responses come in order, so there is no third copy
        first = int.from_bytes(batches[:8], "big")  # a batch begins with its base offset
        return again <= first < log_end

    def handle_response(
        self,
        result: FetchResult,
        log_end: Offset,
        end_offset_for_epoch: Callable[[LeaderEpoch], OffsetAndEpoch | None],
    ) -> FollowerStep:
        """Decide what to do with the leader's response. ``end_offset_for_epoch`` is the method of the local log."""
        if result.error is not ErrorCode.NONE:
            start = result.log_start_offset
            is_below = result.error is ErrorCode.OFFSET_OUT_OF_RANGE and start is not None and log_end < start
            if is_below and result.leader_epoch == self.leader_epoch:
                self._repeated_offset = None  # or a first batch that begins below ``start`` would count as repeated
                return FollowerStep(reset_to=start)
            return FollowerStep(wait=True)
        if result.diverging is not None:
            return FollowerStep(truncate_to=self._common_end(result, log_end, end_offset_for_epoch))
        return FollowerStep(
            append=result.size > 0, high_watermark=result.high_watermark, log_start=result.log_start_offset
        )

    @staticmethod
    def _common_end(
        result: FetchResult,
        log_end: Offset,
        end_offset_for_epoch: Callable[[LeaderEpoch], OffsetAndEpoch | None],
    ) -> Offset:
        """Return the offset to truncate the local log to, given the diverging epoch that the leader has reported.

        The high watermark plays no part in this (KIP-101). If the local log lacks that epoch, it is truncated to the
        end of its largest epoch below that one. The next fetch then names this epoch, and so on until both logs have
        one in common (KIP-279).
        """
        diverging = result.diverging
        assert diverging is not None
        ours = end_offset_for_epoch(diverging.leader_epoch)
        if ours is None:
            return Offset(0)
        if ours.leader_epoch == diverging.leader_epoch:
            return min(ours.offset, diverging.end_offset, log_end)
        return min(ours.offset, log_end)
