"""A new coordinator replays what is live, and the guarantees hold while logs are kept that short."""

import asyncio
from unittest import mock

import pytest

from ottla.broker.coordinator.runtime import CoordinatorContext
from ottla.client.administration.schemas import ask_registry
from ottla.client.client import Client
from ottla.log.batch.records import batches_in
from tests.chaos import story as chaos
from tests.chaos.commands import default_kinds
from tests.soak.inconclusive import require_coverage

from .damage.scene import as_client, parts_of
from .short_histories import early_restart_points, short_histories
from .world import SimulatedCluster, simulate

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]

SETTINGS = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
COORDINATED = {"__consumer_offsets", "__transaction_state", "__share_group_state", "__schemas"}
PROGRAMS = {"shop-counts-changelog": "streams:shop:changelog", "connect-offsets": "connect:connect:offsets"}
ROUNDS = 80


async def work(client: Client, rounds: int = ROUNDS) -> None:
    for topic in ("jobs", "ordinary", *PROGRAMS):
        config = {} if topic == "jobs" else {"cleanup.policy": "compact"}
        config |= {"owner": PROGRAMS[topic]} if topic in PROGRAMS else {}
        await client.admin.create_topic(topic, partitions=1, replication=3, config=config)
    async with client.queue("jobs", group="workers") as queue:
        for number in range(rounds):
            async with client.transaction("writer") as transaction:
                for topic in ("jobs", "ordinary", *PROGRAMS):
                    transaction.send_nowait(topic, b"%d" % number, key=b"key")
                await transaction.commit_offsets({("jobs", 0): number}, "group")
            async with await queue.take():
                pass
            await ask_registry(client.cluster, "PUT", "config", body={"compatibility": ("FULL", "NONE")[number % 2]})
            if not number:  # as earlier releases created them
                for topic in ("__consumer_offsets", "__transaction_state"):
                    await client.admin.alter_topic_config(topic, {"segment.bytes": 100 << 20})


async def state_of(client: Client) -> list[object]:
    return [
        (await client.admin.describe_group("group")).partitions,
        (await client.admin.describe_queue("jobs", "workers")).waiting,
        [(each.transactional_id, each.state) for each in (await client.admin.list_transactions())[0]],
        await ask_registry(client.cluster, "GET", "config"),
    ]


async def values(client: Client, topic: str) -> list[bytes]:
    async with client.consumer(topic) as consumer:
        return [record.value async for record in consumer.read_to_end()]


def test_failovers_and_restores_read_what_is_live() -> None:
    loaded: list[tuple[str, int]] = []

    def decode(context, data, original=CoordinatorContext._decode_checked):
        loaded.append((context.replica.name.topic, len(list(batches_in(data)))))
        return original(context, data)

    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, work)
        await asyncio.sleep(20)
        before = await as_client(cluster, state_of)
        for host in cluster.hosts:
            cluster.kill(host)
            await asyncio.sleep(5)
            assert await as_client(cluster, state_of) == before
            cluster.start(host)
            await cluster.until_ready()
            await cluster.until(cluster.in_sync, "in sync")
            assert not parts_of(cluster, host).manager.absent.fresh_starts
        for topic in ("ordinary", *PROGRAMS):
            found = await as_client(cluster, lambda client, topic=topic: values(client, topic))
            assert found[-1] == b"%d" % (ROUNDS - 1)
            assert len(found) == ROUNDS if topic == "ordinary" else len(found) < 20

    with short_histories(), mock.patch.object(CoordinatorContext, "_decode_checked", decode):
        outcome = simulate(0, story, settings=SETTINGS)
    assert outcome.error is None, repr(outcome.error)
    assert {topic for topic, _ in loaded} == COORDINATED
    assert max(batches for _, batches in loaded) < ROUNDS / 2, loaded


def test_a_load_finds_the_damage_that_the_start_has_not_read() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, lambda client: work(client, 10))
        await asyncio.sleep(5)
        before = await as_client(cluster, state_of)
        victim, member = parts_of(cluster).node_id, cluster.members["b3"]
        [log] = [each for each in parts_of(cluster).logs.logs() if each.topic_partition.topic == "__consumer_offsets"]
        cluster.kill("b3")
        member.storage.rot(log.active_segment.path, 80, 1)
        await asyncio.sleep(5)
        cluster.start("b3")
        await cluster.until_ready()
        await cluster.until(cluster.in_sync, "in sync")
        assert not parts_of(cluster).logs.quarantined
        order = {("__consumer_offsets", 0): sorted((1, 2, 3), key=lambda each: each != victim)}
        await as_client(cluster, lambda client: client.admin.move_partitions(order, pin=False))
        await as_client(cluster, lambda client: client.admin.elect_leaders(order))
        await cluster.until(lambda: bool(parts_of(cluster).logs.quarantined), "quarantined")
        assert await as_client(cluster, state_of) == before

    with early_restart_points():
        outcome = simulate(0, story, settings=SETTINGS | {"auto_leader_rebalance_enable": False})
    assert outcome.error is None, repr(outcome.error)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("workload", "seed"), [*((name, 0) for name in ("idem", "txn", "copy", "group", "streams", "jobs")), ("keys", 1)]
)
def test_the_guarantees_hold_under_faults(workload: str, seed: int) -> None:
    with short_histories():
        verdict = chaos.run_seed(
            seed, chaos.Config(workload=workload, nemeses=default_kinds(workload), seconds=30)
        ).verdict
    assert verdict.valid is not False, f"{verdict.bad_error_types}: {str(verdict.errors)[:2000]}"
    require_coverage(verdict.valid is True, verdict.invalid_because)
