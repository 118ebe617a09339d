"""Whatever is given no address reaches a running test cluster, and not the user's own."""

import asyncio
import os
import subprocess
import sys

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.common.tasks import cancel_and_wait
from ottla.streams import App
from tests.helpers.ports import free_ports

pytestmark = pytest.mark.slow


@pytest.fixture
def real(monkeypatch):
    """The address of the user's cluster, at which nothing listens."""
    monkeypatch.setenv("OTTLA_SERVERS", address := f"127.0.0.1:{free_ports(1)[0]}")
    return address


async def test_every_entry_point_reaches_the_test_cluster(real, tmp_path):
    def send():
        with sync.connect() as blocking, blocking.producer() as producer:
            producer.send("lines", b"blocking")
        subprocess.run([sys.executable, "-m", "ottla.cli.main", "produce", "lines"], input=b"command", check=True)

    app = App("upper")
    app.stream("lines", value=str).map(str.upper).to("out")
    async with cluster(num_partitions=1) as servers, ottla.connect(servers) as named:
        await named.admin.create_topic("out")
        await asyncio.to_thread(send)
        async with ottla.connect() as client, client.producer() as producer:
            await producer.send("lines", b"asyncio")
        serving = asyncio.create_task(app.serve(data=str(tmp_path)))
        try:
            async with named.consumer("out") as consumer:
                assert [(await anext(consumer)).value for _ in range(3)] == [b"BLOCKING", b"COMMAND", b"ASYNCIO"]
        finally:
            await cancel_and_wait(serving)
    assert os.environ["OTTLA_SERVERS"] == real


def test_a_client_from_before_the_test_is_refused(real):
    client = sync.connect()
    try:
        with cluster():
            with pytest.raises(ottla.ConfigError, match="before the test cluster"):
                client.producer().send("orders", b"tea")
            with pytest.raises(ottla.ConfigError, match="before the test cluster"):
                client.admin.create_topic("orders")
    finally:
        client.close()


def test_clusters_may_end_in_any_order(real):
    first = cluster().__enter__()
    with cluster() as second:
        first.__exit__(None, None, None)
        assert os.environ["OTTLA_SERVERS"] == second.servers[0]
    assert os.environ["OTTLA_SERVERS"] == real
