"""librdkafka's ShareConsumer works on queues, together with other members of its group."""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from ottla.broker.coordinator.runtime import partition_of
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import wait_until

confluent_kafka = pytest.importorskip("confluent_kafka")
if not hasattr(confluent_kafka, "ShareConsumer"):
    pytest.skip("this confluent-kafka has no ShareConsumer", allow_module_level=True)

from confluent_kafka import AcknowledgeType  # noqa: E402
from confluent_kafka.admin import (  # noqa: E402
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)

pytestmark = pytest.mark.slow

DEADLINE_S = 60.0
Place = tuple[int, int]
"""Partition and offset."""


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True, group_share_heartbeat_interval_ms=200) as running:
        yield running


@pytest.fixture
def join(servers: LocalCluster) -> Iterator[Callable[..., Any]]:
    """Yield a function that adds a member to a group that begins at "earliest". All members are closed in the end."""
    made: list[Any] = []
    bootstrap = {"bootstrap.servers": ",".join(servers.kafka_servers)}
    admin = AdminClient(bootstrap)

    def make(topic: str, mode: str = "explicit") -> Any:
        earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
        group = ConfigResource(ResourceType.GROUP, f"{topic}-workers", incremental_configs=[earliest])
        for done in admin.incremental_alter_configs([group]).values():
            done.result()
        config = {"group.id": f"{topic}-workers", "share.acknowledgement.mode": mode}
        made.append(confluent_kafka.ShareConsumer(bootstrap | config))
        made[-1].subscribe([topic])
        return made[-1]

    yield make
    for member in made:
        member.close()


def send(client: Any, topic: str, count: int, *partitions: int) -> None:
    with client.producer() as producer:
        for number in range(count):
            for partition in partitions:
                producer.send(topic, b"%d" % number, partition=partition)


def work(members: list[Any], count: int, how: Callable[[Any], Any] | None = None) -> dict[Place, list[int]]:
    """Poll members in turns until so many records have come. Returns the members that got each of them."""
    seen: dict[Place, list[int]] = {}
    deadline_s = time.monotonic() + DEADLINE_S
    while sum(map(len, seen.values())) < count:
        assert time.monotonic() < deadline_s, seen
        for number, member in enumerate(members):
            for message in member.poll(0.1):
                assert message.error() is None, message.error()
                seen.setdefault((message.partition(), message.offset()), []).append(number)
                if how is not None:
                    member.acknowledge(message, how(message))
            if how is not None:
                assert not [error for error in member.commit_sync(30).values() if error is not None]
    return seen


def accept(message: Any) -> Any:
    return AcknowledgeType.ACCEPT


def test_members_share_a_partition(servers: LocalCluster, join: Callable[..., Any]) -> None:
    with sync.connect(servers) as client:
        client.admin.create_topic("one", partitions=1)
        members = [join("one") for _ in range(3)]
        seen: Counter[int] = Counter()
        for _ in range(20):  # one record at a time, for the member that asks next
            send(client, "one", 1, 0)
            [who] = work(members, 1, accept).values()
            seen.update(who)
        assert seen.total() == 20
        assert len(seen) > 1
        assert client.admin.describe_group("one-workers").lag == 0


def test_what_is_released_comes_again_and_what_is_rejected_does_not(
    servers: LocalCluster, join: Callable[..., Any]
) -> None:
    tried: list[tuple[bytes, int]] = []

    def judge(message: Any) -> Any:
        tried.append((message.value(), message.delivery_count()))
        if message.value() == b"1" and message.delivery_count() < 3:
            return AcknowledgeType.RELEASE
        return AcknowledgeType.REJECT if message.value() == b"2" else AcknowledgeType.ACCEPT

    with sync.connect(servers) as client:
        client.admin.create_topic("judged", partitions=1)
        send(client, "judged", 4, 0)
        work([join("judged")], 6, judge)
        assert sorted(tried) == [(b"0", 1), (b"1", 1), (b"1", 2), (b"1", 3), (b"2", 1), (b"3", 1)]
        # The rejected job is done only when its dead letter is written.
        wait_until(lambda: client.admin.describe_group("judged-workers").lag, accept=lambda lag: lag == 0)
        with client.consumer("dlq.judged") as dead:
            assert [record.value for record in dead.read_to_end()] == [b"2"]


def test_members_get_new_partitions(servers: LocalCluster, join: Callable[..., Any]) -> None:
    with sync.connect(servers) as client:
        client.admin.create_topic("growing", partitions=1)
        member = join("growing", "implicit")
        send(client, "growing", 3, 0)
        assert len(work([member], 3)) == 3
        client.admin.grow_topic("growing", 3)
        send(client, "growing", 2, 1, 2)
        assert set(work([member], 4)) == {(1, 0), (1, 1), (2, 0), (2, 1)}


def test_members_continue_when_the_coordinator_dies(servers: LocalCluster, join: Callable[..., Any]) -> None:
    with sync.connect(servers) as client:
        client.admin.create_topic("lasting", partitions=3, replication=3)
        members = [join("lasting") for _ in range(2)]
        send(client, "lasting", 2, 0, 1, 2)
        assert len(work(members, 6, accept)) == 6
        groups = next(t for t in client.admin.list_topics() if t.name == "__consumer_offsets").partitions
        leader = groups[partition_of("lasting-workers", len(groups))].leader
        assert leader is not None
        servers.kill(leader)
        try:
            send(client, "lasting", 2, 0, 1, 2)
            seen = work(members, 6, accept)
            assert set(seen) == {(partition, offset) for partition in range(3) for offset in (2, 3)}
        finally:
            servers.start(leader)
