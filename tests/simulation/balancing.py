"""A cluster under load repairs and balances itself, while nodes are lost, flap, return and join, and disks fill.

python -m tests.simulation.balancing --seeds 0:300 [--only lost,cut] [--plant NAME] [--trace FILE]

A run has four or five nodes, sometimes in racks, and two of the scenes in ``SCENES``. The second one begins while the
moves of the first still run, unless it destroys a disk. balance_rules.py checks each move. In the end the moves must
stop, each partition must have all its replicas in sync on running nodes, and no acknowledged record may be missing.

To keep a run short, the controller's waits are shorter than in the product, and heartbeats are rarer.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import time
from collections import Counter
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from ottla.broker.disks import disk_monitor
from ottla.broker.peers.controller_channel import ControllerChannel
from ottla.broker.server.components import Components
from ottla.client.client import connect
from ottla.client.errors import OttlaError
from ottla.raft.controller import balance_manager
from ottla.raft.peers.feature_levels import SupportedLevels
from tests.processes.load import Load, check_stored, read_stored

from .age import pass_time
from .balance_rules import REPAIRS, BalanceRules, partitions_of
from .crashing_storage import CrashingStorage
from .invariants import Invariants, check_equal_logs
from .planted.balancing import BALANCING
from .world import (
    CLIENT,
    PORT,
    Member,
    Outcome,
    SimulatedCluster,
    Violation,
    free_silently,
    ignore_logs,
    seeded,
    simulate,
)

SCENES = (
    "lost",
    "lost_at_election",
    "gone",
    "returning",
    "flapping",
    "cut",
    "many_away",
    "drained",
    "joining",
    "filling",
    "upgrade",
)
TOPIC = "events"
AWAY_S, SESSION_S, STABLE_S, MEASURE_S = 4.0, 3.0, 2.0, 2.0
QUIET_S = 6.0
"""Moves have ended if the controller proposes none for this long. It exceeds each of the controller's waits."""
END_S = 120.0
SETTINGS = {
    "raft_heartbeat_ms": 300,
    "raft_election_min_ms": 900,
    "raft_election_max_ms": 1_500,
    "broker_heartbeat_interval_ms": 750,
    "replica_fetch_wait_max_ms": 2_000,
    "disk_reserve_bytes": 0,
}
RATE = "leader.replication.throttled.rate"
FILLER, DISK_BYTES = Path("/filler"), 4 << 20


