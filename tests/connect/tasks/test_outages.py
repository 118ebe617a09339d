"""A destination that is down for an hour, on virtual time."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import pytest

from ottla.connect import Batch, Record, Sink
from ottla.connect.model import Bad
from ottla.connect.tasks.sink.task import SinkTask
from ottla.connect.tasks.supervisor import Supervisor
from tests.simulation.loop import SimulatedLoop

HOUR_S = 3600.0
COUNT = 1_000


class Away(Sink):
    """Refuses connections for an hour, or ends them."""

    def __init__(self, written: list[int], error: type[Exception]) -> None:
        self._written = written
        self._error = error

    async def write(self, batch: Batch) -> None:
        if asyncio.get_running_loop().time() < HOUR_S:
            raise self._error("away")
        self._written.extend(record.offset or 0 for record in batch)


class Inputs:
    """Returns the records since the last commit."""

    def __init__(self) -> None:
        self.end = 0

    async def read(self) -> Batch:
        while self.end == COUNT:
            await asyncio.sleep(HOUR_S)
        return Batch(Record("t", b"", partition=0, offset=offset) for offset in range(self.end, self.end + 100))

    async def commit(self, ends: Mapping[tuple[str, int], int]) -> None:
        self.end = ends["t", 0]


@pytest.mark.parametrize("error", [ConnectionError, ConnectionResetError])
def test_a_destination_that_is_down_for_an_hour_costs_nothing_but_time(
    error: type[Exception], caplog: pytest.LogCaptureFixture
) -> None:
    inputs, written, dead = Inputs(), list[int](), list[Bad]()

    @asynccontextmanager
    async def join(sink: Sink) -> AsyncIterator[Inputs]:
        yield inputs

    async def write_dead_letters(bad: list[Bad]) -> None:
        dead.extend(bad)

    async def outage() -> float:
        """Return the time at which everything was written."""
        running = asyncio.create_task(
            Supervisor("copy", SinkTask(Away(written, error), join, write_dead_letters).run).run()
        )
        while inputs.end < COUNT:
            await asyncio.sleep(1)
        running.cancel()
        await asyncio.wait([running])
        return loop.time()

    loop = SimulatedLoop(seed=1)
    done_s = loop.run_until_complete(outage())
    loop.dispose()
    assert (written, dead) == (list(range(COUNT)), [])
    assert done_s <= HOUR_S + 62, "it goes on within a minute of the return"
    output = [record.getMessage() for record in caplog.records]
    assert set(output) == {f"copy failed, and tries again: {error.__name__}: away"}
    assert 20 < len(output) <= 61, "at most one line a minute"
