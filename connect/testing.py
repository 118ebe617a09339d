"""A kit for the tests of connectors: it interrupts them at every await, and compares what arrived.

await check_source(lambda: Lines(files="*.log", topic="lines"))
await check_sink(People, [Record("people", b'{"id": 1}', b"1")], read_table)
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

from .connector import Sink, Source
from .model import Bad, Batch, Record, Records
from .tasks.calls import call
from .tasks.encoding import encoded, position_of, position_value, unit_key
from .tasks.sink_task import SinkTask
from .tasks.source_task import SourceTask

IDLE_TURNS = 20
STEP_S = 0.001
INTERRUPTIONS_MAX = 2_000

Seen = tuple[str, bytes | None, bytes | None]
"""The topic, key and value of a record."""


class MemoryLedger:
    """Stores the records and positions of a source in memory. See SourceLedger."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.stored: dict[bytes, bytes] = {}
        self.is_cut = False  # set once the process that uses it counts as dead

    async def positions(self) -> Mapping[bytes, Any]:
        """See SourceLedger.positions."""
        return {key: position_of(value) for key, value in self.stored.items()}

    @asynccontextmanager
    async def begin(self) -> "AsyncIterator[MemoryOutputs]":
        """See SourceLedger.begin."""
        outputs = MemoryOutputs()
        yield outputs
        await asyncio.sleep(0)
        if not self.is_cut:
            self.records += outputs.records
            self.stored |= outputs.positions

    @property
    def seen(self) -> list[Seen]:
        """The records as a reader gets them."""
        return [(record.topic, encoded(record.key), encoded(record.value)) for record in self.records]


