"""The interface through which the group coordinator reaches the share coordinator (Kafka's Persister)."""

from typing import NamedTuple, Protocol

from ottla.log.model import Offset

from ...peers.coordinator_messages import SharePartitionKey


class ShareSummary(NamedTuple):
    """The share state of a share group in one partition.

    All jobs below ``start`` are finished, and ``finished`` counts the finished jobs from ``start`` on.
    """

    state_epoch: int
    start: Offset
    finished: int
    made_ms: int = 0  # when the state was created or reset


class SinceTimestamp(NamedTuple):
    """A start position: the first record with this timestamp or a later one, or else the end of the partition."""

    timestamp_ms: int


ShareStartPosition = Offset | str | SinceTimestamp
"""The position from which a group reads a partition: an offset, "earliest", "latest" or a time."""


class Persister(Protocol):
    """Creates and removes the share state of share groups.

    All methods can be repeated. They raise ``ApiError`` if the outcome is unknown; the caller tries again.
    """

    async def initialize(self, key: SharePartitionKey, state_epoch: int, start: ShareStartPosition) -> None:
        """Reset the state to begin at ``start``.

        Everything of a lower state epoch is forgotten. A call with the current state epoch changes nothing.
        """

    async def delete(self, key: SharePartitionKey, state_epoch: int) -> None:
        """Remove the share state, if there is any with this or a lower state epoch."""

    async def summary(self, key: SharePartitionKey) -> ShareSummary | None:
        """Return a share partition's state epoch, start offset and finished job count, or None if it has no state."""

    async def end(self, key: SharePartitionKey) -> Offset:
        """Return the offset that the start position "latest" currently has in the topic's partition."""


__all__ = ["Persister", "SharePartitionKey", "ShareStartPosition", "ShareSummary", "SinceTimestamp"]
