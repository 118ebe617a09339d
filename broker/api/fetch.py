"""The request Fetch of consumers: it returns whole batches that are committed, and waits if too little is available.

This corresponds to Kafka's ReplicaManager.fetchMessages and DelayedFetch, and serves both protocols. Followers do not
use it; they replicate over streams of their own.

A ``LongPoll`` reads the dirty partitions of a fetch session (fetch_session.py). It is complete if ``min_bytes`` are
available, or if a partition has an error, a diverging epoch or a preferred read replica. Otherwise it waits, without a
task, and reads those partitions that become dirty. It ends when it is complete, after ``max_wait_ms`` (at most
WAIT_S_MAX), or when its listener stops or permissions change. Then it returns what is available.

A partition whose data is not in the page cache has no bytes yet. It stays dirty, and is read again when its load has
ended (log/environment/page_cache.py). A fetch that would be empty for this reason waits beyond ``max_wait_ms``, for at
most LOAD_WAIT_S_MAX.

All fetches that were woken in one pass of the event loop continue together. Those at the same offset share one read.

Invariants:

* No record at or above the high watermark is returned, nor with read_committed at or above the last stable offset.
* The first batch of a response may exceed the byte limits, so that a consumer always makes progress (KIP-74). Later
  batches must fit into ``max_bytes``.
* Records are returned only if the client may read them by the newest metadata.
* Bytes count as traffic once, for the read that is returned.
* A fetch yields to the event loop every TURN partitions, and FetchPacer limits the work of all fetches in one pass of
  the loop. So consumers cannot delay the heartbeats of the quorum for long.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Hashable
from typing import Any, TypeAlias

from msgspec.structs import replace

from ottla.log.environment.file_region import Content
from ottla.log.environment.page_cache import ReadPending
from ottla.log.errors import LogError
from ottla.log.model import Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import (
    FINAL_EPOCH,
    INITIAL_EPOCH,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchResult,
    next_epoch,
)
from ottla.raft.metadata.image import MetadataImage
from ottla.wire.deadlines import Deadlines

from ..errors import ApiError
from ..metrics.client_traffic import ClientName
from ..metrics.node_metrics import Metrics
from ..metrics.request_timing import current_timing
from ..replication.replica import PartitionRead, Replica, read, read_as_follower, read_replica
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_roles import PartitionLeader
from ..replication.replica_session import RESPONSE_BYTES_MAX
from ..resources.memory_budget import MemoryBudget
from .fetch_session import FetchSession, FetchSessionCache, RefusedTopics, SessionPartition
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
    """Limits the work of all fetches in one pass of the event loop. While ``is_busy``, further ones must ``wait``."""

    def __init__(self, memory: MemoryBudget) -> None:
        self.response_bytes_max = memory.response_bytes_max
        self.is_busy = False
        self._work_bytes = 0
        self._woken = 0  # in the last pass
        self._waiting: deque[asyncio.Future[None]] = deque()

    def count(self, partitions: int, size: int) -> None:
        self._work_bytes += size + partitions * PARTITION_BYTES
        if self._work_bytes >= PASS_BYTES and not self.is_busy:
            self.is_busy = True
            asyncio.get_running_loop().call_soon(self._next_pass)

    def wait(self) -> asyncio.Future[None]:
        """Return a future that completes when the fetch may read. Call this only while ``is_busy`` is true."""
        self._waiting.append(turn := asyncio.get_running_loop().create_future())
        return turn

    def _next_pass(self) -> None:
        """Wake as many waiting fetches as will read about PASS_BYTES, estimated from those woken in the last pass."""
        fitting = self._woken * PASS_BYTES // max(self._work_bytes, 1)
        count = min(len(self._waiting), max(WOKEN_MIN, min(fitting, 2 * self._woken, WOKEN_MAX)))
        self._work_bytes, self._woken = 0, count
        for _ in range(count):
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
        self.is_busy = count > 0
        if self.is_busy:
            asyncio.get_running_loop().call_soon(self._next_pass)


# --- partition reads --------------------------------------------------------------------------------------------------

SharedReads: TypeAlias = dict[Hashable, Any]
"""What the fetches of one pass have read and encoded."""
SESSIONS_FRACTION = 4
"""The cached sessions may use the size of the memory budget divided by this."""


class ConsumerReads:
    """Reads partitions for the consumers of all listeners."""

    def __init__(self, manager: ReplicaManager, memory: MemoryBudget, metrics: Metrics) -> None:
        self.manager = manager
        self.metrics = metrics
        self.meters = manager.meters
        self.now_s = metrics.by_request.now_s
        self.pacer = FetchPacer(memory)
        self.new_partitions = NewPartitionWaiter(manager)
        self.sessions = FetchSessionCache(memory.limit // SESSIONS_FRACTION, manager.clock.monotonic)
        metrics.add_gauges(self.sessions)

    def read(
        self, entry: SessionPartition, budget: int, request: FetchRequest, shared: SharedReads | None
    ) -> PartitionRead:
        """Read up to ``budget`` bytes of a partition, or one larger batch, and watch its replica for changes.

        Raises ReadPending if the data must first be loaded, which never happens with a ``budget`` of 0.
        """
        fetch, refused = entry.fetch, entry.session.refused
        if refused and (reason := refused.get(entry.topic)) is not None:
            return FetchResult(
                fetch.topic_id, fetch.partition, reason.error, message=str(reason), info=reason.info
            ), b""
        replica = entry.replica
        # A replica gives up its role before it is removed, so one that leads need not be looked up again.
        if replica is None or replica.leader is None or replica.topic_id != fetch.topic_id:
            try:
                replica = self.manager.require(fetch.topic_id, fetch.partition)
            except ApiError as error:
                return self._without_replica(fetch, error), b""
            if entry.replica is not None:
                entry.replica.unwatch(entry)
            entry.replica = replica
        replica.watch_once(entry)
        if request.rack:
            return self._read_in_rack(replica, fetch, budget, request)
        if shared is None or fetch.damaged or replica.leader is None:
            return read(replica, fetch, budget, request.committed, request.skips_empty)
        return _read_shared(replica, replica.leader, fetch, budget, request, shared)

    def _without_replica(self, fetch: FetchPartition, error: ApiError) -> FetchResult:
        leader, epoch = self.manager.leader_of(fetch.topic_id, fetch.partition)
        return FetchResult(
            fetch.topic_id,
            fetch.partition,
            error.error,
            message=str(error),
            leader=leader,
            leader_epoch=epoch,
            info=error.info,
        )

    def _read_in_rack(
        self, replica: Replica, fetch: FetchPartition, budget: int, request: FetchRequest
    ) -> PartitionRead:
        committed, skips_empty = request.committed, request.skips_empty
        if replica.leader is None and self.manager.health.is_degraded:
            result, data = read_as_follower(replica, fetch, 0, committed, skips_empty)
            if not result.error:  # after an error, librdkafka would stay with this follower for minutes
                result.preferred_read_replica = replica.known_leader
            return result, data
        if replica.leader is None:
            return read_as_follower(replica, fetch, budget, committed, skips_empty)
        near = read_replica(replica.leader, self.manager.image, Offset(fetch.fetch_offset), request.rack)
        result, data = read(replica, fetch, budget if near is None else 0, committed, skips_empty)
        if near is not None and not result.error and result.diverging is None:
            result.preferred_read_replica = near
        return result, data


def _read_shared(
    replica: Replica,
    leader: PartitionLeader,
    fetch: FetchPartition,
    budget: int,
    request: FetchRequest,
    shared: SharedReads,
) -> PartitionRead:
    """Read a partition, or reuse another fetch's result for the same position in this pass of the event loop.

    Large batches are sent straight from their file, so they are not shared.
    """
    size = budget if budget < fetch.max_bytes else fetch.max_bytes
    position = fetch.fetch_offset, fetch.current_leader_epoch, fetch.last_fetched_epoch, size
    key = leader, leader.high_watermark, position, request.committed, request.skips_empty
    found: PartitionRead | None = shared.get(key)
    if found is not None:
        replica.traffic.reads += 1
        return found
    found = read(replica, fetch, budget, request.committed, request.skips_empty)
    if found[0].size and isinstance(found[1], bytes):
        shared[key] = found
    return found


def _wide_budget(request: FetchRequest, first: FetchPartition, free_bytes: int) -> int:
    """Return the limit of a response to a reader that asks for much of one partition, such as a distant mirror."""
    return min(request.max_bytes, first.max_bytes, PASS_BYTES, free_bytes // 4)


def _is_urgent(result: FetchResult) -> bool:
    """Return whether this result must be sent at once, even if the fetch could wait for more data."""
    is_refused = bool(result.error) and result.error is not ErrorCode.REPLICA_NOT_AVAILABLE  # of the remote store
    return is_refused or result.diverging is not None or result.preferred_read_replica is not None


def _readable_end(result: FetchResult, request: FetchRequest) -> int:
    return (result.last_stable_offset if request.committed else result.high_watermark) or 0


# --- long polls -------------------------------------------------------------------------------------------------------

TURN = 250
"""Number of partitions that are read before other tasks can run."""
WAIT_S_MAX = 60.0
"""Limit of the time that a fetch can wait for data."""
LOAD_WAIT_S_MAX = 4.0
"""Limit of the further time that an empty fetch waits for the disk. It is below the timeouts of clients."""

Authorize: TypeAlias = Callable[[Collection[Any]], RefusedTopics]
"""Returns those of a session's topics that the client may not read."""


