"""Administrative requests of Kafka clients become the right requests to the broker, and get the right answers."""

import asyncio
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.errors import ApiError
from ottla.broker.kafka.apis.create_topics import _refuse_name
from ottla.broker.kafka.apis.describe_cluster import PAGE_PARTITIONS_MAX
from ottla.broker.kafka.codec.frames import read_header
from ottla.broker.kafka.request_context import (
    CALLS_IN_A_TURN,
    AdvertisedAddress,
    BrokerView,
    CloseConnection,
    KafkaClient,
)
from ottla.broker.kafka.router import handle_uncached
from ottla.broker.kafka.versions import ApiKey
from ottla.log.model import BrokerId, LeaderEpoch, PartitionEpoch
from ottla.protocol.admin import (
    ConfigEntry,
    ConfigsAltered,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    PartitionFailure,
    PartitionsChangedResponse,
    TopicChanged,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import BrokerEndpoint, MetadataResponse, PartitionMetadata, TopicMetadata
from tests.helpers.calls import counted_lines

from .fake_view import TOPIC_ID, FakeView, handled, milliseconds
from .kio_bytes import frame_of, inner, read_response, request_class

ALTERED, CHANGED = ConfigsAltered(1), PartitionsChangedResponse(1, 1)


@pytest.mark.parametrize(("number", "operation"), [(0, "set"), (1, "delete"), (2, "append"), (3, "subtract")])
@pytest.mark.parametrize("dry", [True, False])
async def test_configs_are_changed_according_to_the_operation_code(number: int, operation: str, dry: bool) -> None:
    schema = request_class(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1)
    config = inner(schema, "resources", "configs")(name="cleanup.policy", config_operation=number, value="delete")
    resource = inner(schema, "resources")(resource_type=2, resource_name="t", configs=(config,))
    view = FakeView(ALTERED)
    [result] = (await handled(view, schema(resources=(resource,), validate_only=dry)))["responses"]
    [asked] = view.asked
    assert (result["error_code"], asked.changes[0].op) == (0, operation)
    assert (asked.replace, asked.validate_only) == (False, dry)


@pytest.mark.parametrize(
    ("kind", "name", "unset"),
    [(2, "t", "nope"), (4, "1", "replica.alter.log.dirs.io.max.bytes.per.second"), (4, "1", "min.insync.replicas")],
)
async def test_deleting_a_config_that_cannot_be_set_changes_nothing(kind: int, name: str, unset: str) -> None:
    """MirrorMaker and kafka-reassign-partitions delete configs that only some releases know."""
    schema = request_class(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1)
    known = "retention.ms" if kind == 2 else "log.retention.ms"
    configs = tuple(
        inner(schema, "resources", "configs")(name=config, config_operation=1, value=None) for config in (unset, known)
    )
    resource = inner(schema, "resources")(resource_type=kind, resource_name=name, configs=configs)
    view = FakeView(ALTERED)
    [result] = (await handled(view, schema(resources=(resource,), validate_only=False)))["responses"]
    assert result["error_code"] == 0
    assert [change.key for change in view.asked[0].changes] == [known]


async def test_a_setting_with_one_allowed_value_is_deleted() -> None:
    schema = request_class(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1)
    config = inner(schema, "resources", "configs")(name="preallocate", config_operation=1, value=None)
    resource = inner(schema, "resources")(resource_type=2, resource_name="t", configs=(config,))
    view = FakeView(ALTERED)
    await handled(view, schema(resources=(resource,), validate_only=False))
    assert len(view.asked[0].changes) == 1


@pytest.mark.parametrize("dry", [True, False])
async def test_the_older_request_unsets_what_it_does_not_name(dry: bool) -> None:
    schema = request_class(ApiKey.ALTER_CONFIGS, 2)
    resource = inner(schema, "resources")(resource_type=2, resource_name="t", configs=())
    view = FakeView(ALTERED)
    await handled(view, schema(resources=(resource,), validate_only=dry))
    assert (view.asked[0].replace, view.asked[0].validate_only) == (True, dry)


@pytest.mark.parametrize(("kind", "unclean"), [(0, False), (1, True)])
async def test_an_election_is_unclean_where_that_is_asked_for(kind: int, unclean: bool) -> None:
    schema = request_class(ApiKey.ELECT_LEADERS, 2)
    topics = (inner(schema, "topic_partitions")(topic="t", partitions=(0,)),)
    view = FakeView(CHANGED)
    await handled(view, schema(election_type=kind, topic_partitions=topics))
    assert view.asked[0].unclean is unclean


@pytest.mark.parametrize(("replicas", "meant"), [(None, None), ((2, 1), (2, 1))])
async def test_a_move_without_replicas_calls_one_off(
    replicas: tuple[int, ...] | None, meant: tuple[int, ...] | None
) -> None:
    schema = request_class(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0)
    partition = inner(schema, "topics", "partitions")(partition_index=0, replicas=replicas)
    topics = (inner(schema, "topics")(name="t", partitions=(partition,)),)
    view = FakeView(CHANGED)
    await handled(view, schema(topics=topics))
    [move] = view.asked[0].moves
    assert move.replicas == meant


async def test_a_move_keeps_the_replication_factor_on_request() -> None:
    schema = request_class(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1)
    move = inner(schema, "topics", "partitions")
    partitions = (move(partition_index=0, replicas=(3, 4)), move(partition_index=1, replicas=(3,)))
    view = FakeView(CHANGED)
    view.image.topics["t"] = SimpleNamespace(partitions=[SimpleNamespace(target=(1, 2))] * 2)
    topics = (inner(schema, "topics")(name="t", partitions=partitions),)
    response = await handled(view, schema(topics=topics, allow_replication_factor_change=False))
    errors = [partition["error_code"] for partition in response["responses"][0]["partitions"]]
    assert errors == [ErrorCode.NONE, ErrorCode.INVALID_REPLICATION_FACTOR]
    assert [move.partition for move in view.asked[0].moves] == [0]


async def test_fenced_brokers_are_listed_on_request() -> None:
    brokers = tuple(
        BrokerEndpoint(BrokerId(number), "h", 1, fenced=number == 2, kafka_host="h", kafka_port=9092)
        for number in (1, 2)
    )
    view = FakeView(MetadataResponse("c", 1, BrokerId(1), BrokerId(1), 1, brokers, ()))
    view.registered_address = lambda caller, broker_id: AdvertisedAddress("h", 9092)  # type: ignore[method-assign]
    schema = request_class(ApiKey.DESCRIBE_CLUSTER, 2)

    async def reported(include: bool) -> Any:
        asked = schema(include_cluster_authorized_operations=False, include_fenced_brokers=include)
        return [(broker["broker_id"], broker["is_fenced"]) for broker in (await handled(view, asked))["brokers"]]

    assert await reported(False) == [(1, False)]
    assert await reported(True) == [(1, False), (2, True)]


async def test_a_cluster_has_no_controllers_apart_from_its_brokers() -> None:
    view = FakeView(MetadataResponse("c", 1, BrokerId(1), BrokerId(1), 1, (), ()))
    schema = request_class(ApiKey.DESCRIBE_CLUSTER, 1)
    for kind, code, brokers in ((1, 0, 1), (2, 114, 0), (3, 115, 0)):
        response = await handled(view, schema(include_cluster_authorized_operations=False, endpoint_type=kind))
        assert (response["error_code"], len(response["brokers"])) == (code, brokers)


async def test_a_page_of_topics_is_bounded_whatever_is_asked_for() -> None:
    partitions = tuple(
        PartitionMetadata(number, BrokerId(1), LeaderEpoch(0), PartitionEpoch(0), (), ())
        for number in range(PAGE_PARTITIONS_MAX + 5)
    )
    topic = TopicMetadata(ErrorCode.NONE, "t", TOPIC_ID, partitions)
    view = FakeView(MetadataResponse("c", 1, BrokerId(1), BrokerId(1), 1, (), (topic,)))
    asked = request_class(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0)(topics=(), response_partition_limit=10**6, cursor=None)
    response = await handled(view, asked)
    assert len(response["topics"][0]["partitions"]) == PAGE_PARTITIONS_MAX
    assert response["next_cursor"] == {"topic_name": "t", "partition_index": PAGE_PARTITIONS_MAX}


@pytest.mark.parametrize(
    ("version", "fields", "kinds"),
    [
        (0, {}, []),
        (1, {"resource_types": ()}, [2, 4]),
        (1, {"resource_types": (4,)}, [4]),
        (1, {"resource_types": (16,)}, []),
    ],
)
async def test_resources_with_configs_are_listed_by_kind(
    version: int, fields: dict[str, Any], kinds: list[int]
) -> None:
    response = await handled(FakeView(), request_class(ApiKey.LIST_CONFIG_RESOURCES, version)(**fields))
    assert [resource["resource_type"] for resource in response["config_resources"]] == kinds


@pytest.mark.parametrize("wanted", [True, False])
async def test_configs_are_explained_to_who_asks_for_that(wanted: bool) -> None:
    schema = request_class(ApiKey.DESCRIBE_CONFIGS, 4)
    resource = inner(schema, "resources")(resource_type=2, resource_name="t", configuration_keys=None)
    entry = ConfigEntry("retention.ms", "1", "topic", "long", "How long.")
    asked = schema(resources=(resource,), include_synonyms=wanted, include_documentation=wanted)
    [result] = (await handled(FakeView(DescribeConfigsResponse((entry,))), asked))["results"]
    [config] = result["configs"]
    assert (config["documentation"], config["config_source"], config["config_type"], len(config["synonyms"])) == (
        "How long." if wanted else None,
        1,
        5,
        int(wanted),  # as in Kafka, log.retention.ms is a synonym only if it is set
    )


@pytest.mark.parametrize(("topics", "expected"), [(None, ["t"]), ((), []), (("t",), ["t"]), (("u",), [])])
async def test_moves_are_listed_of_all_topics_none_or_some(topics: tuple[str, ...] | None, expected: list[str]) -> None:
    schema = request_class(ApiKey.LIST_PARTITION_REASSIGNMENTS, 0)
    view = FakeView()
    moving = SimpleNamespace(reassigning=True, replicas=(1, 2), adding=(2,), removing=())
    view.image.topics["t"].partitions = (moving,)
    named = None if topics is None else tuple(inner(schema, "topics")(name=n, partition_indexes=(0,)) for n in topics)
    response = await handled(view, schema(topics=named))
    assert [topic["name"] for topic in response["topics"]] == expected


@pytest.mark.parametrize(("named", "expected"), [(True, [(0, 84)]), (False, [])])
async def test_unneeded_elections_are_reported_if_the_request_named_them(named: bool, expected: list[Any]) -> None:
    schema = request_class(ApiKey.ELECT_LEADERS, 2)
    view = FakeView(
        PartitionsChangedResponse(1, 0, (PartitionFailure("t", 0, ErrorCode.ELECTION_NOT_NEEDED, "it leads"),))
    )
    view.image.topics["t"].partitions = (SimpleNamespace(),)
    topics = (inner(schema, "topic_partitions")(topic="t", partitions=(0,)),) if named else None
    results = (await handled(view, schema(election_type=0, topic_partitions=topics)))["replica_election_results"]
    assert [(p["partition_id"], p["error_code"]) for topic in results for p in topic["partition_result"]] == expected


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"num_partitions": 1}, 42),
        ({"replication_factor": 1}, 42),
        ({"places": (0, 2)}, 39),
        ({"places": (0, 0)}, 39),
        ({"places": (1,)}, 39),
        ({"places": (1, 0)}, 0),
    ],
)
async def test_partitions_are_assigned_or_counted_and_numbered_without_gaps(fields: dict[str, Any], code: int) -> None:
    schema = request_class(ApiKey.CREATE_TOPICS, 7)
    place = inner(schema, "topics", "assignments")
    given = {"num_partitions": -1, "replication_factor": -1, "places": (0,)} | fields
    assignments = tuple(place(partition_index=number, broker_ids=(number + 1,)) for number in given.pop("places"))
    topic = inner(schema, "topics")(name="n", assignments=assignments, configs=(), **given)
    view = FakeView(TopicChanged("n", TOPIC_ID, 1, 2, 1))
    [result] = (await handled(view, schema(topics=(topic,), timeout=milliseconds(9), validate_only=True)))["topics"]
    assert result["error_code"] == code
    assert result["configs"] == [], "null fails some clients"
    if not code:
        assert view.asked[0].assignments == ((1,), (2,))


