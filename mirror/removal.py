"""Truncates mirrored logs, after saving the removed records in a separate topic.

A forced promotion removes the records after its cut, the last point up to which the copy is complete. A rewind removes
the records that the source lacks, before a topic is mirrored again. The caller has fenced all other writers. Every step
can be repeated after a crash.
"""

import hashlib
import re
from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from operator import itemgetter

from ottla.backup.log_copier import READ_BYTES, checked_batches
from ottla.client.errors import OttlaError, TopicExists, TopicNotFound, error_for
from ottla.common.owners import MIRROR, Owner
from ottla.common.tasks import bounded_gather
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import CorruptBatch
from ottla.log.model import TopicIdPartition
from ottla.protocol.backups import DescribedLog, LogRead, ReadLogRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.mirror_state import NO_EPOCH, Divergence, PartitionCut, Rewind
from ottla.protocol.mirrors import MIRROR_WRITER, MirroredLog, OriginChange, Truncation
from ottla.protocol.topic_names import MAX_TOPIC_NAME

from .batches import Chunks, HoleFinder, mirrored
from .destination import Destination, LogAppend, id_of, partitions_of, writer_of

REMOVED, KEPT = "removed", "kept"
"""The prefixes of saved topics: for removed records, and for those that are appended again after a truncation."""
SAVED_CONFIGS = {"cleanup.policy": "delete", "retention.ms": -1, "retention.bytes": -1, "flush": "ack"}
"""Saved records must be on the disks before the truncation, which is."""
CONCURRENCY = 4
TRUNCATIONS_MAX = 5
"""How often a log is truncated to the start of its first open transaction. If one remains, the log is emptied."""
Keeps = Callable[[RecordBatch], bool]


def stamp_of(time_ms: int) -> str:
    """Return the timestamp in the names of a removal's saved topics, such as ``20260101-120000-000``."""
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y%m%d-%H%M%S}-{time_ms % 1000:03}"


def is_saved(topic: str) -> bool:
    """Whether a topic holds records saved from a truncation (``removed.*`` or ``kept.*``). Mirrors skip these."""
    return re.match(rf"({REMOVED}|{KEPT})\.\d{{8}}-\d{{6}}-\d{{3}}\.", topic) is not None


def saved_name(kind: str, stamp: str, topic: str) -> str:
    """Name the topic for records removed from ``topic``. It is prefixed, so that ``orders.*`` does not match it."""
    name = f"{kind}.{stamp}.{topic}"
    if len(name) <= MAX_TOPIC_NAME:
        return name
    return f"{name[: MAX_TOPIC_NAME - 17]}.{hashlib.sha256(topic.encode()).hexdigest()[:16]}"


