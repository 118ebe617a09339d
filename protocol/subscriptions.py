"""Subscriptions and assignments that members of classic groups exchange, in the format of Kafka's consumers.

So Kafka's clients and Ottla's can share a group (ConsumerProtocolSubscription, ConsumerProtocolAssignment).

Subscription, version 2, and Assignment, version 0; strings are | length: i16 | UTF-8 |, arrays | count: i32 | ... |:

| version: i16 | topics: [string] | user data: bytes, -1 | owned: [string, [i32]] | generation: i32, -1 |
| version: i16 | [topic: string, partitions: [i32]] | user data: bytes, -1 |
"""

from collections.abc import Iterable
from dataclasses import dataclass

from ottla.log.model import TopicPartition

from .primitives import INT16, INT32, Cursor, Malformed, string

VERSION = 2
OWNED_SINCE, GENERATION_SINCE = 1, 2


@dataclass(frozen=True, slots=True)
class MemberSubscription:
    """A member's subscription when it joins.

    ``owned`` are the partitions that it had in ``generation``, which is None for a new member. ``user_data`` is what
    its assignor passes to that of the group's leader.
    """

    topics: tuple[str, ...]
    owned: frozenset[TopicPartition] = frozenset()
    generation: int | None = None
    instance_id: str | None = None
    user_data: bytes = b""


def encode_subscription(member: MemberSubscription) -> bytes:
    """Return the encoded subscription. The instance id is not part of it."""
    generation = -1 if member.generation is None else member.generation
    topics = b"".join(string(topic, False) for topic in sorted(member.topics))
    data = INT32.pack(len(member.user_data) or -1) + member.user_data
    parts = (INT16.pack(VERSION), INT32.pack(len(member.topics)), topics, data, _partitions(member.owned))
    return b"".join((*parts, INT32.pack(generation)))


def decode_subscription(data: bytes, instance_id: str | None = None) -> MemberSubscription:
    """Decode a subscription of any version; fields of unknown versions are ignored. Raises ValueError."""
    reader = _ConsumerProtocolCursor(data)
    version = reader.int16()
    topics = tuple(reader.topic() for _ in range(reader.count()))
    user_data = bytes(reader.bytes_(flexible=False) or b"")
    owned = reader.partitions() if version >= OWNED_SINCE else frozenset()
    generation = reader.int32() if version >= GENERATION_SINCE else -1
    return MemberSubscription(topics, owned, None if generation < 0 else generation, instance_id, user_data)


def encode_assignment(partitions: Iterable[TopicPartition]) -> bytes:
    """Return the encoded assignment of one member."""
    return b"".join((INT16.pack(0), _partitions(partitions), INT32.pack(-1)))


def decode_assignment(data: bytes) -> frozenset[TopicPartition]:
    """Decode an assignment. No bytes mean no partitions: the leader did not know this member. Raises ValueError."""
    if not data:
        return frozenset()
    reader = _ConsumerProtocolCursor(data)
    reader.int16()
    return reader.partitions()


def _partitions(keys: Iterable[TopicPartition]) -> bytes:
    topics: dict[str, list[int]] = {}
    for topic, number in sorted(keys):
        topics.setdefault(topic, []).append(number)
    parts = [INT32.pack(len(topics))]
    for topic, numbers in topics.items():
        parts += [string(topic, False), INT32.pack(len(numbers)), *map(INT32.pack, numbers)]
    return b"".join(parts)


class _ConsumerProtocolCursor(Cursor):
    what = "message"

    def __init__(self, data: bytes) -> None:
        super().__init__(memoryview(data))

    def count(self) -> int:
        count = self.int32()
        if not 0 <= count <= self._size:  # each entry takes at least a byte
            raise Malformed(f"a count of {count} is impossible in {self._size} bytes")
        return count

    def topic(self) -> str:
        if (name := self.string(flexible=False)) is None:
            raise Malformed("a topic is null")
        return name

    def partitions(self) -> frozenset[TopicPartition]:
        found: set[TopicPartition] = set()
        for _ in range(self.count()):
            topic = self.topic()
            found.update(TopicPartition(topic, self.int32()) for _ in range(self.count()))
        return frozenset(found)
