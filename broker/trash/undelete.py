"""Makes an item of the trash a new topic, by renaming its directories or else with the requests that restore a backup.

The topic has an ``UndeleteMark`` until it is complete. Each append names the log end offset that it expects, so any
node can resume the work, even while another one still does it.
"""

import asyncio
import statistics
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from msgspec.structs import replace

from ottla.common.messages import counted, show_bytes, some_of
from ottla.common.owners import OWNER
from ottla.common.tasks import bounded_gather
from ottla.log.batch.rebuilding import empty_batches
from ottla.log.batch.records import RecordBatch
from ottla.log.model import BrokerId, TopicId, TopicIdPartition
from ottla.log.remote_pointer import PartsOrigin, RemotePointer
from ottla.protocol.admin import AlterConfigsRequest, ConfigOp, ConfigsAltered, CreateTopicRequest, TopicChanged
from ottla.protocol.backups import (
    DescribedLog,
    DescribeLogsRequest,
    DescribeLogsResponse,
    LogRestored,
    RestoreLogRequest,
    TakenOver,
    TakeOverRequest,
)
from ottla.protocol.config_tables import NOT_RESTORED, PROTECTED, RESTORE_BACKUP, RETENTION_GROUPS, SCHEMA_CONFIGS
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import OriginChange
from ottla.protocol.offsets import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.protocol.saved_offsets import AdoptPositionsRequest, PositionsAdopted
from ottla.protocol.trash import (
    CopiesDescribed,
    CopyRead,
    DescribeCopiesRequest,
    LogCopy,
    UndeleteMark,
    UndeleteProgress,
    UndeleteRequest,
)
from ottla.raft.metadata.commands import (
    AlterOrigins,
    Body,
    NoteRemovals,
    PurgeTrash,
    RestoreRemotePointers,
    UndeleteTopic,
)
from ottla.raft.metadata.feature_levels import RENAMING_UNDELETE_LEVEL, level_to_use
from ottla.raft.metadata.image import ALL_BROKERS, DEFAULT_REPLICATION_FACTOR, MetadataImage, Topic, TrashEntry
from ottla.raft.metadata.placement import count_machines, inherited_factor
from ottla.raft.metadata.retention import Retention
from ottla.raft.metadata.trash_decisions import ancestor_after, being_undeleted

from ..coordinator.group.decision import INTERNAL_TOPIC
from ..errors import ApiError
from ..replication.replica_manager import ReplicaManager
from ..security.access import acting_identity
from ..security.authorizer import Authorizer
from ..security.visibility import NODE
from .plan import LIVE, LogPlan, holders_of, lacks, plan_deleted, plan_removed
from .reader import CommittedReader, Cursor

if TYPE_CHECKING:
    from ottla.objects.store import RemoteStore

    from .remote_parts import RemoteParts

T = TypeVar("T")

CONCURRENCY = 4
PAUSE_S, STALL_S = 0.1, 60.0
"""A step is repeated after this pause, until the undelete has made no progress for this long."""
PROBLEMS_MAX, START_WAIT_MS = 1_000, 5_000
OUTDATED_SHARE = 0.1
"""A topic that was deleted for more than this share of its retention may lose records that nobody could read."""
EVICTED = "If a disk was full, the nodes have logged trash.evicted."
KEEP_ALL = {"cleanup.policy": "delete", "retention.bytes": "-1", "retention.ms": "-1"}


@dataclass(frozen=True, slots=True)
class Survey:
    """The copies that the nodes have reported, and the nodes that have not responded."""

    image: MetadataImage
    copies: dict[tuple[TopicId, int], list[tuple[BrokerId, LogCopy]]]
    absent: list[BrokerId]
    room_bytes: Sequence[int] = ()  # of each node that has responded
    full: Sequence[BrokerId] = ()

    def topic(self, entry: TrashEntry) -> Topic:
        return self.image.topic_by_id(entry.topic.topic_id) or entry.topic

    def pointer(self, entry: TrashEntry, number: int) -> RemotePointer:
        return entry.pointers.get(number) or self.image.remote.pointer(entry.topic.topic_id, number)

    def plan(self, entry: TrashEntry, number: int, *, is_trimmed: bool) -> LogPlan:
        state, copies = self.topic(entry).partitions[number], self.copies.get((entry.topic.topic_id, number), [])
        if is_trimmed:
            return plan_removed(entry.removed(number), state.leader, copies, self.pointer(entry, number))
        return plan_deleted(state, copies, self.pointer(entry, number))

    def plans(self, entry: TrashEntry, *, is_trimmed: bool) -> list[LogPlan]:
        return [self.plan(entry, n, is_trimmed=is_trimmed) for n in range(len(self.topic(entry).partitions))]


