"""Format of the write-ahead log of Raft. Pure functions.

    file    | magic: 8s | version: u32 | crc32c of the 12 bytes before: u32 |   then records, back to back

    record  | length: u32 | crc: u32 | type: u8 | synced: u64 | payload ... |
              length   of type, synced and payload together
              crc      crc32c of the record's own position in the file (u64), then of type, synced and payload: so a
                       record that was copied to another position, or is quoted inside a command, is not valid there
              synced   the file was known to be durable below this position when the record was written

    APPEND     1  | index: u64 | term: u64 | command ... |
    TRUNCATE   2  | from_index: u64 |                         this entry and all after it are dropped
    HARDSTATE  3  | term: u64 | voted_for: u32 |              0 is no vote; node ids start at 1
    START      4  | index: u64 | term: u64 |                  the entry before this file's first
    RESET      5  | index: u64 | term: u64 |                  as START, and all entries of earlier files are dropped

Every file but the very first begins with START or RESET, and then HARDSTATE, so that earlier files can be deleted. All
integers are big-endian. ``synced`` distinguishes a torn tail from damage: invalid bytes may be cut off only if no later
record says that they were durable.
"""

import enum
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from ottla.log.batch.checksum import crc32c

MAX_COMMAND_BYTES = 1 << 20
"""The largest command, without its type byte."""

FILE_HEADER = struct.Struct(">8sII")
_MAGIC = b"OTTLAWAL"
_VERSION = 1

_PREFIX = struct.Struct(">II")
_HEAD = struct.Struct(">BQ")
_POSITION = struct.Struct(">Q")
_APPEND = struct.Struct(">QQ")
_TRUNCATE = struct.Struct(">Q")
_HARD_STATE = struct.Struct(">QI")
_START = struct.Struct(">QQ")
_MAX_LENGTH = _HEAD.size + _APPEND.size + MAX_COMMAND_BYTES + 1


WAL_DAMAGED = "OTTLA-WAL-DAMAGED"
WAL_ADVICE = "Restore the file, or see 'A disk is lost' in docs/troubleshooting.md."


class WalDamaged(Exception):
    """Synced bytes of the Raft log are damaged, so the node must not vote with this log."""

    def __init__(self, problem: str) -> None:
        self.code = WAL_DAMAGED
        self.problem = problem
        self.message = f"{problem} {WAL_ADVICE}"
        super().__init__(f"{WAL_DAMAGED}: {self.message}")


class _Type(enum.IntEnum):
    APPEND = 1
    TRUNCATE = 2
    HARD_STATE = 3
    START = 4
    RESET = 5


@dataclass(frozen=True, slots=True)
class Append:
    """One log entry."""

    index: int
    term: int
    command: bytes


@dataclass(frozen=True, slots=True)
class Truncate:
    """The entry ``from_index`` and all after it are dropped."""

    from_index: int


@dataclass(frozen=True, slots=True)
class HardState:
    """The term, and the node voted for in it, which a voter must never forget (Raft paper, figure 2)."""

    term: int
    voted_for: int | None


@dataclass(frozen=True, slots=True)
class FileStart:
    """Start of a file that continues after entry ``index`` of ``term``, the last one of the file before."""

    index: int
    term: int


@dataclass(frozen=True, slots=True)
class Reset:
    """Start of a file after a snapshot has replaced all earlier entries; the next entry is ``index`` + 1."""

    index: int
    term: int


WalRecord: TypeAlias = Append | Truncate | HardState | FileStart | Reset


class PositionedRecord(NamedTuple):
    """A decoded record, the position after it, and the file's synced position when the record was written."""

    record: WalRecord
    end: int
    synced: int


def encode_file_header() -> bytes:
    """Return the header of a log file."""
    start = FILE_HEADER.pack(_MAGIC, _VERSION, 0)[:-4]
    return start + crc32c(start).to_bytes(4, "big")


def check_file_header(data: bytes) -> None:
    """Raise WalDamaged unless ``data`` starts with the header of a log file."""
    if data[: FILE_HEADER.size] != encode_file_header():
        raise WalDamaged("there is no write-ahead log header of this version at byte 0.")


def encode_record(record: WalRecord, position: int, synced: int) -> bytes:
    """Return the encoded record. It is valid only at this ``position`` of the file."""
    match record:
        case Append():
            body = _HEAD.pack(_Type.APPEND, synced) + _APPEND.pack(record.index, record.term) + record.command
        case Truncate():
            body = _HEAD.pack(_Type.TRUNCATE, synced) + _TRUNCATE.pack(record.from_index)
        case HardState():
            body = _HEAD.pack(_Type.HARD_STATE, synced) + _HARD_STATE.pack(record.term, record.voted_for or 0)
        case FileStart():
            body = _HEAD.pack(_Type.START, synced) + _START.pack(record.index, record.term)
        case Reset():
            body = _HEAD.pack(_Type.RESET, synced) + _START.pack(record.index, record.term)
    return _PREFIX.pack(len(body), _crc(position, body)) + body


def decode_record(data: bytes, position: int) -> PositionedRecord | None:
    """Return the record at ``position`` of ``data`` (the whole file), or None if there is no complete, valid one."""
    if position + _PREFIX.size + _HEAD.size > len(data):
        return None
    length, crc = _PREFIX.unpack_from(data, position)
    start, end = position + _PREFIX.size, position + _PREFIX.size + length
    if not _HEAD.size <= length <= _MAX_LENGTH or end > len(data) or _crc(position, data[start:end]) != crc:
        return None
    kind, synced = _HEAD.unpack_from(data, start)
    record = _decode_payload(kind, data[start + _HEAD.size : end])
    return None if record is None else PositionedRecord(record, end, synced)


def decode_file(data: bytes) -> Iterator[PositionedRecord]:
    """Yield every record up to a torn tail, if there is one. Raises WalDamaged on any other damage."""
    check_file_header(data)
    position = FILE_HEADER.size
    while position < len(data):
        placed = decode_record(data, position)
        if placed is None:
            _refuse_damage(data, position)
            return
        yield placed
        position = placed.end


def _refuse_damage(data: bytes, position: int) -> None:
    # A power failure may keep a later page of the unsynced tail and lose an earlier one. So a valid record further on
    # does not prove damage, unless it says that the invalid bytes were durable before it.
    for candidate in range(position + 1, len(data) - _PREFIX.size - _HEAD.size + 1):
        placed = decode_record(data, candidate)
        if placed is not None and placed.synced > position:
            raise WalDamaged(
                f"the record at byte {position} is invalid, but the one at byte {candidate} says that it was durable."
            )


def _decode_payload(kind: int, payload: bytes) -> WalRecord | None:
    if kind == _Type.APPEND and len(payload) > _APPEND.size:
        index, term = _APPEND.unpack_from(payload)
        return Append(index, term, payload[_APPEND.size :])
    if kind == _Type.TRUNCATE and len(payload) == _TRUNCATE.size:
        return Truncate(*_TRUNCATE.unpack(payload))
    if kind == _Type.HARD_STATE and len(payload) == _HARD_STATE.size:
        term, voted_for = _HARD_STATE.unpack(payload)
        return HardState(term, voted_for or None)
    if kind in (_Type.START, _Type.RESET) and len(payload) == _START.size:
        return (FileStart if kind == _Type.START else Reset)(*_START.unpack(payload))
    return None


def _crc(position: int, body: bytes) -> int:
    return crc32c(body, crc32c(_POSITION.pack(position)))
