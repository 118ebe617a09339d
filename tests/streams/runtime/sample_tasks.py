"""A sample program and its tasks."""

from ottla.log.model import TopicPartition
from ottla.streams.registry.entries import SubtopologyEntry

PROGRAM = (SubtopologyEntry(("a", "b")), SubtopologyEntry(("c",)))
PARTITIONS = {"a": 7, "b": 7, "c": 5}


def tasks_of(places: frozenset[TopicPartition]) -> set[tuple[str, int]]:
    return {("a" if topic == "b" else topic, number) for topic, number in places}
