"""Counts by key without a cluster: records per CPU second with stores in files and in memory, in turns.

    python -m tests.benchmarks.bench_stores [--rounds 3] [--keys 1000 1000000]

The engine is that of a worker, but its records come from a list, and its output is dropped. Each run begins with a
store that has all keys. Nothing is asserted.
"""

import argparse
import asyncio
import random
import resource
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

from ottla.client.records import TopicPartitionKey
from ottla.streams import App
from ottla.streams.rows import InputBatch, Rows
from ottla.streams.runtime.transactional_engine import TransactionalEngine
from ottla.streams.state.directory import store_files
from ottla.streams.state.storage import ChangelogBounds, in_memory
from ottla.streams.state.store import EntryChange
from ottla.streams.state.task_file import StoreCache

RECORDS = 1_000_000
AT_ONCE = 2_000
SAMPLE = 1_000_000
NO_VALUE = (1).to_bytes(8, "big")


class Endless:
    """Records of random keys, transactions that end at once, and a changelog that has each key with a count of 1."""

    def __init__(self, keys: int) -> None:
        rng = random.Random(1)
        self._keys = [b"key-%09d" % number for number in range(keys)]
        self._sample = rng.choices(self._keys, k=SAMPLE)
        self.read_records = 0
        self.changelogs = self
        self.is_done = asyncio.Event()

    async def read(self, *changelog: Any) -> Sequence[InputBatch]:
        begin = self.read_records % SAMPLE
        keys = self._sample[begin : begin + AT_ONCE]
        offsets = range(self.read_records, self.read_records + AT_ONCE)
        self.read_records += AT_ONCE
        if self.read_records >= RECORDS:
            self.is_done.set()
        return [InputBatch("in", 0, offsets, offsets, keys, [NO_VALUE] * AT_ONCE, [()] * AT_ONCE)]

    def is_at_end(self, place: TopicPartitionKey) -> bool:
        return False

    def delay_reads(self, delay_s: float) -> None: ...

    def pause(self, place: TopicPartitionKey) -> None: ...

    def resume(self, place: TopicPartitionKey) -> None: ...

    @asynccontextmanager
    async def begin(self) -> "AsyncIterator[Endless]":
        yield self

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None: ...

    async def wait_for_capacity(self) -> None: ...

    def consumed_up_to(self, positions: Mapping[TopicPartitionKey, int]) -> None: ...


class Changelog:
    """A changelog that has each key with a count of 1."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        self._keys = keys

    async def bounds(self, topic: str, partition: int) -> ChangelogBounds:
        return ChangelogBounds("id", 0, len(self._keys))

    async def read(
        self, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        for at in range(begin, end, AT_ONCE):
            yield min(end, at + AT_ONCE), [(key, NO_VALUE) for key in self._keys[at : at + AT_ONCE]]


async def measured(keys: int, *, on_disk: bool, directory: Path) -> tuple[float, float]:
    """Return the records per CPU second, and the CPU seconds that loading the store takes."""
    app = App("bench")
    app.stream("in", key=str, value=int).count("counts").to("out")
    endless = Endless(keys)
    endless.changelogs = Changelog(endless._keys)  # type: ignore[assignment]
    files = store_files(directory, StoreCache(app.memory_bytes), lambda: 0) if on_disk else nullcontext(in_memory)
    with files as storages:
        engine = TransactionalEngine(app, endless, {"in": 1}, lambda: 0, storages)  # type: ignore[arg-type]
        began_s = time.process_time()
        engine.assign([("in", 0)])
        [task] = engine.tasks.values()
        assert task.loading is not None
        await task.loading
        loaded_s = time.process_time()
        running = asyncio.create_task(engine.run())
        await endless.is_done.wait()
        ended_s = time.process_time()
        running.cancel()
        await asyncio.wait([running])
    return RECORDS / (ended_s - loaded_s), loaded_s - began_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, nargs="+", default=[1_000, 1_000_000])
    given = parser.parse_args()
    for keys in given.keys:
        found: dict[str, list[tuple[float, float]]] = {"memory": [], "disk": []}
        for _ in range(given.rounds):
            for kind, results in found.items():
                with tempfile.TemporaryDirectory() as directory:
                    results.append(asyncio.run(measured(keys, on_disk=kind == "disk", directory=Path(directory))))
        for kind, results in found.items():
            rate, load_s = (statistics.median(column) for column in zip(*results, strict=True))
            print(f"{keys:>9,} keys, {kind:<6}: {rate:>8,.0f} records per CPU second, loaded in {load_s:.2f} s")
    print(f"most memory: {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024:,.0f} MiB")


if __name__ == "__main__":
    main()
