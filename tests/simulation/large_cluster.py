"""A cluster that is larger than one computer can run loses a machine, which then returns.

    python -m tests.simulation.large_cluster [--nodes 100] [--lost 16] [--topics 2000] [--partitions 100]

The nodes are whole, with the real quorum, controller, metadata and default timeouts, but they open no logs. A follower
counts as caught up as soon as it is unfenced. Unlike in other runs, a step takes as much virtual time as it takes CPU
time, so a node that stalls can miss its heartbeats. That is why a seed does not repeat such a run exactly.
"""

import argparse
import asyncio
import contextlib
import statistics
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from time import thread_time
from unittest import mock

from ottla.broker.replication.alter_partition_manager import CHECK_INTERVAL_S, AlterPartitionManager
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.raft.metadata.commands import MAX_ISR_CHANGES, AlterPartition, AlterPartitions

from .loop import PROCESS, SimulatedLoop
from .signals import as_client, image_of, node_id
from .world import SimulatedClock, SimulatedCluster, ignore_logs, simulate

AWAY_S = 20.0
MACHINES = 6
"""The nodes that stay are on so many machines."""
DEBT_S_MAX = 0.005
"""A process is stopped for its CPU time once that has added up to this much."""


class CpuMeter:
    """Counts the CPU time of each process, and lets its steps take that long in virtual time."""

    def __init__(self) -> None:
        self.cpu_s = Counter[str]()
        self.longest_step_s = Counter[str]()
        self._debt_s = Counter[str]()
        self._began_s = 0.0

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        dispatch = SimulatedLoop._dispatch

        def metered(loop: SimulatedLoop, handle: asyncio.Handle) -> None:
            process = handle._context.get(PROCESS, "")
            is_in_thread = handle._callback == loop._run_blocking
            self._began_s = thread_time()
            dispatch(loop, handle)
            self.cpu_s[process] += (taken_s := thread_time() - self._began_s)
            if process and not is_in_thread and not loop.is_stopped(process):
                self._charge(loop, process, taken_s)

        def monotonic(clock: SimulatedClock) -> float:
            """Let time pass within a step too, because nodes end a step by the clock."""
            return clock._loop.now + self._debt_s[PROCESS.get()] + thread_time() - self._began_s

        with (
            mock.patch.object(SimulatedLoop, "_dispatch", metered),
            mock.patch.object(SimulatedClock, "monotonic", monotonic),
        ):
            yield

    def _charge(self, loop: SimulatedLoop, process: str, taken_s: float) -> None:
        self.longest_step_s[process] = max(self.longest_step_s[process], taken_s)
        self._debt_s[process] += taken_s
        if self._debt_s[process] > DEBT_S_MAX:
            loop.stop_process(process)
            loop.call_later(self._debt_s.pop(process), loop.continue_process, process, context=loop.context_of(""))


@contextlib.contextmanager
def without_logs() -> Iterator[None]:
    """Let nodes open no logs, and let leaders add each unfenced replica to their ISRs."""
    changed: defaultdict[ReplicaManager, dict] = defaultdict(dict)

    def note(manager: ReplicaManager, topic, number: int) -> None:
        changed[manager][topic.topic_id, number] = None

    async def expand(isr: AlterPartitionManager) -> None:
        manager, brokers = isr._manager, None
        while True:
            await isr._wake.wait()
            await asyncio.sleep(CHECK_INTERVAL_S)
            isr._wake.clear()
            if manager.image.brokers is brokers:
                continue
            changes, brokers = _expansions(manager, changed[manager]), manager.image.brokers
            for first in range(0, len(changes), MAX_ISR_CHANGES):
                body = AlterPartitions(tuple(changes[first : first + MAX_ISR_CHANGES]))
                await isr._wait_applied((await isr._channel.submit(body))[1])
                brokers = None  # some may have been refused

    with mock.patch.object(ReplicaManager, "_open", note), mock.patch.object(AlterPartitionManager, "run", expand):
        yield


def _expansions(manager: ReplicaManager, keys: dict) -> list[AlterPartition]:
    image, changes = manager.image, []
    for key in list(keys):
        state = image.partition(*key)
        if state.leader != manager.local or state.isr == state.replicas:
            del keys[key]  # until it changes again
        elif len(isr := [each for each in state.replicas if manager.may_join_isr(each)]) > len(state.isr):
            members = tuple((each, image.brokers[each].broker_epoch) for each in isr)
            changes.append(AlterPartition(*key, state.leader_epoch, state.partition_epoch, members))
    return changes


