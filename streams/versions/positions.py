"""Store positions: which records of a partition each store reflects. Kafka Streams' counterpart is ``Position``.

All stores share the offsets of one consumer group, but a version may add a store, remove it, or bring it back. So each
committed offset carries the positions of the stores that its partition feeds, or has fed, as its metadata. They are
committed in the same transaction as the changelog records, and need no topic, request or permission of their own:

    ottla.streams 1 OFFSET NEWEST_EVENT_TIME COMMIT_TIME PAUSE_OFFSET PAUSE_EVENT_TIME {"STORE": {...}, ...}

A store counts as fed once a record is in its repartition topic, so these topics have positions too. A store that is at
OFFSET has no offset of its own in the text, which therefore changes only with a version. A long text is compressed.

Coordinators keep the metadata if an offset is committed outside of a transaction: by `ottla group seek`, or by a
version without stores. All stores are then behind or ahead of the group. An offset without positions is from 0.4.0 or
earlier, or was set after a deletion. It counts for the stores that existed at that time.
"""

import base64
import zlib
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.common.streams_topics import POSITIONS_CHARS_MAX, POSITIONS_PREFIX

from ..runtime.watermarks import NEVER

PLAIN_CHARS_MAX = 500
"""Longer positions are compressed."""
HEADER_CHARS_MAX = 120
RANGES_MAX = 8
"""Above this many gaps of a store in one partition, the oldest two are described as one."""
PAUSE_MS = 86_400_000
CURRENT = -1

Commit = tuple[int, str]
"""A committed offset and its metadata."""


class StorePosition(msgspec.Struct, frozen=True, omit_defaults=True):
    """A store reflects the records of a partition before ``offset``, except for the half-open ranges ``missed``."""

    topic_id: str = ""  # a digest of its changelog's id, since a deleted store may be created again
    offset: int = CURRENT  # that is only in the text
    missed: tuple[tuple[int, int], ...] = ()
    written_ms: int = 0  # the wall clock at its last commit
    layout: str = ""  # of a table: a digest of the fields that its rows have
    is_partial: bool = False  # a rebuild is replacing the changelog
    is_passed: bool = False  # a table catches up with records that it has had, or that a seek may have skipped
    no_ttl: bool = False  # its last version kept no write times, so any that exist are outdated
    timeline: str = ""  # a digest of the timeline of the partition's topic, since a restore brings back old commits

    def skipped_to(self, offset: int) -> "StorePosition":
        """Return the position of a store that continues at ``offset`` without the records that it lacks."""
        missed = list(self.missed)
        if self.offset < offset:
            missed.append((missed.pop()[0] if missed and missed[-1][1] == self.offset else self.offset, offset))
        if len(missed) > RANGES_MAX:
            missed[:2] = [(missed[0][0], missed[1][1])]
        return replace(self, offset=offset, missed=tuple(missed))


class StoreIdentity(NamedTuple):
    """What decides whether a committed position belongs to a store of this version.

    ``topic_id`` is None if the changelog does not exist. ``has_ancestors`` means that it was restored or mirrored,
    which may have changed its id. ``is_newer`` means that the store was added after the offsets that have no positions.
    """

    topic_id: str | None
    has_ancestors: bool = False
    is_newer: bool = False


