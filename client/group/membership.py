"""The interfaces between a group consumer and its membership, for all group protocols."""

from collections.abc import Collection
from typing import Protocol

from ottla.log.model import TopicPartition

from ..errors import OttlaError
from .commits import MemberIdentity

PartitionNames = frozenset[TopicPartition]


class RebalanceListener(Protocol):
    """The consumer as its membership sees it. The membership awaits each call before the next."""

    async def revoke(self, keys: PartitionNames) -> None:
        """Stop reading these partitions, wait for the handler to finish their records, and commit."""

    async def assign(self, keys: PartitionNames) -> PartitionNames:
        """Start reading these partitions. Returns those that were started; the membership retries the others."""
        ...

    async def lose(self, keys: PartitionNames) -> None:
        """Drop these partitions at once, because others own them already."""

    async def give_up(self) -> None:
        """Release all partitions after a callback failed. Waits for the handler, but calls no more callbacks."""

    def outlived(self, keys: PartitionNames) -> PartitionNames:
        """Return those partitions whose topic was deleted and created again since they were started."""
        ...

    def end(self, error: OttlaError) -> None:
        """Make every read raise this error, because the consumer cannot return to the group."""


class Membership(Protocol):
    """A consumer's membership in a group."""

    @property
    def owned(self) -> Collection[TopicPartition]:
        """The partitions that this member owns and may commit."""
        ...

    def identity(self) -> MemberIdentity:
        """Return the member's current id and epoch."""
        ...

    def start(self) -> None:
        """Start to join the group, and stay in it."""

    def hurry(self) -> None:
        """Contact the coordinator at once, because the member's state may be outdated."""

    async def stop(self) -> None:
        """Stop applying the coordinator's assignments, but stay a member."""

    async def leave(self) -> None:
        """Leave the group, after the last commit. Never raises."""
