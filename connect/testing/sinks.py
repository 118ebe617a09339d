"""The test kit for sinks."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any

from ottla.client import ConfigError
from ottla.client.spi.records import TopicPartitionKey

from ..connector import Sink
from ..model import Bad, Batch, Record
from ..tasks.calls import call
from ..tasks.encoding import encoded
from ..tasks.sink.task import SinkTask, stops_at_recreated_topic
from .sources import INTERRUPTIONS_MAX, STEP_S

ATTEMPTS = 2
"""How often a sink is started while its destination refuses."""
OLD_ID, NEW_ID = "AAAAAAAAAAAAAAAAAAAAAg", "AAAAAAAAAAAAAAAAAAAAAw"
"""The ids of the topics of a sink, before and after they are created again."""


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
