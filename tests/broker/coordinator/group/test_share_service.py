"""Share groups on a broker: workers begin after the progress is stored, in spite of failures before that."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from ottla.broker.coordinator.group import coordinator
from ottla.broker.coordinator.group.share import service
from ottla.broker.errors import ApiError
from ottla.log.model import TopicId
from ottla.protocol.classic_groups import JoinGroupRequest, JoinProtocol
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitRequest, OffsetPartition
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest, TopicPartitions
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import DeleteGroupsRequest, DeleteGroupsResponse, ListGroupsRequest
from ottla.protocol.jobs import OpenQueueRequest
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    DeleteShareOffsetsRequest,
    DescribeShareOffsetsRequest,
    SharedPartitions,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    ShareGroupHeartbeatRequest,
    ShareStart,
)
from ottla.raft.metadata.commands import CreatePartitions, DeleteTopic
from tests.helpers.polling import until

from .share_world import JOBS, MAILS, Sharing, sharing

OPEN = OpenQueueRequest("workers", ("jobs",))
JOIN = ShareGroupHeartbeatRequest("workers", "m", 0, subscribed_topic_names=("jobs",), client_id="c")


@pytest.fixture
async def here(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Sharing]:
    monkeypatch.setattr(coordinator, "PAUSE_S", 0.0)
    world = await sharing()
    yield world
    await world.coordinator.stop()


async def test_progress_is_stored_in_all_partitions_before_the_response(here: Sharing) -> None:
    assert (await here.ask(OPEN)).error is ErrorCode.NONE
    assert here.progress.starts() == dict.fromkeys(range(3), "earliest")
    assert (await here.ask(OpenQueueRequest("workers", ("mails",), "latest"))).error is ErrorCode.NONE
    assert here.progress.starts(topic_id=MAILS) == {0: "latest"}


async def test_a_repeated_request_writes_nothing(here: Sharing) -> None:
    await here.ask(OPEN)
    asked, end = here.progress.asked, here.broker.replica(TopicId("G" * 21 + "A")).log.log_end_offset
    assert (await here.ask(OPEN)).error is ErrorCode.NONE
    assert here.progress.asked == asked
    assert here.broker.replica(TopicId("G" * 21 + "A")).log.log_end_offset == end


async def test_progress_in_new_partitions_begins_at_their_first_record(here: Sharing) -> None:
    await here.ask(OpenQueueRequest("workers", ("jobs",), "latest"))
    here.quorum.decide(CreatePartitions(JOBS, 5))
    await here.see()
    await here.ask(OpenQueueRequest("workers", ("jobs",), "latest"))
    assert here.progress.starts() == {0: "latest", 1: "latest", 2: "latest", 3: 0, 4: 0}


async def test_storing_is_repeated_until_it_succeeds(here: Sharing) -> None:
    here.progress.problem = ApiError(ErrorCode.NOT_COORDINATOR, "the keeper moves")
    opening = asyncio.create_task(here.ask(OPEN))
    await until(lambda: here.progress.asked >= 9, interval_s=0)
    assert not opening.done()
    here.progress.problem = None
    assert (await opening).error is ErrorCode.NONE
    assert len(here.progress.starts()) == 3


async def test_a_request_does_not_wait_for_ever(here: Sharing, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "STATE_WAIT_S", 0.0)
    here.progress.open.clear()
    assert (await here.ask(OPEN)).error is ErrorCode.REQUEST_TIMED_OUT


async def test_a_new_coordinator_finishes_what_the_last_one_began(here: Sharing) -> None:
    here.progress.open.clear()
    opening = asyncio.create_task(here.ask(OPEN))
    await until(lambda: here.progress.asked >= 3, interval_s=0)
    await here.coordinator.stop()
    opening.cancel()
    here.progress.open.set()
    after = here.successor()
    # No request is needed.
    await until(lambda: after.coordinator.sync_shards() or len(here.progress.starts()) == 3, interval_s=0)
    await after.coordinator.stop()


@pytest.mark.interpreted
async def test_progress_is_not_stored_before_the_decision_is_committed(here: Sharing) -> None:
    """Otherwise a lost decision would leave its state epoch to another one."""
    shard = here.coordinator.shard_of("workers")
    waiting: list = []
    when_committed = shard.replica.when_committed
    shard.replica.when_committed = lambda end, pending: waiting.append((end, pending))  # type: ignore[method-assign]
    opening = asyncio.create_task(here.ask(OPEN))
    for _ in range(100):
        await asyncio.sleep(0)
    here.coordinator.sync_shards()
    for _ in range(100):
        await asyncio.sleep(0)
    assert waiting
    assert here.progress.asked == 0
    shard.replica.when_committed = when_committed  # type: ignore[method-assign]
    for each in waiting:
        when_committed(*each)
    assert (await opening).error is ErrorCode.NONE


async def test_a_topic_that_another_broker_has_just_created_is_found(here: Sharing) -> None:
    here.quorum.create("new", TopicId("N" * 21 + "A"), 1)
    assert (await here.ask(OpenQueueRequest("workers", ("new",)))).error is ErrorCode.NONE
    assert (await here.ask(OpenQueueRequest("workers", ("none",)))).error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


async def test_progress_in_deleted_topics_is_removed(here: Sharing) -> None:
    await here.ask(OpenQueueRequest("workers", ("jobs", "mails")))
    here.quorum.decide(DeleteTopic(JOBS))
    await here.see()
    list(here.coordinator.shard_of("workers").sweeping())
    await until(lambda: here.coordinator.sync_shards() or not here.progress.starts(), interval_s=0)
    assert here.progress.starts(topic_id=MAILS)


async def test_groups_of_other_types_keep_their_names(here: Sharing) -> None:
    committing = OffsetCommitRequest("readers", None, "", (CommitPartition("jobs", 0, 5),))
    assert (await here.ask(committing)).error is ErrorCode.NONE
    refused = await here.ask(OpenQueueRequest("readers", ("jobs",)))
    assert refused.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert "classic group" in refused.message


async def test_a_share_group_keeps_its_name_and_progress(here: Sharing) -> None:
    await here.ask(OPEN)
    consumer = ConsumerGroupHeartbeatRequest(
        "workers", "m", 0, rebalance_timeout_ms=1_000, subscribed_topic_names=("jobs",), topic_partitions=()
    )
    classic = JoinGroupRequest("workers", 10_000, 10_000, "", None, "consumer", (JoinProtocol("range", b""),))
    commit = OffsetCommitRequest("workers", None, "", (CommitPartition("jobs", 0, 5),))
    assert (await here.ask(consumer)).error is ErrorCode.GROUP_ID_NOT_FOUND
    assert (await here.ask(classic)).error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert (await here.ask(commit)).error is ErrorCode.GROUP_ID_NOT_FOUND
    list(here.coordinator.shard_of("workers").sweeping())
    assert (await here.ask(OPEN)).error is ErrorCode.NONE
    assert here.progress.asked == 3


async def test_the_deletion_of_a_group_removes_its_progress_first(here: Sharing) -> None:
    await here.ask(OPEN)
    epochs = [epoch for epoch, _ in here.progress.stored.values()]
    here.progress.open.clear()
    deleting = asyncio.create_task(here.api.handle(DeleteGroupsRequest(("workers", "none"))))
    await until(lambda: here.progress.asked >= 6, interval_s=0)
    assert here.coordinator.coordinates("workers")
    here.progress.open.set()
    response = await deleting
    assert isinstance(response, DeleteGroupsResponse)
    assert [each.error for each in response.groups] == [ErrorCode.NONE, ErrorCode.GROUP_ID_NOT_FOUND]
    assert not here.progress.starts()
    assert not here.coordinator.coordinates("workers")
    here.broker.clock.seconds += 1
    await here.ask(OPEN)
    assert not {epoch for epoch, _ in here.progress.stored.values()} & set(epochs), (
        "late writes of before must not count"
    )


async def test_a_member_gets_its_partitions_with_the_first_response(here: Sharing) -> None:
    joined = await here.ask(JOIN)
    assert joined.assignment == (TopicPartitions(JOBS, (0, 1, 2)),)
    assert here.progress.starts() == dict.fromkeys(range(3), "latest")
    beat = await here.ask(ShareGroupHeartbeatRequest("workers", "m", joined.member_epoch))
    assert (beat.error, beat.member_epoch, beat.assignment) == (ErrorCode.NONE, joined.member_epoch, None)


async def test_a_member_joins_even_if_progress_cannot_be_stored(here: Sharing, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "JOIN_S", 0.0)
    here.progress.problem = ApiError(ErrorCode.NOT_COORDINATOR, "the keeper moves")
    joined = await here.ask(JOIN)
    assert (joined.error, joined.assignment) == (ErrorCode.NONE, ())
    here.progress.problem = None
    await until(lambda: "workers" not in here.coordinator.shard_of("workers").state.pending_share_groups, interval_s=0)
    later = await here.ask(ShareGroupHeartbeatRequest("workers", "m", joined.member_epoch))
    assert later.assignment == (TopicPartitions(JOBS, (0, 1, 2)),)


async def test_a_group_with_members_is_not_deleted(here: Sharing) -> None:
    joined = await here.ask(JOIN)
    [deleted] = (await here.api.handle(DeleteGroupsRequest(("workers",)))).groups  # type: ignore[union-attr]
    assert deleted.error is ErrorCode.NON_EMPTY_GROUP
    left = await here.ask(ShareGroupHeartbeatRequest("workers", "m", -1))
    assert (left.error, left.member_epoch) == (ErrorCode.NONE, -1)
    assert joined.member_epoch > 0
    [deleted] = (await here.api.handle(DeleteGroupsRequest(("workers",)))).groups  # type: ignore[union-attr]
    assert deleted.error is ErrorCode.NONE


async def test_requests_that_no_group_could_serve_are_refused_first(here: Sharing) -> None:
    refused = await here.ask(ShareGroupHeartbeatRequest("", "m", 0, subscribed_topic_names=("jobs",)))
    assert refused.error is ErrorCode.INVALID_REQUEST


async def test_groups_are_listed_and_described(here: Sharing) -> None:
    await here.ask(JOIN)
    await here.ask(OpenQueueRequest("idle", ("mails",)))
    listed = await here.ask(ListGroupsRequest())
    assert [(each.group_id, each.group_type, each.state, each.members) for each in listed.groups] == [
        ("idle", "share", "Empty", 0),
        ("workers", "share", "Stable", 1),
    ]
    described = await here.api.handle(ShareGroupDescribeRequest(("workers", "idle", "none")))
    assert isinstance(described, ShareGroupDescribeResponse)
    workers, idle, none = described.groups
    [member] = workers.members
    assert (member.subscribed_topic_names, member.client_id) == (("jobs",), "c")
    assert member.assignment == workers.topics == (SharedPartitions(JOBS, "jobs", (0, 1, 2)),)
    assert (idle.state, idle.topics) == ("Empty", (SharedPartitions(MAILS, "mails", (0,)),))
    assert none.error is ErrorCode.GROUP_ID_NOT_FOUND


# --- offsets ---------------------------------------------------------------------------------------------------------

SEEK = AlterShareOffsetsRequest(
    "workers", (ShareStart("jobs", 1, 40), ShareStart("jobs", 9, 0), ShareStart("no", 0, 0))
)


async def test_progress_is_shown_for_each_partition(here: Sharing) -> None:
    await here.ask(OPEN)
    everything = await here.ask(DescribeShareOffsetsRequest("workers"))
    assert [(each.partition, each.start, each.lag, each.leader_epoch) for each in everything.partitions] == [
        (0, 0, 97, 0),
        (1, 0, 97, 0),
        (2, 0, None, 0),
    ]
    asked = tuple(OffsetPartition(*place) for place in (("jobs", 1), ("mails", 0), ("jobs", 3), ("none", 0)))
    some = await here.ask(DescribeShareOffsetsRequest("workers", asked))
    missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert [(each.error, each.start) for each in some.partitions] == [
        (0, 0),
        (0, None),
        (missing, None),
        (missing, None),
    ]
    assert (await here.ask(DescribeShareOffsetsRequest("none"))).error is ErrorCode.GROUP_ID_NOT_FOUND


async def test_a_group_is_reset_to_the_given_position(here: Sharing) -> None:
    await here.ask(OPEN)
    changed = await here.ask(SEEK)
    assert [each.error for each in changed.partitions] == [0, *[ErrorCode.UNKNOWN_TOPIC_OR_PARTITION] * 2]
    assert here.progress.starts() == {0: "earliest", 1: 40, 2: "earliest"}
    assert (await here.ask(SEEK)).error is ErrorCode.NONE
    assert here.progress.starts()[1] == 40
    await here.ask(AlterShareOffsetsRequest("workers", (ShareStart("mails", 0, "latest"),)))
    assert here.progress.starts(topic_id=MAILS) == {0: "latest"}


async def test_a_change_of_offsets_waits_for_the_one_before(here: Sharing) -> None:
    """Its state epoch must be higher than that of any change that is not finished yet."""
    await here.ask(OPEN)
    here.progress.open.clear()
    first = asyncio.create_task(here.ask(SEEK))
    await until(lambda: here.progress.asked == 4, interval_s=0)
    second = asyncio.create_task(here.ask(AlterShareOffsetsRequest("workers", (ShareStart("jobs", 1, 70),))))
    await until(lambda: len(here.coordinator.shard_of("workers")._waiting) == 0, interval_s=0)
    here.progress.open.set()
    assert [(await first).error, (await second).error] == [ErrorCode.NONE, ErrorCode.NONE]
    assert here.progress.starts()[1] == 70


async def test_progress_in_single_topics_is_removed(here: Sharing) -> None:
    await here.ask(OpenQueueRequest("workers", ("jobs", "mails")))
    deleted = await here.ask(DeleteShareOffsetsRequest("workers", ("jobs", "none")))
    assert [each.error for each in deleted.topics] == [ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert (here.progress.starts(), len(here.progress.stored)) == ({}, 1)


async def test_offsets_of_a_group_with_members_stay(here: Sharing) -> None:
    await here.ask(JOIN)
    for request in (SEEK, DeleteShareOffsetsRequest("workers", ("jobs",))):
        assert (await here.ask(request)).error is ErrorCode.NON_EMPTY_GROUP
        assert (await here.ask(replace(request, group_id="none"))).error is ErrorCode.GROUP_ID_NOT_FOUND
    assert here.progress.starts() == dict.fromkeys(range(3), "latest")
