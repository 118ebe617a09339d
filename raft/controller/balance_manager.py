"""Runs the automatic repair and balancing: collects the brokers' state, and executes the plans of balance_planner.py.

Only the active controller calls ``poll``. All state here is lost with the leadership, and none is needed: the image has
the running moves, and a new controller measures the absence of a broker from zero.

Planning runs in a thread, because it reads every partition. If the plan has moves, it is computed again with the sizes
of the partitions, which the brokers report only on request. The planned moves then wait in a queue, which is dropped
when a broker or a setting changes. The state machine checks each move again when it applies it.
"""

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial

import structlog

from ottla.common.scheduling import RunBlocking
from ottla.common.tasks import wait_at_most
from ottla.log.model import BrokerId, TopicIdPartition

from ..metadata.commands import (
    MAX_PARTITIONS_AT_ONCE,
    AutomaticMove,
    Body,
    CreatePartitions,
    CreateTopic,
    MoveReplicas,
    RetireNode,
)
from ..metadata.image import REPAIRS, MetadataImage
from ..metadata.replica_index import ReplicaIndex
from ..metadata.results import CommandResult, Done, PartitionsChanged
from .balance_planner import (
    PLAN_MOVES_MAX,
    BalancePlan,
    BalancePolicy,
    ClusterFacts,
    cancellations,
    full_brokers,
    is_network_fault_likely,
    lost_brokers,
    next_moves,
    plan,
    successor_of,
    unproven_brokers,
)
from .sessions import BalanceStatus, DirectoryStatus, DiskUsage, Heartbeat, PauseReason, ReplicaSizes

log = structlog.get_logger(__name__)

STABLE_S = 10.0
"""Balancing waits until no broker has come or gone for this long."""
POLL_S = 1.0
"""The time between two checks while nothing moves."""
PARTITIONS_PER_S = 5_000
"""A plan reads all partitions, so the pause before the next one is the partition count divided by this number."""
REPLAN_S = 60.0
"""The further pause between plans while no topic changes. Planning again still helps, since disks may gain space."""
MOVES_PER_S, BROKER_MOVES_PER_S = 10, 3
"""The rate limit for moves other than repairs: MOVES_PER_S, or BROKER_MOVES_PER_S for each broker if that is more.
Without it, small partitions would move as fast as the nodes' processors allow."""
SIZES_WAIT_S = 5.0
PROPOSED_S = 60.0
"""A proposal with an unknown outcome may still take effect within this time."""

Propose = Callable[[Body], Awaitable[CommandResult | None]]
"""Proposes a command. Returns its result, or None if it failed or its outcome is unknown."""


