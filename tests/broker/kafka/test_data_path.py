"""Produce and Fetch need no task, and respond with the bytes that kio writes. A metric counts the exceptions."""

import asyncio
import random
import struct
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from operator import attrgetter
from typing import Any
from uuid import UUID

import pytest

from ottla.broker.api.produce import DelayedProduce
from ottla.broker.kafka import data_path
from ottla.broker.kafka.apis import produce as produce_api
from ottla.broker.kafka.apis.produce import decode_produce
from ottla.broker.kafka.codec.frames import read_header
from ottla.broker.kafka.codec.messages import decode
from ottla.broker.kafka.versions import SUPPORTED_VERSIONS, ApiKey, advertised
from ottla.broker.security.audit import Audit
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.protocol.primitives import Cursor, Malformed
from tests.log.builders import batch as built_batch

from ..small_quorum import a_batch
from .both_paths import PARTITIONS, Paths, create, fetch, produce
from .damaged_frames import spoilt
from .kio_bytes import body_of, frame_of, inner, on_the_wire, read_response, request_class, split_header
from .node import Raw
from .secured_node import connected

pytestmark = pytest.mark.slow

SIZES = (10, 10, 300, 40_000, 10, 70_000, 300)
"""Of the batches in the first two partitions of the topic "filled". Large ones are sent from their file."""
FETCH_VERSIONS = range(13, SUPPORTED_VERSIONS[ApiKey.FETCH].newest + 1)
PRODUCE_VERSIONS = range(3, SUPPORTED_VERSIONS[ApiKey.PRODUCE].newest + 1)


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True, offsets_topic_num_partitions=1, transaction_state_log_num_partitions=1) as running:
        yield running


@pytest.fixture(scope="module")
def filled(servers: LocalCluster) -> UUID:
    topic_id = create(servers, "filled")
    with Raw(servers.kafka_servers[0]) as raw:
        for partition in (0, 1):
            for size in SIZES:
                raw.ask(produce("filled", a_batch(b"x" * size, 2), partition=partition))
    with sync.connect(servers) as client:
        client.admin.delete_records("filled", {1: 3})
    return topic_id


@pytest.fixture
def raw(servers: LocalCluster) -> Iterator[Raw]:
    with Raw(servers.kafka_servers[0]) as connection:
        yield connection


@pytest.fixture
def paths(monkeypatch: pytest.MonkeyPatch, raw: Raw) -> Paths:
    paths = Paths(monkeypatch)
    raw.ask(produce("none", b""))  # shows the node's view
    paths.handled = 0
    return paths


def any_fetch(topic_id: UUID, rng: random.Random) -> Any:
    def mostly(fast: list[Any], *rare: Any) -> Any:
        return rng.choice(rare if rng.random() < 0.08 else fast)

    partitions = [
        {
            "partition": mostly([0, 1, 2], 3, -1),
            "current_leader_epoch": mostly([-1, 0], 1),
            "fetch_offset": mostly([0, 3, 4, 6, 7, 10, 13, 14], 15, -1) if number < 2 else 0,
            "last_fetched_epoch": mostly([-1, 0], 1),
            "partition_max_bytes": mostly([1, 1_000, 100_000, 1 << 20], 0, -1),
        }
        for number in range(rng.choice([1, 1, 2, 3]))
    ]
    return fetch(
        mostly([topic_id], UUID(int=1)),
        *partitions,
        version=rng.choice(FETCH_VERSIONS),
        min_bytes=mostly([1, 1, 0], 200_000, -1),
        max_bytes=mostly([1, 1_000, 100_000, 1 << 22], 0, -1),
        isolation_level=mostly([0, 1], 2),
        session_id=mostly([0], 5),
        session_epoch=-1,
        rack_id=mostly([""], "a"),
    )


