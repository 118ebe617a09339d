"""The records of `__share_group_state`, in Kafka's format (ShareSnapshotKey, ShareSnapshotValue, ShareUpdateValue).

    key      | kind: i16 (0 snapshot, 1 update) | group: string | topic id: 16 bytes | partition: i32 |
    snapshot | version: i16 = 0 | snapshot epoch: i32 | state epoch: i32 | leader epoch: i32 | start: i64 |
               created ms: i64 | written ms: i64 | batches | tags |
    update   | version: i16 = 0 | snapshot epoch: i32 | leader epoch: i32 | start: i64 (-1: unchanged) | batches |
               tags |
    batches  | compact array of | first: i64 | last: i64 | state: i8 | acquisitions: i16 | tags | |

Tag 0 of both values is the number of finished jobs from ``start`` on (i32). Kafka has none of these tags, and ignores
them: 1003 of a value is the number of the leader's last write (i64), and 1004 the epoch of that leader (i32), if it is
not the value's leader epoch. 1000 of a batch says that the jobs are held (i8), 1001 is the time before which they are
not available (ms, i64), and 1002 the number of acquisitions that do not count (i16).
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ottla.log.model import LeaderEpoch, Offset
from ottla.protocol.primitives import Malformed, topic_id_bytes

from ...peers.share_messages import StateBatch, StoredState, merged
from ..record_format import RecordCursor, compact_array, i8, i16, i32, i64, string, tags
from .interface import SharePartitionKey

_SNAPSHOT, _UPDATE = 0, 1
_VERSION = 0
_FINISHED, _HELD, _NOT_BEFORE, _UNCOUNTED, _NUMBER, _WRITTEN = 0, 1000, 1001, 1002, 1003, 1004
_UNCHANGED = -1


class ShareSnapshot(NamedTuple):
    """The whole state of a share partition. ``made_ms`` is its creation time, which identifies it permanently.

    ``leader_epoch`` is that of the last leader that loaded the state, and ``written_epoch`` that of the last one that
    wrote something.
    """

    snapshot_epoch: int
    state_epoch: int
    leader_epoch: LeaderEpoch
    start: Offset
    made_ms: int
    written_ms: int
    jobs: tuple[StateBatch, ...]
    finished: int = 0
    number: int = 0
    written_epoch: LeaderEpoch = LeaderEpoch(-1)


class ShareUpdate(NamedTuple):
    """The changes since the last record. ``start`` is None if it is unchanged.

    If ``number`` is that of the record before, a leader has only loaded the state.
    """

    snapshot_epoch: int
    leader_epoch: LeaderEpoch
    start: Offset | None
    jobs: tuple[StateBatch, ...]
    finished: int = 0
    number: int = 0


class StateRecord(NamedTuple):
    """A record with its key. The value None removes the state."""

    key: SharePartitionKey
    value: ShareSnapshot | ShareUpdate | None


def encode_record(record: StateRecord) -> tuple[bytes, bytes | None]:
    """Return a record's key and value."""
    group, topic_id, partition = record.key
    kind = _UPDATE if isinstance(record.value, ShareUpdate) else _SNAPSHOT
    key = i16(kind) + string(group) + topic_id_bytes(topic_id) + i32(partition)
    return key, None if record.value is None else _encode_value(record.value)


def _encode_value(value: ShareSnapshot | ShareUpdate) -> bytes:
    if isinstance(value, ShareSnapshot):
        head = i32(value.state_epoch) + i32(value.leader_epoch) + i64(value.start)
        head += i64(value.made_ms) + i64(value.written_ms)
    else:
        head = i32(value.leader_epoch) + i64(_UNCHANGED if value.start is None else value.start)
    tagged = {}
    if value.finished:
        tagged[_FINISHED] = i32(min(value.finished, 2**31 - 1))
    if value.number:
        tagged[_NUMBER] = i64(value.number)
    if isinstance(value, ShareSnapshot) and value.written_epoch != value.leader_epoch:
        tagged[_WRITTEN] = i32(value.written_epoch)
    return i16(_VERSION) + i32(value.snapshot_epoch) + head + compact_array(value.jobs, _encode_range) + tags(tagged)


def _encode_range(jobs: StateBatch) -> bytes:
    tagged = {}
    if jobs.held:
        tagged[_HELD] = i8(1)
    if jobs.not_before_ms:
        tagged[_NOT_BEFORE] = i64(jobs.not_before_ms)
    if jobs.uncounted:
        tagged[_UNCOUNTED] = i16(jobs.uncounted)
    return i64(jobs.first) + i64(jobs.last) + i8(jobs.state) + i16(jobs.taking) + tags(tagged)


