"""A replica that has missed tombstones and markers serves the same as the others, however it came to miss them."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from unittest import mock

import pytest

from ottla.broker.replication.absent_replicas import AbsentReplicas
from ottla.broker.replication.log_cleaner import LogCleaner
from ottla.broker.replication.replica import Replica
from ottla.client.client import Client, connect
from ottla.log.partition.removals import REMOVALS_FILE

from .invariants import check_equal_logs
from .world import CLIENT, Member, SimulatedCluster, simulate

COMPACTED = {
    "cleanup.policy": "compact",
    "delete.retention.ms": 1000,
    "segment.bytes": 2000,
    "min.cleanable.dirty.ratio": 0.01,
}
SETTINGS = {"log_cleaner_backoff_ms": 300}
LIVE = {b"committed": b"yes", b"replaced": b"new"}


class Scene:
    """The compacted topic ``t`` with one partition on the first three nodes."""

    def __init__(self, cluster: SimulatedCluster, client: Client) -> None:
        self.cluster, self.client = cluster, client
        self.members = list(cluster.members.values())
        self.ids = {member.host: parts(member).node_id for member in self.members}

    async def nodes(self, work: Callable[[], Any]) -> None:
        """Act on nodes, outside of the client's process."""

        async def act() -> None:
            if asyncio.iscoroutine(result := work()):
                await result

        await self.cluster.loop.spawn("", act())

    async def place(self, *members: Member) -> None:
        await self.client.admin.move_partitions({("t", 0): [self.ids[member.host] for member in members]})

    async def lead(self, member: Member) -> None:
        state = parts(member).manager.image.topics["t"].partitions[0]
        await self.place(member, *(m for m in self.members if m is not member and self.ids[m.host] in state.replicas))
        await self.cluster.until(self.cluster.in_sync, "in sync")
        await self.client.admin.elect_leaders([("t", 0)])
        await self.cluster.until(lambda: replica_on(member).leader is not None, "leading")

    async def fill(self, count: int, key: bytes | None = b"filler") -> None:
        async with self.client.producer() as producer:
            for number in range(count):
                await producer.send("t", b"x" * 900, key=key or b"filler-%d" % number)
                await asyncio.sleep(0.3 if key else 0)

    async def outrun(self, meanwhile: Callable[[], Any]) -> None:
        """Write records, call ``meanwhile``, and then write what deletes, aborts and commits them."""
        async with self.client.producer() as producer:
            await producer.send("t", b"personal data", key=b"deleted")
            async with self.client.transaction("b") as committed:
                await committed.send("t", b"old", key=b"replaced")
                with suppress(KeyError):
                    async with self.client.transaction("a") as aborted:
                        await aborted.send("t", b"never committed", key=b"aborted")
                        await asyncio.sleep(3)
                        await self.nodes(meanwhile)
                        raise KeyError
            await producer.send("t", None, key=b"deleted")
            await producer.send("t", b"new", key=b"replaced")
        async with self.client.transaction("a") as later:
            await later.send("t", b"yes", key=b"committed")
        await self.fill(20)

    async def table(self) -> dict[bytes, bytes]:
        async with self.client.producer() as producer:
            await producer.send("t", b"", key=b"filler-end")
        table = {}
        async with asyncio.timeout(30), self.client.consumer("t", start="earliest") as consumer:
            async for record in consumer:
                if record.key == b"filler-end":
                    break
                table[record.key] = record.value
        return {key: value for key, value in table.items() if value is not None and not key.startswith(b"filler")}


def parts(member: Member) -> Any:
    assert member.node is not None
    return member.node.components


def replica_on(member: Member) -> Replica:
    [replica] = [each for each in parts(member).manager.replicas.values() if each.name.topic == "t"]
    return replica


def play(
    story: Callable[[Scene], Awaitable[None]],
    seed: int = 1,
    *,
    config: dict[str, Any] = COMPACTED,
    settings: dict[str, Any] | None = None,
    ends_equal: bool = True,
    **options: Any,
) -> None:
    async def as_client(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            scene = Scene(cluster, client)
            await client.admin.create_topic("t", partitions=1, replication=3, config=config)
            await scene.place(*scene.members[:3])
            await asyncio.sleep(2)
            await scene.lead(scene.members[0])
            await story(scene)

    async def whole(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        if cluster.store is not None:
            managers = (parts(member).manager for member in cluster.members.values())
            for manager in managers:
                await cluster.until(lambda manager=manager: bool(manager.image.remote.store_id), "given a store")
        await cluster.loop.spawn(CLIENT, as_client(cluster))
        await asyncio.sleep(2)
        if ends_equal:
            check_equal_logs(cluster)

    outcome = simulate(seed, whole, settings=SETTINGS | (settings or {}), **options)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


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


@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
def test_a_short_absence_costs_no_copy() -> None:
    async def story(scene: Scene) -> None:
        away = scene.members[2]
        await scene.outrun(lambda: None)
        await scene.nodes(lambda: scene.cluster.kill(away.host))
        await scene.fill(20)
        await returns_and_leads(scene, away, fresh_starts=0)

    play(story)


@pytest.mark.long
def test_without_notices_tombstones_wait_for_every_replica() -> None:
    async def story(scene: Scene) -> None:
        leader, _, away = scene.members
        await scene.outrun(lambda: scene.cluster.kill(away.host))
        assert held_logs(leader) == 1
        await returns_and_leads(scene, away, fresh_starts=0)
        await scene.cluster.until(lambda: held_logs(leader) == 0, "released")
        assert not leader.storage.exists(replica_on(leader).log.directory / REMOVALS_FILE)

    with mock.patch.object(AbsentReplicas, "has_notices", return_value=False):
        play(story)


def held_logs(member: Member) -> float:
    return {name: value for name, _, value in parts(member).log_cleaner.gauges()}["ottla_log_tombstones_held"]


async def copy_slowly(scene: Scene, target: Member) -> None:
    await scene.client.admin.alter_broker_config(None, {"follower.replication.throttled.rate": 2000})
    await scene.place(*scene.members[:3], target)
    await scene.cluster.until(
        lambda: any(r.name.topic == "t" and r.log.size_bytes for r in parts(target).manager.replicas.values()),
        "copying",
    )


@pytest.mark.long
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


@pytest.mark.long
def test_a_copy_starts_afresh_if_its_next_leader_has_removed_more() -> None:
    async def story(scene: Scene) -> None:
        first, _, _, new = scene.members
        cleaner, dirtiest = parts(first).log_cleaner, LogCleaner._dirtiest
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


@pytest.mark.long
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
