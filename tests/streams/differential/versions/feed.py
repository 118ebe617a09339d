"""Writes the input. No record is late, so every difference from the definition is a fault."""

import asyncio
import time
from random import Random
from typing import Any

from ottla.client import partition_for_key

from .definitions import Input
from .programs import KEYS, STREAMS

HISTORY_START_MS = 1_699_920_000_000
"""About a day before the simulator's clock."""


def now_ms() -> int:
    return int(time.time() * 1000)


class Feed:
    """Live records have the time of the clock. The times of others are round, so they often meet borders exactly."""

    def __init__(self, rng: Random, producer: Any, inputs: dict[int, Input], disorder_ms: int, is_live: bool) -> None:
        self._rng = rng
        self._producer = producer
        self._inputs = inputs
        self._disorder_ms = disorder_ms
        self._is_live = is_live
        self.time_ms = HISTORY_START_MS

    async def burst(self) -> None:
        for _ in range(self._rng.randint(3, 12)):
            await self._send(
                self._rng.choice(("orders", "orders", *STREAMS, "payments", "catalog")), self._rng.choice(KEYS)
            )

    async def to_each_partition(self, partitions: int) -> None:
        keys = {partition_for_key(key.encode(), partitions): key for key in KEYS}
        assert len(keys) == partitions
        for topic in ("catalog", *STREAMS):
            for key in keys.values():
                await self._send(topic, key)

    async def _send(self, topic: str, key: str) -> None:
        rng = self._rng
        await asyncio.sleep(0.002)
        self.time_ms = now_ms() if self._is_live else self.time_ms + rng.choice((100, 100, 200, 500, 1_000))
        time_ms = self.time_ms - (rng.randrange(0, self._disorder_ms + 1, 100) if topic in STREAMS else 0)
        if any(record.time_ms == time_ms for record in self._inputs.values()):
            time_ms = self.time_ms
        amount = None if topic == "catalog" and rng.random() < 0.15 else rng.randrange(1_000)
        record = Input(len(self._inputs) + 1, time_ms, self.time_ms, topic, key, amount)
        sent = await self._producer.send(topic, record.value, key=key, timestamp_ms=time_ms)
        self._inputs[record.id] = record._replace(partition=sent.partition, offset=sent.offset)