# A LongPoll that is not done has one state of each of these three kinds. They are integers, which compile to C.

# Its progress:
_PARKED = 0  # nothing happens until it is woken
_SCHEDULED = 1  # it is reading, or will continue without another wake-up
_STALE = 2  # it was woken since the current read began, so another read must follow

# Its deadline, in the order in which it passes through them:
_WAITS_FOR_DATA = 0  # ``max_wait_ms`` has not passed
_OVERDUE = 1  # it ends with the next read, unless that is empty because of a load
_WAITS_FOR_LOAD = 2  # the same, and the deadline is now LOAD_WAIT_S_MAX
_EXPIRED = 3  # it ends with the next read

# What its current read has found, besides records. The highest value counts.
_ORDINARY = 0
_LOADING = 1  # a partition's data is being loaded into the page cache
_URGENT = 2  # the client must get a result without a wait


class LongPolls:
    """The waiting fetches of one listener, like Kafka's fetch purgatory. At a shutdown they all complete."""

    def __init__(self) -> None:
        self.ended = False
        self.deadlines = Deadlines()
        self.shared: SharedReads | None = None  # set while several woken fetches continue
        self.waiting: dict[LongPoll, None] = {}  # in order, so that simulations repeat
        self._woken: list[LongPoll] = []

    def end(self) -> None:
        """Complete all waiting fetches, and all later ones, without waiting."""
        self.ended = True
        self.respond_now()

    def respond_now(self) -> None:
        """Complete all waiting fetches with the data that is available."""
        for poll in self.waiting:
            poll.expire()

    def wake(self, poll: "LongPoll") -> None:
        """Resume a fetch in the next pass of the event loop, since the caller may still be updating a replica."""
        if not self._woken:
            asyncio.get_running_loop().call_soon(self._continue_woken)
        self._woken.append(poll)

    def _continue_woken(self) -> None:
        woken, self._woken = self._woken, []
        self.shared = {} if len(woken) > 1 else None
        try:
            for poll in woken:
                poll.resume()
        finally:
            self.shared = None


