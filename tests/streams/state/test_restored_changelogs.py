"""The stores of an application after a restore, a promotion or a failback."""

import asyncio
import shlex
from contextlib import suppress

import pytest

from ottla.backup.locations import DirectoryLocation
from ottla.backup.restore import RestoreSelection, restore
from ottla.cli.main import run
from ottla.client import ConfigError, TopicNotFound
from ottla.protocol.mirrors import TopicOrigin
from ottla.streams import App
from ottla.streams.registry.reader import read_snapshot
from ottla.streams.runtime.internal_topics import create_internal_topics
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.state.changelog import ClusterChangelogs
from ottla.streams.state.task_file import TaskFile
from ottla.streams.tools.plan import plan
from ottla.streams.tools.rebuild import rebuild
from ottla.streams.tools.reset import reset
from ottla.streams.tools.start import check_start
from tests.client.time_limit import limited
from tests.connect.tasks.harness import client, name, send, servers, stored
from tests.connect.tasks.restores import back_up, bring_back, id_of, set_origin
from tests.helpers import polling
from tests.streams.runtime.stopping import stopped

__all__ = ["client", "name", "servers"]  # fixtures


@pytest.mark.slow
@pytest.mark.parametrize("lost", [0, 2])
@limited
async def test_a_count_is_exact_and_only_a_store_beyond_the_fork_is_rebuilt(
    client, servers, name, tmp_path, monkeypatch, lost
):
    app, output, begin, positions = App(name), f"{name}-out", TaskFile.begin, []
    app.stream(f"{name}-in", key=str).count("counts").to(output)
    await client.admin.create_topic(output, partitions=1)

    async def count(records, directory="stores"):
        before = len(await stored(client, output))
        await send(client, f"{name}-in", *[b"1"] * records, key=b"a")
        worker = ApplicationWorker(app, ",".join(servers), None, str(tmp_path / directory))
        running = asyncio.create_task(worker.run())
        try:
            await polling.until(lambda: stored(client, output), accept=lambda found: len(found) >= before + records)
            await polling.until(lambda: worker.engine.is_idle, "the worker has noted the commit in its file")
        finally:
            await stopped(running)
        return [int.from_bytes(record.value) for record in await stored(client, output)]

    def note_position(file, topic, bounds):
        positions.append(begin(file, topic, bounds))
        return positions[-1]

    await count(3)
    await back_up(client, tmp_path, f"{name}-.*")
    if lost:
        await count(lost)
    topics = [topic.name for topic in await client.admin.list_topics(current=True) if topic.name.startswith(f"{name}-")]
    await bring_back(client, tmp_path, *topics)
    if lost:  # another worker has gone on, so that the changelog's end does not show the loss
        await count(1, "other")
        await count(1, "other")
    monkeypatch.setattr(TaskFile, "begin", note_position)
    assert await count(1) == list(range(1, 5 + lost))
    assert bool(positions[0]) != bool(lost)


class Counter:
    """An application that counts the records of one input, behind a repartition topic."""

    def __init__(self, client, servers, name, directory):
        self.client, self.servers, self.directory = client, ",".join(servers), directory
        self.app, self.input, self.output = App(name), f"{name}-in", f"{name}-out"
        self.changelog = f"{name}-n-changelog"
        self.app.stream(self.input, value=str).key_by(lambda _: "all", key=str).count("n").to(self.output)

    def worker(self):
        return ApplicationWorker(self.app, self.servers, None, str(self.directory / "stores"))

    async def count(self, new, unread=0):
        """Write records, run a worker until it has handled them, and return the count."""
        results = len(await stored(self.client, self.output)) + new + unread
        await send(self.client, self.input, *[b"1"] * new)
        running = asyncio.create_task(self.worker().run())
        try:
            await polling.until(lambda: stored(self.client, self.output), accept=lambda found: len(found) >= results)
        finally:
            await stopped(running)
        return int.from_bytes((await stored(self.client, self.output))[-1].value)

    async def refusal(self, cause):
        (row,) = (row for row in await plan(self.client, self.app) if row.what == "store")
        assert (row.change, cause in row.advice) == ("refused", True)
        with pytest.raises(ConfigError, match=cause) as raised:
            await self.worker().run()
        assert "ottla streams rebuild" in raised.value.hint
        return raised.value

    async def is_accepted(self):
        return "refused" not in [row.change for row in await plan(self.client, self.app)]

    async def rebuild(self, *stores):
        await rebuild(self.client, self.app, stores, data=self.directory / "rebuild")


