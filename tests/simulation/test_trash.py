"""An undelete returns exactly the committed records, or says what is missing."""

import asyncio
import random
from contextlib import suppress

import pytest

from ottla.broker.remote import deletions
from ottla.broker.replication.log_tasks import LogOpener
from ottla.broker.trash import keeper
from ottla.broker.trash.undelete import Undelete
from ottla.client.errors import OttlaError, TopicExists, TopicNotFound
from ottla.common.cluster_clock import ClusterClock
from ottla.log.directory import trash
from ottla.log.remote.part import PartName
from tests.helpers.owners import JAVA_REPARTITION
from tests.log.builders import batch

from .signals import as_client, check, image_of
from .tiered import run_tiered
from .undoing import directories, read, restart_all

pytestmark = pytest.mark.slow

SMALL = {"segment.bytes": 1_000, "retention.ms": -1}
SETTINGS = {"log_retention_check_interval_ms": 1_000, "log_cleaner_backoff_ms": 1_000}


def run(story):
    async def whole(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, lambda client: story(cluster, client))

    check(whole, settings=SETTINGS)


async def fill(client, replication=3, **config):
    """Write plain, committed and aborted batches of five records, and return what a consumer reads."""
    await client.admin.create_topic("t", 2, replication, SMALL | config)
    async with client.producer() as producer:
        for number in range(6):
            await asyncio.gather(*(producer.send("t", b"p" * 50, b"%d" % n, partition=n % 2) for n in range(10)))
            with suppress(InterruptedError):
                async with client.transaction("w") as transaction:
                    for n in range(10):
                        await transaction.send("t", b"%d" % number * 50, b"%d" % n, partition=n % 2)
                    await transaction.flush()
                    if number % 2:
                        raise InterruptedError
    await asyncio.sleep(4)
    return await read(client)


@pytest.mark.parametrize("config", [{}, {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}])
def test_a_deleted_topic_returns_after_a_power_failure_and_without_a_node(config):
    async def story(cluster, client):
        written, before = await fill(client, **config), await client.admin.describe_topic("t")
        await client.admin.delete_topic("t")
        await asyncio.sleep(2)
        await restart_all(cluster)
        cluster.kill(cluster.hosts[0])
        await asyncio.sleep(15)
        assert [(it.name, it.reason, it.problem) for it in await client.admin.list_trash()] == [("t", "deleted", "")]
        done = await client.admin.undelete_topic("t")
        assert (await read(client), done.missing, done.warnings) == (written, (), ())
        after = await client.admin.describe_topic("t")
        assert (after.configs, after.partitions[0].end_offset) == (before.configs, before.partitions[0].end_offset)
        await cluster.until(lambda: not directories(cluster), "the trash is empty")

    run(story)


@pytest.mark.parametrize("offset", [3, 7, 18, 40, 66])
def test_trimmed_records_return_but_not_those_that_went_for_good(offset):
    async def story(cluster, client):
        written = await fill(client)
        await client.admin.delete_records("t", {0: 2}, for_good=True)
        await client.admin.delete_records("t", {0: offset})
        trimmed = {key: it for key, it in written.items() if key[0] == 0 and 2 <= key[1] < offset}
        for name in "early", "late":  # before and after the segments have left the log
            await client.admin.undelete_topic("t", name)
            assert await read(client, name) == trimmed
            await asyncio.sleep(3)
        await client.admin.purge_trash("t")
        with pytest.raises(TopicNotFound):
            await client.admin.undelete_topic("t", "never")
        await cluster.until(lambda: not directories(cluster), "the trash is empty")

    run(story)


@pytest.mark.parametrize("is_default", [False, True])
def test_the_records_of_a_lowered_retention_return_until_the_trash_expires(is_default):
    async def story(cluster, client):
        written = await fill(client)
        if is_default:
            await client.admin.alter_broker_config(None, {"log.retention.bytes": 0})
        else:
            await client.admin.alter_topic_config("t", {"retention.ms": 1})
        await asyncio.sleep(5)
        await client.admin.undelete_topic("t", "old")
        await client.admin.alter_broker_config(None, {"trash.retention.ms": 10_000})
        await cluster.until(lambda: not (directories(cluster) or image_of(cluster, cluster.hosts[0]).trash), "expired")
        assert (await read(client), await read(client, "old")) == ({}, written)

    run(story)


