"""Starts and stops a group consumer's partitions during rebalances, and commits its finished records."""

import asyncio
import inspect
import logging
from collections.abc import Callable, Iterable
from contextvars import ContextVar

from ottla.common.messages import some_of
from ottla.common.tasks import TaskSet, wait_at_most
from ottla.log.model import Offset, TopicId, TopicPartition
from ottla.protocol.committed_offsets import FetchedOffset, TransactionOf
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.offsets import EARLIEST

from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.metadata import Cluster
from ..cluster.moves import Move, Moved
from ..cluster.tasks import CallbackFailed
from ..consume.fetcher import Fetcher
from ..consume.options import PartitionState, consumer_closed
from ..consume.start_offsets import StartOffsets
from ..consume.unfinished_records import UnfinishedRecords, handled_delivery
from ..errors import CommitUnknown, ConfigError, OttlaError
from .commits import CommitFailed, Commits, MemberIdentity, NoCommits, OffsetAndMetadata, commit_in_transaction
from .following import FollowingMembership, MakeMembership as MakeMembership
from .membership import Membership, PartitionNames
from .missed_records import warn_of_deleted_records
from .options import GroupOptions, OnPartitions
from .parked import ParkedPartitions

log = logging.getLogger("ottla.client")

# --- records consumed in a transaction --------------------------------------------------------------------------------
# They are committed together with the transaction, or returned again.


class Consumed:
    """A group consumer's participation in an open transaction. ``fail`` makes the transaction abort-only.

    Exactly one of ``keep``, ``rewind`` and ``lose_track`` ends it.
    """

    def __init__(
        self, parts: "GroupPartitions", coordinator: GroupCoordinatorClient, fail: Callable[[Exception], object]
    ) -> None:
        self.fail = fail
        self._assigned = parts
        self._coordinator = coordinator
        self.up_to: dict[TopicPartition, int] = {}  # see ``Transaction.consumed_up_to``
        self._offsets: dict[TopicPartition, OffsetAndMetadata] = {}
        self._over = asyncio.Event()

    def record_offsets(self) -> bool:
        """Collect the consumer's positions, capped by ``up_to``, for ``commit``. Returns whether any has changed.

        Raises OTTLA-CLOSED if the consumer is closed.
        """
        parts = self._assigned
        if parts.fetcher.closed:
            raise consumer_closed()
        positions = parts.unfinished.positions(parts.fetcher.partitions.values())
        for key, partition in parts.fetcher.partitions.items():
            offset = positions[key]
            if offset is None:
                continue
            offset = min(offset, self.up_to.get(key, offset))
            has_moved = parts.commits.stored.get(key) != offset
            if parts.commits.to_commit is not None:
                if (chosen := parts.commits.to_commit(*key, offset, has_moved)) is not None:
                    self._offsets[key] = OffsetAndMetadata.at(partition, *chosen)
            elif has_moved and not partition.hides_missed_tombstones(offset):
                self._offsets[key] = OffsetAndMetadata.at(partition, offset)
        return bool(self._offsets)

    async def commit(self, transaction: TransactionOf, *, timeout_s: float) -> None:
        """Commit the offsets that ``record_offsets`` has collected, as part of the transaction. Raises OttlaError."""
        await commit_in_transaction(self._coordinator, transaction, self._offsets, self._member, timeout_s=timeout_s)

    def _member(self) -> MemberIdentity:
        member = self._assigned.membership.identity()
        if member.epoch is None:
            raise CommitFailed("this consumer is currently not in the group.", hint="It is joining again.")
        return member

    def keep(self, latency_s: float) -> None:
        """After the transaction has committed, mark its offsets as stored and its records as finished."""
        parts = self._assigned
        for key, position in self._offsets.items():
            if (partition := parts.fetcher.partitions.get(key)) is not None:
                parts.commits.stored[key] = position.offset
                parts.commits.transacted[key] = position.offset, position.metadata
                partition.restart_at = Offset(position.offset)
        if self._offsets:
            parts.commits.count += 1
            parts.commits.latencies_s.append(latency_s)
        parts.unfinished.acknowledge()
        parts.unfinished.release_polled()
        self._end()

    def rewind(self) -> None:
        """Seek back so that the consumer returns the records of the aborted transaction again."""
        parts = self._assigned
        parts.rewound_from = {}
        positions = parts.unfinished.positions(parts.fetcher.partitions.values())
        for key, partition in parts.fetcher.partitions.items():
            offset = partition.restart_at
            if offset is not None and positions[key] != offset:
                parts.rewound_from[key] = positions[key]
                parts.fetcher.go_to({partition: offset})
        if parts.rewound_from or parts.unfinished.has_lost_records():
            parts.unfinished.forget(parts.rewound_from)
            parts.unfinished.note_abort()  # see ``GroupPartitions.take_part``
        self._end()

    def lose_track(self, reason: BaseException) -> None:
        """Stop the consumer with CommitUnknown, because nobody knows whether the transaction committed its offsets."""
        ended = CommitUnknown(
            "the transaction of the last records is either committed or aborted.",
            hint="Make a new consumer, which begins after the last commit.",
        )
        ended.__cause__ = reason
        self._assigned.end(ended)
        self._end()

    def _end(self) -> None:
        self._assigned.consumed = None
        self._assigned.unfinished.in_transaction = False
        self._over.set()

    async def until_over(self, timeout_s: float) -> None:
        """Wait for the transaction to end before a revocation. After ``timeout_s``, make it abort-only."""
        await wait_at_most(timeout_s, self._over.wait())
        if not self._over.is_set():
            self.fail(CommitFailed("the group took partitions back before the transaction ended."))


