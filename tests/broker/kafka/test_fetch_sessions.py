"""Fetch sessions of Kafka's clients and of the SDK, over real logs. The judge is a fetch without any session."""

import asyncio
import random
from datetime import timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ottla.broker.api import fetch as fetch_module, fetch_session
from ottla.broker.api.fetch import fetch as sdk_fetch
from ottla.broker.errors import ApiError
from ottla.broker.kafka.apis import fetch as kafka_fetch
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.records import batches_in
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchRequest
from ottla.raft.metadata.commands import DeleteTopic
from ottla.raft.metadata.image import Security
from tests.helpers.calls import counted_calls

from ..small_quorum import OTHER, A, a_batch
from .fetch_sessions import TOPIC, WAIT, Consumer, Node, by_partition, request

NOT_FOUND, INVALID_EPOCH, TOPIC_ID_ERROR = 70, 71, 106


async def without_session(node, version, positions, **more):
    judge = Consumer(node, version)
    response = await judge.ask(positions, **more)
    judge.close()
    return response


def change_logs(node, rng):
    replica = node.broker.replica(TOPIC, partition := rng.randrange(6))
    if rng.random() < 0.9:
        node.append(partition, rng.choice([1, 1, 500, 40_000]))
    else:
        replica.delete_below(None)


def change_positions(positions, rng):
    partition = rng.randrange(7)  # the last one does not exist
    if rng.random() < 0.4:
        positions.pop(partition, None)
    else:
        positions[partition] = rng.choice([0, 0, 1, 1_000])


def advance(node, positions, results):
    for number, result in results.items():
        if result.records:
            positions[number] = list(batches_in(result.records))[-1].next_offset
        elif result.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
            positions[number] = node.broker.replica(TOPIC, number).log.log_start_offset


@pytest.mark.parametrize("version", [4, 7, 11, 12, 16])
async def test_a_client_without_sessions_gets_the_same_responses_as_without_a_cache(seed, version, monkeypatch):
    monkeypatch.setattr(fetch_module, "TURN", 3)
    node, rng = await Node().start(6), random.Random(seed + version)
    consumer, positions = Consumer(node, version), dict.fromkeys(range(6), 0)
    for _ in range(150):
        for _ in range(rng.randrange(3)):
            change_logs(node, rng)
        if rng.random() < 0.3:
            change_positions(positions, rng)
        named = rng.sample(list(positions.items()), len(positions))
        named += [(number, 0) for number, _ in named[: rng.random() < 0.1]]
        more = {"max_bytes": rng.choice([1, 1_000, 1 << 22]), "isolation_level": int(rng.random() < 0.1)}
        response = await consumer.ask(named, **more)
        assert response == await without_session(node, version, dict(named), **more)
        advance(node, positions, by_partition(response))
    assert node.reads.metrics.bytes_to_consumers > 500_000


@pytest.mark.parametrize("version", [7, 12, 16])
async def test_incremental_responses_have_exactly_what_has_changed(seed, version):
    node, rng = await Node().start(6), random.Random(seed + version)
    consumer, positions = Consumer(node, version), dict.fromkeys(range(6), 0)
    first = await consumer.ask(positions, session_epoch=0)
    sent, known = dict(positions), by_partition(first)
    for epoch in range(1, 200):
        for _ in range(rng.randrange(3)):
            change_logs(node, rng)
        if rng.random() < 0.3 and len(positions) > 1:
            change_positions(positions, rng)
        changed = {number: at for number, at in positions.items() if sent.get(number) != at}
        gone = [number for number in sent if number not in positions]
        response = await consumer.ask(changed, forgotten=gone, session_id=first.session_id, session_epoch=epoch)
        sent, full = dict(positions), by_partition(await without_session(node, version, positions))
        offsets = {number: (each.high_watermark, each.log_start_offset) for number, each in known.items()}
        assert (response.error_code, response.session_id) == (0, first.session_id)
        assert by_partition(response) == {
            number: each
            for number, each in full.items()
            if each.records or each.error_code or offsets.get(number) != (each.high_watermark, each.log_start_offset)
        }
        known = full
        advance(node, positions, full)
    assert node.reads.metrics.bytes_to_consumers > 500_000


