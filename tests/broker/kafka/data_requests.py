"""Builds Kafka's Produce and Fetch requests, and reads their responses."""

from datetime import timedelta
from typing import Any
from uuid import UUID

from ottla.broker.kafka.versions import ApiKey
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.records import batches_in
from ottla.log.model import ProducerEpoch, ProducerId

from .kio_bytes import inner, request_class

LONG, NOTHING = timedelta(minutes=5), timedelta(0)


def batch(*timestamps: int, producer: tuple[int, int, int] | None = None, value: bytes = b"x") -> bytes:
    builder = BatchBuilder()
    for timestamp in timestamps or (1,):
        builder.append(None, value, timestamp_ms=timestamp)
    if producer is None:
        return builder.build()
    return builder.build(ProducerId(producer[0]), ProducerEpoch(producer[1]), producer[2])


def produce(topic: str, records: bytes | None, version: int = 8, partition: int = 0, **fields: Any) -> Any:
    schema = request_class(ApiKey.PRODUCE, version)
    data = inner(schema, "topic_data", "partition_data")(index=partition, records=records)
    named = inner(schema, "topic_data")(name=topic, partition_data=(data,))
    given = {"transactional_id": None, "acks": -1, "timeout": LONG} | fields
    return schema(**given, topic_data=(named,))


def fetch(topic: str | UUID, offset: int = 0, version: int = 12, wait: timedelta = NOTHING, **fields: Any) -> Any:
    schema = request_class(ApiKey.FETCH, version)
    epoch = fields.pop("epoch", -1)
    asked = inner(schema, "topics", "partitions")(
        partition=0, current_leader_epoch=epoch, fetch_offset=offset, partition_max_bytes=1 << 20
    )
    name = {"topic": topic} if version < 13 else {"topic_id": topic}
    topics = (inner(schema, "topics")(**name, partitions=(asked,)),)
    given = {"min_bytes": 1, "max_bytes": 1 << 20} | fields
    return schema(**given, max_wait=wait, topics=topics, forgotten_topics_data=())


def result_of(response: Any) -> Any:
    """Return the result of the one partition."""
    topics = response.responses if hasattr(response, "responses") else response.topics
    [topic] = topics
    [partition] = topic.partition_responses if hasattr(topic, "partition_responses") else topic.partitions
    return partition


def error_of(response: Any) -> int:
    return int(result_of(response).error_code)


def found(response: Any) -> list[int]:
    """Return the offsets of the received batches."""
    return [each.base_offset for each in batches_in(bytes(result_of(response).records or b""))]


def create(*names: str, dry: bool = False, places: tuple[int, ...] = (1,)) -> Any:
    schema = request_class(ApiKey.CREATE_TOPICS, 7)
    assignments = (inner(schema, "topics", "assignments")(partition_index=0, broker_ids=places),)
    left_out = {"num_partitions": -1, "replication_factor": -1, "configs": ()}
    topics = tuple(inner(schema, "topics")(name=name, assignments=assignments, **left_out) for name in names)
    return schema(topics=topics, timeout=LONG, validate_only=dry)
