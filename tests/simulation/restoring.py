"""Loses a simulated cluster, and restores another from its remote store."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import cache
from typing import Any, NamedTuple

from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.in_store import RetryingStore, choose_location, own_location
from ottla.backup.restore import RestoreSelection, restore
from ottla.client.client import connect
from ottla.log.remote.part import PartName, topic_folder
from ottla.log.remote_pointer import RemotePointer

from .tiered import SETTINGS, Tiered, run_tiered, value_of
from .world import CLIENT, SimulatedCluster, simulate

Objects = dict[str, bytes]


class Abort(Exception):
    pass


class Lost(NamedTuple):
    """What is left of a cluster, and the committed records of ``t`` at its backup and at its last upload."""

    objects: Objects
    cluster_id: str
    folder: str  # of the topic
    pointer: RemotePointer  # of the backup
    backed_up: dict[int, bytes]
    uploaded: dict[int, bytes]
    end: int  # of the log in the backup
    next_producer_id: int


def store_of(t: Tiered) -> RetryingStore:
    return RetryingStore(t.store, "store")


def parts_in(objects: Objects, folder: str) -> list[str]:
    return sorted(name for name in objects if name.startswith(folder) and PartName.parse(name))


def folder_of(t: Tiered, topic: str = "t") -> str:
    return topic_folder(t.image().cluster_id, t.image().topics[topic].topic_id)


async def back_up(t: Tiered) -> Any:
    return (await make_backup(t.client, await own_location(t.client, store_of(t)), BackupSelection()))[1]


async def write_transaction(t: Tiered, count: int, *, commits: bool) -> None:
    with contextlib.suppress(Abort):
        async with t.client.transaction("writer") as transaction:
            for number in range(count):
                await transaction.send("t", value_of(5_000 + number))
            await transaction.send("prices", b"%d" % count, key=b"%d" % count)
            if not commits:
                raise Abort


@cache
def lost() -> Lost:
    """Its backup has aborted and committed transactions in parts, one whose marker is in the tail, and an open one."""
    found = []

    async def story(t: Tiered) -> None:
        await t.client.admin.create_topic("prices", partitions=1, config={"cleanup.policy": "compact"})
        await t.write(20)
        await t.cluster.stop(t.leader())  # so that the parts have several epochs
        t.cluster.start_all()
        await t.cluster.until(t.cluster.in_sync, "in sync")
        await write_transaction(t, 11, commits=False)
        await write_transaction(t, 12, commits=True)
        await t.write(120)
        async with t.client.consumer("t", group="readers", start="earliest") as consumer:
            await anext(aiter(consumer))
            await consumer.commit()
        await write_transaction(t, 14, commits=False)
        await t.until_offloaded()
        await asyncio.sleep(3)
        committed, next_producer_id = await t.read(), t.image().next_producer_id
        async with t.client.transaction("writer") as transaction:
            await transaction.send("t", b"open at the backup")
            await transaction.send("prices", b"open at the backup", key=b"open")
            (log,) = next(each for each in (await back_up(t)).topics if each.name == "t").logs
        await t.write(30)
        await t.until_offloaded()
        await asyncio.sleep(3)
        uploaded = {offset: value for offset, value in (await t.read()).items() if offset < t.pointer.end_offset}
        objects, names = dict(t.store.objects), (t.image().cluster_id, folder_of(t))
        found.append(Lost(objects, *names, log.remote, committed, uploaded, log.end, next_producer_id))

    run_tiered(story)
    return found[0]


def run_new(story: Callable[[Tiered], Awaitable[None]], objects: Objects, seed: int = 2) -> Objects:
    """Run a story in an empty cluster whose store has these objects, and return those at its end."""
    left: Objects = {}

    async def as_client(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            await story(Tiered(cluster, client))

    async def whole(cluster: SimulatedCluster) -> None:
        cluster.store.objects.update(objects)
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, as_client(cluster))
        assert not cluster.violations
        kept = cluster.store.without_claims() | objects.keys()
        left.update({name: data for name, data in cluster.store.objects.items() if name in kept})

    outcome = simulate(seed, whole, settings=SETTINGS, remote=True)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
    return left


async def restore_into(t: Tiered, cluster_id: str | None = None, **options: Any) -> None:
    location = await choose_location(store_of(t), cluster_id, target_id=t.image().cluster_id)
    async with asyncio.timeout(300):
        await restore(t.client, location, RestoreSelection(**options))


async def trim(t: Tiered, offset: int) -> None:
    await t.client.admin.delete_records("t", {0: offset})
    await t.cluster.until(lambda: t.pointer.oldest.end_offset > offset, "expired")
    await t.cluster.until(lambda: t.pointer.deleted_number == t.pointer.kept_number, "deleted")
