"""The records that a consumer hands out for a transaction: committed together with it, or handed out again."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from ottla.log.model import Offset, TopicPartition
from ottla.protocol.committed_offsets import TransactionOf

from ..cluster.coordinator import GroupCoordinatorClient
from ..consume.options import PartitionState, consumer_closed
from ..errors import CommitUnknown
from .commits import CommitFailed, MemberIdentity, OffsetAndMetadata
from .transaction_offsets import commit_in_transaction

if TYPE_CHECKING:
    from .partitions import GroupPartitions


class Consumed:
    """The part of a group consumer in an open transaction. ``fail`` makes it impossible to commit.

    Exactly one of ``keep``, ``put_back`` and ``lose_track`` ends it.
    """

    def __init__(
        self, parts: "GroupPartitions", coordinator: GroupCoordinatorClient, fail: Callable[[Exception], object]
    ) -> None:
        self.fail = fail
        self._parts = parts
        self._coordinator = coordinator
        self.up_to: dict[TopicPartition, int] = {}  # see ``Transaction.consumed_up_to``
        self._places: dict[TopicPartition, OffsetAndMetadata] = {}
        self._over = asyncio.Event()

    def note_places(self) -> bool:
        """Note the positions after everything handed out, or up to ``up_to``. Returns False if they are committed.

        Raises OTTLA-CLOSED if the consumer is closed.
        """
        parts = self._parts
        if parts.fetcher.closed:
            raise consumer_closed()
        for key, partition in parts.fetcher.partitions.items():
            offset = self._position(partition)
            if offset is None:
                continue
            offset = min(offset, self.up_to.get(key, offset))
            if parts.commits.stored.get(key) != offset:
                self._places[key] = OffsetAndMetadata(offset, partition.trail.before(offset), partition.target.topic_id)
        return bool(self._places)

    async def commit(self, transaction: TransactionOf, *, patience_s: float) -> None:
        """Commit these positions as part of the transaction. Raises OttlaError."""
        await commit_in_transaction(self._coordinator, transaction, self._places, self._member, patience_s=patience_s)

    def _member(self) -> MemberIdentity:
        member = self._parts.membership.identity()
        if member.epoch is None:
            raise CommitFailed("this consumer is currently not in the group.", hint="It is joining again.")
        return member

    def keep(self, latency_s: float) -> None:
        """Note that the transaction was committed, which took ``latency_s``."""
        parts = self._parts
        for key, place in self._places.items():
            if (partition := parts.fetcher.partitions.get(key)) is not None:
                parts.commits.stored[key] = place.offset
                partition.restart_at = Offset(place.offset)
        if self._places:
            parts.commits.count += 1
            parts.commits.latencies_s.append(latency_s)
        parts.hand.show_done()
        self._end()

    def put_back(self) -> None:
        """Hand out everything again, because the transaction was aborted."""
        parts = self._parts
        if parts.hand.has_lost_records():
            parts.hand.mark()
        for key, partition in parts.fetcher.partitions.items():
            offset = partition.restart_at
            if offset is not None and self._position(partition) != offset:
                parts.take_back([partition])
                parts.hand.forget((key,))
                parts.fetcher.seek(partition, offset)
                parts.hand.mark()  # see ``GroupPartitions.take_part``
        self._end()

    def lose_track(self, why: BaseException) -> None:
        """End the consumer, because it is unknown whether its positions are committed."""
        ended = CommitUnknown(
            "the transaction of the last records is either committed or aborted.",
            hint="Make a new consumer, which begins after the last commit.",
        )
        ended.__cause__ = why
        self._parts.end(ended)
        self._end()

    def _position(self, partition: PartitionState) -> int | None:
        unseen = self._parts.hand.unseen(partition.key)
        return partition.position if unseen is None else unseen

    def _end(self) -> None:
        self._parts.consumed = None
        self._over.set()

    async def until_over(self, timeout_s: float) -> None:
        """Wait until the transaction has ended, because the group takes partitions back. After the timeout it fails."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._over.wait()
        if not self._over.is_set():
            self.fail(CommitFailed("the group took partitions back before the transaction ended."))
