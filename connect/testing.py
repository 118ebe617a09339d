"""A test kit that interrupts a connector at every await, and checks the records that it delivers.

await check_source(lambda: Lines(files="*.log", topic="lines"))
await check_sink(People, [Record("people", b'{"id": 1}', b"1")], read_table)
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any

from ottla.client import ConfigError
from ottla.client.spi.records import TopicPartitionKey

from .connector import Sink, Source
from .model import Bad, Batch, Record, Records
from .tasks.calls import call
from .tasks.encoding import encoded, position_of, position_value, unit_key
from .tasks.sink.task import SinkTask, stops_at_recreated_topic
from .tasks.source.offset_store import SourceOutputs
from .tasks.source.task import SILENT, SourceTask
from .tasks.transforms import UNCHANGED, Transform

IDLE_TURNS = 20
STEP_S = 0.001
INTERRUPTIONS_MAX = 2_000
REREADS_MAX = 300
"""A source ignores its position if this many calls of ``read`` yield records, but no new position."""
ATTEMPTS = 2
"""How often a sink is started while its destination refuses."""
OLD_ID, NEW_ID = "AAAAAAAAAAAAAAAAAAAAAg", "AAAAAAAAAAAAAAAAAAAAAw"
"""The ids of the topics of a sink, before and after they are created again."""

Seen = tuple[str, bytes | None, bytes | None]
"""The topic, key and value of a record."""


class MemoryOffsetStore:
    """An ``OffsetStore`` that keeps the records and positions of a source in memory."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.stored: dict[bytes, bytes] = {}
        self.is_cut = False  # set once the process that uses it is considered killed

    async def positions(self) -> Mapping[bytes, Any]:
        return {key: position_of(value) for key, value in self.stored.items()}

    @asynccontextmanager
    async def begin(self) -> "AsyncIterator[MemorySourceOutputs]":
        outputs = MemorySourceOutputs()
        yield outputs
        await asyncio.sleep(0)
        if not self.is_cut:
            self.records += outputs.records
            for key in outputs.deleted:
                self.stored.pop(key, None)
            self.stored |= outputs.positions

    @property
    def seen(self) -> list[Seen]:
        """The topic, key and value of each stored record, with keys and values as the bytes that a consumer gets."""
        return [(record.topic, encoded(record.key), encoded(record.value)) for record in self.records]