class BalanceManager:
    """Plans and runs automatic replica moves. ``on_change`` gets each accepted move and each node's retirement."""

    def __init__(
        self,
        propose: Propose,
        run_blocking: RunBlocking,
        grown_topics: Collection[str],
        on_change: Callable[[AutomaticMove | RetireNode], None],
    ) -> None:
        self._propose = propose
        self._run_blocking = run_blocking
        self._grown_topics = grown_topics
        self._on_change = on_change
        self._proposing: asyncio.Task[None] | None = None
        self._planning: asyncio.Task[None] | None = None
        self.clear()

    def clear(self) -> None:
        """Forget everything, because this node becomes or stops being the controller."""
        for task in self.tasks():
            task.cancel()
        self._proposing = self._planning = None
        self.status: BalanceStatus | None = None
        self._image: MetadataImage | None = None  # of the last poll
        # When this controller first saw each fenced broker. A change of controllers can thus delay a repair, but never
        # start it early.
        self._away_since: dict[BrokerId, float] = {}
        self._present: frozenset[tuple[BrokerId, int, int]] = frozenset()
        self._changed_s = self._polled_s = self._resume_s = 0.0
        self._planned_s = -math.inf
        self._disks: dict[BrokerId, DiskUsage] = {}
        self._directories: dict[BrokerId, DirectoryStatus] = {}
        self._unmeasured: set[BrokerId] = set()  # their sizes are wanted, as of the index ``_sizes_index``
        self._sizes_index = 0
        self._reports: list[ReplicaSizes] = []
        self._has_reports = asyncio.Event()
        self._running: dict[TopicIdPartition, int] = {}  # with the partition's size
        # When each move with an unknown outcome was proposed. It stays in ``_running`` although the image lacks it,
        # because it may still take effect.
        self._proposed_s: dict[TopicIdPartition, float] = {}
        self._plan = BalancePlan([], Counter())
        self._has_more = False  # the last plan has reached its limit
        self._conditions: object = None  # under which the plan was made
        self._planned_topics: object = None

    def tasks(self) -> list[asyncio.Task[None]]:
        return [task for task in (self._proposing, self._planning) if task is not None and not task.done()]

    # --- heartbeats --------------------------------------------------------------------------------------------------

    def note(self, beat: Heartbeat) -> bool:
        """Store what a heartbeat reports about disks. Returns whether the broker should report its replicas' sizes."""
        if beat.disks is not None:
            self._disks[beat.broker_id] = beat.disks
        if beat.directories is not None:
            self._directories[beat.broker_id] = beat.directories
        else:
            self._directories.pop(beat.broker_id, None)
        if (
            beat.sizes is not None
            and beat.sizes.applied_index >= self._sizes_index
            and beat.broker_id in self._unmeasured
        ):
            self._reports.append(beat.sizes)
            self._unmeasured.remove(beat.broker_id)
            if not self._unmeasured:
                self._has_reports.set()
        return beat.broker_id in self._unmeasured

    def avoided(self, image: MetadataImage, body: CreateTopic | CreatePartitions) -> tuple[BrokerId, ...]:
        """Return the brokers on which the command's new partitions should not be placed.

        These are the brokers with full disks and, for a topic with one replica, also the ``unproven_brokers``.
        """
        brokers = full_brokers(ClusterFacts({}, disks=self._disks), BalancePolicy.of(image))
        topic = body if isinstance(body, CreateTopic) else image.topic_by_id(body.topic_id)
        if topic is not None and topic.replication_factor == 1:
            brokers |= unproven_brokers(image)
        return tuple(sorted(brokers))

    # --- passes ------------------------------------------------------------------------------------------------------

    def poll(self, image: MetadataImage, index: ReplicaIndex, paused: PauseReason, now: float) -> None:
        """Cancel, plan or start moves. ``paused`` is the controller's reason to hold back automatic moves, or ""."""
        if image is self._image and now - self._polled_s < POLL_S and not self._plan.moves:
            return
        self._note_image(image, index, now)
        policy = BalancePolicy.of(image)
        if is_network_fault_likely(image, index.load.replicas):
            self._away_since = dict.fromkeys(self._away_since, now)  # they all get their full time to return
            paused = paused or "nodes_away"
        away_s = {broker: now - since for broker, since in self._away_since.items()}
        facts = ClusterFacts(away_s, now - self._changed_s >= STABLE_S, dict(self._disks), {}, self._grown_topics)
        conditions = (self._present, policy, paused, facts.is_stable)
        self._drop_plan_unless((*conditions, lost_brokers(image, facts, policy), full_brokers(facts, policy)))
        is_on = policy.mode != "off" and not paused
        if policy.mode != "off" and paused in ("", "upgrade") and self._is_plan_due(image, index, now):
            self._planned_s, self._planned_topics = now, image.topics
            scope = _only_replacements(facts, policy) if paused else (facts, policy)
            limit = max(PLAN_MOVES_MAX, int(2 * _moves_per_s(image) * _plan_pause_s(index)))  # it lasts until the next
            self._planning = asyncio.create_task(self._make_plan(*scope, limit), name="controller-plan")
        if paused not in ("quorum", "settling") and (self._proposing is None or self._proposing.done()):
            body = self._next_command(image, facts, policy, now) or (
                _retirement(image, index, away_s, policy) if is_on else None
            )
            if body is not None:
                self._proposing = asyncio.create_task(self._execute(body), name="controller-moves")
        self._set_status(policy, paused)

    def _note_image(self, image: MetadataImage, index: ReplicaIndex, now: float) -> None:
        # A new controller takes over the running moves from the image, which does not have their sizes.
        if self._image is None:
            self._running = {TopicIdPartition(*key): 0 for key in index.moving}
        self._image, self._polled_s = image, now
        self._note_brokers(image, now)
        self._proposed_s = {key: at for key, at in self._proposed_s.items() if now - at < PROPOSED_S}
        self._running = {
            key: size for key, size in self._running.items() if key in index.moving or key in self._proposed_s
        }

    def _note_brokers(self, image: MetadataImage, now: float) -> None:
        brokers = image.brokers.values()
        present = frozenset(
            (broker.broker_id, broker.broker_epoch, broker.reluctance) for broker in brokers if broker.active
        )
        if present != self._present:
            self._present, self._changed_s = present, now
        self._away_since = {
            broker.broker_id: self._away_since.get(broker.broker_id, now) for broker in brokers if broker.fenced
        }
        self._disks = {broker: disk for broker, disk in self._disks.items() if broker not in self._away_since}
        active = {number for number, _, _ in present}
        self._directories = {broker: status for broker, status in self._directories.items() if broker in active}

    def _drop_plan_unless(self, conditions: object) -> None:
        if conditions != self._conditions:
            if self._planning is not None:
                self._planning.cancel()
            self._conditions, self._planned_topics, self._planning = conditions, None, None
            self._plan, self._has_more = BalancePlan([], Counter()), False

    def _is_plan_due(self, image: MetadataImage, index: ReplicaIndex, now: float) -> bool:
        if self._plan.moves or self.tasks():
            return False
        pause_s = _plan_pause_s(index)
        if self._planned_topics is not None:
            pause_s += REPLAN_S if image.topics is self._planned_topics else POLL_S
        return now - self._planned_s >= pause_s

    async def _make_plan(self, facts: ClusterFacts, policy: BalancePolicy, limit: int) -> None:
        assert self._image is not None
        try:
            new_plan = await self._run_blocking(partial(plan, self._image, facts, policy, 1))
            if new_plan.moves or new_plan.obstacles["no_space"] or new_plan.obstacles["disk_full"]:
                reports = await self._request_sizes(self._image)
                facts = facts._replace(disks=dict(self._disks))
                new_plan = await self._run_blocking(
                    partial(_plan_with_sizes, self._image, facts, policy, reports, limit)
                )
        except Exception:
            log.exception("balance.plan_failed")
            return
        if new_plan.obstacles and new_plan.obstacles != self._plan.obstacles:
            log.warning("balance.blocked", **{str(name): count for name, count in new_plan.obstacles.items()})
        self._plan, self._has_more, self._polled_s = new_plan, len(new_plan.moves) >= limit, 0.0

    async def _request_sizes(self, image: MetadataImage) -> list[ReplicaSizes]:
        """Ask the active brokers for their replica sizes, and return the reports that arrive within SIZES_WAIT_S."""
        self._unmeasured = {number for number, broker in image.brokers.items() if broker.active}
        self._sizes_index, self._reports = image.index, []
        self._has_reports.clear()
        await wait_at_most(SIZES_WAIT_S, self._has_reports.wait())
        reports, self._reports, self._unmeasured = self._reports, [], set()
        return reports

    def _next_command(
        self, image: MetadataImage, facts: ClusterFacts, policy: BalancePolicy, now: float
    ) -> MoveReplicas | None:
        if cancelled := cancellations(image, self._running, facts, policy):
            return MoveReplicas(tuple(cancelled[:MAX_PARTITIONS_AT_ONCE]))
        if self._plan.moves and self._plan.moves[0].move.reason not in REPAIRS and now < self._resume_s:
            return None
        starting, waiting = next_moves(image, self._plan.moves, self._running, policy)
        self._resume_s = now + sum(planned.move.reason not in REPAIRS for planned in starting) / _moves_per_s(image)
        self._plan = self._plan._replace(moves=waiting)
        for planned in starting:
            key = TopicIdPartition(planned.move.topic_id, planned.move.partition)
            self._running[key], self._proposed_s[key] = planned.size_bytes, now
        return MoveReplicas(tuple(planned.move for planned in starting)) if starting else None

    async def _execute(self, body: MoveReplicas | RetireNode) -> None:
        try:
            result = await self._propose(body)
        except Exception:
            log.exception("balance.proposal_failed")
            result = None
        if isinstance(body, RetireNode) and isinstance(result, Done):
            self._on_change(body)
        elif isinstance(body, MoveReplicas) and isinstance(result, PartitionsChanged):
            refused = {(refusal.topic_id, refusal.partition) for refusal in result.failed}
            for move in body.moves:
                self._proposed_s.pop(TopicIdPartition(move.topic_id, move.partition), None)
                if (move.topic_id, move.partition) not in refused:
                    self._on_change(move)
        else:
            await asyncio.sleep(POLL_S)  # a later pass tries again

    def _set_status(self, policy: BalancePolicy, paused: PauseReason) -> None:
        obstacles = {str(name): count for name, count in self._plan.obstacles.items()}
        blocked = {broker for broker, directories in self._directories.items() if directories.is_blocked}
        # The plan covers a broker that is full as a whole.
        blocked -= set(full_brokers(ClusterFacts({}, disks=self._disks), policy))
        if blocked and policy.mode == "balance":
            obstacles["directory_full"] = len(blocked)
        status = BalanceStatus(
            mode=policy.mode,
            paused="" if policy.mode == "off" else "quorum" if paused == "settling" else paused,
            is_settling=paused == "settling",
            waiting=dict(Counter[str](planned.move.reason for planned in self._plan.moves)),
            obstacles=dict(sorted(obstacles.items())),
            directory_moves=sum(directories.moving for directories in self._directories.values()),
            has_more=self._has_more,
        )
        if status.paused not in ("", "quorum") and (self.status is None or self.status.paused != status.paused):
            log.warning("balance.paused", reason=status.paused)
        self.status = status


