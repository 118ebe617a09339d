"""The SDK beside confluent-kafka, both with default settings and written as in their guides, on the same three nodes.

    python -m tests.benchmarks.bench_defaults [--rounds 5] [--shapes send,nowait] [--scale 0.1]

Records have a key and about 100 bytes, and topics have six partitions. confluent-kafka is idempotent, as the SDK is.
Each round measures both clients in turns. Shown are the medians of the rounds, and the range of the ratio of the SDK's
figure to confluent-kafka's; without a counterpart, the range of the SDK's figure. Nothing is asserted.

    send         records a second, one at a time; confluent-kafka flushes after each
    nowait       records a second of send_nowait, with bytes and with dicts
    concurrent   records a second of 8 threads, and of 200 tasks, that each wait for their sends
    transaction  latency of a transaction of one record; one follows the other
    commit       latency of a consumer's commit after each record
    job          latency from send to the handler of an idle worker; confluent-kafka has a share consumer
    django       latency of a task's enqueue and aenqueue
    http         latency of a POST of one record, on an open connection
    streams      latency from send to a consumer of the output, for an application without state and for a word count

Only released API is used, so this also runs with an earlier release.
"""

import argparse
import asyncio
import http.client
import json
import queue
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import cache, partial
from inspect import iscoroutine
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import confluent_kafka

import ottla.client as aio
import ottla.client.sync as blocking
from tests.processes.harness import Cluster

PARTITIONS = 6
THREADS, TASKS = 8, 200
TURN_RECORDS = 200
"""A loop of send_nowait lets the event loop run, or polls confluent-kafka, after so many records."""
PAUSE_S = 0.02
"""The pause before each record whose way through an idle worker is measured."""
TIMEOUT_S = 60.0
APPLICATIONS = Path(__file__).parent / "stream_programs" / "defaults.py"

DOCUMENTS = [{"customer": f"c{n}", "item": "sencha " * 6, "price": n % 97, "paid": True} for n in range(1000)]
TYPED = [(document, document["customer"]) for document in DOCUMENTS]
RAW = [(json.dumps(document).encode(), key.encode()) for document, key in TYPED]


class Figures(NamedTuple):
    """One measurement: a rate, with the CPU time per record of this process and of the nodes, or a latency in ms."""

    value: float
    client_us: float | None = None
    nodes_us: float | None = None


class Run:
    """The cluster, and what lasts for all rounds."""

    def __init__(self, cluster: Cluster, directory: Path, opened: ExitStack) -> None:
        self.servers = ",".join(cluster.servers)
        self.kafka = {"bootstrap.servers": cluster.kafka_servers}
        self.cluster = cluster
        self._directory = directory
        self._opened = opened
        self._applications: set[str] = set()

    def create_topics(self, *names: str, partitions: int = PARTITIONS) -> None:
        with blocking.connect(self.servers) as client:
            for name in names:
                client.admin.create_topic(name, partitions=partitions)

    @contextmanager
    def topic(self, partitions: int) -> Iterator[str]:
        """Yield a new topic, whose name also serves as group and transactional id."""
        name = uuid.uuid4().hex
        self.create_topics(name, partitions=partitions)
        yield name
        with blocking.connect(self.servers) as client:
            client.admin.delete_topic(name)

    def start_application(self, name: str) -> None:
        """Start a Streams application in a process of its own, unless it runs."""
        if name in self._applications:
            return
        self._applications.add(name)
        self.create_topics(f"{name}-input", f"{name}-output")
        command = [sys.executable, "-m", "ottla.cli.main", "streams", "run", f"{APPLICATIONS}:{name}"]
        command += ["--servers", self.servers, "--http", "off"]
        log = self._opened.enter_context((self._directory / f"{name}.log").open("ab"))
        worker = self._opened.enter_context(subprocess.Popen(command, cwd=self._directory, stdout=log, stderr=log))
        self._opened.callback(worker.terminate)

    def producer(self, topic: str, **settings: Any) -> confluent_kafka.Producer:
        # Its buffer takes all records of a measurement, so that it needs no retries.
        unlimited = {"enable.idempotence": True, "queue.buffering.max.messages": 1_000_000}
        producer = confluent_kafka.Producer({**self.kafka, **unlimited, **settings})
        producer.list_topics(topic, TIMEOUT_S)  # otherwise its first record may wait a second for the metadata
        return producer


