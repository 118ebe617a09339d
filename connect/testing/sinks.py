"""The test kit for sinks: crashes, and the events of the contract in docs/internals/connect.md."""

import asyncio
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence, Sized
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any

from ottla.client import ConfigError
from ottla.client.spi.origins import Ancestry, Descent, Timeline, TopicOrigin

from ..checkpoints import Strategy
from ..connector import Sink
from ..model import Origin, Record
from ..tasks.calls import call
from ..tasks.encoding import encoded
from ..tasks.sink.decision import Commit
from ..tasks.sink.resolution import accepting
from .memory_cluster import MemoryCluster, MemoryInputs
from .sources import INTERRUPTIONS_MAX, STEP_S

ATTEMPTS = 2
"""How often a sink is started while its destination refuses."""
PREFIXES_MAX = 12
"""Of this many records it is checked that each changes the destination."""
NEW_ID = "AAAAAAAAAAAAAAAAAAAAAw"


async def check_sink(
    make: Callable[[], Sink],
    records: Sequence[Record],
    read: Callable[[], Awaitable[Any]],
    *,
    batch: int = 3,
    every: int = 1,
    expected: Any = None,
    dead_letters: Sequence[Record] = (),
    fault: Callable[[], AbstractAsyncContextManager[object]] | None = None,
    recreated: Sequence[Record] = (),
) -> Any:
    """Check that a sink stores all records if it is killed at any await, or at every tenth with ``every=10``.

    A sink that declares a ``checkpoint_strategy`` is also renamed and rewound, and meets an old task that wakes up, an
    emptied destination, and a topic that is recreated, restored or failed back.

    ``read`` returns the destination's content, and empties it, including its checkpoints. Its result must be the same
    after each run; if the destination may get records twice, let it return a set. ``read`` is also called once before
    the sink's ``close``, which a killed process never reaches. Returns the result of ``read``. Raises AssertionError.

    * ``expected``: that result. Without it, the sink must store something, and a record without effect is a warning.
    * ``dead_letters``: those of ``records`` that must become dead letters. No other may.
    * ``fault``: a context in which the destination refuses all writes. That must cause no dead letter, and lose
      nothing.
    * ``recreated``: the records of the topics after they were created again. All must be written.
    """
    check = _Check(make, _numbered(records), read, batch, {each.coordinates for each in dead_letters}, expected)
    if expected is None:
        check.expected = await check.content(check.records)
    await check.finish(MemoryCluster(check.records), "without a failure")
    await _check_crashes(check, every)
    if fault is not None:
        cluster = MemoryCluster(check.records)
        async with fault():
            for _ in range(ATTEMPTS):
                with suppress(Exception):  # the sink is held
                    await check.inputs(cluster).run()
        await check.finish(cluster, "while the destination refused")
    if recreated:
        await _check_recreated(check, recreated)
    if expected is None:
        await _check_effects(check)
    if (strategy := make().checkpoint_strategy) is not None:
        await _check_histories(check)
        if strategy != Strategy.GROUP_OFFSETS:
            await _check_exactly_once(check, every, is_stored=strategy == Strategy.STORED_CHECKPOINT)

    async def check_before_close() -> None:
        check.compare(await read(), "write returned before it had stored")

    await check.inputs(MemoryCluster(check.records)).run(before_close=check_before_close)
    return check.expected


