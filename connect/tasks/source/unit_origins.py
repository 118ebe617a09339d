"""Tracks the origin of each unit of a source, so that a position is never applied to another one. See ``decision``.

The evidence is, from strong to weak, ``Source.origin_fingerprint``, the unit's first records, and the settings that
name the origin. The fingerprint is compared before each ``read``, and the others before the first one of a run.
"""

import asyncio
import logging
import zlib
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, suppress
from itertools import islice
from typing import Any

from msgspec.structs import replace

from ...connector import Source, recovery_of
from ...model import CaughtUp, Record, Records, Waiting
from ...secrets import Secret
from ...settings import settings_of
from ..calls import call, iterate
from ..encoding import encoded
from .annotations import AnnotationChanges, Annotations, UnitOrigin, checksum, of_kind
from .decision import Action, decide, origin_change
from .offset_store import position_text
from .output_topics import RESET

log = logging.getLogger("ottla.connect")

FIRST_RECORDS = 20
SAMPLE_S = 60.0
SETTLE_S = 1.0
"""A fingerprint that changes during a run is taken again after this time: a file may be in the middle of a rewrite."""


def settings_checksum(source: Source) -> int:
    """Return a checksum of the settings that name a source's origin, or 0. Their secrets should be unresolved."""
    names = source.origin_settings
    if names is None:
        names = [name for name in settings_of(type(source)) if name != "topic" and name in vars(source)]
    values = {name: getattr(source, name) for name in names}
    texts = {name: it.reveal() if isinstance(it, Secret) else it for name, it in values.items()}
    addresses = {name: str(it) for name, it in texts.items() if isinstance(it, str | list)}
    return checksum(addresses) if addresses else 0


class UnitOrigins:
    """The origins of the units in one run of a source task. Units are named by ``unit_key("", unit)``."""

    def __init__(self, source: Source, name: str, settings: int, threads: ThreadPoolExecutor) -> None:
        self._source, self._name, self._settings, self._threads = source, name, settings, threads
        self._stored: dict[str, UnitOrigin] = {}
        self._first: dict[bytes, list[int]] = {}  # of the units that this run has read from their beginning
        # The default fingerprint takes a position for a byte offset. It is one only if it grows faster than a count.
        self._is_guessed = type(source).origin_fingerprint is Source.origin_fingerprint
        self._counts: dict[bytes, int] = {}  # what the position of each unit would be as a count of records
        self._warned: set[str] = set()
        self.changes: AnnotationChanges = {}  # for the next transaction

    def start(self, annotations: Annotations) -> None:
        self._stored = of_kind(annotations, UnitOrigin)

    async def continues(self, key: bytes, unit: Any, position: Any, *, is_first: bool) -> bool:
        """Return whether a unit may be read from its committed position. If not, it is read from the beginning."""
        subject = key.decode()
        stored = self._stored.get(subject)
        if self._is_guessed and type(position) is int:
            self._counts[key] = position
        if not is_first and (stored is None or stored.fingerprint is None):
            return True
        found = await self._identified(unit, position, stored, is_stored=True)
        if not is_first and stored is not None and found.fingerprint not in (None, stored.fingerprint):
            await asyncio.sleep(SETTLE_S)
            found = await self._identified(unit, position, stored, is_stored=True)
        if is_first and self._source.compares_first_records:
            found = replace(found, first_records=await self._sampled(unit))
        if stored is not None:
            action = decide(origin_change(stored, found), recovery_of(self._source))
            if action is Action.REREAD:
                what = position_text(unit) or "its origin"
                log.warning("%s reads %s from the beginning: it is not the one of its position.", self._name, what)
                del self._stored[subject]
                self.changes.pop((UnitOrigin, subject), None)
                return False
            if action is Action.WARN:
                self._warn(has_moved=stored.settings != found.settings)
            found = replace(stored, settings=found.settings, first_records=found.first_records or stored.first_records)
        if found != (stored or UnitOrigin()):
            self.changes[UnitOrigin, subject] = self._stored[subject] = found
        return True

    def _warn(self, *, has_moved: bool) -> None:
        cause = "its settings have changed" if has_moved else "none of its first records is the same"
        if cause not in self._warned:
            self._warned.add(cause)
            text = "%s continues at its position, although its origin may be another one: %s. %s"
            log.warning(text, self._name, cause, RESET.format(self._name))

    async def _identified(self, unit: Any, position: Any, stored: UnitOrigin | None, *, is_stored: bool) -> UnitOrigin:
        origin = UnitOrigin(self._settings, first_records=() if stored is None else stored.first_records)
        if self._is_guessed and not (is_stored and stored is not None and stored.fingerprint is not None):
            return origin
        fingerprint = await call(self._source.origin_fingerprint, unit, position)
        if fingerprint is None:
            return origin
        if fingerprint == "" and not (is_stored and stored is not None):  # the origin lacks that position
            return origin
        return replace(origin, position=checksum(position), fingerprint=checksum(fingerprint))

    async def _sampled(self, unit: Any) -> tuple[int, ...]:
        found: list[int] = []
        try:
            async with asyncio.timeout(SAMPLE_S), aclosing(iterate(self._source.sample, self._threads, unit)) as items:
                async for item in items:
                    found += islice(_checksums(item), FIRST_RECORDS - len(found))
                    if len(found) == FIRST_RECORDS or isinstance(item, CaughtUp | Waiting):
                        break
        except Exception as error:  # an origin may refuse to start over, and still serve the position
            log.warning("%s cannot check that its origin is the same: %r", self._name, error)
        return tuple(found)

    def begin(self, key: bytes) -> None:
        """Note that a unit is read from its beginning."""
        if self._is_guessed:
            self._counts[key] = 0
        if self._source.compares_first_records:
            self._first[key] = []

    def observe(self, key: bytes, item: Any) -> None:
        """Note an item that ``read`` has yielded."""
        for each in () if key not in self._counts else item if isinstance(item, list) else [item]:
            if isinstance(each, Record) and key in self._counts:
                self._counts[key] += 1
                if each.position is not None:
                    # A count may also pass a header, whereas a line of two characters has three bytes.
                    count = self._counts.pop(key) + (not isinstance(each.value, bytes | str) or len(each.value) > 1)
                    self._is_guessed &= not (type(each.position) is int and each.position > count)
        if (first := self._first.get(key)) is not None and len(first) < FIRST_RECORDS:
            first += islice(_checksums(item), FIRST_RECORDS - len(first))

    async def annotate(self, reached: Mapping[bytes, tuple[Any, Any]]) -> AnnotationChanges:
        """Return what a transaction must store with these units and positions."""
        for key, (unit, position) in reached.items():
            stored = self._stored.get(subject := key.decode())
            origin = await self._identified(unit, position, stored, is_stored=False)
            if key in self._first:
                origin = replace(origin, first_records=tuple(self._first[key]))
            if origin != (stored or UnitOrigin()):
                self.changes[UnitOrigin, subject] = self._stored[subject] = origin
        changes, self.changes = self.changes, {}
        return changes


def _checksums(item: Any) -> Iterator[int]:
    if isinstance(item, Record):
        with suppress(TypeError, ValueError):  # it becomes a dead letter
            yield zlib.crc32(encoded(item.value) or b"")
    elif isinstance(item, list | Records):
        for entry in item:
            yield from _checksums(entry)