async def test_another_isolation_level_reads_an_unchanged_partition_again():
    node, builder = await Node().start(1), BatchBuilder()
    builder.append(None, b"open", timestamp_ms=1)
    batch = memoryview(builder.build(7, 0, 0, transactional=True))
    node.broker.replica(TOPIC).append(batch, need_all=True, in_transaction=True)
    consumer = Consumer(node)
    assert not by_partition(await consumer.ask({0: 0}, isolation_level=1))[0].records
    assert b"open" in by_partition(await consumer.ask({0: 0}))[0].records


async def test_the_errors_and_the_end_of_a_session_are_those_of_kafka():
    node = await Node().start(2)
    consumer = Consumer(node)
    assert (await consumer.ask({0: 0})).session_id == 0
    assert (await consumer.ask({}, session_id=0, session_epoch=1)).error_code == NOT_FOUND
    first = (await consumer.ask({0: 0}, session_epoch=0)).session_id
    assert (await Consumer(node).ask({}, session_id=first, session_epoch=1)).error_code == NOT_FOUND
    assert (await consumer.ask({}, session_id=first, session_epoch=2)).error_code == INVALID_EPOCH
    assert (await consumer.ask({}, 12, session_id=first, session_epoch=1)).error_code == TOPIC_ID_ERROR
    assert (await consumer.ask({}, session_id=first, session_epoch=1)).error_code == 0
    second = (await consumer.ask({0: 0}, session_id=first, session_epoch=0)).session_id
    assert (await consumer.ask({}, session_id=first, session_epoch=2)).error_code == NOT_FOUND
    emptied = await consumer.ask({}, forgotten=[0], session_id=second, session_epoch=1, max_wait=WAIT)
    assert (emptied.error_code, emptied.session_id, node.cached()) == (0, 0, [0, 0, 0])
    third = (await consumer.ask({0: 0}, session_epoch=0)).session_id
    assert (await consumer.ask({}, session_id=third, session_epoch=-1, max_wait=WAIT)).session_id == 0
    assert node.cached() == [0, 0, 0]
    assert not node.broker.replica(TOPIC)._next_change


async def test_a_throttled_request_continues_a_session_and_loses_nothing(monkeypatch):
    node = await Node().start(2)
    consumer = Consumer(node)

    def throttled(frame):
        with monkeypatch.context() as patch:
            patch.setattr(node.view.api.meter, "is_set", True)
            patch.setattr(kafka_fetch, "gate_of", lambda *_: SimpleNamespace(is_waiting=True, pause_s=0.1))
            response = consumer.decode(consumer.begin(frame).result())
        assert (response.throttle_time, response.responses) == (timedelta(milliseconds=100), ())
        return response

    assert throttled(request({0: 0}, session_epoch=0)).session_id == 0
    session = (await consumer.ask({0: 0}, session_epoch=0)).session_id
    node.append(1)
    assert throttled(request({1: 0}, session_id=session, session_epoch=1)).session_id == session
    assert by_partition(await consumer.ask({}, session_id=session, session_epoch=2))[1].records


async def test_partitions_take_turns_if_a_response_holds_only_one():
    node = await Node().start(3)
    for partition in (0, 1, 2) * 2:
        node.append(partition)
    consumer, changed, order = Consumer(node), dict.fromkeys(range(3), 0), []
    session = 0
    for epoch in range(6):
        response = await consumer.ask(changed, session_id=session, session_epoch=epoch, max_bytes=1)
        session, changed = response.session_id, {}
        advance(node, changed, by_partition(response))
        order += changed
    assert order == [0, 1, 2, 0, 1, 2]


