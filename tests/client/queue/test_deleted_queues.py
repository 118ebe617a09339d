"""The metrics and the automatic configs of a queue end with it. The configs that a user has set stay."""

import aiohttp
import pytest

from ottla.broker.api import queue_defaults
from ottla.broker.share import share_partition_manager
from ottla.client.administration.configs import alter_group_configs
from ottla.client.queue.membership import ShareMembership
from ottla.client.testing import cluster
from ottla.common.dead_letters import PER_TOPIC_CONFIG, TOPIC_CONFIG
from tests.helpers.polling import until

from .queues import client

pytestmark = pytest.mark.slow

__all__ = ["client"]  # a fixture


@pytest.fixture(scope="module")
def servers():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(queue_defaults, "SWEEP_S", 0.5)
        patch.setattr(share_partition_manager, "SWEEP_S_MIN", 0.05)
        with cluster(num_partitions=1) as running:
            yield running


async def work(client, name, **options):
    async with client.queue(name, group=name, **options) as queue, client.producer() as producer:
        await producer.send(name, b"job")
        await (await queue.take()).ack()


async def own_configs(client, group):
    return {each.name: each.value for each in await client.admin.group_config(group) if each.source == "group"}


@pytest.mark.parametrize("deleted", ["group", "topic"])
async def test_the_metrics_of_a_queue_end_with_it(client, servers, deleted):
    async def series(name):
        async with aiohttp.request("GET", f"http://{servers.servers[0]}/metrics") as response:
            lines = (await response.text()).splitlines()
        return [line for line in lines if line.startswith("ottla_queue_") and f'"{name}"' in line]

    async def is_forgotten():
        return not await series(deleted)

    await work(client, "lasting")
    await work(client, deleted)
    await until(lambda: series(deleted))
    await getattr(client.admin, f"delete_{deleted}")(deleted)
    await until(is_forgotten)
    assert any("taken_total" in line for line in await series("lasting"))


@pytest.mark.parametrize(
    ("name", "before", "after"),
    [
        ("plain", {}, {}),
        ("same-values", {"share.auto.offset.reset": "earliest"}, {"share.retry.delay.ms": "1000"}),
        ("named", {"share.delivery.count.limit": "2"}, {TOPIC_CONFIG: "dlq.mine"}),
        ("per-topic", {PER_TOPIC_CONFIG: "true"}, {}),
    ],
)
async def test_only_the_configs_of_users_outlive_a_queue(client, name, before, after):
    await alter_group_configs(client.cluster, name, before)
    await work(client, name, start="latest")
    await alter_group_configs(client.cluster, name, after)
    await client.admin.delete_group(name, validate_only=True)
    assert "share.retry.delay.max.ms" in await own_configs(client, name)
    await client.admin.delete_group(name)
    assert await own_configs(client, name) == before | after


async def test_the_configs_that_an_earlier_release_has_left_are_removed(client):
    async def is_removed():
        return await own_configs(client, "old") == chosen

    await work(client, "lasting")
    chosen = {"share.delivery.count.limit": "2"}
    left = {TOPIC_CONFIG: "dlq.old", PER_TOPIC_CONFIG: "true", queue_defaults.START: "earliest"}
    await alter_group_configs(client.cluster, "old", chosen | left | queue_defaults.LEVEL_5_RETRIES)
    await until(is_removed)
    assert TOPIC_CONFIG in await own_configs(client, "lasting")


@pytest.mark.parametrize("chosen", [{}, {"share.delivery.count.limit": "5", "share.retry.delay.max.ms": "600000"}])
async def test_a_queue_with_the_automatic_retries_of_an_earlier_release_gets_the_present_ones(client, chosen):
    await work(client, name := f"earlier-{len(chosen)}")
    defaults = await own_configs(client, name)
    first_ms, longest_ms = (int(defaults[each]) for each in queue_defaults.RETRIES)
    delays_ms = [min(first_ms << n, longest_ms) for n in range(int(defaults[queue_defaults.ATTEMPTS]) - 1)]
    assert (delays_ms[0], sum(delays_ms) // 3_600_000) == (1_000, 8)
    earlier = {**queue_defaults.LEVEL_5_RETRIES, queue_defaults.ATTEMPTS: None}
    automatic = ",".join(defaults.keys() - {queue_defaults.ATTEMPTS})
    await alter_group_configs(client.cluster, name, {**earlier, queue_defaults.AUTOMATIC: automatic})
    await alter_group_configs(client.cluster, name, chosen)
    await work(client, name)
    assert await own_configs(client, name) == defaults | chosen


async def test_a_worker_that_returns_to_its_deleted_queue_gets_the_defaults_again(client):
    await work(client, "again")
    defaults = await own_configs(client, "again")
    await client.admin.delete_group("again")
    await ShareMembership(client.cluster, "again", ["again"], "worker").heartbeat()
    assert await own_configs(client, "again") == defaults