class Stopwatch:
    """Measures a rate, from its creation on."""

    def __init__(self, run: Run) -> None:
        self._cluster = run.cluster
        self._began = self._read()

    def _read(self) -> tuple[float, float, float]:
        return time.perf_counter(), time.process_time(), sum(node.cpu_seconds() for node in self._cluster)

    def rate(self, count: int) -> Figures:
        wall_s, client_s, nodes_s = (now - began for now, began in zip(self._read(), self._began, strict=True))
        return Figures(count / wall_s, client_s / count * 1e6, nodes_s / count * 1e6)


class Latencies:
    """Collects the durations of ``with`` blocks. The first one opens connections, and does not count."""

    def __init__(self) -> None:
        self._seconds: list[float] = []

    def __enter__(self) -> None:
        self.begin()

    def __exit__(self, *exception: object) -> None:
        self.end_at(time.perf_counter())

    def begin(self) -> None:
        self._began_s = time.perf_counter()

    def end_at(self, ended_s: float) -> None:
        self._seconds.append(ended_s - self._began_s)

    def median(self) -> Figures:
        return Figures(median(self._seconds[1:]) * 1000)


# --- producers --------------------------------------------------------------------------------------------------------


async def send_asyncio(run: Run, topic: str, count: int, *, tasks: int = 1) -> Figures:
    async with aio.connect(run.servers) as client, client.producer() as producer:

        async def send_share(first: int) -> None:
            for number in range(first, count, tasks):
                await producer.send(topic, *RAW[number % 1000])

        await producer.send(topic, *RAW[0])
        stopwatch = Stopwatch(run)
        await asyncio.gather(*map(send_share, range(tasks)))
        return stopwatch.rate(count)


def send_blocking(run: Run, topic: str, count: int, *, threads: int = 1) -> Figures:
    with blocking.connect(run.servers) as client, client.producer() as producer:

        def send_share(first: int) -> None:
            for number in range(first, count, threads):
                producer.send(topic, *RAW[number % 1000])

        producer.send(topic, *RAW[0])
        stopwatch = Stopwatch(run)
        in_threads(send_share, threads)
        return stopwatch.rate(count)


def in_threads(work: Callable[[int], None], threads: int) -> None:
    if threads == 1:
        work(0)
        return
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(work, range(threads)))


async def nowait_asyncio(run: Run, topic: str, count: int, *, typed: bool) -> Figures:
    types, rows = ({"key": str, "value": dict}, TYPED) if typed else ({}, RAW)
    async with aio.connect(run.servers) as client, client.producer(**types) as producer:
        await producer.send(topic, *rows[0])
        stopwatch = Stopwatch(run)
        for number in range(count):
            try:
                producer.send_nowait(topic, *rows[number % 1000])
            except aio.BufferFull:
                await producer.flush()
                producer.send_nowait(topic, *rows[number % 1000])
            if not number % TURN_RECORDS:
                await asyncio.sleep(0)
        await producer.flush()
        return stopwatch.rate(count)


def nowait_blocking(run: Run, topic: str, count: int, *, typed: bool) -> Figures:
    types, rows = ({"key": str, "value": dict}, TYPED) if typed else ({}, RAW)
    with blocking.connect(run.servers) as client, client.producer(**types) as producer:
        producer.send(topic, *rows[0])
        stopwatch = Stopwatch(run)
        for number in range(count):
            try:
                producer.send_nowait(topic, *rows[number % 1000])
            except blocking.BufferFull:
                producer.flush()
                producer.send_nowait(topic, *rows[number % 1000])
        producer.flush()
        return stopwatch.rate(count)


def warm_producer(run: Run, topic: str) -> confluent_kafka.Producer:
    producer = run.producer(topic)
    producer.produce(topic, *RAW[0])
    producer.flush()
    return producer


