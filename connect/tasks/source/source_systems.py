"""Tracks the source system of each unit, so that a position is never applied to another one. See ``decision``.

The evidence is, from strong to weak, ``Source.origin_fingerprint``, the unit's first records, and the settings that
name the source system. The fingerprint is compared before each ``read``, and the others before the first one of a run.
"""

import asyncio
import logging
import zlib
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, suppress
from itertools import islice
from typing import Any

from msgspec.structs import replace

from ...connector import Source, recovery_of
from ...model import CaughtUp, Record, Waiting
from ...secrets import Secret
from ...settings import settings_of
from ..calls import call, iterate
from .annotations import AnnotationChanges, Annotations, SourceSystem, checksum, of_kind
from .decision import Action, Change, decide, system_change
from .offset_store import position_text
from .output_topics import RESET
from .record_samples import field_checksums, is_same_record, last_value, values_in, volatile_fields

log = logging.getLogger("ottla.connect")

FIRST_RECORDS = 20
NO_RECORDS = SourceSystem(first_records=())
SAMPLE_S = 60.0
SETTLE_S = 1.0
"""The pause before a source system that differs is read again. A rewrite of a file ends in it, and time advances."""


def settings_checksum(source: Source) -> int:
    """Return a checksum of the settings that name the source system, or 0. Their secrets should be unresolved."""
    names = source.origin_settings
    if names is None:
        names = [name for name in settings_of(type(source)) if name != "topic" and name in vars(source)]
    values = {name: getattr(source, name) for name in names}
    texts = {name: it.reveal() if isinstance(it, Secret) else it for name, it in values.items()}
    addresses = {name: str(it) for name, it in texts.items() if isinstance(it, str | list)}
    return checksum(addresses) if addresses else 0


