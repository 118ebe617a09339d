"""Copies a mirror's records: fetches from each source broker in one session, and appends to this cluster's leaders.

A partition's only position is the end of its log here. Each append names the end offset that it expects, so a crash,
a lost response or a second process duplicates nothing. A partition is in one of three states:

    waiting   it is new, has failed, or has another leader in the source; ``Copier.run`` gives it to a fetcher
    fetched   it is in the session of one fetcher, which alone appends to it, and gives it back after a failure
    stopped   it has diverged from the source, or may have missed tombstones; it waits for `ottla mirror resync`

Invariant: the source's leader epoch of a batch is in the stored state before the batch is appended. So every fetch can
name the epoch at its position, and the source reports if it has lost these records (KIP-595). A restored
source uses epochs again, so at first and after each failure the logs are also compared at the leader (comparison.py).

If the mirror names its rack, a leader may refer a partition to a follower there (KIP-392). A follower may lag, so only
its records are trusted: after an error or a divergence, and every REPLICA_S, the partition returns to its leader.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any

from ottla.backup.log_copier import ReadThrottle
from ottla.client.errors import OttlaError
from ottla.common.messages import counted, show_bytes
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import CorruptBatch
from ottla.log.model import TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import next_epoch
from ottla.protocol.mirror_state import NO_EPOCH, PartitionStatus
from ottla.protocol.mirrors import MirroredLog

from .batches import Chunks, HoleFinder, fetched_batches, mirrored
from .comparison import Comparison, compare
from .destination import Destination, LogAppend
from .kafka_client import SourceUnavailable, refusal
from .source import Key, SourceCluster, SourceTopic

log = logging.getLogger("ottla.mirror")

UNLISTED = "the source does not list it"
WAIT = timedelta(milliseconds=500)
ROUND_S = 0.05
"""The minimum duration of a fetch round with few records, so that slow producers do not cause a round for each."""
FETCH_BYTES, FETCH_BYTES_MIN, ALL_FETCH_BYTES = 8 << 20, 1 << 20, 24 << 20
BACKLOG_BYTES, BACKLOG_ROUND_S = 12 << 20, 2.0
"""The fetchers with a backlog share so many further bytes, as far as their links deliver them in this time."""
REPLICA_S = 30.0
"""For this long a partition is read from a follower, or from its leader after a follower has failed."""
BATCH_BYTES_MAX = 30 << 20
"""A larger batch does not fit into a request to a node with the default frame.bytes.max."""
RETRY_S, RETRY_S_MAX, LASTING_RETRY_S = 0.25, 2.0, 5.0
EPOCHS_KEPT = 4
READ_COMMITTED = 1
_SESSION_LOST = frozenset({"fetch_session_id_not_found", "invalid_fetch_session_epoch", "fetch_session_topic_id_error"})


class Stopped(Exception):
    """A partition needs a resync: it has diverged from the source, or may have missed tombstones."""

    def __init__(self, problem: str, diverged_at: int | None = None) -> None:
        super().__init__(problem)
        self.diverged_at = diverged_at


class PartitionCopy:
    """The state of one mirrored partition: its offsets in both clusters, the source's epochs, and its last failure."""

    def __init__(self, key: Key, target: TopicIdPartition, source_id: str, status: PartitionStatus) -> None:
        self.key = key
        self.target = target
        self.source_id = source_id  # of the topic
        self.start, self.end = 0, status.copied  # of the log here
        self.is_end_known = False
        self.source_start, self.source_end = 0, status.source_end
        self.source_stable = -1  # its last stable offset
        self.skip_to = 0  # the source's log start offset, if that is above ``end``
        self.skipped = status.skipped
        self.epochs = self.stored_epochs = status.epochs
        self.problem = status.problem if status.is_stopped else ""
        self.is_stopped, self.diverged_at = status.is_stopped, status.diverged_at
        self.is_lasting = False  # whether the problem needs an operator
        self.is_removed = False
        self.read_replica: int | None = None  # the follower to which its leader has just referred it
        self.retry_s = -math.inf
        self.failures = 0  # in a row
        self.is_verified = False  # since the last failure, the source has accepted a fetch at this position and epoch
        self.tombstones_ms: int | None = None  # for how long the source keeps them, if it compacts the topic
        self.complete_ms = status.complete_ms
        self.pending: HoleFinder | None = None  # at the end of the cut that waits for this copy
        self._seen_end = 0  # what another process appends beyond this does not pass through ``pending``

    def __str__(self) -> str:
        return f"{self.key[0]}-{self.key[1]}"

    @property
    def position(self) -> int:
        """The offset of the next fetch."""
        return max(self.end, self.skip_to)

    @property
    def last_epoch(self) -> int:
        """The source's leader epoch of the batch before the position, or NO_EPOCH if it is unknown."""
        if self.skip_to > self.end:
            return NO_EPOCH
        return next((epoch for epoch, first in reversed(self.epochs) if first < self.end), NO_EPOCH)

    def status(self) -> PartitionStatus:
        ends = self.end, max(self.source_end, 0 if self.is_stopped else self.end)
        return PartitionStatus(
            *ends, self.epochs, self.problem, self.is_stopped, self.diverged_at, self.skipped, self.complete_ms
        )

    def note_success(self) -> None:
        """Clear the partition's problem, after a fetch at its position and epoch has succeeded."""
        self.problem, self.failures, self.is_lasting, self.is_verified = "", 0, False, True

    def note_log(self, found: MirroredLog) -> None:
        """Update the start and end offsets from what the leader in this cluster reports."""
        if self.pending is not None and self._seen_end < min(found.end, self.pending.end):
            self.pending.has_missed = True
        self._seen_end = max(self._seen_end, found.end)
        self.start, self.end, self.is_end_known = found.start, found.end, True

    def converted(self, data: bytes, aborted: Iterable[tuple[int, int]], now_ms: int) -> Chunks:
        """Convert fetched batches for the local log, and record their leader epochs. Raises Stopped, CorruptBatch."""
        chunks = Chunks(self.end or self.skip_to)  # a new log begins where that of the source does
        epochs = [each for each in self.epochs if each[1] < self.end][-EPOCHS_KEPT:]
        may_lack_tombstones = self.tombstones_ms is not None and 0 < self.complete_ms < now_ms - self.tombstones_ms
        for batch, has_records in fetched_batches(data, aborted):
            if batch.next_offset <= chunks.end:
                continue
            self._check(batch, chunks, may_lack_tombstones=may_lack_tombstones)
            epoch = NO_EPOCH if batch.leader_epoch is None else batch.leader_epoch
            if not epochs or epochs[-1][0] != epoch:
                epochs.append((epoch, chunks.end))
            if self.pending is not None:
                self.pending.note(batch, has_records=has_records)
                self.pending.has_gap |= chunks.end < self.pending.end and self._was_compacted(batch, chunks)
            chunks.add(mirrored(batch, keeps_records=has_records), batch.base_offset, batch.next_offset)
        if not chunks.lists and self.end < self.skip_to == self.source_end:
            epochs.append((NO_EPOCH, self.end))
            chunks.fill_to(self.skip_to)
        self.epochs, self._seen_end = tuple(epochs), max(self._seen_end, chunks.end)
        return chunks

    def _check(self, batch: RecordBatch, chunks: Chunks, *, may_lack_tombstones: bool) -> None:
        if batch.base_offset < chunks.end and (self.end or chunks.lists):
            raise Stopped(f"the source has other batches at offset {chunks.end}", self.start)
        if batch.size_bytes > BATCH_BYTES_MAX:
            size = show_bytes(batch.size_bytes)
            raise CorruptBatch(f"the batch at offset {batch.base_offset} has {size}, which is too large")
        if may_lack_tombstones and self._has_gap(batch, chunks):
            raise Stopped("it was behind for longer than delete.retention.ms, so it may have missed tombstones")

    def _has_gap(self, batch: RecordBatch, chunks: Chunks) -> bool:
        return batch.base_offset > max(chunks.end, self.skip_to) or batch.record_count <= batch.last_offset_delta

    def _was_compacted(self, batch: RecordBatch, chunks: Chunks) -> bool:
        if self.tombstones_ms is None or not self._has_gap(batch, chunks):
            return False
        # A source that is a mirror itself has empty batches without a producer in place of markers.
        return bool(batch.record_count) or batch.producer_id is not None or batch.base_offset > chunks.end

    @property
    def is_outrun(self) -> bool:
        """Whether the source's compaction may have replaced records of the pending cut by records after the cut."""
        return self.pending is not None and self.pending.has_gap and self.source_end > self.pending.end

    def comparison(self, found: Any) -> Comparison:
        """Begin to compare the logs, as far as the leader epochs in this response to a fetch say that they agree."""
        end, diverging = self.end, found.diverging_epoch
        has_diverged = diverging.end_offset >= 0
        if has_diverged:
            end = min(end, diverging.end_offset, *(first for epoch, first in self.epochs if epoch > diverging.epoch))
        # A new leader's high watermark may lag. An open transaction may stay, so it does not delay a reported loss.
        readable = found.high_watermark if has_diverged else found.last_stable_offset
        starts, stable_end = (self.start, max(0, found.log_start_offset)), min(end, found.last_stable_offset)
        begun = Comparison(
            self.target, starts, stable_end, has_diverged=has_diverged, is_compacted=self.tombstones_ms is not None
        )
        if readable < end:
            begun.fail(SourceUnavailable(f"the source's committed records do not reach offset {end}"))
        return begun


