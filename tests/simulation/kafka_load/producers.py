"""Producers. Each request has a random version and random partitions, and each batch a random size and codec."""

import asyncio
import time
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import timedelta
from random import Random
from typing import Any

from kio.schema.errors import ErrorCode

from ottla.broker.kafka.versions import SUPPORTED_VERSIONS, ApiKey
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.compression import Compression

from ..kafka_client import RETRY_S, Lost, Servers
from ..kafka_transactions import Declined, KafkaTransactions
from ..network import Address
from .history import Expected, History, TopicPartition, Write, require
from .requests import PARTITIONS, REQUEST_TIMEOUT_S, Metadata, request, succeeded

ACKS_ALL = -1
IN_FLIGHT_MAX = 5
"""A broker recognizes duplicates of a producer's last five batches in a partition."""
VERSIONS = range(7, SUPPORTED_VERSIONS[ApiKey.PRODUCE].newest + 1)
CODECS = (Compression.NONE,) * 3 + tuple(Compression)


@dataclass
class Batch:
    writes: list[Write]
    encoded: bytes
    sequence: int
    is_done: bool = False


Batches = dict[TopicPartition, Batch]
"""The content of one request."""


class Producer:
    """Sends bursts of pipelined requests to each leader, until ``is_stopping`` is set and nothing is pending.

    An idempotent one uses acks=all, and retries each batch until it is acknowledged. Any other mixes acks=1 and
    acks=all on a connection, and never retries. So no record may be stored twice.
    """

    def __init__(self, name: str, metadata: Metadata, history: History, rng: Random, *, idempotent: bool) -> None:
        self.name = name
        self.is_stopping = False
        self._metadata, self._history, self._rng = metadata, history, rng
        self._is_idempotent = idempotent
        self._servers = Servers(metadata.addresses, REQUEST_TIMEOUT_S)
        self._id_and_epoch: tuple[int, int] | None = None
        self._sequences = Counter[TopicPartition]()
        self._pending: dict[TopicPartition, list[Batch]] = {partition: [] for partition in PARTITIONS}

    async def run(self) -> None:
        init = request(ApiKey.INIT_PRODUCER_ID, 4, transactional_id=None, transaction_timeout=timedelta(minutes=1))
        with closing(self._servers):
            while self._is_idempotent and self._id_and_epoch is None:
                with suppress(Lost):
                    if succeeded(response := await self._servers.ask_any(init)):
                        self._id_and_epoch = response.producer_id, response.producer_epoch
                await asyncio.sleep(RETRY_S)
            async with asyncio.TaskGroup() as tasks:
                for address in self._metadata.addresses:
                    tasks.create_task(self._produce_to(address))

    async def _produce_to(self, address: Address) -> None:
        while not self.is_stopping or any(self._pending.values()):
            if burst := self._next_burst(self._metadata.led_by(address)):
                requests = [self._request(batches) for batches in burst]
                self._history.counts["pipelined"] += len(burst) - 1
                with self._history.prompt_response("Produce"):
                    responses = await self._servers.pipeline(address, requests, self._rng.choice((0, 0.001, 0.02)))
                for batches, sent, response in zip(burst, requests, responses, strict=False):
                    self._handle(batches, sent.acks, response)
            await asyncio.sleep(self._rng.uniform(0, 1 if self._is_idempotent else 2))

    def _next_burst(self, partitions: list[TopicPartition]) -> list[Batches]:
        depth = 0 if self.is_stopping else self._rng.choice((1, 1, 2, IN_FLIGHT_MAX))
        burst: list[Batches] = [{} for _ in range(IN_FLIGHT_MAX)]
        for partition in self._rng.sample(partitions, len(partitions)):
            batches = self._pending[partition] if self._is_idempotent else []
            self._history.counts["retried"] += len(batches)
            # A broker may accept any sequence from a producer that it does not know. So the first batch goes alone.
            is_new = self._is_idempotent and not (batches[0].sequence if batches else self._sequences[partition])
            wanted = min(self._rng.randint(0, depth), 1 if is_new else IN_FLIGHT_MAX)
            while len(batches) < wanted:
                batches.append(self._new_batch(partition))
            for content, batch in zip(burst, batches, strict=False):
                content[partition] = batch
        return [content for content in burst if content]

    def _new_batch(self, partition: TopicPartition) -> Batch:
        rng, sequence = self._rng, self._sequences[partition]
        count, size_max = (20, 8000) if rng.random() < 0.02 else (rng.choice((1, 1, 2, 5)), 200)
        writes = [self._history.new_write(self.name, partition, rng.randrange(size_max)) for _ in range(count)]
        builder = BatchBuilder(rng.choice(CODECS))
        for write in writes:
            key, headers = rng.choice((None, b"key")), rng.choice(((), (), [("name", b"value")]))
            builder.append(key, write.value, headers, timestamp_ms=int(time.time() * 1000) - rng.randrange(3))
        self._sequences[partition] += count
        encoded = builder.build(*self._id_and_epoch, sequence) if self._id_and_epoch else builder.build()
        return Batch(writes, encoded, sequence)

    def _request(self, batches: Batches) -> Any:
        data = {partition: {"index": partition[1], "records": batch.encoded} for partition, batch in batches.items()}
        return request(
            ApiKey.PRODUCE,
            self._rng.choice(VERSIONS),
            acks=ACKS_ALL if self._is_idempotent else self._rng.choice((1, 1, ACKS_ALL)),
            timeout=timedelta(seconds=self._rng.choice((0.5, 30))),  # the broker gives up first, or the client
            topic_data=self._metadata.by_topic("partition_data", data),
        )

    def _handle(self, batches: Batches, acks: int, response: Any) -> None:
        results = list(self._metadata.results(response.responses, "partition_responses", "index"))
        require(sorted(each for each, _ in results) == sorted(batches), f"a response for other partitions: {results}")
        for partition, result in results:
            # An earlier batch has failed, or this is a deposed leader. If it lasts, the producer does not finish.
            if self._is_idempotent and result.error_code is ErrorCode.out_of_order_sequence_number:
                continue
            if succeeded(result):
                self._acknowledge(batches[partition], acks, result.base_offset)
            while self._pending[partition] and self._pending[partition][0].is_done:
                del self._pending[partition][0]

    def _acknowledge(self, batch: Batch, acks: int, base_offset: int) -> None:
        for offset, write in enumerate(batch.writes, base_offset):
            require(write.offset in (None, offset), f"duplicated: {write.partition} at {write.offset} and {offset}")
            self._history.counts["acknowledged"] += write.offset is None
            write.offset = offset
            if acks == ACKS_ALL:
                write.expected, write.replicated_s = Expected.PRESENT, min(write.replicated_s, time.monotonic())
        # Few faults hit between an append and its response, so some responses are treated as lost.
        batch.is_done = batch.is_done or self.is_stopping or self._rng.random() < 0.85


