"""Notes which replicas of a node were not in sync since it started: ``/health/settled``.

An operator who restarts all nodes of a cluster waits for this between two of them. Otherwise the next one might have
the only complete copy of a partition.
"""

from collections.abc import Iterable, Mapping

from ottla.log.model import BrokerId
from ottla.raft.metadata.image import Topic

from ..replication.image_changes import changed_topics, replaced_topics


class IsrCatchUp:
    """The replicas that this node had when it became ready, without those that were in sync since then.

    A replica that falls behind later does not return to the list, nor do new replicas enter it.
    """

    def __init__(self, local: BrokerId) -> None:
        self._local = local
        self._waiting: dict[str, list[int]] = {}  # partitions by topic name, never empty

    def begin(self, topics: Iterable[Topic]) -> None:
        """Note the replicas in these topics that are not in sync. Call this when the node becomes ready."""
        for topic in topics:
            self._look(topic, range(len(topic.partitions)))

    def follow(self, before: Mapping[str, Topic], now: Mapping[str, Topic]) -> None:
        """Remove the replicas that are in sync in the newer topics ``now``, or are not on this node any more."""
        if not self._waiting:
            return
        changed = changed_topics(before, now)
        for name in replaced_topics(before, now, changed):
            self._waiting.pop(name, None)
        for topic in changed:
            self._look(topic, self._waiting.pop(topic.name, ()))

    def _look(self, topic: Topic, numbers: Iterable[int]) -> None:
        if left := [number for number in numbers if self._is_behind(topic, number)]:
            self._waiting[topic.name] = left

    def _is_behind(self, topic: Topic, number: int) -> bool:
        partition = topic.partitions[number]
        return self._local in partition.replicas and self._local not in partition.isr

    @property
    def missing(self) -> str | None:
        """The replicas for which the node still waits, as a text with an example. None if all were in sync."""
        if not self._waiting:
            return None
        count = sum(map(len, self._waiting.values()))
        name, numbers = next(iter(self._waiting.items()))
        if count == 1:
            return f"the replica of {name}-{numbers[0]} was not in sync since this node started"
        return f"{count} replicas were not in sync since this node started, such as {name}-{numbers[0]}"
