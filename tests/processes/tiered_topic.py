"""Fills a tiered topic on node processes, and reads it back."""

import asyncio
import urllib.request
from pathlib import Path

import pytest

from ottla.client.client import connect
from tests.log.remote import servers

from .harness import Cluster

SMALL = ("--set", "remote.part.bytes=30000")
CONFIG = {"internal.segment.bytes": 100_000, "local.retention.bytes": 0, "retention.ms": -1}
VALUES = [b"%04d" % number * 1_000 for number in range(120)]
TIMES = [1_000 + (number * 37) % 120 for number in range(120)]


def get(address: str, path: str) -> str:
    with urllib.request.urlopen(f"http://{address}{path}", timeout=30) as response:
        return response.read().decode()


async def fill(cluster: Cluster) -> None:
    """Write VALUES to the topic t, and wait until no node has the first ones."""
    async with asyncio.timeout(120), connect(cluster.servers) as client, client.producer() as producer:
        await client.admin.create_topic("t", partitions=1, config=CONFIG)
        for value, time in zip(VALUES, TIMES, strict=True):
            await producer.send("t", value, timestamp_ms=time)
        for node in cluster:
            while len(list(node.directory.glob("logs/t-0*/*.log"))) != 1:
                await asyncio.sleep(0.05)


async def read_all(cluster: Cluster) -> list[bytes]:
    async with asyncio.timeout(120), connect(cluster.servers) as client, client.consumer("t") as consumer:
        return [record.value async for record in consumer.read_to_end()]


def check_with_librdkafka(bootstrap: str) -> None:
    kafka = pytest.importorskip("confluent_kafka", reason="confluent-kafka is not installed")
    consumer = kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": "g", "auto.offset.reset": "error"})
    try:
        assert consumer.get_watermark_offsets(kafka.TopicPartition("t", 0), timeout=30) == (0, len(VALUES))
        (found,) = consumer.offsets_for_times([kafka.TopicPartition("t", 0, max(TIMES))], timeout=30)
        assert found.offset == TIMES.index(max(TIMES))
        consumer.assign([kafka.TopicPartition("t", 0, 0)])
        assert [message.value() for message in consumer.consume(len(VALUES), timeout=60)] == VALUES
    finally:
        consumer.close()


def bucket_at(endpoint: str, directory: Path) -> list[str]:
    (keys := directory / "keys").write_text("".join(f"aws_{name} = {key}\n" for name, key in servers.KEYS.items()))
    keys.chmod(0o600)
    settings = {"endpoint": endpoint, "region": servers.REGION, "key.file": keys}
    return [f"--remote=s3://{servers.BUCKET}/ottla", *(f"--set=remote.storage.{k}={v}" for k, v in settings.items())]
