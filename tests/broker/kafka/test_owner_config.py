"""Kafka's tools see the owner of a topic, and can neither drop nor forge it."""

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

from ottla.client import sync
from ottla.client.testing import cluster

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")]

OWNER = {"owner": "streams:shop:changelog"}


def result(futures):
    (future,) = futures.values()
    return future.result(30)


def test_the_owner_is_read_only():
    with cluster(kafka=True) as running, sync.connect(running.servers) as client:
        client.admin.create_topic("t", 1, config=OWNER)
        client.admin.create_topic("plain", 1)
        kafka = AdminClient({"bootstrap.servers": running.kafka_servers[0]})
        assert result(kafka.describe_configs([ConfigResource("topic", "t")]))["owner"].is_read_only
        for configs in ({"retention.ms": "5"}, {"retention.ms": "5", **OWNER}):
            result(kafka.alter_configs([ConfigResource("topic", "t", configs)]))
            assert client.admin.describe_topic("t", current=True).configs == {"retention.ms": "5", **OWNER}
        deletion = [ConfigEntry("owner", None, incremental_operation=AlterConfigOpType.DELETE)]
        for futures in (
            kafka.incremental_alter_configs([ConfigResource("topic", "t", incremental_configs=deletion)]),
            kafka.alter_configs([ConfigResource("topic", "plain", OWNER)]),
            kafka.create_topics([NewTopic("copy", 1, config=OWNER)]),
        ):
            with pytest.raises(KafkaException, match="owner is read-only"):
                result(futures)
