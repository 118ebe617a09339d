"""The records of `__consumer_offsets`, in Kafka's format, so that Kafka's tools can read them.

The schemas are in group-coordinator/src/main/resources/common/message of Kafka's source. A key starts with its version,
which is the type of the record. A value starts with its own version. A null value is a tombstone.
"""

import struct
from collections.abc import Callable
from enum import IntEnum
from functools import lru_cache
from typing import TypeAlias

import msgspec

from ottla.log.model import LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId
from ottla.protocol.primitives import INT16, INT32, NO_TAGS, Malformed, topic_id_bytes, topic_id_of

from ...security.visibility import ClientIdentity
from ..record_format import (
    RecordCursor,
    compact,
    compact_array,
    compact_octets,
    i8,
    i16,
    i32,
    i64,
    octets,
    string,
    tags,
)
from .assigned_partitions import NO_PARTITIONS, AssignedPartitions
from .share import records as share
from .share.records import READERS as SHARE_READERS, ShareValue, encode_share_value
from .streams import records as streams
from .streams.records import READERS as STREAMS_READERS, StreamsValue, encode_streams_value

OFFSET_COMMIT, GROUP, CONSUMER_GROUP, MEMBER, TARGET, TARGET_MEMBER, CURRENT = 1, 2, 3, 5, 6, 7, 8
"""Versions of keys. 0 is an older OffsetCommit with the same fields. 4, an early record of KIP-848 for topics, is
ignored. 9, 16 and 18 belong to early share groups and regular expressions, which Ottla does not store. 10 to 15 belong
to share groups (``share.records``), and 17 and 19 to 23 to streams groups (``streams.records``)."""


class _Struct(msgspec.Struct, frozen=True):
    pass


class OffsetCommitKey(_Struct, frozen=True, gc=False):
    """Key of a committed offset."""

    group_id: str
    topic: str
    partition: int


class GroupKey(_Struct, frozen=True):
    """The key of a record about a whole group. ``kind`` is the record type, such as CONSUMER_GROUP or TARGET."""

    kind: int
    group_id: str


class MemberKey(_Struct, frozen=True):
    """The key of a record about a group member. ``kind`` is the record type, such as MEMBER or CURRENT."""

    kind: int
    group_id: str
    member_id: str


ACTIVE, DORMANT, EXPIRED = 0, 1, 2
"""States of a committed offset; see ``offsets``."""
STATE_TAG = 10_000
"""The tagged field of a state other than ACTIVE. Older releases skip it, and delete the offset at their next sweep."""


class CommittedOffset(_Struct, frozen=True, gc=False):
    """Kafka's OffsetCommitValue. ``timestamp_ms`` is the time of the commit."""

    offset: Offset
    leader_epoch: LeaderEpoch | None
    metadata: str
    timestamp_ms: int
    topic_id: TopicId | None = None
    state: int = ACTIVE


SAVED_OFFSET = 10_000
"""The version of a SavedOffsetKey. Kafka has no such record, and its tools skip it."""


class SavedOffsetKey(_Struct, frozen=True, gc=False):
    """Key of an offset that is kept after it was replaced; see ``saved_offsets``."""

    group_id: str
    point: int
    topic_id: TopicId
    partition: int


class Cause(IntEnum):
    """What has replaced a saved offset; see ``undo``. REMOVAL is that of the whole group."""

    RESET = 0
    TENTATIVE = 1
    REMOVAL = 2


class SavedOffset(_Struct, frozen=True, gc=False):
    """A replaced offset, which is None if the partition had none. ``version`` counts its undos."""

    topic: str
    offset: CommittedOffset | None
    saved_ms: int
    cause: Cause = Cause.RESET
    version: int = 0


class ClassicMemberValue(_Struct, frozen=True):
    """A member in a ClassicGroupValue."""

    member_id: str
    instance_id: str | None
    client_id: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    subscription: bytes
    assignment: bytes
    client_host: str = ""


