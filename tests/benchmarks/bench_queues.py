"""Work queues, compared with NATS JetStream and RabbitMQ's quorum queues in interleaved rounds. Three nodes each.

    python -m tests.benchmarks.bench_queues [--rounds 5]

Jobs have 1 KB, and all clients are in Python. Nothing is asserted.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
import tracemalloc
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Protocol

import uvloop

from ottla.broker.peers.coordinator_messages import StateBatch, StateResult, StoredState
from ottla.broker.share.in_flight_state import InFlightRecords
from ottla.broker.share.limits import ShareLimits
from ottla.client.client import Client, connect
from ottla.protocol.error_codes import ErrorCode
from tests.processes.harness import Cluster

from .nats_cluster import NatsServers, nats_server
from .rabbit_cluster import QUEUE, RabbitServers, rabbit_home

VALUE = bytes(1000)
TIMES = 300
WORKERS = 20
FEW, MANY = 4_000, 30_000
Figures = dict[str, float]


class Queue(Protocol):
    """A queue of some system. ``work`` takes and acknowledges jobs until ``done`` returns True.

    ``another`` is the same queue with a connection of its own, as another process would have it.
    """

    async def put(self, count: int) -> None: ...
    async def single(self, times: int) -> list[float]: ...
    async def work(self, ahead: bool, done: Callable[[], bool]) -> None: ...
    def another(self) -> AbstractAsyncContextManager["Queue"]: ...


def take_singly(queue: Any) -> Any:
    """Let a queue that is not open yet read nothing ahead, as for long jobs."""
    queue._wanted = lambda: len(queue._waiting) - len(queue._ready)
    return queue


class OttlaQueue:
    def __init__(self, client: Client, servers: list[str]) -> None:
        self._client = client
        self._servers = servers

    async def put(self, count: int) -> None:
        async with self._client.producer() as producer:
            for _ in range(count):
                while True:
                    try:
                        producer.send_nowait("jobs", VALUE)
                        break
                    except Exception:
                        await producer.flush()

    async def single(self, times: int) -> list[float]:
        """Return the seconds of each take that also acknowledges the job before."""
        found = []
        async with take_singly(self._client.queue("jobs", group="workers")) as queue:
            await queue.__anext__()
            for _ in range(times):
                began = time.perf_counter()
                await queue.__anext__()
                found.append(time.perf_counter() - began)
        return found

    async def work(self, ahead: bool, done: Callable[[], bool]) -> None:
        made = self._client.queue("jobs", group="workers")
        async with made if ahead else take_singly(made) as queue:
            over = asyncio.Event()

            async def handle(job: object) -> None:
                if done():
                    over.set()

            working = asyncio.ensure_future(queue.run(handle, concurrency=1))
            await over.wait()
            working.cancel()
            await asyncio.wait([working])

    @asynccontextmanager
    async def another(self) -> AsyncIterator[Queue]:
        async with connect(self._servers) as client:
            yield OttlaQueue(client, self._servers)


class NatsQueue:
    def __init__(self, stream: object, servers: list[str]) -> None:
        self._stream = stream
        self._servers = servers

    async def put(self, count: int) -> None:
        for begin in range(0, count, 500):
            await asyncio.gather(
                *(self._stream.publish("work.jobs", VALUE) for _ in range(min(500, count - begin)))  # type: ignore[attr-defined]
            )

    async def _subscribe(self) -> object:
        from nats.js.api import ConsumerConfig

        config = ConsumerConfig(max_ack_pending=100 * WORKERS)
        return await self._stream.pull_subscribe("work.jobs", "workers", stream="work", config=config)  # type: ignore[attr-defined]

    async def single(self, times: int) -> list[float]:
        subscription = await self._subscribe()
        found = []
        for _ in range(times):
            began = time.perf_counter()
            (message,) = await subscription.fetch(1)  # type: ignore[attr-defined]
            await message.ack_sync()
            found.append(time.perf_counter() - began)
        return found

    async def work(self, ahead: bool, done: Callable[[], bool]) -> None:
        subscription = await self._subscribe()
        while True:
            try:
                messages = await subscription.fetch(100 if ahead else 1)  # type: ignore[attr-defined]
            except TimeoutError:  # the others have got the rest
                return
            over = False
            for message in messages:  # all of them, since others would wait 30 s for the rest
                if ahead:
                    await message.ack()
                else:
                    await message.ack_sync()
                over = done()
            if over:
                return

    @asynccontextmanager
    async def another(self) -> AsyncIterator[Queue]:
        import nats

        connection = await nats.connect(self._servers)
        try:
            yield NatsQueue(connection.jetstream(), self._servers)
        finally:
            await connection.close()


class RabbitQueue:
    def __init__(self, connection: object, url: str) -> None:
        self._connection = connection
        self._url = url

    async def put(self, count: int) -> None:
        import aio_pika

        async with self._connection.channel() as channel:  # type: ignore[attr-defined]
            for begin in range(0, count, 500):
                message = aio_pika.Message(VALUE, delivery_mode=2)
                await asyncio.gather(
                    *(channel.default_exchange.publish(message, QUEUE) for _ in range(min(500, count - begin)))
                )

    async def single(self, times: int) -> list[float]:
        found = []
        async with self._connection.channel() as channel:  # type: ignore[attr-defined]
            queue = await channel.get_queue(QUEUE)
            for _ in range(times):
                began = time.perf_counter()
                message = await queue.get()
                await message.ack()
                found.append(time.perf_counter() - began)
        return found

    async def work(self, ahead: bool, done: Callable[[], bool]) -> None:
        async with self._connection.channel() as channel:  # type: ignore[attr-defined]
            await channel.set_qos(prefetch_count=100 if ahead else 1)
            queue = await channel.get_queue(QUEUE)
            async with queue.iterator() as messages:
                async for message in messages:
                    await message.ack()
                    if done():
                        return

    @asynccontextmanager
    async def another(self) -> AsyncIterator[Queue]:
        import aio_pika

        async with await aio_pika.connect(self._url) as connection:
            yield RabbitQueue(connection, self._url)


async def rate(queue: Queue, *, ahead: bool, apart: bool = False) -> float:
    """Return the jobs a second of WORKERS workers, which share a connection unless they are ``apart``."""
    count = MANY if ahead else FEW
    await queue.put(count + 200 * WORKERS)
    left = count
    ended = 0.0

    def done() -> bool:
        nonlocal left, ended
        left -= 1
        if left == 0:
            ended = time.perf_counter()
        return left <= 0

    async with AsyncExitStack() as stack:
        workers = [await stack.enter_async_context(queue.another()) if apart else queue for _ in range(WORKERS)]
        began = time.perf_counter()
        await asyncio.gather(*(worker.work(ahead, done) for worker in workers))
    return count / (ended - began)


async def to_idle_worker(client: Client) -> tuple[float, float]:
    """Return the median seconds of a send, and those from its answer until an idle worker has the job."""
    sends, waits = [], []
    arrived: asyncio.Queue[float] = asyncio.Queue()

    async def handle(job: object) -> None:
        arrived.put_nowait(time.perf_counter())

    await client.admin.create_topic("idle", partitions=3, replication=3)
    async with client.producer(linger_ms=0) as producer, client.queue("idle", group="workers") as queue:
        working = asyncio.ensure_future(queue.run(handle, concurrency=1))
        for _ in range(TIMES):
            began = time.perf_counter()
            await producer.send("idle", VALUE)
            sent = time.perf_counter()
            sends.append(sent - began)
            waits.append(max(0.0, await arrived.get() - sent))
        working.cancel()
        await asyncio.wait([working])
    await client.admin.delete_topic("idle")
    return statistics.median(sends), statistics.median(waits)


async def measure(ottla: Client, servers: list[str], others: dict[str, Queue], rounds: int) -> dict[str, list[float]]:
    found: defaultdict[str, list[float]] = defaultdict(list)
    ours = OttlaQueue(ottla, servers)
    queues: dict[str, Queue] = {"ottla": ours, **others}
    for number in range(rounds + 1):
        one: Figures = {}
        send_s, wait_s = await to_idle_worker(ottla)
        one["from a send to an idle worker, in sends"] = wait_s / send_s
        takes = {}
        for name, queue in queues.items():
            await queue.put(TIMES + 50)
            takes[name] = statistics.median(await queue.single(TIMES))
        one["take with an acknowledgement, in sends"] = takes["ottla"] / send_s
        few = {name: await rate(queue, ahead=False) for name, queue in queues.items()}
        apart = {name: await rate(queue, ahead=False, apart=True) for name, queue in queues.items()}
        many = {name: await rate(queue, ahead=True) for name, queue in queues.items()}
        for name in others:
            one[f"take with an acknowledgement, to {name}"] = takes["ottla"] / takes[name]
            one[f"20 workers with a job each, jobs/s to {name}"] = few["ottla"] / few[name]
            one[f"20 clients with a job each, jobs/s to {name}"] = apart["ottla"] / apart[name]
            one[f"20 workers that read ahead, jobs/s to {name}"] = many["ottla"] / many[name]
        one["20 workers with a job each, jobs/s"] = few["ottla"]
        one["20 clients with a job each, jobs/s"] = apart["ottla"]
        one["20 workers that read ahead, jobs/s"] = many["ottla"]
        if number:  # the first one only warms up
            for what, figure in one.items():
                found[what].append(figure)
    return found


def large_state() -> tuple[float, float]:
    """Return the size in MB and the load time of a state with 2,000 held, 20,000 delayed and a million waiting jobs."""
    held = tuple(StateBatch(2 * n, 2 * n, StoredState.AVAILABLE, 1, True) for n in range(2_000))  # type: ignore[arg-type]
    delayed = tuple(
        StateBatch(10_000 + 2 * n, 10_000 + 2 * n, StoredState.AVAILABLE, 1, False, 2**41)  # type: ignore[arg-type]
        for n in range(20_000)
    )
    stored = StateResult(ErrorCode.NONE, jobs=held + delayed)

    def load() -> InFlightRecords:
        jobs = InFlightRecords(0, ShareLimits, lambda: 0.0)  # type: ignore[arg-type]
        jobs.restore(stored, None, 0.0, 0)
        return jobs

    tracemalloc.start()
    jobs = load()
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert jobs.held == 2_000
    began = time.perf_counter()
    load()
    return size / 1e6, time.perf_counter() - began


async def main(rounds: int) -> None:
    size, load_s = large_state()
    print(f"2,000 held and 20,000 delayed jobs: {size:.1f} MB, loaded in {load_s:.2f} s")
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster(Path(directory), 3) as cluster, connect(cluster.servers) as client:
            await client.admin.create_topic("jobs", partitions=3, replication=3)
            found = await with_others(Path(directory), lambda others: measure(client, cluster.servers, others, rounds))
    for name, ratios in found.items():
        print(f"{name:52} {statistics.median(ratios):8.2f}   ({min(ratios):.2f} to {max(ratios):.2f})")


async def with_others(
    directory: Path, work: Callable[[dict[str, Queue]], Awaitable[dict[str, list[float]]]]
) -> dict[str, list[float]]:
    """Run ``work`` beside the other systems that are installed."""
    others: dict[str, Queue] = {}
    async with AsyncExitStack() as stack:
        if nats_server() is not None:
            import nats

            servers = await stack.enter_async_context(NatsServers(directory))
            await (await servers.client()).close()
            addresses = [f"nats://127.0.0.1:{port}" for port in servers.ports]
            connection = await nats.connect(addresses)
            stack.push_async_callback(connection.close)
            stream = connection.jetstream()
            await stream.add_stream(name="work", subjects=["work.*"], num_replicas=3, retention="workqueue")
            others["NATS"] = NatsQueue(stream, addresses)
        if rabbit_home() is not None:
            import aio_pika

            rabbits = await stack.enter_async_context(RabbitServers(directory))
            link = await stack.enter_async_context(await aio_pika.connect(rabbits.urls[0]))
            async with link.channel() as channel:
                await channel.declare_queue(
                    QUEUE, durable=True, arguments={"x-queue-type": "quorum", "x-quorum-initial-group-size": 3}
                )
            others["RabbitMQ"] = RabbitQueue(link, rabbits.urls[0])
        return await work(others)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    uvloop.run(main(parser.parse_args().rounds))
