"""Measures what the history costs a node: CPU time, disk, memory, and the time of queries.

    python -m tests.benchmarks.bench_history [--busy 1000 10000]
    python -m tests.benchmarks.bench_history --idle OTHER/bin/ottla

The first form runs the recording of one of three nodes with 10,000 topics and 1,000 groups, without their clients. Each
busy topic has traffic on every node, and each busy group's lag changes, in every step. The node sends its files to two
others and stores theirs; only the sockets are left out. It records `--minutes` in steps of 5 s. Then its tiers are
filled with eight days of frames, which retention treats as usual.

The second form compares the CPU time of two idle clusters of three nodes, side by side. Nothing is asserted.
"""

import argparse
import asyncio
import gc
import random
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from ottla.broker.history import copies
from ottla.broker.history.frames import encode_frame
from ottla.broker.history.recorder import HistoryWriter
from ottla.broker.history.rollup import OwnFiles
from ottla.broker.history.sampler import NodeGauges, ReaderSample, Sampler, Samples
from ottla.broker.history.series import merge_series, read_series, step_for
from ottla.broker.history.store import HistoryStore
from ottla.broker.history.tiers import DAY_S, GROUP, NODE, STEP_S, TIERS, TOPIC, WEEK_S, budget_of
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.metrics.topic_traffic import TopicStats, is_user_topic
from ottla.broker.peers.coordinator_messages import decode_request, encode
from ottla.client.client import connect
from ottla.log.environment.storage import SystemStorage
from ottla.protocol.history import CopyHistoryResponse, ReadSeriesRequest
from tests.benchmarks.bench_cluster import OttlaServers
from tests.benchmarks.bench_idle import cluster_of

TOPICS, GROUPS = 10_000, 1_000
END_S = 1_800_057_600
IDLE_S = 60.0


def in_thread(call: Callable[[], Any]) -> Any:
    return asyncio.to_thread(call)


class Load:
    """Counters that grow at random. The node coordinates all groups, which is the most that it can."""

    def __init__(self, busy: int) -> None:
        self.traffic = {f"topic-{number}": TopicStats() for number in range(TOPICS)}
        self._busy, self._busy_groups = list(self.traffic.values())[:busy], busy * GROUPS // TOPICS
        self.sampler = Sampler(self.traffic, Metrics(), time.process_time, lambda it: is_user_topic(it, self.traffic))

    def step(self) -> list[ReaderSample]:
        for traffic in self._busy:
            size = random.randrange(1, 1 << 20)
            traffic.bytes_in, traffic.bytes_out = traffic.bytes_in + size, traffic.bytes_out + size
            traffic.messages_in += size // 100
        lags = (random.randrange(10_000) * (number < self._busy_groups) for number in range(GROUPS))
        return [ReaderSample(f"group-{number}", "topic-0", lag, lag / 7, lag / 3) for number, lag in enumerate(lags)]


async def record(path: Path, load: Load, minutes: int) -> Samples:
    store = HistoryStore(SystemStorage(), path, 1)
    writer, copies.PAUSE_S = HistoryWriter(1, store, in_thread), 0.0

    async def ask(node: int, request: Any) -> CopyHistoryResponse:
        """Store the pieces as those of ``node``, which has the same load."""
        received = decode_request(encode(1, request))[1].pieces
        pieces = [replace(piece, name=replace(piece.name, origin=node)) for piece in received]
        return CopyHistoryResponse(tuple(await in_thread(lambda: store.append(pieces))))

    async def watch_turns() -> None:
        while True:
            began_s = time.thread_time()
            await asyncio.sleep(0)
            turns_s.append(time.thread_time() - began_s)

    copiers = [copies.Copier(SimpleNamespace(broker_id=node), store, in_thread, ask) for node in (2, 3)]
    gc.freeze()  # as a node does after its start
    used_s, turns_s = 0.0, [0.0]
    for time_s in range(END_S - 60 * minutes, END_S, STEP_S):
        readers = load.step()
        began_s, watching = time.process_time(), asyncio.create_task(watch_turns())
        samples = await load.sampler.take(STEP_S, NodeGauges(0.5, 0, 0), readers)
        await writer.add(time_s, STEP_S, 3, samples)
        watching.cancel()
        await writer.flush()
        for copier in copiers:
            await copier.catch_up({1})
        used_s += time.process_time() - began_s
    print(f"  recording: {100 * used_s / (60 * minutes):.2f} % of a core, longest turn {1000 * max(turns_s):.1f} ms")
    began_s = time.process_time()
    HistoryWriter(1, HistoryStore(SystemStorage(), path, 1), in_thread).recover()
    print(f"  recovery at a start: {time.process_time() - began_s:.2f} s")
    tracemalloc.start()
    writer = HistoryWriter(1, store, in_thread)
    for time_s in range(END_S - 3_600, END_S + 1_800, 595):
        await writer.add(time_s, STEP_S, 3, samples)
        await writer.flush()
    print(f"  memory: {tracemalloc.get_traced_memory()[0] / 1e6:.0f} MB")
    tracemalloc.stop()
    return samples