class ClassicGroupValue(_Struct, frozen=True):
    """Kafka's GroupMetadataValue: a classic group, written when it becomes stable or empty."""

    protocol_type: str
    generation: int
    protocol: str | None
    leader: str | None
    timestamp_ms: int
    members: tuple[ClassicMemberValue, ...]


class ConsumerGroupValue(_Struct, frozen=True):
    """The epoch of a consumer group.

    ``metadata_hash`` is the hash of the subscribed topics, so that a change is noticed after a failover too.
    """

    epoch: int
    metadata_hash: int = 0


class ClassicMetadata(_Struct, frozen=True):
    """Data of a consumer group's member that uses the classic protocol.

    ``protocols`` has its assignors, the preferred one first, each with the encoded subscription.
    """

    session_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]


class MemberValue(_Struct, frozen=True):
    """The metadata that a member of a consumer group has sent in its heartbeats.

    ``regex`` selects further topics besides ``topics``. ``classic`` is set if the member uses the classic protocol.
    With a ``regex``, ``identity`` is the client whose ACLs limit the matches.
    """

    instance_id: str | None
    rack_id: str | None
    client_id: str
    topics: tuple[str, ...]
    rebalance_timeout_ms: int
    assignor: str | None
    regex: str | None = None
    classic: ClassicMetadata | None = None
    client_host: str = ""
    identity: ClientIdentity | None = None


IDENTITY_TAG = 10_000
"""The tagged field of a member's identity. Kafka, which skips unknown ones, numbers its own from 0."""


class TargetValue(_Struct, frozen=True):
    """The epoch for which a group's target assignment was computed."""

    epoch: int


class TargetMemberValue(_Struct, frozen=True):
    """The target assignment of a member."""

    partitions: AssignedPartitions


STABLE, UNREVOKED, UNRELEASED = 0, 1, 2
"""States of a member. STABLE: it has its target assignment. UNREVOKED: it must still give up partitions. UNRELEASED: it
waits for partitions that others must give up."""


class CurrentValue(_Struct, frozen=True):
    """A member's current assignment. It owns the partitions in ``revoking`` until it confirms their revocation."""

    epoch: int
    previous_epoch: int
    state: int
    assigned: AssignedPartitions
    revoking: AssignedPartitions = NO_PARTITIONS


GroupRecordKey: TypeAlias = OffsetCommitKey | SavedOffsetKey | GroupKey | MemberKey
GroupRecordValue: TypeAlias = (
    CommittedOffset
    | SavedOffset
    | ClassicGroupValue
    | ConsumerGroupValue
    | MemberValue
    | TargetValue
    | TargetMemberValue
    | CurrentValue
    | ShareValue
    | StreamsValue
)


class GroupRecord(_Struct, frozen=True, gc=False):
    """One record of `__consumer_offsets`. If ``value`` is None, it deletes ``key``.

    ``producer`` is the id and epoch of the producer in whose transaction an offset is committed.
    """

    key: GroupRecordKey
    value: GroupRecordValue | None
    producer: tuple[ProducerId, ProducerEpoch] | None = None


# --- encoding --------------------------------------------------------------------------------------------------------

_OFFSET_START = struct.Struct(">hqi")  # version, offset, leader epoch


def encode_key(key: GroupRecordKey) -> bytes:
    """Encode a record's key."""
    if isinstance(key, OffsetCommitKey):
        return _offset_key_prefix(key.group_id, key.topic) + INT32.pack(key.partition)
    if isinstance(key, SavedOffsetKey):
        partition = topic_id_bytes(key.topic_id) + i32(key.partition)
        return i16(SAVED_OFFSET) + string(key.group_id) + i64(key.point) + partition
    if isinstance(key, MemberKey):
        return i16(key.kind) + string(key.group_id) + string(key.member_id)
    return i16(key.kind) + string(key.group_id)


@lru_cache(4096)
def _offset_key_prefix(group_id: str, topic: str) -> bytes:
    return i16(OFFSET_COMMIT) + string(group_id) + string(topic)


