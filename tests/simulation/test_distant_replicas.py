"""Replicas, Raft and node streams on slow, long and half-working links. All times are virtual."""

import asyncio
from random import Random
from unittest import mock

import pytest

from ottla.broker.replication.replica_manager import ReplicaManager

from .distant_replicas import MB, Scene, acknowledged_rate, distant_rate, node_returns, play
from .invariants import check_equal_logs
from .signals import image_of, node_id

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("mbit", "megabytes"), [(40, 24), pytest.param(2, 4, marks=pytest.mark.nightly)])
def test_catching_up_uses_the_link_and_delays_no_write(mbit: int, megabytes: int) -> None:
    found = node_returns(mbit, megabytes)
    assert found.bytes_per_s > mbit * MB / 8 / 2
    assert found.received_per_stored < 1.1
    assert found.median_write_s < 0.1
    assert found.p90_write_s < 0.2


@pytest.mark.parametrize(("throttle", "nodes"), [("leader", 2), ("follower", 1)])
def test_a_throttle_covers_a_returning_node(throttle: str, nodes: int) -> None:
    found = node_returns(1000, 3 * nodes, throttle=throttle, batch=50_000)
    assert 0.3 * MB < found.bytes_per_s / nodes < 0.8 * MB


@pytest.mark.parametrize("is_in_sync", [True, pytest.param(False, marks=pytest.mark.nightly)])
def test_a_partition_moves_several_reads_per_round_trip(is_in_sync: bool) -> None:
    assert distant_rate(0.06, 30 if is_in_sync else 80, is_in_sync=is_in_sync) > 3 * MB / 0.06


def test_large_appends_do_not_wait_for_a_distant_fetch() -> None:
    assert acknowledged_rate(0.06, 30) > 3 * MB / 0.06


def test_a_replica_that_may_not_join_stays_caught_up_despite_a_throttle() -> None:
    async def story(s: Scene) -> None:
        await s.create()
        rates = {f"{side}.replication.throttled.rate": 10_000 for side in ("leader", "follower")}
        await s.client.admin.alter_broker_config(None, rates)
        await s.fall_behind(0.001, 1000)
        with mock.patch.object(ReplicaManager, "may_join_isr", return_value=False):
            s.cluster.start(s.follower)
            await asyncio.sleep(3)
            await s.fill(2, 100_000)
            await s.until_copied(1)

    play(story)


def test_a_response_that_takes_long_is_sent_once() -> None:
    async def story(s: Scene) -> None:
        await s.create()
        s.cluster.limit_bandwidth(s.follower, MB / 2)
        await s.fill(1)
        await s.until_copied(25)
        assert s.cluster.bytes_carried(s.leader, s.follower) < 1.2 * MB

    play(story)


def test_followers_that_receive_nothing_leave_the_isr_for_good() -> None:
    async def story(s: Scene) -> None:
        await s.create()
        s.cluster.drop_large_packets(s.leader, s.cluster.hosts)
        await s.fill(0.01, 10_000)
        leader = s.replicas(s.leader)[0].leader
        await s.cluster.until(lambda: len(leader.isr.committed) == 1, "shrunk", 10)
        epoch = leader.isr.partition_epoch
        await asyncio.sleep(12)
        assert leader.isr.partition_epoch == epoch

    play(story)


def test_both_ends_notice_a_cut_link() -> None:
    async def story(s: Scene) -> None:
        await s.create()
        follower = s.replicas(s.leader)[0].leader.followers[node_id(s.cluster, s.follower)]
        dialling = s.components(s.follower).apis._dial_coordinator(node_id(s.cluster, s.leader))
        coordinator = await s.cluster.loop.spawn(s.cluster.members[s.follower].process, dialling)
        assert not coordinator.closed
        session = follower.session
        s.cluster.cut_link(s.leader, s.follower)
        await s.cluster.until(lambda: session.closed and coordinator.closed, "noticed", 10)

    play(story)


@pytest.mark.parametrize("flush", ["ack", "os"])
def test_a_follower_stops_at_its_limit_of_unsynced_bytes(flush: str) -> None:
    async def story(s: Scene) -> None:
        await s.create(flush=flush)
        await s.fill(0.001, 1000)  # with flush=ack, the fetch after the first batch of an epoch waits for its sync
        await asyncio.sleep(1)
        s.components(s.follower).logs.managers[0]._shared.unsynced_bytes_max = MB
        s.cluster.hang_syncs(s.follower)
        await s.fill(6, 100_000)
        await asyncio.sleep(7)
        assert MB <= s.stored() <= 2.1 * MB
        s.cluster.heal()
        await s.until_copied()

    play(story)


@pytest.mark.parametrize(
    ("role", "settings"),
    [("voter", {}), ("observer", {}), ("voter", {"raft_snapshot_entries": 10, "raft_log_entries_kept": 0})],
    ids=["appends", "observer", "snapshot"],
)
def test_metadata_crosses_a_slow_link_once(role: str, settings: dict) -> None:
    async def story(s: Scene) -> None:
        cluster = s.cluster
        voters = [host for host in cluster.hosts[:3] if not s.components(host).quorum.is_leader]
        host = cluster.hosts[3] if role == "observer" else voters[0]
        await cluster.stop(host)
        config = {"leader.replication.throttled.replicas": ",".join(f"{n}:9" for n in range(700 if settings else 1500))}
        for number in range(20):
            await s.client.admin.create_topic(f"t{number}", partitions=1, replication=1, config=config)
        cluster.limit_bandwidth(host, 100_000, outgoing=False)
        before = cluster.bytes_carried(target=host)
        cluster.start(host)
        await cluster.until(lambda: s.components(host) and len(image_of(cluster, host).topics) >= 20, "copied", 30)
        await asyncio.sleep(8 if role == "observer" else 12)  # any copies follow
        assert cluster.bytes_carried(target=host) - before < 330_000

    play(story, settings=settings, observers=int(role == "observer"))


def test_pushed_logs_equal_their_leaders_after_any_interruption(seed: int) -> None:
    rng = Random(seed)

    async def story(s: Scene) -> None:
        cluster = s.cluster
        await s.create(3, flush=rng.choice(["os", "ack"]))
        cluster.delay(s.follower, rng.uniform(0, 0.1))
        cluster.limit_bandwidth(s.follower, rng.choice([4, 40, 1000]) * MB)
        for _ in range(8):
            await s.fill(0.3, rng.choice([5_000, 30_000, 100_000]))
            await asyncio.sleep(rng.uniform(0, 0.3))
            match rng.randrange(4):
                case 0:
                    cluster.reset(*rng.sample(cluster.hosts, 2))
                case 1:
                    await s.fall_behind(0.5, 20_000)
                    await s.come_back()
                case 2:
                    cluster.kill(s.leader)
                    cluster.start(s.leader)
                    await cluster.until_ready()
        cluster.heal()
        await cluster.until(cluster.in_sync, "in sync", 120)
        await asyncio.sleep(3)
        check_equal_logs(cluster)

    play(story, seed, settings={"replica_fetch_max_bytes": rng.choice([8_000, 50_000, MB])})
