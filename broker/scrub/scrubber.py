"""Searches this broker's logs for bytes that have changed on disk.

All logs are read periodically. A log is also checked at once if a reader reports damaged data. If a replica is damaged,
it goes out of service (``fail``), and its log does not open again. Another replica leads, and this one is replicated
from scratch. The log is never repaired in place, because other damage may be undetected.

The wall clock and a hash of the partition decide when a log is due. So the schedule needs no state and survives
restarts and new leaders, and the reads are spread over the whole interval.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from zlib import crc32

import structlog

from ottla.common.clock import Clock
from ottla.common.scheduling import RunBlocking, in_turns
from ottla.log.cleaning.cleaner import CleanableSegment
from ottla.log.cleaning.scrub import check_read, scrub
from ottla.log.environment.storage import Storage
from ottla.log.errors import CorruptBatch, CorruptLog, DivergentLog, FirstSegmentMissing, LogError
from ottla.log.model import Offset, TopicPartition
from ottla.log.partition.index_check import IndexCheck
from ottla.log.partition.leader_epochs import LeaderEpochCache
from ottla.log.segment.segment import Segment

from ..cleaning.log_cleaner import in_pieces
from ..replication.replica import Replica

log = structlog.get_logger(__name__)

SUSPECT_BYTES = 1 << 20
"""Bytes that are read again after a report of damage, or one larger batch."""
SUSPECT_PAUSE_S = 5.0
"""After a report that proved wrong, further reports about the partition are ignored for this long."""
SUSPECTS_MAX = 1000
PERIOD_SHARE = 0.9
"""The scrub period as a share of the interval. It is below 1, so that a node that is off each night does not always
miss the same partitions."""
TICK_S_MAX = 60.0


def is_due(replica: Replica, period_ms: int, after_ms: int, until_ms: int) -> bool:
    """Return whether the partition's scrub time lies in (after_ms, until_ms]. It recurs every ``period_ms``."""
    phase_ms = crc32(f"{replica.topic_id}-{replica.partition}".encode()) * period_ms >> 32
    return (until_ms - phase_ms) // period_ms > (after_ms - phase_ms) // period_ms


