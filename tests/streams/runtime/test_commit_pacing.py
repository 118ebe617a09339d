"""A record that comes alone does not wait for others, and a steady trickle shares commits and requests."""

import asyncio
import random
import sys
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Mapping
from contextlib import asynccontextmanager
from functools import wraps
from statistics import median
from typing import Any

import pytest

from ottla.streams import App, tumbling
from ottla.streams.runtime import transactional_engine
from ottla.streams.runtime.commit_pacer import CREDITS_MAX
from ottla.streams.runtime.input_merge import Channels, InputMerger
from ottla.streams.runtime.stateful_task import StatefulTask
from ottla.streams.runtime.task import Task
from ottla.streams.runtime.transactional_engine import END_POLL_S_MAX, LINGER_S, LINGER_S_MIN, TransactionalEngine
from ottla.streams.simulation.memory import MemoryTopics, MemoryTransactionalIO
from ottla.streams.testing import VirtualLoop

PARTITIONS = 3


def in_virtual_time(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    @wraps(test)
    def run(*arguments: Any, **options: Any) -> None:
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(test(*arguments, **options))

    return run


def now_s() -> float:
    return asyncio.get_running_loop().time()


class Worker:
    """An engine that notes the offsets of its commits. It has all partitions, except for those ``elsewhere``."""

    def __init__(self, app: App, elsewhere: Collection[tuple[str, int]]) -> None:
        def now_ms() -> int:
            return round(now_s() * 1000)

        self.commits: list[dict[tuple[str, int], int]] = []
        self.topics = MemoryTopics(PARTITIONS, random.Random(0), now_ms, 100, 0.0)
        self.io = MemoryTransactionalIO(self.topics, app.graph.topics, self._note_commit)
        self.engine = TransactionalEngine(app, self.io, dict.fromkeys(app.graph.topics, PARTITIONS), now_ms)
        owned = [(topic, number) for topic in app.graph.topics for number in range(PARTITIONS)]
        owned = [topic_partition for topic_partition in owned if topic_partition not in elsewhere]
        self.io.assign(owned)
        self.engine.assign(owned)

    def _note_commit(self) -> None:
        self.commits.append(dict(self.topics.committed))

    def send(self, line: str, partition: int = 0) -> None:
        self.topics.append("lines", b"key", line.encode(), (), round(now_s() * 1000), partition)

    async def until_outputs(self, count: int) -> None:
        while sum(len(self.topics.logs["out", number]) for number in range(PARTITIONS)) < count:
            await self.topics.appended.wait()


@asynccontextmanager
async def idle_worker(app: App, elsewhere: Collection[tuple[str, int]] = ()) -> AsyncIterator[Worker]:
    worker = Worker(app, elsewhere)
    running = asyncio.create_task(worker.engine.run())
    try:
        await asyncio.sleep(5.3)
        worker.commits.clear()
        async with asyncio.timeout(1_000):
            yield worker
    finally:
        running.cancel()
        await asyncio.wait([running])
    assert running.cancelled()


def word_count() -> App:
    app = App("words")
    app.stream("lines", value=str).flat_map(str.split).key_by(str.lower, key=str).count("counts").to("out")
    return app


def copy() -> App:
    app = App("copy")
    app.stream("lines").to("out")
    return app


@in_virtual_time
async def test_an_idle_worker_passes_a_record_through_all_subtopologies_at_once() -> None:
    async with idle_worker(word_count()) as worker:
        began_s = now_s()
        worker.send("to be or not to be")
        await worker.until_outputs(6)
        assert now_s() - began_s == pytest.approx(2 * LINGER_S_MIN)


@in_virtual_time
async def test_records_that_were_fetched_together_share_a_commit() -> None:
    async with idle_worker(copy()) as worker:
        for partition in range(PARTITIONS):
            worker.send("tea", partition)
        await worker.until_outputs(PARTITIONS)
        assert len(worker.commits) == 1


@in_virtual_time
async def test_an_early_commit_leaves_a_record_that_arrives_meanwhile_to_the_next_one() -> None:
    async def partitions_after_a_record() -> Mapping[str, int]:
        del worker.io.partitions
        worker.send("milk")
        await asyncio.sleep(0.001)
        return await worker.io.partitions()

    async with idle_worker(copy()) as worker:
        worker.io.partitions = partitions_after_a_record
        worker.send("tea")
        await worker.until_outputs(2)
        assert [offsets["lines", 0] for offsets in worker.commits] == [1, 2]


@pytest.mark.slow
@in_virtual_time
async def test_a_sender_that_waits_for_each_result_seldom_waits_for_a_linger() -> None:
    async with idle_worker(word_count()) as worker:
        latencies_s = []
        for number in range(1, 301):
            began_s = now_s()
            worker.send("tea")
            await worker.until_outputs(number)
            latencies_s.append(now_s() - began_s)
            await asyncio.sleep(0.001)
        assert median(latencies_s[-100:]) == pytest.approx(2 * LINGER_S_MIN)
        assert sum(latencies_s[-100:]) < 10 * LINGER_S


@pytest.mark.slow
@pytest.mark.parametrize("application", [copy, word_count])
@pytest.mark.parametrize("per_s", [15, 50])
@in_virtual_time
async def test_a_steady_trickle_shares_commits(application: Callable[[], App], per_s: int) -> None:
    async with idle_worker(application()) as worker:
        for _ in range(10 * per_s):
            worker.send("tea")
            await asyncio.sleep(1 / per_s)
        assert len(worker.commits) <= 10 / LINGER_S + CREDITS_MAX
        await worker.until_outputs(10 * per_s)


@in_virtual_time
async def test_tasks_that_wait_for_another_worker_do_not_hurry_their_watermarks() -> None:
    app = App("ordered")
    app.stream("lines", value=str).key_by(str.lower, key=str).reduce("last", lambda _, new: new, value=str).to("out")
    assert app.graph.ordered
    async with idle_worker(app, elsewhere=[("lines", 1)]) as worker:
        worker.send("tea")
        await asyncio.sleep(10)
        assert worker.engine._waits_for_marks()
        assert len(worker.commits) <= 10 / LINGER_S + CREDITS_MAX


@in_virtual_time
async def test_a_transaction_gathers_records_while_a_call_runs() -> None:
    async def slow(line: str) -> str:
        await asyncio.sleep(LINGER_S / 4)
        return line

    app = App("calls")
    lines = app.stream("lines", value=str)
    lines.to("seen")
    lines.map(slow).to("out")
    async with idle_worker(app) as worker:
        worker.send("tea")
        await asyncio.sleep(LINGER_S / 8)
        worker.send("milk")
        await worker.until_outputs(2)
        assert len(worker.commits) == 1


@in_virtual_time
async def test_a_record_soon_notices_that_another_input_is_at_its_end() -> None:
    app = App("joined")
    prices = app.table("prices", key=str, value=str)
    app.stream("lines", key=str, value=str).left_join(prices, lambda line, _: line).to("out")
    async with idle_worker(app) as worker:
        began_s, is_at_end = now_s(), worker.io.is_at_end
        marker_s = began_s + END_POLL_S_MAX / 10
        worker.io.is_at_end = lambda topic_partition: now_s() >= marker_s and is_at_end(topic_partition)
        worker.send("tea")
        await worker.until_outputs(1)
        assert marker_s <= now_s() < began_s + END_POLL_S_MAX / 2


@pytest.mark.slow
@in_virtual_time
async def test_the_work_of_many_tasks_grows_with_their_number(monkeypatch) -> None:
    partitions, calls = 100, []
    monkeypatch.setattr(sys.modules[__name__], "PARTITIONS", partitions)
    for owner, name in ((TransactionalEngine, "_give_turn"), (Channels, "_sort")):
        method = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *given, method=method: calls.append(1) or method(*given))
    async with idle_worker(word_count()) as worker:
        for partition in range(partitions):
            worker.send(f"word{partition}", partition)
        await worker.until_outputs(partitions)
    assert len(calls) < 40 * partitions


