"""A founder that starts on an empty directory finds its cluster again, or stops."""

import asyncio
from pathlib import Path
from unittest import mock

import aiohttp
import pytest

from ottla.broker.server.second_cluster import CODE, FILE_NAME
from ottla.raft.membership.unsafe_recovery import BeginRecovery, query_survivor
from tests.helpers.diagnosis import examine

from .crashing_storage import CrashingStorage, SeededRandomSource
from .signals import as_client, check, image_of, node_id, start_empty, until_settled
from .world import CLIENT, SECRET_FILE, write_secret

pytestmark = pytest.mark.slow

GROWN = {"brokers": 1, "observers": 2}


async def grown(cluster) -> str:
    """Start a cluster whose founder has no ``join``, and return its id."""
    cluster.members["b1"].settings["join"] = None
    cluster.start_all()
    await until_settled(cluster, *cluster.hosts)
    await as_client(cluster, lambda client: client.admin.create_topic("orders", partitions=1, replication=3))
    return image_of(cluster, "b1").cluster_id


async def found_second_cluster(cluster) -> CrashingStorage:
    cluster.isolate("b1")
    disk = await start_empty(cluster, "b1")
    await until_settled(cluster, "b1")
    return disk


def test_the_doctor_names_a_node_that_would_found_a_second_cluster() -> None:
    async def story(cluster) -> None:
        await grown(cluster)
        described = await as_client(cluster, lambda client: client.admin.describe_cluster())
        assert [each.text[:2] for each in examine(described, ()) if "--join" in each.text] == ["n1"]

    check(story, **GROWN)


def test_with_a_secret_it_waits_for_the_members_and_never_serves_alone() -> None:
    async def story(cluster) -> None:
        original = await grown(cluster)
        await start_empty(cluster, "b1")
        await cluster.until(lambda: cluster.members["b1"].ready, "ready")
        assert image_of(cluster, "b1").cluster_id == original

    check(story, secured=True, **GROWN)


@pytest.mark.parametrize("lost", ["an observer", "a majority"])
def test_the_members_query_it_although_it_is_not_fenced(lost: str) -> None:
    async def story(cluster) -> None:
        cluster.members["b1"].settings["join"] = None
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        original = image_of(cluster, "b1").cluster_id
        if lost == "an observer":
            await start_empty(cluster, "b1")
            await until_settled(cluster, *cluster.hosts)
            assert node_id(cluster, "b1") not in cluster.members["b1"].node.components.voters
        else:
            voters = cluster.members["b1"].node.components.voters
            cluster.kill(next(host for host in cluster.hosts[1:] if node_id(cluster, host) in voters))
        cluster.kill("b1")
        cluster.members["b1"].storage = storage = CrashingStorage(1)
        write_secret(storage)
        cluster.start("b1")
        for _ in range(60):
            await asyncio.sleep(0.1)
            assert not cluster.members["b1"].ready or image_of(cluster, "b1").cluster_id == original

    check(story, secured=True, brokers=1, observers=3)


def test_a_second_cluster_that_the_members_reach_is_never_settled() -> None:
    async def story(cluster) -> None:
        original = await grown(cluster)
        await start_empty(cluster, "b1")
        await until_settled(cluster, "b1")
        assert image_of(cluster, "b1").cluster_id == original

    with mock.patch("ottla.broker.node.FOUNDING_DELAY_S", 0.0):  # as on a loopback address
        check(story, **GROWN)


def test_it_joins_if_it_has_stored_nothing_and_starts_again_as_a_member() -> None:
    async def story(cluster) -> None:
        original, member = await grown(cluster), cluster.members["b1"]
        await found_second_cluster(cluster)
        assert image_of(cluster, "b1").cluster_id != original
        cluster.heal()
        await cluster.until(lambda: member.ready and image_of(cluster, "b1").cluster_id == original, "back")
        await until_settled(cluster, "b1")
        await cluster.stop("b1")
        cluster.start("b1")
        await until_settled(cluster, "b1")
        assert node_id(cluster, "b1") == 4
        assert 4 in image_of(cluster, "b1").topics["orders"].partitions[0].isr

    check(story, **GROWN)


def test_with_data_it_stops_at_each_start_and_keeps_them() -> None:
    async def write(client) -> None:
        async with client.producer() as producer:
            await producer.send("stray", b"only here")

    async def story(cluster) -> None:
        member = cluster.members["b1"]
        await grown(cluster)
        disk = await found_second_cluster(cluster)
        await as_client(cluster, write, ["b1"])
        cluster.excused.add("b1")
        cluster.heal()
        await cluster.until(lambda: member.process is None, "stopped")
        cluster.isolate("b1")
        cluster.start("b1")
        await cluster.until(lambda: member.process is None, "refused")
        assert [CODE in each for each in member.ends] == [True, True]
        member.storage.remove(Path("/b1", FILE_NAME))
        cluster.start("b1")
        await until_settled(cluster, "b1")
        assert "stray" in image_of(cluster, "b1").topics
        await cluster.stop("b1")
        cluster.heal()
        member.storage = disk  # it is mounted at last
        cluster.start("b1")
        await until_settled(cluster, *cluster.hosts)
        assert not cluster.violations

    check(story, **GROWN)


def test_a_cluster_with_another_secret_cannot_end_it() -> None:
    async def story(cluster) -> None:
        original, member = await grown(cluster), cluster.members["b1"]
        await cluster.stop("b1")
        member.storage = CrashingStorage(1)
        member.storage.mkdir(SECRET_FILE.parent)
        member.storage.open(SECRET_FILE, create=True).append(b"the secret of a cluster of its own")
        cluster.start("b1")
        await asyncio.sleep(20)
        assert member.ready
        assert image_of(cluster, "b1").cluster_id != original

    check(story, secured=True, **GROWN)


@pytest.mark.parametrize(("brokers", "observers"), [(1, 1), (3, 2)])
def test_empty_founders_that_were_a_majority_wait_for_the_recovery(brokers: int, observers: int) -> None:
    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        await asyncio.sleep(2)
        founders, survivor = cluster.hosts[:brokers], cluster.hosts[-1]
        for host in founders:
            cluster.kill(host)
        for host in founders:
            await start_empty(cluster, host)
        await asyncio.sleep(20)
        assert [cluster.members[host].node.state for host in founders] == ["forming"] * brokers
        await recover(cluster, survivor)
        await until_settled(cluster, *cluster.hosts)
        assert len({image_of(cluster, host).cluster_id for host in cluster.hosts}) == 1

    check(story, brokers=brokers, observers=observers)


def test_empty_nodes_that_wait_join_after_a_recovery() -> None:
    async def story(cluster) -> None:
        cluster.start_all()
        await until_settled(cluster, *cluster.hosts)
        for host in ("b2", "b3"):
            cluster.kill(host)
        for host in ("b2", "b3"):
            await start_empty(cluster, host)
        await asyncio.sleep(10)
        await recover(cluster, "b1")
        await until_settled(cluster, *cluster.hosts)

    check(story)


async def recover(cluster, host) -> None:
    async def request() -> None:
        url, rng = f"http://{cluster.members[host].address}", SeededRandomSource("recover")
        async with aiohttp.ClientSession() as session:
            found = await query_survivor(session, url, None, rng)
            await query_survivor(session, url, None, rng, BeginRecovery(found.challenge, found.cluster_id))

    await cluster.loop.spawn(CLIENT, request())
