"""A producer that the brokers have forgotten after a long silence continues, and its records are stored once."""

import time
from collections.abc import Iterator

import pytest

from .conftest import KAFKA, start
from .records import not_offered_is_a_skip
from .target import SOON_FORGOTTEN_MS, Target, running
from .worker import NotOffered, Sent, Worker

pytestmark = [pytest.mark.processes, pytest.mark.nightly]


@pytest.fixture(scope="module")
def forgetful(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with running(tmp_path_factory.mktemp("forgetful"), KAFKA, forgetful=True) as target:
        yield target


@not_offered_is_a_skip
def test_a_forgotten_producer_continues(
    client: Worker, forgetful: Target, tmp_path_factory: pytest.TempPathFactory
) -> None:
    topic = forgetful.topic(partitions=1)
    other = start(client.name, forgetful, tmp_path_factory.mktemp(client.name))
    try:
        other.produce(topic, values(0, 20), idempotent=True, keep="one")
        known = producers(other, topic)
        time.sleep(3 * SOON_FORGOTTEN_MS / 1000)  # the silence
        other.produce(topic, values(20, 30), idempotent=True)  # our partitions look when there is something new
        assert not known & producers(other, topic)
        other.produce(topic, values(30, 50), idempotent=True, keep="one")
        assert [record.value for record in other.consume(topic, 50)] == [each.value for each in values(0, 50)]
    finally:
        other.close()


def values(start: int, end: int) -> list[Sent]:
    return [Sent(b"%d" % number, partition=0) for number in range(start, end)]


def producers(client: Worker, topic: str) -> set[int]:
    """Return the producers that the leader knows, if the client can ask for them."""
    try:
        return set(client.admin("producers", topic=topic, partition=0))
    except NotOffered:
        return set()
