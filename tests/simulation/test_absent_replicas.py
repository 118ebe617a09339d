"""A replica that has missed tombstones and markers serves the same as the others, however it came to miss them."""

import asyncio
from unittest import mock

import pytest

from ottla.broker.cleaning.log_cleaner import LogCleaner
from ottla.log.partition.removals import REMOVALS_FILE

from .absent_replicas import LIVE, Scene, parts, play, replica_on
from .world import Member

pytestmark = pytest.mark.slow


async def returns_and_leads(scene: Scene, member: Member, fresh_starts: int) -> None:
    await scene.nodes(lambda: scene.cluster.start(member.host))
    await scene.cluster.until(scene.cluster.in_sync, "in sync")
    await scene.lead(member)
    assert await scene.table() == LIVE
    assert parts(member).manager.absent.fresh_starts == fresh_starts


def test_a_replica_that_was_down_too_long_starts_afresh() -> None:
    async def story(scene: Scene) -> None:
        away = scene.members[2]
        await scene.outrun(lambda: scene.cluster.kill(away.host))
        await returns_and_leads(scene, away, fresh_starts=1)

    play(story)


@pytest.mark.parametrize("loses_file", [False, True], ids=["stored", "lost"])
def test_an_old_snapshot_starts_afresh_also_after_its_leader_has_restarted(loses_file: bool) -> None:
    async def story(scene: Scene) -> None:
        cluster, (*others, restored) = scene.cluster, scene.members
        copies = []
        await scene.outrun(lambda: copies.append(restored.storage.copy()))
        await scene.nodes(lambda: cluster.kill(restored.host))
        for member in others:
            path = replica_on(member).log.directory / REMOVALS_FILE
            await scene.nodes(lambda member=member: cluster.stop(member.host))
            if loses_file:
                member.storage.remove(path)
            await scene.nodes(lambda member=member: cluster.start(member.host))
            await cluster.until(lambda member=member: member.ready, "ready")
            await asyncio.sleep(5)
        restored.storage = copies[0]
        await returns_and_leads(scene, restored, fresh_starts=1)

    play(story)


def test_a_new_replica_passes_the_notice_on() -> None:
    async def story(scene: Scene) -> None:
        cluster, (_, second, third, spare) = scene.cluster, scene.members
        await scene.outrun(lambda: cluster.kill(third.host))
        await scene.place(spare, second, third)
        await asyncio.sleep(1)
        await cluster.until(lambda: len(parts(second).manager.image.topics["t"].partitions[0].replicas) == 3, "moved")
        await cluster.until(lambda: replica_on(spare).leader is not None, "leading")
        await scene.nodes(lambda: cluster.start(third.host))
        await cluster.until(lambda: third.ready and parts(third).manager.absent.fresh_starts == 1, "started afresh")
        await cluster.until(cluster.in_sync, "in sync")
        await scene.lead(third)
        assert await scene.table() == LIVE

    play(story, observers=1)


def test_a_short_absence_costs_no_copy() -> None:
    async def story(scene: Scene) -> None:
        away = scene.members[2]
        await scene.outrun(lambda: None)
        await scene.nodes(lambda: scene.cluster.kill(away.host))
        await scene.fill(20)
        await returns_and_leads(scene, away, fresh_starts=0)

    play(story)


def held_logs(member: Member) -> float:
    return {name: value for name, _, value in parts(member).storage.log_cleaner.gauges()}["ottla_log_tombstones_held"]


async def copy_slowly(scene: Scene, target: Member) -> None:
    await scene.client.admin.alter_broker_config(None, {"follower.replication.throttled.rate": 2000})
    await scene.place(*scene.members[:3], target)
    await scene.cluster.until(
        lambda: any(r.name.topic == "t" and r.log.size_bytes for r in parts(target).manager.replicas.values()),
        "copying",
    )


def test_a_slow_copy_ends_although_keys_are_deleted_and_leaders_change() -> None:
    async def story(scene: Scene) -> None:
        *old, new = scene.members
        await scene.fill(60, key=None)
        await scene.outrun(lambda: None)
        await copy_slowly(scene, new)
        async with scene.client.producer() as producer:
            for turn in range(1, 4):
                await producer.send("t", None, key=b"filler-%d" % turn)
                await scene.fill(10)
                await scene.nodes(lambda turn=turn: scene.cluster.stop(old[turn - 1].host))
                await scene.nodes(lambda turn=turn: scene.cluster.start(old[turn - 1].host))
                await scene.cluster.until_ready()
        assert replica_on(new).log.log_end_offset < replica_on(new).log.removals.below, "it is still copying"
        await scene.cluster.until(scene.cluster.in_sync, "copied", 120)
        await scene.lead(new)
        assert await scene.table() == LIVE
        assert parts(new).manager.absent.fresh_starts == 0

    play(story, observers=1)


def test_a_copy_starts_afresh_if_its_next_leader_has_removed_more() -> None:
    async def story(scene: Scene) -> None:
        first, _, _, new = scene.members
        cleaner, dirtiest = parts(first).storage.log_cleaner, LogCleaner._dirtiest
        with mock.patch.object(
            LogCleaner, "_dirtiest", lambda it, tried: None if it is cleaner else dirtiest(it, tried)
        ):
            async with scene.client.producer() as producer:
                await producer.send("t", b"copied from the first leader", key=b"deleted")
            await scene.fill(40, key=None)
            await scene.outrun(lambda: None)
            await copy_slowly(scene, new)
            await scene.nodes(lambda: scene.cluster.kill(first.host))
        await scene.cluster.until(
            lambda: scene.ids[new.host] in parts(new).manager.image.topics["t"].partitions[0].isr, "copied", 120
        )
        await scene.nodes(lambda: scene.cluster.start(first.host))
        await scene.cluster.until(scene.cluster.in_sync, "copied", 120)
        await scene.lead(new)
        assert await scene.table() == LIVE
        assert parts(new).manager.absent.fresh_starts == 1

    play(story, observers=1)


def test_a_compacted_follower_gets_older_values_back_after_an_unclean_election() -> None:
    async def story(scene: Scene) -> None:
        cluster, (first, _, stale) = scene.cluster, scene.members
        await scene.place(first, stale)
        async with scene.client.producer() as producer:
            await scene.client.admin.alter_topic_config("t", {"min.insync.replicas": 1})
            await producer.send("t", b"old", key=b"key")
            await producer.send("t", b"old", key=b"other")
            await asyncio.sleep(1)
            await scene.nodes(lambda: cluster.stop(stale.host))
            await producer.send("t", b"lost", key=b"key")
        await scene.fill(10)
        await scene.nodes(lambda: cluster.kill(first.host))
        await scene.nodes(lambda: cluster.start(stale.host))
        await cluster.until(lambda: stale.ready, "ready")
        await asyncio.sleep(5)
        await scene.client.admin.elect_leaders([("t", 0)], unclean=True)
        await scene.nodes(lambda: cluster.start(first.host))
        await cluster.until(cluster.in_sync, "in sync")
        await scene.lead(first)
        assert await scene.table() == {b"key": b"old", b"other": b"old"}

    play(story)
