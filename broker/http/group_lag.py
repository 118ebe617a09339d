"""Computes how far groups are behind, from their committed offsets and the ends of the partitions.

The leaders are asked for many partitions at once. A figure that depends on a leader without an answer is missing.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from ottla.log.model import BrokerId, Offset, TopicPartitionKey
from ottla.protocol.offsets import EARLIEST, LATEST, ListOffsetsRequest, OffsetQuery, OffsetResult
from ottla.raft.metadata.image import MetadataImage

from ..group.progress import GroupProgress

BATCH = 1_000
"""Partitions in one request."""

SendListOffsets = Callable[[BrokerId, ListOffsetsRequest], Awaitable[Sequence[OffsetResult]]]
"""Sends a request to a broker and returns one result per query, or nothing if the broker does not answer."""


class GroupLagSample(NamedTuple):
    """The number of a group's members, its committed offsets, and the lag of each partition as far as it is known.

    ``uncommitted`` has the partitions that are assigned to a member and have no commit.
    """

    members: int
    committed: Mapping[TopicPartitionKey, Offset]
    lag_of: Mapping[TopicPartitionKey, int]
    uncommitted: frozenset[TopicPartitionKey] = frozenset()

    @property
    def lags(self) -> dict[str, int]:
        """The lag by topic. Topics with a partition whose lag is not known are missing."""
        unknown = {place[0] for place in (*self.committed, *self.uncommitted) if place not in self.lag_of}
        sums: dict[str, int] = {}
        for (topic, _), lag in self.lag_of.items():
            if topic not in unknown:
                sums[topic] = sums.get(topic, 0) + lag
        return sums


async def figures_of(
    groups: Sequence[GroupProgress], image: MetadataImage, ask: SendListOffsets
) -> dict[str, GroupLagSample]:
    """Return the figures of these groups by name.

    The lag is the number of records between the committed offset and the high watermark that were not deleted. Without
    a commit, all records of an assigned partition count. Only for groups that are behind, the leader is also asked for
    the start of the log.
    """
    uncommitted = [_uncommitted(group, image) for group in groups]
    positions = [
        {**dict.fromkeys(places, Offset(0)), **group.committed}
        for group, places in zip(groups, uncommitted, strict=True)
    ]
    ends = await _look_up({place for each in positions for place in each}, LATEST, image, ask)
    behind = {place for each in positions for place, offset in each.items() if offset < ends.get(place, Offset(0))}
    starts = await _look_up(behind, EARLIEST, image, ask)
    return {
        group.group_id: GroupLagSample(group.members, group.committed, _lags(each, ends, starts), places)
        for group, each, places in zip(groups, positions, uncommitted, strict=True)
    }


def _uncommitted(group: GroupProgress, image: MetadataImage) -> frozenset[TopicPartitionKey]:
    """Return the assigned partitions that exist and have no commit."""
    assigned = [(image.topics.get(name), number) for name, number in group.assigned]
    assigned += [(image.topic_by_id(topic_id), number) for topic_id, number in group.assigned_by_id]
    existing = {(topic.name, number) for topic, number in assigned if topic and 0 <= number < len(topic.partitions)}
    return frozenset(existing - group.committed.keys())


def _lags(
    committed: Mapping[TopicPartitionKey, Offset],
    ends: Mapping[TopicPartitionKey, Offset],
    starts: Mapping[TopicPartitionKey, Offset],
) -> dict[TopicPartitionKey, int]:
    lags: dict[TopicPartitionKey, int] = {}
    for place, offset in committed.items():
        end = ends.get(place)
        start = starts.get(place) if end is not None and offset < end else offset
        if end is not None and start is not None:
            lags[place] = max(0, end - max(offset, start))
    return lags


async def _look_up(
    places: Iterable[TopicPartitionKey], position: str, image: MetadataImage, ask: SendListOffsets
) -> dict[TopicPartitionKey, Offset]:
    """Return the offsets at ``position``, as far as they are known."""
    found: dict[TopicPartitionKey, Offset] = {}

    async def ask_leader(leader: BrokerId, led: list[TopicPartitionKey]) -> None:
        for first in range(0, len(led), BATCH):
            batch = led[first : first + BATCH]
            queries = tuple(OffsetQuery(image.topics[topic].topic_id, number, position) for topic, number in batch)
            results = await ask(leader, ListOffsetsRequest(queries))
            if not results:
                return  # the other batches would wait as long
            found.update(
                (place, result.offset)
                for place, result in zip(batch, results, strict=True)
                if not result.error and result.offset is not None
            )

    await asyncio.gather(*(ask_leader(*asked) for asked in _by_leader(places, image).items()))
    return found


def _by_leader(places: Iterable[TopicPartitionKey], image: MetadataImage) -> dict[BrokerId, list[TopicPartitionKey]]:
    led: dict[BrokerId, list[TopicPartitionKey]] = {}
    for name, number in places:
        topic = image.topics.get(name)
        leader = topic.partitions[number].leader if topic is not None and number < len(topic.partitions) else None
        if leader is not None:
            led.setdefault(leader, []).append((name, number))
    return led
