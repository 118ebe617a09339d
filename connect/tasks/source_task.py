"""Runs a source: its units are read side by side, and what they yield is written in transactions."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ..connector import Source
from ..model import Bad, CaughtUp, Item, Position, Record, Records, Waiting
from .calls import call, iterate
from .encoding import unit_key
from .ledger import SourceLedger, SourceOutputs
from .schemas import Form, NoSchema
from .transforms import UNCHANGED, Transform

log = logging.getLogger("ottla.connect")

COMMIT_S, QUIET_COMMIT_S = 1.0, 0.1
"""How long a transaction lasts, and how long if the source is silent."""
AGAIN_S = 1.0
"""The pause before a unit that has ended is read again, and before units are looked for again."""
BUFFER_RECORDS = 20_000
"""Sources are not resumed while so many records wait."""
THREADS = 8

Bury = Callable[[SourceOutputs, Bad], None]


class SourceTask:
    """Reads all units of a source. ``bury`` writes a dead letter for a record that cannot be handled.

    ``form`` changes records after ``transform``, and may ask the cluster how.

    Records and positions are one transaction, so that a crash neither loses nor repeats a record.
    """

    def __init__(
        self,
        source: Source,
        ledger: SourceLedger,
        bury: Bury,
        transform: Transform = UNCHANGED,
        again_s: float = AGAIN_S,
        quiet_commit_s: float = QUIET_COMMIT_S,
        form: Form | None = None,
    ) -> None:
        self._source = source
        self._ledger = ledger
        self._bury = bury
        self._transform = transform
        self._form = form
        self._again_s = again_s
        self._quiet_commit_s = quiet_commit_s
        self._positions: dict[bytes, Any] = {}  # up to which each unit was read
        self._stored: dict[bytes, Any] = {}  # up to which it was written
        self._waiting: deque[tuple[Any, Any]] = deque()  # units with what they yielded
        self._news = asyncio.Event()
        self._room = asyncio.Event()
        self._readers: dict[bytes, asyncio.Task[None]] = {}
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="ottla-connect")
        self._quiet: set[bytes] = set()  # units that had nothing new when they were read last
        self._has_looked = self._is_open = False
        self.records = self.dead_letters = 0

    @property
    def has_begun(self) -> bool:
        """Whether the source has answered."""
        return self._has_looked

    @property
    def is_idle(self) -> bool:
        """Whether everything was read and stored, as far as is known."""
        return self._has_looked and not self._waiting and not self._is_open and self._quiet >= self._readers.keys()

    async def run(self) -> None:
        """Work until cancelled. Raises what the source raises."""
        try:
            await call(self._source.open)
            self._stored = dict(await self._ledger.positions())
            self._positions = dict(self._stored)
            looking = asyncio.create_task(self._look_for_units())
            try:
                while True:
                    if self._waiting:
                        await self._transact()
                    self._check(looking)
                    await self._wait(None)
            finally:
                await self._stop(looking)
        finally:
            self._threads.shutdown(wait=False, cancel_futures=True)
            await call(self._source.close)

    # --- reading -----------------------------------------------------------------------------------------------------

    async def _look_for_units(self) -> None:
        while True:
            for unit in await call(self._source.units):
                key = unit_key("", unit)
                if key not in self._readers:
                    reader = self._readers[key] = asyncio.create_task(self._read(unit))
                    reader.add_done_callback(lambda _: self._news.set())
            self._has_looked = True
            await asyncio.sleep(self._again_s)

    async def _read(self, unit: Any) -> None:
        """Read a unit again and again."""
        key = unit_key("", unit)
        while True:
            position = self._positions.get(key)
            is_quiet = True
            async for item in iterate(self._source.read, self._threads, unit, position):
                if isinstance(item, CaughtUp | Waiting):
                    if isinstance(item, CaughtUp):
                        self._quiet.add(key)
                    continue
                is_quiet = False
                self._quiet.discard(key)
                self._waiting.append((unit, item))
                self._news.set()
                if len(self._waiting) >= BUFFER_RECORDS:
                    self._room.clear()
                    await self._room.wait()
                position = _position_after(item, position)
                self._positions[key] = position
            if is_quiet:
                self._quiet.add(key)
            await asyncio.sleep(self._again_s)

    def _check(self, looking: "asyncio.Task[None]") -> None:
        """Raise the error of a reader, once what it has yielded before is stored."""
        if self._waiting:
            return
        for task in (looking, *self._readers.values()):
            if task.done():
                task.result()

    async def _stop(self, looking: "asyncio.Task[None]") -> None:
        tasks = [looking, *self._readers.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._readers.clear()
        self._waiting.clear()

    async def _wait(self, timeout_s: float | None) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                await self._news.wait()
        except TimeoutError:
            return
        self._news.clear()

    # --- writing -----------------------------------------------------------------------------------------------------

    async def _transact(self) -> None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        reached: dict[bytes, tuple[Any, Any]] = {}
        self._is_open = True
        async with self._ledger.begin() as outputs:
            while True:
                await self._write(outputs, reached)
                await outputs.room()
                self._room.set()
                until_s = began_s + (COMMIT_S if self._waiting else self._quiet_commit_s)
                if loop.time() >= until_s:
                    break
                await self._wait(until_s - loop.time())
            for unit, position in reached.values():
                outputs.store(unit, position)
            await outputs.room()
        for key, (unit, position) in reached.items():
            self._stored[key] = position
            await call(self._source.confirm, unit, position)
        self._is_open = False

    async def _write(self, outputs: SourceOutputs, reached: dict[bytes, tuple[Any, Any]]) -> None:
        for _ in range(len(self._waiting)):
            unit, item = self._waiting.popleft()
            if isinstance(item, Position):
                reached[unit_key("", unit)] = unit, item.value
                continue
            for entry in (item,) if isinstance(item, Item) else item:
                if not isinstance(entry, Records):
                    await self._write_one(outputs, unit, entry, reached)
                elif self._transform is UNCHANGED and self._form is None and outputs.send_all(entry):
                    self.records += len(entry)
                else:
                    for record in entry:
                        await self._write_one(outputs, unit, record, reached)
                origin = entry.record if isinstance(entry, Bad) else entry
                if origin.position is not None:
                    reached[unit_key("", unit)] = unit, origin.position

    async def _write_one(
        self, outputs: SourceOutputs, unit: Any, record: Record | Bad, reached: dict[bytes, tuple[Any, Any]]
    ) -> None:
        try:
            if isinstance(record, Bad):
                raise record
            for made in self._transform(record):
                outputs.send(made if self._form is None else await self._form(made))
                self.records += 1
        except NoSchema:
            raise
        except Exception as error:  # a transform may raise anything
            origin = record.record if isinstance(record, Bad) else record
            bad = error if isinstance(error, Bad) else Bad(origin, f"{type(error).__name__}: {error}")
            key = unit_key("", unit)
            bad.unit, bad.position = unit, reached[key][1] if key in reached else self._stored.get(key)
            self._bury(outputs, bad)
            self.dead_letters += 1


def _position_after(item: Any, position: Any) -> Any:
    if isinstance(item, Position):
        return item.value
    last = item if isinstance(item, Item) else item[-1] if item else None
    last = last.record if isinstance(last, Bad) else last
    return position if last is None or last.position is None else last.position
