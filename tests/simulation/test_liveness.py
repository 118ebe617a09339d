"""Returning voters, stalled leaders and isolated nodes do not hold up a cluster or its clients."""

import asyncio
from unittest import mock

import pytest

from ottla.raft.membership.quorum_role import QuorumRole

from .kafka_client import KafkaClient, Lost
from .signals import as_client, check, health, image_of, node_id, until_settled
from .world import CLIENT, KAFKA_PORT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("snapshot_entries", [10_000, 20], ids=["from the log", "from a snapshot"])
def test_a_replaced_voter_returns_after_much_metadata_and_changes_its_role_once(snapshot_entries: int) -> None:
    async def change(client) -> None:
        groups = ",".join(f"{number:200}".replace(" ", "g") for number in range(20))
        for number in range(40):  # more than one response of the log
            await client.admin.create_topic(f"t{number}", 1, 1, config={"retention.groups": groups})
        await client.admin.alter_broker_config(None, {"quorum.replace.ms": 5_000})

    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        cluster.kill("b3")
        await as_client(cluster, change)
        await cluster.until(lambda: {*cluster.members["b1"].node.components.voters} == {1, 2, 4}, "replaced")
        with (
            mock.patch("ottla.raft.membership.observer.APPLYING_S", 0),  # as on a busy machine
            mock.patch.object(QuorumRole, "_take_part", autospec=True, side_effect=QuorumRole._take_part) as learner,
        ):
            cluster.start("b3")
            await until_settled(cluster, "b3", seconds=15)
        assert not learner.called

    check(story, observers=1, settings={"raft_snapshot_entries": snapshot_entries, "raft_log_entries_kept": 5})


@pytest.mark.parametrize("seed", range(3))
def test_a_pause_of_all_nodes_shrinks_no_isr_but_a_silent_follower_still_leaves(seed: int) -> None:
    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        await as_client(cluster, lambda client: client.admin.create_topic("t", 6, 3))
        await asyncio.sleep(2)
        for host in cluster.hosts:
            cluster.pause(host)
        await asyncio.sleep(6)
        for host in cluster.hosts:
            cluster.resume(host)
            await asyncio.sleep(0.1)
        await asyncio.sleep(6)
        managers = [member.node.components.replication.alter_partition_manager for member in cluster.members.values()]
        assert [each.shrinks for each in managers] == [0, 0, 0]
        await cluster.loop.spawn(
            cluster.members["b3"].process, cluster.members["b3"].node.components.replication.fetchers.stop()
        )
        await cluster.until(lambda: any(each.shrinks for each in managers), "shrunk", 10)

    check(story, seed)


@pytest.mark.parametrize("is_cut_off", [True, False], ids=["cut off", "the others are down"])
def test_a_node_without_a_controller_is_not_ready_and_keeps_only_the_kafka_clients_that_read(is_cut_off: bool) -> None:
    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        await as_client(cluster, lambda client: client.admin.create_topic("t", 1, 3))
        leader = image_of(cluster, "b1").topics["t"].partitions[0].leader
        host = next(each for each in cluster.hosts if node_id(cluster, each) == leader)
        address = (cluster.members[host].address.partition(":")[0], KAFKA_PORT)
        others = [each for each in cluster.hosts if each != host]

        async def clients() -> None:
            reader, waiting = KafkaClient([address], "t"), KafkaClient([address], "t")
            await waiting.write(b"tea", 1)
            if is_cut_off:
                cluster.isolate(host)
            else:
                for other in others:
                    cluster.kill(other)
            for _ in range(15):
                assert await reader.read_all(1) == {0: b"tea"}
                await asyncio.sleep(1)
            with pytest.raises(Lost, match=r"IncompleteReadError|ConnectionResetError"):
                await waiting.read_all(1)
            assert await waiting.read_all(1) == {0: b"tea"}, "it may return"

        await cluster.loop.spawn(CLIENT, clients())
        assert (await health(cluster, host, "ready")).startswith("this node is isolated")
        assert await health(cluster, host)
        cluster.mend()
        await until_settled(cluster, *cluster.hosts)

    check(story, kafka=True)
