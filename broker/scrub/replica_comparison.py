"""Compares the replicas of a partition, like Ceph's deep scrub. Kafka has no counterpart.

CRCs cannot show that a replica lacks a file, or that it has kept a record which the others have deleted. So the leader
has every in-sync replica compute digests of what consumers would read there (scrub_steps.py):

| step                     | each replica                                                                        |
|--------------------------|-------------------------------------------------------------------------------------|
| check                    | checks its own files (scrubber.py). The periodic scrub does that without a request  |
| begin                    | pauses compaction, and reports its offsets and open transactions                    |
| batches, keys            | hashes from the highest local start to the highest high watermark; ends the pause   |
| sound, differs, condemn  | learns the verdict                                                                  |

Replicas compact independently, but only below the high watermarks that they had at the pause. So all must have the
same newest record of each key in the range read, and without compaction the same batches. Besides, no replica may have
an open transaction that has ended on another one, or lack old records that retention would keep.

A replica is marked corrupt only if it differs from a majority of all replicas, which agree and are still in the ISR.
All steps belong to one leader epoch, in which no committed record changes.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from ottla.common.randomness import RandomSource, new_id
from ottla.log.cleaning.digests import range_width
from ottla.log.errors import LogError
from ottla.log.model import BrokerId, Offset, ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.protocol.scrub import (
    ComparedBy,
    PartitionScrub,
    ReplicaFacts,
    ReplicaScrub,
    ScrubPartitionResponse,
    ScrubReplicaRequest,
    ScrubReplicaResponse,
    ScrubRequest,
    ScrubResponse,
    ScrubStatus,
    ScrubStep,
)
from ottla.raft.metadata.image import Partition

from ..errors import ApiError
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_roles import PartitionLeader
from .scrub_steps import POLL_S, WAIT_S, PolledWork, ScrubSteps, wait_until
from .scrubber import Scrubber

log = structlog.get_logger(__name__)

CLOCK_SLACK_MS = 3_600_000
"""Records that expire within this time may have expired on another node."""
ATTEMPTS = 3
"""A comparison of keys begins again if retention deletes a segment meanwhile, since its digest covers all offsets."""

Ask = Callable[[BrokerId, Request, float], Awaitable[Response | str]]
Facts = Mapping[BrokerId, ReplicaFacts]

# --- the verdict ------------------------------------------------------------------------------------------------------


class View(NamedTuple):
    """One replica's data for the comparison. ``digests`` has the first offset and the digest of each offset range."""

    digests: tuple[tuple[int, bytes], ...]
    hanging: frozenset[tuple[ProducerId, Offset]]  # its open transactions that have ended on another replica
    lacks_below: Offset | None  # its log start, if the topic retains older records


def views_of(
    before: Facts, after: Facts, start: Offset, end: Offset, retained_from: Offset | None
) -> dict[BrokerId, View]:
    """Return each replica's ``View`` of the offsets ``start`` to ``end``, from its reports before and after hashing.

    A replica whose log starts above ``retained_from`` lacks records that retention keeps. Ranges that any replica has
    deleted meanwhile are left out.
    """
    kept_from = max(facts.local_start for facts in after.values())
    # A replica has reached the others' earlier log ends, and so all markers that they had then.
    producers = {node: {producer for producer, _ in before[node].open_transactions} for node in after}
    ended = {
        (producer, first)
        for facts in after.values()
        for producer, first in facts.open_transactions
        if any(start <= first < before[node].log_end and producer not in producers[node] for node in after)
    }
    firsts = range(start, end, range_width(start, end))
    return {
        node: View(
            tuple(each for each in zip(firsts, facts.digests, strict=False) if each[0] >= kept_from),
            frozenset(ended.intersection((*before[node].open_transactions, *facts.open_transactions))),
            before[node].log_start if retained_from is not None and before[node].log_start > retained_from else None,
        )
        for node, facts in after.items()
    }


def majority_of(views: Mapping[BrokerId, View], replica_count: int) -> list[BrokerId]:
    """Return the replicas that agree on the log's content if they are a majority, or else an empty list.

    A majority that is missing records which retention should have kept does not count.
    """
    [(common, count)] = Counter(views.values()).most_common(1)
    is_majority = 2 * count > replica_count and common.lacks_below is None
    return [node for node, view in views.items() if view == common] if is_majority else []


