"""Every batch is validated, topics with a codec use it, and batches keep their order."""

import asyncio
import random

import pytest
from structlog.testing import capture_logs

from ottla.broker.api import batch_validator
from ottla.broker.api.batch_validator import ON_LOOP_BYTES_MAX, BatchSource, BatchValidator
from ottla.broker.api.produce import DelayedProduce
from ottla.common.compiled import IS_COMPILED
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.compression import Compression
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.model import Offset, ProducerEpoch, ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import ProduceRequest
from ottla.raft.metadata.commands import AlterConfigs, ConfigChange, LongConfigChange
from ottla.raft.metadata.feature_levels import NEWEST
from ottla.raft.metadata.results import Done

from ...compatibility.differential.batches import Batch, Record
from ...log.builders import NOW_MS
from ..producing import context_of, response_to
from ..small_quorum import TOPIC, A, OneBroker, SmallQuorum


def records(key: bytes | None, *, sequence: int = 0, size: int = 10, codec: Compression = Compression.NONE) -> bytes:
    builder = BatchBuilder(codec)
    builder.append(key, b"v" * size, timestamp_ms=1)
    return builder.build(ProducerId(1), ProducerEpoch(0), sequence, Offset(0), None, False)


def set_policy(broker: OneBroker, policy: str) -> None:
    broker.quorum.decide(AlterConfigs(TOPIC, "", (ConfigChange("cleanup.policy", "set", policy),), level=NEWEST))
    broker.manager.apply_image(broker.quorum.image)


@pytest.fixture
async def broker() -> OneBroker:
    quorum = SmallQuorum(A, flush="os")
    quorum.create("t", TOPIC, A)
    broker = OneBroker(quorum)
    await broker.start()
    set_policy(broker, "compact")
    return broker


class Producer:
    def __init__(self, broker: OneBroker) -> None:
        self.broker = broker
        self.source = BatchSource()
        self.validator = BatchValidator(broker.manager.run_blocking, None, broker.manager.clock)

    def send(self, data: bytes, *, acks: int = -1, timeout_ms: int = 60_000) -> DelayedProduce:
        request = ProduceRequest(acks, timeout_ms, ())
        pending = DelayedProduce(context_of(self.broker, self.validator), request, self.source)
        pending.append(TOPIC, 0, data)
        return pending

    async def errors(self, *pending: DelayedProduce) -> list[ErrorCode]:
        return [(await response_to(one)).partitions[0].error for one in pending]


BIG = ON_LOOP_BYTES_MAX + 1
OFF_LOOP = Compression.GZIP if IS_COMPILED else Compression.NONE
"""The codec with which a big batch goes to the executor."""


async def test_compiled_a_big_uncompressed_batch_is_validated_on_the_event_loop(broker: OneBroker) -> None:
    producer = Producer(broker)
    pending = producer.send(records(b"k", size=BIG))
    assert broker.replica().log.log_end_offset == int(IS_COMPILED)
    assert await producer.errors(pending) == [ErrorCode.NONE]


@pytest.mark.parametrize(("size", "codec"), [(10, Compression.NONE), (BIG, Compression.NONE), (10, Compression.ZSTD)])
async def test_a_record_without_a_key_is_refused(broker: OneBroker, size: int, codec: Compression) -> None:
    producer = Producer(broker)
    good = producer.send(records(b"k", size=size, codec=codec))
    bad = producer.send(records(None, sequence=1, size=size, codec=codec))
    assert await producer.errors(good, bad) == [ErrorCode.NONE, ErrorCode.INVALID_RECORD]
    assert broker.replica().log.log_end_offset == 1


async def test_an_ordinary_topic_accepts_records_without_keys(broker: OneBroker) -> None:
    set_policy(broker, "delete")
    producer = Producer(broker)
    assert await producer.errors(producer.send(records(None, size=BIG))) == [ErrorCode.NONE]


@pytest.mark.parametrize("count", [2, 3_000])
@pytest.mark.parametrize("codec", list(Compression))
async def test_an_unreadable_batch_is_refused_after_many_valid_ones(
    broker: OneBroker, codec: Compression, count: int
) -> None:
    set_policy(broker, "delete")
    producer, same = Producer(broker), [Record(1, value=bytes(10))] * count
    good = Batch(same, codec).encode()
    one_too_many = Batch(same, codec, header={"count": count + 1, "last_offset_delta": count}).encode()
    pending = [producer.send(data) for data in [*[good] * 20, one_too_many, good]]
    assert await producer.errors(*pending) == [*[ErrorCode.NONE] * 20, ErrorCode.INVALID_RECORD, ErrorCode.NONE]
    assert producer.validator.counts == {"valid": 21, "corrected": 0, "refused": 1}
    assert broker.replica().log.log_end_offset == 21 * count


