"""confluent-kafka at full speed: it produces idempotently, with a callback for each record, and reads all back."""

import asyncio
import os
import time
from pathlib import Path
from uuid import uuid4

from tests.benchmarks.bench_clients import Confluent, mock_brokers

from .targets import REPLICAS, Sample, Target

PARTITIONS, RECORDS_MAX = 6, 1_000_000
BATCH_BYTES = 1_000_000
"""The default of librdkafka, which is also its fastest setting."""


class Bulk:
    def __init__(self, record_bytes: int, megabytes: int, compression: str) -> None:
        self._value, self._compression = b"x" * record_bytes, compression
        self._count = min(RECORDS_MAX, megabytes * 1_000_000 // record_bytes)

    async def turn(self, target: Target) -> dict[str, Sample]:
        """Measure with a new topic, so that no turn pays for writing or deleting the data of another."""
        client, topic = Confluent(target.bootstrap, BATCH_BYTES, self._compression), f"bulk-{uuid4().hex}"
        await target.create([topic], PARTITIONS)
        await asyncio.to_thread(os.sync)
        samples = {}
        for case, work in (
            ("produce", lambda: client.produce(topic, [(self._value, None, None)], self._count)),
            ("consume", lambda: client.consume_batches(topic, self._count)),
        ):
            before_s = target.cpu_seconds()
            speed = await work()
            samples[case] = {
                "rate /s": speed.per_second,
                "CPU us": (target.cpu_seconds() - before_s) / self._count * 1e6,
                "client us": speed.cpu_us,
                "memory MB": target.rss_bytes() / 1e6,
            }
        await target.delete([topic])
        return samples

    async def limits(self, directory: Path) -> dict[str, Sample]:
        """Return the producer's rate with brokers that store nothing, and the rate at which the disk takes replicas."""
        async with mock_brokers() as servers:
            client = Confluent(servers, BATCH_BYTES, self._compression)
            alone = await client.produce("bulk", [(self._value, None, None)], self._count)
        disk = await asyncio.to_thread(_bytes_per_s, directory / "disk", REPLICAS * self._count * len(self._value))
        return {"mock": {"rate /s": alone.per_second}, "disk": {"rate /s": disk / REPLICAS / len(self._value)}}


def _bytes_per_s(path: Path, size: int) -> float:
    block, began_s = os.urandom(BATCH_BYTES), time.monotonic()
    with path.open("wb", buffering=0) as file:
        written = sum(file.write(block) for _ in range(0, size, len(block)))
        os.fsync(file.fileno())
    rate = written / (time.monotonic() - began_s)
    path.unlink()
    return rate
