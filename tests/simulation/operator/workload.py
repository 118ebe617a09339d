"""The operator's load: plain and transactional records, a compacted topic with tombstones, and single replicas.

Each key has one writer, and a deleted key is never written again. So a replica that has missed a tombstone or an abort
marker shows that for ever, and the last acknowledged write of a key is the one that consumers must read.
"""

import asyncio
import contextlib
import itertools
import logging
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from ottla.client.client import Client
from ottla.client.errors import OttlaError, TransactionAborted

from ..world import Violation

log = logging.getLogger(__name__)

EVENTS, TABLE, SINGLE = "events", "table", "single"
PARTITIONS = {EVENTS: 2, TABLE: 1, SINGLE: 6}
DELETE_RETENTION_S = 2.0
SEGMENTS = {"segment.bytes": 4_000, "file.delete.delay.ms": 1_000, "retention.ms": -1}
COMPACTION = {
    "cleanup.policy": "compact",
    "min.cleanable.dirty.ratio": 0,
    "delete.retention.ms": int(DELETE_RETENTION_S * 1000),
    "segment.ms": 1_500,
}
FIRST_ROUNDS, FIRST_BYTES = 8, 1_000
"""The first records fill several segments, so that throttled copying takes seconds."""
TIMEOUT_S = 20.0
PAUSE_S = 1.0

Records = dict[tuple[str, int, int], tuple[bytes, bytes | None]]
"""Keys and values by topic, partition and offset."""


@dataclass
class Write:
    """A record that was sent. A value of None is a tombstone."""

    topic: str
    partition: int
    key: bytes
    value: bytes | None
    outcome: str = "unknown"  # or acknowledged, or aborted
    offset: int | None = None


class Abort(Exception):
    """Ends a transaction without a commit."""


