"""A cluster that is restored from a backup of a busy one has all its data of one moment."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.cli.main import run
from ottla.client.testing import LocalCluster, cluster

from .backed_up import newest, topic_of
from .clients import PARTITIONS, TOPICS, Clients, Row, read_all

pytestmark = pytest.mark.slow

SECONDS_MAX = 300
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": "2000", "min.cleanable.dirty.ratio": "0.01"}

Rows = dict[str, list[Row]]
"""The records of each topic."""


@pytest.fixture(scope="module")
def key(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    file.chmod(0o600)
    return file


@pytest.fixture(scope="module")
def servers(key: Path) -> Iterator[LocalCluster]:
    with cluster(3, secret_file=str(key), log_cleaner_backoff_ms=100) as running:
        yield running


def as_admin(servers: LocalCluster) -> ottla.Client:
    return ottla.connect(servers, user="admin", password="secret")


async def type_(servers: LocalCluster, key: Path, *words: str) -> None:
    assert await asyncio.to_thread(run, [*words, "--secret-file", str(key), "--servers", ",".join(servers)]) == 0


async def prepare(servers: LocalCluster) -> None:
    async with ottla.connect(servers) as client:
        for topic in TOPICS:
            await client.admin.create_topic(
                topic, partitions=PARTITIONS, config=COMPACTED if topic == "prices" else {"retention.ms": 10**9}
            )
        await client.admin.add_user("admin", "secret", is_super=True)
        await client.admin.add_user("ann", "hers")
        await client.admin.grant("ann", "consume", "orders", groups="billing")
        await client.admin.set_quota({"produce": 1e9}, user="ann")
        await client.admin.set_queue("workers", attempts=3)
        await client.admin.set_security_mode("on")
    async with as_admin(servers) as client:
        for node in (1, 2, 3):  # so that the logs have several leader epochs
            await client.admin.drain_node(node)
            async with client.producer() as producer:
                await asyncio.gather(*(producer.send("orders", b"first", partition=number) for number in range(2)))
            await client.admin.undrain_node(node)


async def test_everything_is_there_again(servers: LocalCluster, key: Path, tmp_path: Path) -> None:
    async with asyncio.timeout(SECONDS_MAX):
        await prepare(servers)
        async with as_admin(servers) as client:
            clients = Clients(client)
            async with clients.working():
                await clients.until(100)
                await clients.until_all_have_worked()
                await type_(servers, key, "backup", "create", str(tmp_path))
                await clients.until(30)
            before = {topic: await read_all(client, topic) for topic in TOPICS}
        made = await asyncio.to_thread(newest, tmp_path)
        ends = {(topic.name, log.partition): log.end for topic in made.topics for log in topic.logs}
        assert all(len({part.epoch for part in log.parts}) and log.end for log in topic_of(made, "orders").logs)

        with cluster(3, secret_file=str(key)) as new:
            await type_(new, key, "backup", "restore", str(tmp_path), "--insecure")
            async with ottla.connect(new) as client:
                after = {topic: await read_all(client, topic) for topic in TOPICS}
                for topic in ("orders", "jobs"):
                    assert after[topic] == [row for row in before[topic] if row[1] < ends[topic, row[0]]]
                check_transactions(before, after, ends)
                check_prices(clients, after["prices"], ends)
                await check_groups(client, ends)
                await check_jobs(client, clients, after["jobs"])
                await check_users(new, client)
            await check_replicas(new, after)


def check_transactions(
    before: dict[str, list[Row]], after: dict[str, list[Row]], ends: dict[tuple[str, int], int]
) -> None:
    """Check that each transaction is in all its partitions, or was not committed at that moment and is in none."""
    found = [{row[4] for row in after[topic] if row[0] == number} for topic in ("left", "right") for number in range(2)]
    assert found[0]
    assert all(each == found[0] for each in found)
    for topic in ("left", "right"):
        old = [row for row in before[topic] if row[1] < ends[topic, row[0]] and row[4] in found[0]]
        assert after[topic] == old


def check_prices(clients: Clients, after: list[Row], ends: dict[tuple[str, int], int]) -> None:
    """Check the last price of each key. Compaction may remove the older ones at any time."""
    last: dict[bytes, tuple[int, bytes | None]] = {}
    for (partition, offset), (name, value) in sorted(clients.prices.items()):
        if offset < ends["prices", partition]:
            last[name] = offset, value
    found = {row[3]: (row[1], row[4]) for row in after}
    assert found == last
    assert len(after) < len([place for place in clients.prices if place[1] < ends["prices", place[0]]])


async def check_groups(client: ottla.Client, ends: dict[tuple[str, int], int]) -> None:
    group = await client.admin.describe_group("billing")
    committed = {each.partition: each.committed for each in group.partitions}
    assert all(0 < (committed[number] or 0) <= ends["orders", number] for number in range(PARTITIONS))


async def check_jobs(client: ottla.Client, clients: Clients, jobs: list[Row]) -> None:
    """Check that workers get every unfinished job, and of the finished ones only those since the backup."""
    described = await client.admin.describe_queue("jobs", "workers")
    places = {row[:2] for row in jobs}
    left = places - clients.done
    got: set[tuple[int, int]] = set()
    async with client.queue("jobs", group="workers") as queue:
        async for job in queue:
            async with job:
                got.add((job.partition, job.offset))
            if len(got) >= described.waiting and left <= got:
                break
    assert len(got) < len(places), "finished jobs do not come again"
    configs = {entry.name: entry.value for entry in await client.admin.group_config("workers")}
    assert configs["share.delivery.count.limit"] == "3"


async def check_users(new: LocalCluster, client: ottla.Client) -> None:
    assert [user.name for user in await client.admin.list_users()] == ["admin", "ann"]
    assert (await client.admin.test_acl("ann", "read", "topic:orders")).allowed
    assert [quota.limits for quota in await client.admin.list_quotas()] == [{"produce": 1e9}]
    await client.admin.set_security_mode("on")
    async with ottla.connect(new, user="ann", password="hers") as ann:
        assert await read_all(ann, "orders")
    with pytest.raises(ottla.AuthenticationFailed):
        async with ottla.connect(new, user="ann", password="wrong"):
            pass


async def check_replicas(new: LocalCluster, after: Rows) -> None:
    """Check that followers keep all records when they become leaders, and old leaders when they come back."""
    for node in (1, 2, 3):
        await asyncio.to_thread(new.kill, node)
        async with as_admin(new) as client:
            async with client.producer() as producer:
                await producer.send("orders", b"new", partition=0)
            found = await read_all(client, "orders")
            assert [row for row in found if row[4] != b"new"] == after["orders"]
            assert len(found) == len(after["orders"]) + node
        await asyncio.to_thread(new.start, node)