def fill(path: Path, samples: Samples, busy_groups: int) -> HistoryStore:
    """Write the frames of eight days, or as many of the last ones as fill a tier's budget twice."""
    store, own = HistoryStore(SystemStorage(), path, 1), {origin: OwnFiles(origin) for origin in (1, 2, 3)}
    ranked = b"\x81\xa3lag\x81\xda\x01\x2c" + b"n" * 300 + b"\x01"  # as long as 15 names of 20 characters
    for kind, rows in zip((NODE, TOPIC, GROUP), samples, strict=False):
        packed = [kind.row.pack(key, *values) for key, values in rows.items()]
        for tier in TIERS:
            first = {origin: packed[origin - 1 :: 3] if kind is GROUP else packed for origin in own}
            later = {it: each[: busy_groups // 3] if kind is GROUP else each for it, each in first.items()}
            step_bytes = sum(kind.row.size * len(each) + 30 for each in later.values())
            count = min(8 * DAY_S // tier.step_s, 2 * budget_of(kind.name, tier.step_s) // step_bytes, 12_000)
            for time_s in range(END_S - count * tier.step_s, END_S, tier.step_s):
                for origin, files in own.items():
                    changed = (first if files.begins_file(kind.name, tier.step_s, time_s) else later)[origin]
                    frame = encode_frame(time_s, tier.step_s, 3, ranked * (kind is NODE), changed)
                    files.append(kind.name, tier.step_s, frame)
                    store.append(files.take())
    return store


def report(path: Path, store: HistoryStore) -> None:
    files = list(path.glob("history/*"))
    print(
        f"  a week with copies: {sum(512 * each.stat().st_blocks for each in files) / 1e6:.0f} MB, {len(files)} files"
    )
    for kind, name in (("node", ""), ("topic", "topic-1"), ("group", "group-1")):
        kept = (END_S - max(store.names(kind, it.step_s, n)[0].start_s for n in (1, 2, 3)) for it in TIERS)
        took = []
        for seconds in (900, DAY_S, WEEK_S):
            step_s, began_s = step_for(0, seconds), time.process_time()
            request = ReadSeriesRequest(kind, name, END_S - seconds, step_s, seconds // step_s)
            merged = merge_series(request, END_S, read_series(store, request))
            took.append(f"{1000 * (time.process_time() - began_s):.0f}")
        gaps = sum(value is None for value in merged.series["lag" if kind == "group" else "bytes_in"])
        print(
            f"  {kind}: the tiers keep {', '.join(f'{each / 3_600:.1f}' for each in kept)} h; queries of 15 min, a day "
            f"and a week take {', '.join(took)} ms; the week has {gaps + sum(merged.partial)} gaps"
        )


async def compare_idle(other: Path, directory: Path) -> None:
    this = Path(sys.executable).with_name("ottla")
    async with cluster_of(this, directory, 3) as first, cluster_of(other, directory, 3) as second:
        for cluster in (first, second):
            async with connect(cluster.servers) as client:
                await client.admin.create_topic("idle", partitions=6, replication=3)
        await asyncio.sleep(10)
        servers = [OttlaServers(cluster) for cluster in (first, second)]
        before = [each.cpu_seconds() for each in servers]
        await asyncio.sleep(IDLE_S)
        for name, each, cpu_s in zip(("this", "other"), servers, before, strict=True):
            print(f"{name}: {100 * (each.cpu_seconds() - cpu_s) / IDLE_S:.2f} % of a core for three nodes")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--busy", type=int, nargs="+", default=[1_000, TOPICS])
    parser.add_argument("--minutes", type=int, default=10)
    parser.add_argument("--idle", type=Path)
    options = parser.parse_args()
    if options.idle:
        with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
            asyncio.run(compare_idle(options.idle, Path(directory)))
        return
    for busy in options.busy:
        print(f"{busy:,} busy topics and {busy * GROUPS // TOPICS:,} busy groups")
        with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
            samples = asyncio.run(record(Path(directory), Load(busy), options.minutes))
        with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
            report(Path(directory), fill(Path(directory), samples, busy * GROUPS // TOPICS))


if __name__ == "__main__":
    main()
