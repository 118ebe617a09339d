"""Reads by key and conditional appends, in three topics with ``key.index``.

The keys of one topic are registers under compaction, and those of another lose their records to retention and
DeleteRecords. In the third, eight writers withdraw from ten accounts: load the history, decide, append, retry.
One client only reads. Another asks the nodes in a random order, since the SDK soon avoids a leader that was replaced.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Iterable
from random import Random
from typing import Any, ClassVar

from ottla.client import NEW, Conflict
from ottla.client.client import Client, connect
from ottla.client.errors import ConfigError, DeliveryTimeout, OttlaError, TopicExists
from ottla.client.producer import Producer
from ottla.protocol.key_hash import key_partition
from ottla.protocol.keys import KeyLookup, KeyRecord, KeysResponse, ReadKeysRequest

from ..checkers.keys import COMPACTED, EXPIRING, LEDGER, amount_of
from ..history import Op
from ..stage import Stage, rng

KEYS = {COMPACTED: 6, EXPIRING: 6, LEDGER: 10}
WRITERS = 8
DEPOSIT = 50
TIMEOUT_S = 8.0
RETRY_S = 0.3
ANSWER_S = 0.3
SMALL = {"key.index": True, "segment.bytes": 600, "file.delete.delay.ms": 1000, "index.interval.bytes": 200}
TOPICS: dict[str, tuple[int, dict[str, object]]] = {
    COMPACTED: (2, {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "delete.retention.ms": 2000}),
    EXPIRING: (1, {"retention.bytes": 1500}),
    LEDGER: (2, {"segment.bytes": 2000}),
}
"""The partitions and configs of each."""

Condition = int | str | None
"""An offset, "new", or None for a plain send."""


class KeysWorkload:
    name = "keys"
    expected_f = ("key-get", "key-history", "key-write", "key-scan")
    facts: ClassVar[dict[str, object]] = {}
    settings: ClassVar[dict[str, int]] = {"log_cleaner_backoff_ms": 1000, "log_retention_check_interval_ms": 1000}
    kinds = ("replaced-leader", "client-cut", "held-request@append_if")
    check_every_s = 0.25

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._numbers = itertools.count()
        self._processes = itertools.count(1)
        self._stopping = False
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        await self._stage.spawn(self._prepare())
        count = self._stage.clients
        roles = [[_Caller.change, *[_Caller.withdraw] * len(range(each, WRITERS, count))] for each in range(count)]
        roles += [[_Caller.look], [_Caller.ask_any_node] * 2]
        self._tasks = [self._stage.spawn(self._share_client(each)) for each in roles]

    async def stop(self) -> None:
        self._stopping = True
        await asyncio.gather(*self._tasks)

    async def verify(self) -> None:
        await self._stage.spawn(self._verify())

    async def _verify(self) -> None:
        async with connect(self._stage.servers) as client:
            caller = self._caller(client)
            for topic, count in KEYS.items():
                await caller.scan(topic)
                for key in range(count):
                    await caller.get(topic, f"k{key}")

    async def _prepare(self) -> None:
        async with connect(self._stage.servers) as client:
            for topic, (partitions, config) in TOPICS.items():
                with contextlib.suppress(TopicExists):
                    await client.admin.create_topic(topic, partitions=partitions, replication=3, config=SMALL | config)

    def _caller(self, client: Client) -> "_Caller":
        return _Caller(self._stage, client, next(self._processes), self._numbers)

    async def _share_client(self, roles: list["Role"]) -> None:
        """Concurrent calls of one client share requests and producer ids."""
        while not self._stopping:
            with contextlib.suppress(OttlaError):
                async with connect(self._stage.servers) as client:
                    await asyncio.gather(*(self._play(client, role) for role in roles))
            await asyncio.sleep(RETRY_S)

    async def _play(self, client: Client, role: "Role") -> None:
        caller = self._caller(client)
        while not self._stopping:
            with contextlib.suppress(OttlaError):
                async with client.producer(delivery_timeout_s=TIMEOUT_S, linger_ms=0) as producer:
                    while not self._stopping:
                        await role(caller, producer)
            await asyncio.sleep(RETRY_S)


class _Caller:
    """One process of the history. Its calls raise OttlaError once they have recorded it."""

    def __init__(self, stage: Stage, client: Client, process: int, numbers: "itertools.count[int]") -> None:
        self._history = stage.history
        self._client = client
        self._process = process
        self._numbers = numbers
        self._dice: Random = rng(stage, f"keys {process}")
        self._pause_s = stage.clients / stage.rate
        self._known: dict[tuple[str, str], Condition] = {}  # the condition that it has last seen to hold

    # --- roles -------------------------------------------------------------------------------------------------------

    async def change(self, producer: Producer) -> None:
        """Do one thing with a register. Conditions rest on whatever this process has seen last, so many fail."""
        topic, dice = self._dice.choice((COMPACTED, COMPACTED, EXPIRING)), self._dice.random()
        key = self._some_key(topic)
        if dice < 0.01:
            await self._trim()
        elif dice < 0.15:
            await (self.get if dice < 0.1 else self.load)(topic, key)
        elif dice < 0.3:
            await self.write(producer, topic, key, [self._some_value()], None)
        else:
            values = [self._some_value() for _ in range(self._dice.choice((1, 1, 1, 2, 3)))]
            if not await self.write(producer, topic, key, values, self._known.get((topic, key), "new")):
                values = [self._some_value() for _ in values]
                await self.write(producer, topic, key, values, self._known[topic, key])
        await self._pause(1)

    async def withdraw(self, producer: Producer) -> None:
        """Withdraw from an account if its balance allows it. Otherwise deposit now and then."""
        key, amounts = self._some_key(LEDGER), [-self._dice.randint(5, 30) for _ in range(self._dice.choice((1, 1, 2)))]
        for _ in range(3):
            balance = sum(amount_of(value) for _, value in await self.load(LEDGER, key))
            await self._pause(0.5)
            if balance + sum(amounts) < 0:
                if self._dice.random() < 0.5:
                    break
                amounts = [DEPOSIT]
            values: list[str | None] = [f"{next(self._numbers)}:{amount}" for amount in amounts]
            if await self.write(producer, LEDGER, key, values, self._known[LEDGER, key]):
                break
        await self._pause(3)

    async def look(self, producer: Producer) -> None:
        """Only read."""
        topic = self._dice.choice(list(KEYS))
        await self.get(topic, self._some_key(topic))
        await self._pause(1)

    async def ask_any_node(self, producer: Producer) -> None:
        """Read from the first node that answers as the leader."""
        topic = self._dice.choice(list(KEYS))
        key = self._some_key(topic)
        op = self._history.invoke(self._process, "key-get", {"topic": topic, "key": key})
        found = await self._outcome(op, self._first_answer(topic, key.encode()))
        self._has_read(op, [record for record in found if record.value is not None])
        await self._pause(1)

    async def _first_answer(self, name: str, key: bytes) -> tuple[KeyRecord, ...]:
        cluster = self._client.cluster
        topic = cluster.known_topic(name) or await cluster.topic(name)
        assert topic.topic_id is not None
        number = key_partition(key, len(topic.partitions))
        request, replicas = (
            ReadKeysRequest(topic.topic_id, (KeyLookup(number, key),)),
            topic.partitions[number].replicas,
        )
        for broker in self._dice.sample(replicas, len(replicas)):
            with contextlib.suppress(OttlaError, TimeoutError):
                async with asyncio.timeout(ANSWER_S):
                    connection = await cluster.connection(broker, "main")
                    response = (await connection.request(request, timeout_s=TIMEOUT_S)).message
                if isinstance(response, KeysResponse) and not response.results[0].error:
                    return response.results[0].records
        await cluster.refresh((name,))
        raise OttlaError("no node has answered as the leader.")

    def _some_key(self, topic: str) -> str:
        """Some keys are contended, and others are written so rarely that their records grow old."""
        return f"k{int(self._dice.random() ** 2.5 * KEYS[topic])}"

    def _some_value(self) -> str | None:
        return None if self._dice.random() < 0.2 else str(next(self._numbers))

    async def _pause(self, share: float) -> None:
        await asyncio.sleep(self._dice.uniform(0, 2 * share * self._pause_s))

    # --- operations --------------------------------------------------------------------------------------------------

    async def get(self, topic: str, key: str) -> None:
        op = self._history.invoke(self._process, "key-get", {"topic": topic, "key": key})
        found = await self._outcome(op, self._client.get(topic, key, timeout_s=TIMEOUT_S))
        self._has_read(op, [] if found is None else [found])

    async def load(self, topic: str, key: str) -> list[list[Any]]:
        op = self._history.invoke(self._process, "key-history", {"topic": topic, "key": key})
        return self._has_read(op, await self._outcome(op, self._client.history(topic, key, timeout_s=TIMEOUT_S)))

    def _has_read(self, op: Op, found: Iterable[Any]) -> list[list[Any]]:
        records = _plain(found)
        self._history.complete(op, "ok", {**op.value, "records": records})
        self._known[op.value["topic"], op.value["key"]] = records[-1][0] if records else "new"
        return records

    async def write(self, producer: Producer, topic: str, key: str, values: list[str | None], after: Condition) -> bool:
        """Return whether the records were stored."""
        content = {"topic": topic, "key": key, "values": values, "after": after}
        op = self._history.invoke(self._process, "key-write", content)
        encoded = [each and each.encode() for each in values]
        condition: dict[str, Any] = {} if after is None else {"after": NEW if after == "new" else after}
        try:
            if len(values) == 1:
                stored = [await producer.send(topic, encoded[0], key=key.encode(), **condition)]
            else:
                stored = await producer.send_all(topic, encoded, key.encode(), **condition)
        except Conflict as conflict:
            self._history.complete(op, "ok", {**content, "conflict": True, "offset": conflict.offset})
            self._known[topic, key] = "new" if conflict.offset is None else conflict.offset
            return False
        except ConfigError as error:  # it would count as a write with an unknown outcome
            raise AssertionError(f"the SDK refuses the call: {error}") from error
        except OttlaError as error:
            is_unknown = after is None or isinstance(error, DeliveryTimeout)
            self._history.complete(op, "info" if is_unknown else "fail", error=_text_of(error))
            raise
        self._history.complete(op, "ok", {**content, "conflict": False, "offset": stored[-1].offset})
        self._known[topic, key] = "new" if values[-1] is None and self._dice.random() < 0.7 else stored[-1].offset
        return True

    async def _trim(self) -> None:
        offsets = [each for (topic, _), each in self._known.items() if topic == EXPIRING and isinstance(each, int)]
        below = self._dice.choice(offsets or [0])
        op = self._history.invoke(self._process, "key-trim", {"topic": EXPIRING, "below": below})
        await self._outcome(op, self._client.admin.delete_records(EXPIRING, {0: below}), "info")
        self._history.complete(op, "ok")

    async def scan(self, topic: str) -> None:
        """Read a topic with a consumer, and each key's history, until the cleaner has changed nothing meanwhile."""
        op, keys = self._history.invoke(self._process, "key-scan", {"topic": topic}), range(KEYS[topic])
        scanned, earlier, histories = await self._consume(topic), None, {}
        while scanned != earlier:
            histories = {f"k{key}": _plain(await self._client.history(topic, f"k{key}")) for key in keys}
            scanned, earlier = await self._consume(topic), scanned
        self._history.complete(op, "ok", {"topic": topic, "scanned": scanned, "histories": histories})

    async def _consume(self, topic: str) -> dict[str, list[list[Any]]]:
        async with self._client.consumer(topic, auto_offset_reset="earliest") as consumer:
            records = [record async for record in consumer.read_to_end()]
        return {f"k{key}": _plain(each for each in records if each.key == b"k%d" % key) for key in range(KEYS[topic])}

    async def _outcome(self, op: Op, call: Awaitable[Any], otherwise: Any = "fail") -> Any:
        try:
            return await call
        except OttlaError as error:
            self._history.complete(op, otherwise, error=_text_of(error))
            raise


Role = Callable[[_Caller, Producer], Awaitable[None]]


def _plain(records: Iterable[Any]) -> list[list[Any]]:
    return [[record.offset, record.value and record.value.decode()] for record in records]


def _text_of(error: OttlaError) -> str:
    return f"{error.code}: {error}"[:200]
