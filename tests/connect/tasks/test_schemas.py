"""Sinks get records with a schema as JSON."""

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated

import msgspec
import pytest

import ottla.client as ottla
from ottla.client.testing import cluster
from ottla.connect import Sink
from ottla.connect.tasks.sink.group_inputs import group_inputs
from ottla.connect.tasks.sink.subscription import SinkSubscription
from ottla.connect.topic_selection import TopicSelection
from tests.client.time_limit import limited

pytestmark = pytest.mark.slow


@dataclass
class Order:
    number: int
    price: Annotated[Decimal, ottla.Digits(10, 2)]
    at: datetime


class Nowhere(Sink):
    async def write(self, batch):
        raise AssertionError("the test reads")


@limited
async def test_a_sink_reads_avro_as_json():
    order = Order(2**53 + 1, Decimal("19.90"), datetime(2026, 12, 24, tzinfo=UTC))
    with cluster() as servers:
        async with ottla.connect(servers) as client:
            await client.admin.create_topic("orders", partitions=1)
            async with client.producer(key=str, value=ottla.Avro(Order)) as producer:
                await producer.send("orders", order, key="a")
                await producer.send("orders", None, key="a")
            async with client.producer() as producer:
                await producer.send("orders", b'{"number": 1}')
            found = []
            async with group_inputs(
                client, "shop", SinkSubscription(client, "shop", TopicSelection("shop", ["orders"])), Nowhere()
            ) as inputs:
                while len(found) < 3:
                    found += [(record.key, record.value) for record in await inputs.read()]
    assert msgspec.json.decode(found[0][1], type=Order) == order
    assert found[1:] == [(b"a", None), (None, b'{"number": 1}')]
