"""Two groups work on one topic as a queue. Their workers finish, fail, delay and reject jobs, hang and die.

At the end each job must be done or a dead letter, in each group.
"""

import asyncio
import contextlib
import itertools
from random import Random
from typing import Any, ClassVar

from ottla.client.administration.configs import alter_group_configs
from ottla.client.client import Client, connect
from ottla.client.errors import LockLost, OttlaError, TopicExists
from ottla.client.queue.job import Job
from ottla.client.queue.queue import Queue
from ottla.protocol.jobs import ACK, GIVE_BACK, REJECT, RENEW, RETRY

from ..stage import Stage, rng

TOPIC, PARTITIONS = "jobs", 3
GROUPS = ("thumbnails", "invoices")
LOCK_S, ATTEMPTS = 2.0, 4
SEND_TIMEOUT_S = 10.0
RETRY_S = 0.3
REST_S_MAX = 900.0
"""Clocks jump by minutes, and a delay is off by as much after a change of leaders."""
CONFIGS = {
    "share.record.lock.duration.ms": int(LOCK_S * 1000),
    "share.delivery.count.limit": ATTEMPTS,
    "share.retry.delay.ms": 100,
    "share.retry.delay.max.ms": 1000,
}


class JobsWorkload:
    name = "jobs"
    expected_f = ("job-send", "job-take", "job-settle", "job-rest")
    facts: ClassVar[dict[str, object]] = {}
    kinds = ("held-job",)
    read_s_max = REST_S_MAX
    configs: ClassVar[dict[str, object]] = CONFIGS

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._values = itertools.count()
        self._processes = itertools.count(1)
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping = False
        self._is_calm = False

    async def start(self) -> None:
        await self._stage.spawn(self._prepare())
        self._tasks = [self._stage.spawn(self._send(partition)) for partition in range(PARTITIONS)]
        for group in GROUPS:
            self._tasks += [self._stage.spawn(self._work(group, number)) for number in range(self._stage.clients)]

    async def stop(self) -> None:
        """Send no more jobs, and handle the rest without failures."""
        self._stopping = True
        await asyncio.gather(*self._tasks[:PARTITIONS])
        self._is_calm = True

    async def verify(self) -> None:
        """Wait until nothing is left. Then read the dead letters."""
        until_s = self._stage.now_s() + REST_S_MAX
        while self._stage.now_s() < until_s and not await self._stage.spawn(self._is_done()):
            await asyncio.sleep(0.5)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stage.spawn(self._tell_dead())

    async def _prepare(self) -> None:
        while True:
            with contextlib.suppress(OttlaError):
                async with connect(self._stage.servers) as client:
                    for topic in (TOPIC, f"dlq.{TOPIC}"):
                        with contextlib.suppress(TopicExists):
                            await client.admin.create_topic(topic, partitions=PARTITIONS, replication=3)
                    for group in GROUPS:
                        await alter_group_configs(client.cluster, group, self.configs)
                    return
            await asyncio.sleep(RETRY_S)

    # --- senders -----------------------------------------------------------------------------------------------------

    def key_of(self, value: int) -> bytes | None:
        return None

    async def _send(self, partition: int) -> None:
        dice, process, history = rng(self._stage, f"jobs {partition}"), next(self._processes), self._stage.history
        while not self._stopping:
            with contextlib.suppress(OttlaError):
                async with (
                    connect(self._stage.servers) as client,
                    client.producer(delivery_timeout_s=SEND_TIMEOUT_S, linger_ms=1) as producer,
                ):
                    while not self._stopping:
                        value = next(self._values)
                        op = history.invoke(process, "job-send", value)
                        try:
                            await producer.send(TOPIC, value=b"%d" % value, key=self.key_of(value), partition=partition)
                        except OttlaError as error:
                            history.complete(op, "info", error=f"{error.code}: {error}"[:200])
                            raise
                        history.complete(op, "ok")
                        await asyncio.sleep(dice.uniform(0, 4 * PARTITIONS / self._stage.rate))
            await asyncio.sleep(RETRY_S)

    # --- workers -----------------------------------------------------------------------------------------------------

    async def _work(self, group: str, number: int) -> None:
        dice = rng(self._stage, f"worker {group} {number}")
        while True:
            with contextlib.suppress(OttlaError, TimeoutError):
                async with connect(self._stage.servers) as client:
                    await self._session(client, group, dice)
            await asyncio.sleep(RETRY_S)

    async def _session(self, client: Client, group: str, dice: Random) -> None:
        """Work until the worker dies. The next one is a new process of the history."""
        process = next(self._processes)
        renews = dice.random() < 0.5
        async with client.queue(TOPIC, group=group) as queue:
            if not renews:
                queue._renewing.cancel()  # such a worker renews by hand, or not at all
            while self._is_calm or dice.random() > 0.02:
                await self._handle(process, group, queue, dice)
            if dice.random() < 0.5:
                await client.cluster.close()  # its connections break without a message

    async def _handle(self, process: int, group: str, queue: Queue[Any, Any], dice: Random) -> None:
        history = self._stage.history
        op = history.invoke(process, "job-take", {"group": group})
        try:
            job = await queue.take()
        except BaseException as error:
            history.complete(op, "info", error=f"{type(error).__name__}: {error}"[:200])
            raise
        about = {"group": group, "partition": job.partition, "offset": job.offset, "taking": job.acquisition}
        about |= {"key": job.key.decode()} if job.key else {}
        history.complete(
            op, "ok", {**about, "attempt": job.attempt, "value": int(job.value), "left_s": job.until_s - _now_s(queue)}
        )
        if self._is_calm:
            await self._settle(process, job, ACK, about)
            return
        await asyncio.sleep(dice.choice([0, 0, 0.05, LOCK_S / 2, LOCK_S * 0.9, LOCK_S * 2]))
        how = dice.choice([ACK, ACK, ACK, ACK, RETRY, REJECT, GIVE_BACK, RENEW, None])
        if how is None:
            queue._in_progress.pop(job, None)  # the worker hangs, and its lock is not renewed any more
            queue._suspects.pop(job, None)  # or it would wait for that job, and never take another
            return
        await self._settle(process, job, how, about)
        if how == RENEW:
            await asyncio.sleep(LOCK_S / 2)
            await self._settle(process, job, ACK, about)

    async def _settle(self, process: int, job: Job[Any, Any], how: str, about: dict[str, Any]) -> None:
        op = self._stage.history.invoke(process, "job-settle", {**about, "how": how})
        try:
            await job._acknowledger.settle(job, how, None, how)  # type: ignore[arg-type]
        except LockLost:
            self._stage.history.complete(op, "fail", error="lock lost")
        except BaseException as error:
            self._stage.history.complete(op, "info", error=f"{type(error).__name__}: {error}"[:200])
            raise
        else:
            self._stage.history.complete(op, "ok")

    # --- the end -----------------------------------------------------------------------------------------------------

    async def _is_done(self) -> bool:
        with contextlib.suppress(OttlaError):
            async with connect(self._stage.servers) as client:
                queues = [await client.admin.describe_queue(TOPIC, group) for group in GROUPS]
                return not any(
                    each.error or each.waiting or each.held or each.delayed or each.dying
                    for queue in queues
                    for each in queue.partitions
                )
        return False

    async def _tell_dead(self) -> None:
        process = next(self._processes)
        while True:
            op = self._stage.history.invoke(process, "job-rest", {})
            try:
                async with connect(self._stage.servers) as client, client.consumer(f"dlq.{TOPIC}") as consumer:
                    found = [_letter(record) async for record in consumer.read_to_end()]
            except OttlaError as error:
                self._stage.history.complete(op, "info", error=str(error)[:200])
                await asyncio.sleep(RETRY_S)
                continue
            self._stage.history.complete(op, "ok", {"dead": found})
            return


class OrderedJobsWorkload(JobsWorkload):
    """The queues are ordered. Each partition has a few keys, and some jobs without one."""

    name = "ordered-jobs"
    configs: ClassVar[dict[str, object]] = {**CONFIGS, "share.key.ordering.enable": True}

    def key_of(self, value: int) -> bytes | None:
        return b"key-%d" % (value % 5) if value % 7 else None


def _now_s(queue: Queue[Any, Any]) -> float:
    return queue._cluster.clock.monotonic()


def _letter(record: Any) -> dict[str, Any]:
    headers = {name.removeprefix("__dlq.errors."): value.decode() for name, value in record.headers}
    return {
        "group": headers["group"],
        "partition": int(headers["partition"]),
        "offset": int(headers["offset"]),
        "attempts": int(headers["delivery.count"]),
        "value": int(record.value),
        **({"key": record.key.decode()} if record.key else {}),
    }