def decode_record(key: bytes, value: bytes | None) -> StateRecord | None:
    """Return the record, or None if a later release has written it. Raises Malformed."""
    reader = RecordCursor(key)
    kind = reader.i16()
    if kind not in (_SNAPSHOT, _UPDATE):
        return None
    name = SharePartitionKey(reader.text(), reader.uuid(), reader.i32())
    if value is None:
        return StateRecord(name, None)
    body = RecordCursor(value)
    version = body.i16()
    if version != _VERSION:
        raise Malformed(f"the state of a share partition has version {version}, not {_VERSION}")
    return StateRecord(name, _decode_snapshot(body) if kind == _SNAPSHOT else _decode_update(body))


def _decode_snapshot(reader: RecordCursor) -> ShareSnapshot:
    snapshot_epoch, state_epoch, leader_epoch = reader.i32(), reader.i32(), LeaderEpoch(reader.i32())
    start, made_ms, written_ms = Offset(reader.i64()), reader.i64(), reader.i64()
    jobs = tuple(reader.compact_array(lambda: _decode_range(reader)))
    tagged = reader.tagged_fields()
    written = LeaderEpoch(_number(tagged, _WRITTEN)) if _WRITTEN in tagged else leader_epoch
    return ShareSnapshot(
        snapshot_epoch,
        state_epoch,
        leader_epoch,
        start,
        made_ms,
        written_ms,
        jobs,
        _number(tagged, _FINISHED),
        _number(tagged, _NUMBER),
        written,
    )


def _decode_update(reader: RecordCursor) -> ShareUpdate:
    snapshot_epoch, leader_epoch, start = reader.i32(), LeaderEpoch(reader.i32()), reader.i64()
    jobs = tuple(reader.compact_array(lambda: _decode_range(reader)))
    tagged = reader.tagged_fields()
    finished, number = _number(tagged, _FINISHED), _number(tagged, _NUMBER)
    return ShareUpdate(snapshot_epoch, leader_epoch, None if start < 0 else Offset(start), jobs, finished, number)


def _decode_range(reader: RecordCursor) -> StateBatch:
    first, last, state, acquisition = Offset(reader.i64()), Offset(reader.i64()), reader.i8(), reader.i16()
    if state not in set(StoredState) or last < first:
        raise Malformed(f"jobs {first} to {last} have the unknown state {state}")
    tagged = reader.tagged_fields()
    held, not_before_ms, uncounted = (_number(tagged, tag) for tag in (_HELD, _NOT_BEFORE, _UNCOUNTED))
    return StateBatch(first, last, StoredState(state), acquisition, bool(held), not_before_ms, uncounted)


def _number(tagged: dict[int, bytes], tag: int) -> int:
    return int.from_bytes(tagged[tag], "big", signed=True) if tag in tagged else 0


# --- state batches ----------------------------------------------------------------------------------------------------


class StateBatches:
    """Sorted ranges that do not overlap. Offsets outside of them were never acquired."""

    def __init__(self, ranges: Iterable[StateBatch] = ()) -> None:
        self._ranges: list[StateBatch] = list(ranges)

    def __iter__(self) -> Iterator[StateBatch]:
        return iter(self._ranges)

    def __len__(self) -> int:
        return len(self._ranges)

    def put(self, new: StateBatch) -> None:
        """Replace the state of some jobs. A range of jobs that were never acquired removes them."""
        ranges = self._ranges
        at = bisect_left(ranges, new.first, key=_last)  # the first range that does not end before the new one
        end = at
        pieces: list[StateBatch] = []
        if at and new.continues(ranges[at - 1]):
            at -= 1
            pieces.append(ranges[at])
        while end < len(ranges) and ranges[end].first <= new.last:
            if ranges[end].first < new.first:
                pieces.append(ranges[end].between(Offset(0), Offset(new.first - 1)))
            end += 1
        if new.taking or new.state is not StoredState.AVAILABLE or new.not_before_ms:
            pieces.append(new)
        if end > 0 and ranges[end - 1 : end] and ranges[end - 1].last > new.last >= ranges[end - 1].first:
            pieces.append(ranges[end - 1].between(Offset(new.last + 1), ranges[end - 1].last))
        elif end < len(ranges) and ranges[end].continues(new):
            pieces.append(ranges[end])
            end += 1
        ranges[at:end] = merged(pieces)

    def drop_below(self, start: Offset) -> None:
        """Forget all jobs below ``start``."""
        ranges = self._ranges
        end = bisect_left(ranges, start, key=_last)
        del ranges[:end]
        if ranges and ranges[0].first < start:
            ranges[0] = ranges[0].between(start, ranges[0].last)


def _last(jobs: StateBatch) -> Offset:
    return jobs.last