class LongPoll:
    """Runs the fetches of a session, one at a time. If ``is_done`` is false after ``begin``, set ``on_done``.

    ``on_done`` is called with this object, and must not raise. For the metrics, ``local_s`` is the time spent in reads
    after a fetch's first one, and ``queue_s`` their wait for the FetchPacer. Do not call ``begin`` after ``forget``.
    """

    __slots__ = (
        *("_authorize", "_budget", "_deadline", "_failure", "_has_awaited_logs", "_image", "_order", "_outcome"),
        *("_polls", "_progress", "_reader", "_reads", "_request", "_session", "_size", "_wait"),
        *("_unread", "_waiting_for", "client", "is_done", "local_s", "on_done", "queue_s"),
    )

    def __init__(
        self, reader: ConsumerReads, polls: LongPolls, session: FetchSession, authorize: Authorize | None = None
    ) -> None:
        self._reader = reader
        self._polls = polls
        self._session = session
        self._authorize = authorize
        self.client: ClientName | None = None  # in the lists of a topic's readers; None for a node
        self._image: MetadataImage | None = None  # by which this fetch was authorized
        self._reads: dict[SessionPartition, PartitionRead] = {}  # the last one of each partition
        self._unread: list[SessionPartition] = []  # the rest of the current read
        self._budget = self._size = 0  # of the current read
        self._progress, self._wait, self._outcome = _PARKED, _WAITS_FOR_DATA, _ORDINARY
        self._has_awaited_logs = False
        self._waiting_for: asyncio.Future[Any] | None = None  # the pacer, or logs that are being opened
        self._deadline = 0
        self._failure: Exception | None = None
        self.on_done: Callable[[LongPoll], None] | None = None

    def begin(self, request: FetchRequest, order: list[SessionPartition] | None = None) -> None:
        """Start a fetch: read the session's dirty partitions, and park the fetch if it must wait for more data.

        Only the limits and options of ``request`` are used. ``order`` has the partitions of a full request.
        """
        session, polls = self._session, self._polls
        # A client rotates its partitions in step with its own limit. Under a lower one, the last would wait long.
        self._request, self._order = request, order if request.max_bytes <= RESPONSE_BYTES_MAX else None
        self.is_done = self._has_awaited_logs = False
        self.local_s = self.queue_s = 0.0
        self._progress = _PARKED
        if polls.ended:
            self._wait = _EXPIRED
        elif request.max_wait_ms and request.min_bytes and session.size:
            self._wait = _WAITS_FOR_DATA
        else:  # Kafka's consumers close their session with a request that has no partitions, or no minimum
            self._wait = _OVERDUE
        session.set_options(request)
        session.on_dirty = self.wake
        try:
            self._authorize_session()
            if session.dirty or self._wait != _WAITS_FOR_DATA:
                self._continue(has_turn=False)
        except BaseException:
            self.forget()
            raise
        if not self.is_done:
            if self._wait != _WAITS_FOR_LOAD:
                wait_s = request.max_wait_ms / 1000
                self._deadline = polls.deadlines.add(wait_s if wait_s < WAIT_S_MAX else WAIT_S_MAX, self._end_wait)
            polls.waiting[self] = None

    async def wait(self) -> None:
        """Wait until the fetch is done. A coroutine uses this instead of ``on_done``."""
        if self.is_done:
            return
        done = asyncio.Event()
        self.on_done = lambda _: done.set()
        try:
            await done.wait()
        except asyncio.CancelledError:
            self.forget()
            raise
        if (timing := current_timing()) is not None:
            timing.local_s += self.local_s
            timing.queue_s += self.queue_s

    def forget(self) -> None:
        """Give up the fetch. Its session ends, because the client will not get this response."""
        self._end()
        self._session.on_dirty = None
        self._reader.sessions.remove(self._session)

    def wake(self) -> None:
        """Schedule another read of the dirty partitions, after the current read if one is in progress."""
        if self._progress == _PARKED:
            self._progress = _SCHEDULED
            self._polls.wake(self)
        else:
            self._progress = _STALE

    def expire(self) -> None:
        """Stop waiting for records, so that the fetch completes with the data that is available."""
        self._wait = _EXPIRED
        self.wake()

    def _end_wait(self) -> None:
        if self._wait == _WAITS_FOR_DATA:
            self._wait = _OVERDUE
        self.wake()

    def resume(self, has_turn: bool = False) -> None:
        """Continue after a wait, and call ``on_done`` if the fetch completes. ``has_turn`` skips the pacer's queue."""
        if self.is_done:
            return
        on_done, started_s = self.on_done, self._reader.now_s()
        try:
            self._continue(has_turn)
        except Exception as error:  # a bug; it must not stop the other fetches of this pass
            self._failure = error
            self.forget()
        self.local_s += self._reader.now_s() - started_s
        if self.on_done is None and on_done is not None:  # it has ended
            on_done(self)

    def _continue(self, has_turn: bool) -> None:
        reader = self._reader
        if self._progress == _PARKED:
            self._progress = _SCHEDULED
        if reader.pacer.is_busy and not has_turn:
            self._wait_for_turn()
            return
        if self._image is not reader.manager.image:
            self._authorize_session()
        self._read_turn()
        if self._unread:
            self._polls.wake(self)
        elif self._outcome == _URGENT:
            if self._size or not self._waits_for_logs():
                self._end()
        elif self._wait == _WAITS_FOR_DATA:
            if self._size and self._has_enough():
                self._end()
            else:
                self._park()
        elif self._outcome == _LOADING and not self._size and self._wait != _EXPIRED:
            self._wait_for_load()
        else:
            self._end()

    def _park(self) -> None:
        """Wait for a wake-up. If one came during the read, continue in the next pass."""
        was_woken, self._progress = self._progress == _STALE, _PARKED
        if was_woken:
            self.wake()

    def _wait_for_load(self) -> None:
        """Extend, once, the wait of a fetch that is empty only because its data is being loaded."""
        if self._wait == _OVERDUE:
            if self._deadline:
                self._polls.deadlines.discard(self._deadline)
            self._deadline, self._wait = self._polls.deadlines.add(LOAD_WAIT_S_MAX, self.expire), _WAITS_FOR_LOAD
        self._park()

    def _wait_for_turn(self) -> None:
        since_s = self._reader.now_s()

        def on_turn(_: object) -> None:
            self.queue_s += self._reader.now_s() - since_s
            self.resume(has_turn=True)

        self._waiting_for = self._reader.pacer.wait()
        self._waiting_for.add_done_callback(on_turn)

    def _authorize_session(self) -> None:
        """Apply the newest ACLs. An unfinished read starts again if the client has gained or lost a permission."""
        session = self._session
        self._image = image = self._reader.manager.image
        refused = {} if self._authorize is None or image.security.mode == "open" else self._authorize(session.topics)
        if refused or session.refused:
            if refused.keys() != session.refused.keys():
                self._unread = []
            session.refused = refused
            session.mark_dirty(refused)

    def _read_turn(self) -> None:
        """Read up to TURN more partitions. When none are left, begin a new pass over the session's dirty ones."""
        reader, request, dirty, turn = self._reader, self._request, self._session.dirty, self._unread
        if not turn:
            turn = [*dirty] if self._order is None or len(dirty) < 2 else [*filter(dirty.__contains__, self._order)]
            free_bytes = reader.pacer.response_bytes_max()
            self._budget = min(request.max_bytes, free_bytes, RESPONSE_BYTES_MAX)
            if turn and request.max_bytes > RESPONSE_BYTES_MAX and turn[0].fetch.max_bytes > RESPONSE_BYTES_MAX:
                self._budget = max(self._budget, _wide_budget(request, turn[0].fetch, free_bytes))
            self._size, self._progress, self._outcome = 0, _SCHEDULED, _ORDINARY
        if len(turn) > TURN or self._unread:
            turn, self._unread = turn[:TURN], turn[TURN:]
        shared, before = self._polls.shared, self._size
        for entry in turn:
            budget = self._budget - self._size
            try:
                found = reader.read(entry, budget, request, shared)
            except ReadPending as pending:
                assert entry.replica is not None
                pending.call_when_ready(entry.replica.wake_readers)
                found, self._outcome = reader.read(entry, 0, request, None), max(self._outcome, _LOADING)
            if self._size and found[0].size > budget:
                found = reader.read(entry, 0, request, None)  # a larger batch needs a response of its own
            self._reads[entry] = found
            result, entry.read_to = found[0], -1
            if result.size:
                self._size += result.size
                if not request.rack:  # the replica to read from depends on the position
                    entry.read_to, entry.read_epoch = _readable_end(result, request), result.leader_epoch
            elif _is_urgent(result):
                self._outcome = _URGENT
            elif entry.fetch.fetch_offset >= _readable_end(result, request) and not result.error:
                del dirty[entry]
        reader.pacer.count(len(turn), self._size - before)

    def _has_enough(self) -> bool:
        """Return whether ``min_bytes`` are available in the logs, even if fewer fit into the response.

        As in Kafka's DelayedFetch, each partition counts up to its limit, and a read from an older segment never waits.
        """
        request = self._request
        if self._size >= request.min_bytes:
            return True
        missing = min(request.min_bytes, request.max_bytes, RESPONSE_BYTES_MAX)
        for entry, (result, _) in self._reads.items():
            fetch, end = entry.fetch, Offset(_readable_end(result, request))
            if entry.replica is None or fetch.fetch_offset >= end:
                continue
            try:
                size = entry.replica.loader.attempt(entry.replica.log.bytes_between, Offset(fetch.fetch_offset), end)
            except LogError, OSError, ReadPending:
                return True  # the next read reports the error, or waits for the load
            if size is None or (missing := missing - max(result.size, min(size, fetch.max_bytes))) <= 0:
                return True
        return False

    def _waits_for_logs(self) -> bool:
        """Start to wait, once per fetch, for requested logs that are still being opened. Returns whether it waits."""
        refused = [result for result, _ in self._reads.values() if result.error]
        keys = (TopicIdPartition(result.topic_id, result.partition) for result in refused)
        if self._has_awaited_logs or not any(map(self._reader.manager.is_opening, keys)):
            return False
        self._has_awaited_logs = True
        self._waiting_for = asyncio.ensure_future(self._reader.new_partitions.wait_for_logs(refused))
        self._waiting_for.add_done_callback(lambda _: self.resume())
        return True

    def _end(self) -> None:
        self.is_done, self.on_done, self._image = True, None, None
        if self._deadline:
            self._polls.deadlines.discard(self._deadline)
            self._polls.waiting.pop(self, None)
            self._deadline = 0
        if self._waiting_for is not None:
            self._waiting_for.cancel()
            self._waiting_for = None
        self._session.on_dirty = _nothing  # it stays in use until its results are taken

    def apply_quota(self, admit: Callable[[int], bool] | None) -> None:
        """Pass a finished fetch's size to the quota check ``admit``, and drop the records if it returns False."""
        if admit is None:
            return
        size = 0
        for result, _ in self._reads.values():
            size += result.size
        if not size or admit(size):
            return
        for entry, (result, _) in self._reads.items():
            if result.size:
                self._reads[entry], entry.read_to = self._reader.read(entry, 0, self._request, None), -1

    def results(self, changed_only: bool) -> dict[SessionPartition, PartitionRead]:
        """Return the partitions that were read, and note them as sent. Call this once, when the fetch is done.

        With ``changed_only``, a partition is left out if it has no records, no error and the same offsets as last time.
        """
        if self._failure is not None:
            raise self._failure
        session, found, sent_bytes = self._session, {}, 0
        for entry, partition_read in self._reads.items():
            result = partition_read[0]
            sent = None if result.error else (result.high_watermark, result.last_stable_offset, result.log_start_offset)
            if sent is not None and entry.replica is not None:  # without one, its topic was deleted after the read
                entry.replica.traffic.bytes_out += result.size
                self._reader.meters.served(entry.replica.name, self.client, result.size)
            if result.size:
                sent_bytes += result.size
                session.dirty[entry] = session.dirty.pop(entry, None)  # others come first next time
            elif changed_only and sent == entry.sent and not result.error and not _is_urgent(result):
                continue
            entry.sent, found[entry] = sent, partition_read
        self._reader.metrics.bytes_to_consumers += sent_bytes
        self._reads, session.on_dirty = {}, None
        if not session.cached_size:
            session.close()
        return found


