"""A topic gets no more partitions while that would separate the records of a key that must stay together."""

import asyncio
from unittest import mock

import pytest

from ottla.broker.api.controller_client import ControllerClient
from ottla.client import OttlaError
from ottla.client.administration.requests import grow_copy
from ottla.client.client import Client
from ottla.raft.metadata.commands import CreatePartitions5

from .absent_replicas import Scene, play

COMPACT = {"cleanup.policy": "compact"}


async def send(client: Client, topic: str, *partitions: int) -> None:
    async with client.producer() as producer:
        for number in partitions:
            await producer.send(topic, b"value", key=b"key", partition=number)


async def count_of(client: Client, topic: str) -> int:
    return len((await client.cluster.current_topic(topic)).partitions)


async def refusal(client: Client, topic: str) -> str:
    before = await count_of(client, topic)
    with pytest.raises(OttlaError) as refused:
        await client.admin.grow_topic(topic, before + 1)
    assert await count_of(client, topic) == before
    return f"{refused.value.code} {refused.value}"


def test_a_compacted_topic_grows_only_while_it_is_empty_or_as_a_copy() -> None:
    async def story(scene: Scene) -> None:
        client = scene.client
        for name, config in (("own", COMPACT), ("both", {"cleanup.policy": "delete,compact"}), ("inherited", {})):
            if not config:
                await client.admin.alter_broker_config(None, {"log.cleanup.policy": "compact"})
            await client.admin.create_topic(name, partitions=1, config=config)
            await client.admin.grow_topic(name, 3)
            await send(client, name, 2)
            said = await refusal(client, name)
            assert said.startswith("OTTLA-POLICY-VIOLATION")
            assert f"ottla topic create {name}-2 -p 4 -c cleanup.policy=" in said
        await grow_copy(client.cluster, "own", 4)
        assert await count_of(client, "own") == 4

    play(story, ends_equal=False)


def test_an_ordered_queue_grows_only_while_it_is_empty() -> None:
    async def story(scene: Scene) -> None:
        client = scene.client
        await client.admin.set_queue("unused", ordered=True)
        for name in ("ordered", "plain"):
            await client.admin.create_topic(name, partitions=2)
            await client.admin.set_queue(name, ordered=name == "ordered")
            await send(client, name, 1, 1)
            async with client.queue(name, group=name) as queue:
                await (await anext(aiter(queue))).ack()
        await client.admin.grow_topic("plain", 3)
        assert "ottla topic trim ordered --to end" in await refusal(client, "ordered")
        await client.admin.delete_records("ordered", {1: 2})
        await client.admin.grow_topic("ordered", 3)

    play(story, ends_equal=False)


def test_the_command_has_all_end_offsets_or_none() -> None:
    async def story(scene: Scene) -> None:
        client = scene.client
        for name, config in (("plain", {}), ("compacted", COMPACT)):
            await client.admin.create_topic(name, partitions=3, replication=1, config=config)
        await send(client, "plain", 0, 2, 2)
        await client.admin.grow_topic("plain", 4)
        await scene.nodes(lambda: scene.cluster.kill(scene.members[2].host))
        await asyncio.sleep(15)
        await client.admin.grow_topic("plain", 5)
        assert "a leader does not respond" in await refusal(client, "compacted")
        await scene.nodes(lambda: scene.cluster.start(scene.members[2].host))

    with mock.patch.object(ControllerClient, "decide", autospec=True, side_effect=ControllerClient.decide) as decide:
        play(story, ends_equal=False)
    bodies = [call.args[1] for call in decide.call_args_list]
    assert [body.ends for body in bodies if isinstance(body, CreatePartitions5)] == [(1, 0, 2), ()]
