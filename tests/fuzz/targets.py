"""What the fuzzer runs. To add a parser, add a row to TARGETS; ``mutated`` damages any valid message."""

import os
import struct
from collections.abc import Callable
from random import Random
from tempfile import TemporaryFile
from typing import Any, NamedTuple

from ottla.broker.kafka.versions import SUPPORTED_VERSIONS, ApiKey
from ottla.client.produce.partitioner import murmur2, partition_for_key
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import CRC_START, HEADER_SIZE
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.batch.validation import rules_of, validate_records, validated, validated_from_leader
from ottla.log.config import LogConfig
from ottla.log.environment.system_file import SystemFile
from ottla.log.errors import CorruptBatch
from ottla.log.partition.recent_batches import BATCH_BYTES_MAX, RecentBatches, RecentBudget
from ottla.log.segment.key_entries import ENTRY, BatchKeys, sorted_entries
from ottla.protocol.primitives import Cursor, Malformed

from . import messages, parsers
from .inputs import NOW_MS, any_buffer, batch, extreme, mutated, records
from .parsers import body_input, digest, message_input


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
    LogConfig(max_message_bytes=2_000, segment_bytes=500),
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


def index_entries(data: Any) -> object:
    reader, entries = BatchKeys(RecordBatch.parse(data)), b""
    while not reader.is_done:
        reader.step()
        entries += reader.entries(0)
    return entries, reader.next_offset


def replicated_input(rng: Random) -> tuple[Any, ...]:
    data, start = b"", rng.choice((0, 0, abs(extreme(rng, 63)), 2**63 - 2_003))
    for index in range(rng.randint(1, 3)):  # the CRC covers neither offset nor epoch
        one = batch(rng, is_valid=rng.random() < 0.7)
        data += (start + 1_000 * index).to_bytes(8) + one[8:12] + rng.choice((1, 1, 2)).to_bytes(4) + one[16:]
    data = mutated(rng, data[:HEADER_SIZE]) + data[HEADER_SIZE:] if rng.random() < 0.3 else data
    return any_buffer(rng, data), rng.choice((0, start, start, start + 1)), rng.choice((None, 0, 1, 2))


def use_recent_batches(rng: Random) -> object:
    """Append to and read from three logs that share a budget."""
    budget = RecentBudget(rng.choice((0, 1_000, 100_000)))
    logs = [(RecentBatches(budget), [abs(extreme(rng, 63))]) for _ in range(3)]
    events = []
    for _ in range(60):
        recent, ends = rng.choice(logs)
        base = ends[-1] + (rng.random() < 0.1)
        ends.append(base + rng.randint(1, 3))
        recent.add(base, ends[-1], rng.randbytes(1) * rng.choice((61, 100, BATCH_BYTES_MAX)))
        if rng.random() < 0.05:
            recent.clear()
        offset, bound = sorted(rng.choices([*ends[-4:], base + 1, -1, extreme(rng)], k=2))
        events.append((digest(recent.read(offset, rng.choice((100, 1 << 20, extreme(rng))), bound)), budget.free_bytes))
    return events


# --- primitives -------------------------------------------------------------------------------------------------------
# Only compiled modules can call log/primitives.pxd, so each target uses the simplest caller of its primitive.


def every_length(rng: Random) -> tuple[Any, ...]:
    """Return text of all lengths around a limit: none, a header's, or 4 KB with or without the bytes before a CRC."""
    first = rng.choice((0, HEADER_SIZE - CRC_START, 4096 - CRC_START - 9, 4096 - 9))
    text = "".join(rng.choices(rng.choice(("ab\0", "aö€\U0001f600")), k=64)).encode()
    text = (messages.often_damaged(rng, text) + text * 65)[: first + 18]
    return ([any_buffer(rng, text[:size]) for size in range(first, first + 19)],)


def checksums(contents: list[Any]) -> object:
    """The stored CRC is wrong, so the error has the computed one."""
    errors = []
    for content in contents:
        data = struct.pack(">qiibI", 0, len(content) + 9, 0, 2, 0) + content
        try:
            RecordBatch.parse(type(content)(data)).verify_crc()
        except CorruptBatch as error:
            errors.append(error)
    return errors


def write_all(contents: list[Any], fails: bool) -> object:
    with TemporaryFile() as temporary:
        file = SystemFile(temporary.fileno())
        if fails:
            file.descriptor = -1
        for content in contents:
            file.append_many([content])
        return digest(os.pread(temporary.fileno(), 1 << 20, 0))


def decode_all(contents: list[Any]) -> object:
    results: list[object] = []
    for content in contents:
        try:
            text = Cursor(type(content)(len(content).to_bytes(2) + content)).string(False)
            results.append(digest(text and text.encode()))
        except Malformed as error:
            results.append(error)
    return results


def copy_all(contents: list[Any]) -> object:
    return digest([Cursor(each, at).take(len(each) - at) for each in contents for at in (0, len(each) // 2, len(each))])


TARGETS = {
    "layouts": Target(layout_input, unpack_and_pack),
    "batches": Target(batches_input, split_batches),
    "decoder": Target(lambda rng: (any_buffer(rng, batch(rng)),), lambda data: list(RecordBatch.parse(data).records())),
    "batch_keys": Target(lambda rng: (any_buffer(rng, batch(rng)),), index_entries),
    "key_sort": Target(lambda rng: (bytes(rng.choices(b"\0\xff", k=ENTRY.size * rng.randrange(40))),), sorted_entries),
    "builder": Target(builder_input, build),
    "validation": Target(
        lambda rng: (any_buffer(rng, batch(rng)), rng.choice(CONFIGS)),
        lambda data, config: bytes(validate_records(RecordBatch.parse(data), rules_of(config), NOW_MS)),
    ),
    "partitioner": Target(
        lambda rng: (any_buffer(rng, mutated(rng, b"\xff" * rng.randrange(40))), extreme(rng, 70) or 1),
        lambda key, count: (murmur2(key), partition_for_key(key, count)),
    ),
    "validated": Target(
        lambda rng: (any_buffer(rng, messages.often_damaged(rng, batch(rng))), rng.choice(CONFIGS), rng.random() < 0.2),
        lambda data, config, by_coordinator: fields_of(validated(data, rules_of(config), NOW_MS, by_coordinator)),
    ),
    "replicated": Target(replicated_input, lambda *arguments: [*map(fields_of, validated_from_leader(*arguments))]),
    "recent_batches": Target(lambda rng: (rng,), use_recent_batches),
    "crc32c": Target(every_length, checksums),
    "pwrite": Target(lambda rng: (*every_length(rng), rng.random() < 0.1), write_all),
    "decode": Target(every_length, decode_all),
    "to_bytes": Target(every_length, copy_all),
    "cursor": Target(parsers.cursor_input, parsers.read_fields),
    "request_frames": Target(parsers.requests_input, parsers.split_requests),
    "request_header": Target(message_input(messages.request_header), parsers.header),
    "produce": Target(body_input(messages.produce_body, 0, SUPPORTED_VERSIONS[ApiKey.PRODUCE].newest), parsers.produce),
    "fetch": Target(body_input(messages.fetch_body, 4, SUPPORTED_VERSIONS[ApiKey.FETCH].newest), parsers.fetch),
    "commit": Target(body_input(messages.commit_body, 6, 10), parsers.commit),
    "short_request": Target(message_input(messages.short_request), parsers.short_request),
    "short_response": Target(message_input(messages.short_response), parsers.short_response),
    "websocket": Target(parsers.websocket_input, parsers.split_messages),
}
