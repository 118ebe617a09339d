"""In a cluster in mode ``on``, the Kafka port permits each user only the granted operations."""

import random
from dataclasses import fields, is_dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest

from ottla.broker.kafka.request_table import REQUESTS
from ottla.broker.kafka.versions import OF_LOGINS, SUPPORTED_VERSIONS, ApiKey
from ottla.broker.security.authorizer import Filtered, NoPermission
from ottla.client.testing import LocalCluster
from ottla.protocol.primitives import topic_id_bytes
from tests.log.builders import batch

from .examples import TOPIC, example
from .kio_bytes import frame_of, inner, read_response, request_class, split_header
from .node import Raw
from .secured_node import as_admin, connected, servers

__all__ = ["servers"]  # fixtures

REFUSALS = {29, 30, 31, 53}
OTHERS = {0, 42, 55, 70, 71, 100}
"""Errors of parts that name nothing, that are skipped because of others, or that have an unknown id."""
PERMISSIONS = {key: row.permissions for key, row in REQUESTS.items()}
EVERYONE = {key for key, needs in PERMISSIONS.items() if needs == (NoPermission(),)}
FILTERED = {key for key, needs in PERMISSIONS.items() if any(isinstance(need, Filtered) for need in needs)}


def test_every_served_request_has_its_permissions() -> None:
    assert set(PERMISSIONS) == set(SUPPORTED_VERSIONS)


def codes(response: Any) -> set[int]:
    """Return all error codes in a response."""
    if isinstance(response, tuple):
        return {code for each in response for code in codes(each)}
    if not is_dataclass(response):
        return set()
    found = {int(getattr(response, each.name)) for each in fields(response) if each.name.endswith("error_code")}
    return found.union(*(codes(getattr(response, each.name)) for each in fields(response)))


@pytest.mark.slow
@pytest.mark.parametrize("key", [key for key in SUPPORTED_VERSIONS if key not in EVERYONE])
def test_without_any_permission_each_request_is_refused(servers: LocalCluster, key: ApiKey) -> None:
    rng, raw, found = random.Random(key), connected(servers, "nobody"), set[int]()
    for version in range(SUPPORTED_VERSIONS[key].oldest, SUPPORTED_VERSIONS[key].newest + 1):
        for _ in range(5):
            entity = example(request_class(key, version), rng)
            if key is ApiKey.PRODUCE and entity.acks == 0:
                continue
            raw.send(frame_of(entity))
            response = raw.receive()
            if response is None:  # the request names nothing, and its response has no other place for an error
                raw.close()
                raw = connected(servers, "nobody")
                continue
            reply = read_response(key, version, split_header(key, version, response)[1])
            found |= codes(reply)
            if key in FILTERED:
                assert not reply.groups if key is ApiKey.LIST_GROUPS else not reply.transaction_states
    raw.close()
    assert found <= OTHERS | REFUSALS
    assert found & REFUSALS or key in FILTERED


def test_clients_must_log_in(servers: LocalCluster) -> None:
    with Raw(servers.kafka_servers[0]) as raw:
        assert raw.ask(request_class(ApiKey.API_VERSIONS, 2)()).error_code == 0
        assert not raw.is_served()


@pytest.mark.parametrize("version", [1, 9, 12])
def test_a_forbidden_topic_is_indistinguishable_from_a_missing_one(servers: LocalCluster, version: int) -> None:
    schema = request_class(ApiKey.METADATA, version)
    one = inner(schema, "topics")
    by_id = {"topic_id": None} if version >= 10 else {}
    wanted = {
        "allow_auto_topic_creation": True,
        "include_cluster_authorized_operations": False,
        "include_topic_authorized_operations": False,
    }
    more = {name: value for name, value in wanted.items() if name in schema.__dataclass_fields__}
    with connected(servers, "a") as raw:
        found = []
        for topic in ("other", "never"):
            raw.send(frame_of(schema(topics=(one(name=topic, **by_id),), **more)))
            found.append(raw.receive())
        assert found[0] is not None
        assert found[1] is not None
        assert found[0].replace(b"other", b"never") == found[1]
        response = read_response(ApiKey.METADATA, version, split_header(ApiKey.METADATA, version, found[0])[1])
        assert [(each.error_code, each.partitions) for each in response.topics] == [(29, ())]
        everything = raw.ask(schema(topics=None, **more)).topics
        assert [each.name for each in everything] == [TOPIC]
    with as_admin(servers) as client:
        assert "never" not in [topic.name for topic in client.admin.list_topics()]


def test_a_topic_is_refused_by_its_id_too(servers: LocalCluster) -> None:
    schema = request_class(ApiKey.METADATA, 12)
    with as_admin(servers) as client:
        [topic_id] = [topic.topic_id for topic in client.admin.list_topics() if topic.name == "other"]
    asked = inner(schema, "topics")(name=None, topic_id=UUID(bytes=topic_id_bytes(topic_id)))
    with connected(servers, "a") as raw:
        wanted = {"allow_auto_topic_creation": False, "include_topic_authorized_operations": False}
        [found] = raw.ask(schema(topics=(asked,), **wanted)).topics
    assert (found.error_code, found.name, found.partitions) == (29, None, ())