@pytest.mark.interpreted
def test_fetches_get_the_same_bytes_with_and_without_a_cache_and_a_task(
    seed: int, servers: LocalCluster, filled: UUID, raw: Raw, paths: Paths
) -> None:
    rng = random.Random(seed + 1)
    for _ in range(300):
        frame = frame_of(any_fetch(filled, rng))
        with Raw(servers.kafka_servers[0]) as fresh, pytest.MonkeyPatch.context() as patch:
            patch.setattr(data_path.DataPath, "begin", lambda *_: None)
            general, expected = paths.exchange(fresh, frame, "filled")
        cached, counted = paths.exchange(raw, frame, "filled")  # second, since an evicted page costs another read
        assert cached == general, frame
        assert counted.pop("reads", 0) <= expected.pop("reads", 0)
        assert counted == expected, frame


@pytest.mark.parametrize("version", FETCH_VERSIONS)
@pytest.mark.interpreted
def test_the_fetch_of_an_ordinary_consumer_needs_no_task(filled: UUID, raw: Raw, paths: Paths, version: int) -> None:
    asked = fetch(filled, {}, {"partition": 2}, version=version, max_wait=timedelta(seconds=30), isolation_level=1)
    first, second = raw.ask(asked).responses[0].partitions
    assert (first.high_watermark, len(first.records) > 2 * sum(SIZES), second.records) == (2 * len(SIZES), True, b"")
    assert paths.handled == 1


def test_tags_of_a_partition_are_not_taken_for_other_fields(filled: UUID, raw: Raw, paths: Paths) -> None:
    frame = bytearray(frame_of(fetch(filled, {})))
    frame[-5] = 1  # the tags would take the rest of the request
    raw.send(bytes(frame))
    assert raw.receive() is None


