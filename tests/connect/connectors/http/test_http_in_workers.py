"""A worker starts a new process after each failure, which must still know the ``Retry-After`` of the last one."""

import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest

from ottla.client import connect
from ottla.client.testing import LocalCluster, cluster
from ottla.connect.workers.task_process import TaskProcess
from ottla.connect.workers.task_program import TaskSpec
from tests.connect.connectors.http.recording_server import Server, server
from tests.helpers.polling import until

__all__ = ["server"]  # fixtures

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@asynccontextmanager
async def running(servers: LocalCluster, name: str, properties: dict[str, str]) -> AsyncIterator[TaskProcess]:
    task = TaskProcess(TaskSpec(name, 0, properties, ",".join(servers), "connect", "connect-offsets", {}), lambda: None)
    try:
        yield task
    finally:
        await task.stop()


def paths(server: Server) -> list[str]:
    return [path for _, path, _ in server.requests]


async def limited_sink(servers: LocalCluster, server: Server, topic: str, pause_s: int) -> dict[str, str]:
    """Return the settings of a sink whose second record gets ``Retry-After``."""
    server.responses["/limited"] = 429, {"Retry-After": str(pause_s)}
    async with connect(",".join(servers)) as client, client.producer() as producer:
        await producer.send_columns(topic, [b"v", b"v"], [b"accepted", b"limited"])
    return {"connector.class": "http-sink", "topics": topic, "url": f"{server.origin}/{{key}}", "concurrency": "1"}


@pytest.mark.parametrize(("name", "settings"), [("paused", {}), ("elsewhere", {"python": sys.executable})])
async def test_a_workers_sink_sends_nothing_during_the_pause(
    servers: LocalCluster, server: Server, name: str, settings: dict[str, str]
) -> None:
    async with running(servers, name, await limited_sink(servers, server, name, 3600) | settings) as task:
        await until(lambda: "has not expired" in (task.trace or "") or paths(server)[2:])
    assert paths(server) == ["/accepted", "/limited"]


async def test_a_workers_sink_continues_with_the_rest_of_its_batch(servers: LocalCluster, server: Server) -> None:
    async with running(servers, "continued", await limited_sink(servers, server, "continued", 3)):
        await until(lambda: paths(server)[2:])
    assert paths(server)[:3] == ["/accepted", "/limited", "/limited"]


async def test_a_workers_source_waits_for_the_end_of_the_pause(servers: LocalCluster, server: Server) -> None:
    server.responses["/limited"] = 429, {"Retry-After": "3600"}
    properties = {"connector.class": "http-poll-source", "topic": "polled", "url": f"{server.origin}/limited"}
    async with running(servers, "polling", properties) as task:
        await until(lambda: "the end of the server's Retry-After" in task.waiting or paths(server)[1:])
    assert paths(server) == ["/limited"]