@dataclass
class LossReport:
    """The cost of the loss and the return for the nodes that stayed."""

    commands: int = 0
    seconds: dict[str, float] = field(default_factory=dict)  # virtual, of each phase
    cpu_s: list[float] = field(default_factory=list)
    longest_step_s: float = 0.0
    fenced_by_mistake: list[int] = field(default_factory=list)  # at any time of the run
    demoted: dict[int, str] = field(default_factory=dict)  # likewise, with the evidence


async def lose_a_machine(cluster: SimulatedCluster, meter: CpuMeter, lost: int, topics: int, partitions: int):
    staying, leaving = cluster.hosts[:-lost], cluster.hosts[-lost:]
    for number, host in enumerate(cluster.hosts):
        cluster.members[host].settings["machine"] = "lost" if host in leaving else f"m{number % MACHINES}"
    cluster.start_all()
    await cluster.until_ready()
    registered, report = image_of(cluster, "b1").brokers, LossReport()

    async def note_demotions() -> None:
        while True:
            brokers = image_of(cluster, "b1").brokers
            report.demoted |= {number: it.degradation.evidence for number, it in brokers.items() if it.degradation}
            await asyncio.sleep(0.5)

    noting = asyncio.create_task(note_demotions())
    await as_client(cluster, partial(_create, topics, partitions), ["b1"])
    await asyncio.sleep(AWAY_S)

    first = image_of(cluster, "b1").index
    meter.cpu_s.clear()
    meter.longest_step_s.clear()
    index = cluster.members["b1"].node.components.machine.replicas
    assert index.partition_count == topics * partitions

    async def phase(name: str, condition) -> None:
        began_s = cluster.loop.now
        while not condition():
            assert cluster.loop.now < began_s + 600, f"not {name}"
            await asyncio.sleep(0.5)
        report.seconds[name] = cluster.loop.now - began_s

    def is_in_sync() -> bool:
        return all(each.isr == each.replicas for topic in index.topics.values() for each in topic.partitions)

    ids = [node_id(cluster, host) for host in leaving]
    for host in leaving:
        cluster.power_loss(host)
    await phase("fenced", lambda: all(image_of(cluster, "b1").brokers[each].fenced for each in ids))
    assert not index.leaderless
    await asyncio.sleep(AWAY_S)
    cluster.start_all()
    await phase("in sync", is_in_sync)
    await phase("led by the preferred replicas", lambda: not any(index.led_by_others.values()))
    image = image_of(cluster, "b1")
    await phase("applied by all", lambda: all(image_of(cluster, host).index >= image.index for host in cluster.hosts))

    noting.cancel()
    processes = [cluster.members[host].process for host in staying]
    report.commands = image.index - first
    report.cpu_s = [meter.cpu_s[process] for process in processes]
    report.longest_step_s = max(meter.longest_step_s[process] for process in processes)
    report.fenced_by_mistake = [
        number
        for number, broker in image.brokers.items()
        if broker.fenced_index != (broker.broker_epoch if number in ids else registered[number].fenced_index)
    ]
    return report


async def _create(topics: int, partitions: int, client) -> None:
    async def some(first: int) -> None:
        for number in range(first, topics, 20):
            await client.admin.create_topic(f"t{number}", partitions, 3)

    await asyncio.gather(*map(some, range(20)))


def run(nodes: int, lost: int, topics: int, partitions: int, *, is_metered: bool) -> LossReport:
    meter = CpuMeter()
    story = partial(lose_a_machine, meter=meter, lost=lost, topics=topics, partitions=partitions)
    with without_logs(), meter.installed() if is_metered else contextlib.nullcontext():
        outcome = simulate(1, story, observers=nodes - 3)
    assert outcome.error is None, f"{outcome.error!r:.2000}\n{outcome.loop.trace.tail()}"
    return outcome.result


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=100)
    parser.add_argument("--lost", type=int, default=16, help="the nodes of the machine that is lost")
    parser.add_argument("--topics", type=int, default=2_000)
    parser.add_argument("--partitions", type=int, default=100, help="of each topic, with three replicas")
    options = parser.parse_args()
    ignore_logs()
    report = run(options.nodes, options.lost, options.topics, options.partitions, is_metered=True)
    for name, seconds in report.seconds.items():
        print(f"{name}: after {seconds:.1f} s more")
    print(f"Raft commands: {report.commands}")
    print(f"CPU of each other node: median {statistics.median(report.cpu_s):.1f} s, most {max(report.cpu_s):.1f} s")
    print(f"longest step: {report.longest_step_s * 1000:.0f} ms")
    print(f"fenced by mistake: {report.fenced_by_mistake or 'none'}")
    print(f"demoted by mistake: {report.demoted or 'none'}")


if __name__ == "__main__":
    main()
