"""Each client uses a topic of a thousand partitions."""

from collections.abc import Iterator

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from .records import not_offered_is_a_skip
from .target import Target
from .worker import Sent, Worker

pytestmark = [pytest.mark.processes, pytest.mark.nightly]
PARTITIONS = 1_000


@pytest.fixture(scope="module")
def wide(target: Target) -> Iterator[str]:
    topic = target.topic(partitions=PARTITIONS, replicas=1)
    yield topic
    target.delete_topics([topic])  # this fixture is set up again for each client


def stored_records(target: Target, topic: str) -> int:
    """Count a topic's records. A producer without idempotence stores one twice if it retries after a timeout."""
    admin = AdminClient(target.librdkafka)
    ends = admin.list_offsets({TopicPartition(topic, number): OffsetSpec.latest() for number in range(PARTITIONS)})
    return sum(end.result().offset for end in ends.values())


@not_offered_is_a_skip
def test_a_thousand_partitions_are_described(client: Worker, wide: str) -> None:
    described = client.admin("describe_topic", topic=wide)["partitions"]
    assert len(described) == PARTITIONS
    assert {each["leader"] for each in described} == {1, 2, 3}


@not_offered_is_a_skip
def test_a_thousand_partitions_are_written_and_read(client: Worker, target: Target, wide: str) -> None:
    mine = client.name.encode()
    numbers = range(0, PARTITIONS, 50 if client.name == "kcat" else 1)  # kcat is started once for each
    places = client.produce(wide, [Sent(mine, partition=number) for number in numbers])
    assert [number for number, _ in places] == list(numbers)
    found = client.consume(wide, stored_records(target, wide))
    assert {record.partition for record in found if record.value == mine} == set(numbers)