@dataclass
class _Check:
    make: Callable[[], Sink]
    records: list[Record]
    read: Callable[[], Awaitable[Any]]
    batch: int
    dead: set[Origin]
    expected: Any

    @property
    def good(self) -> list[Record]:
        return [each for each in self.records if each.coordinates not in self.dead]

    def inputs(self, cluster: MemoryCluster, writes: int | None = None) -> MemoryInputs:
        return MemoryInputs(self.make(), cluster, self.batch, writes)

    async def content(self, records: Sequence[Record], batch: int | None = None) -> Any:
        await MemoryInputs(self.make(), MemoryCluster(records), batch or self.batch).run()
        return await self.read()

    def compare(self, actual: Any, when: str) -> None:
        assert actual == self.expected, f"{when}: {actual!r:.500} instead of {self.expected!r:.500}"

    async def finish(self, cluster: MemoryCluster, when: str) -> None:
        """Write the rest of the records, and compare the destination and the dead letters."""
        cluster.records = self.records
        await self.inputs(cluster).run()
        actual, dead = await self.read(), cluster.dead_letters
        refused = {str(origin): reason for origin, reason in dead.items() if origin not in self.dead}
        assert not refused, f"{when}: the sink refused records: {refused}"
        assert self.dead <= dead.keys(), f"{when}: no dead letters for {sorted(map(str, self.dead - dead.keys()))}"
        self.compare(actual, when)

    async def resolving(self, cluster: MemoryCluster) -> None:
        """Run the sink, and accept its stops as `ottla connect resolve` does."""
        while True:
            try:
                await self.inputs(cluster).run()
                return
            except ConfigError:
                if all(each.stop is None or each.stop.is_accepted for each in cluster.commits.values()):
                    raise
                cluster.commits |= accepting(cluster.commits)

    @asynccontextmanager
    async def begun(self, cluster: MemoryCluster) -> AsyncIterator[Callable[..., Awaitable[None]]]:
        """Start a task, and yield a function with which it writes its next batch, without committing."""
        inputs = self.inputs(cluster)
        try:
            await call(inputs.sink.open)
            await inputs.begin()
            yield inputs.write_next
        finally:
            await call(inputs.sink.close)


async def _check_crashes(check: _Check, every: int) -> None:
    for at_write in (False, True):
        for step in range(1, INTERRUPTIONS_MAX, every):
            cluster = MemoryCluster(check.records)
            is_done = await (check.inputs(cluster, step).run() if at_write else check.inputs(cluster).run(step))
            await check.finish(cluster, f"killed {'after write' if at_write else 'at loop iteration'} {step}")
            if is_done:
                break


async def _check_effects(check: _Check) -> None:
    """Look for records that leave no trace, since the sink's own first run is all that later ones are compared with."""
    good, contents = check.good[:PREFIXES_MAX], list[Any]()
    for count in range(1, len(good) + 1):
        try:
            contents.append(await check.content(good[:count]))
        except Exception:  # ``read`` may need what only a later record creates
            contents.append(object())
    values = [each.value for each in good]
    is_empty = [not each for each in contents if isinstance(each, Sized | int | None)]
    assert not any(values) or is_empty != [True] * len(good) or check.expected, "the sink has stored no record"
    is_new = [value is not None and value not in values[:index] for index, value in enumerate(values)]
    lost = [str(good[n].coordinates) for n in range(1, len(good)) if is_new[n] and contents[n] == contents[n - 1]]
    if not lost and isinstance(check.expected, list | set | tuple) and len(check.expected) < len(check.good):
        singly = await check.content(check.good, 1)
        lost = ["some of each batch"] if len(singly) > len(check.expected) else []
    if lost:
        text = f"records have not changed the destination: {', '.join(lost)}. If that is right, pass expected."
        warnings.warn(text, stacklevel=3)


