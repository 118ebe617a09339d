"""A worker starts a new process after each failure, so the connectors for HTTP forget ``Retry-After`` there.

docs/reference/services.md states this limit. Change it together with these tests.
"""

import asyncio
from collections.abc import Iterator

import pytest

from ottla.client import connect
from ottla.client.testing import LocalCluster, cluster
from ottla.connect.workers.task_process import TaskProcess
from ottla.connect.workers.task_program import TaskSpec
from tests.connect.connectors.http.recording_server import Server, server
from tests.polling import until

__all__ = ["server"]  # fixtures

pytestmark = pytest.mark.processes

LIMITED = 429, {"Retry-After": "3600"}


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


async def requested_paths(servers: LocalCluster, server: Server, properties: dict[str, str]) -> list[str]:
    """Run a task until it has repeated the request for ``/limited``, and return the paths of its requests."""
    server.responses["/limited"] = LIMITED
    spec = TaskSpec(properties["connector.class"], 0, properties, ",".join(servers), "connect", "connect-offsets", {})
    task = TaskProcess(spec, lambda: None)
    try:
        await until(lambda: sum(path == "/limited" for _, path, _ in server.requests) >= 2 or task.state == "FAILED")
        assert task.state != "FAILED", task.trace
    finally:
        await task.stop()
    return [path for _, path, _ in server.requests]


async def test_a_workers_sink_repeats_its_batch_before_retry_after(servers: LocalCluster, server: Server) -> None:
    async with connect(",".join(servers)) as client:
        await client.admin.create_topic("orders")
        async with client.producer() as producer:
            await asyncio.gather(*(producer.send("orders", b"v", key) for key in (b"accepted", b"limited")))
    properties = {"connector.class": "http-sink", "topics": "orders", "url": f"{server.origin}/{{key}}"}
    paths = await requested_paths(servers, server, properties | {"concurrency": "1"})
    assert paths[:4] == ["/accepted", "/limited", "/accepted", "/limited"]


async def test_a_workers_source_polls_before_retry_after(servers: LocalCluster, server: Server) -> None:
    properties = {"connector.class": "http-poll-source", "topic": "polled", "url": f"{server.origin}/limited"}
    assert (await requested_paths(servers, server, properties))[:2] == ["/limited", "/limited"]