def _nothing() -> None:
    """Do nothing. This is the wake-up callback of a session in which no fetch waits."""


# --- requests of the SDK ----------------------------------------------------------------------------------------------

FetchOutput = tuple[FetchResponse, list[Content]]


async def fetch(
    reader: ConsumerReads,
    request: FetchRequest,
    polls: LongPolls,
    sessions: dict[int, FetchSession] | None = None,
    authorize: Authorize | None = None,
    admit: Callable[[int], bool] | None = None,
    client: ClientName | None = None,
) -> FetchOutput:
    """Handle a fetch of the SDK. ``sessions`` has its connection's fetch sessions; with None, no session is kept.

    ``admit(size)`` returns whether the client's quota allows a response of that size.
    """
    is_full = request.session_epoch in (INITIAL_EPOCH, FINAL_EPOCH)
    session = None if sessions is None else sessions.get(request.session_id)
    if session is not None and (is_full or session.on_dirty is not None or session.next_epoch != request.session_epoch):
        reader.sessions.remove(session)
        session = None
    if session is None:
        if not is_full:
            return FetchResponse(()), []
        session = FetchSession()
    entries = [session.put(each.topic_id, each) for each in request.partitions]
    if not is_full:
        for entry in entries:
            entry.sent = None  # after a seek, the SDK has ignored the last response
        for topic_id, partition in request.forgotten:
            session.forget(topic_id, partition)
        session.next_epoch = next_epoch(request.session_epoch)
        if not reader.sessions.retain(session):
            session.close()
            return FetchResponse(()), []
    elif sessions is not None and request.session_epoch == INITIAL_EPOCH and reader.sessions.retain(session):
        reader.sessions.assign_id(session, sessions)
    poll = LongPoll(reader, polls, session, authorize)
    poll.client = client
    poll.begin(request)
    await poll.wait()
    poll.apply_quota(admit)
    found = poll.results(changed_only=not is_full)
    reads = [_take(found, entry) for entry in entries] if is_full else found.values()
    return FetchResponse(tuple([result for result, _ in reads]), session.id), [data for _, data in reads]


def _take(found: dict[SessionPartition, PartitionRead], entry: SessionPartition) -> PartitionRead:
    """Return a partition's result, and drop its records from ``found``, so that a duplicate entry gets none."""
    result, data = found[entry]
    if result.size:
        found[entry] = replace(result, size=0), b""
    return result, data
