"""librdkafka reads the same records after an undelete, and its admin client cannot get past a protection."""

import confluent_kafka as kafka
import pytest
from confluent_kafka.admin import AdminClient, ConfigResource

from ottla.client import sync, testing
from tests.helpers.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:alter_configs")]

KINDS = {
    "plain": {"remote.storage.enable": False},
    "transactional": {"remote.storage.enable": False},
    "compacted": {"cleanup.policy": "compact", "max.compaction.lag.ms": 1},
    "indexed": {"key.index": True},
    "tiered": {"local.retention.ms": 1},
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    settings = {"log_cleaner_backoff_ms": 100, "log_retention_check_interval_ms": 200}
    with testing.cluster(kafka=True, remote_storage_url=str(tmp_path_factory.mktemp("store")), **settings) as made:
        yield made


@pytest.fixture
def client(cluster):
    with sync.connect(cluster.servers) as made:
        yield made


@pytest.fixture
def servers(cluster):
    return {"bootstrap.servers": ",".join(cluster.kafka_servers)}


def write(servers, topic):
    is_transactional = topic in ("transactional", "tiered")
    producer = kafka.Producer(
        servers | {"compression.type": "lz4"} | ({"transactional.id": topic} if is_transactional else {})
    )
    if is_transactional:
        producer.init_transactions()
    for turn in range(9):
        if is_transactional:
            producer.begin_transaction()
        for number in range(20):
            producer.produce(topic, b"%d" % turn, b"%d" % (number * turn), headers={"n": b"%d" % number})
        producer.flush()
        if is_transactional:
            (producer.abort_transaction if turn % 2 else producer.commit_transaction)()


def read(servers, topic):
    options = {"group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    consumer, found = kafka.Consumer(servers | options | {"fetch.wait.max.ms": 10}), []
    consumer.assign([kafka.TopicPartition(topic, 0, kafka.OFFSET_BEGINNING)])
    while not (it := consumer.poll(60)).error():
        found.append((it.offset(), it.key(), it.value(), it.headers(), it.timestamp()))
    consumer.close()
    return found


@pytest.mark.parametrize("topic", KINDS)
def test_the_same_records_are_at_the_same_offsets(client, servers, topic):
    client.admin.create_topic(topic, 1, config=KINDS[topic] | {"segment.bytes": 1_000})
    write(servers, topic)
    count = {"compacted": len({a * b for a in range(9) for b in range(20)}), "plain": 180, "indexed": 180}.get(
        topic, 100
    )
    wait_until(lambda: len(read(servers, topic)) == count)
    if topic == "tiered":
        wait_until(lambda: (it := client.admin.describe_topic(topic).partitions[0].remote) and it.local_start_offset)
    before, admin = read(servers, topic), AdminClient(servers)
    admin.delete_topics([topic])[topic].result()
    client.admin.undelete_topic(topic)
    assert read(servers, topic) == before
    if topic == "indexed":
        assert [it.offset for it in client.history(topic, b"12")] == [it[0] for it in before if it[1] == b"12"]


def outcome(futures):
    error = next(iter(futures.values())).exception()
    return error and error.args[0].name()


def test_a_protected_topic_refuses_every_loss(client, servers):
    admin, config = AdminClient(servers), {"protected": "true", "retention.ms": "-1"}
    client.admin.create_topic("p", 1, config=config)
    write(servers, "p")
    changes = {"retention.ms": "1"}, config | {"retention.bytes": "1"}, config | {"cleanup.policy": "compact"}
    refused = [admin.alter_configs([ConfigResource("topic", "p", each)]) for each in changes]
    refused += admin.delete_topics(["p"]), admin.delete_records([kafka.TopicPartition("p", 0, 5)])
    assert set(map(outcome, refused)) == {"POLICY_VIOLATION"}
    assert outcome(admin.alter_configs([ConfigResource("topic", "p", {"retention.ms": "-1"})])) is None
    assert (client.admin.describe_topic("p").configs, len(read(servers, "p"))) == (config, 180)


def test_a_ledger_keeps_its_retention_and_deletions_can_be_disabled(client, servers):
    admin, before = AdminClient(servers), client.admin.create_topic("l", 1, config={"key.index": True}).configs
    assert outcome(admin.alter_configs([ConfigResource("topic", "l", {"flush.ms": "5"})])) is None
    assert client.admin.describe_topic("l").configs == {**before, "retention.ms": "-1", "flush.ms": "5"}
    client.admin.alter_broker_config(None, {"delete.topic.enable": False})
    refused = outcome(admin.delete_topics(["l"]))
    client.admin.alter_broker_config(None, {"delete.topic.enable": None})
    assert refused == "TOPIC_DELETION_DISABLED"