def produce_confluent(run: Run, topic: str, count: int, *, typed: bool = False, flushes: bool = False) -> Figures:
    producer, errors = warm_producer(run, topic), []

    def on_delivery(error: object, _: object) -> None:
        if error:
            errors.append(error)

    stopwatch = Stopwatch(run)
    for number in range(count):
        if typed:
            document = DOCUMENTS[number % 1000]
            producer.produce(topic, json.dumps(document), document["customer"], on_delivery=on_delivery)
        else:
            producer.produce(topic, *RAW[number % 1000], on_delivery=on_delivery)
        if flushes:
            producer.flush()
        elif not number % TURN_RECORDS:
            producer.poll(0)
    producer.flush()
    assert not errors, errors[0]
    return stopwatch.rate(count)


@contextmanager
def repeated_in_thread(step: Callable[[], object]) -> Iterator[None]:
    """Call ``step`` again and again in another thread, until the block ends."""
    has_ended = threading.Event()

    def repeat() -> None:
        while not has_ended.is_set():
            step()

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            has_ended.set()
            repeating.result()


def threads_confluent(run: Run, topic: str, count: int) -> Figures:
    producer = warm_producer(run, topic)

    def send_share(first: int) -> None:
        errors: queue.SimpleQueue[object] = queue.SimpleQueue()
        for number in range(first, count, THREADS):
            producer.produce(topic, *RAW[number % 1000], on_delivery=lambda error, _: errors.put(error))
            assert errors.get() is None

    with repeated_in_thread(partial(producer.poll, 0.1)):
        stopwatch = Stopwatch(run)
        in_threads(send_share, THREADS)
        return stopwatch.rate(count)


async def tasks_confluent(run: Run, topic: str, count: int) -> Figures:
    producer, loop = warm_producer(run, topic), asyncio.get_running_loop()

    def on_delivery(delivered: "asyncio.Future[object]", error: object, _: object) -> None:
        loop.call_soon_threadsafe(delivered.set_result, error)

    async def send_share(first: int) -> None:
        for number in range(first, count, TASKS):
            delivered = loop.create_future()
            producer.produce(topic, *RAW[number % 1000], on_delivery=partial(on_delivery, delivered))
            assert await delivered is None

    with repeated_in_thread(partial(producer.poll, 0.1)):
        stopwatch = Stopwatch(run)
        await asyncio.gather(*map(send_share, range(TASKS)))
        return stopwatch.rate(count)


# --- transactions and commits -----------------------------------------------------------------------------------------


async def transaction_asyncio(run: Run, topic: str, count: int) -> Figures:
    latencies = Latencies()
    async with aio.connect(run.servers) as client:
        for row in RAW[:count]:
            with latencies:
                async with client.transaction(topic) as transaction:
                    await transaction.send(topic, *row)
    return latencies.median()


def transaction_blocking(run: Run, topic: str, count: int) -> Figures:
    latencies = Latencies()
    with blocking.connect(run.servers) as client:
        for row in RAW[:count]:
            with latencies, client.transaction(topic) as transaction:
                transaction.send(topic, *row)
    return latencies.median()


