"""Warms a JVM up until its CPU time for each record has stopped falling.

A JVM compiles its code while it works, which can take several minutes on two cores. Until then it needs up to ten
times as much CPU. That cost also stays level for a while when the compilers are merely busy, so they must be idle too.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from os import sysconf
from pathlib import Path
from statistics import median
from typing import NamedTuple

from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from tests.benchmarks.bench_clients import Confluent
from tests.processes.harness import cpu_seconds_of

LIMIT_S = 1800.0
WINDOW_STEPS_MIN, FALL_MAX, COMPILING_MAX = 3, 0.05, 0.1
STEP_RECORDS = 300_000


class Step(NamedTuple):
    cpu_us: float  # for each record
    compiling: float  # the share of the JVM's CPU time that its compilers have used


def is_warm(series: Sequence[Step]) -> bool:
    """Compare the last third of the steps with the third before it, so that a slow decline does not look level."""
    window = max(WINDOW_STEPS_MIN, len(series) // 3)
    if len(series) < 2 * window:
        return False
    before, last = series[-2 * window : -window], series[-window:]
    is_level = median(step.cpu_us for step in last) >= (1 - FALL_MAX) * median(step.cpu_us for step in before)
    return is_level and median(step.compiling for step in last) <= COMPILING_MAX


def compiler_seconds(pid: int) -> float:
    """Return the CPU time of HotSpot's compiler threads."""
    ticks = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            name, _, fields = (thread / "stat").read_text().rpartition(")")
            if "CompilerThre" in name:
                ticks += sum(map(int, fields.split()[11:13]))
    return ticks / sysconf("SC_CLK_TCK")


async def warm_up(
    name: str, pids: Sequence[int], step: Callable[[], Awaitable[float]], limit_s: float = LIMIT_S
) -> bool:
    """Repeat ``step``, which returns its CPU time for each record in µs, and print the series.

    Returns whether the JVMs ``pids`` are warm. After ``limit_s`` it gives up, once it has enough steps to judge.
    """
    began_s, series = time.monotonic(), list[Step]()
    while not is_warm(series):
        if len(series) >= 2 * WINDOW_STEPS_MIN and time.monotonic() - began_s > limit_s:
            print(f"warm-up of {name}: NOT WARM at the time limit, so do not publish its figures", flush=True)
            return False
        total_s, compilers_s = sum(map(cpu_seconds_of, pids)), sum(map(compiler_seconds, pids))
        cpu_us = await step()
        share = (sum(map(compiler_seconds, pids)) - compilers_s) / (sum(map(cpu_seconds_of, pids)) - total_s)
        series.append(Step(cpu_us, share))
        figures = f"{cpu_us:8.2f} µs for each record, {share:4.0%} in the compilers"
        print(f"warm-up of {name}: {time.monotonic() - began_s:4.0f} s {figures}", flush=True)
    return True


async def warm_up_brokers(servers: str, pids: Sequence[int]) -> None:
    """Warm Kafka's brokers up by writes and reads, for a benchmark whose own load is too light to do so."""
    admin, client = AdminClient({"bootstrap.servers": servers, "log_level": 0}), Confluent(servers, 16_000)
    # Small records fill no disk, and the deletion of the topic removes them.
    topic = NewTopic("warm-up", 6, len(pids))
    await asyncio.wrap_future(admin.create_topics([topic])[topic.topic])

    async def step() -> float:
        before_s = sum(map(cpu_seconds_of, pids))
        await client.produce(topic.topic, [(b"x" * 100, None, None)], STEP_RECORDS)
        await client.consume_batches(topic.topic, STEP_RECORDS)
        return (sum(map(cpu_seconds_of, pids)) - before_s) / STEP_RECORDS * 1e6

    await warm_up("Kafka", pids, step)
    await asyncio.wrap_future(admin.delete_topics([topic.topic])[topic.topic])
