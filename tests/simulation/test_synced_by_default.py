"""After a power cut that takes every unsynced byte, a node has all that it confirmed, and its replicas may lead."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from ottla.broker.coordinator.transaction.markers import MarkerSender
from ottla.client.administration.schemas import ask_registry
from ottla.client.client import Client
from ottla.log.directory import flusher
from ottla.log.directory.directory_checkpoints import LOG_START_FILE
from ottla.raft.metadata.commands import MAX_INTACT

from .clients import values
from .operator.procedures import previous_release_on
from .signals import as_client, check, image_of
from .world import SimulatedCluster

pytestmark = pytest.mark.slow

Step = Callable[[Client], Awaitable[object]]


@pytest.fixture(autouse=True)
def rare_syncs(monkeypatch):
    monkeypatch.setattr(flusher, "FLUSH_SECONDS", 10_000.0)


def cut_power(cluster: SimulatedCluster) -> None:
    cluster.kill("b1")
    member = cluster.members["b1"]
    member.storage = member.storage.crash(SimpleNamespace(randbelow=lambda limit: 0))


async def start(cluster: SimulatedCluster) -> None:
    cluster.start_all()
    await cluster.until_ready()


# --- coordinators -----------------------------------------------------------------------------------------------------


async def commit_offset(client: Client) -> None:
    await client.admin.set_offsets("group", {("t", 0): 1})


async def has_offset(client: Client) -> bool:
    return [each.committed for each in (await client.admin.describe_group("group")).partitions] == [1]


async def acknowledge_job(client: Client) -> None:
    async with client.queue("t", group="workers") as queue:
        await (await queue.take()).ack()


async def has_finished_job(client: Client) -> bool:
    async with client.queue("t", group="workers") as queue:
        return (await queue.take()).value == b"second"


async def commit_transaction(client: Client) -> None:
    async with client.transaction("id") as transaction:
        await transaction.send("t", b"third")


async def has_transaction(client: Client) -> bool:
    await asyncio.sleep(10)
    return await values(client) == [b"first", b"second", b"third"]


async def register_schema(client: Client) -> None:
    await ask_registry(client.cluster, "POST", "subjects", "s", "versions", body={"schema": '"string"'})


async def has_schema(client: Client) -> bool:
    return await ask_registry(client.cluster, "GET", "subjects") == ["s"]


@pytest.mark.parametrize(
    ("change", "is_kept"),
    [
        (commit_offset, has_offset),
        (acknowledge_job, has_finished_job),
        (commit_transaction, has_transaction),
        (register_schema, has_schema),
    ],
    ids=["group", "share", "transaction", "schema"],
)
def test_the_only_replica_of_a_coordinator_keeps_what_it_confirmed(change: Step, is_kept: Step) -> None:
    async def prepare(client: Client) -> None:
        await client.admin.alter_broker_config(None, {"log.flush": "os"})
        await client.admin.create_topic("t", 1, config={"flush": "ack"})
        async with client.producer() as producer:
            for value in (b"first", b"second"):
                await producer.send("t", value)

    async def story(cluster: SimulatedCluster) -> None:
        await start(cluster)
        await as_client(cluster, prepare)
        cluster.slow_syncs("b1", 0.2)  # so that a response which does not wait for its sync comes long before it
        await as_client(cluster, change)
        cut_power(cluster)
        await start(cluster)
        assert await as_client(cluster, is_kept)

    check(story, brokers=1)


def test_a_transaction_that_is_open_at_a_power_cut_commits_as_a_whole() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        async def commit(client: Client) -> list[bytes]:
            await client.admin.alter_broker_config(None, {"log.flush": "os"})
            await client.admin.create_topic("t", 1, config={"flush": "ack"})
            async with client.transaction("id") as transaction:
                await transaction.send("t", b"first")
                await transaction.flush()
                cut_power(cluster)
                await start(cluster)
                await asyncio.sleep(10)  # a new leader aborts the transactions that no coordinator knows
                await transaction.send("t", b"second")
            return await values(client)

        await start(cluster)
        assert await as_client(cluster, commit) == [b"first", b"second"]

    check(story, brokers=1)


def test_another_client_of_a_single_node_reads_a_transaction_as_soon_as_it_is_committed() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        async def commit(client: Client) -> None:
            client.cluster.reads_own_commits = False
            await client.admin.create_topic("t", 1)
            async with client.consumer("t") as consumer:
                for number in range(1, 21):
                    async with client.transaction("id") as transaction:
                        await transaction.send("t", b"value")
                    assert await consumer.end_offsets() == {0: 2 * number}

        await start(cluster)
        await as_client(cluster, commit)

    check(story, brokers=1)


def test_a_single_node_confirms_a_commit_whose_markers_are_late(monkeypatch) -> None:
    async def write_late(*arguments):
        await asyncio.sleep(600)
        return await write(*arguments)

    async def commit(client: Client) -> None:
        await client.admin.create_topic("t", 1)
        async with client.transaction("id") as transaction:
            await transaction.send("t", b"value")
        assert not await visible(client)
        await asyncio.sleep(600)
        assert await visible(client) == [b"value"]

    async def visible(client: Client) -> list[bytes]:
        client.cluster.unstable_commits.clear()  # otherwise the read waits for the marker
        async with client.consumer("t") as consumer:
            return [record.value async for record in consumer.read_to_end()]

    async def story(cluster: SimulatedCluster) -> None:
        await start(cluster)
        await as_client(cluster, commit)

    write = MarkerSender._write
    monkeypatch.setattr(MarkerSender, "_write", write_late)
    check(story, brokers=1)


# --- eligible replicas ------------------------------------------------------------------------------------------------


def led_after_a_power_cut(topics: dict[str, tuple[int, str | None]], lost_file: Path | None = None) -> dict[str, int]:
    """Return how many partitions of each topic a single node leads again. ``topics`` has their sizes and ``flush``."""
    led: dict[str, int] = {}

    async def create(client: Client) -> None:
        await client.admin.alter_broker_config(None, {"unclean.recovery": "manual"})
        for name, (partitions, flush) in topics.items():
            await client.admin.create_topic(name, partitions, config={"flush": flush} if flush else {})

    async def story(cluster: SimulatedCluster) -> None:
        await start(cluster)
        await as_client(cluster, create)
        replicas = cluster.members["b1"].node.components.manager.replicas
        total = sum(partitions for partitions, _ in topics.values())
        for _ in range(1_000):  # a new replica writes its flush marker in the background
            await asyncio.sleep(5)
            if (
                sum(each.name.topic in topics and each.log.is_flush_policy_stored for each in replicas.values())
                == total
            ):
                break
        cut_power(cluster)
        if lost_file is not None:
            cluster.members["b1"].storage.remove(lost_file)
        await start(cluster)
        for name in topics:
            led[name] = sum(each.leader is not None for each in image_of(cluster, "b1").topics[name].partitions)

    check(story, brokers=1)
    return led


MIXED = {f"t{number}": (2, "os" if number % 2 else None) for number in range(10)}
SYNCED = {name: 0 if flush else partitions for name, (partitions, flush) in MIXED.items()}


def test_only_synced_replicas_stay_eligible() -> None:
    assert led_after_a_power_cut(MIXED) == SYNCED


def test_synced_replicas_stay_eligible_before_an_upgrade_is_finalized() -> None:
    with previous_release_on({"b1"}):
        assert led_after_a_power_cut(MIXED) == SYNCED


def test_a_replica_that_would_serve_deleted_records_is_not_eligible() -> None:
    assert led_after_a_power_cut({"t": (2, None)}, Path("/b1/logs") / LOG_START_FILE) == {"t": 0}


def test_a_replica_whose_journal_is_lost_does_not_lead() -> None:
    async def write(client: Client) -> None:
        await client.admin.create_topic("t", 1)
        async with client.producer() as producer:
            await producer.send("t", b"first")

    async def story(cluster: SimulatedCluster) -> None:
        await start(cluster)
        await as_client(cluster, write)
        cut_power(cluster)
        cluster.members["b1"].storage.remove(Path("/b1/logs/journal.0"))
        await start(cluster)
        await asyncio.sleep(30)
        assert image_of(cluster, "b1").topics["t"].partitions[0].leader is None

    check(story, brokers=1)


async def write_and_cut_power(cluster: SimulatedCluster, *written: bytes) -> None:
    async def write(client: Client) -> None:
        await client.admin.create_topic("t", 1)
        async with client.producer(compression="none") as producer:
            for value in written:
                await producer.send("t", value)

    await start(cluster)
    await as_client(cluster, write)
    cut_power(cluster)


def test_a_replica_whose_last_large_batch_has_changed_does_not_lead() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        await write_and_cut_power(cluster, b"x" * 100_000)
        cluster.members["b1"].storage.rot(Path(f"/b1/logs/t-0/{0:020}.log"), 50_000, 1)
        await start(cluster)
        await asyncio.sleep(30)
        assert image_of(cluster, "b1").topics["t"].partitions[0].leader is None

    check(story, brokers=1)


def test_a_replica_that_was_moved_away_from_its_journal_leads_only_when_it_is_back() -> None:
    here, there = Path("/b1/logs/t-0"), Path("/b1/new/t-0")

    async def story(cluster: SimulatedCluster) -> None:
        await write_and_cut_power(cluster, b"first", b"second")
        member = cluster.members["b1"]
        member.storage.mkdir(there.parent)
        member.storage.replace(here, there)
        member.settings["log_dirs"] = "/b1/new"
        await start(cluster)
        await asyncio.sleep(30)
        assert image_of(cluster, "b1").topics["t"].partitions[0].leader is None
        await cluster.stop("b1")
        member.storage.replace(there, here)
        member.settings["log_dirs"] = "/b1/logs,/b1/new"
        await start(cluster)
        assert await as_client(cluster, values) == [b"first", b"second"]

    check(story, brokers=1)


def test_a_node_waits_for_the_space_to_replay_its_journal() -> None:
    written = [bytes([number]) * 10_000 for number in range(1, 6)]

    async def story(cluster: SimulatedCluster) -> None:
        await write_and_cut_power(cluster, *written)
        member = cluster.members["b1"]
        member.storage.capacity = member.storage.used_bytes() + 4096
        cluster.start("b1")
        await asyncio.sleep(30)
        assert not member.ready
        member.storage.capacity = None
        await cluster.until_ready()
        assert await as_client(cluster, values) == written

    check(story, brokers=1)


def test_an_empty_replica_leads_again_when_its_directory_is_back_after_a_power_cut() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        await start(cluster)
        await as_client(cluster, lambda client: client.admin.create_topic("t", 1))
        await asyncio.sleep(1)
        for directories in ("/b1/new", "/b1/logs,/b1/new"):
            cut_power(cluster)
            cluster.members["b1"].settings["log_dirs"] = directories
            await start(cluster)
            await asyncio.sleep(5)
            assert (image_of(cluster, "b1").topics["t"].partitions[0].leader is None) == (directories == "/b1/new")

    check(story, brokers=1)


@pytest.mark.nightly
def test_any_number_of_synced_replicas_stays_eligible() -> None:
    half = MAX_INTACT // 2 + 1
    topics = {"a": (half, None), "b": (half, None), "unsynced": (3, "os")}
    assert led_after_a_power_cut(topics) == {"a": half, "b": half, "unsynced": 0}
