"""Groups, queues and Streams applications continue exactly in an undeleted topic."""

import asyncio
from contextlib import nullcontext, suppress
from itertools import product

import pytest

from ottla.broker.trash.undelete import Undelete
from ottla.client.errors import OttlaError, TransactionAborted
from ottla.client.spi.cluster import set_commits
from ottla.common.tasks import cancel_and_wait
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.tools.reset import reset
from tests.streams.versions.sites import on_a_site

from .signals import as_client
from .undoing import commits, restart_all, run, send, shards

pytestmark = pytest.mark.slow


@pytest.fixture(params=["_complete", "_copy"], ids=["renamed", "copied"])
def slow_undelete(monkeypatch, request):
    """The new topic stays unfinished for a while."""
    fill = getattr(Undelete, request.param)

    async def later(self, number):
        await asyncio.sleep(4)
        await fill(self, number)

    monkeypatch.setattr(Undelete, request.param, later)
    if request.param == "_copy":
        monkeypatch.setattr(Undelete, "_holders", lambda _: ())


def test_offsets_and_undo_points_outlast_a_new_topic_a_sweep_and_a_restart():
    async def story(cluster, client):
        admin = client.admin
        await admin.create_topic("t", 2)
        await send(client, range(6))
        for group in "g", "idle":
            await set_commits(client.cluster, group, {("t", 0): (3, "note")})
        await admin.set_offsets("idle", "latest", topics="t")
        await admin.delete_topic("t")
        await admin.create_topic("t", 1)
        await admin.set_offsets("g", "latest", topics="t")
        await asyncio.sleep(4)
        assert [it.group_id for it in (await admin.list_groups()).groups] == ["g"]
        await restart_all(cluster)
        assert (await admin.undelete_topic("t", "old")).groups == 2
        assert await commits(client) == {("t", 0): (0, ""), ("old", 0): (3, "note")}
        assert await commits(client, "idle") == {("old", 0): (6, ""), ("old", 1): (0, "")}
        await admin.undo_offsets("idle")
        assert await commits(client, "idle") == {("old", 0): (3, "note")}
        await admin.purge_trash("t")
        await cluster.until(lambda: not any(it.saved.point("g", 0) for it in shards(cluster)), "swept")

    run(story, brokers=3)


@pytest.mark.usefixtures("slow_undelete")
@pytest.mark.parametrize("protocol", ["consumer", "classic"])
@pytest.mark.parametrize("is_running", [False, True])
def test_a_group_continues_and_a_producer_waits(protocol, is_running):
    async def story(cluster, client):
        seen = []

        async def consume():
            options = {"pattern": "t"} if is_running else {"topic": "t"}
            async with client.consumer(**options, group="g", value=int, protocol=protocol) as consumer:
                async for record in consumer:
                    seen.append(record.value)
                    await consumer.commit()

        async def read_all():
            async with client.consumer("t", value=int) as consumer:
                return [it.value async for it in consumer.read_to_end()]

        await client.admin.create_topic("t", 1)
        await send(client, range(3))
        task = asyncio.create_task(consume())
        await asyncio.sleep(5)
        if not is_running:
            await cancel_and_wait(task)
        await client.admin.delete_topic("t")
        await asyncio.sleep(3)
        undelete = asyncio.create_task(client.admin.undelete_topic("t"))
        await asyncio.sleep(1)
        task = task if is_running else asyncio.create_task(consume())
        everything, *_ = await asyncio.gather(read_all(), send(client, [3]), undelete)
        await cluster.until(lambda: 3 in seen or (task.done() and task.result()), "consumed")
        await cancel_and_wait(task)
        assert (seen, everything[:3]) == ([0, 1, 2, 3], [0, 1, 2])

    run(story)


@pytest.mark.usefixtures("slow_undelete")
def test_a_queue_gets_only_its_unfinished_jobs_after_two_undeletes():
    async def story(cluster, client):
        await client.admin.create_topic("t", 2)
        await send(client, range(5))
        async with client.queue("t", group="q", value=int) as queue:
            for job in [await queue.take() for _ in range(5)]:
                if job.value in (0, 2, 3):
                    await job.ack()
        with pytest.raises(OttlaError, match="is a queue"):
            await client.admin.undo_offsets("q")
        await client.admin.delete_topic("t")
        await asyncio.sleep(4)
        assert await commits(client, "q") == {}
        assert (await client.admin.undelete_topic("t")).groups == 1
        await client.admin.delete_topic("t")
        undelete, seen = asyncio.create_task(client.admin.undelete_topic("t")), []
        await asyncio.sleep(1)
        with suppress(TimeoutError):
            async with client.queue("t", group="q", value=int) as queue, asyncio.timeout(40):
                async for job in queue:
                    seen.append(job.value)
                    await job.ack()
        assert (sorted(seen), (await undelete).groups) == ([1, 4], 1)
        assert [len(it.groups["q"].progress) for it in shards(cluster) if "q" in it] == [1]

    run(story)