class MemoryOutputs:
    """See SourceOutputs."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.positions: dict[bytes, bytes] = {}

    def send(self, record: Record) -> None:
        """See SourceOutputs.send."""
        encoded(record.key), encoded(record.value)
        self.records.append(record)

    def send_all(self, records: Records) -> bool:
        """See SourceOutputs.send_all."""
        self.records += records
        return True

    def store(self, unit: Any, position: Any) -> None:
        """See SourceOutputs.store."""
        self.positions[unit_key("", unit)] = position_value(position)

    def savepoint(self) -> Callable[[], None]:
        """See SourceOutputs.savepoint."""
        count = len(self.records)
        return lambda: self.records.__delitem__(slice(count, None))

    async def room(self) -> None:
        """See SourceOutputs.room."""


async def read_source(source: Source, ledger: MemoryLedger | None = None) -> list[Seen]:
    """Run a source until it has nothing more, and return what it has written. Raises what it raises."""
    ledger = ledger or MemoryLedger()
    await _until_idle(_source_task(source, ledger))
    return ledger.seen


def _source_task(source: Source, ledger: MemoryLedger) -> SourceTask:
    return SourceTask(
        source, ledger, lambda outputs, bad: outputs.send(Record("dead", str(bad))), again_s=STEP_S, quiet_commit_s=0
    )


async def _until_idle(task: SourceTask, interrupt_at: int | None = None) -> bool:
    """Run a task until it is idle. Returns whether it was interrupted before, at that turn of the event loop."""
    running = asyncio.create_task(task.run())
    turns = quiet = 0
    while quiet < IDLE_TURNS:
        await asyncio.sleep(0 if turns % 5 else STEP_S)
        turns += 1
        quiet = quiet + 1 if task.is_idle else 0
        if running.done() or turns == interrupt_at:
            break
    running.cancel()
    await asyncio.wait([running])
    if not running.cancelled() and (error := running.exception()) is not None:
        raise error
    return quiet < IDLE_TURNS


async def check_source(make: Callable[[], Source], *, every: int = 1) -> list[Seen]:
    """Check that a source loses and repeats nothing if it is killed at any moment, or at every tenth with ``every=10``.

    ``make`` creates the source anew. The data must not change meanwhile. Returns the records. Raises
    AssertionError, which names the first difference.
    """
    expected = await read_source(make())
    for moment in range(1, INTERRUPTIONS_MAX, every):
        ledger = MemoryLedger()
        interrupted = await _until_idle(_source_task(make(), ledger), moment)
        found = await read_source(make(), ledger)
        is_same = sorted(found, key=repr) == sorted(expected, key=repr)
        assert is_same, f"killed at moment {moment}: {_difference(found, expected)}"
        if not interrupted:
            break
    return expected


def _difference(found: Sequence[Any], expected: Sequence[Any]) -> str:
    missing = [each for each in expected if each not in found]
    more = [each for each in found if found.count(each) > expected.count(each)]
    return f"missing {missing[:3]}, repeated or new {more[:3]}"


class _MemoryInputs:
    def __init__(self, records: Sequence[Record], committed: dict[tuple[str, int], int], size: int) -> None:
        self._records = list(records)
        self._committed = committed
        self._size = size
        self.is_cut = False

    async def begin(self, sink: Sink) -> None:
        """Skip what is committed, or what the destination has."""
        places = {_place(record): 0 for record in self._records}
        begins = {**places, **self._committed, **await call(sink.offsets, list(places))}
        self._records = [record for record in self._records if (record.offset or 0) >= begins[_place(record)]]

    @property
    def is_idle(self) -> bool:
        return not self._records

    async def read(self) -> Batch:
        while not self._records:  # noqa: ASYNC110
            await asyncio.sleep(STEP_S)
        some, self._records = self._records[: self._size], self._records[self._size :]
        return Batch(some)

    async def commit(self, ends: Mapping[tuple[str, int], int]) -> None:
        await asyncio.sleep(0)
        if not self.is_cut:
            self._committed |= ends


def _place(record: Record) -> tuple[str, int]:
    return record.topic, record.partition or 0


async def check_sink(
    make: Callable[[], Sink],
    records: Sequence[Record],
    read: Callable[[], Awaitable[Any]],
    *,
    batch: int = 3,
    every: int = 1,
) -> Any:
    """Check that a sink stores all records if it is killed at any moment, or at every tenth with ``every=10``.

    ``read`` returns what the destination has, and empties it. The result must be the same each time; for a destination
    in which records may come twice, return a set. Returns that result. Raises AssertionError.
    """
    numbered = _numbered(records)
    expected: Any = None
    for moment in [None, *range(1, INTERRUPTIONS_MAX, every)]:
        committed: dict[tuple[str, int], int] = {}
        is_done = await _write(make(), _MemoryInputs(numbered, committed, batch), moment)
        await _write(make(), _MemoryInputs(numbered, committed, batch), None)
        found = await read()
        if moment is None:
            expected = found
        assert found == expected, f"killed at moment {moment}: {found!r:.500} instead of {expected!r:.500}"
        if moment is not None and is_done:
            break
    return expected


def _numbered(records: Sequence[Record]) -> list[Record]:
    ends: dict[tuple[str, int], int] = {}
    for record in records:
        record.partition = record.partition or 0
        record.offset = ends.get(_place(record), 0)
        ends[_place(record)] = record.offset + 1
        record.key, record.value = encoded(record.key), encoded(record.value)
    return list(records)


async def _write(sink: Sink, inputs: _MemoryInputs, interrupt_at: int | None) -> bool:
    """Let a sink write all records. Returns False if it was killed before."""

    @asynccontextmanager
    async def join(opened: Sink) -> AsyncIterator[_MemoryInputs]:
        await inputs.begin(opened)
        yield inputs

    async def bury(bad: list[Bad]) -> None:
        raise AssertionError(f"the sink refused records: {bad}")

    task = SinkTask(sink, join, bury)
    running = asyncio.create_task(task.run())
    turns = 0
    while not running.done() and turns != interrupt_at and not (inputs.is_idle and task.is_idle):
        await asyncio.sleep(0 if turns % 5 else STEP_S)
        turns += 1
    is_done = inputs.is_idle and task.is_idle
    inputs.is_cut = not is_done
    running.cancel()
    await asyncio.wait([running])
    if not running.cancelled() and (error := running.exception()) is not None:
        raise error
    return is_done
