"""DescribeConfigs shows the synonyms and the broker configs that Apache Kafka 4.4 shows."""

from collections.abc import Iterator

import pytest

from ottla.broker.kafka.apis.configs import BROKER, GROUP, TOPIC
from ottla.broker.kafka.versions import ApiKey
from ottla.client import sync
from ottla.client.administration.configs import alter_group_configs
from ottla.client.client import connect
from ottla.client.testing import LocalCluster, cluster

from .kio_bytes import inner, request_class
from .node import Raw

OF_TOPIC, OF_BROKER, OF_CLUSTER, STATIC, DEFAULT, OF_GROUP = 1, 2, 3, 4, 5, 8


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True, num_partitions=2) as running:
        with sync.connect(running.servers) as client:
            client.admin.create_topic("t", partitions=1, config={"retention.ms": " 1000", "cleanup.policy": []})
            client.admin.alter_broker_config(1, {"log.retention.ms": "+2000"})
            client.admin.alter_broker_config(None, {"log.retention.ms": 3000, "log.cleaner.min.cleanable.ratio": 1e-5})
        yield running


def described(servers: LocalCluster, kind: int, name: str) -> dict[str, tuple]:
    """Return each config's value, followed by its synonyms."""
    schema = request_class(ApiKey.DESCRIBE_CONFIGS, 4)
    asked = inner(schema, "resources")(resource_type=kind, resource_name=name, configuration_keys=None)
    with Raw(servers.kafka_servers[0]) as raw:
        [result] = raw.ask(schema(resources=(asked,), include_synonyms=True, include_documentation=False)).results
    configs = {one.name: (one.value, *((s.name, s.value, s.source) for s in one.synonyms)) for one in result.configs}
    assert len(configs) == len(result.configs)
    return configs


RETENTION = (
    ("log.retention.ms", "2000", OF_BROKER),
    ("log.retention.ms", "3000", OF_CLUSTER),
    ("log.retention.hours", "-1", DEFAULT),
)


def test_an_internal_topic_has_no_synonym_that_it_ignores(servers: LocalCluster) -> None:
    with sync.connect(servers.servers) as client:
        client.admin.alter_broker_config(None, {"log.flush": "os"})
        client.admin.set_offsets("creates-the-topic", {("t", 0): 0})
    default = ("log.flush", "ack", DEFAULT)
    assert described(servers, TOPIC, "t")["flush"] == ("os", ("log.flush", "os", OF_CLUSTER), default)
    assert described(servers, TOPIC, "__consumer_offsets")["flush"] == ("ack", default)


def test_a_topics_synonyms_are_in_the_order_of_their_precedence(servers: LocalCluster) -> None:
    configs, ratio = described(servers, TOPIC, "t"), "log.cleaner.min.cleanable.ratio"
    assert configs["retention.ms"] == ("1000", ("retention.ms", "1000", OF_TOPIC), *RETENTION)
    assert configs["cleanup.policy"] == (
        "",
        ("cleanup.policy", "", OF_TOPIC),
        ("log.cleanup.policy", "delete", DEFAULT),
    )
    assert configs["min.cleanable.dirty.ratio"] == ("1.0E-5", (ratio, "1.0E-5", OF_CLUSTER), (ratio, "0.5", DEFAULT))
    assert configs["max.message.bytes"] == ("1048588", ("message.max.bytes", "1048588", DEFAULT))
    assert configs["segment.ms"] == ("604800000",)
    assert configs["remote.storage.enable"] == ("false",)
    assert "internal.segment.bytes" not in configs


def test_a_broker_has_the_configs_that_tools_expect(servers: LocalCluster) -> None:
    configs = described(servers, BROKER, "1")
    assert configs["log.retention.ms"] == ("2000", *RETENTION)
    assert configs["num.partitions"] == ("2", ("num.partitions", "2", STATIC), ("num.partitions", "6", DEFAULT))
    assert configs["advertised.listeners"][0] == f"KAFKA://{servers.kafka_servers[0]}"
    assert configs["listeners"][0].startswith("KAFKA://127.0.0.1:")
    names = ("broker.id", "node.id", "delete.topic.enable", "log.retention.hours")
    assert [configs[name][0] for name in names] == ["1", "1", "true", "-1"]
    of_all = described(servers, BROKER, "")
    assert of_all["log.retention.ms"] == ("3000", *RETENTION[1:])
    assert "broker.id" not in of_all


async def test_a_groups_synonym_is_the_setting_for_all_groups(servers: LocalCluster) -> None:
    name = "consumer.session.timeout.ms"
    async with connect(servers.servers) as client:
        await alter_group_configs(client.cluster, "g", {name: " +50000"})
    expected = ("50000", (name, "50000", OF_GROUP), (f"group.{name}", "45000", DEFAULT))
    assert described(servers, GROUP, "g")[name] == expected
