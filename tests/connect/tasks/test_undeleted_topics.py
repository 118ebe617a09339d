"""A sink writes each record of an undeleted topic once."""

import pytest

from ottla.connect.configuration import check_connector
from tests.client.time_limit import limited
from tests.connect.tasks.harness import Appending, client, drain, name, of, running, send, servers
from tests.connect.tasks.test_accounting import Exact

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