def _moves_per_s(image: MetadataImage) -> int:
    return max(MOVES_PER_S, BROKER_MOVES_PER_S * sum(broker.willing for broker in image.brokers.values()))


def _plan_pause_s(index: ReplicaIndex) -> float:
    return index.partition_count / PARTITIONS_PER_S


def _only_replacements(facts: ClusterFacts, policy: BalancePolicy) -> tuple[ClusterFacts, BalancePolicy]:
    """Restrict the planner's inputs to ``replace`` moves, the only kind that must continue during an upgrade."""
    return facts._replace(may_add_replicas=False), policy._replace(mode="repair", away_s=math.inf)


def _plan_with_sizes(
    image: MetadataImage, facts: ClusterFacts, policy: BalancePolicy, reports: Sequence[ReplicaSizes], limit: int
) -> BalancePlan:
    """Plan moves with the reported replica sizes. An unreported size counts as the largest of the brokers' averages."""
    sizes: dict[TopicIdPartition, int] = {}
    for report in reports:
        for topic_id, number, size in report.largest:
            key = TopicIdPartition(topic_id, number)
            sizes[key] = max(size, sizes.get(key, 0))
    if average := max((report.average_bytes for report in reports), default=0):
        for topic in image.topics.values():
            for number in range(len(topic.partitions)):
                sizes.setdefault(TopicIdPartition(topic.topic_id, number), average)
    return plan(image, facts._replace(sizes=sizes), policy, limit)


def _retirement(
    image: MetadataImage, index: ReplicaIndex, away_s: Mapping[BrokerId, float], policy: BalancePolicy
) -> RetireNode | None:
    """Return a command that removes a long-absent broker with a successor and no replicas, or None if there is none."""
    for number, seconds in away_s.items():
        broker = image.brokers[number]
        is_needless = not index.load.replicas[number] and not broker.drained and successor_of(image, broker)
        if is_needless and seconds >= policy.away_s:
            return RetireNode(number)
    return None
