"""A sink writes each record of an undeleted topic once."""

import pytest

from ottla.client import OttlaError
from ottla.connect.configuration import check_connector
from ottla.connect.tasks.sink.decision import Commit
from tests.client.time_limit import limited
from tests.connect.tasks.harness import Appending, Exact, client, drain, name, of, running, send, servers

pytestmark = pytest.mark.slow

__all__ = ["client", "name", "servers"]  # fixtures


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