@pytest.mark.parametrize("renames", [False, True])
def test_an_operator_sees_an_unfinished_topic_and_removes_it_if_it_is_a_copy(renames, monkeypatch):
    async def story(cluster, client):
        await client.admin.create_topic("t", 1)
        await send(client, range(3))
        await set_commits(client.cluster, "g", {("t", 0): (2, "")})
        await client.admin.delete_topic("t")
        with monkeypatch.context() as patched:
            patched.setattr(Undelete, "_finish", lambda self: self._cluster.ask(None, None, None))
            if not renames:
                patched.setattr(Undelete, "_holders", lambda _: ())
            undelete = asyncio.create_task(client.admin.undelete_topic("t"))
            await asyncio.sleep(3)
            assert "restore.backup" in (await client.admin.describe_topic("t")).configs
            with pytest.raises(OttlaError):
                await set_commits(client.cluster, "g", {("t", 0): (0, "")})
            with pytest.raises(OttlaError, match="only copy") if renames else nullcontext():
                await client.admin.delete_topic("t")
            with pytest.raises(OttlaError, match="no progress" if renames else "deleted during"):
                await undelete
        await asyncio.sleep(3)
        await client.admin.undelete_topic("t")
        assert await commits(client) == {("t", 0): (2, "")}

    run(story)


def test_a_transaction_does_not_commit_without_its_records_in_a_deleted_topic():
    async def story(cluster, client):
        async def write(*topics, deletes=False):
            async with client.transaction("w") as transaction:
                for topic in topics:
                    await transaction.send(topic, b"x")
                await transaction.flush()
                if deletes:
                    await as_client(cluster, lambda other: other.admin.delete_topic("t"))

        await write("t", "u")
        with pytest.raises(TransactionAborted, match="deleted"):
            await write("t", "u", deletes=True)
        await write("u")
        async with client.consumer("u") as consumer:
            assert len([it async for it in consumer.read_to_end()]) == 2

    run(story)


def counting():
    app = App("shop")
    app.stream("in", key=str, value=int).repartition().count("counts").to("out")
    return app


async def topic_like(site, part):
    return next(it.name for it in await site.admin.list_topics() if it.name.endswith(part))


@pytest.mark.usefixtures("slow_undelete")
@pytest.mark.parametrize(
    ("deleted", "mode"),
    [
        ("changelog", "busy"),
        ("in", "stopped"),
        *(
            pytest.param(*each, marks=pytest.mark.nightly)
            for each in [
                *product(["in", "out", "changelog", "repartition"], ["starting", "running"]),
                *product(["out", "changelog", "repartition"], ["stopped"]),
                ("repartition", "busy"),
            ]
        ),
    ],
)
@on_a_site
async def test_a_streams_application_continues(site, deleted, mode):
    def worker():
        return ApplicationWorker(counting(), site.servers, None, str(site.data)).run()

    await site.topics("in", "out")
    await site.send("in", ("a", 1, None))
    task, count = asyncio.create_task(worker()), 2
    await asyncio.sleep(6)
    if mode in ("stopped", "starting"):
        await cancel_and_wait(task)
    topic = await topic_like(site, deleted)
    for _ in range(2 if mode == "stopped" else 1):
        await site.admin.delete_topic(topic)
        if mode == "busy":
            await site.send("in", ("a", 1, None))
            count += 1
        await asyncio.sleep(10)
        undelete = asyncio.create_task(site.admin.undelete_topic(topic))
        await asyncio.sleep(1)
        task = asyncio.create_task(worker()) if mode == "starting" else task
        await undelete
    task = asyncio.create_task(worker()) if mode == "stopped" else task
    await site.send("in", ("a", 1, None))
    await asyncio.sleep(20)
    await cancel_and_wait(task)
    values = await site.values("out")
    assert (values[0], values[-1], values) == (1, count, sorted(set(values)))


@on_a_site
async def test_an_outdated_changelog_is_refused(site):
    app = App("shop")
    app.stream("in", key=str, value=int).table("known")
    await site.topics("in")
    for _ in range(2):
        await site.send("in", ("a", 1, None))
        await reset(site.client, app, "earliest")
        await site.run(app)
    await site.admin.delete_topic(topic := await topic_like(site, "changelog"))
    await site.admin.undelete_topic((await site.admin.list_trash(topic))[-1].topic_id)
    with pytest.raises(OttlaError, match="descends from another topic"):
        await site.run(app)
