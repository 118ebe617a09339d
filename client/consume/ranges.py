"""Reads ranges of offsets without a consumer. This is how a node reads records for its HTTP API.

A ``RangeReader`` has no task, no fetch session and no buffer that outlasts a call. ``read`` works in rounds. Each round
fetches some partitions from one leader, and decodes the wanted records of the response, piece by piece. The next fetch
of a partition begins where that response has ended, so a batch is fetched once. The exception is a batch for which
there is no memory: the reader drops the whole response, waits, and fetches again.

A partition whose fetch has failed is left out until all others are done or have failed too. Then the reader backs off
and refreshes the metadata. It gives up after ``timeout_s`` without progress.

Invariants:

* A partition's stretches follow each other without a hole, also over offsets that have no visible record.
* With ``committed``, no stretch has a record of an aborted or open transaction.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple, Protocol

from ottla.log.batch.pieces import PIECE_BYTES, PIECE_RECORDS_MAX, decoded_pieces
from ottla.log.batch.record_decoder import DecodedColumns
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.errors import CorruptBatch
from ottla.log.model import BrokerId, Buffer, LeaderEpoch, Offset, TopicIdPartition, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchRequest, FetchResponse, FetchResult
from ottla.protocol.frames import BadFrame, split_batches
from ottla.protocol.message import PIECE
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.offsets import EARLIEST, LATEST, OffsetQuery, OffsetResult

from ..cluster.backoff import backoff_s
from ..cluster.connection import ConnectionLost
from ..cluster.deadline import timed_out
from ..cluster.grants import advise_grants, to_consume
from ..cluster.leader_requests import ask_leader
from ..cluster.metadata import Cluster
from ..errors import NotAuthorized, OttlaError, no_partition, topic_deleted
from ..records import ConsumerRecord
from .fetch_exchange import aborted_ranges, damaged, is_aborted, refusal_of
from .missed_tombstones import TombstoneCheck, tombstones_missed
from .offsets import list_offsets
from .options import LogTruncated
from .reader import corrupt

log = logging.getLogger("ottla.client")

TIMEOUT_S = 30.0
RESPONSE_S_MIN = 10.0
"""The shortest wait for a response. A timeout closes a connection that other reads share."""
FETCH_BYTES = 1 << 20
FIRST_BYTES_MIN, FIRST_RECORD_BYTES, GROWTH = 4 << 10, 256, 4
"""A partition's first fetch assumes records of this size. Each further one asks for GROWTH times as much."""
WAIT_MS = 200
"""How long a leader may wait for records that exist, but are not readable yet, as just after an election."""
PARTITIONS_GROWTH = 8
"""The first fetch of a read has so many partitions, and each further one at most so many times as many."""

Fetched = list[tuple[FetchResult, Buffer]]


class BatchMemory(Protocol):
    """Limits the memory of decoded batches, for a process with many readers."""

    def reserve(self, batch: RecordBatch) -> bool:
        """Try to reserve memory to decode this batch, replacing the last reservation. Returns whether it succeeded."""

    async def wait(self) -> None:
        """After ``reserve`` has failed, wait until there is memory for that batch."""


class LocalLogs(Protocol):
    """The logs of the node in which a reader runs. Its methods return None if the network must be used instead."""

    @property
    def broker_id(self) -> BrokerId: ...

    async def fetch(self, request: FetchRequest) -> Fetched | None: ...

    async def list_offsets(self, queries: Sequence[OffsetQuery], committed: bool) -> Sequence[OffsetResult] | None: ...


class Stretch(NamedTuple):
    """The visible records of a partition from ``start`` up to ``stop``. There may be none.

    ``epoch`` is their leader epoch. With ``is_deleted``, these offsets were below the start of the log.
    """

    partition: int
    start: int
    stop: int
    columns: DecodedColumns
    epoch: LeaderEpoch | None = None
    is_deleted: bool = False

    def records(self, topic: str) -> list[ConsumerRecord]:
        return list(self.columns.rows(ConsumerRecord, topic, self.partition))


class PartitionTruncated(LogTruncated):
    """The log of ``partition`` no longer has what a reader has seen of it, from ``offset`` on or from its end."""

    def __init__(self, key: TopicPartition, position: int, offset: int) -> None:
        super().__init__(f"the position {position} in {key} is stale: the log was truncated.", offset)
        self.partition = key.partition


