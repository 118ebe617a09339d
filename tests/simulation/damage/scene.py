"""The cluster that all cells of the matrix begin with: its topics, what consumers read, and its stopped disks."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

from ottla.broker.server.components import Components
from ottla.client.administration.schemas import ask_registry
from ottla.client.client import Client, connect
from ottla.protocol.admin import SaveMetadataRequest
from ottla.protocol.message import AUDIT_TOPIC, INTERNAL_TOPICS
from ottla.raft.metadata.image import Partition

from ..crashing_storage import CrashingStorage
from ..patches import EPOCH_S
from ..short_histories import early_restart_points
from ..small_key_indexes import small_key_indexes
from ..world import CLIENT, SimulatedCluster, Violation, simulate
from .files import KEY_RUN, choose, read_files

ReadRecord = tuple[int, bytes | None, bytes | None, int | None]

VICTIM = "b3"
ROOT = Path("/b3")
STOPS = ("clean", "killed", "last", "successor")
"""How the victim has stopped.

clean      by SIGTERM, while the others run
killed     by kill -9, while the others run
last       after b1 and together with b2. It starts with b1 only, so that it leads at once unless it notices the damage
successor  as ``clean``, but it has replaced a founder, and has the files of an observer too
"""

SETTINGS = {
    "auto_leader_rebalance_enable": False,
    "disk_ballast_bytes": 1_000,
    "log_cleaner_backoff_ms": 86_400_000,  # compaction changes what consumers read, so it runs only when it is called
    "log_retention_check_interval_ms": 2_000,
    "offsets_topic_num_partitions": 1,
    "transaction_state_log_num_partitions": 1,
    "raft_snapshot_entries": 25,
    "raft_log_entries_kept": 20,
    "remote_part_bytes": 1_000,
    "remote_delete_grace_ms": 2_000,
}
SMALL = {"internal.segment.bytes": 1_100, "index.interval.bytes": 150}
LOCAL = SMALL | {"retention.ms": -1, "remote.storage.enable": "false"}
INDEXED = LOCAL | {"key.index": True}
KEYS = {
    "compacted": [b"%d" % number for number in range(40)] + [b"t0", b"t1"],
    "transactional": [b"t%d" % number for number in range(10)],
}
"""The keys that are looked up in each topic with an index. Some have no record."""
TOPICS: dict[str, dict[str, Any]] = {
    "plain": LOCAL,
    "compacted": INDEXED | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01, "delete.retention.ms": 0},
    "transactional": INDEXED | {"flush": "os"},
    "tiered": SMALL | {"retention.ms": -1, "local.retention.bytes": 3_000},
}
TIMES_MS = [int(EPOCH_S * 1000) + 900_000 + 1_000 * (number * 7 % 23) + 300 * number for number in range(60)]
"""The timestamps of the records. They do not rise steadily, so that a time index must be complete. They are
later than those of the markers, which a lookup would otherwise find.
"""


@dataclass
class Scene:
    """The disks and the store after the stop, and what the victim's files have ever contained."""

    disks: dict[str, CrashingStorage] = field(default_factory=dict)
    objects: dict[str, bytes] = field(default_factory=dict)
    versions: dict[str, list[bytes]] = field(default_factory=dict)
    names: list[str] = field(default_factory=list)  # of the files that the victim has at the end
    seen: dict[str, Any] = field(default_factory=dict)
    ended_s: float = 0.0

    def note_files(self, cluster: SimulatedCluster) -> None:
        storage = cluster.members[VICTIM].storage
        files = read_files(storage, ROOT) if storage.exists(ROOT) else {}
        self.names = list(files)
        for name, data in files.items():
            if self.versions.setdefault(name, [data])[-1] != data:
                self.versions[name].append(data)


def parts_of(cluster: SimulatedCluster, host: str = VICTIM) -> Components:
    node = cluster.members[host].node
    assert node is not None
    assert node.components is not None
    return node.components


async def as_client[T](cluster: SimulatedCluster, work: Callable[[Client], Awaitable[T]]) -> T:
    async def connected() -> T:
        async with asyncio.timeout(120), connect([each.address for each in cluster.running()]) as client:
            return await work(client)

    return await cluster.loop.spawn(CLIENT, connected())


async def on_node[T](cluster: SimulatedCluster, host: str, work: Callable[[Components], Awaitable[T]]) -> T:
    return await cluster.loop.spawn(cluster.members[host].process, work(parts_of(cluster, host)))


async def read(client: Client, topic: str, isolation: str) -> list[ReadRecord]:
    async with client.consumer(topic, isolation=isolation) as consumer:
        return [(each.offset, each.key, each.value, each.timestamp_ms) async for each in consumer.read_to_end()]


