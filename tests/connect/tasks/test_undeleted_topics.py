"""A sink writes each record of an undeleted topic once."""

import pytest

from ottla.client import OttlaError
from ottla.client.errors import error_for
from ottla.client.group.commits import Commits
from ottla.connect.configuration import check_connector
from ottla.connect.tasks.sink.decision import Commit
from ottla.protocol.error_codes import ErrorCode
from tests.client.time_limit import limited
from tests.connect.tasks.harness import Appending, Exact, client, drain, name, of, running, send, servers

pytestmark = pytest.mark.slow

__all__ = ["client", "name", "servers"]  # fixtures


@limited
async def test_a_sink_waits_for_the_commits_of_a_topic_that_is_being_undeleted(client, name, monkeypatch):
    fetch, refused = Commits.fetch, []

    async def refusing_once(commits, keys, **options):
        if not options and not refused:
            refused.append(True)
            raise error_for(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, f"{name} is being undeleted")
        return await fetch(commits, keys, **options)

    monkeypatch.setattr(Commits, "fetch", refusing_once)
    await send(client, name, b"a")
    await drain(client, of(name, sink := Appending()))
    assert (refused, sink.values) == ([True], [b"a"])


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("kind", [Appending, Exact, None])
@limited
async def test_a_sink_continues_after_two_undeletes(client, name, tmp_path, kind, is_running):
    sink, files = kind and kind(), {"use": "files-sink", "topics": [name], "directory": str(tmp_path)}
    configured = of(name, sink) if sink else check_connector(name, files)

    def written():
        return sink.values if sink else (tmp_path / f"{name}-0.jsonl").read_bytes().split()

    async def undelete_twice():
        for _ in range(2):
            await client.admin.delete_topic(name)
            await client.admin.undelete_topic(name)
        await send(client, name, b"c")

    await send(client, name, b"a", b"b")
    await drain(client, configured)
    if not is_running:
        await undelete_twice()
    async with running(client, configured) as (task, until):
        if is_running:
            await until(lambda: task.is_idle)
            await undelete_twice()
        await until(lambda: b"c" in written())
    assert written() == [b"a", b"b", b"c"]


@pytest.mark.parametrize("earlier_undeletes", [0, 1])
@limited
async def test_a_sink_that_has_read_another_topic_meanwhile_stops(client, name, tmp_path, earlier_undeletes):
    configured = check_connector(name, {"use": "files-sink", "topics": [name], "directory": str(tmp_path)})
    await send(client, name, b"a", b"b")
    for _ in range(earlier_undeletes):
        await client.admin.delete_topic(name)
        await client.admin.undelete_topic(name)
    await drain(client, configured)
    await send(client, name, b"c", b"d")
    await client.admin.delete_topic(name)
    (original,) = await client.admin.list_trash(name)
    await client.admin.create_topic(name, 1)
    await send(client, name, b"x", b"y", b"z")
    await drain(client, configured)
    await client.admin.delete_topic(name)
    await client.admin.undelete_topic(original.topic_id)
    with pytest.raises(OttlaError, match="connect resolve"):
        await drain(client, configured)
    assert (tmp_path / f"{name}-0.jsonl").read_bytes().split() == [b"a", b"b", b"x", b"y", b"z"]
    (position,) = (await client.admin.describe_group(f"connect-{name}")).partitions[:1]
    assert Commit.of(position.committed, position.metadata).stop.offset == 2
