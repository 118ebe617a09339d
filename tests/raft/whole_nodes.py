"""Short random histories of whole simulated nodes, for rules that no single part of a node keeps.

Each raises Violation. Most take some tenths of a second.
"""

import asyncio
import contextlib
import io
from collections.abc import Coroutine, Iterator, Sequence
from typing import Any

from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.restore import RestoreSelection, restore
from ottla.broker.server.components import Components
from ottla.client.client import Client, connect
from ottla.log.batch.records import batches_in
from ottla.log.environment.storage import Buffer
from tests.chaos.rot import rot_log
from tests.simulation.invariants import check_equal_logs
from tests.simulation.recovery import SETTINGS, Recovery
from tests.simulation.world import (
    CLIENT,
    PORT,
    Member,
    SimulatedCluster,
    Story,
    Violation,
    free_silently,
    seeded,
    simulate,
)

CHECK_EVERY_S = 0.05
FORGOTTEN_S = 8.0
"""After so long all nodes must have noticed that another one has gone from an address."""
OPERATOR = "operator"


def live(seed: int, story: Story, **options: Any) -> None:
    """Run a story, and raise its failure as a Violation. ``options`` are those of ``simulate``."""
    error = simulate(seed, story, **options).error
    failure = None if error is None else str(error) if isinstance(error, Violation) else repr(error)
    del error
    free_silently()
    if failure is not None:
        raise Violation(failure)


def _running(cluster: SimulatedCluster) -> Iterator[tuple[Member, Components]]:
    for member in cluster.running():
        if member.node is not None and member.node.components is not None:
            yield member, member.node.components


async def _as[T](host: str, cluster: SimulatedCluster, work: Coroutine[Any, Any, T]) -> T:
    return await asyncio.wait_for(cluster.loop.spawn(host, work), 120)


# --- quorum roles and streams -----------------------------------------------------------------------------------------