async def observe(client: Client) -> dict[str, Any]:
    """Return all that consumers can read, by a description of it."""
    admin, seen = client.admin, dict[str, Any]()
    for topic in (*TOPICS, "__schemas"):
        for isolation in ("read_committed", "read_uncommitted"):
            seen[f"{topic}, {isolation}"] = await read(client, topic, isolation)
        [partition] = (await admin.describe_topic(topic)).partitions
        seen[f"{topic}, start and end"] = partition.start_offset, partition.end_offset
    for topic in TOPICS:
        seen[f"{topic}, by time"] = [await admin.offsets_for_time(topic, at) for at in sorted(TIMES_MS)[3::7]]
    for topic in KEYS:
        seen[f"{topic}, by key"] = await _histories(client, topic, seen[f"{topic}, read_committed"])
    seen["group"] = [(await admin.describe_group(f"group-{number}")).partitions for number in range(3)]
    seen["queue"] = (await admin.describe_queue("plain", "workers")).waiting
    seen["transactions"] = [(each.transactional_id, each.state) for each in (await admin.list_transactions())[0]]
    seen["subjects"] = await ask_registry(client.cluster, "GET", "subjects")
    return seen


async def _histories(client: Client, topic: str, records: list[ReadRecord]) -> list[Any]:
    """Return each key's history. Raises Violation unless it agrees with ``get``, and with a consumer's records.

    Those end before the open transaction, but a history also has the committed records after its beginning.
    """
    histories = await asyncio.gather(*(client.history(topic, key) for key in KEYS[topic]))
    newest = await asyncio.gather(*(client.get(topic, key) for key in KEYS[topic]))
    for key, history, last in zip(KEYS[topic], histories, newest, strict=True):
        found = [
            (each.offset, each.key, each.value, each.timestamp_ms) for each in history if each.offset <= records[-1][0]
        ]
        if found != [each for each in records if each[1] == key]:
            raise Violation(f"the history of {key!r} in {topic} is not what a consumer reads: {found}")
        if last != (history[-1] if history and history[-1].value is not None else None):
            raise Violation(f"the newest record of {key!r} in {topic} is not the last of its history: {last}")
    return histories


async def let_victim_lead(cluster: SimulatedCluster) -> None:
    """Make the victim the leader of all partitions and of the quorum."""
    own = parts_of(cluster)

    async def elect(client: Client) -> None:
        states = _partitions(cluster)
        orders = {key: sorted(state.replicas, key=lambda each: each != own.node_id) for key, state in states.items()}
        if moves := {key: order for key, order in orders.items() if tuple(order) != states[key].replicas}:
            await client.admin.move_partitions(moves, pin=False)
        await client.admin.elect_leaders(key for key, state in states.items() if state.leader != own.node_id)

    def leads_quorum() -> bool:
        for member in cluster.running():
            if member.host != VICTIM:  # the voter with the highest id takes over
                cluster.loop.spawn(member.process, _hand_over(parts_of(cluster, member.host)))
        return own.quorum.is_active

    await cluster.until(lambda: own.quorum.takes_part and own.node_id in own.quorum.voters, "a voter")
    await cluster.until(leads_quorum, "the quorum's leader")
    await as_client(cluster, elect)
    await cluster.until(lambda: len(own.manager.led) == len(_partitions(cluster)), "the leader of all")


def _partitions(cluster: SimulatedCluster) -> dict[tuple[str, int], Partition]:
    topics = parts_of(cluster).manager.image.topics.values()
    return {(topic.name, number): state for topic in topics for number, state in enumerate(topic.partitions)}


async def _hand_over(parts: Components) -> None:
    parts.quorum.transfer_leadership()


async def until_whole(cluster: SimulatedCluster) -> None:
    """Wait until all replicas are in sync, and the victim has one of each partition."""

    def is_whole() -> bool:
        local = parts_of(cluster).node_id
        return all(local in state.isr and len(state.isr) == 3 for state in _partitions(cluster).values())

    await cluster.until(lambda: cluster.in_sync() and is_whole() and not parts_of(cluster).manager.offline, "whole")


class _Aborted(Exception):
    pass


async def _create(client: Client) -> None:
    for name, config in TOPICS.items():
        await client.admin.create_topic(name, partitions=1, replication=3, config=config)
    await _write(client, range(3))
    for name in sorted(INTERNAL_TOPICS - {AUDIT_TOPIC}):
        await client.admin.alter_topic_config(name, SMALL)