def encode_value(value: GroupRecordValue) -> bytes:
    """Encode a record's value."""
    if isinstance(value, CommittedOffset):
        return _offset(value)
    if isinstance(value, ShareValue):
        return encode_share_value(value)
    match value:
        case SavedOffset():
            head = i16(0) + compact(value.topic) + i64(value.saved_ms) + i8(value.cause) + i32(value.version)
            return head + tags({} if value.offset is None else {0: _offset(value.offset)})
        case ClassicGroupValue():
            return _classic(value)
        case ConsumerGroupValue():
            hashed = {0: i64(value.metadata_hash)} if value.metadata_hash else {}
            return i16(0) + i32(value.epoch) + tags(hashed)
        case MemberValue():
            return _member(value)
        case TargetValue():
            return i16(0) + i32(value.epoch) + NO_TAGS
        case TargetMemberValue():
            return i16(0) + _partitions(value.partitions) + NO_TAGS
        case CurrentValue():
            epochs = i32(value.epoch) + i32(value.previous_epoch) + i8(value.state)
            return i16(0) + epochs + _partitions(value.assigned) + _partitions(value.revoking) + NO_TAGS
        case _:
            return encode_streams_value(value)


def _offset(value: CommittedOffset) -> bytes:
    epoch = -1 if value.leader_epoch is None else value.leader_epoch
    if value.topic_id is None:
        return _OFFSET_START.pack(3, value.offset, epoch) + string(value.metadata) + i64(value.timestamp_ms)
    end = i64(value.timestamp_ms) + _offset_tags(value.topic_id, value.state)
    return _OFFSET_START.pack(4, value.offset, epoch) + compact(value.metadata) + end


@lru_cache(1024)
def _offset_tags(topic_id: TopicId, state: int) -> bytes:
    return tags({0: topic_id_bytes(topic_id)} | ({} if state == ACTIVE else {STATE_TAG: i8(state)}))


def _classic(value: ClassicGroupValue) -> bytes:
    head = i16(3) + string(value.protocol_type) + i32(value.generation) + string(value.protocol) + string(value.leader)
    members = [
        string(member.member_id)
        + string(member.instance_id)
        + string(member.client_id)
        + string(member.client_host)
        + i32(member.rebalance_timeout_ms)
        + i32(member.session_timeout_ms)
        + octets(member.subscription)
        + octets(member.assignment)
        for member in value.members
    ]
    return head + i64(value.timestamp_ms) + i32(len(members)) + b"".join(members)


def _member(value: MemberValue) -> bytes:
    tagged = {} if value.classic is None else {0: _classic_metadata(value.classic)}
    if value.identity is not None:
        principal, host, roles = value.identity
        tagged[IDENTITY_TAG] = compact(principal) + compact(host) + compact_array(sorted(roles), compact)
    return (
        i16(0)
        + compact(value.instance_id)
        + compact(value.rack_id)
        + compact(value.client_id)
        + compact(value.client_host)
        + compact_array(value.topics, compact)
        + compact(value.regex)
        + i32(value.rebalance_timeout_ms)
        + compact(value.assignor)
        + tags(tagged)
    )


def _classic_metadata(value: ClassicMetadata) -> bytes:
    """Encode the metadata of a classic member as a nullable struct, whose first byte says that it is not null."""
    protocols = compact_array(value.protocols, lambda each: compact(each[0]) + compact_octets(each[1]) + NO_TAGS)
    return i8(1) + i32(value.session_timeout_ms) + protocols + NO_TAGS


def _partitions(partitions: AssignedPartitions) -> bytes:
    return AssignedPartitions.of(partitions).encode()


# --- decoding --------------------------------------------------------------------------------------------------------


def decode_record(key: bytes, value: bytes | None) -> GroupRecord | None:
    """Decode a record. Returns None for types of records that Ottla does not use. Raises Malformed."""
    reader = RecordCursor(key)
    version = reader.i16()
    if version in (0, OFFSET_COMMIT):
        parsed: GroupRecordKey = OffsetCommitKey(reader.text(), reader.text(), reader.i32())
    elif version == SAVED_OFFSET:
        parsed = SavedOffsetKey(reader.text(), reader.i64(), reader.uuid(), reader.i32())
    elif version in _OF_MEMBERS:
        parsed = MemberKey(version, reader.text(), reader.text())
    elif version in _VALUES:
        parsed = GroupKey(version, reader.text())
    else:
        return None
    return GroupRecord(parsed, None if value is None else _VALUES[version](RecordCursor(value)))