class NoMemory(Exception):
    """The memory to decode the next batch is not free."""


class RangeReader:
    """Reads one topic. Its methods raise OttlaError.

    ``unreadable_records`` counts the records of the batches that were skipped because of ``skip_unreadable``.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: TopicMetadata,
        *,
        committed: bool = True,
        skip_unreadable: bool = False,
        memory: BatchMemory | None = None,
        local: LocalLogs | None = None,
    ) -> None:
        assert topic.topic_id is not None
        self.topic, self.topic_id, self.partition_count = topic.name, topic.topic_id, len(topic.partitions)
        self.timeout_s = TIMEOUT_S
        self.fetch_bytes = FETCH_BYTES
        self.unreadable_records = 0
        self._cluster = cluster
        self._committed = committed
        self._skips_unreadable = skip_unreadable
        self._memory = memory
        self._local = local

    def partitions(self, only: int | None) -> Sequence[int]:
        """Return the numbers of all partitions, or ``only`` if the topic has it."""
        if only is not None and not 0 <= only < self.partition_count:
            raise no_partition(self.topic, self.partition_count, only)
        return range(self.partition_count) if only is None else [only]

    # --- offsets ------------------------------------------------------------------------------------------------------

    async def extents(self, numbers: Iterable[int], failures: dict[int, OttlaError] | None = None) -> dict[int, range]:
        """Return the readable offsets of partitions. With ``failures``, those without a result are noted there."""
        numbers = list(numbers)
        extents = await self._local_extents(numbers)
        if missing := [number for number in numbers if number not in extents]:
            begins, ends = await asyncio.gather(*(self.offsets(missing, end, failures) for end in (EARLIEST, LATEST)))
            extents |= {it: range(begins[it] or 0, ends[it] or 0) for it in missing if it in begins and it in ends}
        return {number: extents[number] for number in numbers if number in extents}

    async def offsets(
        self,
        numbers: Iterable[int],
        position: str,
        failures: dict[int, OttlaError] | None = None,
        timestamp_ms: int | None = None,
    ) -> dict[int, int | None]:
        """Look up an offset of each partition, as ``list_offsets`` does. See ``extents`` for ``failures``."""
        found = await list_offsets(
            self._cluster,
            self.topic_id,
            numbers,
            position,
            timeout_s=self.timeout_s,
            timestamp_ms=timestamp_ms,
            committed=self._committed,
        )
        for number, result in found.items():
            if isinstance(result, OttlaError):
                if failures is None or isinstance(result, NotAuthorized):
                    raise advise_grants(result, to_consume([self.topic]))
                failures[number] = result
        return {number: result.offset for number, result in found.items() if not isinstance(result, OttlaError)}

    async def _local_extents(self, numbers: Sequence[int]) -> dict[int, range]:
        cluster, local = self._cluster, self._local
        if local is None:
            return {}
        queries = [
            OffsetQuery(self.topic_id, number, position, leader.epoch)
            for number in numbers
            if (leader := cluster.leader_of(target := TopicIdPartition(self.topic_id, number))) is not None
            and leader.broker == local.broker_id
            and target not in cluster.unstable_commits  # ``list_offsets`` waits for these
            for position in (EARLIEST, LATEST)
        ]
        results = await local.list_offsets(queries, self._committed) or ()
        return {
            begin.partition: range(begin.offset, end.offset)
            for begin, end in zip(results[::2], results[1::2], strict=True)
            if begin.offset is not None and end.offset is not None
        }

    # --- reading ------------------------------------------------------------------------------------------------------

    async def read(
        self,
        wanted: dict[int, range],
        records_max: int = PIECE_RECORDS_MAX,
        *,
        entries: Mapping[int, int] = {},
        trail: "Trail | None" = None,
    ) -> AsyncGenerator[Stretch]:
        """Yield the stretches of these ranges, each with about ``records_max`` records or PIECE_BYTES at most.

        This removes from ``wanted`` what it has yielded, and the caller may remove a partition of which it has enough.
        A partition in ``entries`` is read only from the batch that has that offset, for a caller that reads backwards.
        A caller that continues an earlier read passes its ``trail``.
        """
        for number in [number for number, offsets in wanted.items() if not offsets]:
            del wanted[number]
        rounds, entries = _Rounds(self._cluster, self, wanted), dict(entries)
        sizes = {it: FIRST_RECORD_BYTES * min(records_max, len(offsets)) for it, offsets in wanted.items()}
        while wanted:
            broker, numbers = await rounds.next()
            places = [
                self._place(it, entries.get(it, wanted[it].start), max(FIRST_BYTES_MIN, sizes[it]), trail)
                for it in numbers
            ]
            stretches = self._stretches(
                await self._fetch(broker, places, rounds), wanted, entries, records_max, rounds, trail
            )
            try:
                for stretch in stretches:
                    yield stretch
                    if rounds.has_worked(stretch):
                        await asyncio.sleep(0)
            except NoMemory:
                pass
            else:
                for number in rounds.served:
                    sizes[number] = min(self.fetch_bytes, GROWTH * max(FIRST_BYTES_MIN, sizes[number]))
                continue
            assert self._memory is not None
            stretch = _NOTHING  # the reservation that covered it is released
            await self._memory.wait()
            rounds.note_progress()

    async def verify(self, positions: Mapping[int, int], trail: "Trail") -> None:
        """Raise PartitionTruncated unless the logs have reached these offsets, after records of the trail's epochs."""
        unverified = dict(positions)
        rounds = _Rounds(self._cluster, self, unverified)
        while unverified:
            broker, numbers = await rounds.next()
            places = [self._place(number, unverified[number], 0, trail) for number in numbers]
            for result, _ in await self._fetch(broker, places, rounds):
                if self._first_readable(result, unverified[result.partition], rounds, trail) is not None:
                    rounds.note_served(result.partition)
                    del unverified[result.partition]

    def _place(self, number: int, offset: int, size: int, trail: "Trail | None") -> FetchPartition:
        leader = self._cluster.leader(self.topic_id, number)
        current, last = None if leader is None else leader.epoch, None if trail is None else trail.epochs.get(number)
        return FetchPartition(self.topic_id, number, Offset(offset), current, last, min(size, self.fetch_bytes))

    async def _fetch(self, broker: BrokerId, places: list[FetchPartition], rounds: "_Rounds") -> Fetched:
        """Return the results of one request. If it fails, there are none, and ``rounds`` has the reason."""
        wait_ms = WAIT_MS if places[0].max_bytes else 0
        request = FetchRequest(wait_ms, 1, self.fetch_bytes, tuple(places), "", self._committed)
        local, cluster = self._local, self._cluster
        if local is not None and broker == local.broker_id and (fetched := await local.fetch(request)) is not None:
            return fetched
        targets = (TopicIdPartition(self.topic_id, place.partition) for place in places)
        connection, timeout_s = None, max(self.timeout_s, RESPONSE_S_MIN)
        try:
            connection = await cluster.connection(broker, "fetch")
            response, body = await ask_leader(
                cluster, broker, connection, request, targets, wait_s=wait_ms / 1000, timeout_s=timeout_s
            )
            if not isinstance(response, FetchResponse) or len(response.partitions) != len(places):
                raise ConnectionLost("the broker's response does not match the request.")
            parts = split_batches(body, [result.size for result in response.partitions])
        except (ConnectionLost, BadFrame) as error:
            if connection is not None:
                cluster.drop(connection)
            rounds.problem = error if isinstance(error, OttlaError) else ConnectionLost(str(error))
            return []
        return list(zip(response.partitions, parts, strict=True))

    def _first_readable(self, result: FetchResult, offset: int, rounds: "_Rounds", trail: "Trail | None") -> int | None:
        """Check the result of a fetch at ``offset``. Returns that, a higher log start offset, or None to try again."""
        number, log_start = result.partition, result.log_start_offset
        key = TopicPartition(self.topic, number)
        if result.error is ErrorCode.OFFSET_OUT_OF_RANGE and log_start is not None:
            if offset < log_start:
                return log_start
            raise PartitionTruncated(key, offset, offset)
        if result.error:
            rounds.problem = refusal_of(key, result)
            if not result.error.retriable:
                raise advise_grants(rounds.problem, to_consume([self.topic]))
            self._cluster.hint(self.topic_id, number, result.leader, result.leader_epoch)
            return None
        if trail is None:
            return offset
        if result.diverging is None:
            trail.check_tombstones(key, offset, result, self._cluster.time.now_ms())
            return offset
        if result.diverging.end_offset < offset:
            raise PartitionTruncated(key, offset, result.diverging.end_offset)
        del trail.epochs[number]  # the leader does not know the epoch, perhaps since compaction removed all its records
        return None

    def _stretches(
        self,
        fetched: Fetched,
        wanted: dict[int, range],
        entries: dict[int, int],
        records_max: int,
        rounds: "_Rounds",
        trail: "Trail | None",
    ) -> Iterator[Stretch]:
        """Yield the stretches of one response, and advance ``wanted``. Raises NoMemory."""
        rounds.fetched_bytes = sum(result.size for result, _ in fetched)
        for result, data in fetched:
            if (offsets := wanted.get(number := result.partition)) is None:
                continue
            entry = entries.get(number, offsets.start)
            if (first := self._first_readable(result, entry, rounds, trail)) is None:
                continue
            if first > entry:
                stop = min(first, offsets.stop)
                found: Iterable[Stretch] = [Stretch(number, offsets.start, stop, DecodedColumns(), is_deleted=True)]
            else:
                begin = max(offsets.start, min(entry, result.log_start_offset or 0))
                found = self._decoded(result, data, range(begin, offsets.stop), entry, records_max)
            for stretch in found:
                rounds.note_served(number)
                entries.pop(number, None)
                del wanted[number]
                if stretch.stop < offsets.stop:
                    wanted[number] = range(stretch.stop, offsets.stop)  # at the end, so that partitions take turns
                if trail is not None:
                    trail.epochs[number] = stretch.epoch
                yield stretch
                if number not in wanted:
                    break

    def _decoded(
        self, result: FetchResult, data: Buffer, offsets: range, entry: int, records_max: int
    ) -> Iterator[Stretch]:
        """Decode a partition's part of a response. Small batches of one leader epoch are joined into one stretch."""
        number, aborted = result.partition, aborted_ranges(result.aborted or ())
        columns, start, stop, epoch, size = DecodedColumns(), entry, entry, None, 0
        failure: Exception | None = None
        try:
            for batch in batches_in(data):
                if batch.next_offset <= entry:
                    continue
                if start == stop == entry:
                    start = stop = max(offsets.start, min(entry, batch.base_offset))
                is_beyond = batch.base_offset >= offsets.stop  # compaction has removed the range's last records
                if stop > start and (is_beyond or batch.leader_epoch != epoch or size + batch.size_bytes > PIECE_BYTES):
                    yield Stretch(number, start, stop, columns, epoch)
                    columns, start, size = DecodedColumns(), stop, 0
                if is_beyond:
                    stop, epoch = offsets.stop, None
                    break
                batch.verify_crc()  # without that, its header cannot be trusted to say where it ends
                epoch, is_hidden = batch.leader_epoch, batch.is_control or is_aborted(batch, aborted)
                room = max(1, records_max - len(columns.offsets))
                for piece, next_offset, piece_bytes in self.pieces(
                    number, batch, range(stop, offsets.stop), room, is_hidden
                ):
                    if columns.offsets:
                        columns.extend(piece)
                    else:
                        columns = piece
                    stop, size = next_offset, size + piece_bytes
                    if len(columns.offsets) >= records_max or size >= PIECE_BYTES:
                        yield Stretch(number, start, stop, columns, epoch)
                        columns, start, size = DecodedColumns(), stop, 0
                if stop >= offsets.stop:
                    break
        except CorruptBatch as error:
            failure = damaged(TopicPartition(self.topic, number), stop, error)
        except (OttlaError, NoMemory) as error:
            failure = error
        if stop > start:  # the records before a failure come first
            yield Stretch(number, start, stop, columns, epoch)
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # a cycle through this frame would keep the response in memory

    def pieces(
        self, number: int, batch: RecordBatch, offsets: range, records_max: int, is_hidden: bool
    ) -> Iterator[tuple[DecodedColumns, int, int]]:
        """Yield the pieces of a batch, each with its end offset and a bound of its size. Raises NoMemory."""
        if not is_hidden and self._memory is not None and not self._memory.reserve(batch):
            raise NoMemory
        if not is_hidden:
            try:
                data = batch.decompressed()
                for columns, next_offset in decoded_pieces(batch, data, offsets, records_max):
                    yield columns, next_offset, len(data)
                return
            except CorruptBatch as error:
                failure = corrupt(self.topic, number, batch.base_offset, error, batch.next_offset)
                if not self._skips_unreadable:
                    raise failure from error
                log.warning("Skipping %d records. %s", batch.record_count, failure.args[0])
                self.unreadable_records += batch.record_count
        yield DecodedColumns(), min(batch.next_offset, offsets.stop), batch.size_bytes


