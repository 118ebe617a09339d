"""Load in the shapes that services have, against Ottla and, in turns, another installation and Apache Kafka.

    python -m tests.benchmarks.bench_shapes [--shapes quiet,wide] [--rounds 3] [--seconds 8]
        [--beside OTTLA] [--beside-set NAME=VALUE] [--jars DIR] [--other-flush] [--sync-ms 3] [--results FILE]
        [--profile FILE]

| shape           | load, with franz-go unless another client is named        | latency                |
|-----------------|-----------------------------------------------------------|------------------------|
| bulk-1000       | confluent-kafka writes records of 1,000 B, and reads them |                        |
| bulk-100        | the same with 100 B                                       |                        |
| quiet           | 100 records/s in 2,000 partitions, 5 consumers            | producer to consumer   |
| quiet-6         | the same in 6 partitions                                  |                        |
| quiet-java      | quiet, consumed with the Java client                      |                        |
| quiet-confluent | quiet, consumed with confluent-kafka                      |                        |
| quiet-sdk       | quiet, consumed with Ottla's SDK; not for Apache Kafka    |                        |
| wide            | 20,000 keyed records/s in 300 partitions, 1 consumer      | producer to consumer   |
| wide-6          | the same in 6 partitions                                  |                        |
| fanout          | 500 records/s, each to 50 consumers                       | producer to consumer   |
| requests        | 200 producers that each wait for the acknowledgement      | to the acknowledgement |
| single          | 1 producer that waits for each acknowledgement            | to the acknowledgement |
| spread          | 2,000 keyed records/s in 100 partitions                   | to the acknowledgement |
| spread-1        | the same in 1 partition                                   |                        |
| commits         | 30 groups that each commit an offset and wait             | to the response        |
| replay          | 500 records/s: alone, and while 4 consumers read history  | to the acknowledgement |
|                 | from the page cache and from the disk                     |                        |
| offsets         | a new coordinator loads ``--offsets`` records; only Ottla | election to response   |

Each cluster has three nodes, and each topic three replicas. Clusters that wait for their turn are paused with SIGSTOP;
their session timeouts are raised for that. A figure is the median of the rounds, with the lowest and the highest. A
ratio is the median of the rounds' ratios. CPU is that of all nodes, for each delivered record or completed request.
The "limit" of a bulk shape is the rate with librdkafka's mock cluster, and that of the disk. Nothing is asserted.

It needs Go. ``--jars`` names Apache Kafka's (``python -m tests.compatibility`` fetches them), which repeats each shape
until it is warm (warm_up.py). quiet-java needs them, too, or ``--client-jars``. ``--beside`` names the `ottla` program
of another installation. ``--beside-set`` gives that cluster a setting, or else a second cluster of this installation.
``--other-flush`` also measures Ottla with ``flush=os``, and Kafka with ``flush.messages=1``, in four shapes.
``--sync-ms`` delays all syncs, and counts them.
``--results`` adds each shape to a file for kafka_tables. ``--profile`` samples one node of this installation with
py-spy, prints the functions with the most samples, and writes the collapsed stacks that flame graph tools read.
"""

import argparse
import asyncio
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import count, islice
from pathlib import Path

from confluent_kafka import KafkaException

from ottla.broker.coordinator.runtime import partition_of
from tests.benchmarks.shapes.bulk import Bulk
from tests.benchmarks.shapes.targets import (
    OFFSETS_TOPIC,
    TIMEOUT_S,
    Sample,
    Samples,
    Target,
    median_ratio,
    start_targets,
)
from tests.benchmarks.warm_up import LIMIT_S, warm_up
from tests.compatibility.registry import HERE as CLIENTS
from tests.processes.harness import cpu_seconds_of

PROGRAMS = Path(__file__).parent / "shapes"
BULK = {"bulk-1000": 1000, "bulk-100": 100}
PARTITIONS = {
    "quiet": 2000,
    "quiet-6": 6,
    "quiet-java": 2000,
    "quiet-confluent": 2000,
    "quiet-sdk": 2000,
    "wide": 300,
    "wide-6": 6,
    "fanout": 6,
    "requests": 12,
    "single": 1,
    "spread": 100,
    "spread-1": 1,
    "commits": 1,
    "replay": 6,
    "offsets": 50,  # offsetsPerCommit in load.go
}
ONLY_OTTLA = ("quiet-sdk", "offsets")  # with these settings, a stopped broker of Kafka does not start again
WITH_OTHER_FLUSH = ("bulk-1000", "requests", "commits", "single")
READERS = 4
OFFSETS_PARTITIONS, GROUPS = 6, 20