async def backed_up_counter(client, servers, name, directory):
    """Return a counter with a backup in which it has read two of three records."""
    counter = Counter(client, servers, name, directory)
    await client.admin.create_topic(counter.output, partitions=1)
    assert await counter.count(2) == 2
    await send(client, counter.input, b"1")
    await back_up(client, directory, f"{name}-(in|n-.*)")
    return counter


async def restore_only(client, directory, *topics):
    for topic in topics:
        with suppress(TopicNotFound):
            await client.admin.delete_topic(topic)
    await restore(client, DirectoryLocation(directory / "backup"), RestoreSelection(pattern="|".join(topics)))


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["rebuild", "reset", "restore"])
@pytest.mark.parametrize("topic", ["in", "n-changelog"])
@limited
async def test_a_topic_that_was_restored_alone_is_refused(client, servers, name, tmp_path, topic, remedy):
    counter = await backed_up_counter(client, servers, name, tmp_path)
    assert await counter.count(1, unread=1) == 4
    await restore_only(client, tmp_path, f"{name}-{topic}")
    error = await counter.refusal(f"{name}-{topic} was restored or promoted without")
    records = 3 if topic == "in" or remedy == "restore" else 4
    if remedy == "rebuild":
        await counter.rebuild()
    elif remedy == "reset":
        await reset(client, counter.app, "earliest")
    else:
        assert "ottla topic undelete" in error.hint
        for command in error.hint.partition(": ")[2].replace("LOCATION", str(tmp_path / "backup")).split(" && "):
            words = shlex.split(command)[1:] + ["-y"] * (" rm " in command)
            assert await asyncio.to_thread(run, [*words, "--servers", counter.servers]) == 0
        assert await counter.is_accepted()
    assert await counter.count(1, unread=records if remedy == "reset" else 4 - records) == records + 1


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [False, True])
@limited
async def test_a_changelog_from_before_a_reset_is_refused(client, servers, name, tmp_path, has_run):
    counter = await backed_up_counter(client, servers, name, tmp_path)
    await reset(client, counter.app, "earliest")
    if has_run:
        assert await counter.count(1, unread=3) == 4
    await restore_only(client, tmp_path, counter.changelog)
    await counter.refusal("descends from another topic" if has_run else "was restored or promoted without")
    await counter.rebuild()
    assert await counter.count(1, unread=0 if has_run else 3) == 4 + has_run


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["rebuild", "undelete"])
@pytest.mark.parametrize("kind", ["changelog", "repartition"])
@limited
async def test_a_deleted_topic_is_refused_and_not_created_again(client, servers, name, tmp_path, kind, remedy):
    counter = await backed_up_counter(client, servers, name, tmp_path)
    await polling.until(lambda: read_snapshot(client, name), accept=lambda registry: registry.program)
    await client.admin.delete_topic(topic := f"{name}-n-{kind}")
    error = await counter.refusal(f"{topic} was deleted")
    assert error.hint.index(f"ottla topic undelete {topic}") < error.hint.index("ottla streams rebuild")
    assert topic not in [each.name for each in await client.admin.list_topics(current=True)]
    await (counter.rebuild() if remedy == "rebuild" else client.admin.undelete_topic(topic))
    assert await counter.count(1, unread=1) == 4


@pytest.mark.slow
@limited
async def test_a_deleted_changelog_of_trimmed_input_is_rebuilt_only_by_name(client, servers, name, tmp_path):
    counter = await backed_up_counter(client, servers, name, tmp_path)
    await client.admin.delete_records(counter.input, {0: 1})
    await client.admin.delete_topic(counter.changelog)
    with pytest.raises(ConfigError, match="which a rebuild loses"):
        await counter.rebuild()
    await counter.rebuild("n")
    assert await counter.count(1, unread=1) == 3