class Balancing:
    """One run. Its result counts the scenes, and the moves by reason."""

    def __init__(self, cluster: SimulatedCluster, scenes: Sequence[str]) -> None:
        self.cluster = cluster
        self.rng = rng = seeded(cluster.seed, "balancing")
        self.scenes = scenes or rng.sample(SCENES, 2)
        self.has_racks, self.moves_max = rng.random() < 0.3, rng.choice((1, 1, 2))
        self.rules = BalanceRules(cluster, AWAY_S, SESSION_S, self.moves_max)
        self._invariants = Invariants(cluster)
        self._newer: set[str] = set()  # the addresses of nodes that run a newer release
        self._is_cut = False
        self._hosts = len(cluster.members)
        for number, member in enumerate(cluster.members.values()):
            member.settings = {"rack": f"r{number % 3}"} if self.has_racks else {}

    async def run(self) -> Counter[str]:
        cluster = self.cluster
        with self.rules.watching(), self._releases():
            cluster.loop.every(0.25, self._check)
            cluster.start_all()
            await cluster.until_ready()
            load = await self._as_client(self._begin())
            await pass_time(cluster)
            for scene in self.scenes:
                await asyncio.sleep(self.rng.uniform(0.5, 2))
                cluster.loop.trace.record("scene", scene, shown=True)
                await getattr(self, f"_{scene}")()
            self.rules.changed_s = cluster.loop.now
            await self._until_whole()
            await self._as_client(load.__aexit__())
            await cluster.until(self._is_at_rest, "at the end of the moves", END_S)
            self._check()
            self._check_disks()
            check_stored(await self._as_client(read_stored(cluster.servers, TOPIC)), load.report)
            check_equal_logs(cluster)
        if load.report.total < 5:
            raise Violation(f"only {load.report.total} records were acknowledged: {load.report.errors[:3]}")
        return self.rules.seen + Counter(self.scenes) + Counter(acknowledged=load.report.total)

    async def _begin(self) -> Load:
        async with connect(self.cluster.servers) as client:
            config = {"auto.balance.away.ms": int(AWAY_S * 1000), "auto.balance.moves.max": self.moves_max}
            await client.admin.alter_broker_config(None, config)
            topic = await client.admin.create_topic(TOPIC, partitions=6, replication=3)
            await client.admin.create_topic("pairs", partitions=3, replication=2)
            await client.admin.move_partitions({(TOPIC, 0): topic.partitions[0].replicas})  # this pins it
            async with client.producer() as producer:
                for number in range(6):
                    producer.send_nowait(TOPIC, value=b"0" * 300, key=b"first", partition=number)
        return await Load(self.cluster.servers, TOPIC, 2, pause_s=1.0).__aenter__()

    # --- scenes ------------------------------------------------------------------------------------------------------

    async def _lost(self) -> None:
        """A disk is lost, and a node starts with an empty one at the same address."""
        await self._until_whole()
        member = self._victim()
        self.cluster.kill(member.host)
        member.storage = CrashingStorage(self.rng.getrandbits(32))
        await asyncio.sleep(self.rng.choice((0.1, 1, AWAY_S + 2)))
        self.cluster.start(member.host)

    async def _lost_at_election(self) -> None:
        """The controller restarts just when the empty node starts."""
        await self._lost()
        controller = self._controller()
        for member in self.cluster.running():
            if controller is not None and member.node is not None and member.node.components is controller:
                self.cluster.kill(member.host)
                self.cluster.start(member.host)

    async def _gone(self) -> None:
        """A node never returns. Later one joins in its rack, and the operator moves the pinned replica there."""
        await self._until_whole()
        member = self._victim()
        old = self._id(member)
        self.cluster.kill(member.host)
        del self.cluster.members[member.host]
        await asyncio.sleep(self.rng.uniform(1, AWAY_S + 4))
        new = await self._joining(member.settings)
        replicas = self.rules.image.topics[TOPIC].partitions[0].replicas
        if old in replicas:
            target = [self._id(new) if each == old else each for each in replicas]
            await self._operate(lambda admin: admin.move_partitions({(TOPIC, 0): target}))

    async def _returning(self) -> None:
        """A node returns while its replicas are being rebuilt, which a throttle makes slow."""
        await self._operate(lambda admin: admin.alter_broker_config(None, {RATE: 10}))
        member = self._victim()
        self.cluster.kill(member.host)
        with contextlib.suppress(Violation):  # racks or pins may prevent each repair
            await self.cluster.until(self._is_repairing, "repairing", AWAY_S + SESSION_S + 3)
        await asyncio.sleep(self.rng.uniform(0, 1))
        self.cluster.start(member.host)
        await asyncio.sleep(5)
        await self._operate(lambda admin: admin.alter_broker_config(None, {RATE: None}))

    async def _flapping(self) -> None:
        member = self._victim()
        for _ in range(3):
            self.cluster.kill(member.host)
            await asyncio.sleep(self.rng.uniform(0.2, AWAY_S + 1.5))
            self.cluster.start(member.host)
            await asyncio.sleep(self.rng.uniform(0.1, 1.5))

    async def _cut(self) -> None:
        """The network separates one or two nodes from the others."""
        side = {self._victim().host, self._victim().host}
        rest = [host for host in self.cluster.hosts if host not in side]
        self._is_cut = True
        self.cluster.partition({pair for a in side for b in rest for pair in ((a, b), (b, a))})
        await asyncio.sleep(self.rng.uniform(2, SESSION_S + AWAY_S + 3))
        self.cluster.heal()
        await asyncio.sleep(2)
        self._is_cut = False

    async def _many_away(self) -> None:
        """Two nodes stop for longer than the set time, and a majority of the voters stays."""
        await self._until_whole()
        voters, members = self._controller().quorum.voters, list(self.cluster.members.values())
        self.rng.shuffle(members)
        members.sort(key=lambda member: self._id(member) in voters)
        for member in members[:2]:
            self.cluster.kill(member.host)
        await asyncio.sleep(AWAY_S + 3)
        self.cluster.start_all()

    async def _drained(self) -> None:
        """A node is in maintenance for longer than the set time."""
        await self.cluster.until_ready()
        member = self._victim()
        number = self._id(member)
        await self._operate(lambda admin: admin.drain_node(number))
        await self.cluster.stop(member.host)
        await asyncio.sleep(AWAY_S + 3)
        self.cluster.start(member.host)
        await self._operate(lambda admin: admin.undrain_node(number))

    async def _joining(self, settings: dict[str, Any] | None = None) -> Member:
        cluster, self._hosts = self.cluster, self._hosts + 1
        host, address = f"b{self._hosts}", f"10.0.0.{self._hosts}"
        member = cluster.members[host] = Member(host, f"{address}:{PORT}", CrashingStorage(self.rng.getrandbits(32)))
        member.settings = settings or ({"rack": f"r{self.rng.randrange(4)}"} if self.has_racks else {})
        cluster.loop.network.hosts[address] = host
        cluster.start(host)
        await cluster.until_ready()
        await asyncio.sleep(self.rng.uniform(0, STABLE_S + 2))
        return member

    async def _filling(self) -> None:
        """Another program fills a disk beyond the limit, and keeps the space."""
        storage = self._victim().storage
        storage.capacity = DISK_BYTES
        with contextlib.closing(storage.open(FILLER, create=True)) as file:
            for share in (0.8, 0.9):
                file.append(bytes(max(0, storage.free_bytes(FILLER) - int((1 - share) * DISK_BYTES))))
                await asyncio.sleep(MEASURE_S)
        await asyncio.sleep(self.rng.uniform(1, 4))

    async def _upgrade(self) -> None:
        """A node runs a newer release, while another one is away for longer than the set time. Then it goes back."""
        await self._until_whole()
        newer, absent = self.rng.sample(list(self.cluster.members.values()), 2)
        await self._restart(newer, self._newer.add)
        self.rules.upgraded.add(newer.address)
        self.cluster.kill(absent.host)
        await asyncio.sleep(AWAY_S + 3)
        self.cluster.start(absent.host)
        self.rules.upgraded.clear()
        await self._restart(newer, self._newer.remove)

    # --- helpers -----------------------------------------------------------------------------------------------------

    def _releases(self) -> contextlib.AbstractContextManager[Any]:
        """Let the heartbeats of upgraded nodes report a further feature level."""
        make = ControllerChannel._make_beat

        def beat(channel, epoch, applied_index):
            made = make(channel, epoch, applied_index)
            broker = self.rules.image.brokers.get(made.broker_id)
            if broker is None or f"{broker.host}:{broker.port}" not in self._newer:
                return made
            return dataclasses.replace(made, levels=SupportedLevels(made.levels.oldest, made.levels.newest + 1))

        return mock.patch.object(ControllerChannel, "_make_beat", beat)

    async def _restart(self, member: Member, change: Any) -> None:
        await self.cluster.stop(member.host)
        change(member.address)
        self.cluster.start(member.host)
        await self.cluster.until_ready()

    async def _as_client(self, work: Coroutine[Any, Any, Any]) -> Any:
        return await asyncio.wait_for(self.cluster.loop.spawn(CLIENT, work), 300)

    async def _operate(self, command: Any) -> None:
        async def repeat() -> None:
            while True:
                with contextlib.suppress(OttlaError):
                    async with connect(self.cluster.servers) as client:
                        await command(client.admin)
                        return
                await asyncio.sleep(1)

        await self._as_client(repeat())

    def _victim(self) -> Member:
        """Return any node, and the controller more often."""
        members, controller = list(self.cluster.members.values()), self._controller()
        leading = [each for each in members if each.node is not None and each.node.components is controller]
        return self.rng.choice(members + leading)

    def _id(self, member: Member) -> int:
        return member.node.components.node_id

    def _controller(self) -> Components | None:
        parts = [member.node.components for member in self.cluster.running() if member.node is not None]
        return next((each for each in parts if each is not None and each.quorum.is_active), None)

    def _check(self) -> None:
        self.rules.check_cancellations(None if self._is_cut else self._controller())
        self._invariants.check()

    def _check_disks(self) -> None:
        """Check that a full disk has only the pinned replica of the topic, unless racks hold others there."""
        full = {self._id(member) for member in self.cluster.members.values() if member.storage.capacity}
        for state in self.rules.image.topics[TOPIC].partitions:
            if full.intersection(state.replicas) and not (state.pinned or self.has_racks):
                raise Violation(f"replicas leave a full disk: {full}: {state}")

    def _is_repairing(self) -> bool:
        return any(state.move in REPAIRS for state in partitions_of(self.rules.image).values())

    def _is_whole(self) -> bool:
        """Return whether three voters run, and each partition has all its replicas in sync on running nodes."""
        controller, image = self._controller(), self.rules.image
        if controller is None or not self.cluster.in_sync():
            return False
        live = {self._id(member) for member in self.cluster.members.values()}
        return len(live.intersection(controller.quorum.voters)) >= 3 and all(
            len(state.replicas) == len(live.intersection(state.isr)) == (3 if topic.name == TOPIC else 2)
            for topic in image.topics.values()
            for state in topic.partitions
        )

    async def _until_whole(self) -> None:
        try:
            await self.cluster.until(self._is_whole, "whole", END_S)
        except Violation as error:
            controller = self._controller()
            known = controller and (list(controller.quorum.voters), controller.controller._moves.status)
            raise Violation(f"{error}; voters and balancing: {known}") from None

    def _is_at_rest(self) -> bool:
        return self.cluster.loop.now - max(self.rules.proposed_s, self.rules.changed_s) > QUIET_S and self._is_whole()


