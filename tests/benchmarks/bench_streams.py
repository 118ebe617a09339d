"""ottla.streams beside other stream processors, in turns: ``python -m tests.benchmarks.bench_streams``.

One worker reads orders, JSON of 100 bytes with 1,000 keys, from six partitions of one node. The jobs:

    map      changes and writes each order
    count    counts the orders of each key in windows of 10 s; no value is parsed
    join     joins each order, which has a key of its own here, with the payment that follows it, within 10 s
    lookup   joins each order with a table of users, and sums up the results of each key in windows of 10 s
    tumbling, hopping, sliding   sum up the prices of each key over 10 s, over 60 s every 10 s, and over the last 60 s

All but the first two run exactly once: from a backlog, and at a live rate. Quix Streams commits as often as
ottla.streams does under each load. Kafka Streams runs only the joins. Shown are
orders per second of the worker's CPU time, which changes less with the load of the machine than wall time, and the
ratio of ottla.streams to the others. Kafka Streams first repeats each of the two loads until it is warm.

Kafka Streams needs a JDK, and its jars and Jackson's in ``--jars``. Each of the others needs an environment of its own
in the directory that ``--environments`` names:

    uv venv DIR/quixstreams && uv pip install --python DIR/quixstreams quixstreams
    uv venv DIR/bytewax && uv pip install --python DIR/bytewax 'bytewax[kafka]' orjson
    uv venv DIR/faust && uv pip install --python DIR/faust faust-streaming aiokafka==0.14.0 orjson
"""

import argparse
import asyncio
import json
import os
import signal
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from statistics import median

from ottla.client import Client, Producer, connect
from ottla.streams.runtime.transactional_engine import COMMIT_S, LINGER_S
from tests.benchmarks.stream_programs.job import JOINS, PER_WINDOW, WINDOW_S, WINDOWS, Job
from tests.benchmarks.warm_up import warm_up
from tests.processes.harness import Cluster, cpu_seconds_of

PROGRAMS = Path(__file__).parent / "stream_programs"
JOBS = "map", "count", *JOINS, *WINDOWS
OTHERS = {"quixstreams": JOBS, "bytewax": JOBS[:2], "faust": JOBS[:2], "kafka": JOINS}
PARTITIONS = 6
KEYS = 1_000
WARM_UP = 20_000
AT_ONCE = 10_000
LIMIT_S = 30.0
"""The time after which a slower worker is stopped. Its result counts the records until then."""
JOIN_LIMIT_S = 600.0
SENDS_PER_S = 100
WINDOW_ORDERS = KEYS * PER_WINDOW
HISTORY_ORDERS = 400_000_000
"""More than any warm-up sends. Their times span less than the retention of a week."""


def order(number: int) -> bytes:
    """Return a value of about 100 bytes."""
    about = {"id": number, "user": number % KEYS, "price": number % 97 + 0.5, "count": number % 7, "note": "x" * 30}
    return json.dumps(about).encode()


async def fill(client: Client, topic: str, begin: int, end: int, first_ms: int) -> None:
    """Send records whose times rise so that each key comes PER_WINDOW times in a window."""
    step_ms = WINDOW_S * 1000 / (KEYS * PER_WINDOW)
    async with client.producer() as producer:
        for start in range(begin, end, AT_ONCE):
            numbers = range(start, min(start + AT_ONCE, end))
            await producer.send_columns(
                topic,
                [order(number) for number in numbers],
                [b"user-%d" % (number % KEYS) for number in numbers],
                timestamps_ms=[first_ms + int(number * step_ms) for number in numbers],
            )


def results_of(what: str, records: int) -> int:
    """Return how many results there are after so many records. The last window is still open."""
    return records if what == "map" else (records // (KEYS * PER_WINDOW) - 1) * KEYS


class Worker:
    """The process of one system."""

    def __init__(self, command: Sequence[str], job: Job) -> None:
        self._command = command
        self._job = job
        self._process: asyncio.subprocess.Process | None = None

    async def __aenter__(self) -> "Worker":
        environment = {**os.environ, "BENCHMARK_JOB": json.dumps(self._job._asdict())}
        with Path(self._job.directory, "log").open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *self._command, stdout=log, stderr=log, env=environment, cwd=self._job.directory
            )
        return self

    async def __aexit__(self, *exception: object) -> None:
        assert self._process is not None
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()

    @property
    def jvm_pid(self) -> int | None:
        assert self._process is not None
        return self._process.pid if self._command[0] == "java" else None

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Let the process do nothing."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            if self._process.returncode is None:
                self._process.send_signal(signal.SIGCONT)

    def cpu_seconds(self) -> float:
        """Return the CPU time so far. Raises RuntimeError if the process has ended."""
        assert self._process is not None
        if self._process.returncode is not None:
            raise RuntimeError(Path(self._job.directory, "log").read_text()[-2000:])
        return cpu_seconds_of(self._process.pid)


