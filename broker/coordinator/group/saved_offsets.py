"""The offsets that a shard keeps after they were overwritten or deleted. Kafka has no counterpart. No I/O.

A saved offset is a record with its own key, which is written no later than the record that replaces the offset. So it
survives failovers and compaction. It belongs to one *point* of its group:

* The point TRASHED has the offsets of topics in the trash, until they leave it.
* Any other is an *undo point*, with the offsets before one reset or removal (``undo``). Higher numbers are newer.
"""

from collections.abc import Callable, Iterable, Iterator

from ottla.log.model import TopicId, TopicPartitionKey

from .offsets import OffsetMetadataManager
from .records import CommittedOffset, GroupRecord, OffsetCommitKey, SavedOffset, SavedOffsetKey

TRASHED = 0
Point = dict[SavedOffsetKey, SavedOffset]


class SavedOffsets:
    """The saved offsets of a shard. ``is_trashed`` returns whether a topic can be undeleted."""

    def __init__(self, offsets: OffsetMetadataManager) -> None:
        self._offsets = offsets
        self.groups: dict[str, dict[int, Point]] = {}  # without empty dictionaries
        self.is_trashed: Callable[[TopicId], bool] = lambda topic_id: False

    def replay(self, key: SavedOffsetKey, value: object) -> None:
        points = self.groups.setdefault(key.group_id, {})
        point = points.setdefault(key.point, {})
        if isinstance(value, SavedOffset):
            point[key] = value
            return
        point.pop(key, None)
        if not point:
            del points[key.point]
        if not points:
            del self.groups[key.group_id]

    def point(self, group_id: str, number: int) -> Point:
        return self.groups.get(group_id, {}).get(number, {})

    def undo_points(self, group_id: str) -> list[int]:
        """Return the numbers of a group's undo points, the newest last."""
        return sorted(self.groups.get(group_id, {}).keys() - {TRASHED})

    def displaced(self, records: Iterable[GroupRecord], now_ms: int) -> Iterator[GroupRecord]:
        """Yield the records that save those offsets of topics in the trash that ``records`` would replace."""
        for record in records:
            if isinstance(key := record.key, OffsetCommitKey):
                old = self._offsets.stored(key.group_id, (key.topic, key.partition))
                if old is not None and old.topic_id is not None and self.is_trashed(old.topic_id):
                    saved = SavedOffsetKey(key.group_id, TRASHED, old.topic_id, key.partition)
                    yield GroupRecord(saved, SavedOffset(key.topic, old, now_ms))

    def in_trash(self, group_id: str, topic_id: TopicId, where: TopicPartitionKey) -> CommittedOffset | None:
        """Return a group's last offset in a deleted topic, whether it was replaced already or not."""
        if (stored := self._offsets.stored(group_id, where)) is not None and stored.topic_id == topic_id:
            return stored
        saved = self.point(group_id, TRASHED).get(SavedOffsetKey(group_id, TRASHED, topic_id, where[1]))
        return None if saved is None else saved.offset