def problems_of(name: str, plans: Sequence[LogPlan]) -> list[str]:
    """Return what the partitions of a topic would lack."""
    return [each for number, plan in enumerate(plans) for each in plan.problems(f"{name}-{number}")]


@dataclass(frozen=True, slots=True)
class TrashCluster:
    """The cluster, as the node that undeletes uses it. ``send`` returns the reason if it gets no response."""

    manager: ReplicaManager
    send: Callable[[BrokerId, Request], Awaitable[Response | str]]
    decide: Callable[[Body], Awaitable[object]]
    store: Callable[[], "RemoteStore | None"]
    new_topic_id: Callable[[], TopicId]

    async def ask(self, node: BrokerId | None, request: Request, kind: type[T]) -> T:
        """Return the response of a node. Raises ApiError."""
        if node is None:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, "a partition of the new topic has no leader")
        if isinstance(response := await self.send(node, request), ErrorResponse):
            raise ApiError(response.error, response.message, info=response.info)
        if not isinstance(response, kind):
            raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, f"n{node} does not respond: {response}")
        return response

    async def survey(self, topic_ids: Sequence[TopicId]) -> Survey:
        """Ask all nodes for their copies. This node's come first, since they are the cheapest to read."""
        image, responses = self.manager.image, dict[BrokerId, CopiesDescribed]()

        async def ask(node: BrokerId) -> None:
            with suppress(ApiError):
                responses[node] = await self.ask(
                    node, DescribeCopiesRequest(tuple(topic_ids), image.index), CopiesDescribed
                )

        await asyncio.gather(*(ask(node) for node, each in image.brokers.items() if not each.fenced))
        found = Survey(
            image,
            defaultdict(list),
            sorted(image.brokers.keys() - responses.keys()),
            [it.room_bytes for it in responses.values()],
            sorted(node for node, it in responses.items() if it.is_full),
        )
        for node in sorted(responses, key=lambda each: (each != self.manager.local, each)):
            for each in responses[node].copies:
                found.copies[each.topic_id, each.partition].append((node, each))
        return found