@pytest.mark.interpreted
def test_unread_responses_leave_capacity_for_one_batch(
    filled: UUID, raw: Raw, paths: Paths, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(paths.view.api.reads.pacer, "response_bytes_max", lambda: 1)
    records = raw.ask(fetch(filled, {})).responses[0].partitions[0].records
    assert (len(records), paths.handled) == (len(a_batch(b"x" * SIZES[0], 2)), 1)


@pytest.mark.interpreted
def test_a_reader_of_committed_records_learns_of_transactions(servers: LocalCluster, raw: Raw, paths: Paths) -> None:
    topic_id = create(servers, "ledger")

    def read(offset: int) -> Any:
        return raw.ask(fetch(topic_id, {"fetch_offset": offset}, isolation_level=1)).responses[0].partitions[0]

    builder = BatchBuilder()
    builder.append(None, b"first", timestamp_ms=int(time.time() * 1000))  # an old one would end its segment
    raw.ask(produce("ledger", first := builder.build()))
    with sync.connect(servers) as client, suppress(ZeroDivisionError), client.transaction("t") as transaction:
        transaction.send("ledger", b"undone", partition=0)
        transaction.flush()
        before = paths.handled
        found = read(0)
        assert (found.high_watermark, found.last_stable_offset, len(found.records)) == (2, 1, len(first))
        assert paths.handled == before + 1
        raise ZeroDivisionError  # aborts the transaction
    waiting = fetch(topic_id, {"fetch_offset": 1}, isolation_level=1, max_wait=timedelta(seconds=30))
    assert raw.ask(waiting).responses[0].partitions[0].records
    assert [each.first_offset for each in read(1).aborted_transactions] == [1]


def test_produces_get_the_bytes_that_kio_writes(seed: int, servers: LocalCluster, raw: Raw, paths: Paths) -> None:
    create(servers, "varied", config={"max.message.bytes": "50000"})
    rng, sequence, errors, ends = random.Random(seed + 2), 0, set(), Counter()
    for _ in range(300):
        sequence = max(0, sequence + rng.choice([1, 1, 1, 0, -1, 2]))
        batch = a_batch(b"x" * rng.choice([0, 60, 200, 20_000, 60_000]), 1, rng.choice([None, (7, 0, sequence)]))
        batch = rng.choice([batch] * 9 + [batch[:-1] + b"?", b"\1" + batch[1:], batch[:22], batch[:30], b"", None])
        version, partition = rng.choice(PRODUCE_VERSIONS), rng.choice([0] * 9 + [1, PARTITIONS, -1])
        more = {"acks": rng.choice([-1] * 9 + [1, 2])}
        if partition not in range(PARTITIONS):
            more["acks"] = 2  # or the node would wait for the partition to appear
        frame, counted = paths.exchange(raw, frame_of(produce("varied", batch, version, partition, **more)), "varied")
        _, body = split_header(ApiKey.PRODUCE, version, frame)
        response = read_response(ApiKey.PRODUCE, version, body)
        [topic] = response.responses
        [result] = topic.partition_responses
        assert (body_of(response), topic.name, result.index, counted["produce"]) == (body, "varied", partition, 1)
        if counted["messages_in"]:
            assert (result.error_code, result.base_offset, counted["bytes_in"]) == (0, ends[partition], len(batch))
            ends[partition] += 1
        else:
            assert result.base_offset in ([-1] if result.error_code else range(ends[partition]))
        errors.add(int(result.error_code))
    assert errors >= {0, 2, 10, 45, 87}
    assert paths.handled == 300


def test_the_time_of_the_append_is_reported(servers: LocalCluster, raw: Raw, paths: Paths) -> None:
    topic_id = create(servers, "stamped", config={"message.timestamp.type": "LogAppendTime"})
    raw.send(frame_of(produce("stamped", a_batch())))
    response = raw.receive()
    assert paths.handled == 1
    stored = raw.ask(fetch(topic_id, {})).responses[0].partitions[0].records
    assert stored[35:43] in response  # the batch's largest timestamp


@pytest.mark.interpreted
def test_responses_of_mixed_requests_keep_their_order(seed: int, servers: LocalCluster, raw: Raw, paths: Paths) -> None:
    topic_id, rng = create(servers, "mixed"), random.Random(seed + 3)
    kinds = [produce("mixed", a_batch()), produce("mixed", a_batch(), acks=1), fetch(topic_id, {})]
    for _ in range(50):
        asked = rng.choices(kinds, k=4)
        raw.write(b"".join(on_the_wire(frame_of(each, correlation_id=n)) for n, each in enumerate(asked)))
        assert [struct.unpack_from(">i", raw.receive())[0] for _ in asked] == [0, 1, 2, 3]
    assert paths.handled == 200


@pytest.mark.parametrize("versions", [(11,), (11, 8)])
def test_produces_that_wait_for_syncs_all_get_responses(servers: LocalCluster, raw: Raw, versions: tuple[int]) -> None:
    create(servers, name := f"synced-{len(versions)}", config={"flush": "ack"})
    for number in range(505):
        if number < 500:
            raw.send(frame_of(produce(name, a_batch(), versions[number % len(versions)]), correlation_id=number))
        if number >= 5:
            assert struct.unpack_from(">i", raw.receive()) == (number - 5,)


def test_produce_requests_are_decoded_as_their_schema_says(seed: int) -> None:
    rng, accepted = random.Random(seed + 4), 0
    for _ in range(2_000):
        asked = produce("t" * rng.choice([1, 126, 127]), a_batch(b"x" * rng.choice([0, 60, 17_000])))
        body = spoilt(body_of(asked), rng)
        try:
            read = decode(ApiKey.PRODUCE, 11, memoryview(body))
        except Malformed:
            continue
        accepted += 1
        named = [topic for topic in read.topic_data if topic.partition_data]
        topics = [(topic.name, [(each.index, each.records) for each in topic.partition_data]) for topic in named]
        timeout_ms = read.timeout // timedelta(milliseconds=1)
        assert decode_produce(body, 0, 11) == (read.transactional_id, read.acks, timeout_ms, topics)
    assert accepted > 100


def test_headers_are_decoded_as_a_cursor_reads_them(seed: int) -> None:
    def by_cursor(frame: bytes) -> object:
        cursor = Cursor(frame)
        key, version, correlation_id = cursor.int16(), cursor.int16(), cursor.int32()
        if key < 0 or not advertised(ApiKey(key))[0] <= version <= SUPPORTED_VERSIONS[key].newest:
            return None
        client_id = cursor.string(False) or ""
        cursor.tags(version >= SUPPORTED_VERSIONS[key].flexible)
        return key, version, correlation_id, client_id[:255], cursor.position, True

    def outcome(read: Any, frame: bytes) -> object:
        try:
            return read(frame)
        except Malformed:
            return None

    rng, frames = random.Random(seed + 5), []
    fields = attrgetter("key", "version", "correlation_id", "client_id", "body_at", "is_supported")
    for _ in range(5_000):
        name = rng.choice([b"", b"id", "größe".encode(), b"x" * 255, b"x" * 256, b"\xff"])
        length = rng.choice([len(name)] * 9 + [-1, len(name) + 1, len(name) + 3])
        frame = struct.pack(">hhih", rng.randrange(-1, 3), rng.randrange(-1, 19), 7, length) + name
        frames.append((frame + rng.choice([b"", b"\0", b"\0ab", b"\1\0\1x"]))[: rng.choice([9] + [999] * 9)])
    found = [outcome(lambda data: fields(read_header(data)), frame) for frame in frames]
    assert sum(header is not None for header in found) > 300
    assert found == [outcome(by_cursor, frame) for frame in frames]


def fallbacks(paths: Paths) -> Counter[str]:
    """Return the exported counters by reason."""
    families = paths.view.api._metrics.collect()
    samples = next(family for family in families if family.name == "ottla_data_path_fallbacks").samples
    assert {sample.name for sample in samples} == {"ottla_data_path_fallbacks_total"}
    return Counter({sample.labels["reason"]: sample.value for sample in samples})


def test_ordinary_requests_are_no_fallbacks(servers: LocalCluster, raw: Raw, paths: Paths) -> None:
    for name in ("one", "two"):
        create(servers, name)
    before = fallbacks(paths)
    for version in PRODUCE_VERSIONS:
        both = tuple(produce(name, a_batch(), version).topic_data[0] for name in ("one", "two"))
        raw.send(frame_of(produce("one", a_batch(), version, acks=0)))
        for acks in (1, -1):
            response = raw.ask(produce("", b"", version, acks=acks, topic_data=both))
            assert [topic.partition_responses[0].error_code for topic in response.responses] == [0, 0]
    schema = request_class(ApiKey.FETCH, 4)
    partition = inner(schema, "topics", "partitions")(partition=0, fetch_offset=0, partition_max_bytes=1)
    topics = tuple(inner(schema, "topics")(topic=name, partitions=(partition,)) for name in ("one", "two"))
    assert raw.ask(schema(max_wait=timedelta(0), min_bytes=1, topics=topics)).responses[0].partitions[0].records
    assert fallbacks(paths) == before


def wide_produce(partitions: dict[str, list[int]]) -> Any:
    singles = {
        name: [produce(name, a_batch(), partition=number).topic_data[0] for number in numbers]
        for name, numbers in partitions.items()
    }
    topics = [
        replace(each[0], partition_data=tuple(one.partition_data[0] for one in each)) for each in singles.values()
    ]
    return produce("", b"", topic_data=tuple(topics))


@pytest.mark.interpreted
def test_a_produce_of_many_partitions_takes_several_turns_and_is_not_overtaken(
    servers: LocalCluster, raw: Raw, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("wide-a", "wide-b"):
        create(servers, name)
    append, turn, appended = DelayedProduce.append, [], []

    def append_in_a_turn(pending: DelayedProduce, *arguments: Any) -> None:
        if not turn:
            asyncio.get_running_loop().call_soon(lambda: (widths.append(len(turn)), turn.clear()))
        turn.append(arguments)
        appended.append(arguments)
        append(pending, *arguments)

    widths: list[int] = []
    monkeypatch.setattr(DelayedProduce, "append", append_in_a_turn)
    monkeypatch.setattr(produce_api, "PARTITIONS_AT_ONCE", 2)
    wide, last = wide_produce({"wide-a": [0, 1, 2], "wide-b": [0, 1, 2]}), produce("wide-b", a_batch(), partition=2)
    raw.write(b"".join(on_the_wire(frame_of(replace(each, acks=0))) for each in (wide, last)))
    response = raw.ask(wide)
    assert [arguments[1] for arguments in appended[:7]] == [0, 1, 2, 0, 1, 2, 2]
    offsets = {topic.name: [each.base_offset for each in topic.partition_responses] for topic in response.responses}
    assert offsets == {"wide-a": [1, 1, 1], "wide-b": [1, 1, 2]}
    assert max(widths) <= 3, "two of a wide request, and the one that follows it"


def test_fallbacks_are_counted_by_reason(servers: LocalCluster, raw: Raw, paths: Paths) -> None:
    topic_id = create(servers, "recompressed", config={"compression.type": "gzip"})
    transactional = built_batch(producer=(7, 0, 0), transactional=True)
    requests = {
        "validation": produce("recompressed", a_batch(bytes(100_000))),
        "transaction": produce("recompressed", transactional, transactional_id="unknown"),
        "new_partition": produce("recompressed", a_batch(), partition=PARTITIONS),
        "many_partitions": wide_produce({"recompressed": [0] * 501}),
        "large_fetch": fetch(topic_id, *[{}] * 2_100),
        "general_commit": request_class(ApiKey.OFFSET_COMMIT, 2)(group_id="g", member_id="", topics=()),
    }
    assert set(requests) == set(fallbacks(paths))
    for reason, request in requests.items():
        before = fallbacks(paths)
        raw.ask(request)
        assert fallbacks(paths) - before == {reason: 1}


@pytest.mark.interpreted
def test_logins_permissions_and_quotas_apply_without_a_fallback(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    paths, used, secret = Paths(monkeypatch), [], tmp_path / "cluster.key"
    monkeypatch.setattr(Audit, "used", lambda self, asking, lack: used.append((asking.principal, *lack)))
    secret.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, secret_file=str(secret), audit_data=True) as servers:
        asked = produce("t", a_batch()), fetch(create(servers, "t"), {})
        with sync.connect(servers) as client:
            for name in ("a", "nobody", "admin"):
                client.admin.add_user(name, "secret", is_super=name == "admin")
            client.admin.grant("a", "produce", "t")
            client.admin.grant("a", "read", "topic:t")
            client.admin.set_security_mode("on")

        def errors(user: str) -> tuple[int, int]:
            with connected(servers, user) as raw:
                produced, fetched = (raw.ask(each).responses[0] for each in asked)
            return produced.partition_responses[0].error_code, fetched.partitions[0].error_code

        assert (errors("a"), paths.handled) == ((0, 0), 2)
        assert [each for each in used if each[-1] == "t"] == [("User:a", op, "topic", "t") for op in ("write", "read")]
        assert (errors("nobody"), paths.handled) == ((29, 29), 4)
        for each in asked:
            with Raw(servers.kafka_servers[0]) as stranger:
                stranger.send(frame_of(each))
                assert stranger.receive() is None
            with connected(servers, "a") as raw:  # a second login has begun
                raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
                raw.send(frame_of(each))
                assert raw.receive() is None
        with sync.connect(servers, user="admin", password="secret") as client:
            client.admin.set_quota({"producer_byte_rate": 1 << 20}, user="a")
        assert (errors("a"), paths.handled) == ((0, 0), 6)
        assert fallbacks(paths).total() == 0
