"""The request Fetch of consumers: it returns whole batches that are committed, and waits if too little is available.

This corresponds to Kafka's ReplicaManager.fetchMessages and DelayedFetch, and serves both protocols. Followers do not
use it; they replicate over streams of their own.

A fetch first reads all its partitions. It is complete if ``min_bytes`` are available, or if a partition has an error, a
diverging epoch or a preferred read replica. Otherwise it becomes a long poll: it watches its replicas, and reads all
partitions again whenever one has new data or a new role. It ends when it is complete, after ``max_wait_ms`` (at most
WAIT_S_MAX), or when its listener stops or permissions change. Then it returns what is available.

``read_fast`` is the fast path for one topic on its leader. It returns a complete result at once, or None. The general
path then handles errors, waits, followers and aborted transactions.

Invariants:

* No record at or above the high watermark is returned, nor with read_committed at or above the last stable offset.
* The first batch of a response may exceed the byte limits, so that a consumer always makes progress (KIP-74). Later
  batches must fit into ``max_bytes``.
* Bytes count as traffic once, for the read that is returned.
* The general path yields to the event loop every TURN partitions, and FetchPacer limits its work in one pass of the
  loop. So consumers cannot delay the heartbeats of the quorum for long.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import TypeAlias

from ottla.log.environment.file_region import Content
from ottla.log.errors import LogError
from ottla.log.model import Offset, TopicId, TopicIdPartition, new_tuple
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchRequest, FetchResponse, FetchResult

from ..errors import ApiError
from ..metrics.request_metrics import waiting_as
from ..replication.replica import Replica, read, read_as_follower, read_replica
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_session import RESPONSE_BYTES_MAX
from ..resources.memory_budget import MemoryBudget
from .new_partitions import NewPartitionWaiter

# --- fetch pacer ------------------------------------------------------------------------------------------------------
# Limits the work for consumers in one pass of the event loop, and the size of their responses.
#
# A fetch of some megabytes takes milliseconds. If hundreds were handled in the same pass, the node would miss the
# heartbeats of the quorum. Work is counted in bytes, not in time, so that no clock is read and simulations repeat.

PASS_BYTES = 16 << 20
"""After so much work, further fetches wait for the next pass."""
PARTITION_BYTES = 32 << 10
"""Reading a partition costs about as much as sending so many bytes."""
WOKEN_MIN, WOKEN_MAX = 4, 512


class FetchPacer:
    """Lets fetches wait in turn while ``is_busy`` is true."""

    def __init__(self, memory: MemoryBudget) -> None:
        self.response_bytes_max = memory.response_bytes_max
        self.is_busy = False
        self._work_bytes = 0
        self._woken = 0  # in the last pass
        self._waiting: deque[asyncio.Future[None]] = deque()

    def count(self, partitions: int, size: int) -> None:
        """Count a read of ``size`` bytes."""
        self._work_bytes += size + partitions * PARTITION_BYTES
        if self._work_bytes >= PASS_BYTES and not self.is_busy:
            self.is_busy = True
            asyncio.get_running_loop().call_soon(self._next_pass)

    async def wait(self) -> None:
        """Wait for the turn of a fetch. Call this only while ``is_busy`` is true."""
        self._waiting.append(turn := asyncio.get_running_loop().create_future())
        await turn

    def _next_pass(self) -> None:
        """Wake as many fetches as fit into a pass, if they are like those of the last one."""
        fitting = self._woken * PASS_BYTES // max(self._work_bytes, 1)
        count = min(len(self._waiting), max(WOKEN_MIN, min(fitting, 2 * self._woken, WOKEN_MAX)))
        self._work_bytes, self._woken = 0, count
        for _ in range(count):
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
        self.is_busy = count > 0
        if self.is_busy:
            asyncio.get_running_loop().call_soon(self._next_pass)


# --- general path -----------------------------------------------------------------------------------------------------

FetchOutput = tuple[FetchResponse, list[Content]]

TURN = 250
"""Number of partitions that are read before other tasks can run."""
WAIT_S_MAX = 60.0
"""Limit of the time that a fetch can wait for data."""
_SIZE, _ERROR = attrgetter("size"), attrgetter("error")


class _LongPoll:
    """Wakes a waiting fetch when one of its partitions has new data or a new role."""

    def __init__(self) -> None:
        self.wakeup = asyncio.Event()
        self.is_over = False  # the fetch completes without waiting any longer

    def readable(self, replica: Replica) -> None:
        self.wakeup.set()


class LongPolls:
    """The waiting fetches of one listener, like Kafka's fetch purgatory. At a shutdown they all complete."""

    def __init__(self) -> None:
        self.ended = False
        self._waiting: dict[_LongPoll, None] = {}  # in order, so that simulations repeat

    def end(self) -> None:
        """Complete all waiting fetches, and all later ones, without waiting."""
        self.ended = True
        for poll in self._waiting:
            poll.wakeup.set()

    def respond_now(self) -> None:
        """Complete all waiting fetches with the data that is available."""
        for poll in self._waiting:
            poll.is_over = True
            poll.wakeup.set()

    def add(self, poll: _LongPoll) -> None:
        """Add a waiting fetch."""
        self._waiting[poll] = None

    def remove(self, poll: _LongPoll) -> None:
        """Remove a fetch that does not wait any more."""
        self._waiting.pop(poll, None)


