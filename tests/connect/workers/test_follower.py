"""A worker continues to follow a topic whose log has become shorter."""

import asyncio

from ottla.client.client import connect
from ottla.connect.workers import topic_reader
from tests.client.consumers import SECONDS_MAX, fill
from tests.client.fake_broker import FakeCluster


async def test_a_truncated_topic_is_read_again_from_its_beginning(monkeypatch) -> None:
    seen = asyncio.Queue()
    monkeypatch.setattr(topic_reader, "PAUSE_S", 0.01)
    monkeypatch.setattr(topic_reader, "replay", lambda _, record: seen.put_nowait(record.offset))
    async with asyncio.timeout(SECONDS_MAX), FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t")
        fill(topic, 0, 10)
        running = asyncio.create_task(topic_reader.TopicReader(client, "t", None, lambda: None).run())
        try:
            assert [await seen.get() for _ in range(10)] == list(range(10))
            del topic.partitions[0].batches[1:]
            cluster.move("t", 0, 1)
            assert [await seen.get() for _ in range(5)] == list(range(5))
        finally:
            running.cancel()
            await asyncio.wait([running])
