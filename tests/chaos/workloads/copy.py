"""A group copies one topic to another, in transactions with its offsets, while its members join, leave and die.

At the end the copy must have every record of the original once, in the same order.
"""

import asyncio
import contextlib
import itertools
from typing import ClassVar

from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError, TopicExists

from ..group.copier import COPY
from ..group.messages import GROUP, Order
from ..group.runners import Hand
from ..stage import Stage, rng

ORIGINAL, PARTITIONS = "original", 4
CHANGE_EVERY_S = 4.0
SESSION_S = 6.0
SEND_TIMEOUT_S = 10.0
STOP_S_MAX = 25.0
COPY_S_MAX = 90.0
RETRY_S = 0.3


class CopyWorkload:
    name = "copy"
    expected_f = ("original", "compare")
    facts: ClassVar[dict[str, object]] = {}
    kinds = ("coordinator", "slow-load", "member-cut", "held-request", "last-epochs")
    read_s_max = COPY_S_MAX + STOP_S_MAX
    names: ClassVar[tuple[str, ...]] = ("copier-0", "copier-1", "copier-2")
    writers = PARTITIONS
    overlaps = True  # a successor may start while its predecessor runs
    topics: ClassVar[tuple[str, ...]] = (ORIGINAL, COPY)
    settings: ClassVar[dict[str, int]] = {"group_consumer_session_timeout_ms": int(SESSION_S * 1000)}

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._dice = rng(stage, "copy")
        self._protocol = "classic" if self._dice.random() < 0.3 else "consumer"
        self._numbers = itertools.count(1)
        self._values = itertools.count()
        self._copiers: dict[str, Hand] = {}  # by transactional id, which a successor takes over
        self._hired: list[Hand] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping = False

    async def start(self) -> None:
        await self._stage.spawn(self._prepare())
        for name in self.names:
            await self._hire(name)
        self._tasks = [self._stage.spawn(self._write(partition)) for partition in range(self.writers)]
        self._tasks.append(self._stage.spawn(self._replace()))

    async def stop(self) -> None:
        self._stopping = True
        await asyncio.gather(*self._tasks)

    async def verify(self) -> None:
        """Wait until everything is copied, then compare."""
        until_s = self._stage.now_s() + COPY_S_MAX
        while not await self._stage.spawn(self._compare(final=self._stage.now_s() >= until_s)):
            await asyncio.sleep(1)
        for copier in self._copiers.values():
            copier.stop()
        async with asyncio.timeout(STOP_S_MAX):
            await asyncio.gather(*(copier.ended.wait() for copier in self._copiers.values()))
        failures = [copier.failure for copier in self._hired if copier.failure is not None]
        assert not failures, failures

    async def _prepare(self) -> None:
        while True:
            with contextlib.suppress(OttlaError):
                async with connect(self._stage.servers) as client:
                    for topic in self.topics:
                        with contextlib.suppress(TopicExists):
                            await client.admin.create_topic(topic, partitions=PARTITIONS, replication=3)
                    return
            await asyncio.sleep(RETRY_S)

    async def _hire(self, transactional_id: str) -> None:
        self._copiers[transactional_id] = await self._stage.hire(self.order(transactional_id), lambda reported: None)
        self._hired.append(self._copiers[transactional_id])

    def order(self, transactional_id: str) -> Order:
        number = next(self._numbers)
        return Order(
            number=number,
            seed=self._stage.seed * 1000 + number,
            servers=self._stage.servers,
            group=GROUP,
            topic=ORIGINAL,
            protocol=self._protocol,
            assignors=[],
            instance_id=None,
            auto_commit=False,
            session_s=SESSION_S,
            slow_share=0.0,
            transactional_id=transactional_id,
        )

    async def _replace(self) -> None:
        """Kill a copier, or let it leave, and start another with its transactional id. Start all after a power cut."""
        while not self._stopping or any(copier.has_lost_power for copier in self._copiers.values()):
            await asyncio.sleep(self._dice.uniform(0, 2 * CHANGE_EVERY_S))
            if unpowered := [name for name, copier in self._copiers.items() if copier.has_lost_power]:
                for name in unpowered:
                    await self._hire(name)
                continue
            name = self._dice.choice(sorted(self._copiers))
            copier = self._copiers[name]
            if self._dice.random() < 0.6:
                copier.kill()
            elif self._dice.random() < 0.5 or not self.overlaps:
                copier.stop()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(STOP_S_MAX):
                        await copier.ended.wait()
                if not self.overlaps:
                    copier.kill()
            # Otherwise both run, and the newer one fences the older one.
            await self._hire(name)

    async def _write(self, partition: int) -> None:
        dice, process = rng(self._stage, f"original {partition}"), partition + 1
        while not self._stopping:
            with contextlib.suppress(OttlaError):
                async with (
                    connect(self._stage.servers) as client,
                    client.producer(delivery_timeout_s=SEND_TIMEOUT_S, linger_ms=1) as producer,
                ):
                    while not self._stopping:
                        value = next(self._values)
                        op = self._stage.history.invoke(process, "original", {"partition": partition, "value": value})
                        try:
                            await producer.send(ORIGINAL, value=b"%d" % value, partition=partition)
                        except OttlaError as error:
                            self._stage.history.complete(op, "info", error=f"{error.code}: {error}"[:200])
                            raise
                        self._stage.history.complete(op, "ok")
                        await asyncio.sleep(dice.uniform(0, 2 * PARTITIONS / self._stage.rate))
            await asyncio.sleep(RETRY_S)

    async def _compare(self, *, final: bool) -> bool:
        """Read both topics. The result counts if the copy is complete, or has had all the time that it may take."""
        process = PARTITIONS + 1
        try:
            found = await self._read()
        except OttlaError:
            return False
        if not final and any(len(copies) < len(originals) for originals, copies in found):
            return False
        op = self._stage.history.invoke(process, "compare", {})
        self._stage.history.complete(op, "ok", {"partitions": found})
        return True

    async def _read(self) -> list[list[list[int]]]:
        """Return the originals and the copies of each partition."""
        async with connect(self._stage.servers) as client:
            return [[await values_of(client, each, p) for each in (ORIGINAL, COPY)] for p in range(PARTITIONS)]


async def values_of(client: Client, topic: str, partition: int) -> list[int]:
    async with client.consumer(topic, partitions=[partition], request_timeout_s=SEND_TIMEOUT_S) as consumer:
        return [int(record.value or b"-1") async for record in consumer.read_to_end()]
