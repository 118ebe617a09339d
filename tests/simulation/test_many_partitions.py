"""Nodes with many partitions need few commands and messages of a bounded size, and do not depend on other topics."""

import asyncio
from unittest import mock

import pytest

from ottla.broker.replication import alter_partition_manager, replica_fetcher, replica_session
from ottla.broker.replication.replica_fetcher import ReplicaLink
from ottla.broker.resources.file_budget import FileBudget
from ottla.client.administration.group_admin import LATEST, GroupAdmin
from ottla.client.errors import OttlaError
from ottla.raft.metadata.commands import Command, CreateTopic, DeleteTopic, encode_command
from tests.helpers.calls import counted_calls

from . import large_cluster
from .signals import as_client, check, image_of, until_settled

pytestmark = pytest.mark.slow


async def started(cluster, partitions: int) -> None:
    cluster.start_all()
    await until_settled(cluster, *cluster.hosts)
    await as_client(cluster, lambda client: client.admin.create_topic("t", partitions, 3))


def is_balanced(cluster) -> bool:
    partitions = image_of(cluster, "b1").topics["t"].partitions
    return cluster.in_sync() and all(each.leader == each.replicas[0] for each in partitions)


def test_a_restart_takes_few_commands() -> None:
    async def story(cluster) -> None:
        await started(cluster, 120)
        await asyncio.sleep(1)
        before = image_of(cluster, "b1").index
        await cluster.stop("b3")
        cluster.start("b3")
        await cluster.until(lambda: is_balanced(cluster), "balanced")
        assert image_of(cluster, "b1").index - before < 20

    check(story)


def test_followers_name_their_partitions_in_several_requests_and_all_records_arrive() -> None:
    named, send = [], ReplicaLink.send

    def counted(link, request) -> None:
        named.append(max(len(request.changed), len(request.forgotten)))
        send(link, request)

    async def write(client) -> None:
        async with client.producer() as producer:
            await asyncio.gather(*(producer.send("t", b"x", partition=number) for number in range(45)))

    async def story(cluster) -> None:
        await started(cluster, 45)
        await as_client(cluster, write)
        cluster.pause("b2")
        await asyncio.sleep(10)
        cluster.resume("b2")
        await cluster.until(lambda: is_balanced(cluster), "balanced")
        await as_client(cluster, write)
        for member in cluster.members.values():
            assert [each.log.log_end_offset for each in member.node.components.manager.replicas.values()] == [2] * 45

    with (
        mock.patch.object(replica_fetcher, "NAMED_AT_ONCE", 4),
        mock.patch.object(replica_session, "RESPONSE_PARTITIONS_MAX", 3),
        mock.patch.object(alter_partition_manager, "MAX_ISR_CHANGES", 5),
        mock.patch.object(ReplicaLink, "send", counted),
    ):
        check(story)
    assert max(named) == 4


def test_a_command_makes_no_more_calls_with_more_topics() -> None:
    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        components = cluster.members["b1"].node.components

        def apply(body) -> int:
            command = encode_command(Command(0, None, body))
            with counted_calls() as calls:
                components._apply(components.machine.image.index + 1, 1, command)
            return calls.total()

        def create(number: int) -> int:
            return apply(CreateTopic(f"t{number}", f"{number:022}", assignments=((2, 3),), level=5))

        costs = [create(number) for number in range(500)]
        assert max(costs[-50:]) <= max(costs[:50])
        assert apply(DeleteTopic(f"{0:022}")) <= max(costs[:50])

    check(story)


@pytest.mark.parametrize("at_once", [False, True], ids=["one after the other", "at once"])
def test_two_topics_that_fit_only_one_at_a_time_are_not_both_created(at_once: bool) -> None:
    async def create(client, name: str) -> str:
        try:
            await client.admin.create_topic(name, 30, 1)
        except OttlaError as error:
            return str(error)
        return "created"

    async def both(client) -> None:
        if at_once:
            outcomes = await asyncio.gather(create(client, "a"), create(client, "b"))
        else:
            outcomes = [await create(client, "a"), await create(client, "b")]
        created, refused = sorted(outcomes, key=len)
        assert created == "created"
        assert "would get 30 more replicas" in refused

    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, "b1")
        await as_client(cluster, both)

    with mock.patch.object(FileBudget, "free_replicas", lambda self, replicas: max(0, 50 - replicas)):
        check(story, brokers=1)


@pytest.mark.parametrize(("observers", "coordinators"), [(0, 3), (5, 8)])
def test_every_node_coordinates_groups(observers: int, coordinators: int) -> None:
    async def consume(client) -> None:
        async with client.producer() as producer:
            await client.admin.create_topic("t", 1)
            await producer.send("t", b"x")
        async with client.consumer("t", group="g") as consumer:
            async for _ in consumer:
                await consumer.commit()
                break

    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        await as_client(cluster, consume)
        await cluster.until(lambda: "__consumer_offsets" in image_of(cluster, "b1").topics, "created")
        partitions = image_of(cluster, "b1").topics["__consumer_offsets"].partitions
        assert (len(partitions), len({each.leader for each in partitions})) == (2 * coordinators, coordinators)

    check(story, observers=observers, settings={"offsets_topic_num_partitions": None})


def test_a_machine_with_several_nodes_is_lost_and_returns_in_few_commands() -> None:
    report = large_cluster.run(nodes=8, lost=2, topics=4, partitions=700, is_metered=False)
    assert not report.fenced_by_mistake
    assert not report.demoted
    assert report.commands < 60


def test_describing_a_group_does_not_wait_for_each_of_its_deleted_topics() -> None:
    async def describe(client) -> None:
        names = [f"t{number}" for number in range(5)]
        for name in names:
            await client.admin.create_topic(name, 1)
        keys = [(name, 0) for name in names]
        for name in names[1:]:
            await client.admin.delete_topic(name)
        with counted_calls() as calls:  # the coordinator may keep their offsets for a while
            assert await GroupAdmin._offsets(client.admin, keys, LATEST) == {("t0", 0): 0}
        assert calls["Cluster._refresh_piece"] < 5 * len(names), "they are not polled"

    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, "b1")
        await as_client(cluster, describe)

    check(story, brokers=1)
