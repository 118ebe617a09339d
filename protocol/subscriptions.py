"""Kafka's ConsumerProtocolSubscription and ConsumerProtocolAssignment, which members of classic groups exchange.

Using Kafka's format lets its clients and Ottla's share a group. A string has an i16 length and an [array] an i32 count;
-1 stands for no user data or no generation.

    subscription v2  | version: i16 | topics: [string] | user data: bytes | owned: [string, [i32]] | generation: i32 |
    assignment v0    | version: i16 | [topic: string, partitions: [i32]] | user data: bytes |
"""

import struct
from collections.abc import Iterable
from dataclasses import dataclass, replace

from ottla.log.model import TopicPartition

from .primitives import INT16, INT32, Cursor, Malformed, int32s, string

VERSION = 2
OWNED_SINCE, GENERATION_SINCE = 1, 2
STREAMS_ASSIGNOR = "ottla-streams"

ByTopic = list[tuple[str, tuple[int, ...]]]
"""Partition numbers with the names of their topics."""


@dataclass(frozen=True, slots=True)
class MemberSubscription:
    """A member's subscription when it joins.

    ``owned`` are the partitions that it had in ``generation``, which is None for a new member. ``user_data`` is what
    the member's assignor passes to the assignor of the group's leader.
    """

    topics: tuple[str, ...]
    owned: frozenset[TopicPartition] = frozenset()
    generation: int | None = None
    instance_id: str | None = None
    user_data: bytes = b""


def encode_subscription(member: MemberSubscription) -> bytes:
    """Return the encoded subscription. The instance id is not part of it."""
    generation = -1 if member.generation is None else member.generation
    topics = b"".join(string(topic, flexible=False) for topic in sorted(member.topics))
    data = INT32.pack(len(member.user_data) or -1) + member.user_data
    parts = (INT16.pack(VERSION), INT32.pack(len(member.topics)), topics, data, _encoded(_grouped(member.owned)))
    return b"".join((*parts, INT32.pack(generation)))


def decode_subscription(data: bytes, instance_id: str | None = None) -> MemberSubscription:
    """Decode a subscription of any version; fields of unknown versions are ignored. Raises ValueError."""
    member, owned = decode_subscription_by_topic(data)
    return replace(member, owned=_flattened(owned), instance_id=instance_id)


def decode_subscription_by_topic(data: bytes) -> tuple[MemberSubscription, ByTopic]:
    """Decode a subscription. Its owned partitions are returned separately, by topic. Raises ValueError."""
    reader = _ConsumerProtocolCursor(data)
    version = reader.int16()
    topics = tuple(reader.topic() for _ in range(reader.count()))
    user_data = bytes(reader.bytes_(flexible=False) or b"")
    owned = reader.by_topic() if version >= OWNED_SINCE else []
    generation = reader.int32() if version >= GENERATION_SINCE else -1
    return MemberSubscription(topics, frozenset(), None if generation < 0 else generation, None, user_data), owned


def encode_assignment(partitions: Iterable[TopicPartition]) -> bytes:
    """Return the encoded assignment of one member."""
    return encode_assignment_by_topic(_grouped(partitions))


def encode_assignment_by_topic(topics: ByTopic) -> bytes:
    """Return the encoded assignment of one member, with its topics in the given order."""
    return b"".join((INT16.pack(0), _encoded(topics), INT32.pack(-1)))


def decode_assignment(data: bytes) -> frozenset[TopicPartition]:
    """Decode an assignment. ``data`` is empty if the group's leader did not know the member. Raises ValueError."""
    return _flattened(decode_assignment_by_topic(data))


def decode_assignment_by_topic(data: bytes) -> ByTopic:
    """Decode an assignment into partition numbers by topic. Faster than ``decode_assignment``. Raises ValueError."""
    if not data:
        return []
    reader = _ConsumerProtocolCursor(data)
    reader.int16()
    return reader.by_topic()


def _grouped(keys: Iterable[TopicPartition]) -> ByTopic:
    topics: dict[str, list[int]] = {}
    for topic, number in sorted(keys):
        topics.setdefault(topic, []).append(number)
    return [(topic, tuple(numbers)) for topic, numbers in topics.items()]


def _flattened(topics: ByTopic) -> frozenset[TopicPartition]:
    return frozenset(TopicPartition(topic, number) for topic, numbers in topics for number in numbers)


def _encoded(topics: ByTopic) -> bytes:
    return INT32.pack(len(topics)) + b"".join(
        [string(topic, flexible=False) + int32s(some, flexible=False) for topic, some in topics]
    )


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

    def by_topic(self) -> ByTopic:
        return [(self.topic(), self._numbers(self.count())) for _ in range(self.count())]

    def _numbers(self, count: int) -> tuple[int, ...]:
        return struct.unpack_from(f">{count}i", self._data, self.skip(4 * count))
