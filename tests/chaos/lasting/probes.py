"""Clients of the SDK with default options, which repeat one operation each and time it, in real or virtual time."""

import asyncio
import contextlib
import itertools
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from random import Random

from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError

from .timings import Timings

log = logging.getLogger(__name__)

TOPIC, JOBS, BALLAST = "probes", "probe-jobs", "ballast"
RECORD_BYTES = 2000
"""This is more than fits into one packet."""


class Probes:
    """``latencies`` time requests. ``arrivals`` time the waits of readers for a partition's next record."""

    def __init__(self, client: Client, partitions: int, rng: Random, pause_s: float) -> None:
        self.latencies: dict[str, Timings] = {}
        self.arrivals: dict[str, Timings] = {}
        self._client = client
        self._partitions = range(partitions)
        self._rng = rng
        self._pause_s = pause_s
        self._now_s = asyncio.get_running_loop().time
        self._tasks: list[asyncio.Task[None]] = []
        self._workers: list[asyncio.Task[None]] = []  # they run until the others have ended
        self._acknowledged: set[bytes] = set()  # keys
        self._numbers = itertools.count()
        self._is_stopping = False

    async def write(self) -> None:
        """Write to each partition."""
        producer = await self._client.producer().__aenter__()

        async def write(partition: int) -> None:
            self._acknowledged.add(await self._send(producer, partition))

        for partition in self._partitions:
            self._repeat(self._timed(f"write {partition}", partial(write, partition)), self._pause_s)

    def transact(self, transactional_ids: Iterable[str]) -> None:
        """Commit transactions over all partitions."""

        async def transact(name: str) -> None:
            async with self._client.transaction(name) as transaction:
                keys = await asyncio.gather(*(self._send(transaction, each) for each in self._partitions))
            self._acknowledged.update(keys)

        for name in transactional_ids:
            self._repeat(self._timed(f"transaction {name}", partial(transact, name)), 3 * self._pause_s)

    async def consume(self, group: str) -> None:
        """Read committed records in a group, and commit the offsets."""
        consumer = await self._client.consumer(TOPIC, group=group).__aenter__()
        arrived, commit = self._reader(f"group {group}"), self._timed(f"commit {group}", consumer.commit)

        async def consume() -> None:
            records = 0
            while record := await consumer.poll(timeout_s=0.01):
                arrived(record.partition)
                records += 1
            if records:
                await commit()

        self._repeat(consume, self._pause_s)

    async def work(self, group: str) -> None:
        """Send a job to each partition of a queue, and time it until a worker has acknowledged it."""
        producer = await self._client.producer().__aenter__()
        queue = await self._client.queue(JOBS, group=group).__aenter__()
        done = [asyncio.Event() for _ in self._partitions]

        async def submit(partition: int) -> None:
            done[partition].clear()
            await producer.send(JOBS, self._rng.randbytes(RECORD_BYTES), partition=partition)
            await done[partition].wait()

        async def work() -> None:
            while True:
                with contextlib.suppress(OttlaError):
                    job = await queue.take()
                    try:
                        await job.ack()
                    except OttlaError as error:  # it may be done, or return after its lock; another job must succeed
                        log.warning("an acknowledgement failed: %r", error)
                        await producer.send(JOBS, b"", partition=job.partition)
                    else:
                        done[job.partition].set()

        for partition in self._partitions:
            self._workers.append(asyncio.create_task(work()))
            self._repeat(self._timed(f"job {partition}", partial(submit, partition)), 2 * self._pause_s)

    def reread(self, servers: list[str]) -> None:
        """Let new clients read each partition's oldest record, which may have left the page cache."""

        async def read(client: Client, partition: int) -> None:
            async with client.consumer(TOPIC, partitions=[partition], partition_bytes=RECORD_BYTES) as consumer:
                await anext(consumer)

        async def reread() -> None:
            timings.begin()
            async with connect(self._rng.sample(servers, len(servers))) as client:
                for partition in self._partitions:
                    await read(client, partition)
            timings.succeed()

        timings = self.arrivals["a new client"] = Timings(self._now_s)
        self._repeat(reread, 10 * self._pause_s)

    async def load(self, client: Client, bytes_per_s: int, partitions: list[int], pause_s: float) -> None:
        """Write ballast at up to this rate. With a ``client`` of its own, no probe queues behind it."""
        producer = await client.producer().__aenter__()
        value = self._rng.randbytes(int(bytes_per_s * pause_s / len(partitions)))
        for partition in partitions:
            self._repeat(partial(producer.send, BALLAST, value, partition=partition), pause_s)

    def check(self) -> None:
        """Raise the error of a probe that has ended."""
        for task in (*self._tasks, *self._workers):
            if task.done() and not task.cancelled():  # a client that closes after an error cancels its workers
                task.result()

    async def stop(self) -> None:
        self._is_stopping = True
        await asyncio.gather(*self._tasks)
        for worker in self._workers:
            worker.cancel()

    async def verify(self) -> None:
        """Check that each acknowledged record is stored once."""
        async with self._client.consumer(TOPIC) as consumer:
            stored = Counter([record.key async for record in consumer.read_to_end()])
        wrong = {key: stored[key] for key in self._acknowledged if stored[key] != 1}
        assert not wrong, f"acknowledged records are not stored once: {wrong}"

    async def _send(self, producer, partition: int) -> bytes:
        key = b"%d" % next(self._numbers)
        await producer.send(TOPIC, self._rng.randbytes(RECORD_BYTES), key=key, partition=partition)
        return key

    def _timed(self, name: str, operation: Callable[[], Awaitable[object]]) -> Callable[[], Awaitable[None]]:
        timings = self.latencies[name] = Timings(self._now_s)

        async def timed() -> None:
            timings.begin()
            await operation()
            timings.succeed()

        return timed

    def _reader(self, name: str) -> Callable[[int], None]:
        waits = [self.arrivals.setdefault(f"{name} at {each}", Timings(self._now_s)) for each in self._partitions]

        def arrived(partition: int) -> None:
            waits[partition].succeed()
            waits[partition].begin()

        return arrived

    def _repeat(self, operation: Callable[[], Awaitable[object]], pause_s: float) -> None:
        async def repeat() -> None:
            while not self._is_stopping:
                try:
                    await operation()
                except OttlaError as error:
                    log.warning("a probe failed: %r", error)
                    await asyncio.sleep(0.1)
                else:
                    await asyncio.sleep(pause_s * self._rng.uniform(0.5, 1.5))

        self._tasks.append(asyncio.create_task(repeat()))
