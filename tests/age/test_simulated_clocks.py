"""One clock decides nothing permanent: whole nodes and workers in the simulator."""

import asyncio
from contextlib import nullcontext
from functools import partial
from unittest import mock

import pytest
from aiohttp import ClientSession

from ottla.backup.contents import Backup, StoredFile, encode_backup
from ottla.broker.server import coordinators
from ottla.client.cluster.cluster_time import ClusterTime
from ottla.streams import App, tumbling
from ottla.streams.runtime.worker import ApplicationWorker
from tests.chaos import story as chaos
from tests.helpers.fake_clock import DAY_S, HOUR_S
from tests.simulation.signals import as_client, check
from tests.simulation.tiered import run_tiered
from tests.soak.known_faults import expected_failure, known_fault

pytestmark = pytest.mark.slow

YEAR_S = 365 * DAY_S
GRACE_S = 30
SETTINGS = {
    "log_retention_check_interval_ms": 500,
    "offsets_retention_check_interval_ms": 500,
    "offsets_retention_minutes": 60,
    "clock_jump_grace_ms": GRACE_S * 1000,
}


async def send(client):
    async with client.producer() as producer:
        for partition in range(3):
            await producer.send("orders", b"x", partition=partition)


async def begin(cluster):
    cluster.start_all()
    await cluster.until_ready()
    await as_client(
        cluster, lambda client: client.admin.create_topic("orders", 3, config={"retention.ms": 7 * DAY_S * 1000})
    )
    await as_client(cluster, send)


async def post(address, client):
    """Let a node stamp a record, for a topic that refuses the time of a wrong clock."""
    await client.admin.create_topic("jobs", 1, config={"message.timestamp.before.max.ms": 60_000})
    await asyncio.sleep(1)
    async with (
        ClientSession() as http,
        http.post(f"http://{address}/v1/topics/jobs/records", json={"value": {"data": 1}}) as response,
    ):
        assert response.ok, await response.text()


def log_starts(cluster):
    logs = [each for member in cluster.running() for each in member.node.components.logs.logs()]
    return {each.log_start_offset for each in logs if each.topic_partition.topic == "orders"}


async def problems(cluster):
    described = await as_client(cluster, lambda client: client.admin.describe_cluster())
    return {f"b{n.details.node_id}": n.details.clock.kind for n in described.nodes if n.details and n.details.clock}


def host_that(cluster, leads):
    return next(each.host for each in cluster.running() if each.node.components.quorum.is_leader == leads)


@pytest.mark.quick_cases(skew_s=1)
@pytest.mark.parametrize("skew_s", [YEAR_S, -YEAR_S])
@pytest.mark.parametrize("who", ["controller", "follower", "starting", "isolated"])
def test_a_node_with_a_wrong_clock_is_named_and_nothing_is_lost(who, skew_s):
    groups = [f"g{number}" for number in range(6)]

    async def commit(client):
        async with client.transaction("t") as transaction:
            for group in groups:
                await transaction.commit_offsets({("orders", 0): 1}, group)

    async def story(cluster):
        await begin(cluster)
        await as_client(cluster, commit)
        host = host_that(cluster, leads=who == "controller")
        if who == "starting":
            cluster.kill(host)
        if who == "isolated":
            cluster.isolate(host)
        cluster.skew(host, skew_s)
        cluster.start_all()
        await asyncio.sleep(6)
        cluster.heal()
        await cluster.until(cluster.in_sync, "in sync")
        assert await problems(cluster) == {host: "skewed"}
        await as_client(cluster, send)  # its timestamps are judged by the cluster time
        await as_client(cluster, commit)
        await as_client(cluster, partial(post, cluster.members[host].address))
        cluster.skew(host, 0)
        await asyncio.sleep(3)
        assert await problems(cluster) == {}
        assert log_starts(cluster) == {0}
        listed = await as_client(cluster, lambda client: client.admin.list_groups())
        assert sorted(group.group_id for group in listed.groups) == groups

    check(story, settings=SETTINGS)


@pytest.mark.parametrize("seed", range(3))
def test_the_last_majority_decides_between_two_of_three_nodes(seed):
    async def story(cluster):
        await begin(cluster)
        cluster.kill("b3")
        await asyncio.sleep(5)
        cluster.kill("b1")
        cluster.skew("b1", -YEAR_S)
        cluster.start("b1")
        await asyncio.sleep(15)
        assert await problems(cluster) == {"b1": "skewed"}
        await as_client(cluster, send)

    check(story, seed, settings=SETTINGS)