async def fetch(
    manager: ReplicaManager,
    request: FetchRequest,
    polls: LongPolls | None = None,
    new_partitions: NewPartitionWaiter | None = None,
    pacer: FetchPacer | None = None,
) -> FetchOutput:
    """Handle a consumer's fetch.

    The response is sent at once if ``min_bytes`` are available, or if it has an error. Otherwise the fetch waits for
    ``max_wait_ms``, or until ``polls`` is ended, and then returns the data available. A response without data also
    waits for partitions whose logs are being opened.
    """
    response = await _read_or_wait(manager, request, polls, pacer)
    refused = [] if any(response[1]) else list(filter(_ERROR, response[0].partitions))
    if refused and new_partitions is not None and await new_partitions.wait_for_logs(refused):
        response = await _read_or_wait(manager, request, polls, pacer)
    for result in response[0].partitions:  # only now, because a fetch may read the same batches several times
        if result.size and (replica := manager.find(TopicIdPartition(result.topic_id, result.partition))) is not None:
            replica.traffic.bytes_out += result.size
    return response


async def _read_or_wait(
    manager: ReplicaManager, request: FetchRequest, polls: LongPolls | None, pacer: FetchPacer | None
) -> FetchOutput:
    is_short = len(request.partitions) < TURN  # then no other task runs during a read
    if is_short and _needs_no_wait(manager, response := await _read_all(manager, request, pacer), request):
        return response
    polls = LongPolls() if polls is None else polls
    deadline_s = manager.clock.monotonic() + min(request.max_wait_ms / 1000, WAIT_S_MAX)
    poll = _LongPoll()
    watched = _watch(manager, request, poll)
    polls.add(poll)
    try:
        if not is_short and _needs_no_wait(manager, response := await _read_all(manager, request, pacer), request):
            return response
        while not polls.ended and (left_s := deadline_s - manager.clock.monotonic()) > 0:
            try:
                async with asyncio.timeout(left_s):
                    await poll.wakeup.wait()
            except TimeoutError:
                break
            if poll.is_over:
                break
            poll.wakeup.clear()
            response = await _read_all(manager, request, pacer)
            if _is_complete(manager, response, request):
                return response
    finally:
        polls.remove(poll)
        for replica in watched:
            replica.unwatch(poll)
    return await _read_all(manager, request, pacer)


def _needs_no_wait(manager: ReplicaManager, response: FetchOutput, request: FetchRequest) -> bool:
    return request.max_wait_ms == 0 or _is_complete(manager, response, request)


def _watch(manager: ReplicaManager, request: FetchRequest, poll: _LongPoll) -> list[Replica]:
    keys = (TopicIdPartition(requested.topic_id, requested.partition) for requested in request.partitions)
    watched = [replica for replica in map(manager.find, keys) if replica is not None]
    for replica in watched:
        replica.watch(poll)
    return watched


async def _read_all(manager: ReplicaManager, request: FetchRequest, pacer: FetchPacer | None) -> FetchOutput:
    if pacer is not None and pacer.is_busy:
        with waiting_as("queue"):
            await pacer.wait()
    limit = budget = min(
        request.max_bytes, RESPONSE_BYTES_MAX if pacer is None else pacer.response_bytes_max(), RESPONSE_BYTES_MAX
    )
    results: list[FetchResult] = []
    parts: list[Content] = []
    for number, requested in enumerate(request.partitions):
        if number % TURN == TURN - 1:
            await asyncio.sleep(0)  # let other tasks run
        result, data = _read_one(manager, requested, budget, request)
        if result.size > budget and any(parts):
            result, data = _read_one(manager, requested, 0, request)  # a larger batch needs a response of its own
        results.append(result)
        parts.append(data)
        budget -= result.size
    if pacer is not None:
        pacer.count(len(results), limit - budget)
    return FetchResponse(tuple(results)), parts


