"""A refused request gets an error, either for all of it or for each thing that it names."""

import random
from datetime import timedelta
from typing import Any

import pytest

from ottla.broker.kafka.codec.errors import encode_error
from ottla.broker.kafka.versions import ApiKey
from ottla.protocol.error_codes import ErrorCode

from .examples import example
from .kio_bytes import every_version, inner, read_response, request_class

CODE = ErrorCode.INVALID_REQUEST


@pytest.mark.slow
@pytest.mark.parametrize(("key", "version"), every_version())
def test_every_response_can_refuse_a_request_that_names_something(key: ApiKey, version: int) -> None:
    if key is ApiKey.PRODUCE:
        return  # this request is answered without kio
    rng = random.Random(f"{key.name} {version}")
    answered = 0
    for _ in range(40):
        refusal = encode_error(key, version, CODE, example(request_class(key, version), rng))
        if refusal is not None:
            answered += 1
            assert "invalid_request" in repr(read_response(key, version, refusal))
    assert answered > 10


def refused(request: Any) -> Any:
    key, version = ApiKey(request.__api_key__), request.__version__
    refusal = encode_error(key, version, CODE, request)
    assert refusal is not None
    return read_response(key, version, refusal)


def test_each_partition_gets_the_error() -> None:
    schema = request_class(ApiKey.LIST_OFFSETS, 1)
    topic, partition = inner(schema, "topics"), inner(schema, "topics", "partitions")
    asked = {"a": (3, 4), "b": (5,)}
    topics = [
        topic(name=n, partitions=tuple(partition(partition_index=p, timestamp=7) for p in ps))
        for n, ps in asked.items()
    ]
    found = refused(schema(replica_id=-1, topics=tuple(topics))).topics
    assert {each.name: tuple(p.partition_index for p in each.partitions) for each in found} == asked
    assert {(p.error_code, p.offset) for each in found for p in each.partitions} == {(CODE, -1)}


def test_numbers_and_names_alone_are_repeated_too() -> None:
    schema = request_class(ApiKey.OFFSET_FETCH, 1)
    [topic] = refused(
        schema(group_id="g", topics=(inner(schema, "topics")(name="t", partition_indexes=(8, 9)),))
    ).topics
    assert (topic.name, [(p.partition_index, p.error_code) for p in topic.partitions]) == ("t", [(8, CODE), (9, CODE)])
    groups = refused(request_class(ApiKey.DELETE_GROUPS, 2)(groups_names=("g", "h"))).results
    assert [(each.group_id, each.error_code) for each in groups] == [("g", CODE), ("h", CODE)]


def test_fetch_has_another_name_for_a_partition() -> None:
    schema = request_class(ApiKey.FETCH, 4)
    partition = inner(schema, "topics", "partitions")(partition=6, fetch_offset=0, partition_max_bytes=1)
    topics = (inner(schema, "topics")(topic="t", partitions=(partition,)),)
    [topic] = refused(schema(max_wait=timedelta(0), min_bytes=0, topics=topics)).responses
    assert [(each.partition_index, each.error_code) for each in topic.partitions] == [(6, CODE)]