class QuorumRoles:
    """Of four nodes, one or three vote in turn. Nodes restart, get other addresses, and die once they are removed."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster, self.rng = cluster, seeded(cluster.seed, "seats")
        self.wanted = 3
        self._promised: dict[str, tuple[int, int | None]] = {}  # term and vote, by host
        self._used_at: dict[str, float] = {}  # when a node last ran at an address

    async def begin(self) -> None:
        """Start the nodes. From now on the promises are checked."""
        cluster, dial = self.cluster, self.cluster.loop.network.connect

        async def judge_and_dial(process: str, factory: Any, address: tuple[str, int]) -> Any:
            self._judge_dial(process, *address)
            return await dial(process, factory, address)

        cluster.loop.network.connect = judge_and_dial  # type: ignore[method-assign]
        cluster.loop.every(CHECK_EVERY_S, self._check)
        cluster.start_all()
        await cluster.until_ready()

    async def run(self) -> None:
        await self.begin()
        for _ in range(3):
            await self.rng.choice((self._other_number, self._other_number, self._move))()
            await self.cluster.until(self._is_settled, "settled", 30)

    def _check(self) -> None:
        """Check that no node has forgotten its term or its vote."""
        if self.cluster.violations:
            raise Violation("; ".join(self.cluster.violations))
        self._note_addresses()
        for member, parts in _running(self.cluster):
            if (wal := getattr(parts.quorum._current, "_wal", None)) is not None:
                before, now = (
                    self._promised.get(member.host, (0, None)),
                    (wal.getCurrentTerm(), wal.getVotedForNodeId()),
                )
                if now[0] < before[0] or (now[0] == before[0] and before[1] not in (None, now[1])):
                    raise Violation(f"{member.host} had term and vote {before}, and now has {now}")
                self._promised[member.host] = now

    def _note_addresses(self) -> None:
        self._used_at |= {member.address: self.cluster.loop.now for member in self.cluster.running()}

    def _judge_dial(self, process: str, host: str, port: int) -> None:
        """Check that Raft dials an address at which no node runs only if a voter should be there."""
        self._note_addresses()
        task, now = asyncio.current_task(), self.cluster.loop.now
        is_raft = task is not None and task.get_name().startswith("raft-to-")
        if is_raft and now - self._used_at.get(f"{host}:{port}", now) > FORGOTTEN_S:
            for member, parts in _running(self.cluster):
                if member.process == process and all(at[:2] != (host, port) for at in parts.voters.values()):
                    self.cluster.violations.append(f"{process} dials {host}, where none of its voters is")

    def _leader(self) -> Components | None:
        return next((parts for _, parts in _running(self.cluster) if parts.quorum.is_active), None)

    def _is_settled(self) -> bool:
        """Return whether exactly the wanted number of nodes take part, at the addresses that the log has."""
        leader = self._leader()
        seated = {member.address for member, parts in _running(self.cluster) if parts.quorum.takes_part}
        if leader is None or not all(member.ready for member in self.cluster.members.values()):
            return False
        return len(seated) == self.wanted and seated == {f"{at.host}:{at.port}" for at in leader.voters.values()}

    def follower(self) -> Member | None:
        """Return one of the voters that do not lead."""
        voter_manager = ((member, parts.quorum) for member, parts in _running(self.cluster))
        found = [
            member for member, quorum_role in voter_manager if quorum_role.takes_part and not quorum_role.is_leader
        ]
        return self.rng.choice(found) if found else None

    async def set_number(self, voters: int) -> None:
        async def ask() -> None:
            async with connect(self.cluster.servers) as client:
                await client.admin.alter_broker_config(None, {"quorum.voters": voters})

        self.wanted = voters
        await _as(CLIENT, self.cluster, ask())

    async def _other_number(self) -> None:
        """Let three voters become one, or the other way round. A removed one may be away for some time."""
        follower = self.follower()
        await self.set_number(4 - self.wanted)
        if follower is not None and self.rng.random() < 0.6:
            await asyncio.sleep(self.rng.uniform(1, 3))
            self.rng.choice((self.cluster.kill, self.cluster.power_loss))(follower.host)
            await asyncio.sleep(FORGOTTEN_S + 4)
            self.cluster.start(follower.host)

    async def _move(self) -> None:
        """Start a voter at another address. Once the log has that, the voter is away for some time."""
        cluster, member = self.cluster, self.follower()
        if member is None:
            return
        cluster.kill(member.host)
        address = f"10.0.{member.incarnation}.{member.host[1:]}"
        member.address, cluster.loop.network.hosts[address] = f"{address}:{PORT}", member.host
        cluster.start(member.host)
        await cluster.until(self._is_settled, "at its new address", 30)
        cluster.kill(member.host)
        await asyncio.sleep(FORGOTTEN_S + 2)
        cluster.start(member.host)


def live_with_quorum_roles(seed: int) -> None:
    """Run a history in which nodes get and lose votes."""
    live(seed, lambda cluster: QuorumRoles(cluster).run(), observers=1)


def live_with_old_generation(seed: int) -> None:
    """Run a history in which a quorum is recovered and the lost voters return. It takes some seconds."""
    live(seed, lambda cluster: Recovery(cluster).run(), settings=SETTINGS)


# --- backups ----------------------------------------------------------------------------------------------------------


class Memory:
    """A place for backups."""

    def __init__(self) -> None:
        self._files: dict[str, bytes] = {}

    async def sizes(self, folder: str) -> dict[str, int | None]:
        return {name: len(content) for name, content in self._files.items() if name.startswith(folder)}

    async def read(self, name: str) -> bytes:
        return self._files[name]

    async def write(self, name: str, parts: Sequence[Buffer]) -> None:
        self._files[name] = b"".join(parts)

    async def remove(self, name: str) -> None:
        self._files.pop(name, None)

    async def sync(self) -> None:
        """Do nothing, because memory has no power cuts."""


class Restoring:
    """A group reads along while leaders change and a backup is made. The backup is restored beside the original."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster, self.rng = cluster, seeded(cluster.seed, "backup")
        self.handled = 0

    async def run(self) -> None:
        cluster, rng, place = self.cluster, self.rng, Memory()
        cluster.start_all()
        await cluster.until_ready()
        working = cluster.loop.spawn(CLIENT, self._write_and_read())
        await cluster.until(lambda: self.handled > 0, "reading")
        for _ in range(rng.randrange(3)):
            await self._restart_leader("t")
        handled = self.handled
        await cluster.until(lambda: self.handled > handled, "reading again")
        for host in cluster.hosts:
            cluster.slow_link(OPERATOR, host, rng.choice((0.4, 0.6)))  # the group commits between two requests
        await _as(OPERATOR, cluster, self._back_up(place))
        working.cancel()
        cluster.heal()
        await _as(OPERATOR, cluster, self._restore(place))
        self._check_epochs()
        await self._restart_leader("new.t")
        await asyncio.sleep(1.5)  # a follower learns of the last high watermark with its next fetch
        check_equal_logs(cluster)

    async def _write_and_read(self) -> None:
        async with connect(self.cluster.servers) as client, client.producer() as producer:
            await client.admin.create_topic("t", partitions=1, replication=3)
            async with client.consumer("t", group="g", start="earliest") as consumer:
                while True:
                    await producer.send("t", b"value")
                    await anext(aiter(consumer))
                    await consumer.commit()
                    self.handled += 1
                    await asyncio.sleep(self.rng.uniform(0, 0.1))

    async def _restart_leader(self, topic: str) -> None:
        running = list(_running(self.cluster))
        leader = running[0][1].machine.image.topics[topic].partitions[0].leader
        host = next(member.host for member, parts in running if parts.node_id == leader)
        await self.cluster.stop(host)
        self.cluster.start(host)
        await self.cluster.until(self.cluster.in_sync, "whole again")

    async def _back_up(self, place: Memory) -> None:
        async with connect(self.cluster.servers) as client:
            await make_backup(client, place, BackupSelection())

    async def _restore(self, place: Memory) -> None:
        async with connect(self.cluster.servers) as client:
            with contextlib.redirect_stderr(io.StringIO()):
                await restore(client, place, RestoreSelection(prefix="new."))
            committed, end = await _committed(client, "new.g"), self._end_of("new.t")
        if committed > end:
            raise Violation(f"the restored group is at offset {committed}, but the restored records end at {end}")

    def _replicas(self, topic: str) -> Iterator[tuple[Member, Components, Any]]:
        for member, parts in _running(self.cluster):
            topic_id = parts.machine.image.topics[topic].topic_id
            yield from ((member, parts, each) for key, each in parts.manager.replicas.items() if key[0] == topic_id)

    def _end_of(self, topic: str) -> int:
        return max(int(replica.log.log_end_offset) for _, _, replica in self._replicas(topic))

    def _check_epochs(self) -> None:
        """Check that the next leader of the restored partition gets an epoch above those of all its batches."""
        for member, parts, replica in self._replicas("new.t"):
            present = parts.machine.image.topics["new.t"].partitions[0].leader_epoch
            data = b"".join(member.storage.read_bytes(segment.path) for segment in replica.log.segments)
            if (newest := max(batch.leader_epoch or 0 for batch in batches_in(data))) > present:
                raise Violation(f"the restored partition is in epoch {present}, but has a batch of epoch {newest}")