# | version: 4 | offset: i64 | leader epoch: i32 | metadata: compact string | timestamp ms: i64 | 1, 0, 16 | topic id |
_OFFSET_END = struct.Struct(">q3s16s")
_METADATA_AT = _OFFSET_START.size + 1
_OFFSET_BYTES_MIN = _METADATA_AT + _OFFSET_END.size
_SHORT_METADATA_MAX = 0x7E  # its length is a varint of one byte
_TOPIC_ID_TAG = b"\x01\x00\x10"  # one tagged field, number 0, of 16 bytes
_OFFSET_KEY_START = struct.Struct(">hh")  # version, length of the group id


def decode_offset_commit(
    key: bytes, value: bytes, producer: tuple[ProducerId, ProducerEpoch] | None
) -> GroupRecord | None:
    """Fast path of ``decode_record`` for the usual record: a committed offset with a topic id and short metadata.

    Returns None for every other record, and for invalid bytes.
    """
    size = len(value) - _OFFSET_BYTES_MIN
    if not 0 <= size <= _SHORT_METADATA_MAX or (names := _names_in(key[:-4])) is None:
        return None
    version, offset, epoch = _OFFSET_START.unpack_from(value)
    timestamp_ms, tag, topic_id = _OFFSET_END.unpack_from(value, _METADATA_AT + size)
    if version != 4 or value[_METADATA_AT - 1] != size + 1 or tag != _TOPIC_ID_TAG:
        return None
    try:
        metadata = value[_METADATA_AT : _METADATA_AT + size].decode() if size else ""
    except UnicodeDecodeError:
        return None
    return GroupRecord(
        OffsetCommitKey(names[0], names[1], INT32.unpack(key[-4:])[0]),
        CommittedOffset(offset, None if epoch < 0 else epoch, metadata, timestamp_ms, topic_id_of(topic_id)),
        producer,
    )


@lru_cache(1024)
def _names_in(prefix: bytes) -> tuple[str, str] | None:
    """Return the group id and topic in the prefix of an offset commit's key, or None if it is another kind of key."""
    try:
        version, size = _OFFSET_KEY_START.unpack_from(prefix)
        end = _OFFSET_KEY_START.size + size
        if version != OFFSET_COMMIT or size < 0 or INT16.unpack_from(prefix, end)[0] != len(prefix) - end - 2:
            return None
        return prefix[_OFFSET_KEY_START.size : end].decode(), prefix[end + 2 :].decode()
    except struct.error, UnicodeDecodeError:
        return None


def _read_offset(reader: RecordCursor) -> CommittedOffset:
    version = reader.i16()
    if version not in (3, 4):
        raise Malformed(f"OffsetCommitValue {version} is not supported")
    offset, epoch = Offset(reader.i64()), reader.i32()
    metadata = reader.compact() if version == 4 else reader.text()
    timestamp_ms = reader.i64()
    tagged = reader.tagged_fields() if version == 4 else {}
    topic_id = RecordCursor(tagged[0]).uuid() if 0 in tagged else None
    state = RecordCursor(tagged[STATE_TAG]).i8() if STATE_TAG in tagged else ACTIVE
    return CommittedOffset(offset, None if epoch < 0 else LeaderEpoch(epoch), metadata, timestamp_ms, topic_id, state)


def _read_saved(reader: RecordCursor) -> SavedOffset:
    reader.i16()
    topic, saved_ms, cause, version = reader.compact(), reader.i64(), reader.i8(), reader.i32()
    if cause not in tuple(Cause):
        raise Malformed(f"a saved offset has the unknown cause {cause}")
    offset = _read_offset(RecordCursor(tagged[0])) if 0 in (tagged := reader.tagged_fields()) else None
    return SavedOffset(topic, offset, saved_ms, Cause(cause), version)