class SourceSystems:
    """The source systems of the units in one run of a source task. Units are named by ``unit_key("", unit)``."""

    def __init__(self, source: Source, name: str, settings: int, threads: ThreadPoolExecutor) -> None:
        self._source, self._name, self._settings, self._threads = source, name, settings, threads
        self._stored: dict[str, SourceSystem] = {}
        self._first: dict[bytes, SourceSystem] = {}  # the first records of the units that this run has read from there
        self._last: dict[bytes, Any] = {}  # each unit's last item with records, until a transaction stores it
        # The default fingerprint takes a position for a byte offset. It is one only if it grows faster than a count.
        self._is_guessed = type(source).origin_fingerprint is Source.origin_fingerprint
        self._counts: dict[bytes, int] = {}  # what the position of each unit would be as a count of records
        self._warned: set[str] = set()
        self.changes: AnnotationChanges = {}  # for the next transaction

    def start(self, annotations: Annotations) -> None:
        self._stored = of_kind(annotations, SourceSystem)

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
        is_known = False
        if is_first and self._source.compares_first_records:
            found, is_known = await self._compared(unit, stored, found)
        if stored is not None:
            action = decide(system_change(stored, found, has_known_record=is_known), recovery_of(self._source))
            if action is Action.REREAD:
                what = position_text(unit) or "its source system"
                log.warning("%s reads %s from the beginning: it is not the one of its position.", self._name, what)
                del self._stored[subject]
                self.changes.pop((SourceSystem, subject), None)
                return False
            found = self._kept(stored, found, action)
        if found.first_records == ():
            self._first.setdefault(key, NO_RECORDS)
        if found != (stored or SourceSystem()):
            self.changes[SourceSystem, subject] = self._stored[subject] = found
        return True

    def _kept(self, stored: SourceSystem, found: SourceSystem, action: Action) -> SourceSystem:
        """Return the annotation of a unit that continues at its position."""
        if action is Action.WARN:
            has_moved = stored.settings != found.settings
            self._warn(has_moved=has_moved)
            stored = replace(stored, is_unstable=stored.is_unstable or not has_moved)
        return replace(_with_first(stored, found) if found.first_records else stored, settings=found.settings)

    def _warn(self, *, has_moved: bool) -> None:
        cause = "its settings have changed" if has_moved else "none of its first records is the same"
        if cause not in self._warned:
            self._warned.add(cause)
            text = "%s continues at its position, although its source system may be another one: %s. %s"
            log.warning(text, self._name, cause, RESET.format(self._name))

    async def _identified(
        self, unit: Any, position: Any, stored: SourceSystem | None, *, is_stored: bool
    ) -> SourceSystem:
        system = replace(stored or SourceSystem(), settings=self._settings, position=0, fingerprint=None)
        if self._is_guessed and not (is_stored and stored is not None and stored.fingerprint is not None):
            return system
        fingerprint = await call(self._source.origin_fingerprint, unit, position)
        if fingerprint is None:
            return system
        if fingerprint == "" and not (is_stored and stored is not None):  # the source system lacks that position
            return system
        return replace(system, position=checksum(position), fingerprint=checksum(fingerprint))

    async def _compared(self, unit: Any, stored: SourceSystem | None, found: SourceSystem) -> tuple[SourceSystem, bool]:
        """Return ``found`` with the unit's first records, and ``has_known_record`` for ``system_change``."""
        values = await self._sampled(unit)
        if values is None or (stored is None and not values):  # an earlier release may have read some
            return _with_first(found, SourceSystem()), False
        found = _with_first(found, _extended(NO_RECORDS, values))
        if not values or stored is None or system_change(stored, found) is Change.NONE:
            return found, False
        return found, found.fingerprint is None and await self._has_known_record(unit, stored, values[0])

    async def _sampled(self, unit: Any) -> list[bytes] | None:
        """Return the values of a unit's first records, or None if the source system does not serve them."""
        found: list[bytes] = []
        try:
            async with asyncio.timeout(SAMPLE_S), aclosing(iterate(self._source.sample, self._threads, unit)) as items:
                async for item in items:
                    found += islice(values_in(item), FIRST_RECORDS - len(found))
                    if isinstance(item, Waiting):
                        return found or None
                    if len(found) == FIRST_RECORDS or isinstance(item, CaughtUp):
                        break
        except Exception as error:  # a source system may refuse to start over, and still serve the position
            log.warning("%s cannot check that its source system is the same: %r", self._name, error)
            return found or None
        return found

    async def _has_known_record(self, unit: Any, stored: SourceSystem, first: bytes) -> bool:
        """Read a unit once more, and look for the first or last stored record, apart from volatile fields.

        New settings may have moved the beginning, such as a start date, so all records are searched then.
        """
        if not stored.first_records:
            return False
        await asyncio.sleep(SETTLE_S)
        volatile: set[str] | None = None
        with suppress(Exception):  # the first sample decides then, and the caller logs the result
            async with asyncio.timeout(SAMPLE_S), aclosing(iterate(self._source.sample, self._threads, unit)) as items:
                async for item in items:
                    for value in values_in(item):
                        volatile = volatile_fields(first, value) if volatile is None else volatile
                        fields = field_checksums(value, volatile)
                        if is_same_record(stored.first_fields, fields) or is_same_record(stored.last_fields, fields):
                            return True
                        if stored.settings == self._settings:
                            return False
                    if isinstance(item, CaughtUp | Waiting):
                        break
                    await asyncio.sleep(0)
        return False

    def begin(self, key: bytes) -> None:
        """Note that a unit is read from its beginning."""
        if self._is_guessed:
            self._counts[key] = 0
        if self._source.compares_first_records:
            self._first[key] = NO_RECORDS

    def observe(self, key: bytes, item: Any) -> None:
        """Note an item that ``read`` has yielded."""
        for each in () if key not in self._counts else item if isinstance(item, list) else [item]:
            if isinstance(each, Record) and key in self._counts:
                self._counts[key] += 1
                if each.position is not None:
                    # A count may also pass a header, whereas a line of two characters has three bytes.
                    count = self._counts.pop(key) + (not isinstance(each.value, bytes | str) or len(each.value) > 1)
                    self._is_guessed &= not (type(each.position) is int and each.position > count)
        if self._source.compares_first_records:
            self._last[key] = item
            if key in self._first and (lacking := FIRST_RECORDS - len(self._first[key].first_records or ())):
                self._first[key] = _extended(self._first[key], list(islice(values_in(item), lacking)))

    async def annotate(self, reached: Mapping[bytes, tuple[Any, Any]]) -> AnnotationChanges:
        """Return what a transaction must store with these units and positions."""
        for key, (unit, position) in reached.items():
            stored = self._stored.get(subject := key.decode())
            system = await self._identified(unit, position, stored, is_stored=False)
            if key in self._first:
                system = _with_first(system, self._first[key])
            if (last := last_value(self._last.pop(key, None))) is not None:
                system = replace(system, last_fields=field_checksums(last))
            if system != (stored or SourceSystem()):
                self.changes[SourceSystem, subject] = self._stored[subject] = system
        changes, self.changes = self.changes, {}
        return changes


def _extended(sample: SourceSystem, values: list[bytes]) -> SourceSystem:
    if values and not sample.first_records:
        sample = replace(sample, first_fields=field_checksums(values[0]))
    return replace(sample, first_records=(*(sample.first_records or ()), *map(zlib.crc32, values)))


def _with_first(system: SourceSystem, sample: SourceSystem) -> SourceSystem:
    return replace(system, first_records=sample.first_records, first_fields=sample.first_fields)