async def _check_exactly_once(check: _Check, every: int, *, is_stored: bool) -> None:
    first = check.records[: check.batch]
    for event in ("its group was rewound", "its group was removed", "it was renamed"):
        await check.inputs(cluster := MemoryCluster(check.records)).run()
        cluster.commits = dict.fromkeys(cluster.commits, Commit(0)) if "rewound" in event else {}
        cluster.name = "renamed" if "renamed" in event else ""
        await check.finish(cluster, event)
    for written in ([], first if not check.dead else []):
        await check.inputs(cluster := MemoryCluster(written)).run()
        cluster.records = check.records
        async with check.begun(cluster) as write:
            await check.inputs(cluster).run()
            await write()
        await check.finish(cluster, "an old task woke up, and its write was not refused as a whole")
    for turns in range(1, INTERRUPTIONS_MAX, every):
        async with check.begun(cluster := MemoryCluster(check.records)) as write:
            writing = asyncio.ensure_future(write())
            for turn in range(turns):
                await asyncio.sleep(0 if (turn + 1) % 5 else STEP_S)
            writing.cancel()
            await asyncio.wait([writing])
        await check.finish(cluster, f"killed within a write, at loop iteration {turns}")
        if not writing.cancelled():
            break
    for part in ("records", "checkpoints") if is_stored else ():
        async with check.begun(cluster := MemoryCluster(check.records)) as write:
            await write(part)
        await check.finish(cluster, f"a write failed at its {part}, and was not rolled back as a whole")
    if is_stored:
        await check.inputs(cluster := MemoryCluster(check.records)).run()
        await check.read()
        await check.finish(cluster, "the destination was emptied")
        await _check_two_partitions(check)


async def _check_two_partitions(check: _Check) -> None:
    """Write batches with two checkpoints, even if the given records have one partition."""
    records = _numbered([replace(each, partition=index % 2) for index, each in enumerate(check.good)])
    await MemoryInputs(check.make(), cluster := MemoryCluster(records), len(records)).run()
    written = {key: each.written for key, each in cluster.commits.items()}
    async with check.begun(cluster):
        loaded = {key: each.written for key, each in cluster.commits.items()}
    await check.read()
    assert loaded == written, f"a batch had two partitions, and the sink has the checkpoints {loaded}, not {written}"


async def _check_histories(check: _Check) -> None:
    """Write half of the records, and then the others at the same offsets of another history."""
    good = check.good
    old, new = (_numbered([replace(it) for it in half]) for half in (good[: len(good) // 2], good[len(good) // 2 :]))
    for event in ("recreated", "restored", "failed back"):
        await check.inputs(cluster := MemoryCluster(old)).run()
        timelines = Timeline(cluster.topic_id), *[Timeline(f"{NEW_ID}/1", "failover")] * (event == "failed back")
        descent = Descent(Ancestry(timelines), "switch" if event == "failed back" else "restore")
        origin = TopicOrigin("cluster", timelines[-1].topic_id, generation=len(timelines), descent=descent)
        cluster.topic_id = cluster.topic_id if event == "failed back" else NEW_ID
        cluster.records, cluster.commits = new, {}
        cluster.origins = {} if event == "recreated" else {each.topic: origin for each in new}
        await check.resolving(cluster)
        await check.inputs(cluster).run()
        actual = await check.read()
        # The content may include offsets or record ids, which differ now.
        if isinstance(actual, Mapping) and sorted(map(repr, actual.values())) == sorted(
            map(repr, check.expected.values())
        ):
            continue
        if not (isinstance(actual, list | set | Mapping) and len(actual) == len(check.expected) == len(good)):
            check.compare(actual, f"the topic was {event}, and new records got the same offsets")


async def _check_recreated(check: _Check, new: Sequence[Record]) -> None:
    await check.inputs(cluster := MemoryCluster(check.records)).run()
    cluster.records, cluster.commits, cluster.topic_id = _numbered([replace(each) for each in new]), {}, NEW_ID
    await check.resolving(cluster)
    actual = await check.read()
    expected = await check.content(_numbered([replace(each) for each in (*check.records, *new)]))
    assert actual == expected, (
        f"the topic was created again: {actual!r:.500} instead of {expected!r:.500}. If the destination recognizes "
        "records by their offsets, use Batch.record_id."
    )


def _numbered(records: Sequence[Record]) -> list[Record]:
    ends: dict[tuple[str, int], int] = {}
    for record in records:
        record.partition = record.partition or 0
        record.offset = ends.get((record.topic, record.partition), 0)
        ends[record.topic, record.partition] = record.offset + 1
        record.key, record.value = encoded(record.key), encoded(record.value)
    return list(records)
