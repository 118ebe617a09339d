"""The cost of a small batch, in calls of Python functions: from a request with many partitions to its response."""

import asyncio
import struct
from datetime import timedelta
from pathlib import Path

import pytest

from ottla.broker.api.batch_validator import BatchSource, BatchValidator
from ottla.broker.api.produce import DelayedProduce
from ottla.broker.kafka.apis.produce import decode_produce, encode_produce
from ottla.broker.kafka.codec.frames import RequestHeader, read_header
from ottla.broker.kafka.versions import ApiKey
from ottla.log.directory.flusher import LOGS_PER_CALL
from ottla.log.directory.manager import LogManager
from ottla.log.model import TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import NO_TAGS, Malformed
from ottla.protocol.produce import ProduceRequest, ProduceResult
from tests.helpers.calls import counted_calls
from tests.simulation.crashing_storage import SeededRandomSource

from ..kafka.kio_bytes import frame_of, inner, request_class
from ..producing import context_of
from ..small_quorum import TOPIC, A, OneBroker, SmallQuorum, a_batch

PARTITIONS = 40


@pytest.fixture
async def broker():
    quorum = SmallQuorum(A, flush="os")
    quorum.create("t", TOPIC, A, partitions=PARTITIONS)
    broker = OneBroker(quorum)
    await broker.start()
    return broker


def produce_to_all(broker, sequence):
    """Send an idempotent batch to each partition, and return the calls."""
    validator = BatchValidator(broker.manager.run_blocking, None, broker.clock)
    batch = a_batch(producer=(7, 0, sequence))
    pending = DelayedProduce(context_of(broker, validator), ProduceRequest(-1, 1000, ()), BatchSource())
    responses = []
    with counted_calls() as calls:
        for partition in range(PARTITIONS):
            pending.append(TOPIC, partition, batch)
        pending.when_done(responses.append)
    assert [(each.error, each.base_offset) for each in responses[0].partitions] == [(0, sequence)] * PARTITIONS
    return calls


def request_with(version, batches):
    schema = request_class(ApiKey.PRODUCE, version)
    partition = inner(schema, "topic_data", "partition_data")
    data = tuple(partition(index=index, records=batch) for index, batch in enumerate(batches))
    topic = inner(schema, "topic_data")(name="t", partition_data=data)
    return memoryview(frame_of(schema(transactional_id=None, acks=-1, timeout=timedelta(0), topic_data=(topic,))))


@pytest.mark.parametrize("version", [7, 12])
def test_small_batches_are_decoded_without_a_call_for_each(version):
    frame = request_with(version, [bytes(70), bytes(300)] * 100)
    at = read_header(frame).body_at
    with counted_calls() as calls:
        *_, [(_, partitions)] = decode_produce(frame, at, version)
    assert len(partitions) == 200
    assert calls.total() < 50


@pytest.mark.parametrize("version", [7, 12])
def test_every_size_of_a_length_is_decoded_and_every_truncation_is_malformed(version):
    batches = [None, b"", *(b"\x01" * size for size in (1, 126, 127, 128, 16_382, 16_383, 16_384, 3))]
    frame = request_with(version, batches)
    at = read_header(frame).body_at
    assert decode_produce(frame, at, version)[-1] == [("t", list(enumerate(batches)))]
    for end in (*range(at, at + 500), *range(len(frame) - 30, len(frame))):
        with pytest.raises(Malformed):
            decode_produce(frame[:end], at, version)


def test_the_tags_of_a_partition_are_skipped():
    frame = bytes(request_with(12, [b"first", b"second"])).replace(b"first\x00", b"first\x01\x07\x02ab")
    view = memoryview(frame)
    assert decode_produce(view, read_header(view).body_at, 12)[-1] == [("t", [(0, b"first"), (1, b"second")])]


def test_the_entries_of_a_topic_that_is_named_twice_are_joined():
    entries = [struct.pack(">hciiic", 1, name, 1, index, 1, b"x") for index, name in enumerate((b"a", b"b", b"a"))]
    body = struct.pack(">hhii", -1, 1, 0, len(entries)) + b"".join(entries)
    assert decode_produce(body, 0, 8)[-1] == [("a", [(0, b"x"), (2, b"x")]), ("b", [(1, b"x")])]


