"""Commits and fetches the offsets of a group member."""

import asyncio
import itertools
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from ottla.log.model import LeaderEpoch, TopicId, TopicPartition
from ottla.protocol.committed_offsets import (
    CommitPartition,
    FetchedOffset,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
    OffsetPartition,
    TransactionOf,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import PIECE, pieces

from ..cluster.backoff import backoff_s
from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.deadline import timed_out
from ..cluster.metadata import Cluster
from ..cluster.moves import Moved
from ..consume.options import PartitionState
from ..errors import OttlaError, TopicNotFound, error_for
from ..metrics import Latencies

ATTEMPT_MIN_S = 1.0
"""A commit that has spent its time waiting for earlier ones still gets an attempt."""
ATTEMPT_S = 5.0
SWITCH_S = 30.0
"""During a switch, a commit is retried for this much longer."""
OLD_EPOCH = frozenset({ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.REBALANCE_IN_PROGRESS})
"""Errors after which a commit can be retried, once the next heartbeat has brought the member's new epoch."""
_GONE = frozenset(
    {
        ErrorCode.UNKNOWN_MEMBER_ID,
        ErrorCode.FENCED_MEMBER_EPOCH,
        ErrorCode.FENCED_INSTANCE_ID,
        ErrorCode.ILLEGAL_GENERATION,
        ErrorCode.GROUP_ID_NOT_FOUND,
    }
)


class CommitFailed(OttlaError):
    """The commit was refused, because the group has rebalanced without this member.

    Other members resume its partitions at the last successful commit. Iteration goes on once the consumer has rejoined.
    """

    code = "OTTLA-COMMIT-FAILED"


class _PartitionsRefused(Exception):
    """The coordinator accepted a commit, but not for all of its partitions."""

    def __init__(self, error: OttlaError) -> None:
        self.error = error


class OffsetAndMetadata(NamedTuple):
    """A position to commit: the offset of the next record, the leader epoch of the last one, and the topic's id."""

    offset: int
    leader_epoch: LeaderEpoch | None = None
    topic_id: TopicId | None = None
    metadata: str = ""

    @classmethod
    def at(cls, partition: PartitionState, offset: int, metadata: str = "") -> "OffsetAndMetadata":
        """Build the commit for ``offset``, with the topic id and the leader epoch of the record before it."""
        return cls(offset, partition.trail.before(offset), partition.target.topic_id, metadata)


ToCommit = Callable[[str, int, int, bool], tuple[int, str] | None]
"""Gets a topic, a partition, its position, and whether that has moved. Returns an offset and its metadata, or None."""


class MemberIdentity(NamedTuple):
    """The member that commits. ``epoch`` is its member epoch or generation, or None while it is in no group."""

    member_id: str
    epoch: int | None
    instance_id: str | None = None
    names_itself_in_fetch: bool = True  # only members of the consumer protocol do
    is_joining: bool = False  # a classic member waits for a JoinGroup response, which brings the next generation
    has_just_joined: bool = False  # its assignment is that of its first heartbeat, which it sent a moment ago


class Commits:
    """Commits and fetches the offsets of one group member. Commits are sent one at a time, in order.

    Each attempt calls ``identity`` and ``owned`` again, so that a delayed commit never overwrites the next owner's.
    ``on_stale`` is called if the coordinator knows a newer epoch of the member, or does not know the member.
    """

    def __init__(
        self,
        coordinator: GroupCoordinatorClient,
        identity: Callable[[], MemberIdentity],
        owned: Callable[[], Collection[TopicPartition]],
        on_stale: Callable[[], None],
        is_deleted: Callable[[TopicPartition], bool] = lambda key: False,
    ) -> None:
        self._is_deleted = is_deleted  # commits for a deleted topic are not retried: a revocation may wait for them
        self._coordinator = coordinator
        self._cluster = coordinator.cluster
        self._identity = identity
        self._owned = owned
        self._on_stale = on_stale
        self._turn = asyncio.Lock()  # keeps commits in the order of the calls
        self._tenures: dict[TopicPartition, object] = {}  # a token that is dropped when the partition is released
        self.stored: dict[TopicPartition, int] = {}
        self.requested: dict[TopicPartition, OffsetAndMetadata] = {}  # the last commits, whether stored or not
        # The offsets and metadata as of the assignment, or of the last transaction since then.
        self.transacted: dict[TopicPartition, tuple[int, str]] = {}
        self.to_commit: ToCommit | None = None  # see ``decide_commits``
        self.resumes_expired = False  # see ``resume_expired_offsets``
        self.count = 0
        self.latencies_s = Latencies()  # of successful commits

    def let_go(self, keys: Iterable[TopicPartition]) -> None:
        """Note that the member no longer owns these partitions.

        Pending commits for them are dropped, even if they come back, since others may have owned them meanwhile.
        """
        for key in keys:
            self.stored.pop(key, None)
            self.transacted.pop(key, None)
            self.requested.pop(key, None)
            self._tenures.pop(key, None)

    def commit(
        self, offsets: Mapping[TopicPartition, OffsetAndMetadata], *, timeout_s: float
    ) -> Coroutine[Any, Any, None]:
        """Commit positions, in requests of at most PIECE partitions. Each request is retried for ``timeout_s``.

        A partition that is revoked meanwhile is left out, even if it returns. Raises CommitFailed or another
        OttlaError.
        """
        self.requested.update(offsets)
        return self._commit(offsets, {key: self._tenures.setdefault(key, object()) for key in offsets}, timeout_s)

    async def _commit(
        self,
        offsets: Mapping[TopicPartition, OffsetAndMetadata],
        tenures: dict[TopicPartition, object],
        timeout_s: float,
    ) -> None:
        began_s = self._cluster.clock.monotonic()
        deadline_s = began_s + timeout_s
        async with self._turn:
            count = self.count
            failure: OttlaError | None = None
            for some in pieces(offsets.items(), PIECE):
                try:
                    await self._commit_piece(dict(some), tenures, deadline_s)
                except _PartitionsRefused as refused:  # that must not keep the other partitions from being committed
                    failure = failure or refused.error
                deadline_s = self._cluster.clock.monotonic() + timeout_s
            if failure is not None:
                raise failure
            if self.count > count:
                self.latencies_s.append(self._cluster.clock.monotonic() - began_s)

    async def _commit_piece(
        self,
        offsets: Mapping[TopicPartition, OffsetAndMetadata],
        tenures: dict[TopicPartition, object],
        deadline_s: float,
    ) -> None:
        for attempt in itertools.count():
            owned = self._owned()
            offsets = {
                key: position
                for key, position in offsets.items()
                if key in owned and self._tenures.get(key) is tenures[key]
            }
            if not offsets:
                return
            try:
                return await self._commit_by(offsets, deadline_s)
            except (OttlaError, _PartitionsRefused) as failed:
                error = failed.error if isinstance(failed, _PartitionsRefused) else failed
                pause_s = backoff_s(attempt, self._cluster.rng)
                if self._coordinator.is_stale:  # as after a revocation
                    return
                until_s = deadline_s + SWITCH_S * self._cluster.succession.is_switching
                if not error.retriable or self._cluster.clock.monotonic() + pause_s > until_s:
                    raise
            await asyncio.sleep(pause_s)
            if isinstance(error, TopicNotFound):
                offsets = {key: position for key, position in offsets.items() if not self._is_deleted(key)}

    async def _commit_by(self, offsets: Mapping[TopicPartition, OffsetAndMetadata], deadline_s: float) -> None:
        """Make one attempt, which ends at the deadline even if the coordinator must be found or connected first."""
        left_s = max(ATTEMPT_MIN_S, deadline_s - self._cluster.clock.monotonic())
        try:
            async with asyncio.timeout(left_s):
                await self._commit_once(offsets)
        except TimeoutError:
            self._coordinator.forget()
            raise timed_out("the group's coordinator", left_s) from None

    async def _commit_once(self, offsets: Mapping[TopicPartition, OffsetAndMetadata]) -> None:
        who = self._identity()
        if who.epoch is None:
            raise CommitFailed("this consumer is currently not in the group.", hint="It is joining again.")
        request = OffsetCommitRequest(
            group_id=self._coordinator.group,
            generation_id_or_member_epoch=who.epoch,
            member_id=who.member_id,
            partitions=tuple(
                CommitPartition(
                    key.topic,
                    key.partition,
                    position.offset,
                    position.leader_epoch,
                    position.metadata,
                    position.topic_id,
                )
                for key, position in offsets.items()
            ),
            group_instance_id=who.instance_id,
        )
        try:
            response = await self._coordinator.ask(request, OffsetCommitResponse, timeout_s=ATTEMPT_S)
        except asyncio.CancelledError:  # it may be stored or not, so the next commit must not leave these out
            for key in offsets:
                self.stored.pop(key, None)
            raise
        if response.error is ErrorCode.ILLEGAL_GENERATION and self._has_rejoined(who):
            self._check(ErrorCode.REBALANCE_IN_PROGRESS, response.message)
        self._check(response.error, response.message)
        failed = [result for result in response.partitions if result.error is not ErrorCode.NONE]
        for result in response.partitions:
            key = TopicPartition(result.topic, result.partition)
            if result.error is ErrorCode.NONE and key in offsets:
                self.stored[key] = offsets[key].offset
        self.count += 1
        if failed:
            named = ", ".join(f"{result.topic}-{result.partition}" for result in failed)
            error = error_for(failed[0].error, f"no offsets were committed for {named}: {failed[0].error.name}")
            error.retriable = failed[0].error.retriable
            raise _PartitionsRefused(error)

    def _has_rejoined(self, before: MemberIdentity) -> bool:
        """Whether the member is rejoining, or has a new generation since it sent a commit as ``before``.

        A cooperative member keeps its partitions meanwhile, so its commit is repeated with the new generation.
        """
        now = self._identity()
        return now.is_joining or now.epoch not in (None, before.epoch)

    def _check(self, error: ErrorCode, message: str) -> None:
        if error is ErrorCode.NONE:
            return
        if error in _GONE:
            self._on_stale()
            raise CommitFailed(f"the group no longer accepts commits from this consumer: {message or error.name}.")
        failure = error_for(error, message)
        if error in OLD_EPOCH:
            self._on_stale()
            failure.retriable = True
        raise failure

    async def fetch(
        self, keys: Iterable[TopicPartition], *, are_new: bool = False
    ) -> dict[TopicPartition, FetchedOffset]:
        """Fetch the committed offsets of these partitions, without retries.

        The request names the member if its protocol allows that, so that a fenced member notices. Raises OttlaError,
        which is retriable if the member's epoch is old or the coordinator is moving. ``are_new`` means that the
        partitions are being assigned, so nobody has committed them since the assignment.
        """
        found: dict[TopicPartition, FetchedOffset] = {}
        for some in pieces(sorted(keys), PIECE):
            found |= await self._fetch_piece(some, are_new)
        if self.resumes_expired:
            found |= {key: replace(it, offset=it.expired) for key, it in found.items() if it.expired is not None}
        return found

    async def _fetch_piece(self, keys: Iterable[TopicPartition], are_new: bool) -> dict[TopicPartition, FetchedOffset]:
        who = self._identity()
        named = who.names_itself_in_fetch and who.epoch is not None
        request = OffsetFetchRequest(
            self._coordinator.group,
            tuple(OffsetPartition(key.topic, key.partition) for key in keys),
            who.member_id if named else "",
            who.epoch if named else None,
            require_stable=True,
            as_of_join=are_new and who.has_just_joined,
        )
        coordinator = self._coordinator
        if coordinator.is_stale:  # the request names no member then
            coordinator = GroupCoordinatorClient(self._cluster, coordinator.group)
        response = await coordinator.ask(request, OffsetFetchResponse, timeout_s=ATTEMPT_S)
        self._check(response.error, response.message)
        for found in response.partitions:
            if found.error is not ErrorCode.NONE:
                raise error_for(found.error, f"{found.topic}-{found.partition}: {found.error.name}")
        return {TopicPartition(found.topic, found.partition): found for found in response.partitions}


async def fetch_group_commits(
    cluster: Cluster, group: str, topic: str, partitions: Iterable[int]
) -> dict[int, tuple[int, str]]:
    """Return the offset and metadata of a group's commits in a topic, without joining it. Raises OttlaError."""
    coordinator, found = GroupCoordinatorClient(cluster, group), dict[int, tuple[int, str]]()
    for some in pieces([OffsetPartition(topic, number) for number in partitions], PIECE):
        request = OffsetFetchRequest(group, tuple(some), "", None, require_stable=True)
        response = await coordinator.ask(request, OffsetFetchResponse, timeout_s=ATTEMPT_S)
        for error in (response.error, *(each.error for each in response.partitions)):
            if error is not ErrorCode.NONE:
                raise error_for(error, f"the offsets of {group} in {topic}: {error.name}")
        found |= {it.partition: (it.offset, it.metadata) for it in response.partitions if it.offset is not None}
    return found


async def partitions_with_offsets(cluster: Cluster, group: str, counts: Mapping[str, int]) -> set[tuple[str, int]]:
    """Return where a group has a committed, pending or expired offset. ``counts`` has each topic's partition count.

    Waits for the coordinator, but not for open transactions. Raises OttlaError.
    """
    found = await _with_pending(cluster, group, counts)
    return {(it.topic, it.partition) for it in found if (it.offset, it.pending, it.expired) != (None, None, None)}


async def commits_of(
    cluster: Cluster, group: str, counts: Mapping[str, int], *, stable: bool = False
) -> dict[tuple[str, int], tuple[int, str]]:
    """Return a group's committed or expired offsets with their metadata. ``counts`` has each topic's partition count.

    With ``stable``, this waits until no open transaction has an offset. Raises OttlaError.
    """
    for attempt in itertools.count():
        found = await _with_pending(cluster, group, counts)
        if not stable or all(it.pending is None for it in found):
            break
        await asyncio.sleep(backoff_s(attempt, cluster.rng))
    offsets = ((it, it.expired if it.offset is None else it.offset) for it in found)
    return {(it.topic, it.partition): (offset, it.metadata) for it, offset in offsets if offset is not None}


async def _with_pending(cluster: Cluster, group: str, counts: Mapping[str, int]) -> list[FetchedOffset]:
    coordinator, found = GroupCoordinatorClient(cluster, group), list[FetchedOffset]()
    for some in pieces([OffsetPartition(topic, n) for topic, count in counts.items() for n in range(count)], PIECE):
        request = OffsetFetchRequest(group, tuple(some), with_pending=True)
        response = await coordinator.retry_forever(request, OffsetFetchResponse, timeout_s=ATTEMPT_S)
        if response.error is not ErrorCode.NONE:
            raise error_for(response.error, response.message, response.info)
        found += response.partitions
    return found


class NoCommits(Commits):
    """The ``Commits`` of a consumer without a group. It stores nothing and finds nothing."""

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata], *, timeout_s: float) -> None:
        pass

    async def fetch(
        self, keys: Iterable[TopicPartition], *, are_new: bool = False
    ) -> dict[TopicPartition, FetchedOffset]:
        return {}


