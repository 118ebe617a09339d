"""A destination that is down for an hour, on virtual time."""

import asyncio

import pytest

from ottla.connect import Batch, Record, Sink
from ottla.connect.tasks.sink.task import SinkTask
from ottla.connect.tasks.supervisor import Supervisor
from ottla.connect.testing.memory_cluster import MemoryCluster, MemoryInputs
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


@pytest.mark.parametrize("error", [ConnectionError, ConnectionResetError])
def test_a_destination_that_is_down_for_an_hour_costs_nothing_but_time(
    error: type[Exception], caplog: pytest.LogCaptureFixture
) -> None:
    cluster, written = MemoryCluster([Record("t", b"", partition=0, offset=n) for n in range(COUNT)]), list[int]()

    async def outage() -> float:
        """Return the time at which everything was written."""
        sink = Away(written, error)
        task = SinkTask(sink, MemoryInputs(sink, cluster, 100).join, cluster.write_dead_letters)
        running = asyncio.create_task(Supervisor("copy", task.run).run())
        while task.records < COUNT:
            await asyncio.sleep(1)
        running.cancel()
        await asyncio.wait([running])
        return loop.time()

    loop = SimulatedLoop(seed=1)
    done_s = loop.run_until_complete(outage())
    loop.dispose()
    assert (written, cluster.dead_letters) == (list(range(COUNT)), {})
    assert done_s <= HOUR_S + 62, "it goes on within a minute of the return"
    output = [record.getMessage() for record in caplog.records]
    assert set(output) == {f"copy failed, and tries again: {error.__name__}: away"}
    assert 20 < len(output) <= 61, "at most one line a minute"
