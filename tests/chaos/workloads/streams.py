"""A streams application counts and adds numbers, while its workers join, leave and die.

At the end its outputs and a store must be those of a program that reads the numbers once.
"""

import asyncio
import contextlib
from typing import ClassVar

from msgspec.structs import replace

from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError

from ..group.messages import Order
from ..group.streamer import COUNTS, LATE, NUMBERS, STORE, SUMS, WINDOWS
from ..stage import rng
from .copy import PARTITIONS, RETRY_S, SEND_TIMEOUT_S, CopyWorkload

KEYS = 3  # in each partition


class StreamsWorkload(CopyWorkload):
    name = "streams"
    expected_f = ("number", "results")
    facts: ClassVar[dict[str, object]] = {}
    topics = (NUMBERS, COUNTS, SUMS, WINDOWS, LATE)

    def order(self, transactional_id: str) -> Order:
        return replace(super().order(transactional_id), topic=NUMBERS, is_streams=True)

    async def _write(self, partition: int) -> None:
        dice, process = rng(self._stage, f"numbers {partition}"), partition + 1
        while not self._stopping:
            with contextlib.suppress(OttlaError):
                async with (
                    connect(self._stage.servers) as client,
                    client.producer(key=int, value=int, delivery_timeout_s=SEND_TIMEOUT_S, linger_ms=1) as producer,
                ):
                    while not self._stopping:
                        key, value = partition * KEYS + dice.randrange(KEYS), next(self._values)
                        op = self._stage.history.invoke(process, "number", {"key": key, "value": value})
                        try:
                            await producer.send(NUMBERS, value, key=key, partition=partition)
                        except OttlaError as error:
                            self._stage.history.complete(op, "info", error=f"{error.code}: {error}"[:200])
                            raise
                        self._stage.history.complete(op, "ok")
                        await asyncio.sleep(dice.uniform(0, 2 * PARTITIONS / self._stage.rate))
            await asyncio.sleep(RETRY_S)

    async def _compare(self, *, final: bool) -> bool:
        """Read all topics. The result counts if it is complete, or has had all the time that it may take."""
        names = {"numbers": NUMBERS, "counts": COUNTS, "sums": SUMS, "windows": WINDOWS, "late": LATE, "store": STORE}
        try:
            async with connect(self._stage.servers) as client:
                found = {name: await _pairs(client, topic) for name, topic in names.items()}
        except OttlaError:
            return False
        count = len(found["numbers"])
        windowed = len(found["late"]) + sum(value or 0 for _, value in found["windows"])
        if not final and min(len(found["counts"]), len(found["sums"]), windowed) < count:
            return False
        op = self._stage.history.invoke(PARTITIONS + 1, "results", {})
        self._stage.history.complete(op, "ok", found)
        return True


async def _pairs(client: Client, topic: str) -> list[tuple[int | None, int | None]]:
    async with client.consumer(topic, key=int, value=int, request_timeout_s=SEND_TIMEOUT_S) as consumer:
        return [(record.key, record.value) async for record in consumer.read_to_end()]