@pytest.mark.parametrize(
    ("codec", "random_bytes", "zero_bytes", "is_on_loop"),
    [
        (Compression.LZ4, 200_000, 700_000, True),
        (Compression.SNAPPY, 200_000, 700_000, True),
        (Compression.ZSTD, 200_000, 700_000, True),
        (Compression.ZSTD, 200_000, 900_000, False),
        (Compression.ZSTD, 1_000, 700_000, False),
        (Compression.GZIP, 200_000, 0, False),
    ],
)
async def test_compiled_only_a_batch_that_decompresses_quickly_is_validated_on_the_event_loop(
    broker: OneBroker, monkeypatch, codec: Compression, random_bytes: int, zero_bytes: int, is_on_loop: bool
) -> None:
    monkeypatch.setattr(batch_validator, "IS_COMPILED", True)
    value = random.Random(0).randbytes(random_bytes) + bytes(zero_bytes)
    builder, producer = BatchBuilder(codec), Producer(broker)
    builder.append(b"k", value, timestamp_ms=1)
    pending = producer.send(builder.build())
    assert broker.replica().log.log_end_offset == int(is_on_loop)
    assert await producer.errors(pending) == [ErrorCode.NONE]


async def test_only_the_first_invalid_batch_of_a_client_is_logged(broker: OneBroker) -> None:
    set_policy(broker, "delete")
    validator, good = Producer(broker).validator, Batch([Record(NOW_MS)] * 2).encode()
    unset = Batch([Record(NOW_MS)] * 2, header={"max_timestamp": -1}).encode()
    equal_offsets = Batch([Record(NOW_MS, offset_delta=0)] * 2).encode()
    with capture_logs() as logs:
        corrected, *refused = (
            validator.admit(broker.replica(), memoryview(data), BatchSource("host", client), NOW_MS)
            for data, client in ((unset, "a"), (equal_offsets, "a"), (equal_offsets, "b"))
        )
    assert corrected.buffer == good
    assert [each.error for each in refused] == [ErrorCode.INVALID_RECORD] * 2
    assert [(each["event"], each["client"]) for each in logs] == [("produce.invalid_batch", name) for name in "ab"]
    assert validator.counts == {"valid": 0, "corrected": 1, "refused": 2}


async def test_no_batch_is_stored_that_followers_could_not_fetch(broker: OneBroker) -> None:
    set_codec(broker, "uncompressed")
    producer = Producer(broker)
    producer.validator = BatchValidator(None, None, broker.manager.clock, batch_bytes_max=1000)
    sent = records(b"k", size=1000, codec=Compression.GZIP)
    assert await producer.errors(producer.send(sent)) == [ErrorCode.MESSAGE_TOO_LARGE]


async def test_small_batches_wait_behind_a_large_one(broker: OneBroker) -> None:
    producer = Producer(broker)
    broker.executor.free.clear()
    pending = [producer.send(records(b"k", sequence=n, size=BIG if n == 0 else 10, codec=OFF_LOOP)) for n in range(5)]
    assert broker.replica().log.log_end_offset == 0
    await broker.release()
    assert await producer.errors(*pending) == [ErrorCode.NONE] * 5, "in order, or sequences would not run on"
    assert broker.replica().log.log_end_offset == 5


@pytest.mark.parametrize("acks", [0, 1, -1])
async def test_who_gave_up_is_stored_all_the_same(broker: OneBroker, acks: int) -> None:
    producer = Producer(broker)
    broker.executor.free.clear()
    pending = producer.send(records(b"k", size=BIG, codec=OFF_LOOP), acks=acks, timeout_ms=1)
    if acks:
        assert await producer.errors(pending) == [ErrorCode.REQUEST_TIMED_OUT]
    await broker.release()
    while broker.replica().log.log_end_offset == 0:
        await asyncio.sleep(0)
    assert not len(broker.replica()._acks), "and nobody waits for it any longer"