# --- partitions -------------------------------------------------------------------------------------------------------

LATE_S = 2.0
"""Committed offsets whose fetch takes longer than this are fetched again. The process may have been suspended until
its session ended, and other members may own the partitions."""
FIRST_COMMIT_S = 60.0
"""A program that uses ``poll`` is expected to have committed after this time."""
LEFT_MARGIN = 0.9
"""The part of the rebalance timeout that a revocation may spend waiting for the handler."""

in_callback: ContextVar[bool] = ContextVar("in_callback", default=False)
"""Whether the current code runs in a rebalance callback. The handler's current record is not finished then."""


class GroupPartitions:
    """The partitions assigned to one group consumer. It is the RebalanceListener of the consumer's membership.

    ``start`` has the initial position of partitions without a committed offset.
    """

    def __init__(
        self,
        cluster: Cluster,
        group: str | None,
        start: StartOffsets,
        group_options: GroupOptions,
        join: MakeMembership,
        fetcher: Fetcher,
        unfinished: UnfinishedRecords,
    ) -> None:
        self._cluster = cluster
        self._start = start
        self._options = group_options
        self.fetcher = fetcher
        self.tasks = TaskSet()  # the consumer stops them when it closes
        self.unfinished = unfinished
        unfinished.on_idle = self._resume_after_slow_handler
        self._coordinator = coordinator = GroupCoordinatorClient(cluster, group or "")
        self.membership: Membership = (
            join(coordinator, self) if group is None else FollowingMembership(coordinator, join, self)
        )
        self._in_group = group is not None
        self.commits = (Commits if self._in_group else NoCommits)(
            coordinator,
            self.membership.identity,
            lambda: self.membership.owned,
            self.membership.heartbeat_soon,
            lambda key: cluster.known_topic(key.topic) is None and fetcher.continues_without(key.topic),
        )
        self.parked = ParkedPartitions(cluster.clock, self.commits)
        self._is_transactional = False
        self.auto_commit = group_options.auto_commit
        self.knows_to_commit = False  # whether the application has committed, or was told to
        self.consumed: Consumed | None = None  # set exactly while the consumer takes part in a transaction
        self.rewound_from: dict[TopicPartition, int | None] = {}  # the positions before the last abort
        self.last_commit_error: OttlaError | None = None
        self.failure: CallbackFailed | None = None
        self._slow = False  # whether the handler exceeds max_poll_interval_s, so that all partitions are held back
        self._lost_ids: dict[TopicPartition, TopicId] = {}  # of the partitions that were lost last
        self._in_transit: set[TopicPartition] = set()  # being assigned or revoked, and held back until that is done

    def find_coordinator_ahead(self) -> None:
        if self._in_group:
            self.tasks.begin(self._coordinator.find_ahead())

    # --- the handler -------------------------------------------------------------------------------------------------

    def _resume_after_slow_handler(self) -> None:
        if self._slow:
            self._slow = False
            self.fetcher.resume(self._stable_partitions(), held_back=True)

    def _check_handler(self) -> None:
        """Pause all partitions if the handler exceeds ``max_poll_interval_s``."""
        if not self._slow and self.unfinished.in_flight_s() > self._options.max_poll_interval_s:
            self._slow = True
            self.fetcher.pause(self._stable_partitions(), held_back=True)

    def _stable_partitions(self) -> list[PartitionState]:
        """Return the partitions that no rebalance has paused. Only these may be resumed after a slow handler."""
        return [partition for key, partition in self.fetcher.partitions.items() if key not in self._in_transit]

    # --- commits -----------------------------------------------------------------------------------------------------

    def finished(
        self, keys: Iterable[TopicPartition], *, is_last: bool = False
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the offsets to commit for these partitions' finished records. Unchanged offsets are omitted.

        The last commit also passes the markers that follow.
        """
        offsets: dict[TopicPartition, OffsetAndMetadata] = {}
        unfinished = self.unfinished.offsets() | self.unfinished.polled
        for key in sorted(keys):
            partition = self.fetcher.partitions.get(key)
            if partition is None or partition.position is None:
                continue
            offset = unfinished.get(key, partition.position)
            if is_last:
                offset = partition.past_markers(offset)
            if self.commits.stored.get(key) != offset and not partition.hides_missed_tombstones(offset):
                offsets[key] = OffsetAndMetadata.at(partition, offset)
        return offsets

    async def commit_forever(self) -> None:
        """Commit periodically in the background. If this fails because of a bug, reading ends with the error."""
        try:
            await self._commit_forever()
        except Exception as error:
            ended = OttlaError(f"automatic commits failed with {type(error).__name__}: {error}")
            ended.__cause__ = error
            self.end(ended)

    async def _commit_forever(self) -> None:
        options, until_s = self._options, self._cluster.clock.monotonic() + FIRST_COMMIT_S
        while True:
            await asyncio.sleep(options.commit_interval_s)
            self._check_handler()
            if self._cluster.clock.monotonic() > until_s:
                self.explain_polling()
            if self.auto_commit:
                await self.try_commit(self.finished(self.fetcher.partitions), options.commit_timeout_s)

    def explain_polling(self) -> None:
        """Tell a program that polls but has never committed, once, that its group makes no progress."""
        if self.auto_commit and self.unfinished.polled and not self.knows_to_commit:
            self.knows_to_commit = True
            log.warning(
                "The group %s has not committed the records of poll(), and will read them again. Call commit() after "
                "their work, or use run().",
                self._coordinator.group,
            )

    async def try_commit(self, offsets: dict[TopicPartition, OffsetAndMetadata], timeout_s: float) -> None:
        """Commit, and store an OttlaError in ``last_commit_error`` instead of raising it.

        The next commit covers the same records. If there is none, the next owner reads them again.
        """
        try:
            await self.commits.commit(offsets, timeout_s=timeout_s)
        except OttlaError as error:
            self.last_commit_error = error
        else:
            self.last_commit_error = None

    def take_part(self, fail: Callable[[Exception], object]) -> Consumed:
        """Enlist the consumer in a transaction, and turn automatic commits off for good. Raises OttlaError.

        ``fail`` is the callback that makes the transaction abort-only.
        """
        if self.fetcher.closed:
            raise consumer_closed()
        if self.consumed is not None:
            raise OttlaError("the consumer is part of another open transaction.", code="OTTLA-TXN-BUSY")
        if self.unfinished.concurrency > 1:
            raise ConfigError(
                "a transaction commits the positions of all partitions, which other handlers of run() still work on.",
                hint="Leave concurrency out, or commit one partition with Transaction.commit_offsets.",
            )
        if self.unfinished.has_aborted_records() and not self._has_caught_up():
            raise OttlaError(
                "the last transaction was aborted, so the consumer will return its records again.",
                code="OTTLA-READ-AGAIN",
                hint="Continue with its next records; do not repeat the transaction with the old ones.",
            )
        if self.auto_commit:
            self.auto_commit = False
            for key, partition in self.fetcher.partitions.items():
                stored = self.commits.stored.get(key)
                partition.restart_at = partition.restart_at if stored is None else Offset(stored)
        self.consumed = Consumed(self, self._coordinator, fail)
        self.unfinished.in_transaction = self._is_transactional = True
        if self._coordinator.is_stale and self.fetcher.partitions:
            fail(Moved())
        if self.unfinished.has_lost_records():  # their offsets cannot be committed, so the new owner reads them again
            fail(CommitFailed("the group has given partitions to others before the transaction began."))
        return self.consumed

    def _has_caught_up(self) -> bool:
        """Whether every partition that the last abort rewound has reached its former position again.

        If that happens without a record being returned, the range held only markers and aborted records.
        """
        for key, before in self.rewound_from.items():
            partition = self.fetcher.partitions.get(key)
            if partition is None or partition.position is None or before is None or partition.position < before:
                return False
        return not self.unfinished.has_lost_records()

    # --- calls of the membership -------------------------------------------------------------------------------------

    async def assign(self, keys: PartitionNames) -> PartitionNames:
        """Start these partitions at their committed offsets. Returns those that were started."""
        if not keys:
            return keys
        committed = await self._committed(keys)
        if committed is None or self._coordinator.is_stale:
            return frozenset()
        begun: list[PartitionState] = []
        for key in sorted(keys):
            topic = self._cluster.known_topic(key.topic)
            if topic is None or topic.topic_id is None:
                continue
            partition = self._start.state_of(key.topic, topic.topic_id, key.partition, in_group=self._in_group)
            commit = committed.get(key)
            # An offset with another topic id belongs to a deleted topic of the same name.
            if commit is not None and commit.offset is not None and commit.topic_id in (None, topic.topic_id):
                partition.begin_at(commit.offset, commit.leader_epoch)  # even if the log no longer reaches it
                partition.tombstones.resume(commit.offset, commit.committed_ms)
                self.commits.transacted[key] = commit.offset, commit.metadata
                if commit.expired is None:  # otherwise the next commit must make it active again
                    self.commits.stored[key] = commit.offset
            # No record is fetched before ``on_assigned`` has returned, since the callback may seek.
            partition.held = True
            begun.append(partition)
        repeated = {each.key: again for each in begun if (again := self.parked.resume(each)) is not None}
        self._warn_of_expiry(begun, committed)
        self._check_new_partitions(begun, committed)
        self._start.apply_earliest(begun)
        started = frozenset(partition.key for partition in begun)
        self._in_transit |= started
        self.fetcher.add(begun)
        await self.run_callback(self._options.on_assigned, started)
        self._in_transit -= started
        if not self._coordinator.is_stale:
            self.fetcher.resume(begun, held_back=True)
        if repeated:
            self.tasks.begin(self.try_commit(repeated, self._options.commit_timeout_s))
        return started

    def _warn_of_expiry(self, begun: list[PartitionState], committed: dict[TopicPartition, FetchedOffset]) -> None:
        """Report the offsets that have expired while the group did not read these partitions."""
        group = self._coordinator.group
        commits = [(partition, committed[partition.key]) for partition in begun if partition.key in committed]
        if lost := [
            f"{each.key} at {it.expired}" for each, it in commits if it.offset is None and it.expired is not None
        ]:
            log.warning(
                "The offsets of the group %s have expired after offsets.retention.minutes: %s. It begins there as its "
                "option start says, so it may repeat or skip records, and unread ones may have been deleted.",
                *(group, some_of(lost)),
            )
        returned = {it.topic for _, it in commits if it.expired is not None}
        absent = [each for each, it in commits if it.topic in returned and it.offset is None and it.expired is None]
        if skipping := [str(each.key) for each in absent if each.position]:
            message = "The group %s has no offset in %s, so its option start skips the records that came meanwhile."
            log.warning(message, group, some_of(skipping))

    def _check_new_partitions(
        self, begun: list[PartitionState], committed: dict[TopicPartition, FetchedOffset]
    ) -> None:
        """Report deleted records in partitions that the group has never read, such as added ones, of its old topics."""
        topics = {it.topic for it in committed.values() if it.offset is not None}
        if unread := [each for each in begun if each.topic in topics and each.lookup == EARLIEST]:
            self.tasks.begin(warn_of_deleted_records(self._cluster, self._coordinator.group, unread))

    async def _committed(self, keys: PartitionNames) -> dict[TopicPartition, FetchedOffset] | None:
        """Fetch the committed offsets. Returns None after a transient error or a late response (see LATE_S)."""
        committed: dict[TopicPartition, FetchedOffset] = {}
        for some in pieces(sorted(keys), PIECE):  # LATE_S is for each request, or a large assignment would never start
            requested_s = self._cluster.clock.monotonic()
            try:
                committed |= await self.commits.fetch(some, are_new=True)
            except OttlaError as error:
                if not error.retriable and error.code != "OTTLA-COMMIT-FAILED":
                    raise
                return None
            if self._cluster.clock.monotonic() - requested_s > LATE_S:
                return None
        return committed

    async def revoke(self, keys: PartitionNames) -> None:
        await self._finish(keys)
        await self.run_callback(self._options.on_revoked, keys)  # may commit, so unfinished records still count
        self._let_go(keys)

    def moved(self, move: Move) -> None:
        self.parked.moved(move)
        self._hold(frozenset(self.fetcher.partitions))
        if self.consumed is not None:
            self.consumed.fail(Moved())

    async def park(self) -> None:
        keys, options = frozenset(self.fetcher.partitions), self._options
        self.parked.begin()
        await self._finish(keys)
        if not (is_lost := self._coordinator.is_stale):
            await self.run_callback(options.on_revoked, keys)
        # A callback may discard what the application has not committed.
        is_unnoticed = options.on_revoked is None and options.on_lost is None and not self._is_transactional
        unfinished = self.unfinished.offsets() | (self.unfinished.polled if self.auto_commit else {})
        for key, partition in self.fetcher.partitions.items():
            self.parked.add(partition, keeps_position=(self.auto_commit or is_unnoticed) and key not in unfinished)
        if is_lost:
            await self.lose(keys)
        else:
            self._let_go(keys)

    def rejoined(self) -> None:
        self.parked.rejoined()

    async def give_up(self) -> None:
        keys = frozenset(self.fetcher.partitions)
        await self._finish(keys)
        self._let_go(keys)

    def _hold(self, keys: PartitionNames) -> None:
        self._in_transit |= keys
        self.unfinished.withdraw(keys)
        self.fetcher.pause([self.fetcher.partitions[key] for key in sorted(keys)], held_back=True)

    async def _finish(self, keys: PartitionNames) -> None:
        options = self._options
        self._hold(keys)
        clock = self._cluster.clock
        # Both waits share one deadline, which leaves a part of the rebalance timeout for the commit.
        until_s = clock.monotonic() + options.max_poll_interval_s * LEFT_MARGIN
        await self.unfinished.wait_until_finished(keys, until_s - clock.monotonic())
        if self.consumed is not None:
            await self.consumed.until_over(until_s - clock.monotonic())
        offsets = self.finished(keys) if self.auto_commit else {}
        await self.try_commit(offsets, options.commit_timeout_s)

    async def lose(self, keys: PartitionNames) -> None:
        if self.consumed is not None and keys:
            self.consumed.fail(CommitFailed("the group has given partitions to others before the transaction ended."))
        self._lost_ids = {key: it.target.topic_id for key, it in self.fetcher.partitions.items() if key in keys}
        self._let_go(keys)
        await self.run_callback(self._options.on_lost, keys)

    def check_topic_ids(self, offsets: dict[TopicPartition, OffsetAndMetadata]) -> None:
        """Raise CommitFailed if the application names offsets of a topic that has been recreated since."""
        for key, it in offsets.items():
            if self._lost_ids.get(key, it.topic_id) != it.topic_id and self._caller_has_lost(key):
                raise CommitFailed(
                    f"the topic {key.topic} was deleted and created again while its records were processed.",
                    hint="Continue with the next records, which are those of the new topic.",
                )

    def _caller_has_lost(self, key: TopicPartition) -> bool:
        """Whether the calling handler still works on records from before the partition was lost."""
        if self.unfinished.concurrency > 1:
            return (own := handled_delivery.get()) is not None and own.withdrawn.get(key) == 0
        return self.unfinished.has_lost_records() and not in_callback.get()

    def outlived(self, keys: PartitionNames) -> PartitionNames:

        def is_recreated(key: TopicPartition) -> bool:
            topic = self._cluster.known_topic(key.topic)
            assigned_id = self.fetcher.partitions[key].target.topic_id
            return topic is not None and topic.topic_id not in (None, assigned_id)

        return frozenset(filter(is_recreated, keys))

    def _let_go(self, keys: PartitionNames) -> None:
        self.unfinished.lose(keys)
        self.fetcher.remove(keys)
        self._in_transit -= keys
        self.commits.let_go(keys)

    def end(self, error: OttlaError) -> None:
        self.failure = error if isinstance(error, CallbackFailed) else None
        self.fetcher.end(error)

    async def run_final_callback(self) -> None:
        """Call ``on_revoked`` because the consumer closes, unless a callback has failed before."""
        if self.failure is None:
            await self.run_callback(self._options.on_revoked, frozenset(self.fetcher.partitions))

    def raise_unreported(self) -> None:
        """Raise the error of a failed callback, if no read has raised it yet."""
        if self.failure is not None and not self.fetcher.has_reported:
            self.fetcher.check()

    @staticmethod
    async def run_callback(callback: OnPartitions | None, keys: PartitionNames) -> None:
        if callback is None or not keys:
            return
        before = in_callback.set(True)
        try:
            response = callback(keys)
            if inspect.isawaitable(response):
                await response
        finally:
            in_callback.reset(before)
