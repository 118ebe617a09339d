"""Keeps two partitions from sharing a destination whose last offset is the sink's position, such as a Redis stream.

The records of the second partition would count as written. Sinks that store a topic with each position need no check.
"""

from collections.abc import Mapping
from typing import Protocol, runtime_checkable

from ottla.client import ConfigError


@runtime_checkable
class NamesDestinations(Protocol):
    """A sink that has a destination for each partition, which only its name ties to that partition."""

    def partition_destination(self, topic: str, partition: int) -> str:
        """Return the name of a partition's destination."""


def check_distinct(sink: NamesDestinations, partition_counts: Mapping[str, int]) -> None:
    """Raise ConfigError if two partitions have the same destination. Pass the topics of all the sink's tasks."""
    owners: dict[str, str] = {}
    for topic, count in partition_counts.items():
        for number in range(count):
            name, own = sink.partition_destination(topic, number), f"{topic}-{number}"
            if (other := owners.setdefault(name, own)) != own:
                raise ConfigError(
                    f"{other} and {own} would both be written to {name}, where their records count as duplicates.",
                    hint="Give the destination a name with {topic}-{partition}.",
                )


def omits_topic(sink: object) -> bool:
    """Return whether the sink's destinations have the same names for all topics."""
    return isinstance(sink, NamesDestinations) and len({sink.partition_destination(topic, 0) for topic in "ab"}) == 1
