"""Arguments of the wrong type are named before anything is sent."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ottla.client import connect
from ottla.client.errors import OttlaError
from tests.client.fake_broker import FakeCluster


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda admin: admin.create_topic("t", partitions="six"), "partitions is 'six'. Give a whole number."),
        (lambda admin: admin.create_topic("t", replication=1.5), "replication is 1.5. Give a whole number."),
        (
            lambda admin: admin.create_topic("t", config="retention.ms=5"),
            "the configs are 'retention.ms=5'. Give a map",
        ),
        (lambda admin: admin.grow_topic("t", None), "partitions is None. Give a whole number."),
        (lambda admin: admin.delete_topic(None), "a topic's name is text, not None"),
        (lambda admin: admin.alter_topic_config("t", ["retention.ms"]), "the configs are ['retention.ms']. Give a map"),
        (lambda admin: admin.alter_broker_config(None, "log.level"), "the configs are 'log.level'. Give a mapping"),
    ],
)
async def test_a_wrong_argument_is_named(call: Callable[[Any], Awaitable[object]], message: str) -> None:
    async with FakeCluster() as cluster:
        with pytest.raises(OttlaError) as refused:
            await call(connect(cluster.servers).admin)
        assert str(refused.value).startswith(message)
        assert cluster.requests == []