def test_an_open_transaction_is_named_and_a_new_topic_keeps_its_name():
    async def story(cluster, client):
        written = await fill(client)
        with suppress(OttlaError, InterruptedError):
            async with client.transaction("w") as transaction:
                await transaction.send("t", b"open", partition=0)
                await transaction.flush()
                await client.admin.delete_topic("t")
                raise InterruptedError
        await client.admin.create_topic("t")
        with pytest.raises(TopicExists):
            await client.admin.undelete_topic("t")
        assert "open transaction from offset 66" in (await client.admin.undelete_topic("t", "old")).warnings[0]
        assert (await read(client), await read(client, "old")) == ({}, written)

    run(story)


@pytest.mark.parametrize("replication", [1, 3])
def test_a_lost_segment_comes_from_another_node_or_is_named(replication):
    async def story(cluster, client):
        written = await fill(client, replication)
        await client.admin.delete_topic("t")
        await asyncio.sleep(1)
        for number, member in enumerate(cluster.running()):
            for each in member.node.components.logs.managers[0].trash.logs.values():
                names = [name for name in member.storage.listdir(each.path) if name.endswith(".log")]
                member.storage.remove(each.path / names[number + 1])
        if replication == 1:
            with pytest.raises(OttlaError, match="lacks the offsets"):
                await client.admin.undelete_topic("t")
        for line in (await client.admin.undelete_topic("t", skip_missing=replication == 1)).missing:
            name, *_, first, _, last = line.split()
            for offset in range(int(first), int(last) + 1):
                written.pop((int(name[-1]), offset), None)
        assert await read(client) == written != {}

    run(story)


def segment_files(cluster):
    """Return the identities of all segments on all disks."""
    return {
        member.storage.open(folder / name).identity()
        for member in cluster.running()
        for home in member.node.components.logs.managers
        for folder in (
            home.path / it for it in member.storage.listdir(home.path) if it.startswith(("t-", "t.", "old-"))
        )
        for name in member.storage.listdir(folder)
        if name.endswith(".log")
    }


@pytest.mark.parametrize("name", ["t", "old"])
def test_a_whole_topic_gets_its_files_back_and_its_producers_begin_again(name):
    async def story(cluster, client):
        async def write(topic, value):
            """Write as a client that keeps its producer id, and begins its sequence again in a new topic."""
            await asyncio.sleep(1)
            [replica] = [
                it for each in cluster.running() for it in each.node.components.manager.led if it.name.topic == topic
            ]
            replica.append(batch(value=value, producer=(7, 0, 0), timestamps=(1,)), need_all=True)
            await asyncio.sleep(1)

        await client.admin.create_topic("t", 1)
        await write("t", b"before")
        files = segment_files(cluster)
        await client.admin.delete_topic("t")
        await client.admin.undelete_topic("t", name)
        assert (segment_files(cluster), await client.admin.list_trash()) == (files, [])
        await restart_all(cluster)
        await write(name, b"after")
        assert [value for _, value, _ in (await read(client, name)).values()] == [b"before", b"after"]

    run(story)


@pytest.mark.parametrize("is_noticed", [False, True])
def test_a_replica_that_has_lost_its_directory_does_not_lead_the_undeleted_topic(is_noticed, monkeypatch):
    async def story(cluster, client):
        def evict():
            for member in cluster.running():
                home = member.node.components.logs.managers[0].trash
                for each in list(home.logs.values()):
                    if leaders[each.key.partition] == member.node.components.node_id:
                        home.delete(each)

        written = await fill(client)
        leaders = [each.leader for each in image_of(cluster, "b1").topics["t"].partitions]
        await client.admin.delete_topic("t")
        await asyncio.sleep(1)
        if is_noticed:
            evict()
        holders = Undelete._holders
        monkeypatch.setattr(Undelete, "_holders", lambda self: (holders(self), evict())[0])
        await client.admin.undelete_topic("t")
        await cluster.until(cluster.in_sync, "in sync")
        assert await read(client) == written

    run(story)