def run_seed(seed: int, scenes: Sequence[str] = ()) -> Outcome:
    """Run one seed, with these scenes or with those that it chooses. The outcome contains any error."""
    with (
        mock.patch.object(balance_manager, "STABLE_S", STABLE_S),
        mock.patch.object(disk_monitor, "MEASURE_S", MEASURE_S),
    ):
        return simulate(
            seed, lambda cluster: Balancing(cluster, scenes).run(), observers=1 + (seed % 4 == 3), settings=SETTINGS
        )


def main() -> int:
    """Return the number of failed seeds."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", default="0:10", help="one seed, or FIRST:END")
    parser.add_argument("--only", default=[], type=lambda text: text.split(","), help=f"of {', '.join(SCENES)}")
    parser.add_argument("--plant", choices=sorted(BALANCING), help="with this bug")
    parser.add_argument("--trace", type=Path, help="where to write the last run's lines")
    arguments = parser.parse_args()
    first, _, last = arguments.seeds.partition(":")
    ignore_logs()
    seeds, failed, total = range(int(first), int(last) if last else int(first) + 1), 0, Counter[str]()
    for seed in seeds:
        with BALANCING[arguments.plant].plant() if arguments.plant else contextlib.nullcontext():
            outcome = run_seed(seed, arguments.only)
        failed += outcome.error is not None
        total.update(outcome.result or {})
        shown = dict(outcome.result) if outcome.error is None else f"FAIL {outcome.error!r}"
        print(seed, f"{outcome.virtual_s:.0f} s", outcome.digest, shown, flush=True)
        if arguments.trace is not None:
            outcome.loop.trace.write(arguments.trace)
        del outcome
        free_silently()
    print(f"{len(seeds) - failed} passed, {failed} failed, {time.process_time():.0f} s of CPU: {dict(total)}")
    return min(failed, 100)


if __name__ == "__main__":
    raise SystemExit(main())
