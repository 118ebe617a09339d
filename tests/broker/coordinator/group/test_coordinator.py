"""A coordinator on a broker, with real logs and followers that acknowledge commits when the test says so."""

import asyncio

import pytest

from ottla.broker.api.groups import GroupsApi
from ottla.broker.coordinator import runtime
from ottla.broker.coordinator.group import coordinator
from ottla.broker.coordinator.group.decision import GroupLimits, GroupResult, coordinator_error
from ottla.broker.coordinator.group.records import GroupRecord
from ottla.broker.coordinator.group.shard import GroupCoordinatorShard
from ottla.broker.coordinator.runtime import partition_of
from ottla.broker.errors import ApiError
from ottla.broker.peers.controller_channel import ControllerUnavailable
from ottla.log.batch.markers import Marker
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.committed_offsets import (
    CommitPartition,
    OffsetCommitRequest,
    OffsetDeleteRequest,
    OffsetFetchRequest,
    OffsetFetchResponse,
    OffsetPartition,
    TransactionOf,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse
from ottla.raft.metadata.commands import FenceBroker
from tests.broker.small_quorum import A, B, C, OneBroker, SmallQuorum

from .coordinating import GROUP, GROUPS, Coordinating, here

__all__ = ["here"]  # fixtures


async def no_topics(request: CreateTopicRequest) -> None:
    raise AssertionError(f"{request.name} is not needed")


async def no_transactions(request: AddToTransactionRequest) -> TransactionResponse:
    raise AssertionError(request)


async def test_a_response_is_sent_only_after_the_commit(here: Coordinating) -> None:
    task = await here.commit(5)
    reading = await here.fetch()
    assert not task.done()
    assert not reading.done(), "what is not committed may be lost, and must not be shown"
    here.followers_fetch()
    assert (await task).error is ErrorCode.NONE
    assert (await reading).partitions[0].offset == 5


async def test_a_deposed_coordinator_acknowledges_nothing(here: Coordinating) -> None:
    task = await here.commit(5)
    here.quorum.decide(FenceBroker(A, here.quorum.epochs[A]))
    await here.see()
    assert (await task).error is ErrorCode.NOT_COORDINATOR
    with pytest.raises(ApiError) as refused:
        here.coordinator.shard_of(GROUP)
    assert refused.value.error is ErrorCode.NOT_COORDINATOR


async def test_what_was_decided_is_gone_where_the_log_takes_nothing(here: Coordinating) -> None:
    here.quorum.alter_isr(GROUPS, A)
    await here.see()
    task = await here.commit(5)
    assert (await task).error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert here.replica.log.log_end_offset == 0
    assert (await (await here.fetch())).partitions[0].offset is None


async def test_a_new_coordinator_reads_what_the_old_one_wrote_deletions_too(here: Coordinating) -> None:
    for offset in range(1, 4):
        task = await here.commit(offset)
        here.followers_fetch()
        await task
    fresh = Coordinating(here.quorum, here.broker)
    assert (await (await fresh.fetch())).partitions[0].offset == 3
    shard = await fresh.loaded()
    delete = OffsetDeleteRequest(GROUP, (OffsetPartition("t", 0),))
    task = asyncio.create_task(shard.handle(delete, lambda waiter: shard.state.delete_offsets(delete, waiter)))
    await asyncio.sleep(0)
    here.followers_fetch()
    assert (await task).error is ErrorCode.NONE
    fresher = Coordinating(here.quorum, here.broker)
    assert (await (await fresher.fetch())).partitions[0].offset is None
    for each in (fresh, fresher):
        await each.coordinator.stop()


async def test_a_new_coordinator_serves_loaded_state_only_once_it_is_committed(here: Coordinating) -> None:
    await here.commit(5)
    fresh = Coordinating(here.quorum, here.broker)
    reading = await fresh.fetch()
    assert not reading.done(), "the old one wrote it, and it may still be lost"
    here.followers_fetch()
    assert (await reading).partitions[0].offset == 5
    await fresh.coordinator.stop()


async def test_a_group_that_is_loading_is_not_served_yet(here: Coordinating) -> None:
    task = await here.commit(9)
    here.followers_fetch()
    await task
    here.broker.executor.free.clear()
    fresh = Coordinating(here.quorum, here.broker)
    with pytest.raises(ApiError) as refused:
        fresh.coordinator.shard_of(GROUP)
    assert refused.value.error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    await here.broker.release()
    assert (await (await fresh.fetch())).partitions[0].offset == 9
    await fresh.coordinator.stop()


async def test_groups_that_could_not_be_read_are_read_again(
    here: Coordinating, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise groups without a coordinator would stand still."""
    task = await here.commit(9)
    here.followers_fetch()
    await task
    fresh, replay, tries = Coordinating(here.quorum, here.broker), GroupCoordinatorShard.replay, 0

    def stumbles(shard: GroupCoordinatorShard, record: GroupRecord, written_ms: int) -> None:
        nonlocal tries
        tries += 1
        if tries == 1:
            raise KeyError("a record that this release does not understand")
        replay(shard, record, written_ms)

    monkeypatch.setattr(GroupCoordinatorShard, "replay", stumbles)
    monkeypatch.setattr(runtime, "CHECK_INTERVAL_S", 0.0)
    async with asyncio.timeout(120):
        assert (await (await fresh.fetch())).partitions[0].offset == 9
    await fresh.coordinator.stop()


async def test_the_regular_checks_begin_when_the_internal_topic_exists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime, "CHECK_INTERVAL_S", 0.0)
    quorum = SmallQuorum(A, B, C)
    here = Coordinating(quorum, OneBroker(quorum))
    await here.broker.start()
    looks: asyncio.Queue[None] = asyncio.Queue()
    monkeypatch.setattr(here.coordinator, "sync_shards", lambda: looks.put_nowait(None))
    running = asyncio.create_task(here.coordinator.run())
    for _ in range(5):
        await asyncio.sleep(0)
    assert looks.empty()
    quorum.create(here.coordinator.topic_name, GROUPS, A, B, C)
    await here.see()
    for _ in range(3):
        await asyncio.wait_for(looks.get(), 10)
    running.cancel()


async def test_a_commit_that_nobody_follows_is_given_up(here: Coordinating) -> None:
    shard = await here.loaded()
    shard._commit_timeout_s = 0.0
    assert (await (await here.commit(5))).error is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert len(here.replica._acks) == 0


async def test_groups_have_names(here: Coordinating) -> None:
    with pytest.raises(ApiError) as refused:
        here.coordinator.shard_of("")
    assert refused.value.error is ErrorCode.INVALID_GROUP_ID
    assert partition_of(GROUP, 1) == 0


async def test_a_member_that_waits_alone_is_let_in_when_its_time_comes(here: Coordinating) -> None:
    """The coordinator checks its deadlines without another request."""
    joining = await here.join()
    here.broker.clock.seconds += GroupLimits().initial_delay_s
    while not joining.done():
        here.followers_fetch()
        await asyncio.sleep(0.01)
    assert (await joining).error is ErrorCode.NONE


async def test_a_stopping_coordinator_redirects_waiters_and_completes_its_writes(here: Coordinating) -> None:
    joining = await here.join("another")
    committing = await here.commit(5)
    here.coordinator.finish()
    assert (await asyncio.wait_for(joining, 10)).error is ErrorCode.NOT_COORDINATOR
    assert not committing.done()
    here.followers_fetch()
    assert (await committing).error is ErrorCode.NONE
    with pytest.raises(ApiError) as refused:
        here.coordinator.shard_of(GROUP)
    assert refused.value.error is ErrorCode.NOT_COORDINATOR


async def test_who_waits_for_others_hears_that_the_coordinator_is_another_now(here: Coordinating) -> None:
    joining = await here.join()
    here.quorum.decide(FenceBroker(A, here.quorum.epochs[A]))
    await here.see()
    assert (await asyncio.wait_for(joining, 10)).error is ErrorCode.NOT_COORDINATOR


@pytest.mark.parametrize(
    ("problem", "error"),
    [
        (None, ErrorCode.NONE),
        (ControllerUnavailable("none"), ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (TimeoutError(), ErrorCode.COORDINATOR_NOT_AVAILABLE),
    ],
)
async def test_offsets_are_served_only_by_a_confirmed_coordinator(
    here: Coordinating, problem: Exception | None, error: ErrorCode
) -> None:
    asked: list[float] = []

    async def barrier(timeout_s: float) -> int:
        asked.append(timeout_s)
        if problem is not None:
            raise problem
        return 7

    async def wait_applied(index: int, timeout_s: float) -> None:
        asked.append(index)

    await here.loaded()
    groups = GroupsApi(
        manager=here.broker.manager,
        coordinator=here.coordinator,
        barrier=barrier,
        wait_applied=wait_applied,
        join=no_transactions,
        create_topic=no_topics,
    )
    response = await groups.handle(OffsetFetchRequest(GROUP, ()))
    assert isinstance(response, OffsetFetchResponse)
    assert (response.error, asked[1:]) == (error, [7] if problem is None else [])


@pytest.mark.parametrize(
    ("append", "expected"),
    [
        (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NOT_COORDINATOR),
        (ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.NOT_COORDINATOR),
        (ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_COORDINATOR),
        (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.INVALID_COMMIT_OFFSET_SIZE),
        (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.COORDINATOR_NOT_AVAILABLE),
    ],
)
def test_an_append_that_is_refused_means_to_a_groups_client(append: ErrorCode, expected: ErrorCode) -> None:
    assert coordinator_error(append) is expected


async def test_a_deadline_that_fails_holds_up_no_other(here: Coordinating, monkeypatch: pytest.MonkeyPatch) -> None:
    broken, waiting = await here.join("broken"), await here.join()
    expire = GroupCoordinatorShard.expire

    def fail_for_one(shard: GroupCoordinatorShard, key: tuple[str, str, str], now_s: float, now_ms: int) -> GroupResult:
        assert key[1] != "broken", "a bug of ours"
        return expire(shard, key, now_s, now_ms)

    monkeypatch.setattr(GroupCoordinatorShard, "expire", fail_for_one)
    here.broker.clock.seconds += GroupLimits().initial_delay_s
    while not waiting.done():
        here.followers_fetch()
        await asyncio.sleep(0.01)
    assert (await waiting).error is ErrorCode.NONE
    assert not broken.done()
    broken.cancel()


async def commit_in_transaction(here: Coordinating, offset: int) -> None:
    """Commit an offset in a transaction of producer 1."""
    shard = await here.loaded()
    of = TransactionOf("bill", ProducerId(1), 0)
    request = OffsetCommitRequest(GROUP, None, "", (CommitPartition("t", 0, offset),), transaction=of)
    task = asyncio.create_task(shard.handle(request, lambda waiter: shard.state.commit(request, waiter, 0.0, 0)))
    await asyncio.sleep(0)
    here.followers_fetch()
    assert (await task).error is ErrorCode.NONE


STABLE = OffsetFetchRequest(GROUP, (OffsetPartition("t", 0),), require_stable=True)


async def test_a_reader_of_stable_offsets_waits_for_the_marker(
    here: Coordinating, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator, "STABLE_S", 60.0)

    async def at_once(*_: float) -> int:
        return 0

    groups = GroupsApi(
        manager=here.broker.manager,
        coordinator=here.coordinator,
        barrier=at_once,
        wait_applied=at_once,  # type: ignore[arg-type]
        join=no_transactions,
        create_topic=no_topics,
    )
    await commit_in_transaction(here, 5)
    reading = asyncio.create_task(groups.handle(STABLE))
    await asyncio.sleep(0)
    await commit_in_transaction(here, 6)  # wakes it too early
    for _ in range(5):
        await asyncio.sleep(0)
    assert not reading.done()
    shard = await here.loaded()
    end = shard.append_marker(Marker(ProducerId(1), ProducerEpoch(0), True, 0), raises_epoch=False)
    assert end == here.replica.log.log_end_offset
    for _ in range(5):
        await asyncio.sleep(0)
    assert not reading.done(), "the marker may still be lost"
    here.followers_fetch()
    response = await reading
    assert isinstance(response, OffsetFetchResponse)
    assert response.partitions[0].offset == 6


async def test_a_reader_of_stable_offsets_waits_only_briefly(
    here: Coordinating, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator, "STABLE_S", 0.0)
    await commit_in_transaction(here, 5)
    shard = await here.loaded()
    await shard.until_stable(STABLE)
    response = await shard.handle(STABLE, lambda waiter: shard.state.fetch(STABLE, waiter))
    assert isinstance(response, OffsetFetchResponse)
    assert response.partitions[0].error is ErrorCode.UNSTABLE_OFFSET_COMMIT


async def test_a_fenced_producer_commits_no_offsets(here: Coordinating) -> None:
    shard = await here.loaded()
    shard.append_marker(Marker(ProducerId(1), ProducerEpoch(1), False, 0), raises_epoch=True)
    of = TransactionOf("bill", ProducerId(1), 0)
    request = OffsetCommitRequest(GROUP, None, "", (CommitPartition("t", 0, 5),), transaction=of)
    response = await shard.handle(request, lambda waiter: shard.state.commit(request, waiter, 0.0, 0))
    assert response.error is ErrorCode.INVALID_PRODUCER_EPOCH