@pytest.mark.parametrize("seed", range(3))
def test_an_undelete_by_renaming_survives_a_power_cut_at_any_step(seed):
    async def story(cluster):
        cluster.start_all()
        await cluster.until_ready()
        written = await as_client(cluster, lambda client: fill(client, 1))
        await as_client(cluster, lambda client: client.admin.delete_topic("t"))
        await asyncio.sleep(1)

        def begin(client):
            cluster.cut_power_at("b1", random.Random(seed).randrange(1, 120))
            return client.admin.undelete_topic("t")

        undelete = asyncio.create_task(as_client(cluster, begin))
        await cluster.until(lambda: undelete.done() or not cluster.running(), "cut")
        cluster.power_loss("b1")
        cluster.start_all()
        with suppress(OttlaError):  # it may have finished without a response
            await undelete
        await cluster.until_ready()
        assert await as_client(cluster, read) == written

    check(story, seed, brokers=1, settings=SETTINGS)


@pytest.mark.parametrize("renames", [False, True])
def test_another_node_resumes_an_undelete(renames, monkeypatch):
    async def story(cluster, client):
        written = await fill(client)
        await client.admin.delete_topic("t")
        for host in cluster.hosts:
            cluster.delay(host, 0.1)
        killed = []

        def kill(state):
            if state.copied and not killed:
                killed.extend(it.host for it in cluster.running() if it.node.components.node_id == state.node)
                cluster.kill(*killed)

        await client.admin.undelete_topic("t", on_progress=kill)
        assert (len(killed), await read(client)) == (1, written)

    monkeypatch.setattr(trash, "READ_BYTES", 100)
    if not renames:
        monkeypatch.setattr(Undelete, "_holders", lambda _: ())
    run(story)


def test_the_trash_gives_way_on_a_full_disk():
    async def story(cluster, client):
        await fill(client)
        await client.admin.delete_topic("t")
        await cluster.until(lambda: len(directories(cluster)) == 6, "in the trash")
        for member in cluster.running():
            member.storage.capacity = 10**9
            used = 10**9 - member.storage.free_bytes(directories(cluster)[0].path)
            member.storage.capacity = used + member.node.components.logs.managers[0].reserve_bytes + 100
        await cluster.until(lambda: not directories(cluster), "evicted", 5)
        with pytest.raises(OttlaError, match="incomplete"):
            await client.admin.undelete_topic("t")

    run(story)


@pytest.mark.parametrize("mistake", ["delete", "trim", "retention"])
def test_a_tiered_topic_returns_with_its_remote_and_local_records(mistake):
    async def story(t):
        await t.write(30)
        await t.until_offloaded()
        await t.write(1)
        admin = t.client.admin
        await admin.alter_topic_config("t", {"file.delete.delay.ms": None})
        await {
            "delete": lambda: admin.delete_topic("t"),
            "trim": lambda: admin.delete_records("t", {0: None}),
            "retention": lambda: admin.alter_topic_config("t", {"retention.ms": 1}),
        }[mistake]()
        await asyncio.sleep(70)
        await admin.undelete_topic("t", "old")
        assert await t.read(topic="old") == t.written
        await admin.delete_topic("old", for_good=True)
        await admin.purge_trash("t")
        await t.cluster.until(lambda: not any(map(PartName.parse, t.store.objects)), "purged", 20)

    run_tiered(story, settings={"remote_delete_grace_ms": None})


