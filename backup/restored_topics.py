"""Creates and fills the topics into which a backup is restored, and finds out how far an earlier attempt came.

Until everything is restored, the topics have the config ``restore.backup=restoring:NAME`` and refuse producers. Then
all of them get ``restored:NAME``, and finally the config is removed. So one ``restored:`` mark proves a full restore.
"""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from ottla.client.client import Client
from ottla.client.cluster.connection import ConnectionLost
from ottla.client.errors import OttlaError, TopicExists
from ottla.common.messages import eprint
from ottla.common.owners import OWNER, STREAMS, recorded_owner
from ottla.common.progress import Bar
from ottla.common.tasks import bounded_gather
from ottla.log.batch.rebuilding import restored
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.environment.storage import Buffer
from ottla.log.errors import CorruptBatch
from ottla.log.model import Offset, TopicId, TopicIdPartition
from ottla.protocol.backups import DescribedLog, LogRestored, RestoreLogRequest
from ottla.protocol.config_tables import NOT_RESTORED, RESTORE_BACKUP, RETENTION_GROUPS, groups_of
from ottla.protocol.message import SCHEMA_TOPIC
from ottla.raft.metadata.image import Topic
from ottla.raft.metadata.placement import inherited_factor

from .contents import BackupDamaged, LogManifest
from .locations import BackupLocation, read_stored
from .nodes import LEADER_TIMEOUT_S, PAUSE_S, Nodes

RESTORING, RESTORED = "restoring:", "restored:"
REPEATED = "-add"
"""The suffix of the backup's name in ``restore.backup`` during a repeated restore. Only letters a to f are valid."""
CONCURRENCY = 8


class RestoreTarget(NamedTuple):
    """A topic of a backup, and the name under which it is restored."""

    topic: Topic
    name: str
    logs: tuple[LogManifest, ...]


async def begin_topics(
    client: Client, backup: str, topics: Iterable[RestoreTarget], configs: Mapping[str, str], prefix: str = ""
) -> dict[str, TopicId] | None:
    """Create the topics of a restore, and return their ids by name, or None if their records are already restored.

    ``configs`` is set on all topics but the schema registry's, even if an earlier attempt created them. ``prefix`` is
    added to the group names in a topic's RETENTION_GROUPS config. Raises TopicExists, before any change, if another
    topic has one of the names.
    """
    topics = list(topics)
    marks = await _marks(client)
    found = {each.name: marks[each.name] for each in topics if each.name in marks}

    is_restored = RESTORED + backup in found.values()
    if not is_restored and (taken := sorted(name for name, mark in found.items() if mark != RESTORING + backup)):
        raise _exists(taken[0], marks[taken[0]])
    await configure_topics(client, (name for name in found if name != SCHEMA_TOPIC), configs)
    if is_restored:
        return None
    machines = count_machines(client)

    async def make(each: RestoreTarget) -> None:
        kept = {name: value for name, value in each.topic.configs.items() if name not in NOT_RESTORED}
        if prefix and RETENTION_GROUPS in kept:
            kept[RETENTION_GROUPS] = ",".join(prefix + group for group in groups_of(kept[RETENTION_GROUPS]))
        if each.name != each.topic.name and (owner := recorded_owner(kept)):
            del kept[OWNER]
            if prefix and owner.kind == STREAMS:  # an application of that name finds its topics and its group
                kept |= owner._replace(name=prefix + owner.name).config
        factor = inherited_factor(each.topic.replication_factor, machines, gains_replicas=each.topic.gains_replicas)
        await client.admin.create_topic(
            each.name,
            partitions=len(each.topic.partitions),
            replication=factor,
            config={**kept, **({} if each.name == SCHEMA_TOPIC else configs), RESTORE_BACKUP: RESTORING + backup},
        )

    await bounded_gather(CONCURRENCY, (partial(make, each) for each in topics if each.name not in found))
    present = {topic.name: topic.topic_id for topic in await client.admin.list_topics(current=True)}
    ids: dict[str, TopicId] = {}
    for each in topics:
        topic_id = present.get(each.name)
        if topic_id is None:
            raise OttlaError(f"{each.name} was deleted while it was restored.")
        ids[each.name] = topic_id
    return ids


