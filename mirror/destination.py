"""Access to a mirror's destination cluster: its mirrored logs, its topics' origins, and the mirror's stored state."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple, TypeVar

from ottla.backup.nodes import Nodes, within_limits
from ottla.backup.restored_settings import send_change
from ottla.client.client import Client
from ottla.client.errors import OttlaError, TopicExists, error_for
from ottla.client.reports.mirrors import read_state
from ottla.common.owners import MIRROR, Owner
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.compression import Compression
from ottla.log.model import BrokerId, Buffer, Offset, TopicId, TopicIdPartition
from ottla.protocol.ancestry import Ancestry
from ottla.protocol.config_tables import PROTECTED
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.mirror_state import MirrorState, encode_state
from ottla.protocol.mirrors import (
    MIRROR_WRITER,
    STATE_PREFIX,
    AlterOriginsRequest,
    DescribeOriginsRequest,
    MirrorAppended,
    MirrorAppendRequest,
    MirroredAppend,
    MirroredLog,
    MirroredTruncated,
    OriginChange,
    OriginsAltered,
    OriginsDescribed,
    TopicOrigin,
    TruncateMirroredRequest,
    Truncation,
    mirror_in,
)
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.sites import RaiseEpochsRequest, SiteDescribed

T = TypeVar("T")

COMMIT_MS = 5_000
TIMEOUT_S = 60.0
PAUSE_S = 0.1
REQUEST_BYTES, REQUEST_BATCHES = 4 << 20, 2_000
"""The limits of one append request. They bound the time for which the leader's event loop checks its batches."""
PARTITIONS_AT_ONCE = 250
COMMAND_PARTITIONS = 15_000
"""The most partitions whose fork offsets go into one command of the quorum."""


class LogAppend(NamedTuple):
    """Batches to append to a log if it ends at ``offset``, and its new log start offset. See ``MirroredAppend``."""

    target: TopicIdPartition
    offset: int | None = None
    start: int = 0
    batches: Sequence[Buffer] = ()

    @property
    def size(self) -> int:
        return sum(map(len, self.batches))


def writer_of(topic: TopicMetadata) -> str:
    """Return the id of the only writer that a mirrored topic accepts, or "" if the topic is not mirrored."""
    return topic.configs.get(MIRROR_WRITER, "")


def mirror_of(topic: TopicMetadata) -> str:
    """Return the name of the mirror to which a topic belongs, or ""."""
    return mirror_in(topic.configs)


def id_of(topic: TopicMetadata) -> TopicId:
    """Return the id of a topic that exists."""
    assert topic.topic_id is not None
    return topic.topic_id


def partitions_of(topic: TopicMetadata) -> list[TopicIdPartition]:
    """Return all partitions of a topic."""
    return [TopicIdPartition(id_of(topic), number) for number in range(len(topic.partitions))]


async def described_ancestors(
    client: Client, topic_ids: Iterable[TopicId]
) -> dict[TopicId, tuple[TopicOrigin | None, Ancestry]]:
    """Return for each topic the topic that it was copied from, or None, and its ancestry. Raises OttlaError."""
    found: dict[TopicId, tuple[TopicOrigin | None, Ancestry]] = {}
    for some in pieces(list(topic_ids), PIECE):
        described = await send_change(client, DescribeOriginsRequest(some), OriginsDescribed)
        found |= {each: (described.origins[n], described.ancestry(each, n)) for n, each in enumerate(some)}
    return found


async def ancestors_of(client: Client, topic_ids: Iterable[TopicId]) -> dict[TopicId, TopicOrigin | None]:
    """Return for each topic the topic that it was copied from (its ``TopicOrigin``), or None. Raises OttlaError."""
    return {topic_id: origin for topic_id, (origin, _) in (await described_ancestors(client, topic_ids)).items()}


