"""A majority of the voters is lost at any moment, an operator recovers the quorum, and the old nodes return.

python -m tests.simulation.recovery --seeds 0:20 [--plant NAME] [--trace FILE]

Of three or five voters, and sometimes an observer, too few are left. The operator repeats `ottla quorum recover` until
a node has begun a new quorum. Meanwhile, in some runs, the power fails there at any write. The lost nodes return with
their disks before, during or after that, also as a majority that is cut off from the new quorum, or they stay away
until its partitions have leaders.
"""

import argparse
import asyncio
import contextlib
from collections.abc import Coroutine, Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any, TypeVar

import aiohttp

from ottla.broker.replication.replica import Replica
from ottla.broker.server.components import Components
from ottla.client.client import connect
from ottla.client.errors import OttlaError
from ottla.raft.controller.log_elections import WAIT_S
from ottla.raft.membership.unsafe_recovery import (
    INDEX_LEAP,
    BeginRecovery,
    RecoveryRefused,
    SurvivorUnreachable,
    query_survivor,
)
from tests.processes.load import Load, check_stored, read_stored

from .age import pass_time
from .crashing_storage import SeededRandomSource
from .invariants import Invariants, check_equal_logs
from .planted.recovery import RECOVERY
from .world import CLIENT, Outcome, SimulatedCluster, Violation, ignore_logs, seeded, simulate

TOPIC = "events"
PARTITIONS = 3
CHECK_EVERY_S = 0.05
T = TypeVar("T")
LED_S = 3.0
TIMEOUT_S = 10.0
RNG = SeededRandomSource(1)
SETTINGS = {"raft_snapshot_entries": 40, "raft_log_entries_kept": 5}


@dataclass(frozen=True)
class Summary:
    """Facts about a run that kept all promises."""

    generation: int
    attempts: int
    acknowledged: int
    returned: str  # when the lost nodes came back


class OneGeneration(Invariants):
    """The invariants among the nodes that follow one generation of the quorum.

    Data that only others had may be lost.
    """

    def __init__(self, cluster: SimulatedCluster, number: int) -> None:
        super().__init__(cluster)
        self._number = number

    def _nodes(self) -> Iterator[tuple[str, Components]]:
        return (each for each in super()._nodes() if each[1].generation.number == self._number)


