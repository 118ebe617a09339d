"""Each client reads a compacted log of several segments, with gaps at their ends and a segment without records."""

import time
from typing import NamedTuple

import pytest

from .records import not_offered_is_a_skip
from .target import Target
from .worker import Worker

pytestmark = [pytest.mark.slow, pytest.mark.processes]
SEGMENT_BYTES = 1 << 20
"""The smallest that Kafka allows."""
COMPACTED_S = 120.0


class Compacted(NamedTuple):
    topic: str
    records: list[tuple[int, bytes, bytes]]
    """Offset, key and value of the records that compaction keeps."""


def key_of(offset: int) -> bytes:
    """Return a unique key for every hundredth record, but for none in the two segments' worth from 2,000 on."""
    return b"once %d" % offset if offset % 100 == 0 and not 2_000 <= offset < 4_200 else b"hot %d" % (offset % 7)


@pytest.fixture(scope="session")
def compacted(target: Target) -> Compacted:
    """Compaction is enabled after the last record, so that one pass cleans all segments and does not merge them."""
    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

    topic = target.topic(partitions=1, replicas=1, segment_bytes=SEGMENT_BYTES)
    written = [(offset, key_of(offset), b"%1000d" % offset) for offset in range(6_000)]
    written.append((len(written), b"last", bytes(SEGMENT_BYTES - 200)))  # alone in the active segment
    settings = {"batch.num.messages": 10, "enable.idempotence": True, "message.max.bytes": 2 * SEGMENT_BYTES}
    producer = Producer({**target.librdkafka, **settings})
    for _, key, value in written:
        if key == b"last":
            assert producer.flush(60) == 0
        producer.produce(topic, value, key, partition=0)
    assert producer.flush(60) == 0
    policy = ConfigEntry("cleanup.policy", "compact", incremental_operation=AlterConfigOpType.SET)
    admin = AdminClient(target.librdkafka)
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[policy])
    admin.incremental_alter_configs([resource])[resource].result(60)
    kept = sorted({key: (offset, key, value) for offset, key, value in written}.values())
    deadline = time.monotonic() + COMPACTED_S
    while offsets_in(target, topic, last=kept[-1][0]) != [offset for offset, _, _ in kept]:
        assert time.monotonic() < deadline, "the topic is not compacted"
    return Compacted(topic, kept)


def offsets_in(target: Target, topic: str, last: int) -> list[int]:
    from confluent_kafka import Consumer, TopicPartition

    consumer = Consumer({**target.librdkafka, "group.id": "unused", "enable.auto.commit": False})
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        found: list[int] = []
        deadline = time.monotonic() + COMPACTED_S
        while found[-1:] != [last] and time.monotonic() < deadline:
            found += [message.offset() for message in consumer.consume(last + 1, 0.2) if not message.error()]
        return found
    finally:
        consumer.close()


@pytest.mark.every_client
@not_offered_is_a_skip
def test_a_compacted_log_of_several_segments_is_read(client: Worker, compacted: Compacted) -> None:
    for options in ({}, *({"interface": interface} for interface in client.interfaces)):
        found = client.consume(compacted.topic, len(compacted.records), **options)
        assert [record.offset for record in found] == [offset for offset, _, _ in compacted.records], options
        assert [(record.offset, record.key, record.value) for record in found] == compacted.records