async def test_waiters_are_notified_when_the_inspection_fails(broker: OneBroker) -> None:
    async def broken(call):  # type: ignore[no-untyped-def]
        await asyncio.sleep(0)
        raise RuntimeError("the executor is gone")

    producer = Producer(broker)
    producer.validator = BatchValidator(broken, None, broker.manager.clock)
    pending = [producer.send(records(b"k", sequence=n, size=BIG, codec=OFF_LOOP)) for n in range(3)]
    assert await producer.errors(*pending) == [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 3
    for task in list(producer.validator._tasks):
        with pytest.raises(RuntimeError):
            await task


# --- compression.type ------------------------------------------------------------------------------------------------


def set_codec(broker: OneBroker, codec: str) -> None:
    changes = (LongConfigChange("compression.type", "set", codec), LongConfigChange("cleanup.policy", "set", "delete"))
    assert broker.quorum.decide(AlterConfigs(TOPIC, "", changes, level=NEWEST)) == Done()
    broker.manager.apply_image(broker.quorum.image)


def stored(broker: OneBroker) -> list[RecordBatch]:
    log = broker.replica().log
    found = list(batches_in(log.read(Offset(0), 1 << 20, log.log_end_offset)))
    for batch in found:
        batch.verify_crc()
    return found


@pytest.mark.parametrize("size", [10, BIG])
@pytest.mark.parametrize("sent", [Compression.NONE, Compression.GZIP])
@pytest.mark.parametrize("codec", ["uncompressed", "gzip", "snappy", "lz4", "zstd"])
async def test_batches_are_stored_in_the_codec_of_their_topic(
    broker: OneBroker, codec: str, sent: Compression, size: int
) -> None:
    set_codec(broker, codec)
    producer = Producer(broker)
    pending = [producer.send(records(b"k", sequence=n, size=size, codec=sent)) for n in range(3)]
    assert await producer.errors(*pending) == [ErrorCode.NONE] * 3
    batches = stored(broker)
    wanted = Compression.NONE if codec == "uncompressed" else Compression[codec.upper()]
    assert [(b.compression, b.base_offset, b.producer_id, b.base_sequence) for b in batches] == [
        (wanted, n, 1, n) for n in range(3)
    ]
    assert [record.value for batch in batches for record in batch.records()] == [b"v" * size] * 3


async def test_a_retry_is_recognised_whatever_the_codec_was(broker: OneBroker) -> None:
    producer = Producer(broker)
    sent = records(b"k", size=BIG)
    for codec in ("lz4", "zstd", "producer"):
        set_codec(broker, codec)
        response = await response_to(producer.send(sent))
        assert [(one.error, one.base_offset) for one in response.partitions] == [(ErrorCode.NONE, 0)]
    assert [batch.compression for batch in stored(broker)] == [Compression.LZ4]


async def test_a_codec_leaves_a_large_batch_to_the_executor(broker: OneBroker) -> None:
    set_codec(broker, "lz4")
    producer = Producer(broker)
    broker.executor.free.clear()
    pending = [producer.send(records(b"k", sequence=n, size=BIG if n == 0 else 10)) for n in range(3)]
    assert broker.replica().log.log_end_offset == 0
    set_codec(broker, "producer")  # later batches must still wait for their turn
    pending.append(producer.send(records(b"k", sequence=3)))
    assert broker.replica().log.log_end_offset == 0
    await broker.release()
    assert await producer.errors(*pending) == [ErrorCode.NONE] * 4


async def test_a_damaged_batch_is_refused_and_not_encoded_again(broker: OneBroker) -> None:
    set_codec(broker, "gzip")
    damaged = bytearray(records(b"k"))
    damaged[-3] ^= 1
    producer = Producer(broker)
    assert await producer.errors(producer.send(bytes(damaged))) == [ErrorCode.CORRUPT_MESSAGE]


async def test_a_batch_that_grows_above_the_limit_is_refused(broker: OneBroker) -> None:
    set_codec(broker, "uncompressed")
    sent = records(b"k", size=2_000_000, codec=Compression.ZSTD)
    assert len(sent) < 2_000
    producer = Producer(broker)
    assert await producer.errors(producer.send(sent)) == [ErrorCode.MESSAGE_TOO_LARGE]


def configure(broker: OneBroker, configs: dict[str, str]) -> None:
    changes = tuple(LongConfigChange(name, "set", value) for name, value in configs.items())
    assert broker.quorum.decide(AlterConfigs(TOPIC, "", changes, replace=True, level=NEWEST)) == Done()
    broker.manager.apply_image(broker.quorum.image)


@pytest.mark.parametrize(("codec", "fast", "small"), [("gzip", 1, 9), ("lz4", 9, 17), ("zstd", -131072, 19)])
async def test_the_topics_level_decides_how_well_a_batch_is_compressed(
    broker: OneBroker, codec: str, fast: int, small: int
) -> None:
    producer, builder = Producer(broker), BatchBuilder()
    builder.append(None, b" ".join(b"%d" % (number * number % 977) for number in range(4_000)), timestamp_ms=1)
    for level in (fast, small):
        configure(broker, {"compression.type": codec, f"compression.{codec}.level": str(level)})
        assert await producer.errors(producer.send(builder.build())) == [ErrorCode.NONE]
    first, second = stored(broker)
    assert first.size_bytes > second.size_bytes
    assert [record.value for record in first.records()] == [record.value for record in second.records()]


async def test_only_records_of_compressed_batches_have_a_limit_of_their_own(broker: OneBroker) -> None:
    """Kafka 4.4 draws the line at the same sizes."""
    configure(broker, {"max.decompressed.message.bytes": "1000"})
    producer = Producer(broker)
    sent = ((2_000, Compression.NONE), (993, Compression.GZIP), (994, Compression.GZIP))
    pending = [producer.send(records(None, sequence=n, size=size, codec=codec)) for n, (size, codec) in enumerate(sent)]
    assert await producer.errors(*pending) == [ErrorCode.NONE, ErrorCode.NONE, ErrorCode.INVALID_RECORD]