@in_virtual_time
async def test_a_worker_warns_of_many_watermark_records(monkeypatch, caplog) -> None:
    monkeypatch.setattr(transactional_engine, "MANY_MARKS", PARTITIONS)
    async with idle_worker(word_count()):
        assert "watermark records" not in caplog.text
    app = App("windows")
    app.stream("lines", value=str).key_by(str.lower, key=str).window(tumbling("1m", grace=0)).count(
        "counts"
    ).final().to("out")
    async with idle_worker(app):
        assert "gets 9 watermark records each second" in caplog.text


def count_calls(monkeypatch: pytest.MonkeyPatch, owner: type, name: str) -> list[Any]:
    """Return a list that gets the receiver of each call of a method."""
    calls, method = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given: calls.append(given[0]) or method(*given))
    return calls


@in_virtual_time
async def test_a_record_costs_the_other_tasks_nothing(monkeypatch) -> None:
    async with idle_worker(copy()) as worker:
        worker.send("tea")
        await worker.until_outputs(1)
        await asyncio.sleep(1)
        merges, tasks = count_calls(monkeypatch, InputMerger, "_next"), count_calls(monkeypatch, StatefulTask, "commit")
        worker.send("milk")
        await asyncio.sleep(1)
        assert len(set(merges)) == len(set(tasks)) == 1


@in_virtual_time
async def test_a_position_that_has_moved_without_a_record_is_committed(monkeypatch) -> None:
    async with idle_worker(copy()) as worker:
        worker.send("tea")
        await asyncio.sleep(1)
        worker.io.uncommitted, tasks = lambda: {("lines", 2): 1}, count_calls(monkeypatch, StatefulTask, "commit")
        await asyncio.sleep(3)
        assert {task.number for task in tasks} == {2}


@pytest.mark.parametrize("pause_s", [0, LINGER_S / 50], ids=["backlog", "live"])
@in_virtual_time
async def test_small_reads_are_processed_together(pause_s: float, monkeypatch) -> None:
    async with idle_worker(copy()) as worker:
        worker.topics.batch, batches = 1, count_calls(monkeypatch, Task, "feed")
        for _ in range(500):
            worker.send("tea")
            if pause_s:
                await asyncio.sleep(pause_s)
        await worker.until_outputs(500)
        assert len(batches) < (2 * CREDITS_MAX + 30 if pause_s else 10)