def _exists(name: str, mark: str) -> TopicExists:
    """Return the error for a topic that already exists. ``mark`` is its RESTORE_BACKUP config, or "".

    The hint never suggests deleting the topic, which could destroy remote data.
    """
    problem = f"there is a topic {name} already, so nothing was restored."
    if not mark:
        return TopicExists(problem, hint="Restore beside it with --as PREFIX, or choose other topics with --topic.")
    other = mark.partition(":")[2].removesuffix(REPEATED)
    hint = f"Finish that restore first, with --backup {other}" + (" --latest" if mark.endswith(REPEATED) else "")
    if name != SCHEMA_TOPIC:  # it cannot be renamed
        hint = f"Restore beside it with --as PREFIX. Or: {hint}"
    return TopicExists(f"{problem} The backup {other} was not restored completely.", hint=hint)


def count_machines(client: Client) -> int:
    """Return the number of machines in the cluster, which is the highest possible replication factor."""
    return len({node.machine or node.broker_id for node in client.cluster.brokers.values()})


async def configure_topics(client: Client, names: Iterable[str], configs: Mapping[str, str | None]) -> None:
    """Set the same configs, if there are any, on all these topics. None removes a config."""
    if configs:
        calls = (partial(client.admin.alter_topic_config, name, dict(configs)) for name in names)
        await bounded_gather(CONCURRENCY, calls)


async def pause_topics(client: Client, backup: str, names: Iterable[str]) -> None:
    """Mark existing topics as being restored, so that they refuse producers until ``finish_topics``."""
    await configure_topics(client, names, {RESTORE_BACKUP: RESTORING + backup})


async def finish_topics(client: Client, backup: str, names: Iterable[str]) -> None:
    """Let the topics accept producers by removing their RESTORE_BACKUP config. Call it once all is restored."""
    marks = await _marks(client)
    ours = [name for name in names if marks.get(name, "").endswith(f":{backup}")]

    for mark in (RESTORED + backup, None):
        await configure_topics(client, ours, {RESTORE_BACKUP: mark})


async def unfinished_topics(client: Client, backup: str) -> list[str]:
    """Return the topics into which this backup is being restored."""
    return sorted(name for name, mark in (await _marks(client)).items() if mark == RESTORING + backup)


async def _marks(client: Client) -> dict[str, str]:
    return {topic.name: topic.configs.get(RESTORE_BACKUP, "") for topic in await client.admin.list_topics(current=True)}


# --- Writing the logs -------------------------------------------------------------------------------------------------

CHUNK_BYTES = 256 << 10
"""The size of one write. It is small because the leader checks each batch in its event loop."""
ENDS_ELSEWHERE = "OTTLA-OFFSET-OUT-OF-RANGE"
NOT_PAUSED = "OTTLA-POLICY-VIOLATION"
REPORT_S = 10.0


