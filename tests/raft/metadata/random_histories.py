"""Random histories of metadata commands, and the invariants that they must keep."""

from msgspec.structs import replace

from ottla.log.model import BrokerId, TopicId
from ottla.raft.metadata.commands import (
    AllocateProducerIds,
    AlterPartition,
    AlterPartitionReassignments,
    Body,
    Command,
    DeleteTopic,
    Election,
    ElectLeaders,
    Reassignment,
    ReplicasOffline,
    ReplicasReturn,
    Requester,
    SetDrained,
    encode_command,
)
from ottla.raft.metadata.events import PartitionChanged
from ottla.raft.metadata.image import KAFKA, Listener, MetadataImage, Partition, Rules, empty_image
from ottla.raft.metadata.legacy import (
    CreatePartitions1,
    CreatePartitions2,
    CreateTopic1,
    RegisterBroker2,
    decode_stored,
    upgraded,
)
from ottla.raft.metadata.replay import replay, replay_all
from ottla.raft.metadata.results import CommandResult, Done, encode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine, decide

from ..metadata_cluster import TOPIC, Cluster, code, topic_id


def common_prefix(logs: list[tuple[int, ...]]) -> tuple[int, ...]:
    same = 0
    while same < min(map(len, logs)) and len({log[same] for log in logs}) == 1:
        same += 1
    return logs[0][:same]


class Replicas:
    """The brokers' logs of one partition, which show whether a leader was elected without committed records.

    Records are numbers, each appended once. A follower that fetches gets exactly its leader's log.
    """

    def __init__(self, partition: Partition) -> None:
        self.logs: dict[BrokerId, tuple[int, ...]] = dict.fromkeys(partition.replicas, ())
        self.committed: tuple[int, ...] = ()
        self.leader_epoch = partition.leader_epoch
        self.pending: tuple[int, frozenset[BrokerId]] = (
            -1,
            frozenset(),
        )  # members of ISRs on their way, and their epoch

    def propose(self, partition_epoch: int, isr: set[BrokerId]) -> None:
        """Note a proposed ISR. The high watermark waits for every member of all those that may still be accepted."""
        epoch, proposed = self.pending
        self.pending = (partition_epoch, proposed | isr if epoch == partition_epoch else frozenset(isr))

    def advance(self, partition: Partition, minimum: int) -> None:
        if partition.leader is None or len(partition.isr) < minimum:
            return
        # The records that a member has from an older leader do not count until it fetches from this one and truncates.
        epoch, proposed = self.pending
        maximal = {*partition.isr, *(proposed if epoch == partition.partition_epoch else ())}
        held = common_prefix([self.logs[member] for member in maximal])
        if len(held) > len(self.committed):
            self.committed = held

    def changed(self, event: PartitionChanged) -> None:
        leader = event.state.leader
        # A new replica begins with nothing, and a removed one sets its log aside.
        self.logs = {replica: self.logs.get(replica, ()) for replica in event.state.replicas}
        if leader is None or event.state.leader_epoch == self.leader_epoch:
            return
        self.leader_epoch = event.state.leader_epoch
        log = self.logs[leader]
        if event.elected_from in ("last_known_leader", "unclean"):
            self.committed = common_prefix([log, self.committed])  # these elections may lose records, and report it
        assert log[: len(self.committed)] == self.committed, "elected without a committed record"


