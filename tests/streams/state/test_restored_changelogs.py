"""The stores of an application after a restore, a promotion or a failback."""

import asyncio

import pytest

from ottla.client import ConfigError
from ottla.protocol.mirrors import TopicOrigin
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.state.changelog import ClusterChangelogs
from ottla.streams.state.task_file import TaskFile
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

    async def count(records):
        before = len(await stored(client, output))
        await send(client, f"{name}-in", *[b"1"] * records, key=b"a")
        worker = ApplicationWorker(app, ",".join(servers), None, str(tmp_path / "stores"))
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
        (changelog,) = (topic for topic in topics if "counts" in topic)
        last = (await stored(client, changelog))[-1]
        await send(client, changelog, *[last.value] * 10, key=last.key + b"b")
    monkeypatch.setattr(TaskFile, "begin", note_position)
    assert await count(1) == [1, 2, 3, 4]
    assert bool(positions[0]) != bool(lost)


@pytest.mark.slow
@limited
async def test_a_changelog_that_was_restored_without_its_input_is_refused(client, servers, name, tmp_path):
    app, output = App(name), f"{name}-out"
    app.stream(f"{name}-in", key=str).count("counts").to(output)
    await client.admin.create_topic(output, partitions=1)

    def worker():
        return ApplicationWorker(app, ",".join(servers), None, str(tmp_path / "stores"))

    await send(client, f"{name}-in", b"1", key=b"a")
    running = asyncio.create_task(worker().run())
    try:
        await polling.until(lambda: stored(client, output))
    finally:
        await stopped(running)
    await back_up(client, tmp_path, changelog := f"{name}-counts-changelog")
    await bring_back(client, tmp_path, changelog)
    with pytest.raises(ConfigError, match=f"restored or promoted without {name}-in"):
        await worker().run()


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