def test_a_successful_result_is_encoded_in_one_call():
    results = tuple(ProduceResult(TOPIC, partition, ErrorCode.NONE, 5, 0) for partition in range(200))
    with counted_calls() as calls:
        encode_produce(RequestHeader(ApiKey.PRODUCE, 12, 1, "", 0), [("t", 200)], results, NO_TAGS, 0)
    assert calls.total() < 220


@pytest.mark.interpreted
async def test_a_leader_parses_a_batch_once(broker):
    for sequence in range(3):
        calls = produce_to_all(broker, sequence)
    assert calls["RecordBatch.__init__"] == PARTITIONS
    assert not calls["ProducerStateManager.expire"]
    assert calls.total() <= 68 * PARTITIONS  # 14 of them are in the simulated disk and clock


@pytest.mark.interpreted
async def test_a_follower_appends_a_run_of_batches_with_few_calls_for_each(broker):
    for sequence in range(22):
        produce_to_all(broker, sequence)
    logs = LogManager(broker.storage, Path("/data/follower"), broker.clock, SeededRandomSource(1))
    leader, follower = broker.replica().log, logs.get_or_create(TopicPartition("t", 0), TOPIC)
    for offset in range(2):
        follower.append_as_follower(leader.read(offset, 1, 22))
    data = leader.read(2, 1 << 20, 22)
    with counted_calls() as calls:
        follower.append_as_follower(data)
    assert follower.read(0, 1 << 20, 22) == leader.read(0, 1 << 20, 22)
    assert calls["Segment.append"] == 1
    assert calls.total() <= 7 * 20 + 29  # for each batch, and for the run, half of those in the simulated disk


@pytest.mark.parametrize("offsets", [(2,), (1, 3)])
async def test_a_follower_notes_a_gap_before_or_inside_a_run(broker, offsets):
    for sequence in range(4):
        produce_to_all(broker, sequence)
    logs = LogManager(broker.storage, Path("/data/follower"), broker.clock, SeededRandomSource(1))
    leader, follower = broker.replica().log, logs.get_or_create(TopicPartition("t", 0), TOPIC)
    follower.append_as_follower(leader.read(0, 1, 4))
    assert not follower.has_gaps
    follower.append_as_follower(b"".join(leader.read(offset, 1, 4) for offset in offsets))
    assert follower.has_gaps


@pytest.mark.parametrize("data", [a_batch() * 2, a_batch()[:-1], a_batch()[:30]], ids=["two", "cut", "no header"])
async def test_only_exactly_one_batch_is_passed_on_parsed(broker, data):
    validator = BatchValidator(broker.manager.run_blocking, None, broker.clock)
    assert validator.admit(broker.replica(), memoryview(data), BatchSource(), 0).error is ErrorCode.INVALID_RECORD


@pytest.mark.interpreted
async def test_logs_share_the_calls_in_the_executor_and_idle_ones_are_not_synced(broker):
    async def inline(work):
        handed_over.append(work)
        return work()

    handed_over = []
    produce_to_all(broker, 0)
    await broker.logs.flush(inline)
    assert len(handed_over) == -(-PARTITIONS // LOGS_PER_CALL) + 1  # and the checkpoint
    assert {replica.log.recovery_point for replica in broker.manager.replicas.values()} == {1}
    broker.replica().append(memoryview(a_batch()), need_all=True)
    with counted_calls() as calls:
        await broker.logs.flush(inline)
    assert (calls["Segment.sync"], calls["EpochFile.sync"]) == (1, 0)


async def test_a_cancelled_flush_begins_no_further_sync(broker):
    async def cancelled(work):
        handed_over.append(work)
        raise asyncio.CancelledError

    handed_over = []
    produce_to_all(broker, 0)
    with pytest.raises(asyncio.CancelledError):
        await broker.logs.flush(cancelled)
    handed_over[0]()
    assert {replica.log.recovery_point for replica in broker.manager.replicas.values()} == {0}