class Destination:
    """A client for the cluster that a mirror writes to. Unless stated otherwise, methods raise OttlaError."""

    def __init__(self, client: Client) -> None:
        client.cluster.follows = False
        self.client = client
        self.nodes = Nodes(client)
        self.clock = client.cluster.clock
        self.topics: dict[str, TopicMetadata] = {}  # by name, as ``refresh`` found them
        self._refreshing = asyncio.Lock()

    @property
    def cluster_id(self) -> str:
        assert self.client.cluster.latest is not None
        return self.client.cluster.latest.cluster_id

    async def refresh(self) -> None:
        async with self._refreshing:
            await self.nodes.refresh()
            self.topics = {topic.name: topic for topic in self.nodes.topics.values()}

    def partitions(self, names: Iterable[str]) -> dict[tuple[str, int], TopicIdPartition]:
        """Return all partitions of these topics, by topic name and partition number."""
        return {(name, each.partition): each for name in names for each in partitions_of(self.topics[name])}

    async def retrying(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat an attempt with newer metadata while it fails with a retriable error, for up to TIMEOUT_S."""
        until_s, is_first = self.clock.monotonic() + TIMEOUT_S, True
        while True:
            try:
                if not is_first:
                    await self.refresh()
                return await attempt()
            except OttlaError as error:
                if not error.retriable or self.clock.monotonic() > until_s:
                    raise
            is_first = False
            await asyncio.sleep(PAUSE_S)

    async def create_state(self, name: str) -> None:
        """Create the topic for the state of a mirror, unless it exists."""
        if (topic := STATE_PREFIX + name) not in self.topics:
            with suppress(TopicExists):
                configs = {**STATE_CONFIGS, MIRROR_WRITER: name, **Owner(MIRROR, name, "state").config}
                await self.client.admin.create_topic(topic, 1, config=configs)
            await self.refresh()
        if writer_of(self.topics[topic]) != name:
            raise OttlaError(
                f"the topic {topic} is not the state of a mirror.", hint="Choose another name: --name NAME"
            )

    async def delete_topic(self, name: str) -> None:
        """Delete a topic, even if it has copied its source's protection."""
        if name in self.topics and self.topics[name].configs.get(PROTECTED) == "true":
            await self.client.admin.alter_topic_config(name, {PROTECTED: "false"})
        await self.client.admin.delete_topic(name)

    # --- logs --------------------------------------------------------------------------------------------------------

    async def append(self, writer: str, appends: Iterable[LogAppend]) -> dict[TopicIdPartition, MirroredLog]:
        """Send ``appends``, of which each log may have one, to their leaders. Failures are returned, not retried."""
        by_leader: defaultdict[BrokerId | None, list[LogAppend]] = defaultdict(list)
        for each in appends:
            by_leader[self.nodes.leader(each.target)].append(each)
        results: dict[TopicIdPartition, MirroredLog] = {}

        async def send(leader: BrokerId | None) -> None:
            failure: MirroredLog | None = None  # the others would wait as long in vain
            for some in within_limits(
                by_leader[leader],
                (lambda each: each.size, REQUEST_BYTES),
                (lambda each: len(each.batches), REQUEST_BATCHES),
                (lambda each: 1, PARTITIONS_AT_ONCE),
            ):
                try:
                    logs = [failure] * len(some) if failure else await self._append(leader, writer, some)
                except OttlaError as error:
                    code = ErrorCode.BROKER_NOT_AVAILABLE if error.retriable else ErrorCode.UNKNOWN_SERVER_ERROR
                    logs = [failure := MirroredLog(code, str(error))] * len(some)
                results.update(zip((each.target for each in some), logs, strict=True))

        await asyncio.gather(*map(send, by_leader))
        return results

    async def _append(self, leader: BrokerId | None, writer: str, appends: list[LogAppend]) -> Sequence[MirroredLog]:
        if leader is None:
            raise error_for(ErrorCode.LEADER_NOT_AVAILABLE, "the partition has no leader here")
        entries = tuple(MirroredAppend(*each.target, each.offset, each.start, each.size) for each in appends)
        body = b"".join([batch for each in appends for batch in each.batches])
        connection = await self.client.cluster.connection(leader, "fetch")
        request = MirrorAppendRequest(writer, COMMIT_MS, entries)
        response = (await connection.request(request, [body], timeout_s=3 * COMMIT_MS / 1000)).message
        if isinstance(response, ErrorResponse):
            raise error_for(response.error, response.message, response.info)
        assert isinstance(response, MirrorAppended)
        return response.logs

    async def logs(self, writer: str, targets: Iterable[TopicIdPartition]) -> dict[TopicIdPartition, MirroredLog]:
        """Return the start and end offsets of mirrored logs.

        Retries until each log is fully committed, and its leader accepts ``writer``.
        """
        missing, found = list(targets), dict[TopicIdPartition, MirroredLog]()

        async def attempt() -> None:
            results = await self.append(writer, (LogAppend(each) for each in missing if each not in found))
            found.update((target, log) for target, log in results.items() if not log.error)
            for target, log in results.items():
                if log.error:
                    raise self._failure(writer, target, log)

        await self.retrying(attempt)
        return found

    async def write(self, writer: str, append: LogAppend) -> int:
        """Send one append, and return the log's new end offset. After a retriable error it may have been applied."""
        log = (await self.append(writer, [append]))[append.target]
        if log.error:
            raise self._failure(writer, append.target, log)
        return log.end

    def _failure(self, writer: str, target: TopicIdPartition, log: MirroredLog) -> OttlaError:
        topic = self.nodes.topics.get(target.topic_id)
        if topic is None:
            return OttlaError("a mirrored topic was deleted meanwhile.", code="OTTLA-UNKNOWN-TOPIC-ID")
        # The leader's metadata may be older than this client's.
        may_pass = log.error is ErrorCode.POLICY_VIOLATION and writer_of(topic) == writer
        is_retriable = log.error.retriable or may_pass or log.error is ErrorCode.OFFSET_OUT_OF_RANGE
        problem = f"{topic.name}-{target.partition}: {log.message.rstrip('.') or log.error.name}."
        return OttlaError(problem, code=log.error.stable_code, retriable=is_retriable)

    async def truncate(self, writer: str, truncations: Iterable[Truncation]) -> dict[TopicIdPartition, MirroredLog]:
        """Truncate logs, and return their start and end offsets once their leaders have done so."""
        wanted = {TopicIdPartition(each.topic_id, each.partition): each for each in truncations}
        for some in pieces(wanted.values(), PARTITIONS_AT_ONCE):
            request = TruncateMirroredRequest(writer, some, self.nodes.new_id())
            await send_change(self.client, request, MirroredTruncated)
        if wanted:
            await self.refresh()

        async def attempt() -> dict[TopicIdPartition, MirroredLog]:
            logs = await self.logs(writer, wanted)
            if any(logs[key].end > (0 if each.is_reset else each.offset) for key, each in wanted.items()):
                raise OttlaError("a leader has not truncated its log yet.", retriable=True)
            return logs

        return await self.retrying(attempt)

    async def raise_epochs(self, writer: str, names: Iterable[str], epoch: int) -> None:
        """Raise the leader epochs of mirrored topics to at least ``epoch``."""
        for some in within_limits([self.topics[name] for name in names], (lambda each: len(each.partitions), PIECE)):
            request = RaiseEpochsRequest(writer, tuple(map(id_of, some)), epoch)
            self.client.cluster.saw_index((await send_change(self.client, request, SiteDescribed)).metadata_index)

    # --- origins -----------------------------------------------------------------------------------------------------

    async def alter_origins(self, changes: Iterable[OriginChange]) -> set[TopicId]:
        """Set topics' mirror writers and origins. Returns the topics refused as deleted or having another writer."""
        refused: set[TopicId] = set()
        for some in within_limits(
            changes,
            (lambda each: each.origin.size if each.origin else 0, COMMAND_PARTITIONS),
            (lambda _: 1, PIECE),
        ):
            response = await send_change(self.client, AlterOriginsRequest(tuple(some)), OriginsAltered)
            self.client.cluster.saw_index(response.metadata_index)
            refused.update(response.refused)
        return refused

    async def fence(self, names: Iterable[str], writer: str) -> None:
        """Give topics a new ``mirror.writer``, so that their leaders refuse appends from the previous writer."""
        topics = [self.topics[name] for name in names]
        origins = await ancestors_of(self.client, map(id_of, topics))
        changes = [OriginChange(id_of(each), writer_of(each), writer, origins[id_of(each)]) for each in topics]
        refused = await self.alter_origins(changes)
        await self.refresh()
        if refused:
            raise OttlaError("another command or process has changed the same topics meanwhile.", retriable=True)


# --- the stored state -------------------------------------------------------------------------------------------------

STATES_KEPT = 20
STATE_CONFIGS = {
    "cleanup.policy": "delete",
    "segment.bytes": 16 << 20,
    "flush": "ack",
    "remote.storage.enable": "false",
}


class StateStore:
    """The state of one mirror, which several processes change by compare-and-set. Methods raise OttlaError."""

    def __init__(self, destination: Destination, name: str) -> None:
        self.state = MirrorState(name)
        self._destination = destination
        self._name = name
        self._end: int | None = None  # of the log with ``state``; None: it must be read again
        self._turn = asyncio.Lock()

    @property
    def _target(self) -> TopicIdPartition:
        if (topic := self._destination.topics.get(STATE_PREFIX + self._name)) is None:
            raise OttlaError(f"the topic {STATE_PREFIX}{self._name} was deleted.", code="OTTLA-NOT-FOUND")
        return TopicIdPartition(id_of(topic), 0)

    async def refresh(self) -> MirrorState:
        """Reload the state if another process has changed it, and return it."""
        async with self._turn:
            target = self._target
            if (await self._destination.logs(self._name, [target]))[target].end != self._end:
                self.state, self._end = await read_state(self._destination.client, self._name)
            return self.state

    async def update(self, change: Callable[[MirrorState], MirrorState]) -> MirrorState:
        """Store ``change(state)``, and return it.

        A retry calls ``change`` again, perhaps on its own earlier result. An error from ``change`` is not retried.
        """

        async def attempt() -> MirrorState | OttlaError:
            if self._end is None:
                self.state, self._end = await read_state(self._destination.client, self._name)
            try:
                state = change(self.state)
            except OttlaError as refused:
                return refused
            end, self._end = self._end, None
            builder = BatchBuilder(Compression.ZSTD)
            builder.append(
                None, encode_state(state), timestamp_ms=-1 if state.ended_ms and not state.drill else state.whole_ms
            )
            append = LogAppend(self._target, end, max(0, end - STATES_KEPT), [builder.build(base_offset=Offset(end))])
            self._end = await self._destination.write(self._name, append)
            self.state = state
            return state

        async with self._turn:
            if isinstance(outcome := await self._destination.retrying(attempt), OttlaError):
                raise outcome
            return outcome
