"""A producer that speaks Kafka's first protocol of transactions (KIP-98), as many clients still do.

It adds partitions and groups to its transaction itself, and its epoch stays the same from one transaction to the next.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

from ottla.broker.kafka.versions import ApiKey
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.error_codes import ErrorCode
from tests.broker.kafka.kio_bytes import inner, request_class

from .kafka_client import RETRY_S, Lost, Servers
from .network import Address

TRY_S = 1.0
OF_GROUPS, OF_TRANSACTIONS = 0, 1
"""Kinds of coordinators."""
FENCED = (
    ErrorCode.PRODUCER_FENCED,
    ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.INVALID_PRODUCER_ID_MAPPING,
)
"""Another producer has the id, or the coordinator has aborted the transaction. These clients cannot tell which."""


class Declined(Exception):
    """A broker has answered with an error that another attempt does not change.

    ``unsure``: an earlier attempt, without an answer, may have been carried out.
    """

    def __init__(self, error: ErrorCode, *, unsure: bool) -> None:
        super().__init__(error.name)
        self.error = error
        self.unsure = unsure


class KafkaTransactions:
    """The transactions of one transactional id, one after another.

    All requests raise Declined, and Lost if there is no final answer in time. Call ``drop`` then.
    """

    def __init__(self, servers: list[Address], transactional_id: str, *, timeout_s: float) -> None:
        self._servers = Servers(servers)
        self.be_patient(10.0)
        self._id = transactional_id
        self._timeout = timedelta(seconds=timeout_s)
        self._producer: tuple[ProducerId, ProducerEpoch] | None = None
        self._sequences: Counter[tuple[str, int]] = Counter()
        self._added: set[object] = set()  # the partitions and groups of this transaction

    def be_patient(self, seconds: float) -> None:
        """Wait so long for the final answer to a request."""
        self._timeout_s, self._servers.try_s = seconds, min(TRY_S, seconds)

    async def begin(self) -> None:
        """Begin a transaction. The first time, this ends any open transaction of another producer with this id."""
        self._added.clear()
        if self._producer is not None:
            return
        init = request_class(ApiKey.INIT_PRODUCER_ID, 1)(transactional_id=self._id, transaction_timeout=self._timeout)
        response = await self._decided(lambda: self._of_coordinator(init))
        self._producer = response.producer_id, response.producer_epoch
        self._sequences.clear()

    async def send(self, topic: str, partition: int, value: bytes) -> int:
        """Send a record, and return its offset."""
        if (topic, partition) not in self._added:
            schema = request_class(ApiKey.ADD_PARTITIONS_TO_TXN, 0)
            named = inner(schema, "v3_and_below_topics")(name=topic, partitions=(partition,))
            producer_id, epoch = self._known()
            add = schema(
                v3_and_below_transactional_id=self._id,
                v3_and_below_producer_id=producer_id,
                v3_and_below_producer_epoch=epoch,
                v3_and_below_topics=(named,),
            )
            await self._decided(lambda: self._of_coordinator(add), _of_added)
            self._added.add((topic, partition))
        sequence = self._sequences[topic, partition]
        self._sequences[topic, partition] += 1
        produce = self._produce(topic, partition, value, sequence)

        async def attempt() -> Any:
            response = await self._servers.ask(await self._servers.leader(topic, partition), produce)
            return response.responses[0].partition_responses[0]

        return int((await self._decided(attempt)).base_offset)

    def _produce(self, topic: str, partition: int, value: bytes, sequence: int) -> Any:
        builder = BatchBuilder()
        builder.append(None, value, timestamp_ms=int(time.time() * 1000))
        batch = builder.build(*self._known(), base_sequence=sequence, transactional=True)
        schema = request_class(ApiKey.PRODUCE, 7)
        data = inner(schema, "topic_data", "partition_data")(index=partition, records=batch)
        return schema(
            transactional_id=self._id,
            acks=-1,
            timeout=timedelta(seconds=TRY_S),
            topic_data=(inner(schema, "topic_data")(name=topic, partition_data=(data,)),),
        )

    async def commit_offset(self, group: str, topic: str, partition: int, offset: int) -> None:
        """Commit a group's offset together with the transaction."""
        producer_id, epoch = self._known()
        named = {"transactional_id": self._id, "producer_id": producer_id, "producer_epoch": epoch, "group_id": group}
        if group not in self._added:
            add = request_class(ApiKey.ADD_OFFSETS_TO_TXN, 0)(**named)
            await self._decided(lambda: self._of_coordinator(add))
            self._added.add(group)
        schema = request_class(ApiKey.TXN_OFFSET_COMMIT, 0)
        committed = inner(schema, "topics", "partitions")(
            partition_index=partition, committed_offset=offset, committed_metadata=""
        )
        commit = schema(**named, topics=(inner(schema, "topics")(name=topic, partitions=(committed,)),))

        async def attempt() -> Any:
            response = await self._servers.ask(await self._coordinator(group, OF_GROUPS), commit)
            return response.topics[0].partitions[0]

        await self._decided(attempt)

    async def end(self, *, commits: bool) -> None:
        """Commit or abort the transaction. An empty one needs no end."""
        if not self._added:
            return
        producer_id, epoch = self._known()
        end = request_class(ApiKey.END_TXN, 0)(
            transactional_id=self._id, producer_id=producer_id, producer_epoch=epoch, committed=commits
        )
        await self._decided(lambda: self._of_coordinator(end))

    async def drop(self, *, aborts: bool) -> None:
        """Forget the transaction, whose last request may still be on its way. The next one gets another epoch."""
        try:
            if aborts and self._producer is not None:
                await self.end(commits=False)
        finally:
            self._producer = None

    async def committed(self, group: str, topic: str, partition: int) -> int | None:
        """Return a group's offset once no open transaction can change it."""
        schema = request_class(ApiKey.OFFSET_FETCH, 7)
        named = inner(schema, "topics")(name=topic, partition_indexes=(partition,))
        fetch = schema(group_id=group, topics=(named,), require_stable=True)

        async def attempt() -> Any:
            response = await self._servers.ask(await self._coordinator(group, OF_GROUPS), fetch)
            return response if response.error_code else response.topics[0].partitions[0]

        offset = int((await self._decided(attempt)).committed_offset)
        return None if offset < 0 else offset

    def close(self) -> None:
        """Close all connections."""
        self._servers.close()

    def _known(self) -> tuple[ProducerId, ProducerEpoch]:
        assert self._producer is not None
        return self._producer

    async def _of_coordinator(self, request: Any) -> Any:
        return await self._servers.ask(await self._coordinator(self._id, OF_TRANSACTIONS), request)

    async def _coordinator(self, name: str, kind: int) -> Address:
        found = await self._servers.ask_any(request_class(ApiKey.FIND_COORDINATOR, 1)(key=name, key_type=kind))
        if found.error_code:
            raise Lost(ErrorCode(found.error_code).name)
        return found.host, found.port

    async def _decided(
        self,
        attempt: Callable[[], Awaitable[Any]],
        error_of: Callable[[Any], int] = lambda response: response.error_code,
    ) -> Any:
        """Ask again and again until the answer is final."""
        until_s, unsure = time.monotonic() + self._timeout_s, False
        while True:
            try:
                response = await attempt()
            except Lost:
                unsure = True
            else:
                error = ErrorCode(error_of(response))
                if not error:
                    return response
                if not error.retriable and error is not ErrorCode.CONCURRENT_TRANSACTIONS:
                    raise Declined(error, unsure=unsure)
                unsure = unsure or error is not ErrorCode.CONCURRENT_TRANSACTIONS
            if time.monotonic() > until_s:
                raise Lost("no answer in time")
            await asyncio.sleep(RETRY_S)


def _of_added(response: Any) -> int:
    return int(response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code)