class Undelete:
    """One attempt to undelete ``entry``. ``run`` raises ApiError."""

    def __init__(self, cluster: TrashCluster, entry: TrashEntry, request: UndeleteRequest) -> None:
        self._cluster, self._manager, self._entry, self._request = cluster, cluster.manager, entry, request
        self._mark = UndeleteMark(request.topic_id, request.is_trimmed, request.skips_missing)
        self._survey = Survey(cluster.manager.image, {}, [])
        self._plans: list[LogPlan] = []
        self._copied: dict[int, int] = {}
        self._missing: dict[str, None] = {}
        self._warnings: dict[object, str] = {}
        self._topic_id = TopicId("")
        self._groups, self._user = 0, acting_identity()
        self._progress_s = self._manager.clock.monotonic()

    def progress(self) -> UndeleteProgress:
        total = sum(each.end - each.start for each in self._plans)
        return UndeleteProgress(
            self._request.name, self._topic_id, self._manager.local, sum(self._copied.values()), total
        )

    async def run(self) -> UndeleteProgress:
        request, cluster = self._request, self._cluster
        await self._retrying(self._begin)
        fill, numbers = self._complete if self._mark.renames else self._copy, range(len(self._plans))
        await bounded_gather(CONCURRENCY, (partial(self._retrying, partial(fill, n)) for n in numbers))
        if not request.is_trimmed:
            await self._retrying(self._require_opened if self._mark.renames else self._adopt)
            await self._adopt_positions()
        outdated = await self._retrying(self._keep_outdated)
        await self._retrying(self._finish)
        is_complete = not (request.is_trimmed or self._missing or self._warnings)
        if self._mark.renames or (is_complete and request.name == self._entry.topic.name):
            await self._retrying(partial(cluster.decide, PurgeTrash(request.topic_id, is_undeleted=True)))
        missing, warnings = (
            tuple(each)[:PROBLEMS_MAX] for each in (self._missing, [*outdated, *self._warnings.values()])
        )
        return replace(self.progress(), is_done=True, groups=self._groups, missing=missing, warnings=warnings)

    def _note_missing(self, problems: Sequence[str]) -> None:
        if problems and not self._request.skips_missing:
            absent = [f"n{node}" for node in self._survey.absent]
            remedy = f"Start {some_of(absent)} and try again, or" if absent else f"{EVICTED} You can"
            text = f"the trash is incomplete: {some_of(problems)}. {remedy} undelete the rest with --skip-missing"
            if self._topic_id:
                text += f". The topic is unusable until then. To give up: ottla topic rm {self._request.name}"
            raise ApiError(ErrorCode.POLICY_VIOLATION, text)
        self._missing |= dict.fromkeys(problems)

    async def _retrying(self, step: Callable[[], Awaitable[T]]) -> T:
        now_s = self._manager.clock.monotonic
        while True:
            if self._topic_id and self._topic_id not in self._manager.image.topic_names:
                raise ApiError(ErrorCode.POLICY_VIOLATION, f"{self._request.name} was deleted during its undelete")
            try:
                result = await step()
            except ApiError as error:
                if not (error.error.retriable or error.error is ErrorCode.OFFSET_OUT_OF_RANGE):
                    raise
                if now_s() > self._progress_s + STALL_S:
                    text = f"the undelete makes no progress: {error}. Run it again to resume"
                    raise ApiError(ErrorCode.POLICY_VIOLATION, text) from error
                await asyncio.sleep(PAUSE_S)
            else:
                self._progress_s = now_s()
                return result

    # --- the topic ----------------------------------------------------------------------------------------------------

    def _present(self) -> UndeleteMark | None:
        """Return the mark of the topic that an earlier attempt has created. Raises ApiError for any other topic."""
        if (topic := self._manager.image.topics.get(name := self._request.name)) is None:
            return None
        if (mark := UndeleteMark.of(topic.configs)) is None or mark[:2] != self._mark[:2]:
            raise ApiError(ErrorCode.TOPIC_ALREADY_EXISTS, f"there is a topic {name} already, so nothing was undeleted")
        return mark

    async def _begin(self) -> None:
        """Plan the undelete, and create the topic unless an earlier attempt has."""
        request, entry = self._request, self._entry
        self._present()
        self._survey = await self._cluster.survey([request.topic_id])
        if (mark := self._present()) is not None and mark.renames:  # the trash no longer shows its offsets
            self._mark, self._topic_id = mark, self._manager.image.topics[request.name].topic_id
            if (origin := self._manager.image.origins.get(self._topic_id)) is None:
                raise ApiError(ErrorCode.TOPIC_ALREADY_EXISTS, f"there is a topic {request.name} already")
            self._plans = self._plans or [LogPlan(0, origin.end(n)) for n in range(len(entry.topic.partitions))]
            return
        self._plans = self._survey.plans(entry, is_trimmed=request.is_trimmed)
        self._note_missing(problems_of(entry.topic.name, self._plans))
        if request.is_trimmed and not self.progress().total:
            problem = f"no record of {entry.topic.name} has been removed yet. Set its former retention again"
            raise ApiError(ErrorCode.POLICY_VIOLATION, problem)
        if mark is not None or not (holders := self._holders()):
            await self._create()
            return
        mark, topic_id = UndeleteMark(request.topic_id, renames=True), self._cluster.new_topic_id()
        level, ends = level_to_use(self._manager.image), tuple(each.end for each in self._plans)
        command = UndeleteTopic(request.topic_id, request.name, topic_id, self._configs(mark), level, holders, ends)
        await self._cluster.decide(command)
        self._mark, self._topic_id = mark, topic_id

    def _holders(self) -> tuple[tuple[BrokerId, ...], ...]:
        """Return the replicas of each partition that can rename their directories, or nothing if copying is needed."""
        image, entry, request = self._survey.image, self._entry, self._request
        if (
            request.is_trimmed
            or level_to_use(image) < RENAMING_UNDELETE_LEVEL
            or request.topic_id in being_undeleted(image)
        ):
            return ()
        if request.name != entry.topic.name and not self._may_delete(entry.topic.name):
            return ()  # the trash must keep the topic for its owners
        holders = []
        for number, (state, plan) in enumerate(zip(entry.topic.partitions, self._plans, strict=True)):
            is_placed = (
                image.brokers.keys() >= set(state.target) and len(state.target) == entry.topic.replication_factor
            )
            if not is_placed or self._survey.pointer(entry, number).has_records:
                return ()
            copies = self._survey.copies.get((request.topic_id, number), [])
            holders.append(holders_of(state, copies, plan, entry.removed(number)))
        return tuple(holders) if all(holders) else ()

    def _may_delete(self, name: str) -> bool:
        security, (principal, host, roles) = self._manager.image.security, self._user
        if not security.is_on or self._user == NODE:
            return True
        return Authorizer(security).decide(principal, host, "delete", "topic", name, roles).allowed

    def _configs(self, mark: UndeleteMark) -> dict[str, str]:
        old = self._survey.topic(self._entry)
        dropped = {*NOT_RESTORED, *(SCHEMA_CONFIGS if self._request.name != old.name else ())}  # subjects have its name
        dropped |= {OWNER} if self._request.name != old.name else set()  # the owner uses only the old name
        dropped |= {RETENTION_GROUPS, PROTECTED} if mark.is_trimmed else set()
        configs = {key: value for key, value in old.configs.items() if key not in dropped}
        return configs | {**(KEEP_ALL if mark.is_trimmed else {}), RESTORE_BACKUP: str(mark)}

    async def _create(self) -> None:
        """Create the topic into which the records are copied."""
        old, name = self._survey.topic(self._entry), self._request.name
        if (mark := self._present()) is None:
            configs = self._configs(self._mark) | {
                "flush": "ack"
            }  # the records are durable before the trash is emptied
            machines = count_machines(self._manager.image.brokers)
            factor = inherited_factor(old.replication_factor, machines, gains_replicas=old.gains_replicas)
            self._check_room(factor or min(DEFAULT_REPLICATION_FACTOR, machines))
            creation = CreateTopicRequest(name, len(self._plans), factor, configs, self._request.change_id)
            self._topic_id = (await self._cluster.ask(self._manager.local, creation, TopicChanged)).topic_id
            return
        self._topic_id = self._manager.image.topics[name].topic_id
        if mark.skips_missing:
            self._missing[f"{name} lacks any records that the interrupted attempt has skipped"] = None
        elif self._mark.skips_missing:
            await self._configure(ConfigOp(RESTORE_BACKUP, "set", str(self._mark)))

    def _check_room(self, factor: int) -> None:
        """Raise ApiError if the copy would evict its own source, or another item."""
        size, rooms = 0.0, self._survey.room_bytes
        for number, plan in enumerate(self._plans):
            by_node = defaultdict[BrokerId, float](float)
            start = (
                plan.start
                if self._request.is_trimmed
                else max(plan.start, self._survey.pointer(self._entry, number).uploaded_end)
            )
            for node, it in self._survey.copies.get((self._request.topic_id, number), ()):
                by_node[node] += (
                    it.size_bytes * len(range(max(start, it.first), min(plan.end, it.end))) / max(1, it.end - it.first)
                )
            size += max(by_node.values(), default=0)
        if rooms and (share := int(size * min(1, factor / len(rooms)))) > (room := statistics.median_high(rooms)):
            raise ApiError(
                ErrorCode.POLICY_VIOLATION,
                f"nothing was undeleted, because copying needs about {show_bytes(share)} on each node, and only "
                f"{show_bytes(room)} are free above the reserve. Purge other items of the trash, or enlarge the "
                "disks. To keep the trash for longer meanwhile: ottla config set trash.retention.ms=7d",
            )

    async def _keep_outdated(self) -> list[str]:
        """Let the trash take what retention deletes after a late undelete, and return a warning of that."""
        entry, name = self._entry, self._request.name
        age_ms = Retention.of(entry.topic.configs, self._manager.image.broker_configs.get(ALL_BROKERS, {})).age_ms
        deleted_for_ms = self._manager.clock.now_ms() - (entry.deleted_ms or 0)
        if self._request.is_trimmed or deleted_for_ms <= OUTDATED_SHARE * age_ms:
            return []
        await self._cluster.decide(NoteRemovals(is_trim=False, ranges=(), lowered=(self._topic_id,)))
        return [
            f"records of {name} may have passed their retention while it was deleted. Raise retention.ms now, or "
            f"bring them back with `ottla topic undelete {name} --trimmed --as {name}-old` once they have left it"
        ]

    async def _finish(self) -> None:
        flush = self._survey.topic(self._entry).configs.get("flush", "")
        await self._configure(
            ConfigOp(RESTORE_BACKUP, "delete"), ConfigOp("flush", "set" if flush else "delete", flush)
        )

    async def _configure(self, *changes: ConfigOp) -> None:
        await self._cluster.ask(
            self._manager.local, AlterConfigsRequest(self._request.name, "", changes), ConfigsAltered
        )

    async def _adopt(self) -> None:
        """Give the new topic its origin, and the remote parts of the deleted one."""
        entry, image, ends = self._entry, self._manager.image, tuple(each.end for each in self._plans)
        origin = ancestor_after(image, entry, ends, is_complete=not self._missing)
        await self._cluster.decide(AlterOrigins((OriginChange(self._topic_id, "", "", origin),)))
        if self._topic_id in image.remote.pointers:
            await self._cluster.ask(self._manager.local, TakeOverRequest(self._topic_id), TakenOver)

    async def _adopt_positions(self) -> None:
        """Have each group coordinator copy the positions in the deleted topic to the new one."""
        if (offsets := self._manager.image.topics.get(INTERNAL_TOPIC)) is None:
            return
        ends, results = tuple(each.end for each in self._plans), list[PositionsAdopted]()
        principal, host, roles = self._user

        async def adopt(shard: int) -> None:
            if (leader := self._manager.leader_of(offsets.topic_id, shard)[0]) is None:
                raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{INTERNAL_TOPIC}-{shard} has no leader")
            request = AdoptPositionsRequest(shard, self._topic_id, ends, principal, host, tuple(sorted(roles)))
            results.append(await self._cluster.ask(leader, request, PositionsAdopted))

        shards = range(len(offsets.partitions))
        await bounded_gather(CONCURRENCY, (partial(self._retrying, partial(adopt, each)) for each in shards))
        self._groups = sum(each.exact for each in results)
        if inexact := sum(each.inexact for each in results):  # the caller may have no right to their names
            text = f"the positions of {counted(inexact, 'group')} are not exact"
            self._warnings["groups"] = f"{text}: see undelete.position_lost in the nodes' logs"

    # --- its logs -----------------------------------------------------------------------------------------------------

    def _remote(self, number: int) -> "RemoteParts | None":
        pointer, removed = self._survey.pointer(self._entry, number), self._entry.removed(number)
        if (store := self._cluster.store()) is None:
            return None
        from .remote_parts import RemoteParts

        first = removed.first_part if removed and self._request.is_trimmed else pointer.kept_number
        key = TopicIdPartition(self._request.topic_id, number)
        return RemoteParts(store, self._manager.image.cluster_id or "", key, pointer, first)

    async def _restore_pointer(self, number: int) -> None:
        """Let the new partition share the remote parts of the deleted one. If some are lost, the others are copied."""
        pointer, remote = self._survey.pointer(self._entry, number), self._remote(number)
        if pointer.has_records and not self._request.is_trimmed and remote and await remote.are_complete():
            origins = (*pointer.origins, PartsOrigin(remote.folder, pointer.next_number, pointer.end_offset))
            await self._cluster.decide(
                RestoreRemotePointers(self._topic_id, ((number, replace(pointer, origins=origins)),), 0)
            )

    async def _ask_leader(self, number: int, request: Request, kind: type[T]) -> T:
        return await self._cluster.ask(self._manager.leader_of(self._topic_id, number)[0], request, kind)

    async def _described(self, number: int) -> DescribedLog:
        request = DescribeLogsRequest(((self._topic_id, number),), is_local=True)
        if (found := (await self._ask_leader(number, request, DescribeLogsResponse)).logs[0]).error:
            raise ApiError(found.error, found.message)
        return found

    async def _append(self, number: int, end: int, batches: bytes = b"") -> int:
        request = RestoreLogRequest(self._topic_id, number, end, self._plans[number].start, batches)
        return (await self._ask_leader(number, request, LogRestored)).log_end

    async def _complete(self, number: int) -> None:
        """Abort the open transactions of a renamed log. Raises a retriable error until all of it is committed."""
        plan, present = self._plans[number], await self._described(number)
        if present.end >= plan.end:
            for producer_id, first, _ in (each for each in present.uncommitted if each[2] >= plan.end):
                self._note_left_out(f"{self._entry.topic.name}-{number}", producer_id, first)
            if await self._append(number, present.log_end) == present.end:
                self._copied[number] = plan.end - plan.start
                return
        raise ApiError(ErrorCode.NOT_ENOUGH_REPLICAS, f"the replicas of {self._request.name}-{number} are behind")

    async def _require_opened(self) -> None:
        """Raise a retriable error while a replica that could be elected has not taken its log out of the trash."""
        survey = await self._cluster.survey([self._topic_id])
        for number, state in enumerate(survey.image.topics[survey.image.topic_names[self._topic_id]].partitions):
            opened = {node for node, it in survey.copies.get((self._topic_id, number), ()) if it.kind == LIVE}
            if late := sorted({*state.isr, *state.elr} - opened):
                raise ApiError(
                    ErrorCode.REPLICA_NOT_AVAILABLE, f"n{late[0]} has not opened {self._request.name}-{number}"
                )

    async def _copy(self, number: int) -> None:
        """Copy what the partition's leader lacks. Raises a retriable error until the ISR has it."""
        plan, present = self._plans[number], await self._described(number)
        if not present.log_end and not self._manager.image.remote.pointer(self._topic_id, number).has_records:
            await self._restore_pointer(number)
        if present.log_end < self._manager.image.remote.pointer(self._topic_id, number).end_offset:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, "a leader has not read its remote parts yet")
        if present.log_end < plan.end:
            await self._write(number, present.log_end)
            present = await self._described(number)
        if present.end < plan.end:
            raise ApiError(ErrorCode.NOT_ENOUGH_REPLICAS, f"the replicas of {self._request.name}-{number} are behind")
        self._copied[number] = plan.end - plan.start

    async def _write(self, number: int, end: int) -> None:
        name, key = f"{self._entry.topic.name}-{number}", TopicIdPartition(self._request.topic_id, number)
        sources = self._survey.plan(self._entry, number, is_trimmed=self._request.is_trimmed).sources
        plan, read = self._plans[number]._replace(sources=sources), partial(self._cluster.ask, kind=CopyRead)
        reader = CommittedReader(
            plan, lambda: Cursor(key, plan, read, self._remote(number)), partial(self._note_undecided, name)
        )
        if end < plan.start:
            end = await self._append(number, end)
            # This waits for the followers. One that learned the start only after appends would get batches twice.
            trim = DeleteRecordsRequest(START_WAIT_MS, (DeleteRecordsPartition(self._topic_id, number, end),))
            await self._ask_leader(number, trim, DeleteRecordsResponse)
        while end < plan.end:
            try:
                found = await reader.read(end)
            except ApiError:
                self._survey = await self._cluster.survey([key.topic_id])
                raise
            if found.problem:
                self._note_missing([lacks(name, range(end, found.end))])
            # An empty batch fills a gap, so that no other record gets its offsets.
            end = await self._append(number, end, found.batches or b"".join(empty_batches(end, found.end)))
            self._copied[number], self._progress_s = end - plan.start, self._manager.clock.monotonic()

    def _note_undecided(self, name: str, batch: RecordBatch, is_lost: bool) -> None:
        may_end = not is_lost and self._request.topic_id in self._manager.image.topic_names
        if may_end and not self._request.skips_missing:  # a high watermark is also too low for a while after a restart
            raise ApiError(
                ErrorCode.REPLICA_NOT_AVAILABLE, f"the transaction at offset {batch.base_offset} of {name} is open"
            )
        if is_lost or may_end:
            self._note_missing([lacks(name, range(batch.base_offset, batch.next_offset))])
        else:
            self._note_left_out(name, batch.producer_id, batch.base_offset)

    def _note_left_out(self, name: str, producer_id: int | None, first_offset: int) -> None:
        text = f"{name} had an open transaction from offset {first_offset} on, whose records were left out"
        self._warnings.setdefault((name, producer_id), text)