def _read_classic(reader: RecordCursor) -> ClassicGroupValue:
    if (version := reader.i16()) != 3:
        raise Malformed(f"GroupMetadataValue {version}")
    protocol_type, generation = reader.text(), reader.i32()
    protocol, leader, timestamp_ms = reader.nullable_text(), reader.nullable_text(), reader.i64()
    members = reader.array(lambda: _read_classic_member(reader))
    return ClassicGroupValue(protocol_type, generation, protocol, leader, timestamp_ms, tuple(members))


def _read_classic_member(reader: RecordCursor) -> ClassicMemberValue:
    member_id, instance_id, client_id = reader.text(), reader.nullable_text(), reader.text()
    host, rebalance, session = reader.text(), reader.i32(), reader.i32()
    subscription, assignment = reader.octets(), reader.octets()
    return ClassicMemberValue(member_id, instance_id, client_id, rebalance, session, subscription, assignment, host)


def _read_group(reader: RecordCursor) -> ConsumerGroupValue:
    reader.i16()
    epoch = reader.i32()
    hashed = reader.tagged_fields().get(0)
    return ConsumerGroupValue(epoch, 0 if hashed is None else RecordCursor(hashed).i64())


def _read_member(reader: RecordCursor) -> MemberValue:
    reader.i16()
    instance_id, rack_id, client_id = reader.nullable_compact(), reader.nullable_compact(), reader.compact()
    client_host = reader.compact()
    topics, regex = reader.compact_array(reader.compact), reader.nullable_compact()
    rebalance_timeout_ms, assignor = reader.i32(), reader.nullable_compact()
    tagged = reader.tagged_fields()
    classic = _read_classic_metadata(RecordCursor(tagged[0])) if 0 in tagged else None
    identity = _read_identity(RecordCursor(tagged[IDENTITY_TAG])) if IDENTITY_TAG in tagged else None
    return MemberValue(
        *(instance_id, rack_id, client_id, tuple(topics), rebalance_timeout_ms, assignor, regex, classic, client_host),
        identity=identity,
    )


def _read_identity(reader: RecordCursor) -> ClientIdentity:
    return ClientIdentity(reader.compact(), reader.compact(), frozenset(reader.compact_array(reader.compact)))


def _read_classic_metadata(reader: RecordCursor) -> ClassicMetadata | None:
    if reader.i8() < 0:
        return None

    def protocol() -> tuple[str, bytes]:
        name, metadata = reader.compact(), reader.compact_octets()
        reader.tagged_fields()
        return name, metadata

    return ClassicMetadata(reader.i32(), tuple(reader.compact_array(protocol)))


def _read_target(reader: RecordCursor) -> TargetValue:
    reader.i16()
    return TargetValue(reader.i32())


def _read_target_member(reader: RecordCursor) -> TargetMemberValue:
    reader.i16()
    return TargetMemberValue(AssignedPartitions.decode(reader))


def _read_current(reader: RecordCursor) -> CurrentValue:
    reader.i16()
    epoch, previous, state = reader.i32(), reader.i32(), reader.i8()
    return CurrentValue(epoch, previous, state, AssignedPartitions.decode(reader), AssignedPartitions.decode(reader))


_OF_MEMBERS = {MEMBER, TARGET_MEMBER, CURRENT, *share.OF_MEMBERS, *streams.OF_MEMBERS}
_VALUES: dict[int, Callable[[RecordCursor], GroupRecordValue]] = {
    0: _read_offset,
    OFFSET_COMMIT: _read_offset,
    SAVED_OFFSET: _read_saved,
    GROUP: _read_classic,
    CONSUMER_GROUP: _read_group,
    MEMBER: _read_member,
    TARGET: _read_target,
    TARGET_MEMBER: _read_target_member,
    CURRENT: _read_current,
    share.TARGET: _read_target,
    share.TARGET_MEMBER: _read_target_member,
    streams.TARGET: _read_target,
    **SHARE_READERS,
    **STREAMS_READERS,
}