class Scrubber:
    """Reads this broker's logs in the background to find corruption. Each is due at least once in ``interval_s``."""

    def __init__(
        self,
        *,
        replicas: Callable[[], Iterable[Replica]],
        fail: Callable[[Replica, LogError], None],
        storage: Storage,
        clock: Clock,
        run_blocking: RunBlocking,
        interval_s: float,
    ) -> None:
        self.scrubbed_bytes = 0
        self.suspicions = 0
        self.found = 0
        self.also_scrub: Callable[[Replica], Awaitable[None]] | None = None  # checks the files derived from a log
        self._replicas = replicas
        self._fail = fail
        self._storage = storage
        self._clock = clock
        self._run_blocking = run_blocking
        self._interval_s = interval_s
        self._suspects: dict[Replica, Offset] = {}
        self._cleared: dict[TopicPartition, float] = {}  # when a report about the partition proved wrong
        self._suspected = asyncio.Event()

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield "ottla_log_scrubbed_bytes", "Bytes of logs read to find damage", self.scrubbed_bytes
        yield "ottla_log_suspicions", "Reports of corrupt data from readers of this broker", self.suspicions
        yield "ottla_log_damaged", "Replicas that a scrub or a reader has found damaged", self.found

    def suspect(self, replica: Replica, offset: Offset) -> None:
        """Check the replica soon: a reader reported that data from ``offset`` was damaged."""
        cleared_s = self._cleared.get(replica.name)
        if cleared_s is not None and self._clock.monotonic() - cleared_s < SUSPECT_PAUSE_S:
            return
        if replica not in self._suspects and len(self._suspects) < SUSPECTS_MAX:
            self.suspicions += 1
            self._suspects[replica] = offset
            self._suspected.set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._check_suspects())
            tasks.create_task(self._scrub_forever())

    async def _check_suspects(self) -> None:
        while True:
            await self._suspected.wait()
            self._suspected.clear()
            while self._suspects:
                replica = next(iter(self._suspects))
                await self.check_at(replica, self._suspects[replica])
                self._suspects.pop(replica, None)

    async def _scrub_forever(self) -> None:
        async for due in self.when_due():
            await self.scrub(due)

    async def when_due(self) -> AsyncIterator[list[Replica]]:
        """Periodically yield the replicas whose scrub has become due since the previous yield."""
        period_ms = max(1, int(self._interval_s * 1000 * PERIOD_SHARE))
        until_ms = self._clock.now_ms()
        while True:
            await asyncio.sleep(min(TICK_S_MAX, self._interval_s * (1 - PERIOD_SHARE)))
            after_ms, until_ms = until_ms, self._clock.now_ms()
            due: list[Replica] = []
            async for some in in_turns(self._replicas()):
                due += (replica for replica in some if is_due(replica, period_ms, after_ms, until_ms))
            yield due

    async def check_at(self, replica: Replica, offset: Offset) -> None:
        """Verify the batches that a fetch from ``offset`` would return. A damaged replica goes out of service."""
        partition_log = replica.log
        cuts, epochs = partition_log.cuts, partition_log.epochs
        try:
            # A reader below the log's start, or above its end, got an error and no data.
            wanted = max(offset, partition_log.local_start_offset)
            data = b""
            if wanted < partition_log.log_end_offset:
                data = await replica.loader.read(
                    partition_log.read, wanted, SUSPECT_BYTES, partition_log.log_end_offset
                )
            await self._run_blocking(lambda: check_read(data, wanted, epochs, gaps=partition_log.has_gaps))
        except (CorruptBatch, CorruptLog) as error:
            await self._give_up(replica, cuts, error)
        except OSError as error:
            self._disk_failed(replica, error)
        except LogError as error:  # the log was truncated meanwhile
            log.debug("scrub.put_off", partition=str(replica.name), problem=str(error))
        else:
            log.info("log.suspicion_unfounded", partition=str(replica.name), offset=offset)
            self._cleared[replica.name] = self._clock.monotonic()

    async def scrub(self, replicas: Iterable[Replica] | None = None) -> None:
        for replica in list(self._replicas() if replicas is None else replicas):
            await self.scrub_one(replica)

    async def scrub_one(self, replica: Replica) -> int:
        """Read and check one log, and return the size of what was read. A damaged replica goes out of service."""
        read_bytes = 0
        for segment in replica.log.segments:
            # Meanwhile segments may be deleted, or replaced by a compacted one of the same name.
            if replica not in self._replicas():
                break
            if segment in replica.log.segments:
                read_bytes += segment.size_bytes
                await self._scrub_segment(replica, segment)
        if self.also_scrub is not None and replica in self._replicas():
            await self.also_scrub(replica)
        return read_bytes

    async def _scrub_segment(self, replica: Replica, segment: Segment) -> None:
        partition_log = replica.log
        cuts, moves = partition_log.cuts, partition_log.moves

        def capture() -> tuple[CleanableSegment, LeaderEpochCache, IndexCheck] | None:
            if segment.closed:
                return None
            return CleanableSegment.of(segment), partition_log.epochs, IndexCheck(partition_log, segment)

        try:
            if (captured := await replica.loader.read(capture)) is None:
                return
            source, epochs, indexes = captured
            gaps = await self._run_blocking(lambda: partition_log.has_gaps)
            reading = scrub(self._storage, [source], epochs, gaps=gaps, on_batch=indexes.note)
            await in_pieces(reading, self._run_blocking, self._clock)
            if partition_log.moves == moves:
                indexes.finish()
        except (CorruptBatch, CorruptLog) as error:
            is_missing = not await self._run_blocking(lambda: self._storage.exists(segment.path))
            if is_missing and segment in partition_log.segments[:-1][:1]:
                remedy = "If no other replica leads, restart the node: the log then opens with its newer records"
                await self._give_up(replica, cuts, FirstSegmentMissing(f"{segment.path} is missing. {remedy}"))
            elif segment in partition_log.segments:
                await self._give_up(replica, cuts, error)
        except OSError as error:
            if partition_log.moves == moves:  # otherwise the error is of a disk that the log has left
                self._disk_failed(replica, error)
        else:
            self.scrubbed_bytes += source.size_bytes

    async def _give_up(self, replica: Replica, cuts: int, error: LogError) -> None:
        if replica.log.cuts == cuts:  # otherwise the log was truncated while it was read
            await self.give_up(replica, error)

    async def give_up(self, replica: Replica, error: LogError) -> None:
        """Take a damaged replica out of service, unless it has been removed."""
        if replica not in self._replicas():
            return
        self.found += 1
        log.error("log.damaged", partition=str(replica.name), problem=str(error))
        if isinstance(error, FirstSegmentMissing):  # recovery notices that without a mark, and keeps the rest
            self._fail(replica, error)
            return
        self._fail(
            replica, error if isinstance(error, DivergentLog) else CorruptLog(f"{replica.log.directory}: {error}")
        )
        await self._run_blocking(lambda: replica.log.mark_corrupt(str(error)))

    def _disk_failed(self, replica: Replica, error: OSError) -> None:
        if replica in self._replicas():
            replica.log.storage_failed(error)