@pytest.mark.parametrize("event", ["the grace period ends", "a copy is deleted for good"])
@pytest.mark.parametrize("is_purged", [False, True])
def test_remote_parts_stay_as_long_as_their_topic_is_in_the_trash(event, is_purged, monkeypatch):
    async def story(t):
        await t.write(30)
        await t.until_offloaded()
        admin = t.client.admin
        await admin.alter_topic_config("t", {"file.delete.delay.ms": None})
        await admin.delete_topic("t")
        if "copy" in event:
            await admin.undelete_topic("t", "copy")
            await admin.delete_topic("copy", for_good=True)
        await asyncio.sleep(15)
        if is_purged:
            await admin.purge_trash("t")
        else:
            await admin.undelete_topic("t")
            assert await t.read() == t.written
            await admin.delete_topic("t", for_good=True)
        assert not any(map(PartName.parse, t.store.objects))

    monkeypatch.setattr(deletions, "GRACE_MS", 5_000 if "grace" in event else deletions.GRACE_MS)
    run_tiered(story, settings={"remote_delete_grace_ms": None})


def test_remote_parts_go_as_soon_as_their_topic_leaves_the_trash_after_the_grace_period(monkeypatch):
    async def story(t):
        await t.write(30)
        await t.until_offloaded()
        await t.client.admin.alter_topic_config("t", {"file.delete.delay.ms": None})
        await t.client.admin.delete_topic("t")
        await asyncio.sleep(15)
        monkeypatch.setattr(keeper, "DELETED_PARTITIONS_MAX", 0)
        await t.cluster.until(lambda: not any(map(PartName.parse, t.store.objects)), "the parts are deleted", 30)

    monkeypatch.setattr(deletions, "GRACE_MS", 5_000)
    run_tiered(story, settings={"remote_delete_grace_ms": None})


def test_a_topic_returns_that_was_deleted_while_a_new_log_was_being_opened(monkeypatch):
    open_log, is_deleted = LogOpener.open, asyncio.Event()

    async def slowly(self, work):
        if (opened := await open_log(self, work)).topic_partition == ("t", 1):
            await is_deleted.wait()
        return opened

    async def story(cluster, client):
        await client.admin.create_topic("t", 2)
        async with client.producer() as producer:
            await producer.send("t", b"kept", partition=0)
        await client.admin.delete_topic("t")
        await asyncio.sleep(1)
        is_deleted.set()
        await client.admin.undelete_topic("t")
        assert list(await read(client)) == [(0, 0)]

    monkeypatch.setattr(LogOpener, "open", slowly)
    run(story)


def test_an_item_keeps_its_time_while_the_clocks_are_unconfirmed(monkeypatch):
    async def story(cluster, client):
        await client.admin.create_topic("t")
        with monkeypatch.context() as patch:
            patch.setattr(ClusterClock, "is_confirmed", False)
            patch.setattr(ClusterClock, "now_ms", lambda clock: clock.local_ms() - 365 * 86_400_000)
            await client.admin.delete_topic("t")
        await asyncio.sleep(10)
        assert len(await client.admin.list_trash()) == 1

    run(story)


def test_an_open_transaction_among_trimmed_records_is_awaited():
    async def story(cluster, client):
        await client.admin.create_topic("t", 1)
        async with client.transaction("w") as transaction:
            await transaction.send("t", b"open")
            await client.admin.delete_records("t", {0: 1})
            undelete = asyncio.create_task(client.admin.undelete_topic("t", "old"))
            await asyncio.sleep(2)
        await undelete
        assert list(await read(client, "old")) == [(0, 0)]

    run(story)


def test_a_log_that_began_inside_a_batch_returns_despite_a_full_disk():
    async def story(cluster, client):
        written = {key: it for key, it in (await fill(client)).items() if key[1] >= 2}
        await client.admin.delete_records("t", {0: 2, 1: 2})
        await client.admin.delete_topic("t")
        for member in cluster.running():
            member.storage.capacity = member.node.components.logs.managers[0].reserve_bytes
            await asyncio.sleep(2)
            undelete = asyncio.create_task(client.admin.undelete_topic("t"))
            await asyncio.sleep(8)
            member.storage.capacity = None
            await undelete
            await cluster.until(cluster.in_sync, "in sync")
            assert await read(client) == written
            await client.admin.delete_topic("t")

    run(story)