async def _write(client: Client, numbers: range) -> None:
    async with client.producer() as producer, client.queue("plain", group="workers") as queue:
        for number in numbers:
            value, time_ms = b"%d." % number * 25, TIMES_MS[number]
            await producer.send("plain", value, timestamp_ms=time_ms)
            key = b"%d" % (number if number % 3 else number % 4)
            await producer.send("compacted", value, key=key, timestamp_ms=time_ms)
            if number % 5 == 4:
                await producer.send("compacted", None, key=b"%d" % (number - 3), timestamp_ms=time_ms)
            with suppress(_Aborted):
                async with client.transaction(f"writer-{number % 3}") as transaction:
                    for topic in ("transactional", "tiered", "transactional", "compacted"):
                        await transaction.send(topic, value, key=b"t%d" % (number % 9), timestamp_ms=time_ms)
                    await transaction.commit_offsets({("plain", 0): number}, f"group-{number % 3}")
                    await transaction.flush()
                    if number % 4 in (1, 2):
                        raise _Aborted
            async with await queue.take():
                pass
            if number % 2:
                schema = {"schema": f'{{"type": "fixed", "name": "F", "size": {number}}}'}
                await ask_registry(client.cluster, "POST", "subjects", f"s{number}", "versions", body=schema)


async def _leave_open(cluster: SimulatedCluster, began: asyncio.Event) -> None:
    async with connect(cluster.servers) as client, client.transaction("open", timeout_s=900) as transaction:
        await transaction.send("transactional", b"undecided", timestamp_ms=TIMES_MS[0])
        await transaction.flush()
        began.set()
        await asyncio.Event().wait()


async def _clean(cluster: SimulatedCluster) -> None:
    await asyncio.sleep(6)  # until the records are synced, uploaded and checkpointed
    for host in cluster.hosts:
        await on_node(cluster, host, lambda parts: parts.storage.log_cleaner.clean())


async def _fill(cluster: SimulatedCluster, stop: str) -> None:
    cluster.start_all()
    await cluster.until_ready()
    await cluster.until(lambda: all(parts_of(cluster, h).manager.image.remote.store_id for h in cluster.hosts), "tiers")
    await as_client(cluster, _create)
    for step in range(3):
        await as_client(cluster, lambda client, step=step: _write(client, range(3 + step * 10, 13 + step * 10)))
        await as_client(cluster, lambda client, step=step: client.admin.delete_records("plain", {0: 5 + step * 4}))
        await _clean(cluster)
        if step < 2:
            await cluster.stop(VICTIM)
            if stop == "successor" and not step:
                cluster.members[VICTIM].storage = CrashingStorage(7)
            cluster.start(VICTIM)
            await until_whole(cluster)
            await let_victim_lead(cluster)
    began = asyncio.Event()
    cluster.loop.spawn(CLIENT, _leave_open(cluster, began))
    await began.wait()
    await as_client(cluster, lambda client: _write(client, range(33, 39)))
    for number in range(39, len(TIMES_MS)):  # merges may have left no key index with a middle run
        await asyncio.sleep(12)
        if any(choose(f"{KEY_RUN} middle", read_files(cluster.members[VICTIM].storage, ROOT)).values()):
            break
        await as_client(cluster, lambda client, number=number: _write(client, range(number, number + 1)))
    await on_node(cluster, VICTIM, lambda parts: parts.api.levels.save(SaveMetadataRequest()))
    await asyncio.sleep(6)


@cache
def scene_of(stop: str) -> Scene:
    """Run the cluster until its victim has stopped in this way."""
    scene = Scene()

    async def story(cluster: SimulatedCluster) -> None:
        cluster.loop.every(1.0, lambda: scene.note_files(cluster))
        await _fill(cluster, stop)
        scene.seen = await as_client(cluster, observe)
        if stop == "killed":
            cluster.kill(VICTIM)
        elif stop == "last":
            await cluster.stop("b1")
            cluster.kill("b2")
        await cluster.stop(VICTIM)
        await asyncio.sleep(4)
        scene.note_files(cluster)
        for host in cluster.hosts:
            await cluster.stop(host)
        assert cluster.store is not None
        scene.disks = {host: member.storage for host, member in cluster.members.items()}
        scene.objects, scene.ended_s = cluster.store.objects, cluster.loop.now
        assert not cluster.violations

    # The other partitions of __share_group_state would stay empty.
    with mock.patch("ottla.broker.server.coordinators.PARTITIONS", 1), small_key_indexes(), early_restart_points():
        outcome = simulate(1, story, settings=SETTINGS, remote=True)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
    return scene
