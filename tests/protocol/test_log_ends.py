"""The ends of a log have the names of Ottla and those of Kafka, wherever a position is given."""

from datetime import timedelta
from typing import Any

import pytest

from ottla.broker.http.read_options import _start
from ottla.cli.records.positions import LastPosition, parse_position, parse_start
from ottla.client import ConfigError, connect
from ottla.client.administration.offset_targets import check_to
from ottla.client.consume.starts import share_group_start
from ottla.client.testing import LocalCluster
from ottla.protocol.log_ends import with_plain_end

NAMES = {"earliest": ("start", "earliest", "Earliest", "START"), "latest": ("end", "latest", "LATEST", "End")}
EACH = [(name, end) for end, names in NAMES.items() for name in names]


@pytest.mark.parametrize(("name", "end"), EACH)
def test_commands_requests_and_programs_know_each_name(name: str, end: str) -> None:
    assert with_plain_end(name) == end
    assert parse_start(name) == parse_position(name, "--to") == end
    assert _start(name, now_ms=0) == end
    assert check_to(name, now_ms=0) == end
    assert check_to({("t", 0): name}, now_ms=0) == {("t", 0): end}
    assert share_group_start(name) == end


@pytest.mark.parametrize("other", [7, None, "begin", "@-1h", "", timedelta(1)])
def test_other_settings_stay_as_they_are(other: Any) -> None:
    assert with_plain_end(other) is other
    assert parse_start("-5") == LastPosition(5)


async def test_consumers_begin_and_continue_at_each_name(ottla_cluster: LocalCluster) -> None:
    async with connect(ottla_cluster) as client:
        await client.admin.create_topic("ends", partitions=1)
        async with client.producer() as producer:
            await producer.send("ends", b"x")
        for group in (None, "ends"):
            async with client.consumer("ends", group=group, start="START") as consumer:
                assert (await anext(aiter(consumer))).value == b"x"
                await consumer.seek("ends", 0, "Start")
                assert (await anext(aiter(consumer))).value == b"x"
        async with client.consumer("ends", start="End") as consumer:
            assert [record async for record in consumer.read_to_end()] == []
        with pytest.raises(ConfigError):
            client.consumer("ends", start="begin")