_NOTHING = Stretch(0, 0, 0, DecodedColumns())


class Trail:
    """What a reader that follows a topic has seen, so that it notices a truncation and missed tombstones.

    ``epochs`` has the leader epoch of the record before each partition's position. ``since_ms`` is when the reader
    began, if that was before this trail.
    """

    def __init__(self, epochs: dict[int, LeaderEpoch | None], since_ms: int | None = None) -> None:
        self.epochs = epochs
        self._since_ms = since_ms
        self._tombstones: dict[int, TombstoneCheck] = {}

    def check_tombstones(self, key: TopicPartition, offset: int, result: FetchResult, now_ms: int) -> None:
        """Raise TombstonesMissed if compaction has removed tombstones that a reader at ``offset`` needed."""
        if (check := self._tombstones.get(key.partition)) is None:
            check = self._tombstones[key.partition] = TombstoneCheck()
            check.restart(self._since_ms)
        if check.since_ms is None or offset <= (result.log_start_offset or 0):
            check.restart(now_ms)
        elif result.tombstones is not None and check.has_missed(offset, result.tombstones):
            raise tombstones_missed(key, offset, result.tombstones)


class _Rounds:
    """Chooses the leader and the partitions of each fetch, and ends a read that makes no progress."""

    def __init__(self, cluster: Cluster, reader: RangeReader, wanted: Mapping[int, object]) -> None:
        self.served: set[int] = set()  # in the current round
        self.fetched_bytes = 0  # the same
        self.problem: OttlaError | None = None
        self._cluster = cluster
        self._reader = reader
        self._wanted = wanted
        self._asked: list[int] = []
        self._failed: set[int] = set()
        self._count = PARTITIONS_GROWTH
        self._attempt = self._work = 0
        self._progress_s: float | None = None  # None if there was progress in this round

    def note_served(self, number: int) -> None:
        self.served.add(number)
        self.note_progress()

    def note_progress(self) -> None:
        self._attempt, self._progress_s = 0, None

    def has_worked(self, stretch: Stretch) -> bool:
        """Count a stretch, and return whether other tasks should run now. A local fetch may never suspend."""
        self._work += 100 + (stretch.stop - stretch.start or PIECE_RECORDS_MAX)
        if self._work < 1_000:
            return False
        self._work = 0
        return True

    async def next(self) -> tuple[BrokerId, list[int]]:
        """Return a leader, and some of the wanted partitions that it leads."""
        if self.served:  # a leader reads every partition of a request, even if only a few fit into the response
            fitting = len(self.served) * self._reader.fetch_bytes // max(1, self.fetched_bytes)
            self._count = max(1, min(PIECE, PARTITIONS_GROWTH * self._count, fitting))
        elif self._progress_s is not None:
            self._count = PIECE
            self._failed.update(self._asked)
        if self._progress_s is None:
            self._progress_s = self._cluster.clock.monotonic()
        self.served, self.fetched_bytes = set(), 0
        while True:
            led = self._led()
            if (first := next(led, None)) is not None:
                self._asked = [first[1], *islice((number for at, number in led if at == first[0]), self._count - 1)]
                return first[0], self._asked
            await self._back_off(self._progress_s)

    def _led(self) -> Iterator[tuple[BrokerId, int]]:
        reader = self._reader
        for number in self._wanted:
            if number in self._failed:
                continue
            if (leader := self._cluster.leader(reader.topic_id, number)) is not None:
                yield leader.broker, number
            else:
                problem = f"partition {number} of {reader.topic} has no leader."
                self.problem = OttlaError(problem, code="OTTLA-LEADER-NOT-AVAILABLE", retriable=True)

    async def _back_off(self, progress_s: float) -> None:
        cluster, reader = self._cluster, self._reader
        if cluster.clock.monotonic() - progress_s >= reader.timeout_s:
            raise self.problem or timed_out(f"the leader of a partition of {reader.topic}", reader.timeout_s)
        await asyncio.sleep(backoff_s(self._attempt, cluster.rng))
        self._attempt += 1
        self._failed.clear()
        with suppress(OttlaError):
            await cluster.refresh((reader.topic,))
        if cluster.deleted_topic(reader.topic_id) is not None:
            raise topic_deleted(reader.topic)