# --- transaction offsets ----------------------------------------------------------------------------------------------
# Commits offsets as part of a transaction. They count once it is committed.

_TOPIC_GONE = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID})


async def commit_in_transaction(
    coordinator: GroupCoordinatorClient,
    transaction: TransactionOf,
    offsets: Mapping[TopicPartition, OffsetAndMetadata],
    member: Callable[[], MemberIdentity] = lambda: MemberIdentity("", None),
    *,
    timeout_s: float,
) -> None:
    """Commit offsets as part of a transaction. ``member`` returns the current identity of the committing member.

    Raises OttlaError if the group refuses them, or if its coordinator does not respond within ``timeout_s``.
    """
    partitions = (
        CommitPartition(
            key.topic, key.partition, position.offset, position.leader_epoch, position.metadata, position.topic_id
        )
        for key, position in offsets.items()
    )
    for some in list(pieces(partitions, PIECE)) or [()]:
        await _commit_piece_in_transaction(coordinator, transaction, some, member, timeout_s)


async def _commit_piece_in_transaction(
    coordinator: GroupCoordinatorClient,
    transaction: TransactionOf,
    partitions: tuple[CommitPartition, ...],
    member: Callable[[], MemberIdentity],
    timeout_s: float,
) -> None:
    clock, rng = coordinator.cluster.clock, coordinator.cluster.rng
    deadline_s = clock.monotonic() + timeout_s
    moves = coordinator.cluster.succession.moves
    for attempt in itertools.count():
        if coordinator.is_stale or moves != coordinator.cluster.succession.moves:
            raise Moved
        who = member()
        request = OffsetCommitRequest(
            group_id=coordinator.group,
            generation_id_or_member_epoch=who.epoch,
            member_id=who.member_id,
            partitions=partitions,
            group_instance_id=who.instance_id,
            transaction=transaction,
        )
        try:
            _check(coordinator.group, await coordinator.ask(request, OffsetCommitResponse, timeout_s=ATTEMPT_S))
            return
        except OttlaError as error:
            pause_s = backoff_s(attempt, rng)
            if not error.retriable or clock.monotonic() + pause_s > deadline_s:
                raise
        await asyncio.sleep(pause_s)


def _check(group: str, response: OffsetCommitResponse) -> None:
    """Raise the first error of a response. It is retriable if the same positions may still be accepted."""
    errors = [response.error, *(result.error for result in response.partitions)]
    error = next((error for error in errors if error is not ErrorCode.NONE), None)
    if error is None:
        return
    failure = error_for(error, f"the group {group} did not accept the offsets: {response.message or error.name}")
    again = error.retriable or error in OLD_EPOCH or error is ErrorCode.CONCURRENT_TRANSACTIONS
    failure.retriable = again and error not in _TOPIC_GONE
    raise failure