def test_two_nodes_that_disagree_delete_nothing_until_the_third_decides():
    async def story(cluster):
        await begin(cluster)
        for host in cluster.hosts:
            cluster.kill(host)
        cluster.skew("b1", YEAR_S)
        cluster.start("b1")
        cluster.start("b2")
        await asyncio.sleep(20)
        assert await problems(cluster) == {"b1": "unconfirmed", "b2": "unconfirmed"}
        cluster.start_all()
        await asyncio.sleep(8)
        assert await problems(cluster) == {"b1": "skewed"}
        assert log_starts(cluster) == {0}

    check(story, settings=SETTINGS)


@pytest.mark.parametrize("brokers", [1, 3])
def test_a_laptop_works_at_once_after_its_sleep_and_deletes_in_the_end(brokers):
    async def story(cluster):
        await begin(cluster)
        cluster.loop.passed_s += 8 * DAY_S
        await as_client(cluster, send)
        await cluster.until(lambda: log_starts(cluster) == {1}, "deleted", GRACE_S + 10)
        logs = cluster.members["b1"].node.components.logs.logs()
        assert {len(each._producers) for each in logs if each.topic_partition.topic == "orders"} == {2}, "for retries"
        assert await problems(cluster) == {}

    check(story, brokers=brokers, settings=SETTINGS)


@pytest.mark.parametrize(
    ("brokers", "restarts", "machine"),
    [pytest.param(1, 0, "one", marks=pytest.mark.smoke), (1, 2, "one"), (3, 0, "one"), (3, 0, None), (3, 2, None)],
    ids=["one", "restarted", "processes", "machines", "restarted machines"],
)
def test_a_jump_of_all_clocks_postpones_deletions(brokers, restarts, machine):
    async def story(cluster):
        await begin(cluster)
        await asyncio.sleep(3)
        cluster.loop.passed_s = YEAR_S
        for _ in range(restarts):
            for host in cluster.hosts:
                cluster.kill(host)
            cluster.start_all()
            await cluster.until_ready()
            await asyncio.sleep(3)
        await asyncio.sleep(5)
        assert await problems(cluster) == dict.fromkeys(cluster.hosts, "jumped")
        cluster.loop.passed_s = 0
        await asyncio.sleep(GRACE_S if restarts else 4)
        assert await problems(cluster) == {}
        assert log_starts(cluster) == {0}

    check(story, brokers=brokers, settings=SETTINGS | ({"machine": machine} if machine else {}))


@pytest.mark.parametrize("brokers", [1, 3])
def test_records_that_expire_by_a_forward_clock_step_stay_in_the_trash_for_its_retention(brokers):
    async def undelete(client):
        assert [(each.name, each.records) for each in await client.admin.list_trash()] == [("orders", 3)]
        await client.admin.undelete_topic("orders", "back")
        async with client.consumer("back") as consumer:
            assert [record.value async for record in consumer.read_to_end()] == [b"x"] * 3

    async def story(cluster):
        await begin(cluster)
        cluster.loop.passed_s = YEAR_S
        await cluster.until(lambda: log_starts(cluster) == {1}, "deleted", GRACE_S + 10)
        cluster.loop.passed_s = 0
        await asyncio.sleep(GRACE_S + 10)
        await as_client(cluster, undelete)
        (item,) = await as_client(cluster, lambda client: client.admin.list_trash())
        assert item.expires_ms < cluster.members["b1"].node.clock.now_ms() + 7 * DAY_S * 1000

    check(story, brokers=brokers, settings=SETTINGS)


def test_a_node_without_a_quorum_deletes_nothing_after_a_jump():
    async def story(cluster):
        await begin(cluster)
        cluster.loop.passed_s = YEAR_S
        await asyncio.sleep(5)
        for host in "b2", "b3":
            cluster.kill(host)
        await asyncio.sleep(2 * GRACE_S)
        assert log_starts(cluster) == {0}

    check(story, settings=SETTINGS)