async def measure(client: Client, worker: Worker, job: Job, count: int, first_ms: int) -> float:
    """Return the records per CPU second, beginning when the worker has handled some."""
    async with client.consumer(job.target, isolation="read_uncommitted") as outputs:

        async def until(results: int, limit_s: float) -> int:
            ends_s = time.monotonic() + limit_s
            while True:
                found = sum((await outputs.end_offsets()).values())
                worker.cpu_seconds()
                if found >= results or time.monotonic() > ends_s:
                    return found
                await asyncio.sleep(0.02)

        begun = await until(results_of(job.what, WARM_UP), LIMIT_S)
        before_s = worker.cpu_seconds()
        with worker.paused():  # so that it never waits for records
            await fill(client, job.source, WARM_UP, WARM_UP + count, first_ms)
        results = results_of(job.what, WARM_UP + count)
        done = await until(results, LIMIT_S)
        return (min(done, results) - begun) / (results - begun) * count / (worker.cpu_seconds() - before_s)


async def run_simple(client: Client, worker: Worker, job: Job, options: argparse.Namespace) -> dict[str, float]:
    first_ms = first_time_ms(WARM_UP + options.records)
    await fill(client, job.source, 0, WARM_UP, first_ms)
    async with worker:
        return {job.what: await measure(client, worker, job, options.records, first_ms)}


