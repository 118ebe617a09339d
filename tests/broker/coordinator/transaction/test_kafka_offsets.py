"""Programs with three Kafka clients read, change and write records, and commit offsets in the same transactions."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

import aiokafka
import confluent_kafka
import kafka
import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.transaction_markers import wait_for_markers

pytestmark = pytest.mark.slow

COUNT = 6
AT_ONCE = 2
WAIT_S = 60


class Program(ABC):
    """Takes a few records of topic ``read``, and copies them to topic ``write`` in a transaction."""

    def __init__(self, name: str) -> None:
        self.name, self.read, self.write = name, f"{name}-in", f"{name}-out"

    def step(self, *, commits: bool) -> None:
        self.copy(self.take(), self.member(), commits=commits)

    def copy(self, records: Any, member: Any, *, commits: bool) -> None:
        self.begin()
        self.send(records)
        self.send_offsets(records, member)
        self.end(commits=commits)

    @abstractmethod
    def take(self) -> Any: ...

    @abstractmethod
    def member(self) -> Any:
        """Return the consumer's description of its membership."""

    @abstractmethod
    def begin(self) -> None: ...

    @abstractmethod
    def send(self, records: Any) -> None: ...

    @abstractmethod
    def send_offsets(self, records: Any, member: Any) -> None: ...

    @abstractmethod
    def end(self, *, commits: bool) -> None: ...

    @abstractmethod
    def close(self) -> None: ...


class Confluent(Program):
    def __init__(self, servers: str, name: str) -> None:
        super().__init__(name)
        common = {"bootstrap.servers": servers, "log_level": 0}
        reads = {"group.id": name, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        session = {"session.timeout.ms": 6_000}  # a member cannot leave while its coordinator is dead
        self.consumer = confluent_kafka.Consumer(common | reads | session)
        self.consumer.subscribe([self.read])
        self.producer = confluent_kafka.Producer(common | {"transactional.id": name})
        self.producer.init_transactions(30)

    def take(self) -> Any:
        return self.consumer.consume(AT_ONCE, WAIT_S)

    def member(self) -> Any:
        return self.consumer.consumer_group_metadata()

    def begin(self) -> None:
        self.producer.begin_transaction()

    def send(self, records: Any) -> None:
        for record in records:
            self.producer.produce(self.write, record.value().upper())

    def send_offsets(self, records: Any, member: Any) -> None:
        where = confluent_kafka.TopicPartition(self.read, 0, records[-1].offset() + 1)
        self.producer.send_offsets_to_transaction([where], member, 30)

    def end(self, *, commits: bool) -> None:
        (self.producer.commit_transaction if commits else self.producer.abort_transaction)(30)

    def close(self) -> None:
        self.consumer.close()


class KafkaPython(Program):
    def __init__(self, servers: str, name: str) -> None:
        super().__init__(name)
        self.consumer = kafka.KafkaConsumer(
            self.read,
            bootstrap_servers=servers.split(","),
            group_id=name,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            isolation_level="read_committed",
            consumer_timeout_ms=1000 * WAIT_S,
        )
        self.producer = kafka.KafkaProducer(bootstrap_servers=servers.split(","), transactional_id=name)
        self.producer.init_transactions()

    def take(self) -> Any:
        return [next(self.consumer) for _ in range(AT_ONCE)]

    def member(self) -> Any:
        return self.consumer.group_metadata()

    def begin(self) -> None:
        self.producer.begin_transaction()

    def send(self, records: Any) -> None:
        for record in records:
            self.producer.send(self.write, record.value.upper())

    def send_offsets(self, records: Any, member: Any) -> None:
        after = kafka.OffsetAndMetadata(records[-1].offset + 1, "", -1)
        self.producer.send_offsets_to_transaction({kafka.TopicPartition(self.read, 0): after}, member)

    def end(self, *, commits: bool) -> None:
        (self.producer.commit_transaction if commits else self.producer.abort_transaction)()

    def close(self) -> None:
        self.consumer.close()
        self.producer.close()


class AioKafka(Program):
    """A program with aiokafka, which names only the group, and not the member."""

    def __init__(self, servers: str, name: str) -> None:
        super().__init__(name)
        self.runner = asyncio.Runner()
        self.runner.run(self._start(servers))

    async def _start(self, servers: str) -> None:
        self.consumer = aiokafka.AIOKafkaConsumer(
            self.read,
            bootstrap_servers=servers,
            group_id=self.name,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            isolation_level="read_committed",
        )
        self.producer = aiokafka.AIOKafkaProducer(bootstrap_servers=servers, transactional_id=self.name)
        await self.consumer.start()
        await self.producer.start()

    def take(self) -> Any:
        return [self.runner.run(asyncio.wait_for(self.consumer.getone(), WAIT_S)) for _ in range(AT_ONCE)]

    def member(self) -> Any:
        return self.name

    def begin(self) -> None:
        self.runner.run(self.producer.begin_transaction())

    def send(self, records: Any) -> None:
        for record in records:
            self.runner.run(self.producer.send_and_wait(self.write, record.value.upper()))

    def send_offsets(self, records: Any, member: Any) -> None:
        where = {aiokafka.TopicPartition(self.read, 0): records[-1].offset + 1}
        self.runner.run(self.producer.send_offsets_to_transaction(where, member))

    def end(self, *, commits: bool) -> None:
        self.runner.run(self.producer.commit_transaction() if commits else self.producer.abort_transaction())

    def close(self) -> None:
        self.runner.run(self.consumer.stop())
        self.runner.run(self.producer.stop())
        self.runner.close()


@pytest.fixture(scope="module")
def three() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True) as running:
        yield running


