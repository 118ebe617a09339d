"""Clients that use a cluster in every way while a backup is made, and remember their work."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import ottla.client as ottla
from ottla.client import ConsumerRecord
from tests.helpers.polling import until

Row = tuple[int, int, int, bytes | None, bytes | None, tuple[tuple[str, bytes | None], ...]]
"""Partition, offset, timestamp, key, value and headers."""
TOPICS = ("orders", "left", "right", "jobs", "prices")
PARTITIONS = 2


def row_of(record: ConsumerRecord[bytes, bytes]) -> Row:
    return record.partition, record.offset, record.timestamp_ms, record.key, record.value, tuple(record.headers)


async def read_all(client: ottla.Client, topic: str) -> list[Row]:
    """Return all committed records up to the present end."""
    async with client.consumer(topic, start="earliest") as consumer:
        return sorted([row_of(record) async for record in consumer.read_to_end()])


class Clients:
    """``prices`` has each price of the compacted topic, with its place. ``done`` has the finished jobs."""

    def __init__(self, client: ottla.Client) -> None:
        self._client = client
        self._ends = False
        self._billed: set[int] = set()  # partitions
        self.steps = 0
        self.prices: dict[tuple[int, int], tuple[bytes, bytes | None]] = {}
        self.done: set[tuple[int, int]] = set()

    @asynccontextmanager
    async def working(self) -> AsyncIterator[None]:
        """Let all clients work until the end of the block."""
        works = (self._order, self._price, self._bill, self._finish_jobs, *(self._transfer(n) for n in range(3)))
        tasks = [asyncio.create_task(work()) for work in works]
        try:
            yield
        finally:
            self._ends = True
            await asyncio.gather(*tasks)

    async def until(self, steps: int) -> None:
        """Return after so many more steps of the clients."""
        wanted = self.steps + steps
        await until(lambda: self.steps >= wanted)

    async def until_all_have_worked(self) -> None:
        """Return once each kind of work has left a trace. Coordinators and compaction may start late."""

        async def is_compacted() -> bool:
            written = set(self.prices)
            return not written <= {row[:2] for row in await read_all(self._client, "prices")}

        await until(lambda: len(self._billed) == PARTITIONS and self.done)
        await until(lambda: read_all(self._client, "left"), interval_s=0.1)
        await until(is_compacted, interval_s=0.1)

    async def _order(self) -> None:
        async with self._client.producer() as producer:
            for number in itertools.count():
                is_last = self._ends  # the readers notice the end only with a record that comes after it
                text = b"%d" % number
                await asyncio.gather(
                    producer.send("orders", text * 9, key=text, headers={"n": text}),
                    producer.send("jobs", text, partition=number % PARTITIONS),
                )
                self.steps += 1
                if is_last:
                    return

    async def _price(self) -> None:
        async with self._client.producer() as producer:
            for number in itertools.count():
                if self._ends:
                    return
                key, value = b"%d" % (number % 7), None if number % 20 == 0 else b"%d" % number
                sent = await producer.send("prices", value, key=key, partition=number % 7 % PARTITIONS)
                self.prices[sent.partition, sent.offset] = key, value

    def _transfer(self, number: int) -> Callable[[], Awaitable[None]]:
        async def transfer() -> None:
            for count in itertools.count():
                if self._ends:
                    return
                value = b"%d-%d" % (number, count)
                try:
                    async with self._client.transaction(f"t{number}") as tx:
                        for partition in range(PARTITIONS):
                            tx.send_nowait("left", value, partition=partition)
                            tx.send_nowait("right", value, partition=partition)
                        if count % 5 == 4:
                            await tx.send("left", b"aborted", partition=0)
                            raise KeyError
                except KeyError:
                    pass

        return transfer

    async def _bill(self) -> None:
        async with self._client.consumer("orders", group="billing", start="earliest") as consumer:
            async for order in consumer:
                await consumer.commit()
                self._billed.add(order.partition)
                if self._ends:
                    return

    async def _finish_jobs(self) -> None:
        async with self._client.queue("jobs", group="workers") as queue:
            async for job in queue:
                if self._ends:
                    return
                async with job:
                    pass
                self.done.add((job.partition, job.offset))
