"""Measures how long one command of the metadata quorum blocks a node's event loop. The cluster has 200,000 partitions.

    python -m tests.benchmarks.bench_decisions [--topics 2000] [--partitions 100] [--brokers 3] [--rounds 3]

Every node applies each command in one step. The median and the longest time are of the processor, so other processes
matter little.
"""

import argparse
import statistics
import time

from msgspec.structs import replace

from ottla.broker.resources.process_memory import GcFreezer
from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, TopicId
from ottla.raft.metadata.commands import (
    MAX_ISR_CHANGES,
    AlterPartition,
    AlterPartitions,
    Body,
    Command,
    CreateTopic,
    DeleteTopic,
    DrainBroker,
    FenceBroker,
    RegisterBroker,
    Requester,
    UnfenceBroker,
    encode_command,
)
from ottla.raft.metadata.image import empty_image
from ottla.raft.metadata.large_placements import PAIRS_MAX
from ottla.raft.metadata.results import Refused, decode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine
from ottla.raft.metadata.topic_decisions import placement_of

REPLICAS = 3


class Machine:
    """A node's metadata, and the times that each kind of command took."""

    def __init__(self, taken_ms: dict[str, list[float]]) -> None:
        self._machine = MetadataStateMachine(empty_image("c", 5))
        self.taken_ms = taken_ms

    def apply(self, body: Body, title: str, requester: Requester | None = None) -> None:
        """Apply one command and note its time."""
        command = encode_command(Command(0, requester, body))
        began_s = time.thread_time()
        result = self._machine.apply(self._machine.image.index + 1, 1, command)
        self.taken_ms.setdefault(title, []).append((time.thread_time() - began_s) * 1000)
        assert not isinstance(decode_result(result), Refused), (title, result)

    def epoch(self, broker: BrokerId) -> BrokerEpoch:
        """Return the broker epoch of the broker's present run."""
        return self._machine.image.brokers[broker].broker_epoch

    def register(self, broker: BrokerId, run: int, title: str) -> None:
        """Register a run of a broker after a clean stop."""
        home, last = DirectoryId(f"{broker:022}"), self._machine.image.brokers.get(broker)
        previous = None if last is None else last.broker_epoch
        self.apply(RegisterBroker(broker, f"run-{run}", home, "127.0.0.1", 7080, None, False, previous), title)

    def create(self, body: CreateTopic) -> None:
        """Create a topic. A large one is placed before, as the controller does in an executor."""
        placement = placement_of(self._machine.image, self._machine.replicas, body)
        assert placement is not None
        is_large = placement.partition_count * len(placement.brokers) > PAIRS_MAX
        self.apply(replace(body, placed=placement.compute()) if is_large else body, "create a topic")

    def rejoin(self, broker: BrokerId) -> None:
        """Let each leader add a broker to its ISRs."""
        by_leader: dict[BrokerId, list[AlterPartition]] = {}
        for topic, numbers in self._machine.replicas.partitions_of(broker):
            for number in numbers:
                if (state := topic.partitions[number]).leader is not None:
                    isr = tuple((member, self.epoch(member)) for member in state.replicas)
                    change = AlterPartition(topic.topic_id, number, state.leader_epoch, state.partition_epoch, isr)
                    by_leader.setdefault(state.leader, []).append(change)
        for leader, changes in by_leader.items():
            for sequence, first in enumerate(range(0, len(changes), MAX_ISR_CHANGES)):
                body = AlterPartitions(tuple(changes[first : first + MAX_ISR_CHANGES]))
                self.apply(body, "add it to ISRs", Requester(leader, self.epoch(leader), sequence))

    def digest(self) -> None:
        """Take the digest that nodes compare, once in a thousand commands. Each heartbeat continues it."""
        digester, digest = self._machine.digester, None
        digester.begin(self._machine.image)
        while digest is None:
            began_s = time.thread_time()
            digest = digester.advance()
            self.taken_ms.setdefault("a step of the digest", []).append((time.thread_time() - began_s) * 1000)


def measure(machine: Machine, options: argparse.Namespace) -> None:
    """Create a cluster, and let one of its brokers die, come back and leave."""
    victim = BrokerId(2)
    for number in range(1, options.brokers + 1):
        machine.register(BrokerId(number), 0, "register a new broker")
        machine.apply(UnfenceBroker(BrokerId(number), machine.epoch(BrokerId(number))), "unfence a new broker")
    for number in range(options.topics):
        machine.create(CreateTopic(f"topic-{number}", TopicId(f"{number:022}"), options.partitions, REPLICAS, level=5))
    machine.apply(FenceBroker(victim, machine.epoch(victim)), "fence a broker")
    machine.apply(UnfenceBroker(victim, machine.epoch(victim)), "unfence it")
    machine.register(victim, 1, "register it again")
    machine.apply(UnfenceBroker(victim, machine.epoch(victim)), "unfence it again")
    machine.rejoin(victim)
    machine.apply(DrainBroker(BrokerId(3), machine.epoch(BrokerId(3))), "drain another broker")
    machine.apply(DeleteTopic(TopicId(f"{0:022}")), "delete a topic")
    machine.digest()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--topics", type=int, default=2000)
    parser.add_argument("--partitions", type=int, default=100, help="of each topic")
    parser.add_argument("--brokers", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    GcFreezer().start()
    taken_ms: dict[str, list[float]] = {}
    for _ in range(options.rounds):  # each in a new cluster, since a fenced broker is then in no ISR
        measure(Machine(taken_ms), options)
    for title, taken in taken_ms.items():
        print(f"{title:<24}median {statistics.median(taken):7.1f} ms, longest {max(taken):7.1f} ms")


if __name__ == "__main__":
    main()