def test_the_allowed_part_of_a_produce_is_written_and_of_a_fetch_is_read(servers: LocalCluster) -> None:
    schema = request_class(ApiKey.PRODUCE, 8)
    topic, partition = inner(schema, "topic_data"), inner(schema, "topic_data", "partition_data")
    data = tuple(topic(name=n, partition_data=(partition(index=0, records=batch(1)),)) for n in ("other", TOPIC))
    with connected(servers, "a") as raw:
        written = raw.ask(schema(transactional_id=None, acks=-1, timeout=timedelta(seconds=9), topic_data=data))
        assert {e.name: e.partition_responses[0].error_code for e in written.responses} == {"other": 29, TOPIC: 0}
        schema = request_class(ApiKey.FETCH, 11)
        partition = inner(schema, "topics", "partitions")(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)
        topics = tuple(
            inner(schema, "topics")(topic=name, partitions=(partition,)) for name in ("other", "never", TOPIC)
        )
        read = raw.ask(schema(max_wait=timedelta(seconds=9), min_bytes=1, topics=topics, forgotten_topics_data=()))
        found = {
            each.topic: (each.partitions[0].error_code, bool(each.partitions[0].records)) for each in read.responses
        }
        assert found == {"other": (29, False), "never": (29, False), TOPIC: (0, True)}


def test_offsets_of_allowed_topics_are_committed_and_shown(servers: LocalCluster) -> None:
    schema = request_class(ApiKey.OFFSET_COMMIT, 7)
    partition = inner(schema, "topics", "partitions")(partition_index=0, committed_offset=1, committed_metadata=None)
    topics = tuple(inner(schema, "topics")(name=name, partitions=(partition,)) for name in ("other", TOPIC))
    with connected(servers, "a") as raw, connected(servers, "admin") as admin:
        admin.ask(request_class(ApiKey.FIND_COORDINATOR, 3)(key="g", key_type=0))
        commit = schema(
            group_id="g",
            generation_id_or_member_epoch=-1,
            member_id="",
            group_instance_id=None,
            topics=topics,
        )
        while (done := outcome(admin.ask(commit).topics)) != {"other": 0, TOPIC: 0}:
            assert set(done.values()) <= {14, 15, 16}, "the coordinator begins"
        assert outcome(raw.ask(commit).topics) == {"other": 29, TOPIC: 0}
        fetch = request_class(ApiKey.OFFSET_FETCH, 7)
        named = tuple(inner(fetch, "topics")(name=name, partition_indexes=(0,)) for name in ("other", TOPIC))
        assert outcome(raw.ask(fetch(group_id="g", topics=named, require_stable=False)).topics) == {
            "other": 29,
            TOPIC: 0,
        }
        assert outcome(raw.ask(fetch(group_id="g", topics=None, require_stable=False)).topics) == {TOPIC: 0}
        many = request_class(ApiKey.OFFSET_FETCH, 8)
        groups = tuple(inner(many, "groups")(group_id=group, topics=None) for group in ("g", "h"))
        found = raw.ask(many(groups=groups, require_stable=False)).groups
        assert [(each.group_id, each.error_code, outcome(each.topics)) for each in found] == [
            ("g", 0, {TOPIC: 0}),
            ("h", 30, {}),
        ]


def outcome(topics: Any) -> dict[str, int]:
    return {topic.name: int(topic.partitions[0].error_code) for topic in topics}


def test_a_client_learns_what_it_may_do(servers: LocalCluster) -> None:
    schema = request_class(ApiKey.METADATA, 9)
    asked = schema(
        topics=None,
        allow_auto_topic_creation=False,
        include_cluster_authorized_operations=True,
        include_topic_authorized_operations=True,
    )
    with connected(servers, "a") as raw, connected(servers, "admin") as admin:
        limited, everything = raw.ask(asked), admin.ask(asked)
    assert (limited.topics[0].topic_authorized_operations, limited.cluster_authorized_operations) == (0b1_0001_1000, 0)
    assert everything.topics[0].topic_authorized_operations == 0b1101_1111_1000
    assert everything.cluster_authorized_operations == 0b1_1111_1010_0000


def test_a_change_of_the_permissions_counts_at_once(servers: LocalCluster) -> None:
    schema = request_class(ApiKey.LIST_OFFSETS, 1)
    partition = inner(schema, "topics", "partitions")(partition_index=0, timestamp=-1)
    asked = schema(replica_id=-1, topics=(inner(schema, "topics")(name="other", partitions=(partition,)),))
    with connected(servers, "nobody") as raw, as_admin(servers) as client:
        assert outcome(raw.ask(asked).topics) == {"other": 29}
        client.admin.grant("nobody", "describe", "topic:other")
        assert outcome(raw.ask(asked).topics) == {"other": 0}
        client.admin.revoke("nobody", "describe", "topic:other")
        assert outcome(raw.ask(asked).topics) == {"other": 29}


def test_the_logins_need_no_permission() -> None:
    assert OF_LOGINS < EVERYONE