@pytest.mark.parametrize(
    ("name", "there", "code"),
    [("a.b", "a_b", 17), ("a_b", "a.b", 17), ("a.b", "a.b", 36), ("a.b", "a.c", 0), ("__cluster_metadata", "t", 42)],
)
async def test_a_topic_is_not_created_beside_one_of_the_same_name_in_metrics(name: str, there: str, code: int) -> None:
    schema = request_class(ApiKey.CREATE_TOPICS, 7)
    topic = inner(schema, "topics")(name=name, num_partitions=1, replication_factor=1, assignments=(), configs=())
    view = FakeView(ErrorCode.TOPIC_ALREADY_EXISTS if name == there else TopicChanged(name, TOPIC_ID, 1, 1, 1))
    view.image.topics[there] = view.image.topics["t"]
    [result] = (await handled(view, schema(topics=(topic,), timeout=milliseconds(9), validate_only=True)))["topics"]
    assert result["error_code"] == code
    assert len(view.asked) == (code in (0, 36))


async def test_a_refusal_ends_the_connection_only_if_the_response_has_no_error_field() -> None:
    async def aside(call: Any) -> Any:
        return call()

    async def answered(version: int) -> Any:
        entity = request_class(ApiKey.DESCRIBE_LOG_DIRS, version)(topics=None)
        view: Any = FakeView(ErrorCode.NOT_COORDINATOR)
        parts = await handle_uncached(
            view, KafkaClient("", ""), read_header(memoryview(frame_of(entity))), entity, aside
        )
        return read_response(ApiKey.DESCRIBE_LOG_DIRS, version, bytes(parts[1]))

    with pytest.raises(CloseConnection, match="DESCRIBE_LOG_DIRS: no"):
        await answered(2)
    assert (await answered(4)).error_code == 16


