"""A record that a broker refuses fails alone. The others of its batch are stored once, and in order."""

import asyncio
import time
from random import Random

import pytest

import ottla.client as ottla
from ottla.client.produce import sender
from ottla.client.testing import cluster
from ottla.log.batch.records import RecordBatch
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import InitProducerIdRequest, ProduceResult
from tests.client.fake_broker import FakeCluster
from tests.helpers.polling import until

KEY, OTHER_KEY = (next(key for n in range(99) if ottla.partition_for_key(key := b"%d" % n, 2) == p) for p in (0, 1))
RULES = {
    "key": ({"cleanup.policy": "compact"}, {"key": None}, "needs a key"),
    "past": ({"message.timestamp.before.max.ms": 86_400_000}, {"timestamp_ms": 10**12}, "in the past"),
    "future": ({}, {"timestamp_ms": int(time.time() + 10**7) * 1000}, "in the future"),
    "partition": ({"key.index": True}, {"key": OTHER_KEY}, "belongs to partition 1"),
    "schema": ({"confluent.value.schema.validation": True}, {"value": b"plain"}, "has no schema id"),
    "size": ({"max.message.bytes": 500}, {"value": bytes(600)}, "500"),
}


@pytest.fixture(scope="module")
def servers():
    with cluster() as running:
        yield running


@pytest.fixture
def topic(request):
    return "".join(letter if letter.isalnum() else "-" for letter in request.node.name)


async def set_unnoticed(servers, topic, config):
    async with ottla.connect(servers) as other:
        await other.admin.alter_topic_config(topic, config)


async def stored_in(servers, topic):
    async with ottla.connect(servers) as client, client.consumer(topic) as consumer:
        return [record async for record in consumer.read_to_end()]


@pytest.mark.parametrize("rule", RULES)
async def test_only_the_records_that_break_a_rule_fail(servers, connect, topic, rule):
    config, fault, reason = RULES[rule]
    invalid = {0, 17, 18, 60, 99}
    async with (
        connect(servers) as client,
        client.producer(batch_size=2_000, linger_ms=60_000, on_error="log") as producer,
    ):
        await client.admin.create_topic(topic, partitions=2)
        await producer.send(topic, None, KEY)
        await set_unnoticed(servers, topic, config or {"retention.ms": -1})
        valid = {"value": None, "key": KEY, "partition": 0}
        futures = [
            producer.send_nowait(topic, headers={"n": str(n)}, **(valid | fault if n in invalid else valid))
            for n in range(100)
        ]
        await producer.flush()
        errors = {n: error for n, future in enumerate(futures) if (error := future.exception())}
        assert set(errors) == invalid
        assert all(reason in str(error) for error in errors.values())
        expected = [(b"%d" % n, *futures[n].result()[2:]) for n in range(100) if n not in invalid]
        records = (await stored_in(servers, topic))[1:]
        assert [(each.headers[0][1], each.offset, each.timestamp_ms) for each in records] == expected
        assert (producer.metrics().records_failed, producer.metrics().records_acknowledged) == (5, 96)


@pytest.mark.parametrize("rule", ["key", "past", "partition", "schema"])
async def test_a_batch_of_invalid_records_needs_one_request(servers, topic, rule, monkeypatch):
    config, fault, _ = RULES[rule]
    requests, name = [], sender._named_errors
    monkeypatch.setattr(sender, "_named_errors", lambda *arguments: requests.append(1) or name(*arguments))
    async with ottla.connect(servers) as client, client.producer(on_error="log") as producer:
        await client.admin.create_topic(topic, partitions=2, config=config)
        await producer.send(topic, None, KEY)
        futures = [producer.send_nowait(topic, **{"value": None, "partition": 0} | fault) for _ in range(50)]
    assert all(future.exception() for future in futures)
    assert len(requests) == 1


async def test_calls_that_share_a_batch_get_their_own_errors(servers, topic):
    async with ottla.connect(servers) as client, client.producer(on_error="raise") as producer:
        await client.admin.create_topic(topic, partitions=1, config=RULES["key"][0])
        futures = [
            producer.send_columns_nowait(topic, [b"a", b"b"], [KEY, KEY]),
            producer.send_columns_nowait(topic, [b"-", b"-", b"c"], [None, None, KEY]),
            producer.send_nowait(topic, b"-", KEY, **RULES["future"][1]),
            producer.send_columns_nowait(topic, [b"d"], [KEY]),
        ]
        with pytest.raises(ottla.DeliveryFailed, match="3 records failed"):
            await producer.flush()
    codes = [future.exception() and future.exception().error for future in futures]
    assert codes == [None, ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP, None]
    assert [record.value for record in await stored_in(servers, topic)] == [b"a", b"b", b"c", b"d"]


