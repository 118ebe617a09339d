"""What the fuzzer runs. To add a parser, add a row to TARGETS; ``mutated`` damages any valid message."""

from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from ottla.client.produce.partitioner import murmur2, partition_for_key
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import HEADER_SIZE
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.batch.validation import validate_records
from ottla.log.config import LogConfig

from .inputs import NOW_MS, any_buffer, batch, extreme, mutated, records


class Target(NamedTuple):
    """``generate`` returns the arguments of ``run``.

    The forms must agree on the ``repr`` of its result, which must show no address, or on the error with its message.
    """

    generate: Callable[[Random], tuple[Any, ...]]
    run: Callable[..., object]


HEADER_FIELDS = (
    *("base_offset", "last_offset", "next_offset", "size_bytes", "leader_epoch", "magic", "crc", "attributes"),
    *("base_timestamp", "max_timestamp", "producer_id", "producer_epoch", "last_sequence", "record_count"),
)
CONFIGS = (
    LogConfig(),
    LogConfig(cleanup_policy=frozenset({"compact"})),
    LogConfig(message_timestamp_type="LogAppendTime"),
    LogConfig(message_timestamp_before_max_ms=0, max_decompressed_message_bytes=100),
    LogConfig(message_timestamp_after_max_ms=2**63 - 1),
)


def fields_of(parsed: RecordBatch) -> list[object]:
    return [getattr(parsed, name) for name in HEADER_FIELDS]


def layout_input(rng: Random) -> tuple[Any, ...]:
    before = rng.randbytes(rng.randrange(9))
    data = before + mutated(rng, rng.randbytes(HEADER_SIZE + rng.randrange(3)))
    position = len(before) if rng.random() < 0.9 else extreme(rng)
    return any_buffer(rng, data), position, extreme(rng, 63), extreme(rng, 34)


def unpack_and_pack(data: Any, position: int, base_offset: Any, epoch: Any) -> object:
    """Reach the generated struct functions and their primitives, which only compiled modules can call."""
    header = RecordBatch.parse_header(data, position)
    return fields_of(header), bytes(header.stamped(base_offset, epoch)[0])


def batches_input(rng: Random) -> tuple[Any, ...]:
    data = b"".join(batch(rng) for _ in range(rng.randint(1, 2)))
    if rng.random() < 0.5:
        end = rng.choice((HEADER_SIZE, len(data)))
        data = mutated(rng, data[:end]) + data[end:]
    return (any_buffer(rng, data),)


def split_batches(data: Any) -> object:
    return [(fields_of(each), each.verify_crc(), bytes(each.buffer)) for each in batches_in(data)]


def builder_input(rng: Random) -> tuple[Any, ...]:
    some: list[Any] = records(rng)
    if rng.random() < 0.5:
        at = rng.randrange(len(some))
        key, value, headers, time_ms = some[at]
        time_ms = rng.choice((time_ms, abs(extreme(rng, 65))))
        some[at] = key and any_buffer(rng, key), value and any_buffer(rng, value), list(headers), time_ms
    numbers = [extreme(rng, bits) if rng.random() < 0.2 else 1 for bits in (70, 17, 33, 64, 33)]
    return some, rng.randint(0, len(some)), numbers


def build(some: list[Any], singles: int, numbers: list[Any]) -> bytes:
    builder = BatchBuilder()
    for key, value, headers, time_ms in some[:singles]:
        builder.append(key, value, headers, timestamp_ms=time_ms)
    if some[singles:]:
        builder.extend(*zip(*some[singles:], strict=True))
    return builder.build(*numbers)


TARGETS = {
    "layouts": Target(layout_input, unpack_and_pack),
    "batches": Target(batches_input, split_batches),
    "decoder": Target(lambda rng: (any_buffer(rng, batch(rng)),), lambda data: list(RecordBatch.parse(data).records())),
    "builder": Target(builder_input, build),
    "validation": Target(
        lambda rng: (any_buffer(rng, batch(rng)), rng.choice(CONFIGS)),
        lambda data, config: bytes(validate_records(RecordBatch.parse(data), config, NOW_MS)),
    ),
    "partitioner": Target(
        lambda rng: (any_buffer(rng, mutated(rng, b"\xff" * rng.randrange(40))), extreme(rng, 70) or 1),
        lambda key, count: (murmur2(key), partition_for_key(key, count)),
    ),
}