def difference(view: View, other: View, compared_by: ComparedBy) -> str:
    """Return in words how a replica differs from another one."""
    if view.lacks_below != other.lacks_below:
        return f"the records below offset {view.lacks_below or other.lacks_below} are on only one of them"
    if view.hanging != other.hanging:
        producer, first = min(view.hanging ^ other.hanging)
        return f"the transaction of producer {producer} at offset {first} has ended on only one of them"
    if compared_by == "keys":
        return "the newest committed records of their keys are not the same"
    first_offset, _ = min(set(view.digests) ^ set(other.digests))
    return f"their batches or aborted transactions are not the same from about offset {first_offset} on"


# --- one scrub --------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Scrub:
    """The leader's state of one scrub. A replica moves from ``nodes`` to ``results`` once its status is decided."""

    replica: Replica
    leader: PartitionLeader
    request: ScrubReplicaRequest
    nodes: list[BrokerId]
    results: dict[BrokerId, tuple[ScrubStatus, str]] = field(default_factory=dict)
    read_bytes: dict[BrokerId, int] = field(default_factory=dict)
    compared_by: ComparedBy | None = None
    compared_from: int = 0
    has_gaps: bool = False

    def conclude(self, nodes: Iterable[BrokerId], status: ScrubStatus, problem: str = "") -> None:
        for node in list(nodes):
            self.results[node] = status, problem
            if node in self.nodes:
                self.nodes.remove(node)