def test_a_stall_of_the_node_ends_no_lock_session_or_transaction():
    async def work(cluster, client):
        attempts, lost, is_over = [], [], asyncio.Event()

        async def handle(job):
            attempts.append(job.attempt)
            await is_over.wait()

        async with (
            client.queue("orders", group="workers") as queue,
            client.consumer("orders", group="readers", on_lost=lost.append) as consumer,
            client.transaction("writer", timeout_s=30) as transaction,
        ):
            running = asyncio.create_task(queue.run(handle, concurrency=8))
            await anext(aiter(consumer))
            await transaction.send("orders", b"before", partition=0)
            await asyncio.sleep(3)
            member_id = consumer.member_id
            cluster.pause("b1")
            await asyncio.sleep(50)
            cluster.resume("b1")
            await asyncio.sleep(5)
            await transaction.send("orders", b"after", partition=1)
            await asyncio.sleep(5)
            (described,) = (await client.admin.describe_group("readers")).members
            assert (attempts, described.member_id) == ([1, 1, 1], member_id)
            is_over.set()
            queue.stop()
            await running

    async def story(cluster):
        await begin(cluster)
        await as_client(cluster, partial(work, cluster))

    check(story, brokers=1)


@pytest.mark.parametrize("restarts", [False, True])
def test_one_machine_reports_a_clock_that_has_jumped_back(restarts):
    async def story(cluster):
        await begin(cluster)
        await asyncio.sleep(3)
        if restarts:
            cluster.kill("b1")
        cluster.skew("b1", -YEAR_S)
        cluster.start_all()
        await asyncio.sleep(3)
        assert await problems(cluster) == {"b1": "jumped"}
        assert "has jumped back by 365 days" in cluster.loop.trace.tail()

    check(story, brokers=1)


async def sell(client):
    async with client.producer(key=int, value=int) as producer:
        await producer.send("sales", 1, key=1)


async def run_worker(cluster, app):
    await begin(cluster)
    for topic in "sales", "totals":
        await as_client(cluster, lambda client, topic=topic: client.admin.create_topic(topic, 1))
    worker = cluster.loop.spawn("worker", ApplicationWorker(app, cluster.servers[0], None, identity="w").run())
    await asyncio.sleep(5)
    return worker


@pytest.mark.quick_cases(hosts=2)
@pytest.mark.parametrize("is_repartitioned", [False, True])
@pytest.mark.parametrize(
    ("hosts", "skews_s"),
    [
        ("worker", (2 * HOUR_S, 2 * HOUR_S, 0)),
        ("worker", (40, 40, 0)),
        ("worker", (-YEAR_S, -YEAR_S, 0)),
        ("b1", (2 * HOUR_S, 2 * HOUR_S, 0)),
        ("b1 worker", (YEAR_S, 0, 0)),
        ("b1 worker client", (DAY_S, DAY_S)),  # a laptop has slept
    ],
)
def test_no_clock_makes_the_records_of_a_streams_application_late(hosts, skews_s, is_repartitioned):
    app = App("sales", idle="10s")
    sales = app.stream("sales", key=int, value=int)
    sales = sales.key_by(abs, key=int) if is_repartitioned else sales
    sales.window(tumbling("2s", grace=0)).count("counts").final().to("totals")

    async def total(client):
        async with client.consumer("totals", value=int) as consumer:
            return sum([record.value async for record in consumer.read_to_end()])

    async def story(cluster):
        worker = await run_worker(cluster, app)
        for skew_s in skews_s:
            await as_client(cluster, sell)
            await asyncio.sleep(1)
            cluster.loop.skews_s = dict.fromkeys(hosts.split(), skew_s)
            await asyncio.sleep(25)
        assert not worker.done(), worker.result()
        assert await as_client(cluster, total) == len(skews_s)

    check(story, brokers=1)


@pytest.mark.parametrize(
    "late_s", [0, pytest.param(10, marks=known_fault("the worker learns of the new time after over 3 s"))]
)
def test_a_window_counts_the_records_that_follow_a_jump_of_all_machines(late_s):
    app = App("sales", idle="3s")
    app.stream("sales", key=int, value=int).window(tumbling("2s", grace=0)).count("counts").final().to("totals")

    async def totals(client):
        async with client.consumer("totals", value=int) as consumer:
            return [record.value async for record in consumer.read_to_end()]

    async def story(cluster):
        worker = await run_worker(cluster, app)
        with mock.patch.object(ClusterTime, "note") if late_s else nullcontext():
            cluster.loop.passed_s += 8 * DAY_S
            await as_client(cluster, sell)
            await asyncio.sleep(late_s)
        await asyncio.sleep(25)
        assert not worker.done(), worker.result()
        assert await as_client(cluster, totals) == [1], "the window lacks its record"

    with expected_failure("the window lacks its record"):
        check(story, brokers=3)


def test_the_last_backup_is_the_newest_whatever_the_clock_has_shown():
    names = []
    for time_s in 1, YEAR_S, 2, 3:
        backup = Backup(1, time_s * 1000 + 7, "cluster", "", StoredFile("", 0), (), None, True, ())
        names.append(encode_backup(backup, names)[0])
    assert names == sorted(names)
    assert names[0].startswith("19700101-000001-007-")


