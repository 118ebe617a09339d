"""Fills a fake broker, and reads from it alone or in a group."""

import asyncio
from collections.abc import Awaitable
from typing import Any

from ottla.client.client import Client
from ottla.client.group_consumer import GroupConsumer
from ottla.log.batch.batch_builder import BatchBuilder
from tests.client.fake_broker import FakeCluster, Topic

SECONDS_MAX = 120
QUICK = {"commit_interval_s": 0.01}


def fill(topic: Topic, partition: int, count: int, *, per_batch: int = 5, size: int = 1) -> None:
    """Store records whose values are their offsets."""
    state = topic.partitions[partition]
    end = state.end + count
    while state.end < end:
        builder = BatchBuilder()
        for offset in range(state.end, min(end, state.end + per_batch)):
            builder.append(None, (b"%d" % offset).ljust(size), timestamp_ms=1)
        state.append(builder.build())


def take_away(fake: FakeCluster) -> None:
    """Let the group take the only member's partitions, and give them to nobody."""
    next(iter(fake.groups.members.values())).target = set()
    fake.groups.epoch += 1


async def soon(work: Awaitable[Any]) -> Any:
    return await asyncio.wait_for(work, SECONDS_MAX)


async def take(consumer: GroupConsumer, count: int) -> list[tuple[int, int]]:
    return [(r.partition, r.offset) for r in [await soon(consumer.__anext__()) for _ in range(count)]]


def in_group(client: Client, **options: Any) -> GroupConsumer:
    return client.consumer("t", group="g", **QUICK, **options)
