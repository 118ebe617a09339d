"""The copy of a table neither loses a row nor brings back an old one, whenever the source dies."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from ottla.connect.testing import MemoryOffsetStore, MemorySourceOutputs
from tests.client.time_limit import limited
from tests.connect.connectors.postgres.capturing import begin, caught_up, end, until


class DyingOffsetStore(MemoryOffsetStore):
    """Loses the transaction with the number ``dies_at``, and the source's process with it."""

    dies_at = 0

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[MemorySourceOutputs]:
        self.dies_at -= 1
        self.is_cut = self.dies_at == 0
        async with super().begin() as outputs:
            yield outputs
        if self.is_cut:
            raise ConnectionError("killed")


@limited
async def test_every_row_is_there_though_the_source_dies_before_it_has_stored_them(
    url: str, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.connect.connectors.postgres.snapshot.ROWS", 10)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY)")
    await database.execute("INSERT INTO things SELECT generate_series(11, 35)")
    offset_store = DyingOffsetStore()
    for number, dies_at in enumerate((1, 2, 1, 1, 1)):  # the first one has just created the slot
        await database.execute("INSERT INTO things VALUES (%s)", (number,))
        offset_store.dies_at = dies_at
        with pytest.raises(ConnectionError, match="killed"):
            await begin(url, offset_store)
    task = begin(url, offset_store)
    expected = {b"%d" % number for number in (*range(5), *range(11, 36))}
    while {key for _, key, _ in offset_store.seen} != expected:
        assert not task.done()
        await asyncio.sleep(0.01)
    await end(task)


@limited
async def test_a_commit_that_others_do_not_see_yet_is_not_undone_by_the_copy(
    url: str, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a synchronous standby, a commit is in the log before other transactions see it."""
    import psycopg

    from ottla.connect.connectors.postgres import snapshot

    monkeypatch.setattr(snapshot, "ROWS", 1)
    begin_piece = snapshot.SnapshotReader.read_chunk
    hanging: list[asyncio.Task[None]] = []

    async def change() -> None:
        wait = "-c synchronous_commit=on"
        async with await psycopg.AsyncConnection.connect(url, autocommit=True, options=wait) as other:
            await other.execute("UPDATE things SET name = 'new' WHERE id = 2")

    async def begin_after_the_change(reader: Any, table: Any, state: Any, on_asked: Any) -> snapshot.SnapshotChunk:
        if state.after and not hanging:
            await database.execute("CHECKPOINT")  # commits wait only once the checkpointer has reloaded its settings
            hanging.append(asyncio.create_task(change()))
            waits = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
            while await (await database.execute(waits)).fetchone() is None:
                await asyncio.sleep(0.01)
        return await begin_piece(reader, table, state, on_asked)

    monkeypatch.setattr(snapshot.SnapshotReader, "read_chunk", begin_after_the_change)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY, name text)")
    await database.execute("INSERT INTO things VALUES (1, 'old'), (2, 'old')")
    await database.execute("ALTER ROLE tester SET synchronous_commit = local")
    await database.execute("ALTER SYSTEM SET synchronous_standby_names = 'nobody'")
    offset_store = MemoryOffsetStore()
    try:
        await database.execute("SELECT pg_reload_conf()")
        task = begin(url, offset_store)
        await until(offset_store, task, 2)
    finally:
        await database.execute("ALTER SYSTEM RESET synchronous_standby_names")
        await database.execute("SELECT pg_reload_conf()")
        await database.execute("ALTER ROLE tester RESET synchronous_commit")
    await asyncio.wait(hanging)
    await caught_up(offset_store, task)
    await database.execute("INSERT INTO things VALUES (3, 'last')")
    found = await until(offset_store, task, 3)
    await end(task)
    assert [(key, value["name"]) for key, value in found] == [("1", "old"), ("2", "new"), ("3", "last")]