async def _committed(client: Client, group: str) -> int:
    (offset,) = (await client.admin.describe_group(group)).partitions
    return offset.committed or 0


def live_through_restore(seed: int) -> None:
    """Run a history with a backup and its restore."""
    live(seed, lambda cluster: Restoring(cluster).run())


# --- damaged logs -----------------------------------------------------------------------------------------------------


async def _damage(cluster: SimulatedCluster) -> None:
    """Damage a log with one to three replicas, of which another one may be down."""
    rng, records = seeded(cluster.seed, "damage"), 10

    async def write() -> None:
        async with connect(cluster.servers) as client, client.producer() as producer:
            await client.admin.create_topic("t", partitions=1, replication=rng.randint(1, 3))
            for _ in range(records):
                await producer.send("t", b"value")

    def logs() -> dict[str, Any]:
        return {member.host: log for member, parts in _running(cluster) for log in parts.logs.logs()}

    cluster.start_all()
    await cluster.until_ready()
    await _as(CLIENT, cluster, write())
    victim, *others = rng.sample(sorted(logs()), len(logs()))
    if others and rng.random() < 0.6:
        cluster.kill(others.pop())
        await asyncio.sleep(rng.uniform(2, 4))
    while rot_log(cluster.members[victim].storage, logs()[victim], rng) is None:
        pass
    parts = next(parts for member, parts in _running(cluster) if member.host == victim)
    await cluster.until(lambda: bool(parts.manager.offline or parts.logs.quarantined), "found")
    await asyncio.sleep(rng.uniform(2, 4))
    has_another = any(log.log_end_offset == records for host, log in logs().items() if host != victim)
    if parts.logs.quarantined and not has_another:
        raise Violation(f"{victim} has set its log aside, but no other node that runs has the records")
    if has_another:
        await cluster.until(lambda: victim in logs() and not parts.manager.offline, "fetched anew", 20)


def live_with_damage(seed: int) -> None:
    """Run a history in which a log is damaged while its node runs."""
    live(seed, _damage, settings={"log_scrub_interval_ms": 500})
