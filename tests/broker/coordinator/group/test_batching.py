"""The coordinator runtime writes the decisions of one turn as one batch, and loads offsets with few calls."""

import asyncio
import random
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from ottla.broker.coordinator import runtime
from ottla.broker.coordinator.group import coordinator
from ottla.broker.coordinator.group.coordinator import decode_batches, make_batch
from ottla.broker.coordinator.group.decision import GroupLimits
from ottla.broker.coordinator.group.records import (
    CommittedOffset,
    GroupRecord,
    OffsetCommitKey,
    decode_offset_commit,
    decode_record,
    encode_key,
    encode_value,
)
from ottla.broker.coordinator.group.shard import GroupCoordinatorShard
from ottla.broker.coordinator.state_machine import CoordinatorBatch
from ottla.log.batch.markers import Marker, build_marker
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.errors import StorageFull
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitRequest, TransactionOf
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.commands import FenceBroker
from tests.broker.kafka.damaged_frames import spoilt
from tests.broker.small_quorum import A

from .coordinating import GROUP, GROUPS, TOPIC, Coordinating, here

__all__ = ["here"]


@contextmanager
def counted_calls() -> Iterator[Counter[str]]:
    """Count the calls of Python functions in this thread, by name."""
    calls = Counter[str]()

    def profile(frame, event, _):
        calls[frame.f_code.co_qualname] += event == "call"

    sys.setprofile(profile)
    try:
        yield calls
    finally:
        sys.setprofile(None)


@pytest.fixture
async def shard(here: Coordinating):
    """A context that has appended once, and so accumulates. The committed offset is 1."""
    first = await here.commit(1)
    here.followers_fetch()
    assert (await first).error is ErrorCode.NONE
    context = await here.loaded()
    context.linger = None
    return context


def submit(shard, offset: int, metadata: str = "", **more) -> asyncio.Future:
    request = OffsetCommitRequest(GROUP, None, "", (CommitPartition("t", 0, offset, None, metadata),), **more)
    future = asyncio.get_running_loop().create_future()
    shard.submit(request, lambda waiter: shard.state.commit(request, waiter, 0.0, 0), future)
    return future


def batches(here: Coordinating) -> list[RecordBatch]:
    """Return the batches after the first."""
    return list(batches_in(here.replica.log.read(1, 1 << 30, here.replica.log.log_end_offset)))


async def errors(here: Coordinating, futures: list[asyncio.Future]) -> list[ErrorCode]:
    await asyncio.sleep(0)
    while not here.replica.is_durable:
        await asyncio.sleep(0)
    here.followers_fetch()
    return [future.result().error for future in futures]


async def committed_offset(here: Coordinating) -> int:
    reading = await here.fetch()
    here.followers_fetch()
    return (await reading).partitions[0].offset


@pytest.mark.interpreted
async def test_the_decisions_of_one_turn_share_an_append_and_a_timeout(here: Coordinating, shard) -> None:
    with counted_calls() as calls:
        futures = [submit(shard, offset) for offset in range(100)]
        here.followers_fetch()
        assert not any(future.done() for future in futures), "the log is committed, but not the current batch"
        await asyncio.sleep(0)
    assert not any(future.done() for future in futures)
    assert await errors(here, futures) == [ErrorCode.NONE] * 100
    assert [batch.record_count for batch in batches(here)] == [100]
    assert shard.end == here.replica.log.log_end_offset
    assert calls["Replica.when_committed"] == 1
    assert calls.total() < 50 * len(futures)


async def test_a_batch_lingers_while_another_is_being_replicated(here: Coordinating, shard) -> None:
    shard.linger = runtime.Linger(3_600.0)
    futures = [submit(shard, 2)]
    await asyncio.sleep(0)
    assert len(batches(here)) == 1
    shard.linger = runtime.Linger(0.001)
    futures.append(submit(shard, 3))
    while len(batches(here)) == 1:
        await asyncio.sleep(0)
    shard.linger = runtime.Linger(3_600.0)
    for offset in (4, 5):
        futures.append(submit(shard, offset))
        await asyncio.sleep(0)
    shard.flush()
    assert await errors(here, futures) == [ErrorCode.NONE] * 4
    assert [batch.record_count for batch in batches(here)] == [1, 1, 2]