class AllGenerations:
    """Numbers that are used once in all generations."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._each: dict[int, OneGeneration] = {}
        self._owners: dict[tuple[object, ...], object] = {}

    def check(self) -> None:
        for member in self._cluster.running():
            parts = None if member.node is None else member.node.components
            if parts is None:
                continue
            number = parts.generation.number
            self._each.setdefault(number, OneGeneration(self._cluster, number))
            self._once(("Raft term", parts.quorum.term) if parts.quorum.is_leader else (), parts)
            self._once(("broker epoch", parts.manager._broker_epoch), parts)
            for replica in parts.manager.replicas.values():
                if replica.leader is not None:
                    self._once(("leader epoch", *_name(replica), replica.leader.leader_epoch), parts)
        for invariants in self._each.values():
            invariants.check()

    def _once(self, number: tuple[object, ...], parts: Components) -> None:
        if not number or number[-1] is None:
            return
        owner = self._owners.setdefault(number, parts)
        if owner is not parts:
            raise Violation(f"{number} belongs to two nodes")


def _name(replica: Replica) -> tuple[object, object]:
    return replica.topic_id, replica.partition


class Operator:
    """Repeats `ottla quorum recover --from N` until a quorum has a leader."""

    def __init__(self, cluster: SimulatedCluster, host: str, rng: Random, interruption: str) -> None:
        self.attempts = 0
        self._cluster = cluster
        self._host = host
        self._rng = rng
        self._interruption = (
            interruption  # the event on the node in the first attempt: "", "full" (its disk), "kill" or "power"
        )

    async def recover(self) -> None:
        url, led_since_s = f"http://{self._cluster.members[self._host].address}", None
        async with aiohttp.ClientSession() as session:
            while True:
                await asyncio.sleep(self._rng.uniform(0.05, 0.5))
                if self._cluster.members[self._host].process is None:
                    self._cluster.start(self._host)
                with contextlib.suppress(SurvivorUnreachable, RecoveryRefused, TimeoutError):
                    found = await query_survivor(session, url, None, RNG)
                    if found.leader_id is not None:
                        led_since_s = led_since_s or self._cluster.loop.now
                        if self._cluster.loop.now - led_since_s > LED_S:  # it is not one that was lost just now
                            return
                        continue
                    led_since_s = None
                    self.attempts += 1
                    if self._interruption:
                        self._interrupt()
                    async with asyncio.timeout(TIMEOUT_S):
                        await query_survivor(session, url, None, RNG, BeginRecovery(found.challenge, found.cluster_id))
                self._cluster.members[self._host].storage.capacity = None

    def _interrupt(self) -> None:
        """Let the node end after some more writes, once."""
        storage, power = self._cluster.members[self._host].storage, self._interruption == "power"
        if self._interruption == "full":
            storage.capacity = 0
            self._interruption = ""
            return
        storage.on_power_cut = lambda: self._cluster._die(self._host, power=power)
        storage.cut_power_at(self._rng.randint(1, 60))
        self._interruption = ""


class Recovery:
    """One run."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.rng = rng = seeded(cluster.seed, "recovery")
        voters = [member.host for member in cluster.members.values() if member.address in cluster._voters]
        self.left = rng.choice(voters)
        others = [host for host in voters if host != self.left]
        self.lost = rng.sample(others, rng.randint(len(voters) // 2 + 1, len(others)))
        self.returned = rng.choice(("soon", "apart", "late"))
        self.interruption = rng.choice(("", "full", "kill", "power"))

    async def run(self) -> Summary:
        cluster, rng = self.cluster, self.rng
        cluster.loop.every(CHECK_EVERY_S, AllGenerations(cluster).check)
        cluster.start_all()
        await cluster.until_ready()
        load = await self._as_client(self._load())
        await asyncio.sleep(rng.uniform(0.5, 5))
        await pass_time(cluster)
        kept = self._kept_partitions() if cluster.in_sync() else set()
        safe = {number: values[:] for number, values in load.report.acknowledged.items()}
        # Only one replica may lose its power, because two could lose acknowledged records.
        dark = rng.choice(self.lost) if self.interruption != "power" and rng.random() < 0.5 else None
        for host in self.lost:
            (cluster.power_loss if host == dark else cluster.kill)(host)
        operator = Operator(cluster, self.left, rng, self.interruption)
        returning = cluster.loop.spawn("", self._return())
        await self._as_client(operator.recover())
        await returning
        cluster.mend()
        electing = cluster.loop.spawn(CLIENT, self._elect())
        await cluster.until(self._is_one, "one quorum, and whole", 120)
        electing.cancel()
        await self._as_client(load.__aexit__())
        if self.interruption != "power":  # the only complete copy may not lose its power
            await self._as_client(self._judge(safe, kept))
        await self._as_client(self._work())
        await asyncio.sleep(1.5)  # a follower learns of the last high watermark with its next fetch
        check_equal_logs(cluster)
        parts = self._parts()[0]
        return Summary(parts.generation.number, operator.attempts, sum(map(len, safe.values())), self.returned)

    async def _as_client(self, work: Coroutine[Any, Any, T]) -> T:
        return await asyncio.wait_for(self.cluster.loop.spawn(CLIENT, work), 300)

    async def _load(self) -> Load:
        async with connect(self.cluster.servers) as client:
            await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication=3)
        return await Load(self.cluster.servers, TOPIC, 3, pause_s=0.05).__aenter__()

    async def _return(self) -> None:
        """Start the lost nodes again, on the disks that they had."""
        cluster, rng = self.cluster, self.rng
        if self.returned == "late":
            await cluster.until(self._has_leaders, "leaders of all partitions", 120)
        elif self.returned == "apart":
            rest = [host for host in cluster.hosts if host not in self.lost]
            cluster.partition({pair for a in self.lost for b in rest for pair in ((a, b), (b, a))})
        for host in self.lost:
            await asyncio.sleep(rng.uniform(0, 2))
            if cluster.members[host].process is None:
                cluster.start(host)
        if self.returned == "apart":
            await asyncio.sleep(rng.uniform(3, 20))
            cluster.loop.network.heal()

    def _parts(self) -> list[Components]:
        nodes = [member.node for member in self.cluster.running() if member.node is not None]
        return [node.components for node in nodes if node.components is not None]

    def _kept_partitions(self) -> set[int]:
        """Return the partitions of which the survivor has a copy in sync."""
        node = self.cluster.members[self.left].node
        assert node is not None
        assert node.components is not None
        topic = node.components.machine.image.topics[TOPIC]
        return {number for number, state in enumerate(topic.partitions) if node.components.node_id in state.isr}

    def _has_leaders(self) -> bool:
        """Return whether the new quorum has elected leaders for all partitions that have a replica now."""
        for parts in self._parts():
            image = parts.machine.image
            if parts.quorum.is_leader and image.index > INDEX_LEAP:
                states = [state for topic in image.topics.values() for state in topic.partitions]
                live = {broker for broker, known in image.brokers.items() if known.active}
                able = [state for state in states if live.intersection(state.replicas)]
                return bool(able) and all(state.leader is not None for state in able)
        return False

    def _is_one(self) -> bool:
        """Return whether all nodes follow one generation, with all replicas in sync and enough voters."""
        parts = self._parts()
        voters = {tuple(each.quorum.voters) for each in parts}
        is_one = len({each.generation for each in parts}) == 1 and len(voters) == 1
        return is_one and len(voters.pop()) >= 3 and self.cluster.in_sync()

    async def _elect(self) -> None:
        """Choose leaders that the new quorum could not elect, because all replicas were away."""
        while True:
            await asyncio.sleep(WAIT_S + 5)
            with contextlib.suppress(OttlaError):
                async with connect(self.cluster.servers) as client:
                    for topic in await client.admin.list_topics():
                        for state in topic.partitions:
                            if state.leader is None:
                                await client.admin.elect_leaders([(topic.name, state.partition)], unclean=True)

    async def _judge(self, safe: dict[int, list[int]], kept: set[int]) -> None:
        """Check that all records are still there that were acknowledged while the survivor was in sync."""
        stored = await read_stored(self.cluster.servers, TOPIC)
        partitions = {key: partition for (partition, _), (key, _) in stored.records.items()}
        for number, values in safe.items():
            key = b"producer-%d" % number
            missing = set(values) - set(stored.values[key])
            if missing and partitions[key] in kept:
                raise Violation(f"producer {number}: {len(missing)} of {len(values)} were acknowledged and are lost")

    async def _work(self) -> None:
        """Check that the recovered cluster keeps all promises for new records."""
        async with connect(self.cluster.servers) as client:
            await client.admin.create_topic("after", partitions=PARTITIONS, replication=3)
        async with Load(self.cluster.servers, "after", 3, pause_s=0.05) as load:
            await load.until_acknowledged(30)
        check_stored(await read_stored(self.cluster.servers, "after"), load.report)


def run_seed(seed: int) -> Outcome:
    """Run one seed. The outcome contains any error."""
    return simulate(
        seed,
        lambda cluster: Recovery(cluster).run(),
        brokers=5 if seed % 4 == 3 else 3,
        observers=1 if seed % 3 == 2 else 0,
        settings=SETTINGS,
    )


def main() -> int:
    """Return the number of failed seeds."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0:10", help="one seed, or FIRST:END")
    parser.add_argument("--plant", choices=sorted(RECOVERY), help="with this bug")
    parser.add_argument("--trace", type=Path, help="where to write the last run's lines")
    arguments = parser.parse_args()
    first, _, last = arguments.seeds.partition(":")
    ignore_logs()
    failed = 0
    for seed in range(int(first), int(last) if last else int(first) + 1):
        with RECOVERY[arguments.plant].plant() if arguments.plant else contextlib.nullcontext():
            outcome = run_seed(seed)
        failed += outcome.error is not None
        print(seed, f"{outcome.virtual_s:.0f} s", outcome.digest, outcome.result or repr(outcome.error), flush=True)
        if arguments.trace is not None:
            outcome.loop.trace.write(arguments.trace)
    return min(failed, 100)


if __name__ == "__main__":
    raise SystemExit(main())
