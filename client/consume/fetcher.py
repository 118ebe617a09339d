"""The consumers' prefetcher. It fetches partitions in the background, up to a limit in bytes.

``Fetcher`` corresponds to Kafka's class of the same name, and ``PartitionState`` to an entry of its SubscriptionState.
Every change schedules ``_step``, which starts the requests that are possible now. Responses go into a ``FetchBuffer``
(fetch_buffer.py), from which ``next`` returns batches. A partition is in one of these states:

- Resetting: its position is "earliest" or "latest", and ListOffsets has to resolve it.
- Fetchable: the next Fetch request to its leader covers it, or one to the follower that the leader named (KIP-392).
- In flight: it is part of a request, which may be a long poll.
- Full: it has ``partition_bytes`` buffered. Once its records are read, a separate request fetches it, beside the long
  poll of the other partitions.
- Muted: it backs off after a retriable error.
- Paused by the user, or held by the SDK. These are independent, and both keep its buffered batches.
- Failed: reading raises its error until the consumer seeks. A refused login or permission is raised once, and the next
  read tries again.

Invariants: Dropping a partition's batches raises its ``generation``, and responses to requests of
an older generation are ignored. A partition has at most one fetch of its current generation in flight, so its batches
are buffered in offset order. A fetch requests no more than ``prefetch_bytes`` minus the buffered and the requested
bytes, and at most an equal share for each broker and shard, so that one long poll does not starve the others.

A backlog starves no partition. Free buffer space goes to the broker whose last request is the oldest, and a request
begins with the partitions whose last records are the oldest, because a broker fills its response in that order
(KIP-74).

A batch is fetched once. Unfinished records return to the buffer (``go_to``), and paused and revoked partitions keep
their batches. If these exceed ``prefetch_bytes`` while others need a fetch, the largest are dropped. So that this does
not repeat, each partition then gets a ``window``: an equal share of the buffer, which is fetched only when the
partition has no batch left, and doubles with each response, as in TCP's slow start. A partition with a single
batch keeps it, since no fetch can be smaller, and each turn of that partition would fetch it again.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Iterable, Mapping
from operator import attrgetter

from ottla.log.model import BrokerId, Offset, TopicId, TopicIdPartition, TopicPartition
from ottla.protocol.frames import BadFrame
from ottla.protocol.message import MAX_REQUEST_PARTITIONS, PIECE
from ottla.protocol.offsets import EARLIEST, OffsetResult

from ..cluster.backoff import LONGEST_S, backoff_s
from ..cluster.connection import ConnectionLost
from ..cluster.deadline import Deadline
from ..cluster.grants import Need, advise_grants, to_consume
from ..cluster.metadata import Cluster, ClusterReplaced
from ..cluster.moves import Move
from ..cluster.tasks import TaskSupervisor
from ..errors import AuthenticationFailed, NotAuthorized, OttlaError, topic_deleted
from .fetch_buffer import FetchBuffer
from .fetch_exchange import METADATA_AGE_S, FetchExchange, FetchTarget
from .first_poll import BackgroundStart
from .offsets import learn_ends, list_offsets_of
from .options import ConsumerOptions, FetchedBatch, FetchFailure, LogTruncated, PartitionState, consumer_closed

log = logging.getLogger("ottla.client")

LOOKUP_TIMEOUT_S = 5.0
DOUBTED_REPLICA_S = 2.0
"""If the metadata shows a read replica as out of sync, its leader is asked again after this time."""
ENDS_AGE_S = 3.0
"""How often the ends of partitions are looked up that no fetch updates: paused, held back, or with a full buffer."""
REVOKED_S = 60.0
"""How long the batches of a revoked partition are kept. An eager rebalance assigns most partitions again."""
SHARD_PARTITIONS = min(2 * PIECE, MAX_REQUEST_PARTITIONS)
"""The most partitions in one fetch session. A node reads all of them for its first request."""
_FETCH_ORDER = attrgetter("fetch_order")
_ACCESS_ERRORS = NotAuthorized, AuthenticationFailed


class Fetcher:
    """Prefetches a consumer's partitions. Partitions added to a topic in ``growing`` are read too, from the start."""

    def __init__(self, cluster: Cluster, options: ConsumerOptions) -> None:
        self._cluster = cluster
        self._options = options
        self._rack = options.rack or cluster.rack
        self.skips_unreadable = options.skip_unreadable
        self.partitions: dict[TopicPartition, PartitionState] = {}
        self.growing: dict[str, TopicId] = {}
        self.needs: list[Need] = []  # the permissions of a consumer in a group, for the hint of a refusal
        self.first_start = BackgroundStart()
        self.read_ahead = FetchBuffer(options.prefetch_bytes)
        self.takes_turns = False  # whether partitions have had to wait for the handlers of the current ``run``
        self._revoked: dict[TopicIdPartition, tuple[PartitionState, float]] = {}  # with the time of expiry
        # A group may revoke a deleted topic before a fetch fails. The next refresh checks these, one for each topic.
        self._removed: dict[TopicId, PartitionState] = {}
        self._has_gone_back = False
        # Invariant: the sum of ``max_bytes`` of the fetches in flight. It reserves buffer space for their responses.
        self._requested_bytes = 0
        self._requests = 0
        self._last_request: dict[FetchTarget, int] = {}  # its number in ``_requests``
        self._jobs = TaskSupervisor(self._schedule)
        self._exchange = FetchExchange(cluster, options, self.read_ahead, mute=self._mute, fail=self.fail)
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._refreshed_s = self._ends_s = cluster.clock.monotonic()
        self.continues_without: Callable[[str], bool] = lambda topic: False  # whether reading survives its deletion
        self.closed = False
        self._ended: OttlaError | None = None
        self._denied: list[PartitionState] = []  # their access error has been raised; the next read tries them again
        self.has_reported = False  # whether a caller has seen the error that ended it
        self.rewound_offsets = 0  # by failovers
        # These reach the records that have left the buffer: see UnfinishedRecords.
        self.withdraw: Callable[[Collection[TopicPartition]], None] = lambda keys: None
        self.forget: Callable[[Collection[TopicPartition]], None] = lambda keys: None
        cluster.succession.listen(self)

    # --- partitions --------------------------------------------------------------------------------------------------

    def add(self, partitions: Iterable[PartitionState]) -> None:
        added = {partition.key: partition for partition in partitions}
        self.partitions.update(added)
        for partition in added.values():
            self._removed.pop(partition.target.topic_id, None)
        if (move := self._cluster.succession.last_move) is not None:  # they may have been looked up before it
            self._follow(move, [each for each in added.values() if move.target(each.target) != each.target])
        returned = {self._revoked.pop(it.target)[0]: it for it in added.values() if it.target in self._revoked}
        for old, batches in self.read_ahead.remove(returned).items():
            self._inherit(returned[old], old, batches)
            old.rewind()
        self._schedule()

    def _inherit(self, partition: PartitionState, old: PartitionState, batches: list[FetchedBatch]) -> None:
        """Give a partition the batches of its previous assignment, if they continue the log that the group has read."""
        offset = partition.fetch_offset
        if offset is None or not batches or offset < batches[0].start:
            return
        if partition.last_epoch == old.trail.before(offset):
            partition.markers, partition.high_watermark = old.markers, old.high_watermark
            for each in batches:
                if each.batch.next_offset > offset:
                    self.read_ahead.add(each._replace(partition=partition, generation=partition.generation))
                    partition.fetched(each.batch)

    def remove(self, keys: Iterable[TopicPartition]) -> None:
        """Stop fetching these partitions. Those that a revocation has held back keep their batches for REVOKED_S."""
        gone = [partition for key in keys if (partition := self.partitions.pop(key, None)) is not None]
        until_s = self._cluster.clock.monotonic() + REVOKED_S
        self._revoked |= {each.target: (each, until_s) for each in gone if each.held and each.buffered_bytes}
        self._drop([each for each in gone if each.target not in self._revoked])
        self._removed |= {each.target.topic_id: each for each in gone if each.muted_until_s != math.inf}
        self._schedule()

    def _drop(self, partitions: Collection[PartitionState]) -> None:
        if partitions:
            self.read_ahead.remove(partitions)
        for partition in partitions:
            partition.rewind()

    def _expire_revoked(self, now_s: float) -> None:
        expired = [target for target, (_, until_s) in self._revoked.items() if until_s <= now_s]
        self._drop([self._revoked.pop(target)[0] for target in expired])

    def end(self, error: OttlaError) -> None:
        """Make every current and future read of records raise this error."""
        self._ended = advise_grants(error, self.needs)
        self.read_ahead.changed.set()

    def shut(self) -> None:
        """Mark the fetcher as closed, and discard all buffered records, including the rest of the current batch."""
        self.closed = True
        if self._timer is not None:
            self._timer.cancel()
        for partition in self.partitions.values():
            partition.end_batch()
        self.read_ahead.clear()

    async def close(self) -> None:
        self.shut()
        await self.first_start.stop()
        await self._jobs.close()
        self.read_ahead.clear()

    # --- for the consumer --------------------------------------------------------------------------------------------

    async def next(self, timeout_s: float | None) -> FetchedBatch | None:
        """Return the next batch, or None after ``timeout_s``.

        If a partition has failed, every call raises its error until the consumer seeks or regains access.
        """
        self._cluster.check_loop()
        if self._has_gone_back:  # a loop that retries one record for ever must not stop heartbeats
            self._has_gone_back = False
            await asyncio.sleep(0)
        if (fetched := self._pop()) is not None:  # a timer costs as much as decoding a batch
            return fetched
        try:
            async with asyncio.timeout(timeout_s):
                while (fetched := self._pop()) is None:
                    await self.read_ahead.wait()
                return fetched
        except TimeoutError:
            return None

    async def next_expected(self) -> FetchedBatch:
        """Return a batch that is known to exist. Raises OttlaError if nothing arrives for ``request_timeout_s``."""
        timeout_s = self._options.request_timeout_s
        while (fetched := await self.next(timeout_s)) is None:
            if asyncio.get_running_loop().time() - self._cluster.moved_at_s("fetch") >= timeout_s:
                raise self.stalled()
        return fetched

    def _pop(self) -> FetchedBatch | None:
        if self.closed:
            raise consumer_closed()
        self.check()
        if self._denied:
            self._retry_denied()
        before_bytes = self.read_ahead.buffered_bytes
        item = self.read_ahead.pop()
        if isinstance(item, FetchFailure):
            raise self._reported(item.partition, item.error)
        if item is not None or self.read_ahead.buffered_bytes < before_bytes:
            self._schedule()
        if item is not None:
            return item
        for partition in self.partitions.values():
            if partition.failure is None or partition.is_suspended:
                continue
            if not self.read_ahead.is_deferred(partition.key):
                raise self._reported(partition, partition.failure)
        return None

    def _reported(self, partition: PartitionState, error: OttlaError) -> OttlaError:
        """Prepare a partition's error to be raised, and return it with a hint about any missing permissions.

        After a refused permission the next read retries the topic's partitions, and after a refused login all of them.
        """
        if isinstance(error, _ACCESS_ERRORS):
            self._denied = [
                other
                for other in self.partitions.values()
                if other.topic == partition.topic or isinstance(error, AuthenticationFailed)
            ]
        return advise_grants(error, self.needs or to_consume([partition.topic]))

    def _retry_denied(self) -> None:
        denied, self._denied = self._denied, []
        for partition in denied:
            if isinstance(partition.failure, _ACCESS_ERRORS):
                partition.rewind()  # this drops its buffered error
                partition.failure = None
                self._mute(partition, None)
        self._schedule()

    def more_of(self, partition: PartitionState, overtakes: int = 0) -> FetchedBatch | None:
        """Remove and return the next buffered batch of ``partition`` without waiting. See ``FetchBuffer.pop_of``."""
        fetched = self.read_ahead.pop_of(partition, overtakes)
        if fetched is not None:
            self._schedule()
        return fetched

    @property
    def has_full_delivery(self) -> bool:
        """Whether the current read has taken ``partition_bytes``. Taken batches free space, so they need a limit."""
        return self.read_ahead.taken_bytes >= self._options.partition_bytes

    def deadline(self, at_least_s: float) -> Deadline:
        """Return the deadline of a lookup that begins now."""
        return Deadline(self._cluster, max(at_least_s, self._options.request_timeout_s))

    def check(self) -> None:
        if self._ended is not None:
            self.has_reported = True
            raise self._ended

    async def wait_for_positions(self, timeout_s: float) -> None:
        """Wait until every partition has a position. Raises OttlaError if a partition fails or the time runs out."""
        if self._denied:
            self._retry_denied()
        try:
            async with asyncio.timeout(timeout_s):
                while any(partition.position is None for partition in self.partitions.values()):
                    if self.closed:
                        raise consumer_closed()
                    for partition in self.partitions.values():
                        if partition.failure is not None:
                            raise self._reported(partition, partition.failure)
                    await self.read_ahead.wait()
        except TimeoutError:
            raise self.stalled() from None

    def stalled(self) -> OttlaError:
        if self._exchange.last_problem is not None:
            return self._exchange.last_problem
        topics = ", ".join(sorted({key.topic for key in self.partitions}))
        return OttlaError(f"nothing arrived of {topics}.", code="OTTLA-REQUEST-TIMED-OUT", retriable=True)

    def seek(self, partition: PartitionState, offset: Offset) -> None:
        """Continue at ``offset``, and clear the partition's error."""
        self.read_ahead.remove((partition,))
        partition.jump(offset)
        self._schedule()

    def go_to(self, offsets: Mapping[PartitionState, Offset]) -> None:
        """Do what ``seek`` does, but without a fetch where the buffer has the offset. Other partitions come first."""
        missing = self._requeue(offsets, is_last=True)
        for partition, offset in offsets.items():
            if partition in missing:
                partition.jump(offset)
            else:
                partition.continue_at(offset)
                self._has_gone_back = True

    def cut(self, partition: PartitionState, offset: Offset) -> None:
        """Continue at ``offset`` after the batch being read, which was cut off there."""
        if self._requeue({partition: offset}, is_last=False):
            partition.fetch_again(offset)

    def _requeue(self, offsets: Mapping[PartitionState, Offset], *, is_last: bool) -> Collection[PartitionState]:
        """Continue at these offsets with buffered batches. Returns the partitions that must be fetched instead."""
        if not offsets:
            return ()
        self._schedule()
        return self.read_ahead.requeue(offsets, is_last=is_last)

    def fetch_until(self, ends: Mapping[int, int]) -> None:
        """Fetch no batches at or beyond these offsets, by partition number. Other partitions have no limit."""
        for partition in self.partitions.values():
            end = ends.get(partition.number)
            partition.fetch_until = None if end is None else Offset(end)
        self._schedule()

    def pause(self, partitions: Collection[PartitionState], *, held_back: bool = False) -> None:
        """Stop fetching and returning the batches of these partitions.

        ``held_back`` means that the SDK itself pauses them, independently of the user's ``pause`` and ``resume``.
        """
        active = [partition for partition in partitions if not partition.is_suspended]
        for partition in partitions:
            partition.end_batch()
            if held_back:
                partition.held = True
            else:
                partition.paused = True
        for partition in self._requeue({each: each.position or Offset(0) for each in active}, is_last=False):
            partition.rewind()
        self._drop([partition for partition in partitions if partition.failure is not None])

    def resume(self, partitions: Collection[PartitionState], *, held_back: bool = False) -> None:
        """Undo ``pause`` with the same ``held_back``."""
        for partition in partitions:
            if partition.is_suspended and partition.buffered_bytes:
                partition.is_end_stale = True
            if held_back:
                partition.held = False
            else:
                partition.paused = False
        self.read_ahead.resume(partition for partition in partitions if not partition.is_suspended)
        self._schedule()

    def fail(self, partition: PartitionState, error: OttlaError) -> None:
        """Stop fetching a partition, drop its buffered batches, and make the consumer's reads raise ``error``."""
        self._drop((partition,))
        partition.failure = error
        self.read_ahead.add_failure(partition)

    # --- a new primary -----------------------------------------------------------------------------------------------

    def site_changed(self, move: Move | None) -> None:
        if move is not None and not self.closed:
            if not move.is_lossless:
                self.withdraw(self.partitions)
            self._expire_revoked(math.inf)
            self._removed.clear()
            self._follow(move, list(self.partitions.values()))
            self._schedule()

    def _follow(self, move: Move, partitions: list[PartitionState]) -> None:
        self.growing = {topic: move.topic_id(topic_id) for topic, topic_id in self.growing.items()}
        self.read_ahead.remove(partitions)
        for partition in partitions:
            partition.rewind()
            partition.forget_epochs()
            partition.back_to_leader(0.0)
            if partition.target.topic_id in move.topics:
                partition.muted_until_s, partition.failures = 0.0, 0
                if not move.is_lossless:
                    self._return_to_fork(move, partition)
                partition.target = move.target(partition.target)

    def _return_to_fork(self, move: Move, partition: PartitionState) -> None:
        """Move a position back to where the successor's own records begin, so that none of them is skipped."""
        key, position = partition.key, partition.position or 0
        partition.high_watermark, partition.markers = None, range(0)
        needed = max(position, partition.fetch_until or 0)
        if (valid := move.position(partition.target, needed)) == needed:
            return
        if valid is None:
            message = f"{key}: the consumer has missed several terms, so a failover may have replaced what it has read."
            self.fail(partition, LogTruncated(message, 0))
        elif partition.fetch_until is not None:
            message = f"{key}: a failover has lost the offsets {valid} to {needed - 1}, which this read includes."
            self.fail(partition, LogTruncated(message, min(position, valid)))
        else:
            message = "%s: a failover has lost the offsets %d to %d, which this consumer has read. It goes back."
            log.warning(message, key, valid, position - 1)
            self.rewound_offsets += position - valid
            partition.lost_position = position
            self.forget([key])
            partition.jump(Offset(valid))

    # --- scheduling --------------------------------------------------------------------------------------------------

    def _schedule(self) -> None:
        if not self._scheduled and not self.closed:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._step)

    def _step(self) -> None:
        self._scheduled = False
        if self.closed:
            return
        try:
            now_s = self._cluster.clock.monotonic()
            by_source: dict[FetchTarget, list[PartitionState]] = {}
            wants_lookup = leaderless = False
            partition_bytes = self._exchange.partition_bytes
            for index, partition in enumerate(self.partitions.values()):
                if not self._is_fetchable(partition, now_s):
                    continue
                if partition.lookup is not None:
                    wants_lookup = True
                    continue
                leader = self._cluster.leader(*partition.target)
                if leader is None or leader.broker not in self._cluster.brokers:
                    leaderless = True
                elif partition.buffered_bytes < (1 if partition.window else partition_bytes):
                    source = self._source(partition, leader.broker, index // SHARD_PARTITIONS, now_s)
                    by_source.setdefault(source, []).append(partition)
            if wants_lookup:
                self._jobs.start_once("lookup", self._reset_positions)
            if leaderless or now_s - self._refreshed_s > METADATA_AGE_S:
                self._jobs.start_once("refresh", self._refresh)
            for source in sorted(by_source, key=lambda target: self._last_request.get(target, 0)):
                self._begin_fetch(source, by_source[source])
            if now_s - self._ends_s > ENDS_AGE_S:
                self._ends_s = now_s
                self._expire_revoked(now_s)
                self._jobs.start_once("ends", self._learn_ends)
            self._set_timer(now_s)
        except Exception:  # a bug, which the event loop logs
            asyncio.get_running_loop().call_later(LONGEST_S, self._schedule)
            raise

    def _source(self, partition: PartitionState, leader: BrokerId, shard: int, now_s: float) -> FetchTarget:
        """Choose the broker to fetch from: the preferred read replica (KIP-392) while it is valid, else the leader."""
        follower = partition.replica
        if follower is not None and (now_s >= partition.replica_until_s or follower == leader):
            partition.replica = follower = None
        if follower is not None and follower in self._cluster.brokers:
            if not self._cluster.may_read_from(follower, partition.target):
                partition.replica_until_s = min(partition.replica_until_s, now_s + DOUBTED_REPLICA_S)
            return FetchTarget(follower, self._rack, shard)
        return FetchTarget(leader, self._rack if now_s >= partition.replica_banned_until_s else "", shard)

    @staticmethod
    def _is_fetchable(partition: PartitionState, now_s: float) -> bool:
        idle = partition.paused or partition.held or partition.fetching or partition.failure is not None
        return not idle and not partition.is_fetched and partition.muted_until_s <= now_s

    def _set_timer(self, now_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        times = [self._refreshed_s + METADATA_AGE_S + 0.1, self._ends_s + ENDS_AGE_S + 0.1]
        times += [p.muted_until_s for p in self.partitions.values() if p.muted_until_s > now_s]
        self._timer = asyncio.get_running_loop().call_later(max(0.001, min(times) - now_s), self._step)

    # --- metadata and offsets ----------------------------------------------------------------------------------------

    async def _refresh(self) -> None:
        await self._try_refresh()
        await asyncio.sleep(backoff_s(2, self._cluster.rng))

    async def _try_refresh(self) -> None:
        removed = list(self._removed.values())
        topics = {*self.growing, *(key.topic for key in self.partitions), *(each.topic for each in removed)}
        try:
            await self._cluster.refresh(topics)
        except OttlaError as error:
            self._exchange.last_problem = error
            if isinstance(error, AuthenticationFailed | ClusterReplaced):
                for partition in self.partitions.values():
                    self.fail(partition, error)
            return
        finally:
            self._refreshed_s = self._cluster.clock.monotonic()
        self._notice_deletions(self.partitions.values())
        for partition in removed:
            if self._removed.pop(partition.target.topic_id, None) is not None:
                self._check_removed(partition)
        self._grow()

    def _check_removed(self, partition: PartitionState) -> None:
        """Report if the topic of a revoked partition was deleted. If no topic is left, the next read raises that."""
        topic = partition.topic
        if self._cluster.deleted_topic(partition.target.topic_id) is None:
            return
        if self._cluster.known_topic(topic) is not None or self.continues_without(topic):
            log.warning("The topic %s was deleted, so the consumer no longer has its partitions.", topic)
        elif partition.failure is None:
            self.fail(partition, topic_deleted(topic))

    def _notice_deletions(self, partitions: Iterable[PartitionState]) -> None:
        by_topic: dict[str, list[PartitionState]] = {}
        for partition in partitions:
            by_topic.setdefault(partition.topic, []).append(partition)
        for topic, of_topic in by_topic.items():
            self._notice_deletion(topic, of_topic)

    def _notice_deletion(self, topic: str, partitions: Iterable[PartitionState]) -> None:
        metadata = self._cluster.known_topic(topic)
        topic_id = None if metadata is None else metadata.topic_id
        gone = [
            partition
            for partition in partitions
            if partition.target.topic_id != topic_id
            and partition.failure is None
            and partition.muted_until_s != math.inf
        ]
        for partition in gone:
            self._removed.pop(partition.target.topic_id, None)
        if gone and self.continues_without(topic):
            log.warning("The topic %s was deleted. The consumer goes on with the others.", topic)
            for partition in gone:
                partition.muted_until_s = math.inf
            return
        for partition in gone:
            self.fail(partition, topic_deleted(topic))

    def _grow(self) -> None:
        for topic, topic_id in self.growing.items():
            metadata = self._cluster.known_topic(topic)
            if metadata is None or metadata.topic_id != topic_id:
                continue
            for state in metadata.partitions:
                key = TopicPartition(topic, state.partition)
                if key not in self.partitions:  # read new partitions from their beginning
                    self.partitions[key] = PartitionState(topic, topic_id, state.partition, EARLIEST)

    async def _learn_ends(self) -> None:
        await learn_ends(self._cluster, self.partitions.values(), self._options.committed)

    async def _reset_positions(self) -> None:
        wanted: dict[str, list[tuple[PartitionState, int]]] = {}
        for partition in self.partitions.values():
            if partition.lookup is not None and partition.failure is None:
                # A seek during the request raises the generation, and the response must not undo that seek.
                wanted.setdefault(partition.lookup, []).append((partition, partition.generation))
        for position, partitions in wanted.items():
            targets = (partition.target for partition, _ in partitions)
            responses = await list_offsets_of(
                self._cluster, targets, position, timeout_s=LOOKUP_TIMEOUT_S, committed=self._options.committed
            )
            for partition, generation in partitions:
                if partition.generation == generation:
                    self._reset_position(partition, responses[partition.target])
            deleted = {target.topic_id for target in responses if self._cluster.deleted_topic(target.topic_id)}
            if deleted:
                self._notice_deletions(each for each in self.partitions.values() if each.target.topic_id in deleted)
        self.read_ahead.changed.set()

    def _reset_position(self, partition: PartitionState, response: OffsetResult | OttlaError) -> None:
        if isinstance(response, OffsetResult):
            partition.looked_up(response.offset)
            return
        self._exchange.last_problem = response
        if response.retriable:
            self._mute(partition, None)
        elif self._cluster.deleted_topic(partition.target.topic_id) is None:
            self.fail(partition, response)

    def _mute(self, partition: PartitionState, pause_s: float | None) -> None:
        if pause_s is None:
            pause_s = backoff_s(partition.failures, self._cluster.rng)
            partition.failures += 1
        partition.muted_until_s = self._cluster.clock.monotonic() + pause_s

    # --- fetching ----------------------------------------------------------------------------------------------------

    def _begin_fetch(self, source: FetchTarget, partitions: list[PartitionState]) -> None:
        options = self._options
        free_bytes = options.prefetch_bytes - self.read_ahead.buffered_bytes - self._requested_bytes
        if free_bytes <= 0 and self.takes_turns:  # a partition without a batch would get no turn
            partitions = [it for it in partitions if not it.buffered_bytes and not self.read_ahead.is_deferred(it.key)]
            self._narrow(partitions)
            free_bytes += options.prefetch_bytes // 2
        # A long poll must leave buffer space for the other brokers and shards.
        shards = math.ceil(len(self.partitions) / SHARD_PARTITIONS)
        share = max(1, options.prefetch_bytes // max(1, shards * len(self._cluster.brokers)))
        max_bytes = min(options.fetch_bytes, len(partitions) * self._exchange.partition_bytes, share, free_bytes)
        if max_bytes <= 0:
            return
        if self.read_ahead.paused_bytes > options.prefetch_bytes:
            self._evict_paused()
        self._requests = self._last_request[source] = self._requests + 1
        partitions.sort(key=_FETCH_ORDER)
        for partition in partitions:
            partition.fetching = True
        self._requested_bytes += max_bytes
        requested = [(partition, partition.generation) for partition in partitions]
        self._jobs.start(f"fetch-{source.broker}", self._fetch(source, requested, max_bytes))

    def _evict_paused(self) -> None:
        self._expire_revoked(math.inf)
        if self.read_ahead.paused_bytes > self._options.prefetch_bytes:
            self._narrow(self.partitions.values())
        for partition in self.read_ahead.paused_with_several():
            if self.read_ahead.paused_bytes <= self._options.prefetch_bytes:
                return
            self._drop((partition,))

    def _narrow(self, partitions: Iterable[PartitionState]) -> None:
        share = max(1, self._options.prefetch_bytes // (2 * len(self.partitions)))
        for partition in partitions:
            partition.window = min(share, self._exchange.partition_bytes)

    async def _fetch(self, source: FetchTarget, requested: list[tuple[PartitionState, int]], max_bytes: int) -> None:
        try:
            response = await self._exchange.send(source, requested, max_bytes)
            problem = self._exchange.accept(source, requested, response)
        except (ConnectionLost, BadFrame) as error:
            problem = error if isinstance(error, OttlaError) else ConnectionLost(str(error))
            self._exchange.lost(source, requested)
        finally:
            self._requested_bytes -= max_bytes
            for partition, generation in requested:
                # In a later generation, the flag belongs to a later fetch.
                if partition.generation == generation:
                    partition.fetching = partition.is_end_stale = False
        if problem is not None:
            self._exchange.last_problem = problem
            self._jobs.start_once("refresh", self._refresh)