def transaction_confluent(run: Run, topic: str, count: int) -> Figures:
    latencies, producer = Latencies(), run.producer(topic, **{"transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)
    for row in RAW[:count]:
        with latencies:
            producer.begin_transaction()
            producer.produce(topic, *row)
            producer.commit_transaction(TIMEOUT_S)
    return latencies.median()


def fill(run: Run, topic: str, count: int) -> None:
    with blocking.connect(run.servers) as client, client.producer() as producer:
        for row in RAW[:count]:
            producer.send_nowait(topic, *row)


async def commit_asyncio(run: Run, topic: str, count: int) -> Figures:
    await asyncio.to_thread(fill, run, topic, count)
    latencies = Latencies()
    async with aio.connect(run.servers) as client, client.consumer(topic, group=topic, auto_commit=False) as consumer:
        for _ in range(count):
            await anext(consumer)
            with latencies:
                await consumer.commit()
    return latencies.median()


def commit_blocking(run: Run, topic: str, count: int) -> Figures:
    fill(run, topic, count)
    latencies = Latencies()
    with blocking.connect(run.servers) as client, client.consumer(topic, group=topic, auto_commit=False) as consumer:
        for _ in range(count):
            next(consumer)
            with latencies:
                consumer.commit()
    return latencies.median()


def commit_confluent(run: Run, topic: str, count: int) -> Figures:
    fill(run, topic, count)
    latencies = Latencies()
    group = {"group.id": topic, "group.protocol": "consumer", "auto.offset.reset": "earliest"}
    with closing(confluent_kafka.Consumer({**run.kafka, **group, "enable.auto.commit": False})) as consumer:
        consumer.subscribe([topic])
        for _ in range(count):
            assert consumer.poll(TIMEOUT_S).error() is None
            with latencies:
                consumer.commit(asynchronous=False)
    return latencies.median()


# --- jobs -------------------------------------------------------------------------------------------------------------


async def job_asyncio(run: Run, topic: str, count: int) -> Figures:
    latencies = Latencies()
    handled: asyncio.Queue[float] = asyncio.Queue()

    async def handle(_: object) -> None:
        handled.put_nowait(time.perf_counter())

    async with (
        aio.connect(run.servers) as client,
        client.producer() as producer,
        aio.connect(run.servers) as worker,
        worker.queue(topic, group=topic) as jobs,
    ):
        working = asyncio.create_task(jobs.run(handle))
        for row in RAW[:count]:
            await asyncio.sleep(PAUSE_S)
            latencies.begin()
            await producer.send(topic, *row)
            latencies.end_at(await asyncio.wait_for(handled.get(), TIMEOUT_S))
        jobs.stop()
        await working
    return latencies.median()


def time_jobs(send: Callable[[bytes, bytes], object], handled: "queue.SimpleQueue[float]", count: int) -> Figures:
    latencies = Latencies()
    for row in RAW[:count]:
        time.sleep(PAUSE_S)
        latencies.begin()
        send(*row)
        latencies.end_at(handled.get(timeout=TIMEOUT_S))
    return latencies.median()


def job_blocking(run: Run, topic: str, count: int) -> Figures:
    handled: queue.SimpleQueue[float] = queue.SimpleQueue()
    with (
        blocking.connect(run.servers) as client,
        client.producer() as producer,
        blocking.connect(run.servers) as worker,
        worker.queue(topic, group=topic) as jobs,
        ThreadPoolExecutor(1) as pool,
    ):
        working = pool.submit(jobs.run, lambda _: handled.put(time.perf_counter()))
        try:
            return time_jobs(partial(producer.send, topic), handled, count)
        finally:
            jobs.stop()
            working.result()


def job_confluent(run: Run, topic: str, count: int) -> Figures:
    handled: queue.SimpleQueue[float] = queue.SimpleQueue()
    producer = run.producer(topic)
    # A share consumer would begin at the end, perhaps after the first job.
    with blocking.connect(run.servers) as client, client.queue(topic, group=topic, start="earliest"):
        pass

    def send(value: bytes, key: bytes) -> None:
        producer.produce(topic, value, key)
        producer.flush()

    quiet = {"log_level": 3}  # each new one warns that it is a preview
    with confluent_kafka.ShareConsumer({**run.kafka, **quiet, "group.id": topic}) as consumer:

        def work() -> None:
            for _ in consumer.poll(0.1):
                handled.put(time.perf_counter())

        consumer.subscribe([topic])
        with repeated_in_thread(work):
            return time_jobs(send, handled, count)


def send_receipt(number: int) -> None:
    """Django's task. No worker runs it."""


@cache
def django_task(run: Run) -> Any:
    import django
    from django.conf import settings

    options = {"servers": run.servers, "prefix": "tasks.", "outbox": False}
    backend = {"BACKEND": "ottla.client.django.tasks.OttlaBackend", "OPTIONS": options}
    settings.configure(TASKS={"default": backend})
    django.setup()
    run.create_topics("tasks.default")
    try:
        from django.tasks import task
    except ImportError:  # before Django 6.0
        from django_tasks import task
    return task(send_receipt)


async def enqueue_asyncio(run: Run, _: str, count: int) -> Figures:
    latencies, task = Latencies(), await asyncio.to_thread(django_task, run)
    for number in range(count):
        with latencies:
            await task.aenqueue(number)
    return latencies.median()


def enqueue_blocking(run: Run, _: str, count: int) -> Figures:
    latencies, task = Latencies(), django_task(run)
    for number in range(count):
        with latencies:
            task.enqueue(number)
    return latencies.median()


# --- HTTP and Streams -------------------------------------------------------------------------------------------------


def post(run: Run, topic: str, count: int) -> Figures:
    latencies = Latencies()
    with closing(http.client.HTTPConnection(run.cluster.servers[0], timeout=TIMEOUT_S)) as connection:
        for document, key in TYPED[:count]:
            body = json.dumps({"key": {"type": "STRING", "data": key}, "value": {"data": document}}).encode()
            with latencies:
                connection.request("POST", f"/v1/topics/{topic}/records", body, {"content-type": "application/json"})
                response = connection.getresponse()
                result = response.read()
            assert response.status == 200, result
    return latencies.median()


def new_words(count: int) -> list[bytes]:
    """Return words that no earlier measurement has sent. Both applications make a word the key of its output."""
    return [uuid.uuid4().hex.encode() for _ in range(count)]


async def streams_asyncio(run: Run, _: str, count: int, *, name: str) -> Figures:
    await asyncio.to_thread(run.start_application, name)
    latencies = Latencies()
    async with (
        aio.connect(run.servers) as client,
        client.producer() as producer,
        client.consumer(f"{name}-output") as outputs,
    ):
        for word in new_words(count):
            await asyncio.sleep(PAUSE_S)
            with latencies:
                await producer.send(f"{name}-input", word, word)
                while (await outputs.poll(TIMEOUT_S)).key != word:
                    pass
    return latencies.median()


def streams_blocking(run: Run, _: str, count: int, *, name: str) -> Figures:
    run.start_application(name)
    latencies = Latencies()
    with (
        blocking.connect(run.servers) as client,
        client.producer() as producer,
        client.consumer(f"{name}-output") as outputs,
    ):
        for word in new_words(count):
            time.sleep(PAUSE_S)
            with latencies:
                producer.send(f"{name}-input", word, word)
                while outputs.poll(TIMEOUT_S).key != word:
                    pass
    return latencies.median()


# --- rounds -----------------------------------------------------------------------------------------------------------

Measure = Callable[[Run, str, int], Figures | Awaitable[Figures]]


class Row(NamedTuple):
    """A line of the output. Its functions get a topic and ``count``."""

    name: str
    count: int
    sdk: Measure
    confluent: Measure | None = None
    partitions: int = PARTITIONS


flush_confluent = partial(produce_confluent, flushes=True)
dicts_confluent = partial(produce_confluent, typed=True)
SHAPES = {
    "send": (
        Row("send, asyncio", 2_000, send_asyncio, flush_confluent),
        Row("send, blocking", 2_000, send_blocking, flush_confluent),
    ),
    "nowait": (
        Row("send_nowait of bytes, asyncio", 200_000, partial(nowait_asyncio, typed=False), produce_confluent),
        Row("send_nowait of bytes, blocking", 200_000, partial(nowait_blocking, typed=False), produce_confluent),
        Row("send_nowait of dicts, asyncio", 200_000, partial(nowait_asyncio, typed=True), dicts_confluent),
        Row("send_nowait of dicts, blocking", 200_000, partial(nowait_blocking, typed=True), dicts_confluent),
    ),
    "concurrent": (
        Row(f"send in {THREADS} threads", 1_600, partial(send_blocking, threads=THREADS), threads_confluent),
        Row(f"send in {TASKS} tasks", 20_000, partial(send_asyncio, tasks=TASKS), tasks_confluent),
    ),
    "transaction": (
        Row("transaction, asyncio", 100, transaction_asyncio, transaction_confluent),
        Row("transaction, blocking", 100, transaction_blocking, transaction_confluent),
    ),
    "commit": (
        Row("commit, asyncio", 300, commit_asyncio, commit_confluent),
        Row("commit, blocking", 300, commit_blocking, commit_confluent),
    ),
    "job": (
        Row("job, asyncio", 20, job_asyncio),
        Row("job, blocking", 20, job_blocking),
        # With several leaders, a job took half a second with confluent-kafka: the duration of its long polls.
        Row("job, one partition, asyncio", 20, job_asyncio, job_confluent, partitions=1),
        Row("job, one partition, blocking", 20, job_blocking, job_confluent, partitions=1),
    ),
    "django": (Row("Django's aenqueue", 200, enqueue_asyncio), Row("Django's enqueue", 200, enqueue_blocking)),
    "http": (Row("POST of a record", 300, post),),
    "streams": (
        Row("Streams map, asyncio", 20, partial(streams_asyncio, name="mapping")),
        Row("Streams map, blocking", 20, partial(streams_blocking, name="mapping")),
        Row("Streams word count, asyncio", 20, partial(streams_asyncio, name="counting")),
        Row("Streams word count, blocking", 20, partial(streams_blocking, name="counting")),
    ),
}
COUNT_MIN = 10


def measure(run: Run, function: Measure, count: int, partitions: int) -> Figures:
    with run.topic(partitions) as topic:
        result = function(run, topic, count)
        return asyncio.run(result) if iscoroutine(result) else result


def describe(rounds: Sequence[Figures]) -> str:
    """Return the medians of one client."""
    values, client_us, nodes_us = zip(*rounds, strict=True)
    if client_us[0] is None:
        return f"{median(values):8.2f} ms{'':18}"
    return f"{median(values):9,.0f}/s {median(client_us):8.1f} {median(nodes_us):8.1f}"


def compare(run: Run, row: Row, rounds: int, scale: float) -> str:
    """Measure a row, and return its line."""
    count = max(COUNT_MIN, int(row.count * scale))
    ours, theirs = [], []
    for _ in range(rounds):
        ours.append(measure(run, row.sdk, count, row.partitions))
        if row.confluent is not None:
            theirs.append(measure(run, row.confluent, count, row.partitions))
    if not theirs:
        return f"{row.name:31}{describe(ours)}{'':37}({min(ours).value:.2f} to {max(ours).value:.2f} ms)"
    ratios = [our.value / their.value for our, their in zip(ours, theirs, strict=True)]
    spread = f"{median(ratios):5.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    return f"{row.name:31}{describe(ours)} {describe(theirs)} {spread}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--shapes", type=lambda text: text.split(","), default=list(SHAPES))
    parser.add_argument("--scale", type=float, default=1.0, help="the share of the records, for a shorter run")
    options = parser.parse_args()
    if unknown := [name for name in options.shapes if name not in SHAPES]:
        parser.error(f"unknown shapes: {', '.join(unknown)}")
    if options.rounds < 1 or not 0 < options.scale <= 1:
        parser.error("give at least one round, and a scale above 0 and up to 1")

    # The clients run in the main thread and outside of any event loop, as in a script.
    with tempfile.TemporaryDirectory() as directory, asyncio.Runner() as runner, ExitStack() as opened:
        cluster = runner.run(Cluster(Path(directory), kafka=True).__aenter__())
        opened.callback(lambda: runner.run(cluster.__aexit__()))
        run = Run(cluster, Path(directory), opened)
        print(f"{'':31}{'SDK':>11}{'CPU µs per record':>18} {'confluent':>11}{'CPU µs per record':>18} ratio")
        print(f"{'':42}{'client':>9}{'nodes':>9}{'':12}{'client':>9}{'nodes':>9}", flush=True)
        for name in options.shapes:
            for row in SHAPES[name]:
                print(compare(run, row, options.rounds, options.scale), flush=True)


if __name__ == "__main__":
    main()