@asynccontextmanager
async def running(*command: object) -> AsyncIterator[asyncio.subprocess.Process]:
    process = await asyncio.create_subprocess_exec(*map(str, command), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def complete(*command: object) -> None:
    async with running(*command) as process:
        if await process.wait():
            raise RuntimeError(f"{command} failed")


class Benchmark:
    """Runs the shapes."""

    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options = options
        self.directory = directory
        self.load = directory / "load"
        self.stacks: Counter[str] = Counter()
        self.warm_up_left_s: float = options.warm_limit
        # The module of the compatibility tests pins the versions.
        subprocess.run(("go", "build", "-o", self.load, PROGRAMS / "load.go"), cwd=CLIENTS / "go", check=True)

    async def compare(self, shape: str, targets: list[Target], *, last: bool) -> None:
        targets = [target for target in targets if not (target.is_kafka and shape in ONLY_OTTLA)]
        targets = [target for target in targets if not target.suffix or shape in WITH_OTHER_FLUSH]
        targets = [target for target in targets if (target.name, shape) != ("ottla-os", "commits")]  # they always sync
        history = history_topics() if shape == "replay" else ()
        samples: dict[str, Samples] = defaultdict(lambda: defaultdict(list))
        is_warm = True
        for target in targets:
            with target.resumed():
                await (
                    target.settle()
                    if shape in BULK
                    else target.create([shape + target.suffix, *history], PARTITIONS[shape])
                )
                await self.prepare(shape, target)
                if target.is_kafka:
                    is_warm &= await self.warm_up(shape, target)
        for number in range(self.options.bulk_rounds if shape in BULK else self.options.rounds):
            for target in reversed(targets) if number % 2 else targets:
                with target.resumed():
                    await target.settle()
                    for case, sample in (await self.turn(shape, target, self.options.seconds)).items():
                        samples[case][target.name].append(sample)
        for name, sample in (await self.bulk(shape).limits(self.directory)).items() if shape in BULK else ():
            samples[f"{shape}: limit"][name].append(sample)
        for case, by_target in samples.items():
            report(case, by_target)
        if self.options.results:
            store(self.options.results, shape, {"is_warm": is_warm, "cases": samples})
        for target in targets if shape not in BULK and not last else ():
            with target.resumed():
                await target.delete([shape + target.suffix, *history])

    async def warm_up(self, shape: str, kafka: Target) -> bool:
        async def step() -> float:
            return sum(sample["CPU us"] for sample in (await self.turn(shape, kafka, self.options.seconds)).values())

        began_s = time.monotonic()
        is_warm = await warm_up(f"{kafka.name} for {shape}", kafka.pids, step, self.warm_up_left_s)
        self.warm_up_left_s -= time.monotonic() - began_s
        return is_warm

    def bulk(self, shape: str) -> Bulk:
        return Bulk(BULK[shape], self.options.bulk_megabytes, self.options.compression)

    async def prepare(self, shape: str, target: Target) -> None:
        if shape == "replay":
            for topic in history_topics():
                await complete(self.load, "fill-history", target.bootstrap, topic, self.options.megabytes)
            await asyncio.to_thread(os.sync)
        elif shape == "offsets":
            await complete(self.load, "fill-offsets", target.bootstrap, shape, self.last_offset, *groups())

    @property
    def last_offset(self) -> int:
        return max(1, self.options.offsets // GROUPS // PARTITIONS["offsets"])

    async def turn(self, shape: str, target: Target, seconds: float) -> dict[str, Sample]:
        """Return a sample of each case of the shape."""
        wait = partial(asyncio.sleep, seconds)
        if shape in BULK:
            async with self.profiled(target):
                return {f"{shape}: {case}": sample for case, sample in (await self.bulk(shape).turn(target)).items()}
        if shape == "offsets":
            return {shape: await self.failover(target)}
        if shape == "replay":
            return await self.replay(target, wait)
        kind, _, variant = shape.partition("-")
        topic = shape + target.suffix
        if variant in ("", "1", "6"):
            return {shape: await self.measure(target, wait, self.load, kind, target.bootstrap, topic)}
        if variant == "java":
            jars = self.options.client_jars or self.options.jars
            command = ("java", "-cp", f"{jars}/*", PROGRAMS / "QuietConsumers.java", target.bootstrap)
        else:
            servers = ",".join(target.cluster.servers) if variant == "sdk" else target.bootstrap
            command = (sys.executable, "-m", "tests.benchmarks.shapes.quiet_consumers", variant, servers)
        async with running(self.load, "quiet-producer", target.bootstrap, topic):
            return {shape: await self.measure(target, wait, *command, topic)}

    async def measure(self, target: Target, during: Callable[[], Awaitable[object]], *command: object) -> Sample:
        """Run a load program, and measure from the end of its warm-up until ``during`` returns."""
        async with running(*command) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            if await process.stdout.readline() != b"measuring\n":
                raise RuntimeError(f"{command} failed")
            started_s, cpu_s, syncs = time.monotonic(), target.cpu_seconds(), target.syncs()
            async with self.profiled(target):
                await during()
                process.stdin.close()
                seconds, cpu_s = time.monotonic() - started_s, target.cpu_seconds() - cpu_s
                syncs = target.syncs() - syncs
            result = json.loads(await process.stdout.read())
            await process.wait()
        latencies = sorted(result["latencies"])
        if not latencies:
            raise RuntimeError(f"{command} completed no operation; {result['failures']} failed")
        return {
            "rate /s": len(latencies) / seconds,
            "p50 ms": latencies[(len(latencies) - 1) // 2],
            "p99 ms": latencies[int((len(latencies) - 1) * 0.99)],
            "CPU us": cpu_s / len(latencies) * 1e6,
            "syncs /s": syncs / seconds,
            "failures": result["failures"],
        }

    async def replay(self, target: Target, wait: Callable[[], Awaitable[object]]) -> dict[str, Sample]:
        """Measure a steady producer: alone, and for as long as the consumers need for the history."""
        steady = (self.load, "steady", target.bootstrap, "replay")
        rates = []

        async def read() -> None:
            started_s, megabytes = time.monotonic(), self.options.megabytes
            reader = partial(complete, self.load, "replay-history", target.bootstrap)
            await asyncio.gather(*(reader(topic, megabytes) for topic in history_topics()))
            rates.append(READERS * megabytes / (time.monotonic() - started_s))

        alone = await self.measure(target, wait, *steady)
        await asyncio.to_thread(target.evict, history_topics())
        disk = await self.measure(target, read, *steady)
        cached = await self.measure(target, read, *steady)
        disk["read MB/s"], cached["read MB/s"] = rates
        return {"replay: alone": alone, "replay: cache": cached, "replay: disk": disk}

    async def failover(self, target: Target) -> Sample:
        """Stop the groups' coordinator, and measure from the election of the next until it responds."""
        admin = target.admin()

        async def coordinator() -> int:
            while True:
                with contextlib.suppress(KafkaException):  # the request went to the node that stops
                    metadata = await asyncio.to_thread(admin.list_topics, OFFSETS_TOPIC, timeout=0.2)
                    return metadata.topics[OFFSETS_TOPIC].partitions[0].leader

        respond = partial(
            complete, self.load, "await-offset", target.bootstrap, "offsets", self.last_offset, groups()[0]
        )
        await respond()
        old = target.cluster.node(await coordinator())
        stopping = asyncio.create_task(old.stop())
        while (leader := await coordinator()) in (old.number, -1):
            await asyncio.sleep(0.01)
        pid = target.cluster.node(leader)._process.pid
        started_s, cpu_s = time.monotonic(), cpu_seconds_of(pid)
        async with self.profiled(target, pid):
            await respond()
            sample = {"load s": time.monotonic() - started_s, "CPU s": cpu_seconds_of(pid) - cpu_s}
        await stopping
        await old.start()
        await old.until_ready()
        return sample

    @asynccontextmanager
    async def profiled(self, target: Target, pid: int | None = None) -> AsyncIterator[None]:
        if not self.options.profile or target.name != "ottla":
            yield
            return
        output = self.directory / "stacks"
        sampling = ("--nonblocking", "--function", "--format", "raw", "--rate", 250)
        async with running("py-spy", "record", *sampling, "--output", output, "--pid", pid or target.pids[0]) as spy:
            yield
            spy.send_signal(signal.SIGINT)
            await spy.communicate()
        for line in output.read_text().splitlines():
            stack, _, samples = line.rpartition(" ")
            self.stacks[stack] += int(samples)


def history_topics() -> list[str]:
    return [f"history{number}" for number in range(READERS)]


def groups() -> list[str]:
    """Return group ids that belong to partition 0 of the offsets topic."""
    names = (f"group-{number}" for number in count())
    return list(islice((name for name in names if partition_of(name, OFFSETS_PARTITIONS) == 0), GROUPS))


def store(path: Path, shape: str, result: object) -> None:
    """Keep the file's other shapes, so that one shape can be measured again."""
    path.write_text(json.dumps((json.loads(path.read_text()) if path.exists() else {}) | {shape: result}))


def report(case: str, samples: Samples) -> None:
    def text(value: float) -> str:
        return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"

    for figure in next(iter(samples.values()))[0]:
        values = {name: [sample[figure] for sample in rounds] for name, rounds in samples.items()}
        if figure in ("syncs /s", "failures") and not any(map(any, values.values())):
            continue
        line = f"{case:18} {figure:9}"
        for name, each in values.items():
            spread = f"({text(min(each))}-{text(max(each))})"
            line += f"  {name} {text(statistics.median(each)):>7} {spread:15}"
        for name, each in values.items():
            if name != "ottla" and "ottla" in values and all(each):
                line += f"  {median_ratio(samples, name, figure):.2f} x {name}"
        print(line.rstrip(), flush=True)


def report_profile(stacks: Counter[str], path: Path) -> None:
    path.write_text("".join(f"{stack} {samples}\n" for stack, samples in stacks.items()))
    own: Counter[str] = Counter()
    cumulative: Counter[str] = Counter()
    for stack, samples in stacks.items():
        frames = stack.split(";")
        own[frames[-1]] += samples
        cumulative.update(dict.fromkeys(frames, samples))
    for title, counter in (("own", own), ("cumulative", cumulative)):
        print(f"{title} share of {stacks.total()} samples")
        for function, samples in counter.most_common(30):
            print(f"{samples / stacks.total():7.1%}  {function}")


async def run(options: argparse.Namespace, shapes: list[str]) -> None:
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)  # leave no paused nodes behind
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ottla-bench-")))
        benchmark = Benchmark(options, directory)
        targets = await start_targets(options, directory, stack)
        for shape in shapes:
            await benchmark.compare(shape, targets, last=shape == shapes[-1])
    if options.profile:
        report_profile(benchmark.stacks, Path(options.profile))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shapes", default="", help="separated by commas; by default all that can run")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=8)
    parser.add_argument("--bulk-rounds", type=int, default=5)
    parser.add_argument("--bulk-megabytes", type=int, default=500, help="of a turn, up to a million records")
    parser.add_argument("--compression", default="none", help="of the bulk shapes")
    parser.add_argument("--warm-limit", type=float, default=LIMIT_S, help="seconds for all warm-ups together")
    parser.add_argument("--results", type=Path, metavar="FILE")
    parser.add_argument("--megabytes", type=int, default=400, help="of history for each consumer of replay")
    parser.add_argument("--offsets", type=int, default=1_000_000, help="records that the coordinator loads")
    parser.add_argument("--jars", default="")
    parser.add_argument("--other-flush", action="store_true")
    parser.add_argument("--sync-ms", type=float, default=0)
    parser.add_argument("--client-jars", default="", help="for quiet-java without a cluster of Apache Kafka")
    parser.add_argument("--beside", default="")
    parser.add_argument("--beside-set", default="")
    parser.add_argument("--profile", default="", metavar="FILE")
    options = parser.parse_args()
    has_jars = options.jars or options.client_jars
    possible = [shape for shape in BULK | PARTITIONS if shape != "quiet-java" or has_jars]
    shapes = list(dict.fromkeys(options.shapes.split(","))) if options.shapes else possible
    if unknown := [shape for shape in shapes if shape not in possible]:
        parser.error(f"cannot run {', '.join(unknown)}; with these options, the shapes are {', '.join(possible)}")
    asyncio.run(run(options, shapes))


if __name__ == "__main__":
    main()
