"""The values of records about share groups in `__consumer_offsets`, in Kafka's format."""

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from types import MappingProxyType
from typing import TypeAlias

import msgspec

from ottla.log.model import Offset, TopicId
from ottla.protocol.primitives import NO_TAGS, Malformed, topic_id_bytes

from ...record_format import (
    RecordCursor,
    compact,
    compact_array,
    i8,
    i16,
    i32,
    i64,
    tags,
)
from ...share.interface import ShareStartPosition, SinceTimestamp
from ..assigned_partitions import NO_PARTITIONS, SHARED_MAX, AssignedPartitions

MEMBER, GROUP, TARGET, TARGET_MEMBER, CURRENT, PROGRESS = 10, 11, 12, 13, 14, 15
"""Versions of keys, which are the types of records. The values of TARGET and TARGET_MEMBER are those of a consumer
group."""
KINDS = frozenset({MEMBER, GROUP, TARGET, TARGET_MEMBER, CURRENT, PROGRESS})
OF_MEMBERS = frozenset({MEMBER, TARGET_MEMBER, CURRENT})


class ShareMemberValue(msgspec.Struct, frozen=True):
    """The metadata that a member has sent in its heartbeats."""

    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topics: tuple[str, ...] = ()


class ShareGroupValue(msgspec.Struct, frozen=True):
    """The epoch of a share group, and the hash of the topics for which it was computed."""

    epoch: int
    metadata_hash: int = 0


class ShareCurrentValue(msgspec.Struct, frozen=True):
    """The current assignment of a member. Other members may have the same partitions."""

    epoch: int
    previous_epoch: int
    assigned: AssignedPartitions = NO_PARTITIONS


class TopicProgress(msgspec.Struct, frozen=True):
    """The partitions of a topic for which a share group has share state.

    ``state_epochs`` has the state epoch of each partition, by number. A higher epoch resets the share state. ``making``
    has the partitions that may not be initialized yet, with their start positions. If ``deleting`` is true, the state
    of all partitions is being deleted.
    """

    name: str
    state_epochs: tuple[int, ...] = ()
    making: Mapping[int, ShareStartPosition] = MappingProxyType({})
    deleting: bool = False

    @property
    def initialized(self) -> frozenset[int]:
        """The partitions that are certainly initialized."""
        return frozenset() if self.deleting else frozenset(range(len(self.state_epochs))) - self.making.keys()

    @property
    def usable(self) -> int:
        """The number of partitions that can be assigned: all those before the first one that is not initialized."""
        return 0 if self.deleting else min(self.making, default=len(self.state_epochs))

    @property
    def is_stored(self) -> bool:
        return not self.making and not self.deleting


class ProgressValue(msgspec.Struct, frozen=True):
    """The topics in which a share group has share state."""

    topics: Mapping[TopicId, TopicProgress] = MappingProxyType({})


ShareValue: TypeAlias = ShareMemberValue | ShareGroupValue | ShareCurrentValue | ProgressValue


# --- record codec -----------------------------------------------------------------------------------------------------
# Encodes and decodes the values of records about share groups, in Kafka's format. No I/O.
#
# ShareGroupStatePartitionMetadataValue encodes a ProgressValue. Kafka has no fields for state epochs and first
# offsets, so these are in tagged fields, which Kafka ignores:
#
#     version: i16 = 0 | initializing partitions | initialized partitions | topics being deleted | tags |
#     partitions: compact array of | topic id | name | numbers: compact array of i32 | tags: 1000, 1001 |
#     topics:     compact array of | topic id | name | tags: 1000 |
#
# 1000 has the state epochs (compact array of i32), and 1001 where the partitions begin (compact array of i64; -1
# latest, -2 earliest, and -3 - T the first record from the time T on, in ms).


_EPOCHS, _STARTS = 1000, 1001
_NAMED_STARTS = {"latest": -1, "earliest": -2}
_STARTS_NAMED = {number: name for name, number in _NAMED_STARTS.items()}
_TIMES = -3
_STABLE = 0
"""Kafka's member state STABLE. Members of share groups have no other, because their partitions are never revoked."""


def encode_share_value(value: ShareValue) -> bytes:
    """Encode the value of a share group's record in ``__consumer_offsets``."""
    match value:
        case ShareMemberValue():
            subscription = compact(value.rack_id) + compact(value.client_id) + compact(value.client_host)
            return i16(0) + subscription + compact_array(value.topics, compact) + NO_TAGS
        case ShareGroupValue():
            return i16(0) + i32(value.epoch) + i64(value.metadata_hash) + NO_TAGS
        case ShareCurrentValue():
            epochs = i32(value.epoch) + i32(value.previous_epoch) + i8(_STABLE)
            return i16(0) + epochs + AssignedPartitions.of(value.assigned).encode() + NO_TAGS
        case ProgressValue():
            return i16(0) + _progress(value.topics) + NO_TAGS