def _read_one(
    manager: ReplicaManager, requested: FetchPartition, budget: int, request: FetchRequest
) -> tuple[FetchResult, Content]:
    try:
        replica = manager.require(requested.topic_id, requested.partition)
    except ApiError as refused:
        leader, epoch = manager.leader_of(requested.topic_id, requested.partition)
        return FetchResult(
            topic_id=requested.topic_id,
            partition=requested.partition,
            error=refused.error,
            message=str(refused),
            leader=leader,
            leader_epoch=epoch,
        ), b""
    rack = request.rack
    if not rack:
        return read(replica, requested, budget, committed=request.committed, skips_empty=request.skips_empty)
    if replica.leader is None:
        return read_as_follower(
            replica, requested, budget, committed=request.committed, skips_empty=request.skips_empty
        )
    near = read_replica(replica.leader, manager.image, Offset(requested.fetch_offset), rack)
    result, data = read(
        replica,
        requested,
        0 if near is not None else budget,
        committed=request.committed,
        skips_empty=request.skips_empty,
    )
    if near is not None and result.error is ErrorCode.NONE and result.diverging is None:
        result.preferred_read_replica = near
    return result, data


def _is_complete(manager: ReplicaManager, response: FetchOutput, request: FetchRequest) -> bool:
    results = response[0].partitions
    if not request.partitions or not request.min_bytes:
        return True  # Kafka's consumers close their fetch session with such a request
    size, min_bytes = sum(map(_SIZE, results)), min(request.min_bytes, request.max_bytes, RESPONSE_BYTES_MAX)
    if size and (size >= min_bytes or _is_available(manager, request, results, min_bytes)):
        return True
    return any(
        r.error is not ErrorCode.NONE or r.diverging is not None or r.preferred_read_replica is not None
        for r in results
    )


def _is_available(
    manager: ReplicaManager, request: FetchRequest, results: Sequence[FetchResult], min_bytes: int
) -> bool:
    """Return whether the logs have ``min_bytes`` for this fetch, although its whole batches have fewer.

    As in Kafka's DelayedFetch, each partition counts up to its own limit, and a read from an older segment never waits.
    """
    for requested, result in zip(request.partitions, results, strict=True):
        end = result.last_stable_offset if request.committed else result.high_watermark
        if end is None or requested.fetch_offset >= end:
            continue
        replica = manager.find(TopicIdPartition(requested.topic_id, requested.partition))
        try:
            size = None if replica is None else replica.log.bytes_between(Offset(requested.fetch_offset), end)
        except (LogError, OSError):
            return True  # the next read reports the error
        if size is None or (min_bytes := min_bytes - max(result.size, min(size, requested.max_bytes))) <= 0:
            return True
    return False


# --- fast path --------------------------------------------------------------------------------------------------------
# A consumer reads from the leader, and enough records are available.

FastFetchPartition: TypeAlias = tuple[int, int, Offset, int, int, int]
"""Partition, leader epoch, offset, last fetched epoch, log start offset and byte limit, as in Kafka's protocol.

A negative epoch is an unknown one. The log start offset is ignored.
"""
FastFetchResult: TypeAlias = tuple[Replica, Offset, Offset, Content, int]
"""Replica, high watermark, last stable offset, batches, and their size."""


def read_fast(
    manager: ReplicaManager,
    topic_id: TopicId,
    wanted: Iterable[FastFetchPartition],
    budget: int,
    min_bytes: int,
    committed: bool,
) -> list[FastFetchResult] | None:
    """Read and count the committed batches of some partitions of a topic, up to ``budget`` bytes or one larger batch.

    Returns None if the request does not qualify, or if there are fewer than ``min_bytes``. Then nothing was counted.
    """
    found: list[FastFetchResult] = []
    total = 0
    for partition, epoch, offset, last_epoch, _, max_bytes in wanted:
        replica = manager.replicas.get(new_tuple(TopicIdPartition, (topic_id, partition)))
        if replica is None or (leader := replica.leader) is None or 0 <= epoch != leader.leader_epoch:
            return None
        log = replica.log
        if not log.log_start_offset <= offset <= log.log_end_offset or 0 <= last_epoch != log.latest_epoch:
            return None
        if committed and log.has_aborted:
            return None
        high_watermark = leader.high_watermark
        stable = log.last_stable_offset(high_watermark)
        limit, free_bytes = stable if committed else high_watermark, budget - total
        if max_bytes <= 0 or budget <= 0:
            return None  # the first batch is returned whatever the limits are
        if max_bytes > free_bytes:
            max_bytes = free_bytes
        try:
            data = log.read_without_empty(offset, max_bytes, limit) if offset < limit and max_bytes > 0 else b""
        except (LogError, OSError):
            return None
        size = len(data)
        if total and size > free_bytes:
            data, size = b"", 0  # a larger batch needs a response of its own
        total += size
        found.append((replica, high_watermark, stable, data, size))
    if total < min_bytes:
        return None
    for replica, _, _, _, size in found:
        replica.traffic.reads += 1
        replica.traffic.bytes_out += size
    return found