class Copier:
    """Copies a mirror's partitions from the source cluster, with one fetcher for each source broker.

    The callback ``store_status`` saves the partitions' status durably, or raises OttlaError.
    """

    def __init__(
        self,
        source: SourceCluster,
        destination: Destination,
        writer: str,
        bytes_per_s: int | None,
        store_status: Callable[[], Awaitable[object]],
    ) -> None:
        self.source = source
        self.destination = destination
        self.writer = writer
        self.clock = destination.clock
        self.copies: dict[Key, PartitionCopy] = {}
        self.grown_s: dict[str, float] = {}  # when each topic was last seen to get records in the source
        self.added_s = -math.inf  # since then, no write to a copied partition can have been missed
        self.throttle = ReadThrottle(self.clock, bytes_per_s)
        self.store_status = store_status
        self._bytes_per_s = bytes_per_s
        self._waiting: dict[PartitionCopy, None] = {}
        self._fetchers: dict[tuple[int, bool], _Fetcher] = {}  # by broker, and whether it is read as a follower
        self._with_backlog: set[_Fetcher] = set()
        self.rackless_until_s: dict[int, float] = {}  # by leader; its follower in the rack has failed

    @property
    def fetch_bytes(self) -> int:
        share = max(FETCH_BYTES_MIN, ALL_FETCH_BYTES // max(1, len(self.source.kafka.brokers)))
        return min(FETCH_BYTES, share, self._bytes_per_s or share)

    def backlog_bytes(self, fetcher: "_Fetcher", size: int, took_s: float) -> int:
        """Return by how much a fetcher's next fetch may exceed ``fetch_bytes``, after a round with ``size`` bytes."""
        if size < self.fetch_bytes // 4:
            self._with_backlog.discard(fetcher)
            return 0
        self._with_backlog.add(fetcher)
        most = min(size * BACKLOG_ROUND_S / max(took_s, 0.001), self._bytes_per_s or math.inf)
        return int(max(0, min(most - self.fetch_bytes, BACKLOG_BYTES // len(self._with_backlog))))

    def reassign(self, copy: PartitionCopy, read_replica: int | None) -> None:
        """Hand a partition that no fetcher owns to that of a follower, or (None) of its leader."""
        copy.read_replica = read_replica
        if not copy.is_removed:
            self._waiting[copy] = None

    def add(self, copy: PartitionCopy) -> None:
        self.copies[copy.key] = copy
        self.added_s = self.clock.monotonic()
        if not copy.is_stopped:
            self._waiting[copy] = None

    def remove(self, is_removed: Callable[[PartitionCopy], bool]) -> None:
        for copy in list(filter(is_removed, self.copies.values())):
            del self.copies[copy.key]
            copy.is_removed = True
            self._waiting.pop(copy, None)

    def retry(self, copy: PartitionCopy, problem: str = "", *, is_lasting: bool = False) -> None:
        """Schedule another attempt for a partition that no fetcher owns. A lasting problem gets a longer backoff."""
        if is_lasting and problem != copy.problem:
            log.warning("%s is not copied: %s", copy, problem)
        copy.problem, copy.is_lasting = problem.rstrip("."), is_lasting
        copy.failures, copy.is_verified = copy.failures + bool(problem), False
        pause_s = LASTING_RETRY_S if is_lasting else min(RETRY_S * copy.failures, RETRY_S_MAX)
        copy.retry_s = self.clock.monotonic() + pause_s
        if not copy.is_removed:
            self._waiting[copy] = None

    def retry_append(self, copy: PartitionCopy, result: MirroredLog) -> None:
        """Call ``retry`` after a failed append. The append may have changed the log, so its end is read again."""
        passes = result.error.retriable or result.error in (ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.POLICY_VIOLATION)
        copy.is_end_known = False
        self.retry(copy, f"in this cluster: {result.message or result.error.name}", is_lasting=not passes)

    async def run(self) -> None:
        """Hand each waiting partition, once it is due, to the fetcher for its source broker. Runs until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                now_s = self.clock.monotonic()
                if due := [copy for copy in self._waiting if copy.retry_s <= now_s]:
                    for copy in await self._prepared(due):
                        follower, copy.read_replica = copy.read_replica, None
                        key = self.source.leader(copy.key) if follower is None else follower, follower is not None
                        if key not in self._fetchers:
                            self._fetchers[key] = _Fetcher(self, *key)
                            tasks.create_task(self._fetchers[key].run(), name="mirror-fetcher")
                        self._fetchers[key].add(copy)
                await asyncio.sleep(RETRY_S / 2)

    async def _prepared(self, due: list[PartitionCopy]) -> list[PartitionCopy]:
        """Return the ``due`` partitions that can be fetched now, and schedule a retry for the others."""
        for copy in due:
            del self._waiting[copy]
        try:
            if any(copy.problem and copy.is_end_known for copy in due):
                self.source.kafka.try_another()
                await self.source.refresh()
            if unknown := [copy for copy in due if not copy.is_end_known]:
                await self.destination.refresh()
        except OttlaError as error:
            for copy in due:
                self.retry(copy, str(error), is_lasting=not error.retriable)
            return []
        results = await self.destination.append(self.writer, (LogAppend(copy.target) for copy in unknown))
        ready = []
        for copy in due:
            if (result := results.get(copy.target)) is not None and result.error:
                self.retry_append(copy, result)
                continue
            if result is not None:
                copy.note_log(result)
            if problem := _why_not_fetched(copy, self.source.topics.get(copy.key[0])):
                self.retry(copy, problem)
            elif not copy.is_removed:
                ready.append(copy)
        return ready


def _why_not_fetched(copy: PartitionCopy, topic: SourceTopic | None) -> str:
    number = copy.key[1]
    if topic is None or topic.topic_id != copy.source_id or number >= len(topic.leaders):
        return UNLISTED
    if topic.leaders[number] < 0:
        return "it has no leader in the source"
    if 0 <= topic.leader_epochs[number] < copy.last_epoch:
        return f"its leader epoch in the source is below {copy.last_epoch}, as if the source had gone back in time"
    return ""


class _Fetcher:
    """An incremental fetch session with one broker (KIP-227), so that a round costs only what has changed."""

    def __init__(self, copier: Copier, broker: int, is_follower: bool) -> None:
        self._copier = copier
        self._broker = broker
        self._is_follower = is_follower
        self._returns_s = 0.0  # when a follower's partitions return to their leaders
        self._backlog_bytes = 0
        self._owned: dict[tuple[Any, int], PartitionCopy] = {}  # by topic id and number; the last served comes last
        self._topics: dict[PartitionCopy, SourceTopic] = {}  # as they were when the partition was added
        self._added: dict[PartitionCopy, SourceTopic] = {}  # during the round
        self._changed: dict[PartitionCopy, None] = {}
        self._forgotten: dict[tuple[Any, int], None] = {}
        self._session_id = self._session_epoch = 0
        self._checked: object = None  # the source's topics with which the leaders were last compared
        self._has_work = asyncio.Event()

    def add(self, copy: PartitionCopy) -> None:
        self._added[copy] = self._copier.source.topics[copy.key[0]]
        self._has_work.set()

    async def run(self) -> None:
        copier = self._copier
        while True:
            self._take_changes()
            if not self._owned:
                self._session_epoch = 0
                self._backlog_bytes = copier.backlog_bytes(self, 0, 0.0)
                self._has_work.clear()
                await self._has_work.wait()
                continue
            began_s = copier.clock.monotonic()
            try:
                size = await self._round()
            except OttlaError as error:
                self._session_epoch = 0
                for copy in list(self._owned.values()):
                    self._release(copy, str(error), is_lasting=not error.retriable)
                continue
            self._backlog_bytes = copier.backlog_bytes(self, size, copier.clock.monotonic() - began_s)
            await copier.throttle.read(size)
            if size < FETCH_BYTES_MIN:
                await asyncio.sleep(max(0.0, began_s + ROUND_S - copier.clock.monotonic()))

    def _take_changes(self) -> None:
        source, now_s = self._copier.source, self._copier.clock.monotonic()
        if self._is_follower and (not self._owned or now_s >= self._returns_s):
            self._returns_s = now_s + REPLICA_S
            for copy in list(self._owned.values()):
                self._refer(copy, None)
        if self._checked is not source.topics or self._added:
            self._checked = source.topics
            for copy in list(self._owned.values()):
                leader = self._topics[copy].leaders[copy.key[1]]
                if copy.is_removed or source.leader(copy.key) != leader:
                    self._release(copy)
        for copy, topic in self._added.items():
            if not copy.is_removed:
                self._owned[topic.uuid, copy.key[1]], self._topics[copy] = copy, topic
                self._changed[copy] = None
                self._session_epoch = 0  # a session reports nothing about a partition that it believes unchanged
        self._added = {}

    def _release(self, copy: PartitionCopy, problem: str = "", *, is_lasting: bool = False) -> None:
        copier = self._copier
        if self._is_follower and problem:
            copier.rackless_until_s[copier.source.leader(copy.key)] = copier.clock.monotonic() + REPLICA_S
        self._forget(copy)
        copier.retry(copy, problem, is_lasting=is_lasting and not self._is_follower)

    def _refer(self, copy: PartitionCopy, read_replica: int | None) -> None:
        self._forget(copy)
        self._copier.reassign(copy, read_replica)

    def _forget(self, copy: PartitionCopy) -> None:
        key = self._topics.pop(copy).uuid, copy.key[1]
        del self._owned[key]
        self._changed.pop(copy, None)
        self._forgotten[key] = None

    def _stop(self, copy: PartitionCopy, stopped: Stopped) -> None:
        if self._is_follower:
            self._release(copy, f"its follower on broker {self._broker} differs from the mirrored partition")
            return
        self._forget(copy)
        copy.problem, copy.is_stopped, copy.diverged_at = str(stopped), True, stopped.diverged_at
        log.error("%s is stopped: %s. See: ottla mirror show", copy, stopped)

    async def _round(self) -> int:
        """Fetch once, and append the batches. Returns the number of bytes fetched."""
        work: dict[PartitionCopy, Chunks] = {}
        out_of_range: list[PartitionCopy] = []
        responses = self._by_copy(await self._fetch())
        if not self._is_follower:
            await self._compare(responses)
        for copy, found in responses.items():
            if copy.is_removed or copy not in self._topics:
                continue
            if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE and not self._is_follower:
                out_of_range.append(copy)
            elif (chunks := self._received(copy, found)) is not None:
                work[copy] = chunks
        await self._write(work)
        if out_of_range:
            await self._find_starts(out_of_range)
        return sum(len(found.records or b"") for found in responses.values())

    def _by_copy(self, topics: Iterable[Any]) -> dict[PartitionCopy, Any]:
        found = ((self._owned.get((t.topic_id, each.partition_index)), each) for t in topics for each in t.partitions)
        return {copy: each for copy, each in found if copy is not None and not copy.is_removed}

    async def _compare(self, responses: Mapping[PartitionCopy, Any]) -> None:
        """Compare the unverified and the diverged partitions with the source. Only the equal ones stay owned."""
        copies = {
            copy.comparison(found): copy
            for copy, found in responses.items()
            if not found.error_code and (not copy.is_verified or found.diverging_epoch.end_offset >= 0)
        }
        await compare(copies, self._copier.destination.nodes, partial(self._fetch_again, copies))
        for comparison, copy in copies.items():
            if (error := comparison.error) is not None:
                copy.is_end_known = False  # its leader or its start here may have changed
                self._release(copy, str(error), is_lasting=not error.retriable)
            elif (offset := comparison.diverged_at) is not None:
                self._note_offsets(copy, responses[copy])
                problem = f"the source has lost its records from offset {offset} on, and they may exist only here"
                self._stop(copy, Stopped(problem, offset))

    async def _fetch_again(
        self, copies: Mapping[Comparison, PartitionCopy], sizes: Mapping[Comparison, int]
    ) -> dict[Comparison, Any] | None:
        """Fetch copied records from the leader, outside of the session. See ``comparison.Fetch``."""
        topics = self._named((copies[each], each.wanted.start, NO_EPOCH, size) for each, size in sizes.items())
        response = await self._ask(
            max_bytes=sum(sizes.values()), session_id=0, session_epoch=-1, topics=topics, forgotten_topics_data=()
        )
        if response.error_code:
            raise refusal(response.error_code, "a fetch")
        await asyncio.sleep(response.throttle_time.total_seconds())
        found = self._by_copy(response.responses)
        await self._copier.throttle.read(sum(len(each.records or b"") for each in found.values()))
        if response.throttle_time and not response.responses:
            return None
        return {each: found[copies[each]] for each in sizes if copies[each] in found}

    def _named(self, reads: Iterable[tuple[PartitionCopy, int, int, int]]) -> list[dict[str, Any]]:
        """Return the topics of a fetch. Each partition comes with an offset, the epoch before it, and a size."""
        topics: list[dict[str, Any]] = []
        for copy, offset, epoch, size in reads:
            topic, number = self._topics[copy], copy.key[1]
            if not topics or topics[-1]["topic_id"] != topic.uuid:
                topics.append({"topic_id": topic.uuid, "partitions": []})
            topics[-1]["partitions"].append(
                {
                    "partition": number,
                    "current_leader_epoch": topic.leader_epochs[number],
                    "fetch_offset": offset,
                    "last_fetched_epoch": epoch,
                    "partition_max_bytes": size,
                }
            )
        return topics

    async def _ask(self, **values: Any) -> Any:
        return await self._copier.source.kafka.ask(
            self._broker,
            "fetch",
            13,
            purpose="follower" if self._is_follower else "fetch",
            reports_loss=True,  # the broker may have been restored meanwhile
            max_wait=WAIT,
            min_bytes=1,
            isolation_level=READ_COMMITTED,
            **values,
        )

    async def _fetch(self) -> Any:
        is_full, size = not self._session_epoch, self._copier.fetch_bytes
        named = list(self._owned.values() if is_full else self._changed)
        topics = self._named((copy, copy.position, copy.last_epoch, size // 2 + self._backlog_bytes) for copy in named)
        forgotten = [] if is_full else [{"topic_id": uuid, "partitions": (n,)} for uuid, n in self._forgotten]
        self._changed, self._forgotten = {}, {}
        response = await self._ask(
            rack_id=self._rack(),
            max_bytes=size + self._backlog_bytes,
            session_id=self._session_id,
            session_epoch=self._session_epoch,
            topics=topics,
            forgotten_topics_data=forgotten,
        )
        if response.error_code.name in _SESSION_LOST:
            self._session_id = self._session_epoch = 0
            return ()
        if response.error_code:
            raise refusal(response.error_code, "a fetch")
        # A throttled fetch is empty, may lack the session's id, and does not count in the session.
        is_throttled = response.throttle_time and not response.responses
        self._session_id = response.session_id or (self._session_id if is_throttled else 0)
        self._session_epoch = next_epoch(self._session_epoch) if response.session_id and not is_throttled else 0
        await asyncio.sleep(response.throttle_time.total_seconds())
        return response.responses

    def _rack(self) -> str:
        copier = self._copier
        is_rackless = copier.clock.monotonic() < copier.rackless_until_s.get(self._broker, -math.inf)
        return "" if is_rackless and not self._is_follower else copier.source.rack

    def _received(self, copy: PartitionCopy, found: Any) -> Chunks | None:
        """Handle one partition of a fetch response. Returns the batches to append; None if it failed or has none."""
        if found.error_code:
            error = refusal(found.error_code, "a fetch")
            self._release(copy, str(error), is_lasting=not error.retriable)
            return None
        if found.preferred_read_replica >= 0 and found.diverging_epoch.end_offset < 0:
            self._refer(copy, found.preferred_read_replica)
            return None
        if self._is_follower and found.high_watermark < copy.position:
            return None  # it cannot verify the position yet
        self._note_offsets(copy, found)
        aborted = ((each.first_offset, each.producer_id) for each in found.aborted_transactions or ())
        try:
            if found.diverging_epoch.end_offset >= 0:  # only a follower's response gets here
                raise Stopped("it has diverged")
            chunks = copy.converted(found.records or b"", aborted, self._copier.clock.now_ms())
        except Stopped as stopped:
            self._stop(copy, stopped)
        except CorruptBatch as error:
            self._release(copy, str(error), is_lasting=True)
        else:
            if chunks.lists or chunks.end > copy.end == 0 < copy.skip_to == copy.source_end:
                return chunks
            copy.note_success()
        return None

    def _note_offsets(self, copy: PartitionCopy, found: Any) -> None:
        if found.high_watermark > copy.source_end and copy.is_verified:
            self._copier.grown_s[copy.key[0]] = self._copier.clock.monotonic()
        copy.source_start, copy.source_stable = max(0, found.log_start_offset), found.last_stable_offset
        copy.source_end = max(found.high_watermark, copy.source_end) if self._is_follower else found.high_watermark

    async def _write(self, work: dict[PartitionCopy, Chunks]) -> None:
        copier = self._copier
        if epochs := {copy: copy.epochs for copy in work if copy.epochs != copy.stored_epochs}:
            await copier.store_status()
            for copy, stored in epochs.items():
                copy.stored_epochs = stored
        left = {copy: chunks.lists[::-1] or [[]] for copy, chunks in work.items()}
        while left:
            appends = [
                LogAppend(copy.target, copy.end, 0 if copy.end else copy.skip_to, lists.pop())
                for copy, lists in left.items()
            ]
            results = await copier.destination.append(copier.writer, appends)
            for copy in left:
                self._appended(copy, results[copy.target])
            left = {copy: lists for copy, lists in left.items() if lists and copy in self._topics}

    def _appended(self, copy: PartitionCopy, result: MirroredLog) -> None:
        if result.error:
            self._forget(copy)
            self._copier.retry_append(copy, result)
            return
        copy.note_log(result)
        copy.note_success()
        self._changed[copy] = None
        key = self._topics[copy].uuid, copy.key[1]
        self._owned[key] = self._owned.pop(key)  # a full fetch serves the partitions in its order

    async def _find_starts(self, copies: list[PartitionCopy]) -> None:
        """Handle OFFSET_OUT_OF_RANGE: skip to the source's log start offset if that is higher, or else retry later."""
        starts = await self._copier.source.offsets((copy.key for copy in copies), "start")
        for copy in (copy for copy in copies if copy in self._topics):
            if (start := starts.get(copy.key, 0)) <= copy.position:
                self._release(copy, f"the source's log does not reach offset {copy.position}")
                continue
            if copy.end:
                count = counted(start - copy.position, "offset")
                log.warning(
                    "%s: the source has deleted %s from %d on before they were copied", copy, count, copy.position
                )
                copy.skipped += start - copy.position
            copy.skip_to, self._session_epoch = start, 0