class MemorySourceOutputs:
    """The ``SourceOutputs`` of one transaction of a ``MemoryOffsetStore``."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.positions: dict[bytes, bytes] = {}
        self.deleted: set[bytes] = set()

    def send(self, record: Record) -> None:
        encoded(record.key), encoded(record.value)
        self.records.append(record)

    def send_all(self, records: Records) -> bool:
        self.records += records
        return True

    def store(self, unit: Any, position: Any) -> None:
        self.positions[unit_key("", unit)] = position_value(position)

    def delete(self, unit: Any) -> None:
        self.deleted.add(unit_key("", unit))

    def savepoint(self) -> Callable[[], None]:
        length = len(self.records)

        def roll_back() -> None:
            del self.records[length:]

        return roll_back

    async def drain(self) -> None: ...


MemoryLedger, MemoryOutputs = MemoryOffsetStore, MemorySourceOutputs
"""The names that these classes had in earlier releases."""


async def read_source(
    source: Source, ledger: MemoryOffsetStore | None = None, *, offset_store: MemoryOffsetStore | None = None
) -> list[Seen]:
    """Run a source until it is idle, and return all records in its offset store. Raises what the source raises.

    The source resumes from the positions in ``offset_store``. ``ledger`` is an earlier name of that argument.
    """
    offset_store = offset_store or ledger or MemoryOffsetStore()
    await _until_idle(_source_task(source, offset_store))
    return offset_store.seen


def _source_task(source: Source, offset_store: MemoryOffsetStore, transform: Transform = UNCHANGED) -> SourceTask:
    def write_dead_letter(outputs: SourceOutputs, bad: Bad) -> None:
        outputs.send(Record("dead", str(bad)))

    return SourceTask(source, offset_store, write_dead_letter, transform, poll_interval_s=STEP_S, quiet_commit_s=0)


async def _until_idle(task: SourceTask, interrupt_at: int | None = None) -> bool:
    """Run a task until it is idle, or for ``interrupt_at`` loop iterations. Returns True if it was not idle yet."""
    running = asyncio.create_task(task.run())
    turns = quiet = 0
    while quiet < IDLE_TURNS:
        await asyncio.sleep(0 if turns % 5 else STEP_S)
        turns += 1
        quiet = quiet + 1 if task.is_idle else 0
        is_silent = SILENT in task.progress.waiting
        if running.done() or turns == interrupt_at or is_silent or task.rereads >= REREADS_MAX:
            break
    running.cancel()
    await asyncio.wait([running])
    if not running.cancelled() and (error := running.exception()) is not None:
        raise error
    assert not is_silent, "read neither ends nor yields CaughtUp, so the lag of this source would only grow"
    assert task.rereads < REREADS_MAX, "read yields records again and again: it must resume after its position"
    return quiet < IDLE_TURNS


async def check_source(
    make: Callable[[], Source], *, every: int = 1, recreate: Callable[[], Awaitable[object]] | None = None
) -> list[Seen]:
    """Check that a source loses and repeats nothing if it is killed at any await, or at every tenth with ``every=10``.

    The same must hold if one record is refused, with both values of ``errors.tolerance``. ``make`` creates a new
    instance of the source. The data must not change meanwhile, except by ``recreate``, which is called last and
    replaces the origin, such as a table, by another of the same name. The source must then read all of it, or raise an
    error.

    Returns the records; dead letters have the topic ``dead``. Raises AssertionError, which names the first difference.
    """
    expected = await read_source(make())
    for turn in range(1, INTERRUPTIONS_MAX, every):
        offset_store = MemoryOffsetStore()
        interrupted = await _until_idle(_source_task(make(), offset_store), turn)
        actual = await read_source(make(), offset_store=offset_store)
        is_same = sorted(actual, key=repr) == sorted(expected, key=repr)
        assert is_same, f"killed at loop iteration {turn}: {_difference(actual, expected)}"
        if not interrupted:
            break
    for tolerance in ("all", "none"):
        await _check_refusal(make, expected, tolerance)
    if recreate is not None:
        await _check_recreated_origin(make, recreate)
    return expected


async def _check_refusal(make: Callable[[], Source], expected: list[Seen], tolerance: str) -> None:
    """Refuse the middle record once. It must become a dead letter, or be written when the source restarts."""
    numbers, refused = count(), list[Seen]()

    def refuse(record: Record) -> list[Record]:
        if next(numbers) == len(expected) // 2:
            refused.append((record.topic, encoded(record.key), encoded(record.value)))
            raise Bad(record, "refused")
        return [record]

    offset_store, source = MemoryOffsetStore(), make()
    before, source.errors_tolerance = source.errors_tolerance, tolerance
    task = _source_task(source, offset_store, refuse)
    source.errors_tolerance = before
    with suppress(ConfigError):  # any other cause recurs below
        await _until_idle(task)
    actual = await read_source(make(), offset_store=offset_store)
    if tolerance == "all" and refused:
        expected = [*expected, ("dead", None, b"refused")]
        actual += refused
    is_same = sorted(actual, key=repr) == sorted(expected, key=repr)
    assert is_same, f"after a bad record with errors.tolerance={tolerance}: {_difference(actual, expected)}"


async def _check_recreated_origin(make: Callable[[], Source], recreate: Callable[[], Awaitable[object]]) -> None:
    offset_store = MemoryOffsetStore()
    before = len(await read_source(make(), offset_store=offset_store))
    await recreate()
    try:
        found = (await read_source(make(), offset_store=offset_store))[before:]
    except AssertionError:
        raise
    except Exception:  # stopping with an error is allowed
        return
    missing = [each for each in await read_source(make()) if each not in found]
    assert not missing, f"the origin was created again, and the source resumed from its position: missing {missing[:3]}"


def _difference(found: Sequence[Any], expected: Sequence[Any]) -> str:
    missing = [each for each in expected if each not in found]
    more = [each for each in found if found.count(each) > expected.count(each)]
    return f"missing {missing[:3]}, repeated or new {more[:3]}"


@dataclass
class _Cluster:
    """The state of the cluster, which survives when a sink is killed."""

    topic_id: str = OLD_ID
    committed: dict[TopicPartitionKey, int] = field(default_factory=dict)
    suspects: list[Record] = field(default_factory=list)
    dead_letters: dict[tuple[TopicPartitionKey, int | None], str] = field(default_factory=dict)  # the reasons


class _Killed(ConfigError):
    """Stops a sink after a simulated crash, before it stores anything more."""


class _MemoryInputs:
    """In-memory ``SinkInputs`` and ``TrackedInputs``. ``is_cut`` simulates a crash: nothing more is stored."""

    def __init__(self, records: Sequence[Record], cluster: _Cluster, size: int, writes: int | None = None) -> None:
        self._records = list(records)
        self._cluster = cluster
        self._size = size
        self._writes = writes  # after which the sink is killed
        self.is_cut = False

    async def begin(self, sink: Sink) -> None:
        """Resume as a starting sink does: at the offsets stored in the destination, or else at the committed ones."""
        cluster = self._cluster
        partitions = {_topic_partition(record): 0 for record in self._records}
        sink.topic_ids = {topic: cluster.topic_id for topic, _ in partitions}
        stored = await call(sink.offsets, list(partitions))
        passed = [each for each in cluster.suspects if (each.offset or 0) < stored.get(_topic_partition(each), 0)]
        await self.write_dead_letters([Bad(each, "passed") for each in passed])
        cluster.suspects = []
        begins = {**partitions, **cluster.committed, **stored}
        self._records = [record for record in self._records if (record.offset or 0) >= begins[_topic_partition(record)]]

    def is_behind(self) -> bool:
        return bool(self._records)

    def wrote(self, ends: Mapping[TopicPartitionKey, int]) -> None:
        if self._writes is not None:
            self._writes -= 1
            if not self._writes:
                self.is_cut = True
                raise _Killed("killed after a write")

    async def suspect(self, records: Sequence[Record]) -> None:
        self._check_alive()
        self._cluster.suspects = list(records)

    async def write_dead_letters(self, bad: list[Bad]) -> None:
        self._check_alive()
        self._cluster.dead_letters |= {(_topic_partition(each.record), each.record.offset): str(each) for each in bad}

    def _check_alive(self) -> None:
        """Raise _Killed after a simulated crash, so that the task stops writing before its cancellation arrives."""
        if self.is_cut:
            raise _Killed("killed")

    async def read(self) -> Batch:
        while not self._records:  # noqa: ASYNC110
            await asyncio.sleep(STEP_S)
        some, self._records = self._records[: self._size], self._records[self._size :]
        return Batch(some)

    async def commit(self, ends: Mapping[tuple[str, int], int]) -> None:
        await asyncio.sleep(0)
        if not self.is_cut:
            self._cluster.committed |= ends


def _topic_partition(record: Record) -> tuple[str, int]:
    return record.topic, record.partition or 0


async def check_sink(
    make: Callable[[], Sink],
    records: Sequence[Record],
    read: Callable[[], Awaitable[Any]],
    *,
    batch: int = 3,
    every: int = 1,
    dead_letters: Sequence[Record] = (),
    fault: Callable[[], AbstractAsyncContextManager[object]] | None = None,
    recreated: Sequence[Record] = (),
) -> Any:
    """Check that a sink stores all records if it is killed at any await, or at every tenth with ``every=10``.

    ``read`` returns the destination's content, and empties it. Its result must be the same after each run; if the
    destination may get records twice, let it return a set. ``read`` is also called once before the sink's ``close``,
    which a killed process never reaches. Returns the result of ``read``. Raises AssertionError.

    * ``dead_letters``: those of ``records`` that must become dead letters. No other may.
    * ``fault``: a context in which the destination refuses all writes. That must cause no dead letter, and lose
      nothing.
    * ``recreated``: the records of the topics after they were created again. All must be written, unless the framework
      stops this kind of sink. A sink with ``checks_topic_ids`` must report no old offsets, even without ``recreated``.
    """
    numbered = _numbered(records)
    expected_dead_letters = {(_topic_partition(each), each.offset) for each in dead_letters}

    async def finish(cluster: _Cluster, when: str) -> Any:
        await _write(make(), _MemoryInputs(numbered, cluster, batch), None)
        actual = await read()
        refused = {
            coordinates: reason
            for coordinates, reason in cluster.dead_letters.items()
            if coordinates not in expected_dead_letters
        }
        assert not refused, f"{when}: the sink refused records: {refused}"
        assert expected_dead_letters <= cluster.dead_letters.keys(), (
            f"{when}: no dead letters for {expected_dead_letters - cluster.dead_letters.keys()}"
        )
        return actual

    expected = await finish(_Cluster(), "without a failure")
    for turn in range(1, INTERRUPTIONS_MAX, every):
        cluster = _Cluster()
        is_done = await _write(make(), _MemoryInputs(numbered, cluster, batch), turn)
        actual = await finish(cluster, f"killed at loop iteration {turn}")
        assert actual == expected, f"killed at loop iteration {turn}: {actual!r:.500} instead of {expected!r:.500}"
        if is_done:
            break
    for writes in range(1, INTERRUPTIONS_MAX, every):
        cluster = _Cluster()
        is_done = await _write(make(), _MemoryInputs(numbered, cluster, batch, writes), None)
        actual = await finish(cluster, f"killed after write {writes}")
        assert actual == expected, f"killed after write {writes}: {actual!r:.500} instead of {expected!r:.500}"
        if is_done:
            break
    if fault is not None:
        cluster = _Cluster()
        async with fault():
            for _ in range(ATTEMPTS):
                with suppress(Exception):  # the sink is held
                    await _write(make(), _MemoryInputs(numbered, cluster, batch), None)
        actual = await finish(cluster, "while the destination refused")
        assert actual == expected, f"after the destination refused: {actual!r:.500} instead of {expected!r:.500}"
    await _check_recreated_topics(make, numbered, recreated, read, batch)

    async def check_before_close() -> None:  # a process that is killed does not call close
        actual = await read()
        assert actual == expected, f"write returned before it had stored: {actual!r:.500} instead of {expected!r:.500}"

    await _write(make(), _MemoryInputs(numbered, _Cluster(), batch), None, check_before_close)
    return expected


async def _check_recreated_topics(
    make: Callable[[], Sink],
    old: Sequence[Record],
    new: Sequence[Record],
    read: Callable[[], Awaitable[Any]],
    batch: int,
) -> None:
    sink = make()
    if stops_at_recreated_topic(sink):
        return  # the framework stops it
    if not new and not sink.checks_topic_ids:
        return
    await _write(sink, _MemoryInputs(old, _Cluster(), batch), None)
    sink, partitions = make(), list({_topic_partition(record) for record in old})
    sink.topic_ids = {topic: NEW_ID for topic, _ in partitions}
    try:
        await call(sink.open)
        stale = {partition: offset for partition, offset in (await call(sink.offsets, partitions)).items() if offset}
    finally:
        await call(sink.close)
    await _write(make(), _MemoryInputs(_numbered([replace(each) for each in new]), _Cluster(NEW_ID), batch), None)
    actual = await read()
    assert not stale, f"the topic was created again, and offsets returns those of the old one: {stale}"
    if new:
        await _write(
            make(), _MemoryInputs(_numbered([replace(each) for each in (*old, *new)]), _Cluster(), batch), None
        )
        expected = await read()
        assert actual == expected, (
            f"the topic was created again: {actual!r:.500} instead of {expected!r:.500}. If the destination recognizes "
            "records by their offsets, set identifies_by_offset."
        )


def _numbered(records: Sequence[Record]) -> list[Record]:
    ends: dict[tuple[str, int], int] = {}
    for record in records:
        record.partition = record.partition or 0
        record.offset = ends.get(_topic_partition(record), 0)
        ends[_topic_partition(record)] = record.offset + 1
        record.key, record.value = encoded(record.key), encoded(record.value)
    return list(records)


async def _write(
    sink: Sink,
    inputs: _MemoryInputs,
    interrupt_at: int | None,
    before_close: Callable[[], Awaitable[None]] | None = None,
) -> bool:
    """Run a sink until it has written all records. Returns False if it was killed before that."""

    @asynccontextmanager
    async def join(opened: Sink) -> AsyncIterator[_MemoryInputs]:
        await inputs.begin(opened)
        yield inputs

    task = SinkTask(sink, join, inputs.write_dead_letters)
    running = asyncio.create_task(task.run())
    turns = 0
    while not running.done() and turns != interrupt_at and not task.is_idle:
        await asyncio.sleep(0 if turns % 5 else STEP_S)
        turns += 1
    is_done = task.is_idle
    inputs.is_cut = not is_done
    try:
        if is_done and before_close is not None:
            await before_close()
    finally:
        running.cancel()
        await asyncio.wait([running])
    error = None if running.cancelled() else running.exception()
    if error is not None and not isinstance(error, _Killed):
        raise error
    return is_done
