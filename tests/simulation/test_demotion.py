"""A half-working node is named and demoted, it returns, and the demotion does no harm."""

import asyncio
import contextlib

import pytest
from msgspec.structs import replace

from ottla.broker.replication.replica import read_replica

from .signals import as_client, check, health, image_of, node_id
from .world import CLIENT, SimulatedCluster


def controller_of(cluster: SimulatedCluster) -> str:
    quorums = {each.host: each.node.components.quorum for each in cluster.running() if each.ready}
    return max(quorums, key=lambda host: (quorums[host].is_leader, quorums[host].term))


def diagnosis(cluster: SimulatedCluster) -> dict[int, str]:
    """Return the cause for each node that the controller names."""
    return {each.node: each.cause for each in cluster.members[controller_of(cluster)].node.components.health.outliers()}


def degraded(cluster: SimulatedCluster) -> list[int]:
    return [number for number, each in image_of(cluster, controller_of(cluster)).brokers.items() if each.degradation]


def partitions(cluster: SimulatedCluster, topic="t"):
    return image_of(cluster, controller_of(cluster)).topics[topic].partitions


async def begin(cluster: SimulatedCluster, hosts=None) -> list[str]:
    """Start the nodes with a topic, and return them with the controller first."""
    hosts = hosts or cluster.hosts
    for host in hosts:
        cluster.start(host)
    await cluster.until(lambda: all(cluster.members[host].ready for host in hosts), "ready")
    await as_client(cluster, lambda client: client.admin.create_topic("t", partitions=3))
    return sorted(hosts, key=lambda host: host != controller_of(cluster))


@contextlib.asynccontextmanager
async def writing(cluster: SimulatedCluster, size=100, pause_s=0.5):
    """Write to each partition during the block. Yields the number of acknowledgements of each."""
    counts = [0, 0, 0]

    async def write(client):
        async def to(partition):
            while True:
                await producer.send("t", cluster.loop._rng.randbytes(size), partition=partition)
                counts[partition] += 1
                await asyncio.sleep(pause_s)

        async with client.producer() as producer, asyncio.TaskGroup() as tasks:
            for partition in range(3):
                tasks.create_task(to(partition))

    task = cluster.loop.spawn(CLIENT, as_client(cluster, write))
    await progress(cluster, counts)
    yield counts
    assert not task.done()
    task.cancel()


async def progress(cluster: SimulatedCluster, counts: list[int], seconds=15) -> None:
    before = list(counts)
    await cluster.until(
        lambda: all(now > then + 1 for now, then in zip(counts, before, strict=True)), "written", seconds
    )


async def until_demoted(cluster: SimulatedCluster, number: int, seconds=30) -> None:
    def is_done():
        return degraded(cluster) == [number] and all(
            number not in p.isr and len(p.isr) == 2 for p in partitions(cluster)
        )

    await cluster.until(is_done, f"n{number} demoted", seconds)