def first_time_ms(orders: int) -> int:
    """Return the start of a window that is early enough for all orders to be in the past."""
    return (int(time.time()) // WINDOW_S - orders // WINDOW_ORDERS - 1) * WINDOW_S * 1000


async def send_orders(producer: Producer[bytes, bytes], job: Job, numbers: range, first_ms: int) -> None:
    """Send the input of a join, with an order in each millisecond of event time."""
    for begin in range(0, len(numbers), AT_ONCE):
        some = numbers[begin : begin + AT_ONCE]
        keys = [b"order-%d" % number if job.what == "join" else b"user-%d" % (number % KEYS) for number in some]
        times = [first_ms + number for number in some]
        producer.send_columns_nowait(job.source, list(map(order, some)), keys, timestamps_ms=times)
        if job.what == "join":
            payments = [b'{"order": %d, "amount": 9.5, "method": "card"}' % number for number in some]
            producer.send_columns_nowait(job.other, payments, keys, timestamps_ms=times)
        await producer.flush()


async def run_exactly_once(client: Client, worker: Worker, job: Job, options: argparse.Namespace) -> dict[str, float]:
    """Return the orders per CPU second from a backlog or at a live rate, until all results are committed."""
    # Each phase ends with the orders that close a window for all keys.
    orders, results = range(WINDOW_ORDERS + KEYS), 0
    first_ms = first_time_ms(HISTORY_ORDERS)
    async with client.producer() as producer, client.consumer(job.target, isolation="read_committed") as outputs:

        async def cpu_seconds_when_done() -> float:
            nonlocal results
            async with asyncio.timeout(JOIN_LIMIT_S):
                at_least = {"join": orders.stop, "sliding": orders.stop - 2 * KEYS}
                while results < at_least.get(job.what, orders.stop // WINDOW_ORDERS * KEYS):
                    results += await outputs.poll(1) is not None
                    worker.cpu_seconds()
            return worker.cpu_seconds()

        async def backlog_us() -> float:
            nonlocal orders
            orders = range(orders.stop, orders.stop + max(1, options.records // WINDOW_ORDERS) * WINDOW_ORDERS)
            before_s = worker.cpu_seconds()
            with worker.paused():
                await send_orders(producer, job, orders, first_ms)
            return (await cpu_seconds_when_done() - before_s) / len(orders) * 1e6

        async def live_us() -> float:
            nonlocal orders
            orders, before_s = range(orders.stop, orders.stop + WINDOW_ORDERS), worker.cpu_seconds()
            began_s, at_once = time.monotonic(), max(1, options.rate // SENDS_PER_S)
            for sent in range(0, len(orders), at_once):
                await asyncio.sleep(began_s + sent / options.rate - time.monotonic())
                await send_orders(producer, job, orders[sent : sent + at_once], first_ms)
            return (await cpu_seconds_when_done() - before_s) / len(orders) * 1e6

        if job.what == "lookup":
            users = [b"user-%d" % number for number in range(KEYS)]
            rows = [b'{"name": "%b", "share": 0.75}' % user for user in users]
            await producer.send_columns(job.other, rows, users, timestamps_ms=[first_ms - 1] * KEYS)
        await send_orders(producer, job, orders, first_ms)
        load, step = (job.what, backlog_us) if job.commit_s == COMMIT_S else (f"{job.what}, live", live_us)
        async with worker:
            await cpu_seconds_when_done()
            if worker.jvm_pid is not None:
                await warm_up(f"Kafka Streams for {load}", [worker.jvm_pid], step)
            return {load: 1e6 / await step()}


def commands(options: argparse.Namespace) -> dict[str, Sequence[str]]:
    """Return the command of each system that is installed."""
    found: dict[str, Sequence[str]] = {"ottla": (sys.executable, str(PROGRAMS / "ottla_worker.py"))}
    for system in options.beside:
        path = Path(options.jars if system == "kafka" else Path(options.environments, system, "bin/python")).absolute()
        if not path.exists():
            print(f"{system} is left out: there is no {path}")
        elif system == "kafka":
            found[system] = "java", "-cp", f"{path}/*", str(PROGRAMS / "Joins.java")
        else:
            found[system] = str(path), str(PROGRAMS / f"{system}_worker.py"), *(("worker",) * (system == "faust"))
    return found


def shown(what: str, system: str, rate: float) -> str:
    return f"{what:15} {system:12} {rate:10,.0f} orders/CPU s {1e6 / rate:7.1f} µs each"


async def run(options: argparse.Namespace, directory: Path) -> dict[tuple[str, str], list[float]]:
    rates: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    async with Cluster(directory, 1, kafka=True) as cluster, connect(cluster.servers) as client:
        loads = product(options.jobs, options.loads)
        for number, (what, kind), (system, command) in product(range(options.rounds), loads, commands(options).items()):
            if what not in OTHERS.get(system, JOBS) or (what in JOBS[:2] and kind == "live"):
                continue
            name = f"{what}-{kind}-{system}-{number}"
            (home := directory / name).mkdir()
            job = Job(what, name, f"{name}-in", f"{name}-out", cluster.kafka_servers, cluster.servers[0], str(home))
            job = job._replace(commit_s=LINGER_S if kind == "live" else COMMIT_S)
            for topic in (job.source, job.other, job.target):
                await client.admin.create_topic(topic, partitions=PARTITIONS)
            found = await (run_simple if what in JOBS[:2] else run_exactly_once)(
                client, Worker(command, job), job, options
            )
            for load, rate in found.items():
                rates[load, system].append(rate)
                print(f"round {number + 1}: {shown(load, system, rate)}", flush=True)
            for topic in (job.source, job.other, job.target):
                await client.admin.delete_topic(topic)
    return rates


def main() -> None:
    """Print each run, and then the medians and ratios."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=300_000)
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=JOBS)
    parser.add_argument("--rate", type=int, default=2_000, help="live orders per second")
    parser.add_argument("--loads", nargs="+", choices=("backlog", "live"), default=("backlog", "live"))
    parser.add_argument("--jars", default="jars")
    parser.add_argument("--beside", nargs="*", choices=OTHERS, default=OTHERS)
    parser.add_argument("--environments", default="")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        rates = asyncio.run(run(options, Path(directory)))
    for (what, system), found in sorted(rates.items()):
        ratio = median(rates[what, "ottla"]) / median(found)
        beside = "" if system == "ottla" else f"   ottla has {ratio:.2f} times as many"
        print(shown(what, system, median(found)) + beside)


if __name__ == "__main__":
    main()