class Removal:
    """Saves and truncates the tails of logs in one promotion or rewind, named by ``stamp``. Raises OttlaError."""

    def __init__(self, destination: Destination, writer: str, stamp: str) -> None:
        self._destination = destination
        self._writer = writer
        self._saver = f"{writer.partition('/')[0]}/saving"  # the same in each attempt, which continues the last one
        self._stamp = stamp

    def saved_topics(self, names: Iterable[str]) -> list[str]:
        """Return the names of the ``removed.*`` topics that this removal has created for the topics ``names``."""
        saved = (saved_name(REMOVED, self._stamp, name) for name in names)
        return [name for name in saved if name in self._destination.topics]

    # --- a forced promotion ------------------------------------------------------------------------------------------

    async def save_beyond(
        self, topic: TopicMetadata, cuts: Mapping[int, PartitionCut], logs: Mapping[TopicIdPartition, MirroredLog]
    ) -> None:
        """Save the records that ``cut_back`` will truncate.

        Records outside the cut go to a ``removed.*`` topic. Records that belong to the cut, but follow a batch of an
        open transaction, go to a ``kept.*`` topic, from which they are appended again.
        """

        async def save(number: int, cut: PartitionCut) -> None:
            holes, log = set(cut.holes), logs[TopicIdPartition(id_of(topic), number)]

            def is_removed(batch: RecordBatch) -> bool:
                return batch.base_offset >= cut.end or batch.base_offset in holes

            start = max(cut.fork, log.start)
            await self._save(topic, number, REMOVED, range(start, log.end), is_removed)
            await self._save(
                topic, number, KEPT, range(start, min(cut.end, log.end)), lambda each: not is_removed(each)
            )

        await bounded_gather(CONCURRENCY, (partial(save, *each) for each in cuts.items()))
        await self._open_saved(topic)

    async def cut_back(
        self, cuts: Mapping[str, Mapping[int, PartitionCut]], logs: Mapping[TopicIdPartition, MirroredLog]
    ) -> None:
        """Truncate mirrored partitions to their cuts, without the records of transactions that were open then."""
        destination = self._destination
        targets = {
            TopicIdPartition(id_of(destination.topics[name]), number): (name, cut)
            for name, partitions in cuts.items()
            for number, cut in partitions.items()
        }
        truncations = [
            Truncation(*target, cut.fork, is_reset=cut.fork < logs[target].start)
            for target, (_, cut) in targets.items()
            if logs[target].end > cut.fork
        ]
        await destination.truncate(self._writer, truncations)
        refills = (partial(self._refill, target, name, cut) for target, (name, cut) in targets.items() if cut.holes)
        await bounded_gather(CONCURRENCY, (partial(destination.retrying, refill) for refill in refills))

    async def _refill(self, target: TopicIdPartition, name: str, cut: PartitionCut) -> None:
        chunks = Chunks((await self._destination.logs(self._writer, [target]))[target].end)
        if chunks.end < cut.fork:
            return  # this cluster has lost the records before, which the caller reports
        end = chunks.end
        if (kept := self._destination.topics.get(saved_name(KEPT, self._stamp, name))) is not None:
            source = TopicIdPartition(id_of(kept), target.partition)
            log = (await self._destination.logs(self._saver, [source]))[source]
            async for batches in read_batches(self._destination, source, range(max(log.start, end), log.end)):
                for batch in batches:
                    if batch.record_count:
                        chunks.add(batch.buffer, batch.base_offset, batch.next_offset)
                end = await self._flush(self._writer, target, end, chunks)
        chunks.fill_to(cut.end)
        await self._flush(self._writer, target, end, chunks)

    async def skip_offsets(self, target: TopicIdPartition, offset: int) -> None:
        """Extend a log to ``offset`` with empty batches."""
        end = (await self._destination.logs(self._writer, [target]))[target].end
        (chunks := Chunks(end)).fill_to(offset)
        await self._flush(self._writer, target, end, chunks)

    async def delete_kept(self, names: Iterable[str]) -> None:
        """Delete the temporary ``kept.*`` topics for ``names``, after ``cut_back`` has appended their records again."""
        for name in names:
            if (kept := saved_name(KEPT, self._stamp, name)) in self._destination.topics:
                with suppress(TopicNotFound):
                    await self._destination.client.admin.delete_topic(kept)

    # --- a rewind ----------------------------------------------------------------------------------------------------

    async def rewind(self, topic: TopicMetadata, rewind: Rewind) -> dict[int, int]:
        """Save and truncate the records of a topic that the source lacks.

        Returns, by partition, the offset up to which the log was equal to the source's.
        """
        destination = self._destination
        targets = [target for target in partitions_of(topic) if target.partition in rewind.partitions]
        logs = await destination.logs(self._writer, targets)
        described = await destination.nodes.describe_logs(targets)
        common = {each.partition: _common_end(rewind.partitions[each.partition], described[each]) for each in targets}
        saves = (
            partial(self._save_own, topic, described[each], rewind.partitions[each.partition], common[each.partition])
            for each in targets
        )
        await bounded_gather(CONCURRENCY, saves)
        await self._open_saved(topic)
        truncations = []
        for target in targets:
            divergence, log = rewind.partitions[target.partition], logs[target]
            offset = min(divergence.fork, common[target.partition])
            # Compaction may have replaced a value by one that is removed now.
            is_reset = divergence.is_reset or offset < log.start or (described[target].has_gaps and offset < log.end)
            if log.end and (is_reset or offset < log.end):
                truncations.append(Truncation(*target, offset, is_reset))
        logs |= await destination.truncate(self._writer, truncations)
        # No marker can follow any more, so a log must end before its first open transaction.
        for attempt in range(TRUNCATIONS_MAX + 1):
            unfinished = [(target, log.open_from, log.start) for target, log in logs.items()]
            logs = await destination.truncate(
                self._writer,
                (
                    Truncation(*target, first, is_reset=attempt == TRUNCATIONS_MAX or first <= start)
                    for target, first, start in unfinished
                    if first is not None
                ),
            )
        return common

    async def save_tails(self, topic: TopicMetadata, truncations: Iterable[Truncation]) -> None:
        """Save the records of producers that these truncations of a topic will remove."""
        ends = {TopicIdPartition(each.topic_id, each.partition): each.offset for each in truncations}
        for target, log in (await self._destination.nodes.describe_logs(list(ends))).items():
            await self._save_own(topic, log, Divergence(ends[target], ends[target]), ends[target])
        await self._open_saved(topic)

    async def replaced_offsets(self, name: str, common: Mapping[int, int]) -> tuple[tuple[int, int], ...]:
        """Return each partition's truncated offset range. It is read from ``removed.*``, so a retry gets the same."""
        if (saved := self._destination.topics.get(saved_name(REMOVED, self._stamp, name))) is None:
            return ()
        logs = await self._destination.nodes.describe_logs(targets := partitions_of(saved))
        return tuple((min(common.get(each.partition, 0), logs[each].log_end), logs[each].log_end) for each in targets)

    async def _save_own(self, topic: TopicMetadata, log: DescribedLog, divergence: Divergence, common: int) -> None:
        """Save the records that the source lacks, even in open transactions, as those may have been acknowledged."""
        has_records = AbortedBatches(log).has_records
        start, transactions = max(log.start, min(divergence.fork, common)), HoleFinder(divergence.end)
        # A log that has lost its end lacks markers that the source has seen.
        if common == divergence.end:
            async for batches in read_batches(
                self._destination, TopicIdPartition(log.topic_id, log.partition), range(start, common)
            ):
                for batch in batches:
                    transactions.note(batch, has_records=has_records(batch))
        holes = set(transactions.holes)

        def is_own(batch: RecordBatch) -> bool:
            return batch.base_offset in holes or (batch.base_offset >= common and has_records(batch))

        await self._save(topic, log.partition, REMOVED, range(start, log.end), is_own)

    # --- saving ------------------------------------------------------------------------------------------------------

    async def _save(self, topic: TopicMetadata, number: int, kind: str, offsets: range, keeps: Keeps) -> None:
        """Copy the batches that ``keeps`` selects, at equal offsets, to the topic that preserves removed records."""
        name = saved_name(kind, self._stamp, topic.name)
        if (saved := self._destination.topics.get(name)) is not None and not writer_of(saved):
            return  # an earlier attempt has completed it
        source = TopicIdPartition(id_of(topic), number)
        created = partial(self._saved_partition, topic, name, number)
        await self._destination.retrying(partial(self._copy, source, offsets, keeps, created))

    async def _copy(
        self, source: TopicIdPartition, offsets: range, keeps: Keeps, created: Callable[[], Awaitable[TopicIdPartition]]
    ) -> None:
        target, chunks, end = None, Chunks(0), 0
        async for batches in read_batches(self._destination, source, offsets):
            for batch in (batch for batch in batches if batch.record_count and keeps(batch)):
                if target is None:
                    target = await created()
                    end = (await self._destination.logs(self._saver, [target]))[target].end
                    chunks = Chunks(end or batch.base_offset)
                if batch.base_offset >= chunks.end:
                    chunks.add(mirrored(batch, keeps_records=True), batch.base_offset, batch.next_offset)
            if target is not None:
                end = await self._flush(self._saver, target, end, chunks, may_begin_later=True)

    async def _saved_partition(self, topic: TopicMetadata, name: str, number: int) -> TopicIdPartition:
        destination = self._destination
        if name not in destination.topics:
            # This fails in an attempt that another one has overtaken, which must leave no topic behind.
            await destination.logs(self._writer, [TopicIdPartition(id_of(topic), number)])
            with suppress(TopicExists):
                owner = Owner(MIRROR, self._writer.partition("/")[0], "saved")
                configs = {**SAVED_CONFIGS, MIRROR_WRITER: self._saver, **owner.config}
                await destination.client.admin.create_topic(name, len(topic.partitions), config=configs)
            await destination.refresh()
        if name not in destination.topics:
            raise OttlaError(f"{name} was deleted meanwhile.", hint="See: ottla mirror show")
        return TopicIdPartition(id_of(destination.topics[name]), number)

    async def _open_saved(self, topic: TopicMetadata) -> None:
        """Mark a topic's ``removed.*`` topic as complete by clearing its mirror writer."""
        if (saved := self._destination.topics.get(saved_name(REMOVED, self._stamp, topic.name))) is not None:
            await self._destination.alter_origins([OriginChange(id_of(saved), self._saver, "", None)])

    async def _flush(
        self, writer: str, target: TopicIdPartition, end: int, chunks: Chunks, *, may_begin_later: bool = False
    ) -> int:
        lists, chunks.lists = chunks.lists, []
        for batches in lists:
            start = RecordBatch.parse_header(batches[0]).base_offset if may_begin_later and not end else 0
            end = await self._destination.write(writer, LogAppend(target, end, start, batches))
        return end


