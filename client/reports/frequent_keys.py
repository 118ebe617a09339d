"""Finds the most frequent keys of a partition in a sample of its newest records.

The sample is read backwards in ranges of offsets, each sized by the records of the ranges before. So it ends at the
partition's end, whichever limit stops it.
"""

import asyncio
from collections import Counter
from contextlib import aclosing

import msgspec

from ottla.protocol.schemas import id_in

from ..client import Client
from ..cluster.grants import advising_grants, to_consume
from ..consume.ranges import BatchMemory, LocalLogs, RangeReader
from ..schemas.codec import SchemaCache
from ..schemas.readable import ReadableCodec

RECORDS_DEFAULT, RECORDS_MAX = 5_000, 20_000
BYTES_MAX = 16 << 20
"""The most bytes of keys and values that are read."""
SECONDS_MAX = 5.0
"""No further range is begun after this time."""
FIRST_RANGE, GROWTH = 16, 8
KEYS_SHOWN = 20
KEY_CHARS_MAX = 200


class FrequentKey(msgspec.Struct, kw_only=True):
    """A key, and the number of sampled records that have it. ``bytes`` counts their keys and values.

    ``format`` is none for records without a key, text, hex for a binary key, or schema for one that is shown as JSON
    by the schema ``schema_id``. With ``is_cut``, ``key`` is only the beginning of a longer one.
    """

    key: str | None
    format: str
    schema_id: int | None = None
    is_cut: bool = False
    records: int
    bytes: int


class KeySample(msgspec.Struct, kw_only=True):
    """The most frequent keys among ``records`` of a partition's newest records, which have ``distinct`` keys.

    The offsets and the lowest and highest timestamp of the sample are null if it is empty. ``limited_by`` is records,
    bytes or time, or null if the sample is the whole partition.
    """

    topic: str
    partition: int
    records: int
    bytes: int
    distinct: int
    first_offset: int | None
    last_offset: int | None
    first_ms: int | None
    last_ms: int | None
    limited_by: str | None
    keys: list[FrequentKey]


class _Counts:
    """The records and bytes by key of some ranges of offsets, and the offset and timestamp of each record."""

    def __init__(self) -> None:
        self.records: Counter[bytes | None] = Counter()
        self.sizes: Counter[bytes | None] = Counter()
        self.offsets: list[int] = []
        self.times: list[int] = []

    def add(self, other: "_Counts") -> None:
        self.records.update(other.records)
        self.sizes.update(other.sizes)
        self.offsets += other.offsets
        self.times += other.times


async def frequent_keys(
    client: Client,
    topic: str,
    partition: int,
    records: int = RECORDS_DEFAULT,
    memory: BatchMemory | None = None,
    local: LocalLogs | None = None,
) -> KeySample:
    """Sample up to ``records`` of a partition's newest committed records. Raises OttlaError."""
    loop, counts, limited_by = asyncio.get_running_loop(), _Counts(), None
    until_s = loop.time() + SECONDS_MAX
    with advising_grants(to_consume([topic])):
        reader = RangeReader(client.cluster, await client.cluster.current_topic(topic), memory=memory, local=local)
    extent = (await reader.extents(reader.partitions(partition)))[partition]
    start, end, width = extent.start, extent.stop, min(FIRST_RANGE, records)
    while end > start and limited_by is None:
        first, bytes_left = max(start, end - width), BYTES_MAX - counts.sizes.total()
        found = await _count_range(reader, partition, range(first, end), bytes_left)
        is_whole = found.sizes.total() <= bytes_left
        if is_whole or not counts.records:  # the beginning of a range would leave a gap in the sample
            counts.add(found)
        taken, size = counts.records.total(), counts.sizes.total()
        fitting = (BYTES_MAX - size) * taken // size if size else records
        end, width = first, min(width * GROWTH, records - taken, fitting)
        if not is_whole or (end > start and width <= 0):
            limited_by = "records" if taken >= records else "bytes"
        elif end > start and loop.time() > until_s:
            limited_by = "time"
    return KeySample(
        topic=topic,
        partition=partition,
        records=counts.records.total(),
        bytes=counts.sizes.total(),
        distinct=len(counts.records) - (None in counts.records),
        first_offset=min(counts.offsets, default=None),
        last_offset=max(counts.offsets, default=None),
        first_ms=min(counts.times, default=None),
        last_ms=max(counts.times, default=None),
        limited_by=limited_by,
        keys=await _shown(ReadableCodec(SchemaCache(client.cluster), "key"), topic, counts),
    )


async def _count_range(reader: RangeReader, partition: int, offsets: range, bytes_max: int) -> _Counts:
    """Count the records at these offsets. Stops at the one with which they exceed ``bytes_max``."""
    found, total = _Counts(), 0
    async with aclosing(reader.read({partition: offsets})) as stretches:
        async for stretch in stretches:
            for record in stretch.records(reader.topic):
                size = len(record.key or b"") + len(record.value or b"")
                found.records[record.key] += 1
                found.sizes[record.key] += size
                found.offsets.append(record.offset)
                found.times.append(record.timestamp_ms)
                if (total := total + size) > bytes_max:
                    return found
    return found


async def _shown(codec: ReadableCodec, topic: str, counts: _Counts) -> list[FrequentKey]:
    frequent = counts.records.most_common(KEYS_SHOWN)
    await codec.learn([key for key, _ in frequent], topic)
    rows = []
    for key, records in frequent:
        row = FrequentKey(key=None, format="none", records=records, bytes=counts.sizes[key])
        if key is not None:
            if (decoded := codec.decode(key)) != key:
                text, row.format, row.schema_id = decoded.decode(errors="replace"), "schema", id_in(key)
            else:
                text, row.format = _text_or_hex(key)
            row.key, row.is_cut = text[:KEY_CHARS_MAX], len(text) > KEY_CHARS_MAX
        rows.append(row)
    return rows


def _text_or_hex(key: bytes) -> tuple[str, str]:
    """Return a key as text with its format. A binary number is often valid UTF-8, but has control characters."""
    try:
        if (text := key.decode()).isprintable():
            return text, "text"
    except UnicodeDecodeError:
        pass
    return key[:KEY_CHARS_MAX].hex(), "hex"
