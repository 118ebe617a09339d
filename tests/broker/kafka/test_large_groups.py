"""Groups with many partitions, long assignments and long names, and requests with many groups."""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.log.model import Offset
from ottla.protocol.committed_offsets import (
    CommittedPartition,
    FetchedOffset,
    OffsetCommitResponse,
    OffsetFetchResponse,
)
from ottla.protocol.error_codes import ErrorCode

from .fake_view import FakeView, handled
from .kio_bytes import inner, request_class
from .node import Raw

MANY = 100_000
MINUTE = timedelta(minutes=1)
LONGEST = 2**15 - 1


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True, offsets_topic_num_partitions=1, group_initial_rebalance_delay_ms=0) as running:
        with sync.connect(running.servers) as client:
            client.admin.create_topic("t", partitions=2)
        yield running


@pytest.fixture
def raw(servers: LocalCluster) -> Iterator[Raw]:
    with Raw(servers.kafka_servers[0]) as connection:
        schema = request_class(ApiKey.FIND_COORDINATOR, 4)
        while connection.ask(schema(key_type=0, coordinator_keys=("g",))).coordinators[0].error_code:
            pass  # the coordinator's topic is being created
        while connection.ask(fetch("g", [0])).groups[0].error_code:
            pass  # the coordinator loads its groups
        yield connection


def fetch(group_id: str, partitions: Any) -> Any:
    schema = request_class(ApiKey.OFFSET_FETCH, 8)
    topic = inner(schema, "groups", "topics")(name="t", partition_indexes=tuple(partitions))
    return schema(groups=(inner(schema, "groups")(group_id=group_id, topics=(topic,)),), require_stable=False)


def commit(group_id: str, offsets: dict[int, int], topic: str = "t") -> Any:
    schema = request_class(ApiKey.OFFSET_COMMIT, 8)
    partition = inner(schema, "topics", "partitions")
    partitions = tuple(
        partition(partition_index=number, committed_offset=offset, committed_leader_epoch=-1, committed_metadata="")
        for number, offset in offsets.items()
    )
    topics = (inner(schema, "topics")(name=topic, partitions=partitions),)
    return schema(group_id=group_id, generation_id_or_member_epoch=-1, member_id="", topics=topics)


def codes(response: Any) -> dict[int, int]:
    return {each.partition_index: int(each.error_code) for each in response.topics[0].partitions}


@pytest.mark.slow
def test_offsets_of_very_many_partitions(raw: Raw) -> None:
    """Programs that watch the lag of groups ask for every partition of the cluster."""
    some = range(35_000)
    assert codes(raw.ask(commit("many", dict.fromkeys(some, 5)))) == {n: 0 if n < 2 else 3 for n in some}
    [group] = raw.ask(fetch("many", range(MANY))).groups
    [topic] = group.topics
    assert group.error_code == 0
    assert [each.committed_offset for each in topic.partitions] == [5, 5, *[-1] * (MANY - 2)]


async def test_very_many_partitions_cost_one_question() -> None:
    """The thread that encodes an answer also builds it, so that nothing in the handler grows with the request."""
    committed = (FetchedOffset("t", 7, Offset(5)), FetchedOffset("t", MANY, Offset(9)))
    view = FakeView(OffsetFetchResponse(ErrorCode.NONE, committed))
    [group] = (await handled(view, fetch("g", range(MANY))))["groups"]
    assert [asked.partitions for asked in view.asked] == [None]
    [topic] = group["topics"]
    found = {each["partition_index"]: each["committed_offset"] for each in topic["partitions"]}
    assert found == {number: 5 if number == 7 else -1 for number in range(MANY)}


async def test_an_error_counts_for_the_partitions_that_it_is_about() -> None:
    def handle(request: Any) -> OffsetCommitResponse:
        if request.partitions[0].partition > 0:
            return OffsetCommitResponse(ErrorCode.NOT_COORDINATOR)
        done = tuple(CommittedPartition(each.topic, each.partition, ErrorCode.NONE) for each in request.partitions)
        return OffsetCommitResponse(ErrorCode.NONE, done)

    answered = await handled(FakeView(handle), commit("g", dict.fromkeys(range(15_000), 5)))
    found = [each["error_code"] for each in answered["topics"][0]["partitions"]]
    assert found == [0] * 10_000 + [16] * 5_000


def test_a_bad_partition_is_refused_alone(raw: Raw) -> None:
    assert codes(raw.ask(commit("bad", {0: -1001, 1: 7, -1: 3}))) == {0: 0, 1: 0, -1: 3}
    [topic] = raw.ask(fetch("bad", [0, 1])).groups[0].topics
    assert [each.committed_offset for each in topic.partitions] == [-1001, 7]


def test_the_assignments_of_a_large_group(raw: Raw) -> None:
    """Kafka Streams puts the partitions of all hosts into each member's assignment."""
    joining, syncing = request_class(ApiKey.JOIN_GROUP, 3), request_class(ApiKey.SYNC_GROUP, 3)
    large = bytes(3 << 20)
    joined = raw.ask(
        joining(
            group_id="large",
            session_timeout=MINUTE,
            rebalance_timeout=MINUTE,
            member_id="",
            protocol_type="consumer",
            protocols=(inner(joining, "protocols")(name="stream", metadata=large),),
        )
    )
    assert (joined.error_code, len(joined.members)) == (0, 1)
    assignment = inner(syncing, "assignments")(member_id=joined.member_id, assignment=large)
    synced = raw.ask(
        syncing(
            group_id="large",
            generation_id=joined.generation_id,
            member_id=joined.member_id,
            assignments=(assignment,),
        )
    )
    assert (synced.error_code, synced.assignment) == (0, large)


@pytest.mark.parametrize(
    ("name", "code"), [("g" * LONGEST, 0), ("é" * (LONGEST // 2), 0), ("é" * (LONGEST // 2 + 1), 24)]
)
def test_a_group_id_may_be_as_long_as_in_kafka(raw: Raw, name: str, code: int) -> None:
    assert codes(raw.ask(commit(name, {0: 3}))) == {0: code}
    [group] = raw.ask(fetch(name, [0])).groups
    assert group.error_code == code
    assert group.topics[0].partitions[0].committed_offset == (-1 if code else 3)


def test_many_groups_are_found_described_and_deleted_at_once(raw: Raw) -> None:
    names = tuple(f"group-{number}" for number in range(250))
    schema = request_class(ApiKey.FIND_COORDINATOR, 4)
    found = raw.ask(schema(key_type=0, coordinator_keys=names)).coordinators
    assert [(each.key, each.error_code) for each in found] == [(name, 0) for name in names]
    for key, version, named, missing in (
        (ApiKey.DESCRIBE_GROUPS, 6, "groups", 69),
        (ApiKey.CONSUMER_GROUP_DESCRIBE, 1, "group_ids", 69),
        (ApiKey.DELETE_GROUPS, 2, "groups_names", 69),
    ):
        more = {} if key is ApiKey.DELETE_GROUPS else {"include_authorized_operations": False}
        response = raw.ask(request_class(key, version)(**{named: names}, **more))
        results = response.results if key is ApiKey.DELETE_GROUPS else response.groups
        assert [(each.group_id, each.error_code) for each in results] == [(name, missing) for name in names]