FAULTS = {
    "hung syncs": (lambda cluster, host: cluster.hang_syncs(host), "disk_hung"),
    "slow syncs": (lambda cluster, host: cluster.slow_syncs(host, 1), "disk_slow"),
    "delay": (lambda cluster, host: cluster.delay(host, 0.3), "network"),
    "closed port": (lambda cluster, host: cluster.close_port(host, cluster.hosts), "unreachable"),
    "MTU": (lambda cluster, host: cluster.drop_large_packets(host), "unreachable"),
    "CPU": (lambda cluster, host: cluster.limit_cpu(host, 0.08), "cpu"),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_each_fault_is_named_with_its_cause(fault):
    async def story(cluster):
        _, sick, _ = await begin(cluster)
        inject, cause = FAULTS[fault]
        async with writing(cluster) as counts:
            inject(cluster, sick)
            await until_demoted(cluster, node_id(cluster, sick))
            await progress(cluster, counts)
            assert diagnosis(cluster) == {node_id(cluster, sick): cause}
            await cluster.until(lambda: not cluster.members[sick].node.components.manager.led, "resigned", 10)

    check(story)


def test_a_degraded_controller_hands_over_and_serves_again_when_another_node_fails():
    async def story(cluster):
        sick, other, third = await begin(cluster)
        number = node_id(cluster, sick)
        cluster.delay(sick, 0.1)
        await until_demoted(cluster, number)
        await cluster.until(lambda: controller_of(cluster) != sick, "handed over", 5)
        assert "it is degraded, because its round trips to" in await health(cluster, sick)

        cluster.kill(other)
        await cluster.until(lambda: all(number in p.isr != (number,) for p in partitions(cluster)), "needed", 8)
        assert number not in [p.leader for p in partitions(cluster)]
        manager = cluster.members[third].node.components.manager
        await cluster.until(lambda: all(number in each.leader.isr.committed for each in manager.led), "applied", 2)
        image = replace(
            manager.image, brokers={**manager.image.brokers, number: replace(manager.image.brokers[number], rack="r")}
        )
        assert [read_replica(each.leader, image, 0, "r") for each in manager.led] == [None] * 3
        cluster.start(other)
        await until_demoted(cluster, number, 10)

    check(story)


@pytest.mark.slow
def test_a_node_returns_by_itself_and_new_partitions_do_not_wait_for_it_until_then():
    async def story(cluster):
        _, sick, _ = await begin(cluster)
        number = node_id(cluster, sick)
        cluster.delay(sick, 0.1)
        await until_demoted(cluster, number)
        await as_client(cluster, lambda client: client.admin.create_topic("u", partitions=3))
        await cluster.until(lambda: all(number not in p.isr for p in partitions(cluster, "u")), "spared", 3)
        cluster.heal()
        await cluster.until(lambda: cluster.in_sync() and number in [p.leader for p in partitions(cluster)], "back", 70)
        assert diagnosis(cluster) == {}

    check(story)


@pytest.mark.slow
def test_a_node_that_is_cut_off_from_the_controller_ends_its_leaderships():
    async def story(cluster):
        controller, sick, _ = await begin(cluster)
        own = cluster.members[sick].node.components
        await cluster.until(lambda: own.manager.led, "leading")
        cluster.cut_link(controller, sick)
        await cluster.until(lambda: not own.manager.led, "resigned", 12)
        await cluster.until(
            lambda: [each.peer for each in own.health.outliers()] == [node_id(cluster, controller)], "named", 12
        )
        described = await as_client(cluster, lambda client: client.admin.describe_cluster(), [sick])
        assert (described.quorum_leader, [*described.outliers]) == (node_id(cluster, controller), [own.node_id])
        cluster.heal()
        await cluster.until(cluster.in_sync, "in sync", 20)
        await asyncio.sleep(10)
        assert diagnosis(cluster) == {}

    check(story)


def test_a_voter_with_slow_syncs_can_elect_a_leader():
    async def story(cluster):
        controller, sick, other = await begin(cluster)
        number = node_id(cluster, controller)
        cluster.slow_syncs(sick, 1.5)
        cluster.kill(controller)
        await cluster.until(lambda: image_of(cluster, other).brokers[number].fenced, "failed over", 25)

    check(story)


@pytest.mark.slow
@pytest.mark.parametrize("at_controller", [False, True])
def test_a_stopped_voter_is_not_removed_beside_one_whose_syncs_hang(at_controller):
    async def story(cluster):
        controller, sick, other = [host for host in await begin(cluster) if host != "b4"]
        await as_client(cluster, lambda client: client.admin.alter_broker_config(None, {"quorum.replace.ms": 5_000}))
        cluster.hang_syncs(controller if at_controller else sick)
        cluster.kill(other)
        await asyncio.sleep(20)
        assert len(cluster.members[controller].node.components.voters) == 3
        cluster.start(other)
        await cluster.until_ready(20)

    check(story, observers=1)


def test_a_new_node_gets_nothing_until_the_others_reach_it():
    async def story(cluster):
        await begin(cluster, cluster.hosts[:3])
        cluster.close_port("b4", cluster.hosts)
        cluster.start("b4")
        await cluster.until(lambda: diagnosis(cluster) == {4: "new"}, "named", 10)
        assert image_of(cluster, "b1").brokers[4].fenced
        cluster.heal()
        await cluster.until_ready(10)
        assert degraded(cluster) == []

    check(story, observers=1)


@pytest.mark.slow
def test_a_distant_rack_is_demoted_only_if_it_gets_much_slower_than_it_was():
    async def story(cluster):
        for host, member in cluster.members.items():
            member.settings["rack"] = host
        cluster.delay("b3", 0.06)
        await begin(cluster)
        async with writing(cluster):
            await asyncio.sleep(25)
        assert diagnosis(cluster) == {}
        cluster.delay("b3", 0.4)
        await until_demoted(cluster, number := node_id(cluster, "b3"))
        await cluster.stop("b3")
        cluster.start("b3")
        await asyncio.sleep(60)
        assert degraded(cluster) == [number]

    check(story)


@pytest.mark.slow
def test_a_distant_follower_rejoins_under_continuous_writes():
    async def story(cluster):
        _, far, _ = await begin(cluster)
        await cluster.stop(far)
        cluster.members[far].settings["rack"] = "far"
        cluster.delay(far, 0.3)
        async with writing(cluster, pause_s=0.03):
            cluster.start(far)
            await cluster.until(cluster.in_sync, "in sync", 20)

    check(story)


@pytest.mark.slow
@pytest.mark.parametrize("direction", ["incoming", "outgoing"])
def test_a_link_that_is_too_slow_for_the_load(direction):
    async def story(cluster):
        _, sick, _ = await begin(cluster)
        async with writing(cluster, size=100_000) as counts:
            cluster.limit_bandwidth(sick, 2e6, incoming=direction == "incoming", outgoing=direction == "outgoing")
            await until_demoted(cluster, node_id(cluster, sick))
            await progress(cluster, counts)

    check(story)