_names = count()


@pytest.fixture
def name(three: LocalCluster) -> str:
    """Return the name of a group and its producer, whose topics exist."""
    made = f"copy{next(_names)}"
    with sync.connect(three) as client:
        for topic in (f"{made}-in", f"{made}-out"):
            client.admin.create_topic(topic, partitions=1)
        with client.producer() as producer:
            for number in range(COUNT):
                producer.send(f"{made}-in", b"value-%d" % number)
    return made


def written(three: LocalCluster, name: str) -> list[bytes]:
    with sync.connect(three) as client, client.consumer(f"{name}-out") as consumer:
        wait_for_markers(client, f"{name}-out")
        return [record.value for record in consumer.read_to_end()]


def numbered(*numbers: int) -> list[bytes]:
    return [b"VALUE-%d" % number for number in numbers]


Make = Callable[[str, str], Any]


@pytest.mark.parametrize("make", [Confluent, KafkaPython, AioKafka])
def test_records_and_offsets_are_committed_together(three: LocalCluster, name: str, make: Make) -> None:
    servers = ",".join(three.kafka_servers)
    for commits in (True, False, True, True):
        program = make(servers, name)  # each time a new process, which begins at the group's offsets
        program.step(commits=commits)
        program.close()
    assert written(three, name) == numbered(*range(COUNT))


@pytest.mark.parametrize("make", [Confluent, KafkaPython, AioKafka])
def test_a_transaction_needs_neither_records_nor_offsets(three: LocalCluster, name: str, make: Make) -> None:
    servers = ",".join(three.kafka_servers)
    program = make(servers, name)
    for commits in (True, True, False, False):
        program.begin()
        program.end(commits=commits)
    program.begin()
    program.send_offsets(program.take(), program.member())
    program.end(commits=True)
    program.close()
    successor = make(servers, name)
    successor.step(commits=True)
    successor.close()
    assert written(three, name) == numbered(2, 3), "the first two were skipped"


@pytest.mark.parametrize(
    ("make", "failure"), [(Confluent, confluent_kafka.KafkaException), (KafkaPython, kafka.errors.KafkaError)]
)
def test_a_member_that_was_put_out_commits_nothing(
    three: LocalCluster, name: str, make: Make, failure: type[Exception]
) -> None:
    servers = ",".join(three.kafka_servers)
    program = make(servers, name)
    program.step(commits=True)
    records, member = program.take(), program.member()
    program.consumer.close()
    with pytest.raises(failure):
        program.copy(records, member, commits=True)
    program.end(commits=False)
    successor = make(servers, name)
    successor.step(commits=True)
    successor.close()
    assert written(three, name) == numbered(0, 1, 2, 3)


def test_records_and_offsets_stay_together_while_nodes_die(three: LocalCluster, name: str) -> None:
    """Each node in turn dies with an open transaction: one coordinates the group, one the transaction."""
    servers = ",".join(three.kafka_servers)
    for node in (1, 2, 3):
        program = Confluent(servers, name)
        records = program.take()
        program.begin()
        program.send(records)
        program.send_offsets(records, program.member())
        three.kill(node)
        program.end(commits=True)
        three.start(node)
        program.close()
    assert written(three, name) == numbered(*range(COUNT))
