"""`make demo`: streams files through three nodes, kills a leader, proves that nothing was lost, and measures fan-out.

Every line of the Python standard library's source is sent as a record, with the name of its file as the key. Then all
records are read back. The lines of each file must have the same digest as when they were sent, which proves that each
is there once and in order. At the end, one producer sends full batches to three consumers for a few seconds.

Records are sent, read and hashed as columns. With a call for each record, the rates would be those of this process.
"""

import asyncio
import hashlib
import shlex
import shutil
import sys
import sysconfig
import tempfile
from collections import Counter, defaultdict, deque
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, cast

from ottla.client.errors import OttlaError
from ottla.client.produce.partitioner import partition_for_key
from ottla.common.progress import Bar, progress
from ottla.common.tasks import cancel_and_wait, retrieve_exception

from .cluster.dev_nodes import DevNodes, end_on_signals, free_ports
from .cluster.dev_state import new_state, write_state
from .problems import EXIT_DONE, EXIT_FAILED, EXIT_INTERRUPTED, show_problem
from .records.bench import next_within
from .sdk import with_client

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.producer import Producer
    from ottla.client.records import RecordColumns

TOPIC = "stdlib"
PARTITIONS = 6
NODES = 3
VICTIM_PARTITION = 0
KILL_AT = 0.4
"""The fraction of the stream after which the leader is killed."""
UNACKNOWLEDGED_MAX = 0.2
"""The fraction of the stream that may await acknowledgement. Without a limit, all could be buffered before the kill."""
LINGER_MS = 50
"""Lets a batch collect several files, which costs the nodes less than a request for each."""
BATCH_BYTES = 1 << 20
TIMEOUT_S = 60.0

FAN_OUT_TOPIC = "fan-out"
FAN_OUT_S = 3.0
FAN_OUT_BYTES_MAX = 500_000_000
"""Ends the fan-out early on a fast machine, since each node stores all of it in the temporary directory."""
RECEIVERS = 3
RECORD_BYTES = 1000
BATCH_RECORDS = 1000
"""These nearly fill a batch of the default ``max.message.bytes``."""


class DemoFile(NamedTuple):
    """A file whose lines are sent as records."""

    name: str
    lines: list[bytes]


class DemoFailed(OttlaError):
    """The demonstration failed, for example because a record was lost."""

    code = "OTTLA-DEMO-FAILED"


def main() -> int:
    """Run the demonstration in a temporary directory and return the exit code."""
    end_on_signals()
    directory = Path(tempfile.mkdtemp(prefix="ottla-demo-"))
    cluster = DevNodes(directory)
    try:
        write_state(directory, new_state(free_ports(NODES)))
        _run(cluster)
    except OttlaError as error:
        print(show_problem(error), file=sys.stderr)
        return EXIT_FAILED
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    finally:
        cluster.stop(timeout_s=10.0)
        shutil.rmtree(directory, ignore_errors=True)
    _report(f"\nNext, start a cluster of your own: {_ottla_command()} dev -n {NODES}")
    return EXIT_DONE


def read_sources(root: Path) -> Iterator[DemoFile]:
    """Yield the Python files below ``root`` in order of their names, without installed packages and empty files."""
    for path in sorted(root.rglob("*.py")):
        if {"site-packages", "dist-packages"} & set(path.parts):
            continue
        try:
            lines = path.read_bytes().splitlines()
        except OSError:
            continue
        if lines:
            yield DemoFile(str(path.relative_to(root)), lines)