class InputPositions(NamedTuple):
    """A partition's committed offset, and the positions of stores by name.

    ``newest_ms`` is the largest event time before ``offset``, or NEVER if it is unknown. ``is_moved`` means that the
    offset was committed outside of a transaction. ``pause`` is an offset and the largest event time before it, from
    the last time that the partition was quiet for long. Retention may delete just these records.
    """

    offset: int
    stores: Mapping[str, StorePosition]
    newest_ms: int = NEVER
    is_moved: bool = False
    pause: tuple[int, int] = 0, NEVER

    def advanced(self, offset: int, newest_ms: int) -> "InputPositions":
        has_paused = self.newest_ms != NEVER and newest_ms - self.newest_ms >= PAUSE_MS
        return InputPositions(
            offset, self.stores, newest_ms, pause=(self.offset, self.newest_ms) if has_paused else self.pause
        )

    def newest_before(self, offset: int) -> int:
        """Return an upper bound for the event times before an offset, or NEVER if none is known."""
        return self.pause[1] if offset <= self.pause[0] else self.newest_ms if offset <= self.offset else NEVER

    def metadata(self, now_ms: int, stores: str) -> str:
        """Return the metadata of the offset. ``stores`` is from ``encoded``."""
        return f"{POSITIONS_PREFIX}{self.offset} {self.newest_ms} {now_ms} {self.pause[0]} {self.pause[1]} {stores}"

    def updated(self, stores: Mapping[str, StorePosition]) -> "InputPositions":
        return self._replace(stores={**self.stores, **stores})

    def commit(self, now_ms: int) -> Commit:
        current = [name for name, position in self.stores.items() if position.offset == self.offset]
        return self.offset, self.metadata(now_ms, self.encoded(current))

    def encoded(self, current: Iterable[str]) -> str:
        """Return the part of the metadata with the stores. Those in ``current`` are at whichever offset it goes with.

        If it is too long, the stores that were removed first are left out. They lack all records if they return.
        """
        stores = {**self.stores, **{name: replace(self.stores[name], offset=CURRENT, written_ms=0) for name in current}}
        while True:
            data = msgspec.json.encode(stores)
            text = (data if len(data) <= PLAIN_CHARS_MAX else base64.b64encode(zlib.compress(data))).decode()
            removed = [(position.written_ms, name) for name, position in stores.items() if position.offset != CURRENT]
            if len(text) + HEADER_CHARS_MAX <= POSITIONS_CHARS_MAX or not removed:
                return text
            del stores[min(removed)[1]]


def has_positions(commit: Commit) -> bool:
    """Whether a committed offset says which stores it counts for."""
    return commit[1].startswith(POSITIONS_PREFIX)


def digest(text: str) -> str:
    """Return a short text that almost certainly changes with ``text``."""
    return f"{zlib.crc32(text.encode()) & 0xFFFFFF:06x}"


def positions_at(commit: Commit, stores: Mapping[str, StoreIdentity], earlier: Iterable[str] = ()) -> InputPositions:
    """Return the positions of ``stores``, and of any others that the commit knows. A new store is at offset 0.

    ``earlier`` names the stores of the version that ran last, for an offset without positions.
    """
    if has_positions(commit):
        found = _decoded(commit)
    else:
        names = [name for name in (*earlier, *stores) if name not in stores or not stores[name].is_newer]
        found = InputPositions(commit[0], dict.fromkeys(names, StorePosition(offset=commit[0])))
    return found.updated({name: _of_store(found.stores.get(name), identity) for name, identity in stores.items()})


def _of_store(position: StorePosition | None, identity: StoreIdentity) -> StorePosition:
    topic_id = identity.topic_id or ""
    if position is not None and topic_id and (identity.has_ancestors or position.topic_id in ("", topic_id)):
        return replace(position, topic_id=topic_id)
    return StorePosition(topic_id, 0, is_partial=position is not None and position.is_partial)


def _decoded(commit: Commit) -> InputPositions:
    *numbers, text = commit[1].removeprefix(POSITIONS_PREFIX).split(" ", 5)
    offset, newest_ms, written_ms, *pause = map(int, numbers)
    data = text.encode() if text.startswith("{") else zlib.decompress(base64.b64decode(text))
    stores = {
        name: replace(position, offset=offset, written_ms=written_ms) if position.offset == CURRENT else position
        for name, position in msgspec.json.decode(data, type=dict[str, StorePosition]).items()
    }
    return InputPositions(
        commit[0], stores, newest_ms if offset == commit[0] else NEVER, offset != commit[0], (pause[0], pause[1])
    )
