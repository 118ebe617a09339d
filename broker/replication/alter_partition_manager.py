"""Shrinks and expands the ISRs of the partitions that this broker leads (Kafka's AlterPartitionManager, KIP-497).

A leader cannot change its ISR by itself, because the controller elects the next leader from it. A periodic check gets a
proposal from each ``PartitionLeader`` and submits all of them to the quorum in one command. Each change is a
compare-and-set on the leader epoch and the partition epoch. It names each member with the broker epoch in which it
fetched, so that a broker that has restarted since then is not added (KIP-903).

| ISR change | meaning                                      | ends when                                     |
|------------|----------------------------------------------|-----------------------------------------------|
| none       | ``isr.pending`` is None                      | a check finds a follower to add or to remove  |
| submitted  | the command is retried, without a time limit | the quorum has accepted or refused it         |
| decided    | its index in the quorum's log is known       | this broker has applied the metadata up to it |

Invariants:

* A partition has at most one pending change.
* The committed ISR comes only from the metadata image, never from the command's result.
* Until the image shows the outcome, the high watermark waits for the members of both the old and the new ISR.

``OfflineReporter`` is the other way in which a broker changes partitions: it reports replicas that it cannot serve.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from typing import NamedTuple

import structlog

from ottla.common.clock import Clock
from ottla.common.failpoints import failpoint
from ottla.common.tasks import wait_at_most
from ottla.log.model import BrokerEpoch, BrokerId, TopicIdPartition
from ottla.raft.metadata.commands import MAX_DAMAGED, MAX_ISR_CHANGES, AlterPartition, AlterPartitions, ReplicasOffline
from ottla.raft.metadata.election import spare_members
from ottla.raft.metadata.results import CommandResult, PartitionsAltered, Refused

from ..peers.controller_channel import ControllerChannel, ControllerUnavailable
from ..resources.background_tasks import BackgroundTasks
from .replica import Replica
from .replica_manager import ReplicaManager
from .replica_roles import PartitionLeader

log = structlog.get_logger(__name__)

CHECK_INTERVAL_S = 0.1
"""The pause between two checks while an ISR lacks a replica or is changing."""
CHECKS_IN_LAG = 10
"""Number of checks per ``replica.lag.time.max.ms`` while all replicas are in sync, so that none can join."""
CHECKED_AT_ONCE = 1_000
"""Number of partitions that are checked in each interval. Thousands at once would block the node."""
CHANGES_LOGGED = 20
"""A command with more ISR changes than this is logged in one line, since a line for each would block the node."""
IDLE_S = 1.0
"""The longest pause between two checks, also on a broker that leads nothing. ``roles_changed`` ends it."""
STALL_S = 0.25
"""A check that is later than this shows that the process was paused, or that its event loop was blocked."""


class _Proposal(NamedTuple):
    replica: Replica
    leader: PartitionLeader
    change: AlterPartition
    shrinks: bool


class AlterPartitionManager:
    """Proposes ISR changes for the partitions led here. The quorum applies each as a compare-and-set (KIP-497)."""

    def __init__(
        self,
        manager: ReplicaManager,
        channel: ControllerChannel,
        clock: Clock,
        wait_applied: Callable[[int], Awaitable[None]],
    ) -> None:
        self._manager = manager
        self._channel = channel
        self._clock = clock
        self._wait_applied = wait_applied
        self._requests = BackgroundTasks(lambda error: manager.on_bug(error))
        self._wake = asyncio.Event()
        self._checked_s = clock.monotonic()
        self.shrinks = 0
        self.expands = 0

    async def run(self) -> None:
        """Periodically submit the ISR changes that the partitions led here need, until cancelled."""
        try:
            while True:
                self._wake.clear()
                if not self._manager.image.topics:
                    await self._wake.wait()
                    continue
                led, is_whole = self._manager.led, True
                for start in range(0, len(led), CHECKED_AT_ONCE):
                    if start:
                        await asyncio.sleep(CHECK_INTERVAL_S)
                    is_whole &= self._check(led[start : start + CHECKED_AT_ONCE])
                rest_s = self._rest_s if led else IDLE_S
                if not is_whole or rest_s <= CHECK_INTERVAL_S or (await self._roles_change_within(rest_s) and led):
                    await asyncio.sleep(CHECK_INTERVAL_S)  # images may come far more often
        finally:
            self._requests.cancel()

    @property
    def _rest_s(self) -> float:
        return min(self._manager.lag_s_max / CHECKS_IN_LAG, IDLE_S)

    def roles_changed(self) -> None:
        """Wake ``run``, because a new image may have made this broker a leader, or changed an ISR."""
        self._wake.set()

    async def _roles_change_within(self, wait_s: float) -> bool:
        await wait_at_most(wait_s, self._wake.wait())
        return self._wake.is_set()

    def check(self) -> None:
        """Submit a change for each led partition whose ISR should change. Does not wait for the outcomes."""
        self._check(self._manager.led)

    def _check(self, replicas: Iterable[Replica]) -> bool:
        """Submit the ISR changes that these partitions need. Returns True if every ISR is full and stable."""
        now_s, is_whole = self._clock.monotonic(), True
        # This comes first, or a leader that was paused would remove its healthy followers from the ISR.
        self._discount_stall(now_s)
        proposals: list[_Proposal] = []
        for replica in replicas:
            leader = replica.leader
            if leader is None:
                continue  # it has lost the role since the list was made
            members = leader.propose_isr(now_s, self._manager.may_join_isr)
            spare = self._spare_followers(replica, leader, members) if self._manager.health.degraded else ()
            if spare:
                members = (members or leader.isr.committed).difference(spare)
                members = None if members == leader.isr.committed else members
            if members is not None:
                # The command is created in this step, so its epochs are those in which the decision was made.
                change = self._command(replica, leader, members)
                proposals.append(_Proposal(replica, leader, change, len(members) < len(leader.isr.committed)))
                # Before the command is sent: the high watermark must wait for a new member as soon as the quorum could
                # elect it.
                leader.isr.propose(members)
            is_short = len(leader.isr.committed) + len(spare) <= len(leader.followers)
            if leader.candidates or (is_short and leader.isr.pending is None):
                excluded = spare if leader.isr.pending is None else self._manager.health.degraded
                replica.choose_candidates(now_s, partial(self._is_wanted, excluded))
            is_whole = is_whole and leader.isr.pending is None and not is_short
        for first in range(0, len(proposals), MAX_ISR_CHANGES):
            self._requests.begin(
                self._submit(proposals[first : first + MAX_ISR_CHANGES]), f"isr-{proposals[first].replica.name}"
            )
        return is_whole

    def _is_wanted(self, excluded: Collection[BrokerId], follower: BrokerId) -> bool:
        return follower not in excluded and self._manager.may_join_isr(follower)

    def _spare_followers(
        self, replica: Replica, leader: PartitionLeader, proposed: frozenset[BrokerId] | None
    ) -> Sequence[BrokerId]:
        """Return the degraded followers that the proposed ISR, or else the current one, does not need."""
        image, degraded = self._manager.image, self._manager.health.degraded.intersection(leader.followers)
        if not degraded or leader.isr.pending is not None or (topic := image.topic_by_id(replica.topic_id)) is None:
            return ()
        state = topic.partitions[replica.partition]
        members = ((proposed or leader.isr.committed) | degraded).intersection(state.replicas)
        return [
            each for each in spare_members(state, members, image.brokers, image.rules(topic, state)) if each in degraded
        ]

    def _discount_stall(self, now_s: float) -> None:
        """Exclude a stall of this broker from its followers' lag, since their fetches may be waiting unread."""
        late_s, self._checked_s = now_s - self._checked_s - self._rest_s - CHECK_INTERVAL_S, now_s
        if late_s > STALL_S:
            for replica in self._manager.replicas.values():
                if replica.leader is not None:
                    replica.leader.stalled(late_s, now_s)

    def _command(self, replica: Replica, leader: PartitionLeader, members: frozenset[BrokerId]) -> AlterPartition:
        return AlterPartition(
            topic_id=replica.topic_id,
            partition=replica.partition,
            leader_epoch=leader.leader_epoch,
            partition_epoch=leader.isr.partition_epoch,
            new_isr=tuple((member, self._epoch_of(leader, member)) for member in sorted(members)),
        )

    @failpoint("leader.ask_isr")
    async def _submit(self, proposals: Sequence[_Proposal]) -> None:
        changes = tuple(proposal.change for proposal in proposals)
        result, index = await self._channel.submit(changes[0] if len(changes) == 1 else AlterPartitions(changes))
        self._note_outcome(proposals, _refusals(result, len(changes)))
        # Until the image shows the outcome, the leader counts on the maximal ISR.
        await self._wait_applied(index)
        for proposal in proposals:
            self._manager.isr_resolved(proposal.replica, proposal.leader)

    def _note_outcome(self, proposals: Sequence[_Proposal], refusals: dict[int, str]) -> None:
        made = [proposal.shrinks for position, proposal in enumerate(proposals) if position not in refusals]
        shrinks, expands = made.count(True), made.count(False)
        self.shrinks, self.expands = self.shrinks + shrinks, self.expands + expands
        if len(proposals) > CHANGES_LOGGED:
            log.info("isr.changed", shrinks=shrinks, expands=expands, refused=dict(Counter(refusals.values())))
            return
        for position, (replica, leader, change, _) in enumerate(proposals):
            log.info(
                "isr.asked",
                partition=str(replica.name),
                epoch=leader.leader_epoch,
                isr=[member for member, _ in change.new_isr],
                result="Refused" if position in refusals else "PartitionAltered",
                reason=refusals.get(position),
            )

    def _epoch_of(self, leader: PartitionLeader, member: BrokerId) -> BrokerEpoch:
        """Return the broker epoch in which ``member`` fetches from this leader (KIP-903), else its registered one."""
        follower = leader.followers.get(member)
        if follower is not None and follower.session is not None:
            return follower.session.broker_epoch
        registration = self._manager.image.brokers.get(member)
        return registration.broker_epoch if registration is not None else BrokerEpoch(0)


