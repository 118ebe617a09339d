"""A model of a cluster that carries out the balance planner's moves."""

from collections import Counter

from ottla.log.model import TopicId, TopicIdPartition
from ottla.raft.controller.balance_planner import (
    BalancePolicy,
    ClusterFacts,
    cancellations,
    next_moves,
    plan,
)
from ottla.raft.controller.sessions import DiskUsage
from ottla.raft.metadata.commands import (
    AlterPartition,
    AlterPartitionReassignments2,
    Command,
    CreateTopic,
    FenceBroker,
    LongConfigChange,
    MoveReplicas,
    Reassignment,
    RegisterBroker4,
    Requester,
    UnfenceBroker,
    encode_command,
)
from ottla.raft.metadata.image import empty_image
from ottla.raft.metadata.legacy import AlterConfigs3, CreateTopic4
from ottla.raft.metadata.results import Refused, decode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine

GB, LONG = 1 << 30, 10_000.0


class Cluster:
    """Brokers with disks of 1,000 GB, whose moves complete when the test says so."""

    def __init__(self, brokers, racks=(), machines=(), level=3):
        self.machine = MetadataStateMachine(empty_image("c", level))
        self.sizes, self.away_s, self.other_bytes, self.copied = {}, {}, Counter(), 0
        self.racks, self.machines = dict(enumerate(racks, 1)), dict(enumerate(machines, 1))
        for broker in range(1, brokers + 1):
            self.start(broker)

    @property
    def image(self):
        return self.machine.image

    @property
    def policy(self):
        return BalancePolicy.of(self.image)

    def decide(self, body, broker=None):
        index = self.image.index + 1
        requester = broker and Requester(broker, self.image.brokers[broker].broker_epoch, index)
        result = decode_result(self.machine.apply(index, 1, encode_command(Command(0, requester, body))))
        assert not isinstance(result, Refused), result
        return result

    def start(self, broker, at=None):
        where = {"host": f"h{at or broker}", "port": 1, "rack": self.racks.get(broker)}
        body = RegisterBroker4(
            broker,
            f"run{self.image.index}",
            f"d{broker}",
            **where,
            unclean=False,
            machine=self.machines.get(broker, ""),
        )
        self.decide(UnfenceBroker(broker, self.decide(body).broker_epoch))
        self.away_s.pop(broker, None)
        self.catch_up(moves=False)

    def stop(self, broker, away_s=0.0):
        self.decide(FenceBroker(broker, self.image.brokers[broker].broker_epoch))
        self.away_s[broker] = away_s

    def set(self, name, value):
        self.decide(AlterConfigs3(None, "", (LongConfigChange(name, "set", str(value)),)))

    def create(self, name, partitions=None, factor=3, size=0, **more):
        topic_id = TopicId(name.ljust(22, "_"))
        self.decide(CreateTopic4(name, topic_id, partitions, None if "assignments" in more else factor, **more))
        self.sizes |= {key: size for key, _ in self.partitions() if key.topic_id == topic_id}
        return topic_id

    def create_by_default(self, name, partitions=2, size=0, **more):
        """Create a topic as this release does, by default without a replication factor."""
        topic_id = TopicId(name.ljust(22, "_"))
        self.decide(CreateTopic(name, topic_id, partitions, level=self.image.open_level, **more))
        self.sizes |= {key: size for key, _ in self.partitions() if key.topic_id == topic_id}
        return topic_id

    def place(self, name, *replicas, size=0):
        """Create a topic with these replicas, which are not pinned."""
        topic_id = self.create(name, assignments=replicas, size=size)
        changes = tuple(Reassignment(topic_id, number, ()) for number in range(len(replicas)))
        self.decide(AlterPartitionReassignments2(changes, pins=False))
        return topic_id

    def partitions(self):
        topics = self.image.topics.values()
        return [(TopicIdPartition(t.topic_id, n), each) for t in topics for n, each in enumerate(t.partitions)]

    def replicas(self, name):
        return [each.replicas for each in self.image.topics[name].partitions]

    def held(self):
        return Counter(broker for _, each in self.partitions() for broker in each.replicas)

    def used(self):
        found = Counter(self.other_bytes)
        for key, each in self.partitions():
            found.update(dict.fromkeys(each.original_replicas, self.sizes.get(key, 0)))
        return found

    def facts(self):
        used, active = self.used(), [number for number, each in self.image.brokers.items() if each.active]
        disks = {broker: DiskUsage(1_000 * GB, 1_000 * GB - used[broker]) for broker in active}
        return ClusterFacts(self.away_s, True, disks, self.sizes, {"__internal"})

    def plan(self):
        return plan(self.image, self.facts(), self.policy)

    def begin(self, planned):
        running = {key: self.sizes.get(key, 0) for key, each in self.partitions() if each.move}
        starting, waiting = next_moves(self.image, planned, running, self.policy)
        assert not self.decide(MoveReplicas(tuple(each.move for each in starting))).failed
        self.copied += sum(len(set(each.move.after) - set(each.move.before)) for each in starting)
        return [each.move for each in starting], waiting

    def cancel(self):
        found = cancellations(self.image, [key for key, _ in self.partitions()], self.facts(), self.policy)
        assert not self.decide(MoveReplicas(tuple(found))).failed
        return len(found)

    def catch_up(self, moves=True):
        brokers = self.image.brokers
        for key, each in self.partitions():
            isr = [broker for broker in (each.replicas if moves else each.original_replicas) if brokers[broker].active]
            if each.leader is not None and not set(isr) <= set(each.isr):
                members = tuple((broker, brokers[broker].broker_epoch) for broker in isr)
                self.decide(AlterPartition(*key, each.leader_epoch, each.partition_epoch, members), each.leader)

    def settle(self):
        """Run plans until nothing moves. Returns the obstacles."""
        for _ in range(20):
            self.cancel()
            self.catch_up()
            planned, obstacles = self.plan()
            if not planned:
                return obstacles
            while planned:
                _, planned = self.begin(planned)
                self.catch_up()
        raise AssertionError("the moves do not end")
