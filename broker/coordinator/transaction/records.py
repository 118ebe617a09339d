"""The records of `__transaction_state`, in Kafka's format (TransactionLogKey.json and TransactionLogValue.json).

    key     | version: i16 = 0 | transactional id: string |
    value   | version: i16 = 1 | producer id: i64 | epoch: i16 | timeout ms: i32 | state: i8 |
              topics: compact array or null of | name | partitions: compact array of i32 | tags | |
              last update ms: i64 | start ms: i64 (-1: none) |
              tags: 0 previous producer id: i64, 1 next producer id: i64, 2 version of the client's transaction: i16,
                    1000 last epoch: i16, 1001 kept partitions: i8 |

A tag with its default value is left out. Kafka has no tags from 1000 on, and ignores them.
"""

from collections.abc import Mapping
from enum import IntEnum
from itertools import groupby
from typing import NamedTuple

from ottla.log.model import ProducerId, TopicPartition
from ottla.protocol.primitives import Malformed, uvarint

from ..record_format import (
    RecordCursor,
    compact,
    compact_array,
    i8,
    i16,
    i32,
    i64,
    string,
    tags,
)

NO_PRODUCER = ProducerId(-1)
NO_EPOCH = -1
EPOCH_MAX = 32_766
"""The highest epoch of a client. The end of its transaction has 32767, and then the client gets a new producer id."""
KEY_VERSION, VALUE_VERSION = 0, 1
_PREVIOUS, _NEXT, _VERSION, _LAST_EPOCH, _KEPT = 0, 1, 2, 1000, 1001


class TransactionState(IntEnum):
    """The state of a transactional id, with Kafka's numbers."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def is_decided(self) -> bool:
        """Whether a transaction is decided, but not all of its partitions have its marker yet."""
        return self in (TransactionState.PREPARE_COMMIT, TransactionState.PREPARE_ABORT)


STATE_NAMES: Mapping[TransactionState, str] = {
    TransactionState.EMPTY: "Empty",
    TransactionState.ONGOING: "Ongoing",
    TransactionState.PREPARE_COMMIT: "PrepareCommit",
    TransactionState.PREPARE_ABORT: "PrepareAbort",
    TransactionState.COMPLETE_COMMIT: "CompleteCommit",
    TransactionState.COMPLETE_ABORT: "CompleteAbort",
}
"""Kafka's names of the states."""


class Kept(IntEnum):
    """Whether a commit's partitions stay added for the transaction of the current epoch."""

    NO = 0
    YES = 1
    TIMED_OUT = 2  # yes, but that transaction has timed out before the commit was complete, and can only abort


class TransactionMetadata(NamedTuple):
    """The current transaction of one transactional id, or the last one.

    ``version`` is 2 if the end of the transaction raises the epoch (KIP-890), and 0 otherwise. ``last_epoch`` is the
    epoch that a client had when it requested the current one. It is kept in case the response was lost (KIP-360).
    ``next_producer_id`` replaces the producer id, whose epochs are used up, when the transaction has ended.
    """

    producer_id: ProducerId
    epoch: int
    timeout_ms: int
    state: TransactionState = TransactionState.EMPTY
    partitions: frozenset[TopicPartition] = frozenset()
    updated_ms: int = -1
    started_ms: int = -1
    version: int = 0
    previous_producer_id: ProducerId = NO_PRODUCER
    next_producer_id: ProducerId = NO_PRODUCER
    last_epoch: int = NO_EPOCH
    kept: Kept = Kept.NO


class TransactionRecord(NamedTuple):
    """A record of the transaction log: the new state of a transactional id, or None as a tombstone."""

    transactional_id: str
    transaction: TransactionMetadata | None


def encode_key(transactional_id: str) -> bytes:
    """Encode a transactional id as the key of a record in `__transaction_state`."""
    return i16(KEY_VERSION) + string(transactional_id)


def encode_value(transaction: TransactionMetadata) -> bytes:
    """Encode a transaction's metadata as the value of a record in `__transaction_state`."""
    tagged = {
        _PREVIOUS: (transaction.previous_producer_id, NO_PRODUCER, i64),
        _NEXT: (transaction.next_producer_id, NO_PRODUCER, i64),
        _VERSION: (transaction.version, 0, i16),
        _LAST_EPOCH: (transaction.last_epoch, NO_EPOCH, i16),
        _KEPT: (transaction.kept, Kept.NO, i8),
    }
    return b"".join(
        (
            i16(VALUE_VERSION),
            i64(transaction.producer_id),
            i16(transaction.epoch),
            i32(transaction.timeout_ms),
            i8(transaction.state),
            _encode_topics(transaction),
            i64(transaction.updated_ms),
            i64(transaction.started_ms),
            tags({number: encode(value) for number, (value, default, encode) in tagged.items() if value != default}),
        )
    )


def _encode_topics(transaction: TransactionMetadata) -> bytes:
    if transaction.state is TransactionState.EMPTY:
        return uvarint(0)
    by_topic = groupby(sorted(transaction.partitions), key=lambda each: each.topic)
    topics = [(topic, [each.partition for each in partitions]) for topic, partitions in by_topic]
    return compact_array(topics, lambda each: compact(each[0]) + compact_array(each[1], i32) + tags({}))


def decode_record(key: bytes, value: bytes | None) -> TransactionRecord | None:
    """Decode a record of the transaction log, or return None if its key's version is unknown. Raises Malformed."""
    reader = RecordCursor(key)
    if reader.i16() != KEY_VERSION:
        return None
    transactional_id = reader.text()
    return TransactionRecord(transactional_id, None if value is None else _decode_value(value))


def _decode_value(value: bytes) -> TransactionMetadata:
    reader = RecordCursor(value)
    version = reader.i16()
    if version != VALUE_VERSION:
        raise Malformed(f"a transaction has version {version}, not {VALUE_VERSION}")
    producer_id, epoch, timeout_ms, state = ProducerId(reader.i64()), reader.i16(), reader.i32(), reader.i8()
    if state not in set(TransactionState):
        raise Malformed(f"a transaction has the unknown state {state}")

    def topic() -> list[TopicPartition]:
        name = reader.compact()
        partitions = [TopicPartition(name, number) for number in reader.compact_array(reader.i32)]
        reader.tagged_fields()
        return partitions

    partitions = frozenset(each for some in reader.compact_array(topic) for each in some)
    updated_ms, started_ms = reader.i64(), reader.i64()
    tagged = reader.tagged_fields()

    def number(tag: int, default: int) -> int:
        return int.from_bytes(tagged[tag], "big", signed=True) if tag in tagged else default

    if (kept := number(_KEPT, Kept.NO)) not in set(Kept):
        raise Malformed(f"a transaction has the unknown value {kept} for its kept partitions")
    return TransactionMetadata(
        producer_id,
        epoch,
        timeout_ms,
        TransactionState(state),
        partitions,
        updated_ms,
        started_ms,
        number(_VERSION, 0),
        ProducerId(number(_PREVIOUS, NO_PRODUCER)),
        ProducerId(number(_NEXT, NO_PRODUCER)),
        number(_LAST_EPOCH, NO_EPOCH),
        Kept(kept),
    )