def _refusals(result: CommandResult, count: int) -> dict[int, str]:
    """Return the error of each refused change of a command, by its position."""
    if isinstance(result, PartitionsAltered):
        return {position: code for code, positions in result.refused.items() for position in positions}
    return dict.fromkeys(range(count), result.code) if isinstance(result, Refused) else {}


# --- offline replicas -------------------------------------------------------------------------------------------------
# Reports to the quorum which replicas this broker cannot serve, so that other replicas lead (KIP-112).

RETRY_S = 0.5


class OfflineReporter:
    """Reports each offline replica once per broker epoch. Call ``noticed`` when a replica may have gone offline."""

    def __init__(self, manager: ReplicaManager, channel: ControllerChannel) -> None:
        self._manager = manager
        self._channel = channel
        self._reported: set[TopicIdPartition] = set()
        self._wake = asyncio.Event()

    def noticed(self) -> None:
        """Wake ``run``, which reports the offline replicas that it has not reported yet."""
        self._wake.set()

    async def run(self, epoch: BrokerEpoch) -> None:
        """Report offline replicas in this broker epoch, until cancelled."""
        self._reported = set(self._manager.out_of_service())  # the registration has reported these
        while True:
            self._wake.clear()
            unreported = [key for key in self._manager.out_of_service() if key not in self._reported][:MAX_DAMAGED]
            if unreported:
                await self._report(epoch, unreported)
                continue
            await self._wake.wait()

    async def _report(self, epoch: BrokerEpoch, unreported: list[TopicIdPartition]) -> None:
        try:
            result, _ = await self._channel.submit(ReplicasOffline(self._manager.local, epoch, tuple(unreported)))
        except (ControllerUnavailable, TimeoutError) as error:
            log.warning("offline.untold", partitions=len(unreported), problem=str(error))
            await asyncio.sleep(RETRY_S)
            return
        log.error("offline.told", partitions=len(unreported), result=type(result).__name__)
        self._reported.update(unreported)