async def test_a_transaction_commits_after_the_limit_of_batches_was_lowered(servers, topic):
    values = [b"%040d" % number for number in range(100)]
    async with ottla.connect(servers) as client, client.transaction(topic, batch_size=2_000) as transaction:
        await client.admin.create_topic(topic, partitions=1)
        await transaction.send(topic, values[0])
        await set_unnoticed(servers, topic, RULES["size"][0])
        await transaction.send_columns(topic, values[1:])
    await until(lambda: stored_in(servers, topic), accept=lambda records: [each.value for each in records] == values)


# --- with lost responses ----------------------------------------------------------------------------------------------


def refuse_marked(brokers, *, names, from_batch=0):
    """Make the leader refuse batches with a value that starts with "!". As a real one, it checks sequences later."""
    node = brokers.nodes[1]
    produce, seen = node._produce_one, []

    def checked(target, data, event):
        seen.append(data)
        errors = [(at, "marked") for at, each in enumerate(RecordBatch.parse(data).records()) if each.value[:1] == b"!"]
        if not errors or len(seen) <= from_batch or isinstance(event, ErrorCode):
            return produce(target, data, event)
        named = tuple(errors[:names])
        return ProduceResult(target.topic_id, target.partition, ErrorCode.INVALID_RECORD, record_errors=named)

    node._produce_one = checked


async def outcomes_of(brokers, values, **options):
    async with ottla.connect(brokers.servers) as client, client.producer(**options, on_error="log") as producer:
        return await asyncio.gather(*[producer.send_nowait("t", value) for value in values], return_exceptions=True)


@pytest.mark.parametrize("seed", range(12))
async def test_outcomes_are_true_whichever_responses_are_lost(seed, monkeypatch):
    monkeypatch.setattr(sender, "backoff_s", lambda *_: 0.001)
    rng = Random(seed)
    values = [b"!" * (rng.random() < 0.15) + b"%d" % number for number in range(60)]
    events = ["drop", "drop_first", "late", ErrorCode.NOT_ENOUGH_REPLICAS]
    async with FakeCluster(1) as brokers:
        brokers.create("t")
        refuse_marked(brokers, names=rng.choice([0, 1, 99]), from_batch=rng.choice([0, 0, 1, 4]))
        brokers.script.extend(rng.choice(events) if rng.random() < 0.2 else None for _ in range(30))
        outcomes = await outcomes_of(brokers, values, batch_size=rng.choice([120, 250, 2_000]))
        stored = [record.value for record in await stored_in(brokers.servers, "t")]
    assert stored == [value for value in values if value in stored]
    is_in_doubt = False  # the batches behind one with an unknown outcome may fail too
    for value, outcome in zip(values, outcomes, strict=True):
        if not isinstance(outcome, Exception):
            assert stored[outcome.offset] == value
        elif "may" in str(outcome):
            is_in_doubt = True
        else:
            assert value not in stored
            assert value.startswith(b"!") or is_in_doubt


@pytest.mark.parametrize("event", ["drop", ErrorCode.NOT_LEADER_OR_FOLLOWER])
async def test_a_failover_beside_a_refusal_fails_no_valid_record(event):
    values = [b"!" if number == 2 else b"%d" % number for number in range(30)]
    async with FakeCluster(1) as brokers:
        brokers.create("t")
        refuse_marked(brokers, names=1)
        brokers.script.extend([event] * 2)
        outcomes = await outcomes_of(brokers, values, batch_size=200)
    assert [each.offset for each in outcomes[:2] + outcomes[3:]] == list(range(29))


async def test_a_part_is_not_taken_for_the_retry_of_another():
    async with FakeCluster(1) as brokers:
        brokers.create("t")
        refuse_marked(brokers, names=1, from_batch=2)
        brokers.script.extend([ErrorCode.MESSAGE_TOO_LARGE, "late"])
        outcomes = await outcomes_of(brokers, [b"!", b"a"])
    assert all("may have been stored" in str(each) for each in outcomes)


async def test_invalid_records_do_not_use_up_producer_ids():
    async with (
        FakeCluster(1) as brokers,
        ottla.connect(brokers.servers) as client,
        client.producer(on_error="log") as producer,
    ):
        brokers.create("t")
        refuse_marked(brokers, names=1)
        for offset in range(3):
            producer.send_nowait("t", b"!")
            assert (await producer.send("t", b"a")).offset == offset
        assert len(brokers.asked(InitProducerIdRequest)) == 1
