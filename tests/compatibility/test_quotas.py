"""Quotas are set with the tools of Kafka, and slow its clients down."""

from collections.abc import Iterator

import confluent_kafka as ck
import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

from .kafka_tools import run_tool
from .registry import TOOLS

pytestmark = [pytest.mark.nightly, pytest.mark.processes]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True) as running:
        yield running


@pytest.mark.nightly
@pytest.mark.skipif(TOOLS is None, reason="Kafka's tools are not here")
@pytest.mark.parametrize(
    ("entity", "config", "found"),
    [
        ("--entity-type users --entity-name ci", "producer_byte_rate=1024", ("ci", None, None)),
        ("--entity-type clients --entity-default", "consumer_byte_rate=2048", (None, "*", None)),
        ("--entity-type users --entity-name ci --entity-type clients --entity-name app", "request_percentage=50", ()),
        ("--entity-type ips --entity-name 10.0.0.8", "connection_creation_rate=5", (None, None, "10.0.0.8")),
    ],
)
def test_kafka_configs_manages_quotas(
    servers: LocalCluster, entity: str, config: str, found: tuple[str | None, ...]
) -> None:
    run_tool(servers, "kafka-configs", "--alter", *entity.split(), "--add-config", config)
    described = run_tool(servers, "kafka-configs", "--describe", *entity.split())
    assert config in described.replace(".0", "")
    with sync.connect(servers) as client:
        (quota,) = client.admin.list_quotas()
        assert quota[:3] == (found or ("ci", "app", None))
        assert list(quota.limits.values()) == [float(config.partition("=")[2])]
        run_tool(servers, "kafka-configs", "--alter", *entity.split(), "--delete-config", config.partition("=")[0])
        assert client.admin.list_quotas() == ()


def test_a_group_under_quota_does_not_rebalance(servers: LocalCluster) -> None:
    """The pauses together last longer than the session of a member."""
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic("much", partitions=1)
        for _ in range(90):
            producer.send_nowait("much", bytes(1_000))
    with sync.connect(servers) as client:
        client.admin.set_quota({"consume": 2_500}, client="slow")
        assigned = []
        consumer = ck.Consumer(
            {
                "bootstrap.servers": ",".join(servers.kafka_servers),
                "client.id": "slow",
                "group.id": "slow",
                "session.timeout.ms": 6_000,
                "heartbeat.interval.ms": 1_000,
                "auto.offset.reset": "earliest",
                "max.partition.fetch.bytes": 30_000,
                "fetch.message.max.bytes": 30_000,
            }
        )
        consumer.subscribe(["much"], on_assign=lambda _, partitions: assigned.append(partitions))
        received = 0
        while received < 90:
            received += len(consumer.consume(90, 1.0))
        assert len(assigned) == 1
        consumer.close()
        client.admin.set_quota({"consume": None}, client="slow")
