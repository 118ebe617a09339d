"""``/health/settled`` permits to stop the next node only when that is safe, and a working cluster reaches it."""

import asyncio
from unittest import mock

import pytest

from ottla.cli.cluster import upgrade, upgrade_check
from ottla.raft.controller.member_levels import MemberLevels
from tests.helpers.diagnosis import examine, status_of

from .signals import as_client, check, health, image_of, node_id, start_empty, until_settled

pytestmark = pytest.mark.slow

THROTTLE = {"leader.replication.throttled.rate": 100_000, "follower.replication.throttled.rate": 100_000}


async def loaded(cluster, hosts=None, *, replication=3, size=0, settings=None) -> None:
    """Start the nodes, and write a record of this size into each of three partitions, three times."""

    async def write(client) -> None:
        await client.admin.create_topic("t", partitions=3, replication=replication)
        async with client.producer() as producer:
            for number in range(9):
                await producer.send("t", b"x" * size, partition=number % 3)
        if settings:
            await client.admin.alter_broker_config(None, settings)

    for host in hosts or cluster.hosts:
        cluster.start(host)
    await until_settled(cluster, *hosts or cluster.hosts)
    await as_client(cluster, write)


async def until_said(cluster, host, words) -> None:
    async with asyncio.timeout(30):
        while words not in (reason := await health(cluster, host)):
            assert reason, "it is settled"
            await asyncio.sleep(0.05)


def voters_seen_by(cluster, host) -> set[int]:
    return {*cluster.members[host].node.components.quorum.position.voters.voters}


@pytest.mark.nightly
@pytest.mark.parametrize("size", [0, 200_000], ids=["small: the vote is last", "throttled: the replicas are last"])
def test_a_successor_is_settled_when_it_has_the_replicas_and_the_vote(size: int) -> None:
    async def story(cluster) -> None:
        await loaded(cluster, size=size, settings=THROTTLE)
        for host in cluster.hosts:
            old = node_id(cluster, host)
            await start_empty(cluster, host)
            await until_settled(cluster, host)
            new = node_id(cluster, host)
            assert all(
                old not in each.replicas and new in each.isr for each in image_of(cluster, host).topics["t"].partitions
            )
            assert voters_seen_by(cluster, host) == {node_id(cluster, each) for each in cluster.hosts}
        described = await as_client(cluster, lambda client: client.admin.describe_topic("t"))
        assert [each.end_offset for each in described.partitions] == [3, 3, 3]

    check(story)


def test_a_successor_without_replicas_waits_for_the_vote() -> None:
    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        await start_empty(cluster, "b3")
        await until_settled(cluster, "b3")
        assert voters_seen_by(cluster, "b3") == {1, 2, 4}

    check(story)


def test_without_automatic_moves_it_names_the_command_and_so_do_the_commands() -> None:
    async def story(cluster) -> None:
        await loaded(cluster, settings={"auto.balance": "off"})
        await start_empty(cluster, "b3")
        await until_said(cluster, "b3", "ottla node replace 3 --by 4")
        await asyncio.sleep(10)
        described = await as_client(cluster, lambda client: client.admin.describe_cluster())
        topics = await as_client(cluster, lambda client: client.admin.list_topics())
        sentence = "n4 is not settled: it must still take over 3 replicas of n3."
        document = status_of(described, topics)
        assert [row["settled"] for row in document["nodes"]] == [True, True, False, False]
        assert any(each.startswith(sentence) for each in document["problems"])
        assert sentence in [each.text for each in examine(described, topics)]
        assert not next(each for each in upgrade_check.examine(described, topics) if each.check == "settled").ok
        moves = {("t", number): [1, 2, 4] for number in range(3)}
        await as_client(cluster, lambda client: client.admin.move_partitions(moves))
        await until_settled(cluster, "b3")

    check(story)


def test_a_disk_is_replaced_during_an_upgrade_which_then_ignores_the_old_node() -> None:
    async def story(cluster) -> None:
        await loaded(cluster)
        await start_empty(cluster, "b3")
        await until_settled(cluster, "b3")
        described = await as_client(cluster, lambda client: client.admin.describe_cluster())
        topics = await as_client(cluster, lambda client: client.admin.list_topics())
        assert described.balance.paused == "upgrade"
        assert [each.check for each in upgrade_check.examine(described, topics) if not each.ok] == []
        assert sorted(upgrade_check.order_of(described)) == [1, 2, 4]
        assert upgrade.hindrances(described, 4) == []

    with mock.patch.object(MemberLevels, "is_upgrading", return_value=True):
        check(story)


def test_a_missing_mount_is_not_settled_while_it_hides_an_only_replica() -> None:
    async def story(cluster) -> None:
        await loaded(cluster, replication=1)
        disk = await start_empty(cluster, "b3")
        await asyncio.sleep(20)
        assert "Check that the disk of n3 is mounted" in await health(cluster, "b3")
        await cluster.stop("b3")
        cluster.members["b3"].storage = disk
        cluster.start("b3")
        await until_settled(cluster, *cluster.hosts)
        assert voters_seen_by(cluster, "b3") == {1, 2, 3}

    check(story)


def test_a_new_node_at_a_new_address_waits_for_the_replicas_of_an_absent_one() -> None:
    async def story(cluster) -> None:
        await loaded(cluster, ["b1", "b2", "b3"], settings={"auto.balance.away.ms": 20_000})
        cluster.kill("b3")
        cluster.start("b4")
        await until_said(cluster, "b4", "If this node replaces it: ottla node replace 3 --by 4")
        await until_settled(cluster, "b4")
        assert all({*each.isr} == {1, 2, 4} for each in image_of(cluster, "b4").topics["t"].partitions)

    check(story, observers=1)


def test_nodes_that_grow_a_cluster_are_settled_when_they_vote() -> None:
    async def story(cluster) -> None:
        for host in cluster.hosts:
            cluster.start(host)
            await until_settled(cluster, host)
        assert 3 in voters_seen_by(cluster, "b3")

    check(story, brokers=1, observers=2)


def test_nodes_settle_after_all_restart_and_while_another_is_gone_for_good() -> None:
    async def story(cluster) -> None:
        await loaded(cluster)
        for host in cluster.hosts:
            cluster.power_loss(host)
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        cluster.kill("b4")
        await asyncio.sleep(5)
        assert [await health(cluster, host) for host in ("b1", "b2", "b3")] == [""] * 3
        assert cluster.members["b1"].node.components.readiness.absent_members() == [4]
        await cluster.stop("b1")
        cluster.start("b1")
        await until_settled(cluster, "b1")
        await start_empty(cluster, "b2")
        await until_settled(cluster, "b2")

    check(story, observers=1)


def test_a_node_that_was_fenced_must_catch_up_again() -> None:
    async def write(client) -> None:
        await client.admin.alter_topic_config("t", {"follower.replication.throttled.replicas": "*"})
        async with client.producer() as producer:
            for _ in range(6):
                await producer.send("t", b"x" * 500_000, partition=0)

    async def story(cluster) -> None:
        await loaded(cluster, settings=THROTTLE)
        cluster.isolate("b3")
        await as_client(cluster, write, ["b1", "b2"])
        cluster.heal()
        await cluster.until(lambda: image_of(cluster, "b3").index == image_of(cluster, "b1").index, "current")
        await until_said(cluster, "b3", "not in sync yet")
        await until_settled(cluster, "b3")
        assert all(3 in each.isr for each in image_of(cluster, "b3").topics["t"].partitions)

    check(story)
