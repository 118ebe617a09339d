"""Keeps the last periods of an application's periodic functions in the worker registry.

A changelog cannot have these, because an application may have no store.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Self

import msgspec

from ottla.client import Client, DeliveryTimeout, OttlaError, Producer, TopicNotFound

from ..runtime.schedules import LastPeriod, accept
from .announcer import create_registry
from .entries import SUFFIX

log = logging.getLogger("ottla.streams")

PERIOD = b"period "
"""The key prefix of a record with the LastPeriod of a function, as JSON."""
PAUSE_S = 1.0


async def _open_producer(client: Client, topic: str, opened: AsyncExitStack) -> Producer[bytes, bytes]:
    try:
        await client.cluster.topic(topic)
    except TopicNotFound:
        await create_registry(client, topic)
    producer: Producer[bytes, bytes] = await opened.enter_async_context(client.producer(linger_ms=0, on_error="log"))
    opened.push_async_callback(producer.close, timeout_s=0)  # a stop must not wait for a cluster that is down
    return producer


class RegistryPeriods:
    """The ``Periods`` of an application on a cluster. The order of the registry's records decides between workers.

    Its methods wait while the cluster is unavailable. If the registry refuses this worker, they log that, and continue
    with the periods in memory.
    """

    def __init__(self, client: Client, app: str) -> None:
        self._client = client
        self._topic = app + SUFFIX
        self._known: dict[str, LastPeriod] = {}
        self._offset = 0  # ``_known`` reflects the records before it
        self._lock = asyncio.Lock()
        self._opened = AsyncExitStack()
        self._producer: Producer[bytes, bytes] | None = None
        self._is_refused = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._opened.aclose()

    async def read(self, name: str) -> LastPeriod | None:
        await self._retried(self._catch_up)
        return self._known.get(name)

    async def replace(self, name: str, period: LastPeriod) -> LastPeriod:
        await self._retried(partial(self._propose, name, period))
        return accept(self._known, name, period)

    async def _propose(self, name: str, period: LastPeriod) -> None:
        while True:
            assert self._producer is not None
            sent = await self._producer.send(self._topic, msgspec.json.encode(period), PERIOD + name.encode(), None, 0)
            if sent.offset == self._offset:  # no other record has come between
                self._offset += 1
            else:
                await self._catch_up()
            if (winner := accept(self._known, name, period)) == period:
                return
            period = winner  # compaction keeps the last record

    async def _catch_up(self) -> None:
        async with self._client.consumer(self._topic, partitions=[0], start=self._offset or "earliest") as consumer:
            async for record in consumer.read_to_end():
                if record.key and record.value and record.key.startswith(PERIOD):
                    name = record.key.removeprefix(PERIOD).decode()
                    accept(self._known, name, msgspec.json.decode(record.value, type=LastPeriod))
                self._offset = record.offset + 1

    async def _retried(self, work: Callable[[], Awaitable[None]]) -> None:
        async with self._lock:
            while True:
                try:
                    if self._producer is None:
                        self._producer = await _open_producer(self._client, self._topic, self._opened)
                    await work()
                    self._is_refused = False
                    return
                except OttlaError as error:
                    self._producer, self._offset = None, 0
                    await self._opened.aclose()
                    if not error.retriable and error.code not in (DeliveryTimeout.code, "OTTLA-OFFSET-OUT-OF-RANGE"):
                        if not self._is_refused:
                            text = "Periods are not stored in %s, so a restart may skip or repeat one: %s"
                            log.warning(text, self._topic, error)
                        self._is_refused = True
                        return
                    log.warning("Periodic functions wait for the worker registry %s: %s", self._topic, error)
                await asyncio.sleep(PAUSE_S)
