"""Committed offsets that do not count yet, because their transactions are open. No I/O."""

from collections.abc import Iterator, Mapping

from ottla.log.model import ProducerId, TopicPartitionKey

from .records import CommittedOffset


class PendingOffsets:
    """Offsets by group, by topic and partition, and by producer. The last are in the order of the log.

    Of several commits for one partition the newest record wins, no matter when its transaction was decided: compaction
    keeps only that one. So a record that counts removes the pending ones before it.
    """

    def __init__(self) -> None:
        self.groups: dict[str, dict[TopicPartitionKey, dict[ProducerId, CommittedOffset]]] = {}  # without empty ones
        self._written: dict[ProducerId, dict[tuple[str, TopicPartitionKey], None]] = {}  # by open transaction

    def of(self, group_id: str) -> Mapping[TopicPartitionKey, Mapping[ProducerId, CommittedOffset]]:
        """Return a group's pending offsets by topic and partition, and by producer."""
        return self.groups.get(group_id, {})

    def add(self, producer_id: ProducerId, group_id: str, where: TopicPartitionKey, value: CommittedOffset) -> None:
        """Note an offset of a producer's transaction, in place of an earlier one."""
        waiting = self.groups.setdefault(group_id, {}).setdefault(where, {})
        waiting.pop(producer_id, None)  # so that the new one is the last
        waiting[producer_id] = value
        self._written.setdefault(producer_id, {})[group_id, where] = None

    def forget(self, group_id: str, where: TopicPartitionKey) -> None:
        """Remove the pending offsets of a partition, because a newer record counts."""
        group = self.groups.get(group_id, {})
        group.pop(where, None)
        if not group:
            self.groups.pop(group_id, None)

    def end(
        self, producer_id: ProducerId, *, commits: bool
    ) -> Iterator[tuple[str, TopicPartitionKey, CommittedOffset]]:
        """Remove the offsets of a producer's transaction, and yield those that count from now on."""
        for group_id, where in self._written.pop(producer_id, {}):
            waiting = self.groups.get(group_id, {}).get(where, {})
            if producer_id not in waiting:
                continue  # a newer record counts
            if commits:
                while (oldest := next(iter(waiting))) != producer_id:
                    del waiting[oldest]
                yield group_id, where, waiting[producer_id]
            del waiting[producer_id]
            if not waiting:
                self.forget(group_id, where)