async def test_a_batch_lingers_after_a_shared_one_until_a_decision_is_alone(here: Coordinating, shard) -> None:
    shard.linger = runtime.Linger(3_600.0)
    assert await errors(here, [submit(shard, 2), submit(shard, 3)]) == [ErrorCode.NONE] * 2
    alone = submit(shard, 4)
    await asyncio.sleep(0)
    assert len(batches(here)) == 1
    shard.flush()
    await errors(here, [alone])
    assert await errors(here, [submit(shard, 5)]) == [ErrorCode.NONE]


async def test_a_read_waits_for_the_current_batch(here: Coordinating, shard) -> None:
    submit(shard, 2)
    dry_run = submit(shard, 3, validate_only=True)
    here.followers_fetch()
    assert not dry_run.done()
    assert await errors(here, [dry_run]) == [ErrorCode.NONE]


async def test_a_full_batch_is_flushed_and_a_larger_decision_is_appended_alone(
    here: Coordinating, shard, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime, "BATCH_BYTES", 3_000)
    futures = [submit(shard, offset, "x" * size) for offset, size in enumerate([1_000] * 5 + [4_000, 0])]
    assert await errors(here, futures) == [ErrorCode.NONE] * 7
    assert [batch.record_count for batch in batches(here)] == [2, 2, 1, 1, 1]


async def test_a_batch_keeps_the_limit_of_its_topic(here: Coordinating, shard, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime, "BATCH_BYTES", 1 << 30)
    count = here.replica.log.config.max_message_bytes // 4_000 + 1
    futures = [submit(shard, offset, "x" * 4_000) for offset in range(count)]
    assert await errors(here, futures) == [ErrorCode.NONE] * count
    assert len(batches(here)) == 2


@pytest.mark.parametrize("size", [0, 63, 64, 10_000])
def test_a_batch_is_never_larger_than_its_limit(size: int) -> None:
    batch, now_ms = CoordinatorBatch(50_000), 0
    while batch.add([(b"k" * size, b"v" * size), (b"", None)], now_ms := now_ms + 10**9):
        pass
    assert 10_000 < len(batch.build()) <= 50_000


async def test_transactional_batches_and_markers_keep_their_order(here: Coordinating, shard) -> None:
    futures = [submit(shard, 2), submit(shard, 3, transaction=TransactionOf("bill", 1, 0)), submit(shard, 4)]
    shard.append_marker(Marker(1, 0, True, 0), raises_epoch=False)
    assert await errors(here, futures) == [ErrorCode.NONE] * 3
    kinds = [(batch.is_transactional, batch.is_control) for batch in batches(here)]
    assert kinds == [(False, False), (True, False), (False, False), (True, True)]
    assert await committed_offset(here) == 4


