"""Requests about single keys of a topic with ``key.index``: read their records, and append under a condition.

A request batches a client's concurrent lookups or appends for one leader. Each of them gets a result of its own.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Annotated

import msgspec

from ottla.common.reasons import ErrorInfo
from ottla.log.model import BrokerId, LeaderEpoch, Offset, TopicId

from .error_codes import ErrorCode
from .message import FetchOffset, Int32, Many, Message

INDEX_RETENTION = {"retention.bytes": "-1", "retention.ms": "-1"}
"""The defaults of a topic that is created with a key index: retention would cut off the beginning of each history."""
KEY_INDEX = "key.index"
HISTORY_PAGE_MAX = 1_000
FINGERPRINT_BYTES = 4


def fingerprint_of(key: bytes) -> bytes:
    """Return the beginning of a key's digest in the index. A collision only costs a lookup that finds nothing."""
    return blake2b(key, digest_size=16).digest()[:FINGERPRINT_BYTES]


def is_indexed(configs: Mapping[str, str]) -> bool:
    """Return whether a topic with these configs has a key index."""
    return configs.get(KEY_INDEX) == "true"


class KeyLookup(Message):
    """Requests a key's newest record, or with ``start`` up to ``limit`` of its records from that offset on.

    ``leader_epoch`` is that of the record before ``start``, if the client has read it and wants to notice its loss.
    Without a ``key``, it asks for the KeyChanges from ``start`` on, or only whether the partition's index can be used.
    """

    partition: Int32
    key: bytes | None
    start: FetchOffset | None = None
    limit: Annotated[int, msgspec.Meta(ge=1, le=HISTORY_PAGE_MAX)] = 1
    leader_epoch: Int32 | None = None


class ReadKeysRequest(Message, tag="read_keys"):
    """Look up keys on their partitions' leader. A request with one lookup may wait ``max_wait_ms`` for a result."""

    topic_id: TopicId
    lookups: Annotated[tuple[KeyLookup, ...], Many]
    max_wait_ms: Int32 = 0


class KeyRecord(Message):
    """A committed record, without its key."""

    offset: Offset
    timestamp_ms: int
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]
    leader_epoch: LeaderEpoch | None = None


class KeyChanges(Message):
    """The keys of a partition that may have new records between a lookup's ``start`` and ``end``.

    ``fingerprints`` are concatenated, or None if any key may have changed. ``has_marker`` means that a transaction has
    ended. ``end`` may be above the high watermark, so it is valid only within ``leader_epoch``.
    """

    end: Offset
    fingerprints: bytes | None
    has_marker: bool
    leader_epoch: LeaderEpoch
    partitions: int


class KeyResult(Message):
    """The result of a lookup or of a conditional append.

    Errors: OFFSET_NOT_AVAILABLE (the index is incomplete), UNSTABLE_OFFSET_COMMIT (an open transaction wrote the key),
    INVALID_CONFIG (the topic has no index), POLICY_VIOLATION (keys are in the wrong partition), and those of Produce.
    """

    error: ErrorCode = ErrorCode.NONE
    message: str = ""
    leader: BrokerId | None = None
    leader_epoch: LeaderEpoch | None = None
    records: tuple[KeyRecord, ...] = ()
    offset: Offset | None = None
    """Where a history may continue, the base offset of an append, or the key's newest offset in a conflict."""
    is_conflict: bool = False
    log_append_time_ms: int | None = None
    changes: KeyChanges | None = None
    is_pending: bool = False
    """An open transaction has records of the key behind those of this page of its history."""
    diverges_at: Offset | None = None
    """The log has lost the records of the lookup's ``leader_epoch`` from this offset on."""
    info: ErrorInfo | None = None


class KeysResponse(Message, tag="keys"):
    """The results in the order of the request. ``size`` counts the bytes of their records, for quotas."""

    results: tuple[KeyResult, ...]
    size: int = 0


class ConditionalAppend(Message):
    """One batch of an idempotent producer, whose records all have the same key.

    It is appended if that key's newest record has the offset ``after``. With None, the key must have no record, or a
    tombstone as its newest one. ``is_retry`` means that an earlier attempt may still arrive.
    """

    partition: Int32
    leader_epoch: LeaderEpoch
    size: Int32
    after: FetchOffset | None
    is_retry: bool = False


class AppendIfRequest(Message, tag="append_if"):
    """Append the batches that follow the header, each under its condition. The response waits for their commit."""

    topic_id: TopicId
    partitions: Annotated[tuple[ConditionalAppend, ...], Many]


KeyRequest = ReadKeysRequest | AppendIfRequest