def test_a_delay_counts_from_the_cluster_time():
    async def work(client):
        async with client.producer() as producer, client.queue("jobs", group="workers") as queue:
            await producer.send("jobs", b"later", partition=0, delay_s=1800)
            await producer.send("jobs", b"now", partition=0)
            assert (await queue.take()).value == b"now"

    async def story(cluster):
        await begin(cluster)
        cluster.loop.skews_s["client"] = -HOUR_S
        await as_client(cluster, work)

    check(story, brokers=1)


def test_a_jump_of_one_machine_expires_no_token_transactional_id_producer_or_tombstone():
    compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "segment.ms": 1000}

    async def story(cluster):
        await begin(cluster)
        node = cluster.members["b1"].node.components

        async def write(client, name):
            await client.admin.add_token("ann", expires_s=DAY_S)
            async with client.transaction(name) as transaction:
                await transaction.send("table", None, key=name.encode())
                await transaction.commit_offsets({("orders", 0): 1}, name)
            await asyncio.sleep(5)

        async def counts(client):
            async with client.consumer("table") as consumer:
                tombstones = [record async for record in consumer.read_to_end()]
            (table,) = (each for each in node.logs.logs() if each.topic_partition.topic == "table")
            ids = (await client.admin.list_transactions()).transactions
            groups = (await client.admin.list_groups()).groups
            return [*map(len, (tombstones, table._producers, ids, groups, node.machine.image.security.tokens))]

        async def work(client):
            await client.admin.add_user("ann", "a long password")
            await client.admin.create_topic("table", 1, config=compacted)
            await write(client, "before")
            cluster.loop.passed_s = YEAR_S
            await write(client, "during")
            assert await counts(client) == [2] * 5
            await asyncio.sleep(GRACE_S)
            await write(client, "after")
            assert await counts(client) == [2] * 5

        await as_client(cluster, work)

    with mock.patch.object(coordinators, "TRANSACTION_SWEEP_S", 1):
        check(story, brokers=1, secured=True, settings=SETTINGS | {"log_cleaner_backoff_ms": 500})


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_jump_of_one_machine_deletes_nothing_in_the_remote_store(is_deleted):
    async def story(tiered):
        await tiered.write(30)
        await tiered.until_offloaded()
        if is_deleted:
            await tiered.client.admin.delete_topic("t")
            await asyncio.sleep(5)
        parts = set(tiered.numbers())
        tiered.cluster.loop.passed_s = YEAR_S
        await asyncio.sleep(GRACE_S - 5)
        assert parts <= set(tiered.numbers())
        assert is_deleted or await tiered.read() == tiered.written
        await tiered.cluster.until(
            lambda: not tiered.numbers() if is_deleted else tiered.pointer.kept_number, "deleted"
        )

    settings = SETTINGS | {"machine": "one", "remote_delete_grace_ms": DAY_S * 1000}
    run_tiered(story, replication=1, config={"retention.ms": 7 * DAY_S * 1000}, settings=settings)


@pytest.mark.nightly
@pytest.mark.parametrize(("workload", "age"), [("queue", "node+1y"), ("streams", "8d-stopped")])
def test_a_fault_test_runs_with_an_age(workload, age):
    verdict = chaos.run_seed(1, chaos.Config(workload=workload, nemeses=("kill",), seconds=8, rate=5, age=age)).verdict
    assert verdict.valid is True, (verdict.bad_error_types, verdict.invalid_because)


def test_a_new_controller_whose_clock_is_behind_does_not_shorten_the_time_in_the_trash():
    async def story(t):
        await t.client.admin.create_topic("deleted")
        nodes = {host: each.node.components for host, each in t.cluster.members.items()}
        host = next(host for host, each in nodes.items() if each.quorum.is_leader)
        clock = nodes[host].manager.clock
        t.cluster.skew(host, -YEAR_S)
        # As after its start and its election, while the first heartbeats are on their way.
        with mock.patch.object(clock, "confirm"):
            clock._origin_ms, clock._is_confirmed = None, False
            nodes[host].controller._active_since = clock.monotonic()
            deletion = asyncio.ensure_future(t.client.admin.delete_topic("deleted"))
            await asyncio.sleep(1)
        await deletion
        t.cluster.skew(host, 0)
        await asyncio.sleep(30)
        assert len(await t.client.admin.list_trash()) == 1

    run_tiered(story, settings={"clock_jump_grace_ms": 1000})
