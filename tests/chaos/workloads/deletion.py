"""Records and topics are deleted, and records expire, while nodes start more often than segments end.

Only partition 0 gets DeleteRecords requests, so that partition 1 depends on retention. Topics are created and deleted
all the time. At the end no node may have files of them.
"""

import asyncio
import contextlib
import itertools
from typing import ClassVar

from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError, TopicExists
from ottla.client.producer import Producer

from ..checkers.deletion import LATE_S, RETENTION_S, SEGMENT_S
from ..stage import Stage, rng

TOPIC = "shrinking"
TRIMMED, PARTITIONS = 0, 2
SEND_TIMEOUT_S = 10.0
RETRY_S = 0.3
CLOSE_S = 5.0
DELETE_DELAY_MS = 1000
LAST_RECORDS = 20
"""They arrive while every earlier record expires."""


class DeletionWorkload:
    name = "deletion"
    expected_f = ("add", "trim", "survey")
    facts: ClassVar[dict[str, object]] = {}
    settings: ClassVar[dict[str, int]] = {"log_cleaner_backoff_ms": 500, "log_retention_check_interval_ms": 1000}
    counts_days = True
    leaves_no_files = True  # of deleted topics
    not_kinds = ("clock",)  # retention follows the clocks

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._numbers = itertools.count()
        self._processes = itertools.count(1)
        self._stopping = False
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        self._tasks = [self._stage.spawn(self._run()) for _ in range(self._stage.clients)]

    async def stop(self) -> None:
        self._stopping = True
        await asyncio.gather(*self._tasks)

    async def verify(self) -> None:
        await self._stage.spawn(self._verify())

    async def _verify(self) -> None:
        process = next(self._processes)
        async with connect(self._stage.servers) as client, client.producer(linger_ms=0) as producer:
            await self._last_surveys(client, process)
            for name in (topic.name for topic in await client.admin.list_topics(current=True)):
                if name.startswith("brief-"):
                    await client.admin.delete_topic(name)
            for _ in range(LAST_RECORDS):
                for partition in range(PARTITIONS):
                    await self._add(producer, process, partition)
                await asyncio.sleep((RETENTION_S + SEGMENT_S + LATE_S) / LAST_RECORDS)
            await self._last_surveys(client, process)

    async def _last_surveys(self, client: Client, process: int) -> None:
        for partition in range(PARTITIONS):
            await self._survey(client, process, partition, final=True)

    async def _run(self) -> None:
        process = next(self._processes)
        dice = rng(self._stage, f"deletion {process}")
        pause_s = self._stage.clients / self._stage.rate
        while not self._stopping:
            client = connect(self._stage.servers)
            try:
                await client.__aenter__()
                await _prepare(client)
                async with client.producer(delivery_timeout_s=SEND_TIMEOUT_S, linger_ms=0) as producer:
                    last = 0
                    while not self._stopping:
                        last = await self._act(client, producer, process, dice.random(), last)
                        await asyncio.sleep(dice.uniform(0, 2 * pause_s))
            except OttlaError:
                await asyncio.sleep(RETRY_S)
            finally:
                with contextlib.suppress(OttlaError, TimeoutError):
                    async with asyncio.timeout(CLOSE_S):
                        await client.close()

    async def _act(self, client: Client, producer: Producer, process: int, dice: float, last: int) -> int:
        """``last``: the offset of the newest record that this client knows."""
        partition = int(dice * 1000) % PARTITIONS
        if dice < 0.08:
            await self._survey(client, process, partition)
        elif dice < 0.2:
            await self._trim(client, process, max(0, last - int(dice * 1000) % 5))
        elif dice < 0.26:
            name = f"brief-{next(self._numbers)}"
            await client.admin.create_topic(name, partitions=1, replication=3)
            await producer.send(name, value=b"x", partition=0)
            await client.admin.delete_topic(name)
        else:
            offset = await self._add(producer, process, partition)
            return offset if partition == TRIMMED else last
        return last

    async def _add(self, producer: Producer, process: int, partition: int) -> int:
        op = self._stage.history.invoke(process, "add", {"partition": partition})
        try:
            sent = await producer.send(TOPIC, value=b"%d" % next(self._numbers), partition=partition)
        except OttlaError as error:
            self._stage.history.complete(op, "info", op.value, error=f"{error.code}: {error}"[:200])
            raise
        self._stage.history.complete(op, "ok", {"partition": partition, "offset": sent.offset})
        assert sent.offset is not None
        return sent.offset

    async def _trim(self, client: Client, process: int, below: int) -> None:
        op = self._stage.history.invoke(process, "trim", {"partition": TRIMMED, "below": below})
        try:
            await client.admin.delete_records(TOPIC, {TRIMMED: below})
        except OttlaError as error:
            self._stage.history.complete(op, "info", op.value, error=f"{error.code}: {error}"[:200])
            raise
        self._stage.history.complete(op, "ok", op.value)

    async def _survey(self, client: Client, process: int, partition: int, *, final: bool = False) -> None:
        op = self._stage.history.invoke(process, "survey", {"partition": partition, "final": final})
        try:
            async with client.consumer(
                TOPIC, partitions=[partition], auto_offset_reset="earliest", request_timeout_s=SEND_TIMEOUT_S
            ) as consumer:
                offsets = [record.offset async for record in consumer.read_to_end()]
                start = (await consumer.beginning_offsets())[partition]
        except OttlaError as error:
            self._stage.history.complete(op, "fail", op.value, error=f"{error.code}: {error}"[:200])
            raise
        self._stage.history.complete(op, "ok", {"partition": partition, "offsets": offsets, "start": start})


async def _prepare(client: Client) -> None:
    config = {"retention.ms": int(RETENTION_S * 1000), "segment.ms": int(SEGMENT_S * 1000)}
    with contextlib.suppress(TopicExists):
        await client.admin.alter_broker_config(None, {"log.segment.delete.delay.ms": DELETE_DELAY_MS})
        await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication=3, config=config)
