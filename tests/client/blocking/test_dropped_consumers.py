"""A consumer that a program dropped in mid-stream ends with its client."""

import asyncio
import gc

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster
from tests.client.consumers import fill
from tests.client.fake_broker import FakeCluster

pytestmark = pytest.mark.slow


def test_it_leaves_its_group_and_no_task_behind(ottla_cluster: LocalCluster, caplog: pytest.LogCaptureFixture) -> None:
    with sync.connect(ottla_cluster) as client:
        with client.producer() as producer:
            producer.send("t", b"v")
        assert next(client.consumer("t")).value == b"v"
        assert next(client.consumer("t", group="g")).value == b"v"
        gc.collect()
        assert len(client.metrics().consumers) == 2
        assert len(client.admin.describe_group("g").members) == 1
    gc.collect()
    assert "Task was destroyed" not in caplog.text
    with sync.connect(ottla_cluster) as client:
        assert client.admin.describe_group("g").members == ()


def test_it_ends_also_while_the_cluster_is_gone(ottla_cluster: LocalCluster, caplog: pytest.LogCaptureFixture) -> None:
    with sync.connect(ottla_cluster) as client:
        with client.producer() as producer:
            producer.send("t", b"v")
        assert next(client.consumer("t")).value == b"v"
        ottla_cluster.kill(1)
    gc.collect()
    assert "Task was destroyed" not in caplog.text


@pytest.mark.parametrize("method", ["batches", "read_to_end", "fetch_batches"])
def test_an_abandoned_iterator_may_be_collected_in_an_event_loop(fake: FakeCluster, method: str) -> None:
    fill(fake.create("t"), 0, 10, per_batch=1)
    with sync.connect(fake.servers) as client, client.consumer("t") as consumer:
        iterators = [getattr(consumer, method)()]
        next(iterators[0])

        async def collect() -> None:
            iterators.clear()  # an error in its finalizer fails the test as a warning

        asyncio.run(collect())
        consumer.seek("t", 0, 7)
        assert next(consumer).offset == 7
