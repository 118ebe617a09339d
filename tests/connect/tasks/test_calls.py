"""Plain methods of a connector run in threads, but never two at once, also if their task is cancelled."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing

import pytest

from ottla.connect import Record
from ottla.connect.tasks.calls import call, iterate


class Slow:
    """A connector whose methods end when the test allows it, and note their order."""

    def __init__(self) -> None:
        self.began, self.may_end, self.log = threading.Event(), threading.Event(), list[str]()

    def open(self) -> None:
        self.began.set()
        self.may_end.wait(30)
        self.log.append("opened")

    def rows(self) -> Iterator[int]:
        self.open()
        yield 1

    def close(self) -> None:
        self.log.append("closed")


@pytest.mark.parametrize("method", ["open", "rows"])
async def test_a_cancelled_call_ends_before_the_next_one(method: str) -> None:
    slow = Slow()

    async def work() -> None:
        try:
            if method == "open":
                await call(slow.open)
            else:
                with ThreadPoolExecutor(1) as threads:
                    async for _ in iterate(slow.rows, threads):
                        pass
        finally:
            await call(slow.close)

    task = asyncio.create_task(work())
    await asyncio.to_thread(slow.began.wait, 30)
    task.cancel()
    await asyncio.sleep(0)
    slow.may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert slow.log == ["opened", "closed"]


async def test_a_coroutine_that_a_plain_method_returns_is_awaited() -> None:
    written = []

    async def write(batch: str) -> int:
        written.append(batch)
        return 7

    assert (await call(lambda batch: write(batch), "batch"), written) == (7, ["batch"])


async def test_an_abandoned_generator_cleans_up_before_the_iteration_ends():
    cleaned_in = []

    def rows():
        try:
            while True:
                yield Record("t", b"")
        finally:
            cleaned_in.append(threading.current_thread())

    generator = rows()  # a reference like this one keeps the garbage collector from closing it
    with ThreadPoolExecutor(1) as threads:
        async with aclosing(iterate(lambda: generator, threads)) as items:
            await anext(items)
    assert len(cleaned_in) == 1
    assert cleaned_in != [threading.current_thread()]
