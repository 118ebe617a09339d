"""The records that a worker has read for a task, and that a commit leaves unconsumed."""

from collections import deque
from collections.abc import Sequence

from ottla.client.records import TopicPartitionKey

from ..rows import InputBatch


class Unread:
    """One batch, of which the records from index ``at`` on are left. It was read before ``read_ms``.

    ``keys`` and ``written`` are for ``merge``, which fills them when it needs them.
    """

    __slots__ = ("at", "batch", "keys", "read_ms", "written")

    def __init__(self, batch: InputBatch, read_ms: int) -> None:
        self.batch = batch
        self.read_ms = read_ms
        self.at = 0
        self.keys: Sequence[int] = ()
        self.written: Sequence[int] = ()


class Inbox:
    """A queue of batches for each topic of a task."""

    def __init__(self, topics: Sequence[str]) -> None:
        self.queues: dict[str, deque[Unread]] = {topic: deque() for topic in topics}
        self.counts = dict.fromkeys(topics, 0)

    def add(self, batch: InputBatch, now_ms: int) -> None:
        """Append records that were read."""
        self.queues[batch.topic].append(Unread(batch, now_ms + 1))
        self.counts[batch.topic] += len(batch.offsets)

    def take(self, topic: str, records_max: int) -> InputBatch:
        """Remove and return the next records of a topic, all of one batch."""
        first = self.queues[topic][0]
        size = len(first.batch.offsets)
        begin, first.at = first.at, min(size, first.at + records_max)
        if first.at == size:
            self.queues[topic].popleft()
        self.counts[topic] -= first.at - begin
        return first.batch if first.at - begin == size else first.batch.part(begin, first.at)

    def unhandled(self, number: int) -> dict[TopicPartitionKey, int]:
        """Return the first offset here of each partition. ``number`` is that of the task."""
        return {(topic, number): queue[0].batch.offsets[queue[0].at] for topic, queue in self.queues.items() if queue}

    def clear(self, topic: str | None = None) -> None:
        """Forget the records of a topic, or all."""
        for name, queue in self.queues.items():
            if topic in (None, name):
                queue.clear()
                self.counts[name] = 0
