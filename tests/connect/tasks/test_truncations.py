"""Sinks and sources whose partition has lost records without a fork, and has then grown past their offsets."""

import pytest

from ottla.client import ConfigError, connect
from ottla.connect import Record, Sink, Source
from tests.client.time_limit import limited

from .harness import client, drain, name, of, send, servers
from .restores import follow, truncate

pytestmark = pytest.mark.slow

__all__ = ["client", "name", "servers"]  # fixtures


class Values(Sink):
    def __init__(self):
        self.values = []

    async def write(self, batch):
        self.values += [record.value for record in batch]


@limited
async def test_a_sink_stops_and_then_skips_no_new_record(client, servers, name):
    sink = Values()
    await client.admin.create_topic(name, partitions=1)
    await send(client, name, b"kept", b"lost", b"lost")
    await drain(client, of(name, sink))
    await truncate(client, name, 1)
    async with connect(servers) as other:
        await send(other, name, b"a", b"b", b"c")
    with pytest.raises(ConfigError, match="has since been truncated") as stop:
        await drain(client, of(name, sink))
    await follow(stop.value, servers)
    await drain(client, of(name, sink))
    assert sink.values == [b"kept", b"lost", b"lost", b"a", b"b", b"c"]


class Numbers(Source):
    def __init__(self, topic):
        self.topic, self.count = topic, 1

    async def read(self, unit, position):
        for number in range(position or 0, self.count):
            yield Record(self.topic, number, position=number + 1)


@limited
async def test_a_source_stops(client, servers, name):
    source = Numbers(name)
    await client.admin.create_topic(name, partitions=1)
    await drain(client, of(name, source))
    source.count = 3
    await drain(client, of(name, source))
    await truncate(client, name, 2)  # after the first record and its marker
    async with connect(servers) as other:
        await send(other, name, *[b"of another producer"] * 5)
    with pytest.raises(ConfigError, match=f"lacks the source's records among the offsets 2 to . of {name}-0"):
        await drain(client, of(name, source))