@pytest.mark.parametrize(
    ("name", "config"),
    [
        ("t", {"owner": "streams:a:repartition"}),
        ("a-n-repartition", JAVA_REPARTITION),
        ("t", {"file.delete.delay.ms": 0}),
    ],
)
def test_routine_trims_and_an_explicit_delay_bypass_the_trash(name, config):
    async def story(cluster, client):
        await client.admin.create_topic(name, 1, config=config)
        async with client.producer() as producer:
            await producer.send(name, b"v")
        assert (await client.admin.delete_records(name, {0: 1}), await client.admin.list_trash()) == ({0: 1}, [])

    run(story)


def set_usage(cluster, excess_bytes):
    """Make each disk so large that it is this far above the limit of the trash."""
    for member in cluster.running():
        home = member.node.components.logs.managers[0]
        member.storage.capacity = 10**9
        used = 10**9 - member.storage.free_bytes(home.path)
        member.storage.capacity = int((used - excess_bytes(home)) / (keeper.FULL_PERCENT / 100))


@pytest.mark.parametrize("is_above", [False, True])
def test_neither_an_undelete_nor_equally_full_disks_evict_the_last_copy(is_above, monkeypatch):
    async def story(cluster, client):
        for name in "ab":
            await client.admin.create_topic(name, 3, 3 if is_above else 1)
            async with client.producer() as producer:
                for number in range(3):
                    await producer.send(name, random.Random(number).randbytes(300_000), partition=number)
            await client.admin.delete_topic(name)
        await asyncio.sleep(3)
        set_usage(cluster, lambda home: home.trash_bytes * (0.6 if is_above else -0.3))
        await asyncio.sleep(3)
        assert len(directories(cluster)) == 6
        for host in cluster.hosts:
            cluster.delay(host, 0.2)  # so that the nodes check their disks during the copy
        await client.admin.undelete_topic("a")
        assert len(await read(client, "a")) == 3
        if not is_above:
            await client.admin.undelete_topic("b")

    monkeypatch.setattr(keeper, "FULL_PERCENT", 0.01)  # which keeps the disk's reserve out of this
    monkeypatch.setattr(keeper, "SMALL", 0)
    monkeypatch.setattr(Undelete, "_holders", lambda _: ())
    run(story)


def test_records_that_expired_while_their_topic_was_deleted_stay_in_the_trash():
    async def story(cluster, client):
        written = await fill(client, **{"retention.ms": 30_000})
        await client.admin.delete_topic("t")
        await asyncio.sleep(30)
        assert "passed their retention" in (await client.admin.undelete_topic("t")).warnings[0]
        await asyncio.sleep(40)
        await client.admin.undelete_topic("t", "old")
        assert (await read(client), await read(client, "old")) == ({}, written)

    run(story)


@pytest.mark.parametrize("mistake", ["seek", "forget", "rm"])
def test_jobs_that_a_queue_skips_count_as_trimmed(mistake):
    async def story(cluster, client):
        skip = {
            "seek": lambda: client.admin.set_offsets("q", "latest"),
            "forget": lambda: client.admin.delete_offsets("q", ["t"]),
            "rm": lambda: client.admin.delete_group("q"),
        }[mistake]
        written = await fill(client, **{"retention.groups": "q", "protected": True})
        async with client.queue("t", group="q") as queue:
            await (await queue.take()).retry()
        await client.admin.set_offsets("q", "earliest")
        with pytest.raises(OttlaError, match="protected"):
            await skip()
        await client.admin.alter_topic_config("t", {"protected": False})
        await skip()
        await client.admin.set_queue("q", start="latest")
        async with client.queue("t", group="q"):
            await asyncio.sleep(35)
        await client.admin.undelete_topic("t", "old")
        assert (await read(client), await read(client, "old")) == ({}, written)

    run(story)
