"""Requests of which only a part is permitted, in a cluster in mode ``on``."""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import confluent_kafka as ck
import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client.testing import LocalCluster

from .examples import TOPIC
from .kio_bytes import frame_of, inner, on_the_wire, read_response, request_class, split_header
from .node import Raw
from .secured_node import as_admin, connected, servers

pytestmark = pytest.mark.slow

__all__ = ["servers"]  # the fixture


@pytest.fixture
def raw(servers: LocalCluster) -> Iterator[Raw]:
    with connected(servers, "a") as connection:
        yield connection


def test_who_writes_to_any_topic_gets_a_producer_id(servers: LocalCluster, raw: Raw) -> None:
    schema = request_class(ApiKey.INIT_PRODUCER_ID, 4)
    asked = schema(transactional_id=None, transaction_timeout=timedelta(seconds=1), producer_id=-1, producer_epoch=-1)
    assert raw.ask(asked).error_code == 0
    with connected(servers, "nobody") as other:
        assert other.ask(asked).error_code == 31


def test_a_transaction_gets_all_partitions_or_none(servers: LocalCluster, raw: Raw) -> None:
    with as_admin(servers) as client:
        client.admin.grant("a", "write", "transactional-id:t")
    schema = request_class(ApiKey.ADD_PARTITIONS_TO_TXN, 3)
    topics = tuple(inner(schema, "v3_and_below_topics")(name=name, partitions=(0,)) for name in ("other", TOPIC))

    def results(name: str) -> dict[str, int]:
        response = raw.ask(
            schema(
                v3_and_below_transactional_id=name,
                v3_and_below_producer_id=1,
                v3_and_below_producer_epoch=0,
                v3_and_below_topics=topics,
            )
        )
        return {
            topic.name: int(topic.results_by_partition[0].partition_error_code)
            for topic in response.results_by_topic_v3_and_below
        }

    assert results("t") == {"other": 29, TOPIC: 55}
    assert results("u") == {"other": 53, TOPIC: 53}


def test_only_visible_topics_are_described(raw: Raw) -> None:
    schema = request_class(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0)

    def described(*names: str) -> list[tuple[str, int, int]]:
        topics = tuple(inner(schema, "topics")(name=name) for name in names)
        response = raw.ask(schema(topics=topics, response_partition_limit=10, cursor=None))
        return [(each.name, int(each.error_code), len(each.partitions)) for each in response.topics]

    assert described() == [(TOPIC, 0, 1)]
    assert described("other", TOPIC) == [(TOPIC, 0, 1), ("other", 29, 0)]
    assert described("other") == [("other", 29, 0)]


def test_a_new_topic_has_no_settings_for_a_client_that_may_not_read_them(servers: LocalCluster) -> None:
    schema = request_class(ApiKey.CREATE_TOPICS, 7)

    def created(raw: Raw, *names: str) -> list[tuple[str, int, int, bool]]:
        one = inner(schema, "topics")
        topics = tuple(one(name=n, num_partitions=1, replication_factor=1, assignments=(), configs=()) for n in names)
        response = raw.ask(schema(topics=topics, timeout=timedelta(seconds=30), validate_only=False))
        return [(e.name, int(e.error_code), int(e.topic_config_error_code), bool(e.configs)) for e in response.topics]

    with as_admin(servers) as client:
        client.admin.add_user("maker", "secret")
        client.admin.grant("maker", "create", "topic:new-*")
    with connected(servers, "maker") as raw, connected(servers, "admin") as admin:
        assert created(raw, "new-1", "old") == [("new-1", 0, 29, False), ("old", 29, 0, False)]
        assert created(admin, "new-2") == [("new-2", 0, 0, True)]


def test_a_client_produces_and_reads_in_its_group_and_no_other(servers: LocalCluster) -> None:
    settings: dict[str, Any] = {
        "bootstrap.servers": servers.kafka_servers[0],
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanisms": "SCRAM-SHA-256",
        "sasl.username": "a",
        "sasl.password": "secret",
        "log_level": 0,
    }
    producer = ck.Producer({**settings, "enable.idempotence": True})
    failed: list[Any] = []
    for topic in (TOPIC, "other"):
        producer.produce(topic, b"mine", on_delivery=lambda error, _: failed.append(error and error.code()))
    assert producer.flush(30) == 0
    assert sorted(failed, key=bool) == [None, ck.KafkaError.TOPIC_AUTHORIZATION_FAILED]
    found = []
    for group in ("g", "h"):
        consumer = ck.Consumer({**settings, "group.id": group, "auto.offset.reset": "earliest"})
        consumer.subscribe([TOPIC])
        message = consumer.poll(30)
        assert message is not None
        found.append(None if message.error() is None else message.error().code())
        consumer.close()
    assert found == [None, ck.KafkaError.GROUP_AUTHORIZATION_FAILED]


def test_a_fetch_that_waits_gets_no_records_after_its_permission_has_gone(servers: LocalCluster) -> None:
    list_offsets, fetch = request_class(ApiKey.LIST_OFFSETS, 1), request_class(ApiKey.FETCH, 11)
    with as_admin(servers) as client:
        client.admin.create_topic("secrets", partitions=1)
        client.admin.add_user("reader", "secret")
        client.admin.grant("reader", "consume", "secrets")
        place = inner(list_offsets, "topics", "partitions")(partition_index=0, timestamp=-1)
        where = inner(fetch, "topics", "partitions")(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)
        topics = (inner(fetch, "topics")(topic="secrets", partitions=(where,)),)
        with connected(servers, "reader") as raw:
            first = list_offsets(
                replica_id=-1, topics=(inner(list_offsets, "topics")(name="secrets", partitions=(place,)),)
            )
            second = fetch(max_wait=timedelta(seconds=60), min_bytes=1, topics=topics, forgotten_topics_data=())
            raw.write(on_the_wire(frame_of(first)) + on_the_wire(frame_of(second)))
            raw.receive()  # from now on, the second request waits
            client.admin.revoke("reader")
            with client.producer() as producer:
                producer.send("secrets", b"x")
            response = raw.receive()
    assert response is not None
    [topic] = read_response(ApiKey.FETCH, 11, split_header(ApiKey.FETCH, 11, response)[1]).responses
    assert (topic.partitions[0].error_code, topic.partitions[0].records) == (29, b"")