class AbortedBatches:
    """Recognizes the batches of a log in this cluster whose transactions were aborted."""

    def __init__(self, log: DescribedLog) -> None:
        self._ranges: dict[int | None, list[tuple[int, int]]] = {}  # by producer, in their order
        for producer, first, last in sorted(log.uncommitted):
            if last < log.end:  # the others are open
                self._ranges.setdefault(producer, []).append((first, last))

    def has_records(self, batch: RecordBatch) -> bool:
        """Return whether a batch has records that were not aborted."""
        ranges = self._ranges.get(batch.producer_id, ()) if batch.is_transactional else ()
        before = bisect_right(ranges, batch.base_offset, key=itemgetter(0))
        return not batch.is_control and not (before and batch.base_offset <= ranges[before - 1][1])


async def read_batches(
    destination: Destination, source: TopicIdPartition, offsets: range
) -> AsyncIterator[list[RecordBatch]]:
    """Yield lists of the batches at these offsets of a partition in the destination cluster. Raises OttlaError."""
    offset, nodes = offsets.start, destination.nodes

    async def read() -> memoryview:
        if (leader := nodes.leader(source)) is None:
            raise error_for(ErrorCode.LEADER_NOT_AVAILABLE, "a partition has no leader")
        found, data = await nodes.ask(leader, ReadLogRequest(*source, offset, offsets.stop, READ_BYTES), LogRead)
        if not data and found.high_watermark < offsets.stop:
            raise error_for(ErrorCode.OFFSET_NOT_AVAILABLE, f"a log ends at {found.high_watermark}, not {offsets.stop}")
        return data

    while offset < offsets.stop:
        try:
            batches = checked_batches(await destination.retrying(read))
        except CorruptBatch as error:
            raise OttlaError(f"a log of this cluster is damaged: {error}.", hint="See: ottla topic scrub") from error
        offset = batches[-1].next_offset if batches else offsets.stop
        yield batches


def _common_end(divergence: Divergence, log: DescribedLog) -> int:
    """Return the offset at which a local log stops being equal to the source's, at most its end."""
    later = (first for epoch, first in log.epochs if epoch > divergence.epoch != NO_EPOCH)
    return min(divergence.end, log.end, next(later, log.end))