class TransactionalProducer:
    """Commits and aborts transactions, so that the two isolation levels differ. It leaves none open."""

    name = "transactional"

    def __init__(self, metadata: Metadata, history: History, rng: Random) -> None:
        self.is_stopping = False
        self._history, self._rng = history, rng
        self._client = KafkaTransactions(metadata.addresses, self.name, timeout_s=10)

    async def run(self) -> None:
        with closing(self._client):
            while True:
                with suppress(Lost, Declined):
                    await self._client.begin()
                    if self.is_stopping:
                        return
                    await self._transact()
                await self._client.drop(aborts=False)  # with a new epoch, no late request affects the next transaction
                await asyncio.sleep(self._rng.uniform(0, 1))

    async def _transact(self) -> None:
        writes = [self._history.new_write(self.name, partition) for partition in self._rng.sample(PARTITIONS, 2)]
        for write in writes:
            write.is_transactional, write.expected = True, Expected.ABSENT
            write.offset = await self._client.send(*write.partition, write.value)
        await asyncio.sleep(self._rng.uniform(0, 1))
        if self._rng.random() < 0.5:
            await self._client.end(commits=False)
            self._history.counts["aborted"] += 1
            return
        for write in writes:
            write.expected = Expected.UNKNOWN
        await self._client.end(commits=True)
        for write in writes:
            write.expected = Expected.PRESENT
