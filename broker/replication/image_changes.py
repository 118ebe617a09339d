"""Compares two metadata images, so that a broker applies only the differences to its replicas."""

from collections.abc import Iterable, Mapping
from itertools import compress, filterfalse, islice
from operator import is_not
from typing import NamedTuple

from ottla.raft.metadata.image import Partition, Topic


class NamedPartition(NamedTuple):
    """A partition by the name of its topic, which may be another topic in a newer image."""

    topic: str
    partition: int


def changed_topics(before: Mapping[str, Topic], now: Mapping[str, Topic]) -> list[Topic]:
    """Return the topics of ``now`` that are new or another object than before.

    Each command of the quorum changes a topic or two of perhaps thousands, so this loop runs in C.
    """
    return list(compress(now.values(), map(is_not, now.values(), map(before.get, now))))


def replaced_topics(before: Mapping[str, Topic], now: Mapping[str, Topic], changed: Iterable[Topic]) -> list[str]:
    """Return the names of the topics that were deleted, also if another topic has the name now."""
    known = [(topic, before[topic.name]) for topic in changed if topic.name in before]
    replaced = [topic.name for topic, old in known if old.topic_id != topic.topic_id]
    return [*filterfalse(now.__contains__, before), *replaced]


class UnappliedPartitions:
    """The partitions whose newest state the broker has not applied yet, in the order in which they changed.

    Usually a command changes one partition. But when a broker dies, one command changes thousands.
    """

    def __init__(self) -> None:
        self._places: dict[NamedPartition, None] = {}

    def __len__(self) -> int:
        return len(self._places)

    def note(self, topic: Topic, known: Topic | None) -> None:
        """Add the partitions of ``topic`` that have changed since ``known``, or all of them if that is None."""
        as_before: tuple[Partition, ...] = ()
        if known is not None and known.topic_id == topic.topic_id and known.configs == topic.configs:
            as_before = known.partitions
        for number, state in enumerate(topic.partitions):
            if number >= len(as_before) or as_before[number] is not state:
                self._places[NamedPartition(topic.name, number)] = None

    def take(self, count: int) -> list[NamedPartition]:
        """Remove up to ``count`` partitions, and return them."""
        taken = list(islice(self._places, count))
        for place in taken:
            del self._places[place]
        return taken

    def discard(self, place: NamedPartition) -> bool:
        """Remove one partition. Returns whether it was there."""
        waited = place in self._places
        self._places.pop(place, None)
        return waited

    def clear(self) -> None:
        """Remove all partitions."""
        self._places.clear()