@pytest.mark.slow
@pytest.mark.parametrize("has_registry", [True, False])
@limited
async def test_an_input_that_is_restored_again_is_refused(client, servers, name, tmp_path, has_registry):
    counter = await backed_up_counter(client, servers, name, tmp_path)
    topics = counter.input, counter.changelog, f"{name}-n-repartition"
    await restore_only(client, tmp_path, *topics)
    assert await counter.count(1, unread=1) == 4
    await restore_only(client, tmp_path, counter.input)
    if not has_registry:
        await client.admin.delete_topic(f"{name}-roster")
    await counter.refusal(f"{counter.input} was restored or promoted without")
    await restore_only(client, tmp_path, *topics)
    assert await counter.is_accepted()


@pytest.mark.slow
@limited
async def test_an_input_that_is_restored_into_an_empty_cluster_is_refused(client, servers, name, tmp_path):
    counter = await backed_up_counter(client, servers, name, tmp_path)
    for topic in (counter.changelog, f"{name}-n-repartition", f"{name}-roster"):
        await client.admin.delete_topic(topic)
    await restore_only(client, tmp_path, counter.input)
    await counter.refusal("was deleted or not restored")
    await restore_only(client, tmp_path, counter.changelog, f"{name}-n-repartition")
    assert await counter.count(1, unread=1) == 4


@pytest.mark.slow
@pytest.mark.parametrize("tool", ["reset", "rebuild"])
@limited
async def test_a_rollback_does_not_miss_the_topics_that_a_tool_has_deleted(client, servers, name, tmp_path, tool):
    counter = Counter(client, servers, name, tmp_path)
    await client.admin.create_topic(counter.output, partitions=1)
    await counter.count(2)
    await polling.until(lambda: read_snapshot(client, name), accept=lambda registry: registry.program)
    newer = App(name)
    newer.stream(counter.input, key=str, value=str).count("m" if tool == "reset" else "n").to(counter.output)
    await (reset(client, newer, "latest") if tool == "reset" else rebuild(client, newer, ["n"], tmp_path / "rebuild"))
    assert f"{name}-n-repartition" not in [each.name for each in await client.admin.list_topics(current=True)]
    assert await counter.is_accepted()


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [False, True])
@limited
async def test_an_input_from_after_a_reset_fits_only_a_new_changelog(client, servers, name, tmp_path, has_run):
    counter = await backed_up_counter(client, servers, name, tmp_path)
    await reset(client, counter.app, "earliest")
    await back_up(client, tmp_path, counter.input)
    if has_run:
        await counter.count(1, unread=3)
        await client.admin.delete_topic(f"{name}-roster")  # only the changelog shows that the application has run
    await restore_only(client, tmp_path, counter.input)
    if has_run:
        await counter.refusal(f"{counter.input} was restored or promoted without")
        return
    await check_start(client, counter.app, f"{name}-first")  # a worker that has not committed yet
    await create_internal_topics(client, counter.app.graph)
    assert await counter.is_accepted()
    assert await counter.count(1, unread=3) == 4


@limited
async def test_after_a_failback_only_stores_of_the_other_site_continue(client, name):
    await send(client, name, b"1", b"2", b"3", key=b"a")
    before = await ClusterChangelogs(client).bounds(name, 0)
    assert before.topic_id == await id_of(client, name)
    await set_origin(client, name, TopicOrigin("standby", "theirs", (2,), generation=2, time_ms=1))
    for bounds in (await ClusterChangelogs(client).bounds(name, 0), (await ClusterChangelogs(client).ends(name))[0]):
        assert not bounds.has_position(before.topic_id, 1)
        assert [bounds.has_position("theirs/1", position) for position in (2, 3)] == [True, False]
        assert bounds.has_position(bounds.topic_id, 3)
