"""One simulated run: a healthy time, the fault, perhaps a second one, the return of the node, and all safety checks."""

import asyncio
import math
import re
from collections.abc import Callable
from dataclasses import dataclass, field

from ottla.broker.coordinator.group.decision import INTERNAL_TOPIC
from ottla.broker.coordinator.runtime import partition_of
from ottla.broker.coordinator.transaction.coordinator import TRANSACTION_TOPIC
from ottla.cli.cluster import doctor
from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError
from ottla.raft.metadata.image import Partition
from tests.simulation.invariants import Invariants, check_equal_logs, check_producers, transactions_ended
from tests.simulation.signals import until_settled
from tests.simulation.trace import Trace
from tests.simulation.world import CLIENT, SimulatedCluster, seeded, simulate

from ..checkers.verdict import RunFacts
from ..judge import judge_run
from ..sim import SimulatedStage
from ..story import SETTLE_S
from ..workloads import WORKLOADS
from .cases import CONTROLS, FAULTS, Case, LastingFault
from .judge import JOB_LOCK_S, PROGRESS_S, Judge, degraded_hosts, newest_image, nodes_of
from .probes import BALLAST, JOBS, TOPIC, Probes

CHECK_EVERY_S = 0.25
HEALTHY_S = 30.0
LATENCY_FROM_S = 60.0
SECOND_FAULT_S = 45.0
RETURN_S_MAX = 600.0
"""This includes the backoff of a node that was demoted several times."""
PAUSE_S = 1.5


@dataclass
class Result:
    findings: dict[str, str] = field(default_factory=dict)  # by rule
    figures: dict[str, float] = field(default_factory=dict)
    trace: Trace | None = None


def run_case(seed: int, case: Case) -> Result:
    result, workload = Result(), WORKLOADS[case.workload]

    async def story(cluster: SimulatedCluster) -> None:
        await cluster.loop.spawn(CLIENT, _Story(cluster, case).live(result))

    settings, kafka = getattr(workload, "settings", {}), getattr(workload, "serves_kafka", False)
    outcome = simulate(seed, story, brokers=case.nodes, settings=settings, kafka=kafka)
    if outcome.error is not None:
        result.findings["error"] = repr(outcome.error)[:1000]
    result.trace = outcome.loop.trace
    return result


