"""An undo returns a group to the offsets before its last reset or removal."""

import asyncio

import pytest
from msgspec.structs import replace

from ottla.broker.api import groups
from ottla.broker.coordinator import eviction
from ottla.broker.coordinator.group import undo
from ottla.client.administration.group_admin import apply_undo
from ottla.client.errors import OttlaError
from ottla.client.spi.cluster import set_commits

from .undoing import commits, restart_all, run, send, shards

pytestmark = pytest.mark.slow

BEFORE = {("t", 0): (2, "note"), ("t", 1): (0, "other")}
MISTAKES = {
    "seek": lambda admin: admin.set_offsets("g", "earliest", topics="t"),
    "forget": lambda admin: admin.delete_offsets("g", "t"),
    "rm": lambda admin: admin.delete_group("g"),
}


async def prepare(client):
    await client.admin.create_topic("t", 3)
    await send(client, range(5))
    await set_commits(client.cluster, "g", BEFORE)


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_in_several_steps_is_undone_after_consumers_and_a_restart(mistake, monkeypatch):
    async def story(cluster, client):
        await prepare(client)
        await MISTAKES[mistake](client.admin)
        async with client.consumer("t", group="g") as consumer:
            await anext(aiter(consumer))
            await consumer.commit({("t", 0): 4} | ({} if mistake == "forget" else {("t", 2): 0}))
            with pytest.raises(OttlaError, match="has members"):
                await client.admin.undo_offsets("g")
        wrong = await commits(client)
        await asyncio.sleep(35)  # for the periodic sync, since there is no other replica
        await restart_all(cluster)
        await client.admin.undo_offsets("g")
        assert await commits(client) == (wrong | BEFORE if mistake == "forget" else BEFORE)
        await client.admin.undo_offsets("g")
        assert await commits(client) == wrong

    monkeypatch.setattr(groups, "STEP", 1 if mistake != "forget" else 10)
    run(story)


def test_an_undo_is_idempotent_resumable_and_fenced_by_a_later_reset():
    async def story(cluster, client):
        await prepare(client)
        for _ in range(2):
            await MISTAKES["seek"](client.admin)
        plan = await client.admin.undo_offsets("g", validate_only=True)
        await apply_undo(client.cluster, "g", replace(plan, changes=plan.changes[:1]))
        assert (await client.admin.undo_offsets("g")).changes == plan.changes[1:]
        await apply_undo(client.cluster, "g", plan)
        assert await commits(client) == BEFORE
        await MISTAKES["seek"](client.admin)
        with pytest.raises(OttlaError, match="reset again"):
            await apply_undo(client.cluster, "g", plan)

    run(story)


def test_saved_offsets_are_bounded_and_expire(monkeypatch):
    async def story(cluster, client):
        def points():
            return [(name, len(each)) for it in shards(cluster) for name, each in it.saved.groups.items()]

        await prepare(client)
        for offset in range(5):
            await client.admin.set_offsets("g", {("t", 0): offset})
        assert points() in ([("g", 1)], [("g", 2)])
        await set_commits(client.cluster, "gone", BEFORE)
        await client.admin.delete_group("gone")
        await cluster.until(lambda: points() == [("g", 1)], "evicted")
        await cluster.until(lambda: not points(), "expired")
        with pytest.raises(OttlaError, match="no reset or removal"):
            await client.admin.undo_offsets("g")

    monkeypatch.setattr(undo, "UNDO_MS", 10_000)
    monkeypatch.setattr(eviction, "REMEMBERED_MAX", 0)
    run(story)


def test_a_queue_that_expires_during_its_deletion_counts_as_deleted(monkeypatch):
    async def story(cluster, client):
        async with client.queue("t", group="q"):
            pass
        initializer = cluster.running()[0].node.components.groups.initializer
        monkeypatch.setattr(initializer, "wait", lambda *_: asyncio.sleep(3))  # longer than the check for expiry
        await client.admin.delete_group("q")
        with pytest.raises(OttlaError, match="no group"):
            await client.admin.delete_group("q")

    run(story)