class LogRestorer:
    """Writes the logs of a backup to their leaders. It skips records that an earlier attempt has written."""

    def __init__(self, nodes: Nodes, location: BackupLocation, bar: Bar) -> None:
        self._nodes = nodes
        self._location = location
        self._bar = bar

    async def restore(self, location: TopicIdPartition, log: LogManifest, last_batch: bytes = b"") -> None:
        """Restore one partition's log. After a leader change, the batches that the new leader lacks are sent again.

        ``last_batch`` is appended behind those of the backup. Raises BackupDamaged and OttlaError.
        """
        while True:
            present = await self._described(location)
            if log.remote is not None and present.log_end < log.remote.end_offset:
                await asyncio.sleep(PAUSE_S)  # its leader has not applied the pointer yet
                continue
            if present.log_end >= log.end + bool(last_batch):
                return
            try:
                if present.log_end == log.end:
                    await self._append(location, log.end, log.log_start, last_batch)
                    continue
                if log.start and not present.log_end:
                    await self._append(location, present.log_end, log.start)
                    await self._nodes.until_all_begin_at(location, log.start)
                    continue
                await self._write(location, log, present.log_end)
            except OttlaError as error:
                if not error.retriable and error.code != ENDS_ELSEWHERE:
                    raise
                await asyncio.sleep(PAUSE_S)
                await self._nodes.refresh()

    async def has_final_end(self, location: TopicIdPartition, end: Offset) -> bool:
        """Return whether a log ends at ``end``. First waits until ``pause_topics`` takes effect on its leader."""
        until_s = self._nodes.clock.monotonic() + LEADER_TIMEOUT_S
        while True:
            try:
                await self._append(location, end, Offset(0))
            except OttlaError as error:
                if error.code == ENDS_ELSEWHERE:
                    return False
                if not (error.retriable or error.code == NOT_PAUSED) or self._nodes.clock.monotonic() > until_s:
                    raise
                await asyncio.sleep(PAUSE_S)
                await self._nodes.refresh()
            else:
                return True

    async def _described(self, location: TopicIdPartition) -> DescribedLog:
        found = (await self._nodes.describe_logs([location])).get(location)
        if found is None:
            raise OttlaError("a topic was deleted while it was restored.")
        return found

    async def _write(self, location: TopicIdPartition, log: LogManifest, end: Offset) -> None:
        """Append the backup's batches from the offset ``end`` on, which is the partition's current log end offset."""
        for part in log.parts:
            if part.end > end:
                data = await read_stored(self._location, part)
                for chunk in chunks(data, log, end):
                    end = await self._append(location, end, log.log_start, chunk)
            self._bar.advance(part.size)

    async def _append(self, location: TopicIdPartition, end: Offset, start: Offset, batches: bytes = b"") -> Offset:
        leader = self._nodes.leader(location)
        if leader is None:
            raise ConnectionLost("the partition has no leader.")
        response, _ = await self._nodes.ask(leader, RestoreLogRequest(*location, end, start, batches), LogRestored)
        return response.log_end

    async def until_whole(self, logs: Collection[tuple[TopicIdPartition, LogManifest]]) -> None:
        """Wait until all replicas of these logs are in sync and have all restored records."""
        clock = self._nodes.clock
        report_s = clock.monotonic() + REPORT_S
        left = dict(logs)
        while left:
            await self._nodes.refresh()
            described = await self._nodes.describe_logs(left.keys())
            if len(described) < len(left):
                raise OttlaError("a topic was deleted while it was restored.")
            behind = await self._nodes.behind(left.keys())
            for location, log in list(left.items()):
                present = described[location]
                if present.end >= log.log_end and not behind[location]:
                    if present.start < log.log_start:  # the log begins in the middle of a batch
                        await self._append(location, present.log_end, log.log_start)
                    del left[location]
            if left and clock.monotonic() > report_s:
                missing = sorted({node for location in left for node in behind[location]})
                eprint(f"Waiting for the replicas on {', '.join(f'n{node}' for node in missing)}: see ottla doctor")
                report_s = clock.monotonic() + REPORT_S
            await asyncio.sleep(PAUSE_S if left else 0)


def chunks(data: bytes, log: LogManifest, end: Offset) -> Iterator[bytes]:
    """Yield the backed-up batches in ``data``, converted for the new cluster, in chunks of about CHUNK_BYTES.

    Batches below ``end``, the end offset of the log being restored, are skipped. Raises BackupDamaged.
    """
    waiting: list[Buffer] = []
    size = 0
    try:
        for batch in batches_in(data):
            if batch.next_offset <= end:
                continue
            batch.verify_crc()
            waiting.append(restored(batch, is_committed=_is_committed(batch, log)))
            size += len(waiting[-1])
            if size >= CHUNK_BYTES:
                yield b"".join(waiting)
                waiting, size = [], 0
    except CorruptBatch as error:
        raise BackupDamaged(f"a log of the backup is damaged: {error}.") from error
    if waiting:
        yield b"".join(waiting)


def _is_committed(batch: RecordBatch, log: LogManifest) -> bool:
    return not batch.is_transactional or not any(
        producer == batch.producer_id and first <= batch.base_offset <= last
        for producer, first, last in log.uncommitted
    )