class Workload:
    """Writers that run from ``start`` to ``stop``, except while they are ``paused``."""

    def __init__(self, client: Client, rng: Random) -> None:
        self.topics = [EVENTS, TABLE]
        self._client = client
        self._rng = rng
        self._writes: list[Write] = []
        self._numbers = itertools.count()
        self._live_keys: list[bytes] = []
        self._writers: list[tuple[asyncio.Task[None], asyncio.Lock]] = []
        self._producer = client.producer(linger_ms=0, delivery_timeout_s=TIMEOUT_S, compression="none")

    def counts(self) -> Counter[str]:
        """Return the number of writes by outcome."""
        return Counter(write.outcome for write in self._writes)

    # --- writing -----------------------------------------------------------------------------------------------------

    async def start(self, replication: int) -> None:
        await self._create(EVENTS, replication, SEGMENTS)
        await self._create(TABLE, replication, SEGMENTS | COMPACTION)
        await self._producer.__aenter__()
        for number in range(FIRST_ROUNDS):
            events = [self._new(EVENTS, partition, FIRST_BYTES) for partition in range(PARTITIONS[EVENTS])]
            await asyncio.gather(*map(self._send, [*events, self._change_of_table()]))
            if number % 3 == 0:
                await self._transact(0, aborts=number != 3)
        self._repeat(lambda: asyncio.gather(self._send(self._new(EVENTS)), self._send(self._change_of_table())))
        self._repeat(lambda: self._transact(self._rng.uniform(0, 4), aborts=self._rng.random() < 0.6), pause_s=0.1)

    async def add_single_replicas(self) -> None:
        """Also write to a topic whose partitions have one replica. No disk may be lost from now on."""
        await self._create(SINGLE, 1, SEGMENTS)
        self.topics.append(SINGLE)
        await asyncio.gather(*(self._send(self._new(SINGLE, number)) for number in range(PARTITIONS[SINGLE])))
        self._repeat(lambda: self._send(self._new(SINGLE)))

    @contextlib.asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Let each writer end its write or transaction, and begin no other in the block."""
        async with contextlib.AsyncExitStack() as stack:
            for task, lock in self._writers:
                if task.done():
                    task.result()
                await stack.enter_async_context(lock)
            yield

    async def stop(self) -> None:
        async with self.paused():
            for task, _ in self._writers:
                task.cancel()
        self._writers.clear()

    async def write_to_all_partitions(self) -> None:
        """Check that the same producers still work. Raises Violation."""
        before = len(self._writes)
        places = [(topic, number) for topic in self.topics for number in range(PARTITIONS[topic])]
        await asyncio.gather(*(self._send(self._new(*place)) for place in places))
        await self._transact(0, aborts=False)
        if failed := [write for write in self._writes[before:] if write.outcome != "acknowledged"]:
            raise Violation(f"a whole cluster does not acknowledge {failed[0]}")

    async def _create(self, topic: str, replication: int, config: dict[str, Any]) -> None:
        await self._client.admin.create_topic(
            topic, partitions=PARTITIONS[topic], replication=replication, config=config
        )

    def _repeat(self, step: Callable[[], Awaitable[object]], pause_s: float = PAUSE_S) -> None:
        async def repeat() -> None:
            while True:
                async with lock:
                    await step()
                await asyncio.sleep(self._rng.uniform(0, 2 * pause_s))

        lock = asyncio.Lock()
        self._writers.append((asyncio.create_task(repeat()), lock))

    def _new(self, topic: str, partition: int | None = None, size: int = 0) -> Write:
        name = b"%d" % next(self._numbers)
        chosen = self._rng.randrange(PARTITIONS[topic]) if partition is None else partition
        self._writes.append(Write(topic, chosen, name, name.ljust(size)))
        return self._writes[-1]

    def _change_of_table(self) -> Write:
        """Return a new key, another value of a key, or a tombstone."""
        write, dice = self._new(TABLE), self._rng.random()
        if len(self._live_keys) < 8 or dice < 0.3:
            self._live_keys.append(write.key)
        else:
            write.key = self._rng.choice(self._live_keys)
            if dice < 0.7:
                self._live_keys.remove(write.key)
                write.value = None
        return write

    async def _send(self, write: Write) -> None:
        try:
            await _send_with(self._producer, write)
            write.outcome = "acknowledged"
        except OttlaError as error:
            log.warning("a write failed: %r", error)

    async def _transact(self, open_s: float, *, aborts: bool) -> None:
        writes = [self._new(TABLE), *(self._new(EVENTS, partition) for partition in range(PARTITIONS[EVENTS]))]
        writes[0].key = b"in transactions %d" % self._rng.randrange(40)
        outcome = "aborted" if aborts else "unknown"
        try:
            async with self._client.transaction(
                "operator", timeout_s=TIMEOUT_S, delivery_timeout_s=TIMEOUT_S, linger_ms=0
            ) as transaction:
                await asyncio.gather(*(_send_with(transaction, write) for write in writes))
                await asyncio.sleep(open_s)
                if aborts:
                    raise Abort
            outcome = "acknowledged"
        except Abort:
            pass
        except OttlaError as error:
            log.warning("a transaction failed: %r", error)
            outcome = "aborted" if isinstance(error, TransactionAborted) else outcome
            await asyncio.sleep(PAUSE_S)
        for write in writes:
            write.outcome = outcome

    # --- reading -----------------------------------------------------------------------------------------------------

    async def read_and_check(self, client: Client) -> Records:
        """Read all topics with read_committed, and return the records that compaction must keep. Raises Violation.

        The writers must be paused, and their transactions must have ended.
        """
        records: Records = {}
        for topic in self.topics:
            async with client.consumer(topic) as consumer:
                async for record in consumer.read_to_end():
                    records[topic, record.partition, record.offset] = (record.key, record.value)
        return check(self._writes, records)


async def _send_with(producer: Any, write: Write) -> None:
    sent = await producer.send(write.topic, value=write.value, key=write.key, partition=write.partition)
    write.offset = sent.offset


def check(writes: list[Write], records: Records) -> Records:
    """Compare what a consumer has read with what was written. Return the last record of each key that has a value."""
    by_key: dict[tuple[str, bytes], list[Write]] = defaultdict(list)
    for write in writes:
        by_key[write.topic, write.key].append(write)
    last: dict[tuple[str, bytes], tuple[tuple[str, int, int], Write]] = {}
    seen: set[int] = set()
    for place, (key, value) in sorted(records.items()):
        write = next((each for each in by_key[place[0], key] if each.value == value), None)
        if write is None:
            raise Violation(f"a record that nobody wrote is shown: {key!r} at {place}")
        if write.outcome == "aborted":
            raise Violation(f"an aborted record is shown: {key!r} at {place}")
        if id(write) in seen or write.partition != place[1] or write.offset not in (None, place[2]):
            raise Violation(f"a record is repeated or has moved: {key!r} at {place}, written at {write.offset}")
        seen.add(id(write))
        last[place[0], key] = (place, write)
    for name, history in by_key.items():
        _check_key(history, last[name][1] if name in last else None)
    return {place: (write.key, write.value) for place, write in last.values() if write.value is not None}


def _check_key(history: list[Write], shown: Write | None) -> None:
    """A write with an unknown outcome may have been stored, even after later ones."""
    acknowledged = [write for write in history if write.outcome == "acknowledged"]
    possible = [write.value for write in history if write.outcome == "unknown"]
    if not acknowledged or (shown and shown.value) in (acknowledged[-1].value, *possible):
        return
    newest = acknowledged[-1]
    what = "a deleted record is shown" if newest.value is None else "an acknowledged record is lost"
    raise Violation(f"{what}: {newest.key!r}, written to {newest.topic}-{newest.partition} at {newest.offset}")