@pytest.mark.interpreted
async def test_a_failed_flush_is_forgotten_and_a_full_disk_costs_one_load(
    here: Coordinating, shard, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_, **__):
        raise StorageFull("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(type(here.replica.log), "append_as_leader", full)
        assert await errors(here, [submit(shard, 2), submit(shard, 3)]) == [ErrorCode.NOT_COORDINATOR] * 2
        successor = await here.loaded()
        assert successor is not shard
        assert ErrorCode.NONE not in await errors(here, [submit(successor, 4)])
        assert await here.loaded() is successor
    assert await committed_offset(here) == 1
    assert await errors(here, [submit(shard, 5), submit(successor, 6)]) == [ErrorCode.NOT_COORDINATOR, ErrorCode.NONE]
    assert await committed_offset(here) == 6


async def test_without_enough_replicas_a_decision_is_refused_alone(here: Coordinating, shard) -> None:
    here.quorum.alter_isr(GROUPS, A)
    await here.see()
    assert await errors(here, [submit(shard, 2)]) == [ErrorCode.COORDINATOR_NOT_AVAILABLE]
    assert await here.loaded() is shard
    assert await committed_offset(here) == 1


async def test_a_batch_is_not_flushed_in_another_leader_epoch(here: Coordinating, shard) -> None:
    future = submit(shard, 2)
    here.replica.leader_epoch += 1
    await asyncio.sleep(0)
    assert future.result().error is ErrorCode.NOT_COORDINATOR
    assert batches(here) == []


async def test_a_deposed_coordinator_acknowledges_no_batch(here: Coordinating, shard) -> None:
    futures = [submit(shard, 2), submit(shard, 3)]
    here.quorum.decide(FenceBroker(A, here.quorum.epochs[A]))
    await here.see()
    assert [(await future).error for future in futures] == [ErrorCode.NOT_COORDINATOR] * 2


# --- loading ----------------------------------------------------------------------------------------------------------


def any_offset(rng: random.Random, producer=None) -> GroupRecord:
    key = OffsetCommitKey(rng.choice(["a", "ü", "", "g" * 60]), rng.choice(["t", "u"]), rng.randrange(2))
    metadata = rng.choice(["", "", "é", "m" * 21, "m" * 22, "m" * 126, "m" * 127])
    value = CommittedOffset(
        rng.randrange(-1, 999), rng.choice([None, 3]), metadata, 7, rng.choice([TOPIC] * 5 + [None])
    )
    return GroupRecord(key, None if producer is None and rng.random() < 0.1 else value, producer)


def test_the_fast_decoders_agree_with_the_general_ones(seed: int) -> None:
    rng, handled = random.Random(seed + 1), Counter[str]()
    for _ in range(10_000):
        record = any_offset(rng)
        key, value = encode_key(record.key), encode_value(record.value) if record.value else b""
        key, value = rng.choice(
            [(key, value), (spoilt(bytes(8) + key, rng)[8:], value), (key, spoilt(bytes(8) + value, rng)[8:])]
        )
        if (fast := decode_offset_commit(key, value, None)) is not None:
            assert fast == decode_record(key, value)
            handled["record"] += 1
        batch = RecordBatch.parse(make_batch([record], 5))
        batch.buffer = rng.choice([batch.buffer, batch.buffer[:61] + spoilt(batch.buffer[53:], rng)[8:]])
        rows = coordinator._only_record(batch)
        if rows is not None:
            assert list(rows) == list(coordinator._backwards(batch))
            handled["batch"] += 1
    assert min(handled["record"], handled["batch"]) > 1_000


def replayed(data: bytes, **options) -> GroupCoordinatorShard:
    state = GroupCoordinatorShard(GroupLimits(), lambda name: None)
    for record, written_ms in decode_batches(data, **options)[0]:
        state.replay(record, written_ms)
    return state


def test_skipping_superseded_offsets_gives_the_same_state(seed: int) -> None:
    rng = random.Random(seed + 2)
    for _ in range(200):
        data = b""
        for _ in range(rng.randrange(40)):
            producer = rng.choice([None, None, (1, 0), (2, 0)])
            if producer is not None and rng.random() < 0.4:
                data += build_marker(Marker(*producer, rng.random() < 0.7, 0), 5)
            else:
                data += make_batch([any_offset(rng, producer) for _ in range(rng.choice([1, 1, 3, 9]))], 5)
        every, needed = replayed(data).offsets, replayed(data, skips_superseded=True).offsets
        assert {name: needed.of(name) for name in needed.groups()} == {name: every.of(name) for name in every.groups()}
        assert needed.pending.groups == every.pending.groups


@pytest.mark.parametrize(("per_batch", "keys", "calls_max"), [(50, 50, 0.7), (50, 5_000, 4), (1, 50, 5)])
def test_loading_an_offset_takes_few_calls(per_batch: int, keys: int, calls_max: float) -> None:
    records = [
        GroupRecord(OffsetCommitKey(GROUP, "t", number % keys), CommittedOffset(number, None, "", 7, TOPIC))
        for number in range(5_000)
    ]
    data = b"".join(make_batch(records[at : at + per_batch], 5) for at in range(0, len(records), per_batch))
    state = GroupCoordinatorShard(GroupLimits(), lambda name: None)
    with counted_calls() as calls:
        for record, written_ms in coordinator.GroupCoordinatorContext.decode(data)[0]:
            state.replay(record, written_ms)
    assert state.offsets.of(GROUP) == {("t", record.key.partition): record.value for record in records}
    assert calls.total() < calls_max * len(records)