async def test_full_requests_take_turns_too_if_the_node_has_a_lower_limit_than_the_client():
    node = await Node().start(8)
    for partition in [*range(8)] * 2:
        node.append(partition, 900_000)  # a response holds four of them
    consumer, positions, order = Consumer(node), dict.fromkeys(range(8), 0), []
    for _ in range(2):
        changed = {}
        advance(node, changed, by_partition(await consumer.ask(positions, session_epoch=-1, max_bytes=50 << 20)))
        positions, order = positions | changed, [*order, *changed]
    assert order == [*range(8)]


async def test_a_name_finds_a_topic_that_was_created_again():
    node = await Node().start(1)
    consumer = Consumer(node, 11)
    session = (await consumer.ask({0: 0}, session_epoch=0)).session_id
    node.quorum.decide(DeleteTopic(TOPIC))
    await node.broker.see()
    assert by_partition(await consumer.ask({}, session_id=session, session_epoch=1))[0].error_code == 3
    node.quorum.create("t", OTHER, A)
    await node.broker.see()
    node.append(0, topic=OTHER)
    assert by_partition(await consumer.ask({}, session_id=session, session_epoch=2))[0].records


@pytest.mark.parametrize("has_session", [True, False])
async def test_a_topic_that_was_created_again_between_two_fetches_is_not_unknown(has_session):
    node = await Node().start(1)
    consumer = Consumer(node, 11)
    session = (await consumer.ask({0: 0}, session_epoch=0 if has_session else -1)).session_id
    node.quorum.decide(DeleteTopic(TOPIC))
    node.quorum.create("t", OTHER, A)
    await node.broker.see()
    node.append(0, topic=OTHER)
    asked = consumer.ask({}, session_id=session, session_epoch=1) if has_session else consumer.ask({0: 0})
    assert by_partition(await asked)[0].records


async def test_a_full_cache_declines_sessions_until_old_ones_are_evicted():
    node = await Node().start(10, memory_bytes=fetch_module.SESSIONS_FRACTION * 20 * fetch_session.PARTITION_BYTES)
    first, second, positions = Consumer(node), Consumer(node), dict.fromkeys(range(10), 0)
    session = (await first.ask(positions, session_epoch=0)).session_id
    declined = await second.ask(positions, session_epoch=0)
    assert (declined.session_id, len(by_partition(declined)), node.cached()) == (0, 10, [1, 10, 1])
    node.broker.clock.seconds += fetch_session.EVICTION_S + 1
    later = (await second.ask(positions, session_epoch=0)).session_id
    assert later
    assert (await first.ask({}, session_id=session, session_epoch=1)).error_code == NOT_FOUND
    grown = await second.ask(dict.fromkeys(range(10, 20), 0), session_id=later, session_epoch=1)
    assert (grown.error_code, node.cached()[:2]) == (NOT_FOUND, [0, 0])


async def calls_of_a_delivery(partitions, *, has_session):
    node = await Node().start(partitions)
    consumer, positions = Consumer(node), dict.fromkeys(range(partitions), 0)
    session = (await consumer.ask(positions, session_epoch=0 if has_session else -1)).session_id
    for epoch in (1, 2):
        named = list(positions.items())
        frame = request(named[epoch:] + named[:epoch], max_wait=WAIT)  # librdkafka rotates them
        if has_session:
            frame = request({0: epoch - 1}, session_id=session, session_epoch=epoch, max_wait=WAIT)
        with counted_calls() as calls:
            begun = consumer.begin(frame)
            node.append(0)
            parts = await begun
        advance(node, positions, by_partition(consumer.decode(parts)))
    assert positions[0] == 2
    return calls


@pytest.mark.parametrize("has_session", [True, False])
@pytest.mark.interpreted
async def test_unchanged_partitions_cost_no_calls(has_session):
    few, many = [await calls_of_a_delivery(partitions, has_session=has_session) for partitions in (6, 120)]
    assert many.total() <= few.total() + 5, many - few
    assert many["read"] == (1 if has_session else 2)  # the new record, and the new position of a full request