def _run(cluster: DevNodes) -> None:
    with _progress(f"starting {NODES} nodes", None):
        seconds = cluster.start_all()
    addresses = [node.address for node in cluster.state.nodes]
    _report(f"{NODES} nodes are ready after {seconds:.1f} s: {', '.join(addresses)}")
    sources = list(read_sources(Path(sysconfig.get_path("stdlib"))))

    async def run(client: "Client") -> None:
        await _Failover(client, cluster, sources).run()
        free_bytes = shutil.disk_usage(cluster.directory).free
        await _FanOut(client, min(FAN_OUT_BYTES_MAX, free_bytes // (4 * NODES))).run()
        await _report_form(client)

    with_client(",".join(addresses), run)


async def _create_topic(client: "Client", name: str) -> None:
    await client.admin.create_topic(name, partitions=PARTITIONS, replication=NODES, config={"min.insync.replicas": 2})


async def _next_columns(columns: "AsyncIterator[RecordColumns[bytes, bytes]]") -> "RecordColumns[bytes, bytes]":
    if (found := await next_within(columns, TIMEOUT_S)) is None:
        raise DemoFailed(f"records are missing, and none has arrived for {TIMEOUT_S:g} s")
    return found


class _Window:
    """The sends that are not yet acknowledged, oldest first."""

    def __init__(self) -> None:
        self._sends: deque[tuple[asyncio.Future[None], int]] = deque()
        self.sent = self.acknowledged = 0  # records

    def add(self, future: "asyncio.Future[None]", records: int) -> None:
        future.add_done_callback(retrieve_exception)  # only the first failure is raised
        self._sends.append((future, records))
        self.sent += records

    async def shrink_to(self, records: float) -> None:
        """Let the producer run, and wait until at most so many records are unacknowledged. Raises a send's error."""
        await asyncio.sleep(0)
        while self._sends and (self.sent - self.acknowledged > records or self._sends[0][0].done()):
            future, count = self._sends.popleft()
            await future
            self.acknowledged += count


# --- Output -----------------------------------------------------------------------------------------------------------


def _report(line: str) -> None:
    print(line, flush=True)


def _progress(label: str, total: int | None) -> AbstractContextManager[Bar]:
    """Draw no bar if the output is redirected, since a bar moves the lines printed meanwhile to its terminal."""
    return progress(label, total) if sys.stdout.isatty() else nullcontext(Bar())


def _rates(records: int, size_bytes: int, seconds: float) -> str:
    return f"{records / seconds:,.0f} records/s, {size_bytes / 1e6 / seconds:,.1f} MB/s"


async def _report_form(client: "Client") -> None:
    nodes = (await client.admin.describe_cluster()).nodes
    is_compiled = all(node.details.why_interpreted is None for node in nodes if node.details is not None)
    form = "compiled" if is_compiled else "interpreted; `pip install .` compiles them, which needs less CPU"
    _report(f"Nodes and clients shared this machine. The nodes ran {form}")


def _ottla_command() -> str:
    """Return how to call this installation's `ottla`. `make demo` does not activate its virtual environment."""
    script = Path(sysconfig.get_path("scripts")) / "ottla"
    if not script.exists() or shutil.which("ottla") == str(script):
        return "ottla"
    return shlex.quote(str(script.relative_to(Path.cwd()) if Path.cwd() in script.parent.parents else script))


# --- The stream with a failover, and its proof ------------------------------------------------------------------------


class FileDigests:
    """For each file, the number of its lines and a digest that depends on their order, but not on their batches."""

    def __init__(self) -> None:
        self._digests: dict[str, hashlib._Hash] = defaultdict(hashlib.sha256)
        self._counts: Counter[str] = Counter()

    def add(self, name: str, lines: Sequence[bytes]) -> None:
        self._digests[name].update(b"\n".join([*lines, b""]))
        self._counts[name] += len(lines)

    def add_columns(self, keys: Sequence[bytes | None], values: Sequence[bytes | None]) -> None:
        """Add records whose keys name their files. Raises DemoFailed for a tombstone, since none was sent."""
        if None in values:
            raise DemoFailed("a record came back without its value")
        start = 0
        for key, run in groupby(keys):
            end = start + len(list(run))
            self.add((key or b"").decode(), cast("Sequence[bytes]", values[start:end]))
            start = end

    def result(self) -> dict[str, tuple[str, int]]:
        return {name: (digest.hexdigest(), self._counts[name]) for name, digest in self._digests.items()}


def check_tallies(sent: dict[str, tuple[str, int]], found: dict[str, tuple[str, int]]) -> None:
    """Compare two results of ``FileDigests``. Raises DemoFailed with the first file whose lines differ."""
    for name in sorted({*sent, *found}):
        if sent.get(name) != found.get(name):
            lines, stored = (tally.get(name, ("", 0))[1] for tally in (sent, found))
            raise DemoFailed(f"{name}: {lines} lines were sent, {stored} came back, and their digests differ")


async def prove(client: "Client", sources: Sequence[DemoFile]) -> None:
    """Read the whole topic, and raise DemoFailed unless it has exactly the lines of ``sources``."""
    sent, found, records = FileDigests(), FileDigests(), 0
    for source in sources:
        sent.add(source.name, source.lines)
    started_s = client.cluster.clock.monotonic()
    async with client.consumer(TOPIC, start="earliest") as consumer:
        # It reads to the logs' ends. Stopping at the number of lines would miss repeated ones.
        unread = {partition: end for partition, end in (await consumer.end_offsets()).items() if end}
        columns = consumer.columns()
        with _progress("reading back", sum(unread.values())) as bar:
            while unread:
                some = await _next_columns(columns)
                found.add_columns(some.keys, some.values)
                records += len(some.values)
                bar.to(records)
                if some.offsets[-1] + 1 >= unread.get(some.partition, 0):
                    unread.pop(some.partition, None)
    seconds = client.cluster.clock.monotonic() - started_s
    _report(f"Read back {records:,} records in {seconds:.1f} s: {records / seconds:,.0f} records/s")
    check_tallies(sent.result(), found.result())
    _report(f"Proved by SHA-256: every line of {len(sources):,} files is there, once, and in order")


class _Failover:
    def __init__(self, client: "Client", cluster: DevNodes, sources: list[DemoFile]) -> None:
        self._client = client
        self._cluster = cluster
        self._sources = sources
        self._clock = client.cluster.clock
        self._total = sum(len(source.lines) for source in sources)
        self._window = _Window()
        self._victim = 0
        self._killed_s = 0.0
        self._failover_s: float | None = None

    async def run(self) -> None:
        await _create_topic(self._client, TOPIC)
        _report(f"Topic {TOPIC}: {PARTITIONS} partitions, {NODES} replicas; 2 must be in sync to acknowledge a record")
        await self._stream()
        if self._failover_s is None:
            raise DemoFailed("no record of the killed leader's partition was acknowledged after the kill")
        with _progress(f"restarting n{self._victim}", None):
            self._cluster.start(self._victim)
            await self._until_in_sync()
        await prove(self._client, self._sources)

    async def _stream(self) -> None:
        size = sum(sum(map(len, source.lines)) for source in self._sources)
        mean = size / max(1, self._total)
        _report(f"\nStreaming {self._total:,} lines of {len(self._sources):,} files, {mean:.0f} B on average, acks=all")
        with _progress("streaming", self._total) as bar:
            started_s = self._clock.monotonic()
            async with self._client.producer(linger_ms=LINGER_MS, batch_size=BATCH_BYTES) as producer:
                for source in self._sources:
                    await self._send(producer, source)
                    bar.to(self._window.acknowledged)
            await self._window.shrink_to(0)
            seconds = self._clock.monotonic() - started_s
        _report(
            f"All {self._total:,} records were acknowledged in {seconds:.1f} s, including the failover: "
            f"{_rates(self._total, size, seconds)}"
        )

    async def _send(self, producer: "Producer", source: DemoFile) -> None:
        key, count = source.name.encode(), len(source.lines)
        is_affected = partition_for_key(key, PARTITIONS) == VICTIM_PARTITION
        kills = is_affected and not self._victim and self._window.sent >= self._total * KILL_AT
        leader = await self._leader() if kills else None
        future = producer.send_columns_nowait(TOPIC, source.lines, [key] * count)
        self._window.add(future, count)
        if leader is not None:  # so the leader dies while its partition has unacknowledged records
            self._kill(leader)
            future.add_done_callback(self._note_failover)
        await self._window.shrink_to(self._total * UNACKNOWLEDGED_MAX)

    async def _leader(self) -> int:
        topic = await self._client.cluster.current_topic(TOPIC)
        leader = topic.partitions[VICTIM_PARTITION].leader
        if leader is None:
            raise DemoFailed(f"partition {VICTIM_PARTITION} has no leader")
        return int(leader)

    def _kill(self, leader: int) -> None:
        self._victim, self._killed_s = leader, self._clock.monotonic()
        self._cluster.kill(leader)
        _report(f"  kill -9 n{leader}, the leader of partition {VICTIM_PARTITION}, after {self._window.sent:,} records")

    def _note_failover(self, future: "asyncio.Future[None]") -> None:
        if not future.cancelled() and future.exception() is None:
            self._failover_s = self._clock.monotonic() - self._killed_s
            _report(
                f"  failover: partition {VICTIM_PARTITION} acknowledges again {self._failover_s:.2f} s after the kill"
            )

    async def _until_in_sync(self) -> None:
        deadline_s = self._clock.monotonic() + TIMEOUT_S
        while True:
            topic = await self._client.admin.describe_topic(TOPIC)
            if all(len(partition.state.isr) == NODES for partition in topic.partitions):
                _report(f"n{self._victim} has restarted and caught up: every partition has {NODES} replicas in sync")
                return
            if self._clock.monotonic() > deadline_s:
                raise DemoFailed(f"n{self._victim} did not catch up within {TIMEOUT_S:g} s")
            await asyncio.sleep(0.1)


# --- Full batches to several receivers --------------------------------------------------------------------------------


class _FanOut:
    """Sends full batches while each receiver reads and decodes all of them. A tombstone ends each partition."""

    def __init__(self, client: "Client", bytes_max: int) -> None:
        self._client = client
        self._clock = client.cluster.clock
        self._bytes_max = bytes_max

    async def run(self) -> None:
        await _create_topic(self._client, FAN_OUT_TOPIC)
        _report(f"\nFull batches of {RECORD_BYTES:,} B records to {RECEIVERS} receivers, {NODES} replicas, acks=all")
        with _progress("sending and receiving", None) as bar:
            started_s = self._clock.monotonic()
            tasks = [asyncio.create_task(self._send(bar))]
            tasks += [asyncio.create_task(self._receive()) for _ in range(RECEIVERS)]
            try:
                sent, *received = await asyncio.gather(*tasks)
            finally:
                await cancel_and_wait(*tasks)
            seconds = self._clock.monotonic() - started_s
        if received != [sent] * RECEIVERS:
            raise DemoFailed(f"{sent} records were sent, but the receivers got {received}")
        _report(f"Each receiver got all {sent:,} records in {seconds:.1f} s")
        _report(f"  written:   {_rates(sent, sent * RECORD_BYTES, seconds)}")
        _report(f"  delivered: {_rates(sum(received), sum(received) * RECORD_BYTES, seconds)}")

    async def _send(self, bar: Bar) -> int:
        values = [self._client.cluster.rng.token_bytes(RECORD_BYTES) for _ in range(BATCH_RECORDS)]
        window, deadline_s = _Window(), self._clock.monotonic() + FAN_OUT_S
        async with self._client.producer(batch_size=BATCH_BYTES) as producer:
            while self._clock.monotonic() < deadline_s and window.sent * RECORD_BYTES < self._bytes_max:
                partition = window.sent // BATCH_RECORDS % PARTITIONS
                window.add(producer.send_columns_nowait(FAN_OUT_TOPIC, values, partition=partition), BATCH_RECORDS)
                await window.shrink_to(2 * PARTITIONS * BATCH_RECORDS)
                bar.to(window.acknowledged)
            await asyncio.gather(*(producer.send(FAN_OUT_TOPIC, None, partition=each) for each in range(PARTITIONS)))
        await window.shrink_to(0)
        return window.acknowledged

    async def _receive(self) -> int:
        records = tombstones = 0
        async with self._client.consumer(FAN_OUT_TOPIC, start="earliest") as consumer:
            columns = consumer.columns()
            while tombstones < PARTITIONS:
                values = (await _next_columns(columns)).values
                records += len(values)
                tombstones += values[-1] is None
        return records - tombstones


if __name__ == "__main__":
    sys.exit(main())
