"""Runs a sink's real task and positions on a cluster in memory."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from ottla.client import ConfigError
from ottla.client.spi.origins import Position, TopicOrigin, ancestry_of
from ottla.client.spi.records import TopicPartitionKey

from ..checkpoints import Checkpoint
from ..connector import Sink
from ..errors import CheckpointConflict
from ..model import Bad, Batch, Origin, Record
from ..tasks.progress import TaskProgress
from ..tasks.sink.decision import Commit, Log
from ..tasks.sink.held_topics import HeldTopics
from ..tasks.sink.positions import InputTopic, SinkPositions
from ..tasks.sink.task import SinkInputs, SinkTask
from .sources import STEP_S


class Killed(ConfigError):
    """Stops a sink after a simulated crash, before it stores anything more."""


class MemoryCluster:
    """A ``SinkCluster`` whose topics have ``records``. While ``is_cut``, the sink counts as killed."""

    def __init__(self, records: Sequence[Record]) -> None:
        self.records, self.name, self.topic_id = records, "", "AAAAAAAAAAAAAAAAAAAAAg"
        self.origins: dict[str, TopicOrigin] = {}
        self.commits: dict[TopicPartitionKey, Commit] = {}
        self.dead_letters: dict[Origin, str] = {}  # the reasons
        self.is_cut, self.failing = False, ""
        self._remembered: dict[tuple[str, str], Checkpoint] = {}

    def _check_alive(self) -> None:
        if self.is_cut:
            raise Killed("killed")

    async def commit(self, commits: Mapping[TopicPartitionKey, tuple[int, str]]) -> None:
        await asyncio.sleep(0)
        self._check_alive()
        self.commits |= {key: Commit.of(*each) for key, each in commits.items()}

    async def commit_of(self, name: str, key: TopicPartitionKey) -> Commit:
        return Commit()

    async def log_end(self, key: TopicPartitionKey) -> int:
        return Batch(self.records).ends.get(key, 0)

    def leader_epoch(self, key: TopicPartitionKey, offset: int) -> int | None:
        return None

    async def is_replaced(self, key: TopicPartitionKey, position: Position, end: int) -> bool:
        return False

    async def check_is_final(self, topic: str) -> None: ...

    async def remembered(self, topic: str) -> Sequence[Checkpoint]:
        return [each for each in self._remembered.values() if each.topic == topic]

    async def remember(self, checkpoints: Sequence[Checkpoint]) -> None:
        self._remembered |= {(each.owner, each.key): each for each in checkpoints}

    async def dead_letter(self, key: TopicPartitionKey, offsets: range) -> None:
        passed = (each for each in self.records if each.coordinates[:2] == key and each.offset in offsets)
        await self.write_dead_letters([Bad(each, "passed") for each in passed])

    async def write_dead_letters(self, bad: list[Bad]) -> None:
        self._check_alive()
        self.dead_letters |= {each.record.coordinates: str(each) for each in bad}


class MemoryInputs(SinkInputs):
    """The records of a ``MemoryCluster`` in batches of ``size``. The sink is killed after ``writes`` writes."""

    def __init__(self, sink: Sink, cluster: MemoryCluster, size: int, writes: int | None = None) -> None:
        sink.connector_name, cluster.is_cut = cluster.name or sink.connector_name or "sink", False
        self.sink, self._cluster, self._size, self._writes = sink, cluster, size, writes
        self.held = HeldTopics((), TaskProgress(""))
        self._records: list[Record] = []

    async def begin(self) -> None:
        """Begin all partitions as a task does at its assignment. The sink is open."""
        cluster, ends, begins = self._cluster, Batch(self._cluster.records).ends, {}
        self.positions = _CountedPositions(self.sink, cluster, self._writes)
        for name in dict(ends.keys()):
            past = ancestry_of(cluster.topic_id, origin := cluster.origins.get(name)), origin
            logs = {key[1]: Log(0, end, *past) for key, end in ends.items() if key[0] == name}
            commits = {key[1]: commit for key, commit in cluster.commits.items() if key[0] == name}
            begins[name] = await self.positions.begin(name, InputTopic(cluster.topic_id, max(logs) + 1, logs, commits))
        self._records = [it for it in cluster.records if (it.offset or 0) >= begins[it.topic][it.partition or 0]]

    def is_behind(self) -> bool:
        return bool(self._records)

    async def read(self) -> Batch:
        while not self._records:  # noqa: ASYNC110
            await asyncio.sleep(STEP_S)
        some, self._records = self._records[: self._size], self._records[self._size :]
        return Batch(some)

    @asynccontextmanager
    async def join(self, _sink: Sink) -> AsyncIterator[SinkInputs]:
        await self.begin()
        yield self

    async def write_next(self, failing: str = "") -> None:
        """Write the next batch, without a commit. The destination's content shows whether an error was right.

        With ``failing``, the sink gets an error when it iterates over the batch's "records" or "checkpoints".
        """
        self._cluster.failing = failing
        task = SinkTask(self.sink, self.join, self._cluster.write_dead_letters)
        task._inputs = self
        with suppress(Exception):
            if self._records:
                await task._write_part(await self.read())
        self._cluster.failing = ""

    async def run(self, kill_at: int | None = None, before_close: Callable[[], Awaitable[None]] | None = None) -> bool:
        """Run the sink until it has written all records. Returns False if it was killed before that."""
        task = SinkTask(self.sink, self.join, self._cluster.write_dead_letters)
        running, turns = asyncio.create_task(task.run()), 0
        while not running.done() and turns != kill_at and not task.is_idle:
            await asyncio.sleep(0 if turns % 5 else STEP_S)
            turns += 1
        is_done = task.is_idle
        self._cluster.is_cut = not is_done
        try:
            if is_done and before_close is not None:
                await before_close()
        finally:
            running.cancel()
            await asyncio.wait([running])
        error = None if running.cancelled() else running.exception()
        if isinstance(error, CheckpointConflict):
            raise AssertionError("the sink has not stored a checkpoint, perhaps of a batch without records") from error
        if error is not None and not isinstance(error, Killed):
            raise error
        return is_done


class _Failing(list[Any]):
    def __iter__(self) -> Iterator[Any]:
        raise ConnectionError("lost in the middle of a write")


class _FailingBatch(Batch):
    def __init__(self, batch: Batch, failing: str) -> None:
        vars(self).update(vars(Batch(batch)), read=batch.read or batch, _failing=failing)
        self._records = _Failing(batch) if failing == "records" else list(batch)

    def __setattr__(self, name: str, value: Any) -> None:
        super().__setattr__(name, _Failing(value) if name == vars(self)["_failing"] else value)


class _CountedPositions(SinkPositions):
    def __init__(self, sink: Sink, cluster: MemoryCluster, writes: int | None) -> None:
        super().__init__(sink, cluster)
        self._memory, self._writes = cluster, writes

    async def write(self, batch: Batch, ends: Mapping[TopicPartitionKey, int]) -> Mapping[TopicPartitionKey, int]:
        if self._memory.failing:
            batch = _FailingBatch(batch, self._memory.failing)
        ahead = await super().write(batch, ends)
        if self._writes is not None:
            self._writes -= 1
            if not self._writes:
                self._memory.is_cut = True
                raise Killed("killed after a write")
        return ahead