@pytest.mark.parametrize("others", [0, 100])
def test_a_name_that_collides_in_metrics_is_found_without_reading_all_topics(others: int) -> None:
    topics = dict.fromkeys(["a.b_c", *map(str, range(others))])
    with pytest.raises(ApiError, match=r"collides with the topic a\.b_c"):
        _refuse_name("a_b.c", topics)
    with counted_lines() as lines:
        _refuse_name("a_b.d", topics)
    assert lines.total() < 40


async def test_topics_of_one_request_are_created_together_but_cannot_collide() -> None:
    schema, running = request_class(ApiKey.CREATE_TOPICS, 7), []
    topic = partial(inner(schema, "topics"), num_partitions=1, replication_factor=1, assignments=(), configs=())

    async def call(request: Any, _: Any) -> Any:
        if isinstance(request, DescribeConfigsRequest):
            return DescribeConfigsResponse(())
        running.append(request.name)
        await asyncio.sleep(0)
        assert running == ["a.b", "c"]
        return TopicChanged(request.name, TOPIC_ID, 1, 1, 1)

    view = FakeView()
    view.call = call
    topics = tuple(topic(name=name) for name in ("a.b", "a_b", "c"))
    response = await handled(view, schema(topics=topics, timeout=milliseconds(9)))
    assert [each["error_code"] for each in response["topics"]] == [0, ErrorCode.INVALID_TOPIC_EXCEPTION, 0]


async def test_calls_that_never_wait_let_other_tasks_run() -> None:
    async def begin(request: Any, body: Any) -> Any:
        return request, []

    view, turns = BrokerView(SimpleNamespace(begin=begin), 1, None, None), []
    asyncio.get_running_loop().call_soon(turns.append, "another")
    for _ in range(CALLS_IN_A_TURN):
        await view.call("response", str)
    assert turns


async def test_configs_of_one_request_are_altered_together() -> None:
    schema, running = request_class(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1), []
    topic = partial(inner(schema, "resources"), resource_type=2, configs=())

    async def call(request: Any, _: Any) -> None:
        running.append(request.topic)
        await asyncio.sleep(0)
        assert running == ["a", "b"]

    view = FakeView()
    view.call = call
    response = await handled(view, schema(resources=tuple(topic(resource_name=n) for n in "ab"), validate_only=False))
    assert [each["error_code"] for each in response["responses"]] == [0, 0]
