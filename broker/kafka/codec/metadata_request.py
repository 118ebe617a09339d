"""Decodes Metadata requests by hand. Every client sends one first, when Kafka's schemas may not be loaded yet.

request   | topics: array, null for all (1+) of | id: 16 bytes (10+) | name: string, or null (10+) | tags | |
            allow auto creation: i8 (4+) | cluster's operations: i8 (8-10) | topics' operations: i8 (8+) | tags |
"""

from typing import NamedTuple

from ottla.log.model import TopicId

from ..versions import ApiKey, is_flexible
from .schema_reader import BoundedCursor
from .wire import NO_TOPIC_ID, Malformed, topic_id_of

TOPIC_IDS_SINCE = 10


class RequestedTopic(NamedTuple):
    """A requested topic: by name, or by id if the name is None."""

    name: str | None
    topic_id: TopicId | None


class DecodedMetadata(NamedTuple):
    """A decoded Metadata request. ``topics`` is None for all topics.

    ``topic_operations`` and ``cluster_operations`` tell whether the client asks for its authorized operations.
    """

    topics: list[RequestedTopic] | None
    allow_auto_creation: bool
    topic_operations: bool
    cluster_operations: bool


def decode_metadata(frame: memoryview, position: int, version: int) -> DecodedMetadata:
    """Decode the request from ``position`` on. Raises Malformed."""
    flexible = is_flexible(ApiKey.METADATA, version)
    cursor = BoundedCursor(frame, position)
    count = cursor.counted(flexible)
    topics = None if count is None else [_read_topic(cursor, version, flexible) for _ in range(count)]
    if topics is None and version == 0:
        raise Malformed("a Metadata request of version 0 has null topics")
    allow = bool(cursor.raw(1)[0]) if version >= 4 else True
    cluster = bool(cursor.raw(1)[0]) if 8 <= version <= 10 else False
    of_topics = bool(cursor.raw(1)[0]) if version >= 8 else False
    return DecodedMetadata(topics or None if version == 0 else topics, allow, of_topics, cluster)


def _read_topic(cursor: BoundedCursor, version: int, flexible: bool) -> RequestedTopic:
    topic_id = None
    if version >= TOPIC_IDS_SINCE:
        raw = bytes(cursor.raw(16))
        topic_id = None if raw == NO_TOPIC_ID else topic_id_of(raw)
    name = cursor.string(flexible)
    if name is None and version < TOPIC_IDS_SINCE:
        raise Malformed("a topic's name is null")
    cursor.tags(flexible)
    return RequestedTopic(name, topic_id)
