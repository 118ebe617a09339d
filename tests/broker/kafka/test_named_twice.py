"""A request that names one thing twice is refused as in Kafka, and changes nothing."""

from typing import Any

import pytest

from ottla.broker.kafka.codec.messages import uuid_of
from ottla.broker.kafka.versions import ApiKey
from ottla.protocol.admin import ConfigsAltered, TopicChanged

from .fake_view import TOPIC_ID, FakeView, handled, milliseconds
from .kio_bytes import inner, request_class

INVALID_REQUEST = 42


async def test_topics_to_grow() -> None:
    schema = request_class(ApiKey.CREATE_PARTITIONS, 3)
    topics = tuple(
        inner(schema, "topics")(name=n, count=c, assignments=None) for n, c in (("t", 5), ("u", 2), ("t", 6))
    )
    view = FakeView(TopicChanged("u", TOPIC_ID, 1))
    results = (await handled(view, schema(topics=topics, timeout=milliseconds(9), validate_only=False)))["results"]
    assert {result["name"]: result["error_code"] for result in results} == {"t": INVALID_REQUEST, "u": 0}
    assert len(results) == 2
    assert [asked.name for asked in view.asked] == ["u"]


@pytest.mark.parametrize("again", [("t", None), (None, uuid_of(TOPIC_ID))])
async def test_topics_to_delete(again: tuple[Any, Any]) -> None:
    schema = request_class(ApiKey.DELETE_TOPICS, 6)
    places = [("t", None), ("u", None), again]
    topics = tuple(inner(schema, "topics")(name=name, topic_id=uuid) for name, uuid in places)
    view = FakeView(TopicChanged("u", TOPIC_ID, 1))
    results = (await handled(view, schema(topics=topics, timeout=milliseconds(9))))["responses"]
    assert {(each["name"], each["topic_id"]): each["error_code"] for each in results} == {
        ("t", None): INVALID_REQUEST,
        again: INVALID_REQUEST,
        ("u", uuid_of(TOPIC_ID)): 0,
    }
    assert [asked.name for asked in view.asked] == ["u"]


@pytest.mark.parametrize(("key", "version"), [(ApiKey.ALTER_CONFIGS, 2), (ApiKey.INCREMENTAL_ALTER_CONFIGS, 1)])
@pytest.mark.parametrize(
    ("resources", "codes"),
    [
        ([("t", ["retention.ms", "retention.ms"]), ("u", ["retention.ms"])], [INVALID_REQUEST, 0]),
        ([("t", ["retention.ms"]), ("u", ["retention.ms"]), ("t", ["flush"])], [INVALID_REQUEST, 0, INVALID_REQUEST]),
    ],
)
async def test_configs_to_alter(
    key: ApiKey, version: int, resources: list[tuple[str, list[str]]], codes: list[int]
) -> None:
    schema = request_class(key, version)
    operation = {"config_operation": 0} if key is ApiKey.INCREMENTAL_ALTER_CONFIGS else {}

    def configs(names: list[str]) -> tuple[Any, ...]:
        return tuple(inner(schema, "resources", "configs")(name=name, value="5", **operation) for name in names)

    asked = tuple(
        inner(schema, "resources")(resource_type=2, resource_name=name, configs=configs(names))
        for name, names in resources
    )
    view = FakeView(ConfigsAltered(1))
    results = (await handled(view, schema(resources=asked, validate_only=False)))["responses"]
    assert [result["error_code"] for result in results] == codes
    assert [request.topic for request in view.asked] == ["u"]