def _progress(topics: Mapping[TopicId, TopicProgress]) -> bytes:
    making, initialized, deleting = [], [], []
    for topic_id in sorted(topics):
        topic = topics[topic_id]
        head = topic_id_bytes(topic_id) + compact(topic.name)
        if topic.deleting:
            deleting.append(head + tags({_EPOCHS: compact_array(topic.state_epochs, i32)}))
            continue
        encode = _of_partitions if len(topic.state_epochs) <= SHARED_MAX else _of_partitions.__wrapped__
        new, ready = encode(topic.state_epochs, tuple(topic.making.items()))
        if new:
            making.append(head + new)
        if ready:
            initialized.append(head + ready)
    return b"".join(compact_array(each, bytes) for each in (making, initialized, deleting))


@lru_cache(256)
def _of_partitions(epochs: tuple[int, ...], making: tuple[tuple[int, ShareStartPosition], ...]) -> tuple[bytes, bytes]:
    """Encode the list of a topic's initializing partitions, and that of its initialized ones; ``b""`` if empty."""
    topic = TopicProgress("", epochs, dict(making))
    numbers = sorted(topic.making)
    starts = compact_array([_encode_start(topic.making[number]) for number in numbers], i64)
    ready = sorted(topic.initialized)
    return _numbers(topic, numbers, {_STARTS: starts}) if numbers else b"", _numbers(topic, ready, {}) if ready else b""


def _numbers(topic: TopicProgress, numbers: Sequence[int], more: dict[int, bytes]) -> bytes:
    epochs = [topic.state_epochs[number] for number in numbers]
    return compact_array(numbers, i32) + tags({_EPOCHS: compact_array(epochs, i32), **more})


def _encode_start(start: ShareStartPosition) -> int:
    if isinstance(start, SinceTimestamp):
        return _TIMES - start.timestamp_ms
    return _NAMED_STARTS[start] if isinstance(start, str) else start


# --- decoding --------------------------------------------------------------------------------------------------------


def _read_member(reader: RecordCursor) -> ShareMemberValue:
    reader.i16()
    rack_id, client_id, client_host = reader.nullable_compact(), reader.compact(), reader.compact()
    return ShareMemberValue(rack_id, client_id, client_host, tuple(reader.compact_array(reader.compact)))


def _read_group(reader: RecordCursor) -> ShareGroupValue:
    reader.i16()
    return ShareGroupValue(reader.i32(), reader.i64())


def _read_current(reader: RecordCursor) -> ShareCurrentValue:
    reader.i16()
    epoch, previous, _ = reader.i32(), reader.i32(), reader.i8()
    return ShareCurrentValue(epoch, previous, AssignedPartitions.decode(reader))


def _read_progress(reader: RecordCursor) -> ProgressValue:
    reader.i16()
    names: dict[TopicId, str] = {}
    epochs: dict[TopicId, dict[int, int]] = {}
    making: dict[TopicId, dict[int, ShareStartPosition]] = {}

    def partitions(*, initialized: bool) -> None:
        topic_id = reader.uuid()
        names[topic_id] = reader.compact()
        numbers, more = reader.compact_array(reader.i32), reader.tagged_fields()
        epochs.setdefault(topic_id, {}).update(_pairs(numbers, _tagged(more, _EPOCHS, RecordCursor.i32)))
        if not initialized:
            starts = map(_read_start, _tagged(more, _STARTS, RecordCursor.i64))
            making[topic_id] = dict(_pairs(numbers, list(starts)))

    reader.compact_array(lambda: partitions(initialized=False))
    reader.compact_array(lambda: partitions(initialized=True))
    topics = {
        topic_id: TopicProgress(name, _by_number(epochs[topic_id]), making.get(topic_id, {}))
        for topic_id, name in names.items()
    }

    def deleted() -> None:
        topic_id, name = reader.uuid(), reader.compact()
        topics[topic_id] = TopicProgress(
            name, tuple(_tagged(reader.tagged_fields(), _EPOCHS, RecordCursor.i32)), deleting=True
        )

    reader.compact_array(deleted)
    return ProgressValue(topics)


def _tagged(more: dict[int, bytes], tag: int, read: Callable[[RecordCursor], int]) -> list[int]:
    reader = RecordCursor(more.get(tag, b"\1"))
    return reader.compact_array(lambda: read(reader))


def _pairs[T](numbers: list[int], values: list[T]) -> list[tuple[int, T]]:
    if len(numbers) != len(values):
        raise Malformed(f"there are {len(numbers)} partitions, but {len(values)} values for them")
    return list(zip(numbers, values, strict=True))


def _by_number(epochs: dict[int, int]) -> tuple[int, ...]:
    if sorted(epochs) != list(range(len(epochs))):
        raise Malformed(f"there is no progress in some of the first {max(epochs) + 1} partitions")
    return tuple(epochs[number] for number in range(len(epochs)))


def _read_start(number: int) -> ShareStartPosition:
    if number >= 0:
        return Offset(number)
    return SinceTimestamp(_TIMES - number) if number <= _TIMES else _STARTS_NAMED[number]


READERS: dict[int, Callable[[RecordCursor], ShareValue]] = {
    MEMBER: _read_member,
    GROUP: _read_group,
    CURRENT: _read_current,
    PROGRESS: _read_progress,
}
"""The functions that decode a value, by the version of its key."""