class History(Cluster):
    """Random commands to a cluster of four brokers, with a check of every invariant after each."""

    BROKERS = 4

    def __init__(self, replication_factor: int, minimum: int) -> None:
        super().__init__()
        self.record = 0
        self.replicas: dict[tuple[TopicId, int], Replicas] = {}
        self.commands: list[bytes] = []
        self.delayed: list[tuple[AlterPartition, Requester]] = []
        self.start(*range(1, self.BROKERS + 1))
        configs = {"min.insync.replicas": str(minimum)}
        self(CreateTopic1("t", TOPIC, 2, replication_factor, None, configs, 3))

    def __call__(self, body: Body, requester: Requester | None = None) -> CommandResult:
        before = self.image
        self.commands.append(encode_command(Command(0, requester, body)))
        result = super().__call__(body, requester)
        assert code(result) != "UNKNOWN_SERVER_ERROR"
        self._check(before, self.image)
        for event in self.events[-1][1]:
            if isinstance(event, PartitionChanged):
                self.replicas[event.topic_id, event.partition].changed(event)
        self._advance()
        return result

    def step(self, kind: int, a: int, b: int, c: int) -> None:
        broker = a % self.BROKERS + 1
        if kind < 2:
            self.fence(broker)
        elif kind < 6:
            self.unfence(broker)
        elif kind == 6:
            self.drain(broker)
        elif kind < 9:
            listeners = some_listeners(b, c)
            self.register(broker, listeners=listeners)  # killed, or stopped cleanly: its log stays
            assert self.image.brokers[BrokerId(broker)].listeners == (listeners or ())
            self.unfence(broker)
        elif kind == 9:
            self._lose(broker, b, c)
        elif kind < 14:
            self._produce(a)
        elif kind < 16:
            self._alter(a, b, c)
        elif kind < 18:
            self._arrive()
        elif kind == 18:
            self._grow(a, b)
        elif kind == 19:
            self._request(broker, b)
        elif kind == 20:
            self._replace_the_other_topic(b)
        elif kind < 24:
            self._move(a, b, c)
        elif kind == 24:
            unclean = c % 8 == 0
            self(ElectLeaders((Election(*self._some_partition(a)),), unclean, BrokerId(b % 4 + 1) if b < 4 else None))
        elif kind == 25:
            self(SetDrained(BrokerId(broker), b % 2 == 0))
        elif kind == 26:
            self._go_offline(broker, a, b)
        else:
            self._lose_power(broker, b, c)

    def _go_offline(self, broker: int, a: int, b: int) -> None:
        """Let the disk refuse a copy, which loses its unsynced records.

        The next call for it lets the copy begin anew.
        """
        key = self._some_partition(a)
        state = self.image.partition(*key)
        if state is not None and broker in state.offline:
            if self(ReplicasReturn(BrokerId(broker), self.epoch(broker), (key,))) == Done():
                state = self.image.partition(*key)
                assert state is not None
                if broker not in state.offline:
                    self.replicas[key].logs[BrokerId(broker)] = ()
            return
        log = self.replicas[key].logs.get(BrokerId(broker))
        if log is not None and self(ReplicasOffline(BrokerId(broker), self.epoch(broker), (key,))) == Done():
            self.replicas[key].logs[BrokerId(broker)] = log[: b % (len(log) + 1)]

    def _lose_power(self, broker: int, kept: int, spared: int) -> None:
        """Let some of a broker's logs lose their ends. The others had acknowledged only durable records."""
        intact = []
        for number, (key, replicas) in enumerate(self.replicas.items()):
            log = replicas.logs.get(BrokerId(broker), ())
            state = self.image.partition(*key)
            if state is not None and spared >> number & 1 and BrokerId(broker) not in state.offline:
                intact.append(key)
            elif BrokerId(broker) in replicas.logs:
                replicas.logs[BrokerId(broker)] = log[: kept % (len(log) + 1)]
        self(
            RegisterBroker2(
                BrokerId(broker),
                f"{broker}-{self.index}",
                self.image.brokers[BrokerId(broker)].directory_id,
                "h",
                1,
                None,
                unclean=True,
                previous_broker_epoch=self.epoch(broker),
                intact=tuple(intact),
            )
        )

    def _move(self, a: int, b: int, c: int) -> None:
        """Move a partition to some brokers in some order, or cancel its move."""
        brokers = [BrokerId((c + n) % self.BROKERS + 1) for n in range(self.BROKERS) if b >> n & 1]
        target = tuple(reversed(brokers)) if c & 8 else tuple(brokers)
        self(AlterPartitionReassignments((Reassignment(*self._some_partition(a), target or None),)))

    def _replace_the_other_topic(self, b: int) -> None:
        """Delete the topic and create another one under the same name."""
        other = self.image.topics.get("u")
        if other is not None:
            assert self(DeleteTopic(other.topic_id)) == Done()
            assert code(self(DeleteTopic(other.topic_id))) == "UNKNOWN_TOPIC_ID"
        if other is None or b % 2:
            self(CreateTopic1("u", topic_id(self.index + 100), 1 + b % 3, 1 + b % self.BROKERS, None, {}, b))

    def _lose(self, broker: int, kept: int, how: int) -> None:
        wiped = how % 3 == 0
        for replicas in self.replicas.values():
            if broker in replicas.logs:
                log = replicas.logs[BrokerId(broker)]
                replicas.logs[BrokerId(broker)] = () if wiped else log[: kept % (len(log) + 1)]
        self.register(broker, unclean=not wiped, directory=f"new{self.index}" if wiped else "")

    def _produce(self, a: int) -> None:
        key = self._some_partition(a)
        partition = self.partition(*key)
        if partition.leader is not None:
            self.record += 1
            self.replicas[key].logs[partition.leader] += (self.record,)
            self._advance()

    def _alter(self, a: int, b: int, c: int) -> None:
        """Let some followers fetch, and the leader propose some of those that have all its records."""
        key = self._some_partition(a)
        partition, logs = self.partition(*key), self.replicas[key].logs
        if partition.leader is None:
            return
        for position, replica in enumerate(partition.replicas):
            if b >> position & 1:
                logs[replica] = logs[partition.leader]
        self._advance()
        caught_up = [replica for replica in partition.replicas if logs[replica] == logs[partition.leader]]
        chosen = {partition.leader, *(r for position, r in enumerate(caught_up) if c >> position & 1)}
        members = tuple((member, self.epoch(member)) for member in sorted(chosen))
        body = AlterPartition(*key, partition.leader_epoch, partition.partition_epoch, members)
        requester = Requester(partition.leader, self.epoch(partition.leader), self.index)
        if c % 2:  # arrives some time later, whatever happened until then
            self.delayed.append((body, requester))
            self.replicas[key].propose(partition.partition_epoch, chosen)
        else:
            self(body, requester)

    def _arrive(self) -> None:
        if self.delayed:
            self(*self.delayed.pop())

    def _grow(self, a: int, b: int) -> None:
        topic = self.image.topics["t"]
        count = len(topic.partitions) + 1
        if count > 4:
            return
        chosen = tuple(BrokerId((a + n) % self.BROKERS + 1) for n in range(topic.replication_factor))
        self(CreatePartitions2(TOPIC, count, a, (chosen,)) if b % 2 else CreatePartitions1(TOPIC, count, a))
        if b % 2 and len(self.image.topics["t"].partitions) == count:
            assert self.partition(TOPIC, count - 1).replicas == chosen

    def _request(self, broker: int, b: int) -> None:
        requester = Requester(BrokerId(broker), self.epoch(broker), b % 8 + self.index // 2)
        first = self(AllocateProducerIds(1 + b), requester)
        assert self(AllocateProducerIds(99), requester) == first

    def _some_partition(self, a: int) -> tuple[TopicId, int]:
        return TOPIC, a % len(self.image.topics["t"].partitions)

    def _advance(self) -> None:
        for topic in self.image.topics.values():
            for number, partition in enumerate(topic.partitions):
                replicas = self.replicas.setdefault((topic.topic_id, number), Replicas(partition))
                replicas.advance(partition, self.image.min_insync(topic, partition))

    def _check(self, before: MetadataImage, after: MetadataImage) -> None:
        assert after.next_producer_id >= before.next_producer_id
        assert before.brokers.keys() <= after.brokers.keys()
        for broker_id, was in before.brokers.items():
            assert after.brokers[broker_id].broker_epoch >= was.broker_epoch
        for topic in after.topics.values():
            old = before.topics.get(topic.name)
            for number, partition in enumerate(topic.partitions):
                check_partition(after, partition, after.rules(topic, partition))
                if old is not None and old.topic_id == topic.topic_id and number < len(old.partitions):
                    check_change(before, old.partitions[number], after, partition)
                    check_move(old.partitions[number], partition, after.rules(topic, partition))


def some_listeners(b: int, c: int) -> tuple[Listener, ...] | None:
    """Return some listeners, or None like a release that does not know of any."""
    if b % 4 == 0:
        return None
    kafka = Listener(KAFKA, 9000 + c, "" if b % 4 == 1 else f"k{c}")
    return ((), (kafka,), (kafka,), (kafka, Listener("OTHER", 1 + c)))[c % 4]


def check_partition(image: MetadataImage, partition: Partition, rules: Rules) -> None:
    minimum = rules.minimum
    isr, elr = set(partition.isr), set(partition.elr)
    assert len(isr) == len(partition.isr)
    assert len(elr) == len(partition.elr)
    assert isr | elr <= set(partition.replicas)
    assert not (isr | elr) & set(partition.offline)
    assert partition.last_known_leader in (None, *partition.replicas)
    assert set(partition.offline) <= set(partition.replicas)
    assert not isr & elr
    assert not elr or len(isr) < minimum
    assert partition.leader is None or partition.leader in isr
    assert (partition.leader is None) == (not isr)
    assert partition.leader is None or partition.last_known_leader is None
    assert not any(image.brokers[member].fenced for member in isr)
    if partition.leader is None:
        assert not any(image.brokers[member].active for member in elr), "a leader is there and not elected"
    elif image.brokers[partition.leader].draining:
        assert all(image.brokers[member].draining for member in isr), "a leadership was not handed over"
    elif image.brokers[partition.leader].drained:
        assert not any(image.brokers[member].willing for member in isr), "a drained broker leads on"
    adding, removing = set(partition.adding), set(partition.removing)
    assert adding | removing <= set(partition.replicas)
    assert not adding & removing
    assert partition.replicas[len(partition.replicas) - len(removing) :] == partition.removing
    in_target = isr - removing
    done = adding <= isr and len(in_target) >= max(1, rules.goal)
    assert not (partition.reassigning and isr and done), "what is done is not over"


def check_change(before: MetadataImage, old: Partition, after: MetadataImage, new: Partition) -> None:
    assert new.partition_epoch == old.partition_epoch + (new != old)
    left = set(old.replicas) - set(new.replicas)
    back = set(old.offline) - set(new.offline) - left
    begins_anew = any(before.brokers[one].broker_epoch == after.brokers[one].broker_epoch for one in back)
    assert new.leader_epoch == old.leader_epoch + (new.leader != old.leader or bool(left) or begins_anew)
    for member in set(new.isr) - set(old.isr):
        assert after.brokers[member].active, "a fenced or draining broker entered an ISR"


def check_move(old: Partition, new: Partition, rules: Rules) -> None:
    """Check that a move removes no replica that is needed."""
    left = set(old.replicas) - set(new.replicas)
    if left & {*old.isr, *old.elr}:
        assert len(new.isr) >= max(1, rules.minimum), "too few hold what was committed"
    if left - set(old.adding):
        assert set(new.replicas) - set(old.original_replicas) <= set(new.isr), (
            "removed before those that come had caught up"
        )
        assert len(new.isr) >= max(1, rules.goal), "removed while too few of those that stay were in sync"


def check_replay_from_scratch(history: History) -> None:
    """Check that events alone make the image, one at a time or together."""
    one_by_one = together = empty_image()
    for index, events in history.events:
        for event in events:
            one_by_one = replay(one_by_one, event)
        one_by_one = replace(one_by_one, index=index)
        together = replace(replay_all(together, events), index=index)
    assert one_by_one.digest() == together.digest() == history.image.digest()
    assert one_by_one == history.image


def check_second_machine(history: History) -> None:
    """Check that another node gets the same state from the same bytes, and that a decision alone changes nothing."""
    machine = MetadataStateMachine()
    for index, data in enumerate(history.commands, 1):
        digest = machine.image.digest()
        decided = decide(machine.image, index, upgraded(decode_stored(data)))
        assert machine.image.digest() == digest
        assert machine.apply(index, 1, data) == encode_result(decided.result)
    assert machine.image.digest() == history.image.digest()
