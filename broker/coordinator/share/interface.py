"""The requests of a share group's coordinator to the brokers that store the group's progress."""

from typing import NamedTuple, Protocol

from ottla.log.model import Offset

from ...peers.share_messages import SharePartitionKey


class ShareSummary(NamedTuple):
    """The progress of a share group in one partition.

    All jobs below ``start`` are finished, and ``finished`` counts those from there on.
    """

    state_epoch: int
    start: Offset
    finished: int


class SinceTimestamp(NamedTuple):
    """The first record with this timestamp or a later one; if there is none, the end."""

    timestamp_ms: int


ShareStartPosition = Offset | str | SinceTimestamp
"""The place from which a group reads a partition: an offset, "earliest", "latest" or a time."""


class Persister(Protocol):
    """Creates and removes the stored progress of share groups.

    All methods can be repeated. They raise ``replica.Refused`` if the answer is not certain; the caller tries again.
    """

    async def initialize(self, key: SharePartitionKey, state_epoch: int, start: ShareStartPosition) -> None:
        """Begin anew at ``start``.

        Everything of a lower state epoch is forgotten. A call with the present state epoch changes nothing.
        """

    async def delete(self, key: SharePartitionKey, state_epoch: int) -> None:
        """Remove the progress, if there is any with this or a lower state epoch."""

    async def summary(self, key: SharePartitionKey) -> ShareSummary | None:
        """Return the progress, or None if there is none."""

    async def end(self, key: SharePartitionKey) -> Offset:
        """Return the end of the partition's committed records."""


__all__ = ["Persister", "SharePartitionKey", "ShareStartPosition", "ShareSummary", "SinceTimestamp"]
