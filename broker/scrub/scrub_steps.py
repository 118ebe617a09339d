"""A replica's side of a scrub: the steps that its leader requests (replica_comparison.py)."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable
from typing import Any

import structlog

from ottla.log.cleaning.cleaner import CleanableSegment
from ottla.log.cleaning.digests import BatchDigest, Digest, KeyDigest, add_segment
from ottla.log.environment.storage import Storage
from ottla.log.errors import CorruptBatch, CorruptLog, DivergentLog, LogError
from ottla.log.model import LeaderEpoch, Offset, TopicIdPartition
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.segment.segment import Segment
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.scrub import ReplicaFacts, ScrubReplicaRequest

from ..cleaning.log_cleaner import in_pieces
from ..errors import ApiError
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .scrubber import Scrubber

log = structlog.get_logger(__name__)

POLL_S = 1.0
"""A request for work that has not ended gets its response after this long."""
ABANDONED_S = 30.0
"""Work, and holds on compaction, end if their requester has been silent for this long."""
WAIT_S = 10.0
"""Limit of each wait for replication or for the metadata."""


async def wait_until(condition: Callable[[], bool]) -> bool:
    """Wait up to ``WAIT_S`` for ``condition`` to become true, and return whether it has."""
    for _ in range(int(WAIT_S / 0.05)):
        if condition():
            return True
        await asyncio.sleep(0.05)
    return condition()


class PolledWork[T]:
    """Runs long tasks for polling callers: the first request starts one, and a later one gets the result."""

    def __init__(self) -> None:
        self._running: dict[Hashable, tuple[asyncio.Task[T], asyncio.TimerHandle]] = {}

    async def poll(self, key: Hashable, work: Callable[[], Coroutine[Any, Any, T]]) -> T | None:
        """Start ``work`` unless it runs under ``key``. Returns its result, or None if it is not done within POLL_S."""
        if key in self._running:
            task, timer = self._running[key]
            timer.cancel()
        else:
            task = asyncio.create_task(work(), name="scrub")
        self._running[key] = task, asyncio.get_running_loop().call_later(ABANDONED_S, self._drop, key)
        await asyncio.wait([task], timeout=POLL_S)
        if not task.done():
            return None
        self._drop(key)
        if task.cancelled():
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "the node is stopping")
        return task.result()

    async def stop(self) -> None:
        tasks = [task for task, _ in self._running.values()]
        for key in list(self._running):
            self._drop(key)
        await asyncio.gather(*tasks, return_exceptions=True)

    def _drop(self, key: Hashable) -> None:
        if key in self._running:
            task, timer = self._running.pop(key)
            timer.cancel()
            if not task.cancel() and not task.cancelled():
                task.exception()  # nobody may ask for it any more


class ScrubSteps:
    """Runs the steps of a scrub on this broker's replicas. ``memory_bytes`` limits the memory for a digest's keys."""

    def __init__(self, manager: ReplicaManager, scrubber: Scrubber, storage: Storage, memory_bytes: int) -> None:
        self.work: PolledWork[ReplicaFacts] = PolledWork()
        self._manager = manager
        self._scrubber = scrubber
        self._storage = storage
        self._memory_bytes = memory_bytes
        self._keys_lock = asyncio.Lock()  # one digest at a time has that memory
        self._holds: dict[tuple[str, Replica], tuple[LeaderEpoch, float]] = {}  # leader epoch and deadline
        self._differing: dict[TopicIdPartition, Replica] = {}

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield "ottla_log_differing", "Replicas that differed from others without a majority", len(self.differing())

    def differing(self) -> list[str]:
        """Return the partitions whose replicas differed at the last comparison, with no majority for any version."""
        self._differing = {key: each for key, each in self._differing.items() if self._manager.find(key) is each}
        return sorted(str(replica.name) for replica in self._differing.values())

    def holds(self, partition_log: PartitionLog) -> bool:
        """Return whether compaction of this log is suspended, because its replicas are being compared."""
        if not self._holds:
            return False
        self._expire_holds()
        return any(replica.log is partition_log for _, replica in self._holds)

    def _expire_holds(self) -> None:
        now_s = self._manager.clock.monotonic()
        self._holds = {
            (scrub_id, replica): (epoch, until_s)
            for (scrub_id, replica), (epoch, until_s) in self._holds.items()
            if until_s > now_s and epoch >= replica.leader_epoch
        }

    async def poll(self, request: ScrubReplicaRequest) -> ReplicaFacts | None:
        """Start or poll one step of a replica's scrub. Returns its result, or None while it runs. Raises ApiError."""
        replica = self._manager.find(TopicIdPartition(request.topic_id, request.partition))
        self._expire_holds()
        if replica is not None and (request.step == "begin" or (request.scrub_id, replica) in self._holds):
            self._holds[request.scrub_id, replica] = request.leader_epoch, self._manager.clock.monotonic() + ABANDONED_S
        key = request.scrub_id, request.topic_id, request.partition, request.step
        return await self.work.poll(key, lambda: self._execute(request))

    async def _execute(self, request: ScrubReplicaRequest) -> ReplicaFacts:
        replica = self._manager.require(request.topic_id, request.partition)
        key = TopicIdPartition(request.topic_id, request.partition)
        if request.step == "check":
            return self._facts(replica, read_bytes=await self._scrubber.scrub_one(replica))
        await wait_until(lambda: replica.leader_epoch >= request.leader_epoch)
        _check_epoch(replica, request)
        match request.step:
            case "begin":
                try:
                    has_gaps = await self._manager.run_blocking(lambda: replica.log.has_gaps)
                except OSError as error:
                    raise _unreadable(error) from error
                await wait_until(lambda: not replica.log.is_swapping)
                return self._facts(replica, has_gaps=has_gaps)
            case "batches" | "keys":
                try:
                    return await self._digest(replica, request)
                finally:
                    self._holds.pop((request.scrub_id, replica), None)
            case "sound":
                self._differing.pop(key, None)
            case "differs":
                self._differing[key] = replica
            case "condemn":
                await self._scrubber.give_up(replica, DivergentLog(request.problem))
        return self._facts(replica)

    def _facts(self, replica: Replica, **more: Any) -> ReplicaFacts:
        stored = replica.log
        key = TopicIdPartition(replica.topic_id, replica.partition)
        if self._manager.find(key) is not replica:
            if (error := self._manager.offline.get(key)) is None:
                raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "the replica was removed meanwhile")
            more["damage"] = str(error)
        return ReplicaFacts(
            log_start=stored.log_start_offset,
            local_start=stored.local_start_offset,
            high_watermark=replica.high_watermark,
            log_end=stored.log_end_offset,
            open_transactions=tuple((each.producer_id, each.first_offset) for each in stored.open_transactions()),
            **more,
        )

    # --- digests -----------------------------------------------------------------------------------------------------

    async def _digest(self, replica: Replica, request: ScrubReplicaRequest) -> ReplicaFacts:
        stored, start, end = replica.log, Offset(request.start), Offset(request.end)
        if not await wait_until(lambda: stored.log_end_offset >= request.reach):
            raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, f"it has not reached offset {request.reach}")
        cuts, moves = stored.cuts, stored.moves

        def check_unchanged() -> None:
            _check_epoch(replica, request)
            if (stored.cuts, stored.moves) != (cuts, moves) or (request.scrub_id, replica) not in self._holds:
                raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, "its log has changed meanwhile")

        digest: Digest
        try:
            if request.step == "batches":
                digest = BatchDigest(start, end)
                read_bytes = await self._read(replica, digest)
            else:
                async with self._keys_lock:
                    digest = KeyDigest(start, end, self._memory_bytes)
                    read_bytes = await self._read(replica, digest)
        except (CorruptBatch, CorruptLog) as error:
            check_unchanged()
            await self._scrubber.give_up(replica, error)
            return self._facts(replica)
        except (LogError, OSError) as error:
            raise _unreadable(error) from error
        check_unchanged()
        return self._facts(replica, read_bytes=read_bytes, digests=digest.result())

    async def _read(self, replica: Replica, digest: Digest) -> int:
        """Feed the log to the digest, in as many passes as the digest needs. Returns the size of the segments."""
        segments = [each for each in replica.log.segments if each.next_offset > digest.start]
        segments = [each for each in segments if each.base_offset < digest.end]
        while True:
            for segment in segments:
                await self._unless_deleted(replica, segment, self._add(replica, segment, digest))
            if not await self._manager.run_blocking(digest.end_pass):
                break
        present, start = set(replica.log.segments), replica.log.local_start_offset
        if any(each not in present and each.next_offset > start for each in segments):
            raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, "its log has changed meanwhile")
        return sum(segment.size_bytes for segment in segments)

    async def _add(self, replica: Replica, segment: Segment, digest: Digest) -> None:
        stored, manager = replica.log, self._manager
        if segment in stored.segments:
            source = CleanableSegment.of(segment)
            aborted = await replica.loader.read(stored.aborted_transactions, source.base_offset, source.next_offset)
            await in_pieces(add_segment(self._storage, source, aborted, digest), manager.run_blocking, manager.clock)

    @staticmethod
    async def _unless_deleted(replica: Replica, segment: Segment, reading: Awaitable[None]) -> None:
        """Await ``reading``, and ignore its error if the segment has been deleted meanwhile.

        The leader learns of the deletion from this replica's new log start offset.
        """
        try:
            await reading
        except LogError, OSError:
            if segment in replica.log.segments:
                raise


def _unreadable(error: LogError | OSError) -> ApiError:
    return ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"its log cannot be read: {error}")


def _check_epoch(replica: Replica, request: ScrubReplicaRequest) -> None:
    if replica.leader_epoch != request.leader_epoch:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has another leader epoch")