@pytest.mark.interpreted
async def test_consumers_that_wait_at_one_offset_share_a_read_and_its_encoding():
    node = await Node().start(1)
    consumers = [Consumer(node) for _ in range(10)]
    begun = [consumer.begin(request({0: 0}, max_wait=WAIT)) for consumer in consumers]
    node.append(0)
    with counted_calls() as calls:
        await asyncio.sleep(0)
    responses = [each.result() for each in begun]
    assert (calls["read"], calls["_before_records"], len(responses)) == (1, 1, 10)
    assert all(by_partition(consumers[0].decode(each))[0].records for each in responses)
    assert node.broker.replica(TOPIC).traffic.bytes_out == 10 * len(a_batch())


@pytest.mark.interpreted
async def test_an_error_in_one_fetch_does_not_stop_the_others(monkeypatch):
    node = await Node().start(1)
    broken, other = Consumer(node), Consumer(node)
    first, second = [consumer.begin(request({0: 0}, max_wait=WAIT)) for consumer in (broken, other)]
    broken.poll._reader = SimpleNamespace(now_s=lambda: 0, sessions=node.reads.sessions)
    node.append(0)
    assert by_partition(other.decode(await second))[0].records
    assert isinstance(await first, AttributeError)


async def test_a_session_of_the_sdk():
    node, sessions, refused = await Node().start(3), {}, {}

    async def ask(*partitions, wait_ms=0, **more):
        asked = FetchRequest(wait_ms, 1, 1 << 20, tuple(FetchPartition(TOPIC, *each) for each in partitions), **more)
        response, _ = await sdk_fetch(node.reads, asked, node.polls, sessions, lambda topics: refused)
        return response.session_id, [(each.partition, each.error or each.size > 0) for each in response.partitions]

    assert await ask((0, 0)) == (0, [(0, False)])
    session, found = await ask((0, 0), (1, 0), (2, 0), session_epoch=0)
    assert (bool(session), len(found)) == (True, 3)
    waiting = asyncio.create_task(ask(wait_ms=30_000, session_id=session, session_epoch=1, forgotten=((TOPIC, 2),)))
    await asyncio.sleep(0)
    node.append(2)
    node.append(1)
    assert await waiting == (session, [(1, True)])
    assert await ask((1, 1), session_id=session, session_epoch=2) == (session, [(1, False)])
    node.broker.manager.apply_image(replace(node.quorum.image, security=Security(mode="on")))
    refused = {TOPIC: ApiError(error := ErrorCode.TOPIC_AUTHORIZATION_FAILED, "")}
    assert await ask(session_id=session, session_epoch=3) == (session, [(0, error), (1, error)])
    assert await ask(session_id=session, session_epoch=3) == (0, [])
    assert (sessions, node.cached()) == ({}, [0, 0, 0])


@pytest.mark.parametrize("epoch", [-(2**63), 2**64 - 1])
async def test_the_largest_numbers_of_msgpack_get_results(epoch):
    """Compiled, a number that does not fit its C type would raise OverflowError."""
    node, most = await Node().start(1), 2**31 - 1
    node.append(0)

    async def result(*position):
        asked = FetchRequest(most, 0, most, (FetchPartition(TOPIC, 0, *position, max_bytes=most),))
        return (await sdk_fetch(node.reads, asked, node.polls))[0].partitions[0]

    assert (await result(2**63 - 1)).error == ErrorCode.OFFSET_OUT_OF_RANGE
    error = ErrorCode.FENCED_LEADER_EPOCH if epoch < 0 else ErrorCode.UNKNOWN_LEADER_EPOCH
    assert (await result(0, epoch)).error == error
    diverged = await result(1, None, epoch)
    assert diverged.error or diverged.diverging
