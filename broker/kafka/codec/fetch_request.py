"""Decodes Fetch requests by hand, since they are as frequent as the responses with records.

request   | replica id: i32 (to 14) | max wait ms: i32 | min bytes: i32 | max bytes: i32 | isolation: i8 |
            session id: i32 (7+) | session epoch: i32 (7+) | topics: array of
            | name: string, or id: 16 bytes (13+) | partitions: array of
              | index: i32 | current leader epoch: i32 (9+) | fetch offset: i64 | last fetched epoch: i32 (12+) |
                log start: i64 (5+) | max bytes: i32 | tags | | tags |
            forgotten topics (7+) | rack: string (11+) | tags |
"""

import struct
from collections.abc import Mapping
from typing import Any, NamedTuple

from ottla.log.model import TopicId, new_tuple
from ottla.protocol.fetch import FetchPartition, FetchRequest
from ottla.raft.metadata.image import MetadataImage, Topic

from ..produce import NO_TOPIC
from ..versions import SUPPORTED_VERSIONS, ApiKey
from .schema_reader import BoundedCursor
from .wire import NO_TOPIC_ID, Cursor, string, topic_id_of

TOPIC_IDS_SINCE = 13
INT32_MAX = 2**31 - 1
READ_COMMITTED = 1
FULL_FETCH_EPOCHS = (-1, 0)
_FLEXIBLE_SINCE = SUPPORTED_VERSIONS[ApiKey.FETCH].flexible
_LIMITS = struct.Struct(">iiib")
_LIMITS_AND_SESSION = struct.Struct(">iiibii")


class DecodedFetch(NamedTuple):
    """A decoded Fetch request.

    ``labels`` has each partition's topic as the client named it, encoded for the response. ``is_incremental``
    means that the request continues a fetch session (KIP-227). The epochs -1 and 0 do not, whatever the session id is.
    """

    is_incremental: bool
    request: FetchRequest
    labels: list[bytes]


def decode_fetch(
    frame: memoryview, position: int, version: int, topics: Mapping[str, Topic], bytes_max: int = INT32_MAX
) -> DecodedFetch:
    """Decode the request from ``position`` on. Raises Malformed.

    ``bytes_max`` limits the size of the response. A topic with an unknown name gets an id that no topic has. Limits
    below 1 count as 1, because the first batch is returned whatever they are (KIP-74).
    """
    flexible = version >= _FLEXIBLE_SINCE
    cursor = BoundedCursor(frame, position)
    if version <= 14:
        cursor.int32()  # the replica id: followers do not use this protocol
    limits = cursor.fields(_LIMITS_AND_SESSION) if version >= 7 else (*cursor.fields(_LIMITS), 0, -1)
    max_wait_ms, min_bytes, max_bytes, isolation, _, session_epoch = limits
    partitions: list[FetchPartition] = []
    labels: list[bytes] = []
    for _ in range(cursor.counted(flexible) or 0):
        topic_id, label = _topic(cursor, version, flexible, topics)
        for _ in range(cursor.counted(flexible) or 0):
            partitions.append(_partition(cursor, version, topic_id))
            cursor.tags(flexible)
            labels.append(label)
        cursor.tags(flexible)
    request = FetchRequest(
        max_wait_ms=max_wait_ms if max_wait_ms > 0 else 0,
        min_bytes=min_bytes if min_bytes > 0 else 0,
        max_bytes=max(1, min(max_bytes, bytes_max)),
        partitions=tuple(partitions),
        rack=_rack(cursor, version, flexible),
        committed=isolation == READ_COMMITTED,
        skips_empty=True,
    )
    return new_tuple(DecodedFetch, (session_epoch not in FULL_FETCH_EPOCHS, request, labels))


def _topic(cursor: BoundedCursor, version: int, flexible: bool, topics: Mapping[str, Topic]) -> tuple[TopicId, bytes]:
    if version >= TOPIC_IDS_SINCE:
        raw = bytes(cursor.raw(16))
        return NO_TOPIC if raw == NO_TOPIC_ID else topic_id_of(raw), raw
    name = cursor.string(flexible) or ""
    known = topics.get(name)
    return NO_TOPIC if known is None else known.topic_id, string(name, flexible)


def topic_name(image: MetadataImage, label: bytes, version: int) -> str | None:
    """Return the name of a requested topic, which need not exist, or None if no topic has the id."""
    if version < TOPIC_IDS_SINCE:
        return Cursor(memoryview(label)).string(version >= _FLEXIBLE_SINCE) or ""
    topic = None if label == NO_TOPIC_ID else image.topic_by_id(topic_id_of(label))
    return None if topic is None else topic.name


_LAYOUTS = {
    4: struct.Struct(">iqi"),
    5: struct.Struct(">iqqi"),
    9: struct.Struct(">iiqqi"),
    12: struct.Struct(">iiqiqi"),
}


def _partition(cursor: BoundedCursor, version: int, topic_id: TopicId) -> FetchPartition:
    current: Any = -1
    last: Any = -1
    if version >= 12:
        index, current, offset, last, _, max_bytes = cursor.fields(_LAYOUTS[12])
    elif version >= 9:
        index, current, offset, _, max_bytes = cursor.fields(_LAYOUTS[9])
    elif version >= 5:
        index, offset, _, max_bytes = cursor.fields(_LAYOUTS[5])
    else:
        index, offset, max_bytes = cursor.fields(_LAYOUTS[4])
    return FetchPartition(
        topic_id,
        index,
        offset,
        None if current < 0 else current,
        None if last < 0 else last,
        max_bytes if max_bytes > 0 else 1,
    )


def _rack(cursor: BoundedCursor, version: int, flexible: bool) -> str:
    if version < 11:
        return ""
    for _ in range(cursor.counted(flexible) or 0):  # topics forgotten by a fetch session; there are none
        cursor.raw(16) if version >= TOPIC_IDS_SINCE else cursor.string(flexible)
        cursor.raw(4 * (cursor.counted(flexible) or 0))
        cursor.tags(flexible)
    return cursor.string(flexible) or ""
