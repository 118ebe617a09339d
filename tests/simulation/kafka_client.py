"""A small Kafka client on the simulated network: it finds leaders, writes one value at a time, and reads everything."""

import asyncio
import struct
from datetime import timedelta
from typing import Any

from ottla.broker.kafka.versions import ApiKey
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.records import batches_in
from tests.broker.kafka.kio_bytes import (
    CORRELATION_ID,
    frame_of,
    inner,
    on_the_wire,
    read_response,
    request_class,
    split_header,
)

from .network import Address
from .world import Violation

TRY_S = 5.0
RETRY_S = 0.1


class Lost(Exception):
    """The other side has closed the connection, or does not answer."""


class Link:
    """One connection. Its responses must come in the order of the requests."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def ask(self, entity: Any, try_s: float) -> Any:
        self.send(entity, CORRELATION_ID)
        return await self.receive(entity, CORRELATION_ID, try_s)

    def send(self, entity: Any, correlation_id: int) -> None:
        self._writer.write(on_the_wire(frame_of(entity, correlation_id=correlation_id)))

    async def receive(self, entity: Any, correlation_id: int, try_s: float) -> Any:
        key, version = ApiKey(entity.__api_key__), entity.__version__
        try:
            async with asyncio.timeout(try_s):
                size = struct.unpack(">i", await self._reader.readexactly(4))[0]
                response = await self._reader.readexactly(size)
        except (TimeoutError, OSError, asyncio.IncompleteReadError) as error:
            raise Lost(repr(error)) from error
        if (found := int.from_bytes(response[:4])) != correlation_id:
            raise Violation(f"the response to request {found} came in place of that to {correlation_id}")
        return read_response(key, version, split_header(key, version, response)[1])

    def close(self) -> None:
        self._writer.close()

    __del__ = close  # a link is dropped if its client ends, or if two requests have connected at once


class Servers:
    """The brokers by address, with a connection to each that was asked. Raises Lost without an answer in ``try_s``."""

    def __init__(self, addresses: list[Address], try_s: float = TRY_S) -> None:
        self.try_s = try_s
        self._addresses = addresses
        self._links: dict[Address, Link] = {}
        self._turn = 0

    async def ask(self, address: Address, entity: Any) -> Any:
        try:
            return await (await self._link(address)).ask(entity, self.try_s)
        except Lost:
            self._drop(address)
            raise

    async def pipeline(self, address: Address, entities: list[Any], gap_s: float) -> list[Any]:
        """Send requests ``gap_s`` apart, and return the responses that come before the connection is lost."""
        responses = []
        try:
            link = await self._link(address)
            for number, entity in enumerate(entities):
                if number and gap_s:
                    await asyncio.sleep(gap_s)
                link.send(entity, number)
            for number, entity in enumerate(entities):
                responses.append(await link.receive(entity, number, self.try_s))
        except Lost:
            self._drop(address)
        return responses

    async def ask_any(self, entity: Any) -> Any:
        """Ask another broker at each call."""
        self._turn += 1
        return await self.ask(self._addresses[self._turn % len(self._addresses)], entity)

    async def leader(self, topic: str, partition: int) -> Address:
        schema = request_class(ApiKey.METADATA, 4)
        named = inner(schema, "topics")(name=topic)
        found = await self.ask_any(schema(topics=(named,), allow_auto_topic_creation=False))
        [known] = found.topics
        leaders = [each.leader_id for each in known.partitions if each.partition_index == partition]
        where = {broker.node_id: (broker.host, broker.port) for broker in found.brokers}
        if not leaders or leaders[0] not in where:
            raise Lost("no leader")
        return where[leaders[0]]

    async def _link(self, address: Address) -> Link:
        if address not in self._links:
            try:
                async with asyncio.timeout(self.try_s):
                    self._links[address] = Link(*await asyncio.open_connection(*address))
            except (OSError, TimeoutError) as error:
                raise Lost(repr(error)) from error
        return self._links[address]

    def _drop(self, address: Address) -> None:
        link = self._links.pop(address, None)
        if link is not None:
            link.close()

    def close(self) -> None:
        for address in list(self._links):
            self._drop(address)


class KafkaClient:
    """Writes and reads partition 0 of a topic."""

    def __init__(self, servers: list[Address], topic: str) -> None:
        self._servers = Servers(servers)
        self._topic = topic

    async def write(self, value: bytes, now_ms: int) -> int:
        """Write a value with acks=all, and return its offset. Raises Lost if the outcome is unknown."""
        builder = BatchBuilder()
        builder.append(None, value, timestamp_ms=now_ms)
        batch = builder.build()
        schema = request_class(ApiKey.PRODUCE, 9)
        topic_class, partition_class = inner(schema, "topic_data"), inner(schema, "topic_data", "partition_data")
        produce = schema(
            transactional_id=None,
            acks=-1,
            timeout=timedelta(seconds=TRY_S),
            topic_data=(topic_class(name=self._topic, partition_data=(partition_class(index=0, records=batch),)),),
        )
        response = await self._servers.ask(await self._leader(), produce)
        [result] = response.responses[0].partition_responses
        if result.error_code:
            raise Lost(f"error {result.error_code}")
        return int(result.base_offset)

    async def read_all(self, end: int) -> dict[int, bytes]:
        """Return the values by offset, up to ``end``. Raises Lost."""
        schema = request_class(ApiKey.FETCH, 11)
        topic_class, partition_class = inner(schema, "topics"), inner(schema, "topics", "partitions")
        address, found, offset = await self._leader(), dict[int, bytes](), 0
        while offset < end:
            partition = partition_class(
                partition=0,
                current_leader_epoch=-1,
                fetch_offset=offset,
                log_start_offset=-1,
                partition_max_bytes=1 << 20,
            )
            fetch = schema(
                replica_id=-1,
                max_wait=timedelta(milliseconds=500),
                min_bytes=1,
                max_bytes=1 << 20,
                isolation_level=1,
                session_id=0,
                session_epoch=-1,
                topics=(topic_class(topic=self._topic, partitions=(partition,)),),
                forgotten_topics_data=(),
                rack_id="",
            )
            [result] = (await self._servers.ask(address, fetch)).responses[0].partitions
            if result.error_code or not result.records:
                raise Lost(f"error {result.error_code} at {offset} of {end}")
            for batch in batches_in(bytes(result.records)):
                found.update({record.offset: record.value or b"" for record in batch.records()})
                offset = batch.next_offset
        return found

    async def _leader(self) -> Address:
        return await self._servers.leader(self._topic, 0)
