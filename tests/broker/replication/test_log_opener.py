"""Logs are opened a few at a time, so that other work in the same executor has its turn."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ottla.broker.replication.log_tasks import OPENING_MAX, OPENS_PER_CALL, LogOpener
from ottla.broker.resources.background_tasks import BackgroundTasks
from ottla.log.errors import StorageFailed


class Executor:
    """Runs the waiting calls when the test says so."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[[], Any], asyncio.Future[Any]]] = []

    def __call__(self, call: Callable[[], Any]) -> Awaitable[Any]:
        future = asyncio.get_running_loop().create_future()
        self.waiting.append((call, future))
        return future

    async def run(self) -> None:
        """Run the calls that wait now, and let their callers continue."""
        ready, self.waiting = self.waiting, []
        for call, future in ready:
            future.set_result(call())
        for _ in range(5):
            await asyncio.sleep(0)


def opening(number: int, opened: list[int]) -> Callable[[], Any]:
    def open_log() -> int:
        if number == 3:
            raise StorageFailed("log 3 is damaged")
        opened.append(number)
        return number

    return open_log


async def test_many_logs_need_few_executor_jobs_and_each_has_its_own_outcome() -> None:
    bugs: list[BaseException] = []
    executor, opened, count = Executor(), [], 5 * OPENS_PER_CALL
    opener = LogOpener(executor, BackgroundTasks(bugs.append))
    tasks = [asyncio.create_task(opener.open(opening(number, opened))) for number in range(count)]
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    while executor.waiting:
        assert len(executor.waiting) <= OPENING_MAX
        before = len(opened)
        await executor.run()
        assert len(opened) - before <= OPENING_MAX * OPENS_PER_CALL
    outcomes = await asyncio.gather(*tasks, return_exceptions=True)
    assert opened == [number for number in range(count) if number != 3]
    assert [outcome for outcome in outcomes if not isinstance(outcome, StorageFailed)] == opened
    assert isinstance(outcomes[3], StorageFailed)
    assert bugs == []


async def test_if_the_executor_fails_nobody_waits_for_ever() -> None:
    def stopped(call: Callable[[], Any]) -> Awaitable[Any]:
        raise RuntimeError("the executor has stopped")

    bugs: list[BaseException] = []
    opener = LogOpener(stopped, BackgroundTasks(bugs.append))
    with pytest.raises(asyncio.CancelledError):
        await opener.open(lambda: None)
    await asyncio.sleep(0)
    assert [str(bug) for bug in bugs] == ["the executor has stopped"]