class ReplicaComparison:
    """Compares the replicas of each partition that this broker leads. ``ask`` sends a request to another node."""

    def __init__(
        self, manager: ReplicaManager, scrubber: Scrubber, steps: ScrubSteps, ask: Ask, rng: RandomSource
    ) -> None:
        self.compared = 0
        self.incomplete = 0
        self._manager = manager
        self._scrubber = scrubber
        self._steps = steps
        self._ask = ask
        self._rng = rng
        self._work: PolledWork[PartitionScrub] = PolledWork()

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield "ottla_log_comparisons", "Comparisons of the replicas of partitions led here", self.compared
        yield "ottla_log_comparisons_incomplete", "Scrubs that had to leave out a replica", self.incomplete

    async def run(self) -> None:
        """Compare the replicas of each partition that this broker leads when its scrub is due, until cancelled."""
        try:
            async for due in self._scrubber.when_due():
                for replica in due:
                    if replica.leader is not None and replica.leader.followers:
                        try:
                            await self.scrub(replica, checks_files=False)
                        except ApiError as error:
                            self.incomplete += 1
                            log.info("scrub.put_off", partition=str(replica.name), problem=str(error))
        finally:
            await self._work.stop()
            await self._steps.work.stop()

    async def handle(self, request: ScrubRequest) -> ScrubResponse:
        """Start or poll a partition's scrub for a client, or one replica's step for the leader. Raises ApiError."""
        if isinstance(request, ScrubReplicaRequest):
            return ScrubReplicaResponse(await self._steps.poll(request))

        async def scrub() -> PartitionScrub:
            return await self.scrub(self._manager.require(request.topic_id, request.partition), checks_files=True)

        key = request.scrub_id, request.topic_id, request.partition
        return ScrubPartitionResponse(await self._work.poll(key, scrub))

    async def scrub(self, replica: Replica, *, checks_files: bool) -> PartitionScrub:
        """Scrub a partition. Raises ApiError if this broker does not lead it, or stops leading it meanwhile."""
        leader = replica.require_leader()
        await wait_until(lambda: replica.leader is not leader or _has_heard_all(leader))
        state = self._state(replica, leader)
        request = ScrubReplicaRequest(
            new_id(self._rng), replica.topic_id, replica.partition, leader.leader_epoch, "check"
        )
        scrub = _Scrub(replica, leader, request, list(state.replicas))
        for node in state.replicas:
            if reason := self._why_absent(node, state, leader):
                scrub.conclude([node], "unchecked", reason)
        if checks_files:
            await self._step(scrub, "check")
        if len(state.replicas) == 1:
            scrub.conclude(scrub.nodes, "sound")
        try:
            await self._compare(scrub)
        except ApiError as refused:
            if all(status != "damaged" for status, _ in scrub.results.values()):
                raise
            # The damaged replica has ended the leader epoch, and another attempt would not find it any more.
            scrub.compared_by = None
            scrub.conclude(scrub.nodes, "unchecked", str(refused))
        result = _result_of(scrub, state.replicas)
        if any(each.status == "unchecked" for each in result.replicas):
            self.incomplete += 1
            reasons = {each.node: each.problem for each in result.replicas if each.status == "unchecked"}
            log.warning("scrub.incomplete", partition=str(replica.name), unchecked=reasons)
        return result

    def _state(self, replica: Replica, leader: PartitionLeader) -> Partition:
        """Return the partition's newest metadata. Raises ApiError if the leader epoch is over."""
        state = self._manager.image.partition(replica.topic_id, replica.partition)
        if state is None or replica.leader is not leader or state.leader_epoch != leader.leader_epoch:
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"the leader of {replica.name} has changed")
        return state

    def _why_absent(self, node: BrokerId, state: Partition, leader: PartitionLeader) -> str:
        broker = self._manager.image.brokers.get(node)
        if broker is None or broker.fenced:
            return "its node is down"
        if node in state.offline:
            return "it is offline"
        follower = leader.followers.get(node)
        return "it is not in sync" if node not in state.isr or (follower and follower.log_end is None) else ""

    async def _compare(self, scrub: _Scrub) -> None:
        views = await self._views(scrub, "keys" if scrub.replica.log.config.compacts else "batches")
        if scrub.compared_by == "batches" and scrub.has_gaps and len(set(views.values())) > 1:
            views = await self._views(scrub, "keys")  # it was compacted under an earlier cleanup.policy
        is_leader_damaged = scrub.results.get(scrub.leader.local, ("sound", ""))[0] == "damaged"
        if not is_leader_damaged:  # otherwise its epoch is over, and that is the result
            state = self._state(scrub.replica, scrub.leader)
            if views:
                self.compared += 1
                await self._judge(scrub, views, state)
                return
        scrub.compared_by = None
        scrub.conclude(scrub.nodes, "unchecked", "it could not be compared with another replica")

    async def _views(self, scrub: _Scrub, way: ComparedBy, attempts: int = ATTEMPTS) -> dict[BrokerId, View]:
        """Collect each replica's digests of a common offset range. Returns {} unless at least two replicas succeed."""
        if len(scrub.nodes) < 2 or scrub.replica.leader is not scrub.leader or not scrub.leader.latest_is_known:
            return {}
        before = await self._step(scrub, "begin")
        if not before:
            return {}
        retained_from = await self._retained_from(scrub.replica)
        end = max(facts.high_watermark for facts in before.values())
        start = min(end, max(facts.local_start for facts in before.values()))
        reach = max(facts.log_end for facts in before.values())
        # A replica that is left alone reads nothing, and only releases its hold.
        scrub.request = replace(scrub.request, start=start if len(before) > 1 else end, end=end, reach=reach)
        after = await self._step(scrub, way)
        if len(after) < 2:
            return {}
        if way == "keys" and any(facts.local_start > start for facts in after.values()):
            return await self._views(scrub, way, attempts - 1) if attempts > 1 else {}
        views = views_of(before, after, start, end, retained_from)
        scrub.compared_by, scrub.has_gaps = way, any(facts.has_gaps for facts in before.values())
        scrub.compared_from = min((first for view in views.values() for first, _ in view.digests), default=end)
        return views

    async def _retained_from(self, replica: Replica) -> Offset | None:
        """Return an offset of this log that retention cannot have deleted on any replica, or None if none is known."""
        stored, config = replica.log, replica.log.config
        if stored.remote is not None or config.is_tiered or (config.deletes and config.retention_bytes is not None):
            return None
        if not config.deletes or config.retention_ms is None:
            return stored.log_start_offset
        if config.compacts:  # each replica has other timestamps left
            return None
        try:  # not by their arrival, which may be earlier on other replicas
            segments = await replica.loader.read(lambda: [(it, it.largest_timestamp_ms) for it in stored.segments])
        except LogError, OSError:  # the digest reports it
            return None
        young_ms = self._manager.clock.now_ms() - config.retention_ms + CLOCK_SLACK_MS
        young = (each for each, largest_ms in segments if (largest_ms or 0) > young_ms)
        # Any of its records may be the young one, and the segments of other replicas may end elsewhere.
        lasts = (Offset(each.next_offset - 1) for each in young if each.base_offset >= stored.log_start_offset)
        return next(lasts, None)

    async def _judge(self, scrub: _Scrub, views: Mapping[BrokerId, View], state: Partition) -> None:
        assert scrub.compared_by is not None
        name = str(scrub.replica.name)
        if len(set(views.values())) == 1:
            if len(views) == len(state.replicas):  # otherwise an earlier difference may remain
                await self._tell(scrub, scrub.nodes, "sound")
            scrub.conclude(scrub.nodes, "sound")
            return
        majority = majority_of(views, len(state.replicas))
        if not set(majority) <= set(state.isr):
            majority = []
        await self._tell(scrub, majority, "sound")
        scrub.conclude(majority, "sound")
        # The leader comes last, since its epoch ends with it.
        for node in sorted(scrub.nodes, key=lambda node: node == scrub.leader.local):
            others = majority or [other for other, view in views.items() if view != views[node]]
            how = difference(views[node], views[others[0]], scrub.compared_by)
            problem = f"it differs from {', '.join(f'n{other}' for other in others)}: {how}"
            log.error("replicas.differ", partition=name, node=node, problem=problem, has_majority=bool(majority))
            is_executed = await self._tell(scrub, [node], "condemn" if majority else "differs", problem)
            scrub.conclude([node], "damaged" if majority and is_executed else "differs", problem)

    # --- requests ----------------------------------------------------------------------------------------------------

    async def _step(self, scrub: _Scrub, step: ScrubStep) -> dict[BrokerId, ReplicaFacts]:
        """Execute a step on ``scrub.nodes`` and return their reports. Failed or damaged replicas leave the scrub."""
        nodes, request = list(scrub.nodes), replace(scrub.request, step=step)
        found = {}
        for node, facts in zip(nodes, await asyncio.gather(*(self._execute(n, request) for n in nodes)), strict=True):
            if isinstance(facts, str):
                scrub.conclude([node], "unchecked", facts)
            elif facts.damage:
                scrub.conclude([node], "damaged", facts.damage)
            else:
                scrub.read_bytes[node] = max(scrub.read_bytes.get(node, 0), facts.read_bytes)
                found[node] = facts
        return found

    async def _tell(self, scrub: _Scrub, nodes: Collection[BrokerId], step: ScrubStep, problem: str = "") -> bool:
        """Send the comparison's verdict ``step`` to ``nodes``. Returns whether all of them have applied it."""
        request = replace(scrub.request, step=step, problem=problem)
        results = await asyncio.gather(*(self._execute(node, request) for node in nodes))
        return not any(isinstance(each, str) for each in results)

    async def _execute(self, node: BrokerId, request: ScrubReplicaRequest) -> ReplicaFacts | str:
        """Execute a step on one replica. Returns the replica's report, or the reason why the step has failed."""
        while True:
            response: Response | str
            if node != self._manager.local:
                response = await self._ask(node, request, POLL_S + WAIT_S)
            else:
                try:
                    response = ScrubReplicaResponse(await self._steps.poll(request))
                except ApiError as refused:
                    response = str(refused)
            if not isinstance(response, ScrubReplicaResponse):
                return response.message if isinstance(response, ErrorResponse) else str(response)
            if response.result is not None:
                return response.result


def _has_heard_all(leader: PartitionLeader) -> bool:
    """Return whether all in-sync followers have fetched in this epoch, so that their logs no longer diverge."""
    in_sync = (follower for node, follower in leader.followers.items() if node in leader.isr.committed)
    return leader.latest_is_known and all(follower.log_end is not None for follower in in_sync)


def _result_of(scrub: _Scrub, replicas: Iterable[BrokerId]) -> PartitionScrub:
    results = tuple(
        ReplicaScrub(node, scrub.results[node][0], scrub.read_bytes.get(node, 0), scrub.results[node][1])
        for node in replicas
    )
    if scrub.compared_by is None:
        return PartitionScrub(scrub.replica.partition, results)
    start, end = Offset(scrub.compared_from), Offset(scrub.request.end)
    return PartitionScrub(scrub.replica.partition, results, scrub.compared_by, start, end)
