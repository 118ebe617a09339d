"""A program for each way to use the SDK. All run at once, each with its own client, and note what they have done."""

import asyncio
import itertools
from collections import defaultdict
from functools import partial

from ottla.client import NEW, Conflict, DeliveryTimeout, OttlaError, connect
from ottla.client.errors import CommitUnknown, TransactionAborted
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from tests.helpers.polling import until

from .sites import Site, Sites

PAUSE_S = 0.5
WRITERS = ("in", "pipelined", "unacknowledged", "transaction", "ledger")
READERS = ("plain", "pattern", "run", "classic", "manual", "batches", "queue", "ordered")
PROCESSORS = ("copied", "offsets", "counts", "stateless")
TWICE = ("run", "classic", "ordered", "copied")


class Programs:
    """Writers send rising numbers to the topics of their names. Readers and processors read the topic ``in``."""

    def __init__(self, sites: Sites, servers: list[str], data) -> None:
        self.sites, self.servers, self.data = sites, servers, data
        self.done: dict[str, list[int]] = defaultdict(list)
        self.errors: dict[str, OttlaError] = {}  # that have ended a program
        self.repeated: list[tuple[str, OttlaError]] = []  # errors after which it has continued
        self.clients = {}
        self.tasks = {}
        self.is_writing = True

    async def create_topics(self) -> None:
        for name in (*WRITERS, *PROCESSORS):
            config = {"key.index": "true"} if name == "ledger" else {}
            await self.sites.a.admin.create_topic(name, partitions=2 if name == "in" else 1, config=config)
        await self.sites.a.admin.set_queue("ordered", ordered=True)

    def start(self) -> None:
        for number, name in enumerate((*WRITERS, *READERS, *PROCESSORS, *TWICE)):
            self.tasks[name, number] = self.sites.spawn(self.sites.a, "app", partial(self._program, name, number)).task

    async def _program(self, name: str, number: int, _) -> None:
        try:
            async with connect(self.servers) as client:
                self.clients[name] = client
                await getattr(self, f"_{name}")(client, f"{name}-{number}")
        except OttlaError as error:
            self.errors[f"{name}-{number}"] = error

    async def until_all_advance(self, site: Site, seconds: float = 30) -> None:
        async def counts():
            written = {name: sum(end for _, end in await site.extent(name)) for name in (*WRITERS, *PROCESSORS)}
            return written | {name: len(self.done[name]) for name in READERS}

        async def has_advanced():
            assert not self.errors
            idle[:] = [name for name, count in (await counts()).items() if count <= before[name]]
            return not idle

        before, idle = await counts(), []
        await until(has_advanced, "all advance", interval_s=0.5, timeout_s=seconds, explain=lambda: str(idle))

    async def finish(self) -> None:
        self.is_writing = False
        await asyncio.wait([task for (name, _), task in self.tasks.items() if name in WRITERS])
        await asyncio.sleep(5)

    # --- writers -----------------------------------------------------------------------------------------------------

    async def _write(self, name: str, send) -> None:
        for number in itertools.takewhile(lambda _: self.is_writing, itertools.count()):
            try:
                await send(number)
                self.done[name].append(number)
            except (TransactionAborted, CommitUnknown, Conflict, DeliveryTimeout) as error:
                self._repeat(name, error)
            await asyncio.sleep(PAUSE_S)

    def _repeat(self, name: str, error: OttlaError) -> None:
        if "another cluster" in str(error):
            raise error
        self.repeated.append((name, error))

    async def _in(self, client, name) -> None:
        async with client.producer(key=str) as producer:
            await self._write("in", lambda n: producer.send("in", b"%d" % n, str(n % 2), partition=n % 2))

    async def _pipelined(self, client, name) -> None:
        async def send(number):
            futures.append(producer.send_nowait("pipelined", b"%d" % number))
            while futures and futures[0].done():
                futures.pop(0).result()

        futures = []
        async with client.producer(on_error="log") as producer:
            await self._write("pipelined", send)

    async def _unacknowledged(self, client, name) -> None:
        async with client.producer(acks=0) as producer:
            await self._write("unacknowledged", lambda n: producer.send("unacknowledged", b"%d" % n))

    async def _transaction(self, client, name) -> None:
        async def send(number):
            async with client.transaction(name) as transaction:
                await transaction.send("transaction", b"%d" % number)

        await self._write("transaction", send)

    async def _ledger(self, client, name) -> None:
        async def send(number):
            last = await client.get("ledger", b"k", timeout_s=120)
            await producer.send("ledger", b"%d" % number, b"k", after=NEW if last is None else last.offset)

        async with client.producer() as producer:
            await self._write("ledger", send)

    # --- readers -----------------------------------------------------------------------------------------------------

    async def _handle(self, name: str, record) -> None:
        self.done[name].append(int(record.value))
        await asyncio.sleep(0.05)

    async def _loop(self, name: str, reader) -> None:
        async with reader:
            async for record in reader:
                await self._handle(name, record)

    def _plain(self, client, name):
        return self._loop("plain", client.consumer("in"))

    def _pattern(self, client, name):
        return self._loop("pattern", client.consumer(pattern="i."))

    def _classic(self, client, name):
        return self._loop("classic", client.consumer("in", group="classic", protocol="classic"))

    def _queue(self, client, name):
        return self._loop("queue", client.queue("in", group="queue"))

    async def _run(self, client, name) -> None:
        async with client.consumer("in", group="run") as consumer:
            await consumer.run(partial(self._handle, "run"), concurrency=2, stop_on_sigterm=False)

    async def _manual(self, client, name) -> None:
        async with client.consumer("in", group="manual", auto_commit=False, commit_timeout_s=120) as consumer:
            async for record in consumer:
                await self._handle("manual", record)
                await consumer.commit({record[:2]: record.offset + 1})

    async def _batches(self, client, name) -> None:
        async with client.consumer("in", group="batches", instance_id="static") as consumer:
            async for records in consumer.batches(max_wait=1):
                self.done["batches"] += [int(each.value) for each in records]

    async def _ordered(self, client, name) -> None:
        async with client.queue("in", group="ordered") as queue:
            while True:
                async with await queue.take() as job:
                    await self._handle("ordered", job)

    # --- processors --------------------------------------------------------------------------------------------------

    async def _copied(self, client, name) -> None:
        while True:
            async with client.consumer("in", group="copied") as consumer:
                async for record in consumer:
                    try:
                        async with client.transaction(name, consumer=consumer) as transaction:
                            await transaction.send("copied", record.value)
                    except (TransactionAborted, CommitUnknown) as error:
                        self._repeat("copied", error)
                        if isinstance(error, CommitUnknown):
                            break

    async def _offsets(self, client, name) -> None:
        async with client.consumer("in") as consumer:
            async for record in consumer:
                try:
                    async with client.transaction(name) as transaction:
                        await transaction.commit_offsets({record[:2]: record.offset + 1}, "offsets")
                        await transaction.send("offsets", record.value)
                except (TransactionAborted, CommitUnknown) as error:
                    self._repeat("offsets", error)

    async def _counts(self, client, name) -> None:
        app = App("shop")
        app.stream("in", key=str, value=bytes).repartition().count("counts").to("counts")
        await ApplicationWorker(app, ",".join(self.servers), None, str(self.data)).run()

    async def _stateless(self, client, name) -> None:
        app = App("stateless")
        app.stream("in", key=str, value=bytes).to("stateless")
        await ApplicationWorker(app, ",".join(self.servers), None, str(self.data)).run()