class _Story:
    _sick: str
    _peer: str  # it shares partitions with the sick host
    _probes: Probes
    _judge: Judge

    def __init__(self, cluster: SimulatedCluster, case: Case) -> None:
        self._cluster = cluster
        self._case = case
        self._fault = FAULTS.get(case.fault) or LastingFault(lambda *_: None)
        self._rng = seeded(cluster.seed, f"lasting {case.fault} {case.role}")

    async def live(self, result: Result) -> None:
        cluster, case, invariants = self._cluster, self._case, Invariants(self._cluster)
        stage = SimulatedStage(cluster, rate=1, clients=2)
        workload = WORKLOADS[case.workload](stage)
        await self._start_nodes()
        async with connect(cluster.servers) as client, connect(cluster.servers) as self._ballast_client:
            await workload.start()
            await self._start_probes(client)
            judge = self._judge = Judge(cluster, self._probes)
            result.findings, result.figures = judge.findings, judge.figures
            cluster.loop.every(CHECK_EVERY_S, lambda: (invariants.check(), judge.check()))
            await asyncio.sleep(HEALTHY_S)
            stage.history.fault(case.fault, "start", [self._sick])
            await (self._control() if case.fault in CONTROLS else self._suffer())
            await self._recover()
            stage.history.fault(case.fault, "end", [self._sick])
            cluster.loop.every(CHECK_EVERY_S, invariants.check)
            async with asyncio.timeout(RETURN_S_MAX):
                await self._probes.stop()
                await self._probes.verify()
        await workload.stop()
        await workload.verify()
        await cluster.until(lambda: cluster.in_sync() and transactions_ended(cluster), "at rest")
        await asyncio.sleep(SETTLE_S)
        check_equal_logs(cluster)
        check_producers(cluster)
        verdict = judge_run(stage.history.ops, stage.history.faults, RunFacts(workload=case.workload))
        errors = {kind: found for kind, found in verdict.errors.items() if kind != "slow-settle"}  # it assumes health
        judge.require(not errors, "history", str(errors)[:1000])

    # --- the healthy cluster -----------------------------------------------------------------------------------------

    async def _start_nodes(self) -> None:
        cluster = self._cluster
        if self._case.fault in FAULTS:  # such delays hit so many transactions that a median of a few would be random
            cluster.loop.network.loss = cluster.loop.slow_disk_probability = 0.0
        if self._case.fault == "far-rack":
            for number, member in enumerate(cluster.members.values()):
                member.settings["rack"] = f"rack-{number % 3}"
            far = cluster.hosts[self._rng.randrange(3) :: 3]
            round_trip_s = self._rng.choice((0.06, 0.15, 0.3))
            for host in far:
                cluster.delay(host, round_trip_s, [CLIENT, *(each for each in cluster.hosts if each not in far)])
        cluster.start_all()
        await cluster.until_ready()
        await until_settled(cluster, *cluster.hosts)

    async def _start_probes(self, client: Client) -> None:
        cluster, fault, nodes = self._cluster, self._fault, self._case.nodes
        await client.admin.create_topic(TOPIC, nodes, 3, {"flush": "ack"} if fault.flushes else {})
        for topic in (JOBS, BALLAST):
            await client.admin.create_topic(topic, nodes, 3)
        await client.admin.create_topic("needs-both", nodes, 2, {"min.insync.replicas": 2})
        probes = self._probes = Probes(client, nodes, seeded(cluster.seed, "probes"), PAUSE_S)
        await probes.write()
        probes.transact(["first"])
        await probes.consume("first")
        await probes.work("workers")
        probes.reread(cluster.servers)
        await self._until_progress()  # the internal topics exist now
        await self._assign_roles(client)
        probes.transact(self._names_at_both_hosts(TRANSACTION_TOPIC))
        for group in self._names_at_both_hosts(INTERNAL_TOPIC):
            await probes.consume(group)
        if fault.ballast_bytes_per_s:
            await self._load(fault.ballast_bytes_per_s, lambda each: _id(self._sick) in each.replicas, PAUSE_S)
        await self._until_progress()

    async def _assign_roles(self, client: Client) -> None:
        """Choose the hosts, and take those leaderships from the sick one that its role does not have."""
        role, image = self._case.role, newest_image(self._cluster)
        controller = await self._controller()
        self._sick = controller if role == "controller" else self._other_than(controller)
        sick = _id(self._sick)
        shared = [each.replicas for each in image.topics[TOPIC].partitions if each.replicas[0] == sick]
        self._peer = f"b{shared[0][1]}"
        moves = {
            (name, number): [*each.replicas[1:], sick]
            for name, topic in image.topics.items()
            if role in ("follower", "leader" if name.startswith("__") else "coordinator")
            for number, each in enumerate(topic.partitions)
            if each.replicas[0] == sick
        }
        if moves:
            assert not (await client.admin.move_partitions(moves)).failed
            await client.admin.elect_leaders(moves)
        self._cluster.loop.trace.note("story", f"sick: {self._sick}, peer: {self._peer}, controller: {controller}")

    def _names_at_both_hosts(self, topic: str) -> list[str]:
        """Return further groups or transactional ids, so that the sick host and its peer coordinate one if they can."""
        leaders = [f"b{each.leader}" for each in newest_image(self._cluster).topics[topic].partitions]
        names = [*(f"probe-{number}" for number in range(10)), "first"]
        by_host = {leaders[partition_of(name, len(leaders))]: name for name in names}
        return [name for host, name in by_host.items() if host in (self._sick, self._peer) and name != "first"]

    async def _load(self, bytes_per_s: int, wanted: Callable[[Partition], bool], pause_s: float) -> None:
        partitions = newest_image(self._cluster).topics[BALLAST].partitions
        numbers = [number for number, each in enumerate(partitions) if wanted(each)]
        await self._probes.load(self._ballast_client, bytes_per_s, numbers, pause_s)

    # --- faults ------------------------------------------------------------------------------------------------------

    async def _suffer(self) -> None:
        cluster, case, judge = self._cluster, self._case, self._judge
        judge.begin_fault({self._sick, self._peer} if case.fault == "cut-link" else {self._sick})
        judge.keeps_up = self._fault.keeps_up
        self._fault.begin(cluster, self._sick, self._peer)
        settled_s = cluster.loop.now + LATENCY_FROM_S
        await asyncio.gather(asyncio.sleep(case.seconds), self._diagnose())
        judge.check_latencies(settled_s)
        judge.check_isr_changes()
        judge.check_resent_bytes()
        if case.second != "none":
            await self._second_fault()
            judge.check_isr_changes()

    async def _diagnose(self) -> None:
        """Require that `ottla doctor` names the faulty node, or an end of the faulty link, and blames no other."""
        await asyncio.sleep(LATENCY_FROM_S)
        judge = self._judge
        try:
            async with asyncio.timeout(2 * PROGRESS_S), connect(self._cluster.servers) as client:
                findings = await doctor.examine(client)
        except (OttlaError, TimeoutError) as error:
            judge.require(False, "diagnosis", f"the doctor fails with {error!r}")
            return
        problems = [each.text for each in findings if each.severity != "advice"]
        self._cluster.loop.trace.note("doctor", problems)
        # The first node of a finding is its subject. Later ones may be witnesses.
        named = {f"b{found[1]}" for text in problems if (found := re.search(r"\bn(\d+)\b", text))}
        is_right = named <= judge.suspects and (named or self._case.role in self._fault.harmless_at)
        judge.require(is_right, "diagnosis", f"{sorted(judge.suspects)} is faulty, and the doctor says {problems}")
        has_controller = any(node.quorum.is_leader for node in nodes_of(self._cluster).values())
        denies_it = any(each.code == "OTTLA-NO-QUORUM-LEADER" for each in findings)
        judge.require(not (has_controller and denies_it), "diagnosis", "the doctor finds no leader of the quorum")

    async def _second_fault(self) -> None:
        cluster, judge, second = self._cluster, self._judge, self._case.second
        other = await self._controller() if second == "failover" else self._other_than(self._sick)
        if second == "sickness":
            judge.suspects.add(other)
            judge.keeps_up = False
            FAULTS[self._rng.choice(("delay", "little-cpu", "slow-syncs"))].begin(cluster, other, self._sick)
        elif second == "death":
            cluster.kill(other)
            if not self._fault.can_serve:
                judge.progress_from_s = math.inf
        else:
            if second == "restart":
                await cluster.stop(other)
            cluster.kill(other)
            await asyncio.sleep(self._rng.uniform(1, 5))
            cluster.start(other)
        await asyncio.sleep(SECOND_FAULT_S)

    async def _control(self) -> None:
        """Do something that must demote nobody."""
        cluster, judge, control = self._cluster, self._judge, self._case.fault
        judge.begin_fault(set())
        ends_s = cluster.loop.now + self._case.seconds
        if control == "overload":
            for host in cluster.hosts:
                cluster.limit_cpu(host, 1, step_s=0.005)
                cluster.slow_syncs(host, 0.2)
                cluster.limit_bandwidth(host, 1e6)
            await self._load(100_000, lambda _: True, 0.1)
        elif control == "busiest":
            for host in cluster.hosts:
                cluster.limit_cpu(host, 1, step_s=0.001)
            busiest = newest_image(cluster).topics[BALLAST].partitions[0].leader
            await self._load(100_000, lambda each: each.leader == busiest, 0.02)
        elif control == "rolling-restart":
            for host in self._rng.sample(cluster.hosts, len(cluster.hosts)):
                await cluster.stop(host)
                await asyncio.sleep(self._rng.uniform(0, 15))
                cluster.start(host)
                await until_settled(cluster, host)
        elif control == "pause":
            for pause_s in (1, 2.5, 5):
                cluster.pause(self._sick)
                await asyncio.sleep(pause_s)
                cluster.resume(self._sick)
                await asyncio.sleep(25)
        await asyncio.sleep(ends_s - cluster.loop.now)
        if control in ("busiest", "far-rack"):
            judge.check_isr_changes(0)

    async def _recover(self) -> None:
        cluster, judge = self._cluster, self._judge
        cluster.mend()
        mended_s = cluster.loop.now
        judge.progress_from_s = min(judge.progress_from_s, mended_s + JOB_LOCK_S)
        await cluster.until(lambda: not degraded_hosts(newest_image(cluster)), "taken back", RETURN_S_MAX)
        await cluster.until(cluster.in_sync, "in sync")
        judge.figures["returned_s"] = round(cluster.loop.now - mended_s, 1)
        await until_settled(cluster, *cluster.hosts)
        await cluster.until(self._leads_again, "leading again", RETURN_S_MAX)
        await self._until_progress()

    # --- helpers -----------------------------------------------------------------------------------------------------

    async def _until_progress(self) -> None:
        since_s, probes = self._cluster.loop.now, self._probes

        def have_succeeded() -> bool:
            probes.check()
            return all(each.has_succeeded(since_s) for each in probes.latencies.values())

        await self._cluster.until(have_succeeded, "successful with all probes")

    def _leads_again(self) -> bool:
        partitions = newest_image(self._cluster).topics[TOPIC].partitions
        return all(each.leader == each.replicas[0] for each in partitions if each.replicas[0] == _id(self._sick))

    async def _controller(self) -> str:
        def leaders() -> list[str]:
            return [host for host, node in nodes_of(self._cluster).items() if node.quorum.is_leader]

        await self._cluster.until(lambda: len(leaders()) == 1, "led by one controller")
        return leaders()[0]

    def _other_than(self, host: str) -> str:
        return self._rng.choice([each for each in self._cluster.hosts if each != host])


def _id(host: str) -> int:
    return int(host.removeprefix("b"))
