"""A producer's requests about a group's offsets reach the broker with the right meaning, and get right answers."""

from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.coordinator.group.decision import INTERNAL_TOPIC
from ottla.broker.coordinator.runtime import partition_of
from ottla.broker.kafka.request_context import CloseConnection, KafkaClient
from ottla.broker.kafka.versions import ApiKey
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.committed_offsets import (
    FetchedOffset,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetFetchResponse,
    TransactionOf,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import Coordinator, FindCoordinatorRequest, FindCoordinatorResponse
from ottla.protocol.transactions import TransactionResponse

from .fake_view import FakeView, code_of, handled
from .kio_bytes import inner, request_class

PRODUCER = {"transactional_id": "bill", "producer_id": 5, "producer_epoch": 2, "group_id": "g"}


def commit(version: int, **fields: Any) -> Any:
    schema = request_class(ApiKey.TXN_OFFSET_COMMIT, version)
    epoch = {"committed_leader_epoch": 3} if version >= 2 else {}
    partition = inner(schema, "topics", "partitions")(
        partition_index=0, committed_offset=7, committed_metadata=None, **epoch
    )
    return schema(**PRODUCER, topics=(inner(schema, "topics")(name="t", partitions=(partition,)),), **fields)


async def test_a_commit_names_its_transaction_and_since_version_3_its_member() -> None:
    view = FakeView(OffsetCommitResponse(ErrorCode.NONE))
    await handled(view, commit(2))
    await handled(view, commit(3, generation_id_or_member_epoch=4, member_id="m", group_instance_id="i"))
    for asked, member in zip(view.asked, [(None, "", None), (4, "m", "i")], strict=True):
        assert isinstance(asked, OffsetCommitRequest)
        assert asked.transaction == TransactionOf("bill", 5, 2)
        assert (asked.generation_id_or_member_epoch, asked.member_id, asked.group_instance_id) == member
        assert (asked.partitions[0].offset, asked.partitions[0].leader_epoch) == (7, 3)


async def test_an_end_over_an_older_connection_than_the_transaction_is_dropped() -> None:
    """It was delayed, and belongs to the transaction before. The client repeated it over a new connection."""
    view = FakeView(TransactionResponse(ErrorCode.NONE))
    producer = {name: value for name, value in PRODUCER.items() if name != "group_id"}
    topic = inner(request_class(ApiKey.ADD_PARTITIONS_TO_TXN, 3), "v3_and_below_topics")
    add = request_class(ApiKey.ADD_PARTITIONS_TO_TXN, 3)(
        **{f"v3_and_below_{name}": value for name, value in producer.items()},
        v3_and_below_topics=(topic(name="t", partitions=()),),
    )
    old, new = KafkaClient("h", "h"), KafkaClient("h", "h")
    end = [request_class(ApiKey.END_TXN, version)(**producer, committed=True) for version in (4, 5)]
    await handled(view, add, caller=old)
    await handled(view, end[0], caller=old)
    await handled(view, add, caller=new)
    await handled(view, add, caller=old)
    with pytest.raises(CloseConnection):
        await handled(view, end[0], caller=old)
    await handled(view, end[1], caller=old)  # its epoch names its transaction
    await handled(view, end[0], caller=new)


async def test_since_version_5_a_commit_joins_the_transaction_by_itself() -> None:
    view = FakeView(OffsetCommitResponse(ErrorCode.NONE))
    for version in (4, 5):
        await handled(view, commit(version))
    assert [asked.transaction.begins for asked in view.asked] == [False, True]


async def test_since_version_5_the_end_of_a_transaction_gives_the_next_epoch() -> None:
    view = FakeView(TransactionResponse(ErrorCode.NONE, ProducerId(5), ProducerEpoch(3)))
    producer = {name: value for name, value in PRODUCER.items() if name != "group_id"}
    old, new = [
        await handled(view, request_class(ApiKey.END_TXN, version)(**producer, committed=True)) for version in (4, 5)
    ]
    assert old == {"error_code": 0}
    assert new == {"error_code": 0, "producer_id": 5, "producer_epoch": 3}
    assert [asked.version for asked in view.asked] == [0, 2]


@pytest.mark.parametrize(
    ("error", "version", "expected"),
    [
        (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, 1, 15),
        (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, 2, 14),
        (ErrorCode.TRANSACTION_ABORTABLE, 3, 48),
        (ErrorCode.TRANSACTION_ABORTABLE, 4, 120),
        (ErrorCode.STALE_MEMBER_EPOCH, 4, 22),
        (ErrorCode.GROUP_ID_NOT_FOUND, 4, 22),
        (ErrorCode.INVALID_PRODUCER_EPOCH, 4, 47),
        (ErrorCode.FENCED_INSTANCE_ID, 4, 82),
    ],
)
async def test_a_refused_commit_means_to_its_producer(error: ErrorCode, version: int, expected: int) -> None:
    assert code_of(await handled(FakeView(OffsetCommitResponse(error)), commit(version))) == expected


async def test_the_partition_that_stores_the_groups_offsets_joins_the_transaction() -> None:
    def handle(request: Any) -> Any:
        if isinstance(request, FindCoordinatorRequest):  # creates the topic
            view.image.topics[INTERNAL_TOPIC] = SimpleNamespace(partitions=(None,) * 50)
            return FindCoordinatorResponse((Coordinator("g", ErrorCode.NONE, 1),))
        return TransactionResponse(ErrorCode.PRODUCER_FENCED)

    view = FakeView(handle)
    for version, reported in ((1, 47), (2, 90)):
        add = request_class(ApiKey.ADD_OFFSETS_TO_TXN, version)
        assert (await handled(view, add(**PRODUCER)))["error_code"] == reported
    assert view.asked[-1].partitions == ((INTERNAL_TOPIC, partition_of("g", 50)),)


async def test_a_group_without_a_coordinator_joins_no_transaction() -> None:
    view = FakeView(FindCoordinatorResponse((Coordinator("g", ErrorCode.COORDINATOR_NOT_AVAILABLE),)))
    add = request_class(ApiKey.ADD_OFFSETS_TO_TXN, 4)
    assert (await handled(view, add(**PRODUCER)))["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE


@pytest.mark.parametrize("version", [7, 8])
async def test_a_client_that_requires_stable_offsets_gets_an_error_for_unstable_ones(version: int) -> None:
    unstable = FetchedOffset("t", 0, error=ErrorCode.UNSTABLE_OFFSET_COMMIT)
    view = FakeView(OffsetFetchResponse(ErrorCode.NONE, (unstable,)))
    schema = request_class(ApiKey.OFFSET_FETCH, version)
    if version < 8:
        group = await handled(view, schema(group_id="g", topics=None, require_stable=True))
    else:
        asked = schema(groups=(inner(schema, "groups")(group_id="g", topics=None),), require_stable=True)
        [group] = (await handled(view, asked))["groups"]
    assert view.asked[0].require_stable
    [topic] = group["topics"]
    assert [each["error_code"] for each in topic["partitions"]] == [88]
