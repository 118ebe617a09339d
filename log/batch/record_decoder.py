"""Decoding the records of a batch. This is the hot loop of every consumer.

batch_format.py describes the layout. Lengths, counts and offset deltas are bounded before they become C integers.
Timestamps stay Python numbers: a topic with LogAppendTime stores whatever the producer has sent.
"""

from ottla.common.compiled import IS_COMPILED

from ..errors import CorruptBatch
from .batch_format import ITEMS_PER_SWITCH, Header, allow_thread_switch
from .columns import NO_HEADERS, RUN_MIN, BatchHeader, DecodedColumns as DecodedColumns, decode_run
from .varints import decode_varint

SKIP_MAX = 256
"""Largest number of records decoded one by one before the next search for a run."""
KNOWN_HEADERS_MAX = 32
INT32_MAX = 2**31 - 1

_KnownHeader = tuple[Header, bytes, bytes]
"""A header, its encoded form, and that of its name."""


def decode_records(batch: BatchHeader, data: bytes, position: int) -> DecodedColumns:
    """Return all records of ``batch``, whose bytes begin at ``position`` of ``data``.

    Raises CorruptBatch if the bytes are not valid records.
    """
    columns, data = DecodedColumns(), bytes(data)
    try:
        if IS_COMPILED or batch.record_count < RUN_MIN:
            left, previous = batch.record_count, -1
            while left > ITEMS_PER_SWITCH:
                position, previous = _one_by_one(batch, data, position, ITEMS_PER_SWITCH, previous, columns)
                left -= ITEMS_PER_SWITCH
                allow_thread_switch()
            position, _ = _one_by_one(batch, data, position, left, previous, columns)
        else:
            position = _with_runs(batch, data, position, columns)
    except IndexError:
        raise CorruptBatch(f"the batch at offset {batch.base_offset} has a bad record: it is cut short") from None
    if position != len(data):
        raise CorruptBatch(
            f"the batch at offset {batch.base_offset} has {len(data) - position} bytes after its records"
        )
    return columns


def _with_runs(batch: BatchHeader, data: bytes, position: int, columns: DecodedColumns) -> int:
    """Decode a batch, in bulk where consecutive records have the same layout. Returns the position after it."""
    left, previous, skip = batch.record_count, -1, RUN_MIN
    while left > 0:
        position, found, previous = decode_run(batch, data, position, left, previous, columns)
        if found:
            skip = RUN_MIN
        else:
            found = min(left, skip)
            position, previous = _one_by_one(batch, data, position, found, previous, columns)
            skip = min(2 * skip, SKIP_MAX)
        left -= found
    return position


def _one_by_one(
    batch: BatchHeader, data: bytes, position: int, count: int, previous: int, columns: DecodedColumns
) -> tuple[int, int]:
    """Decode ``count`` records into ``columns``. Short varints are decoded inline, because calls cost most.

    ``previous`` is the preceding record's offset delta. Returns the next record's position and the last offset delta.
    """
    # Complexity: the hot loop of consumers. Its branches are the inlined varints of each field.
    base_offset, base_timestamp, last = batch.base_offset, batch.base_timestamp, batch.last_offset_delta
    offsets, timestamps, keys, values = columns.offsets, columns.timestamps, columns.keys, columns.values
    all_headers = columns.headers
    # Successive records often have the same time and the same headers. They then share the objects.
    last_time, timestamp = 0, base_timestamp
    headers: tuple[Header, ...] = ()
    header_bytes = NO_HEADERS
    first_headers: list[_KnownHeader] = []
    for _ in range(count):
        length = data[position]
        if length < 0x80:
            position += 1
        elif (more := data[position + 1]) < 0x80:
            length = length & 0x7F | more << 7
            position += 2
        else:
            size, position = read_int32(data, position)
            length = 2 * size
        end = position + (length >> 1)
        time = data[position + 1]  # the byte before it has the record's attributes, all unused
        if time < 0x80:
            position += 2
        elif (more := data[position + 2]) < 0x80:
            time = time & 0x7F | more << 7
            position += 3
        else:
            delta, position = decode_varint(data, position + 1)
            timestamp = base_timestamp + delta
            time = last_time = -1
        if time != last_time:
            last_time, timestamp = time, base_timestamp + ((time >> 1) ^ -(time & 1))
        timestamps.append(timestamp)
        offset = data[position]
        if offset < 0x80 and not offset & 1:
            offset >>= 1
            position += 1
        elif not offset & 1 and (more := data[position + 1]) < 0x80:
            offset = (offset & 0x7F | more << 7) >> 1
            position += 2
        else:
            offset, position = read_int32(data, position)
        size = data[position]
        if size == 1:
            keys.append(None)
            position += 1
        elif size < 0x80 and not size & 1:
            start = position + 1
            position = start + (size >> 1)
            keys.append(data[start:position])
        else:
            key, position = _nullable_bytes(data, position)
            keys.append(key)
        size = data[position]
        if size < 0x80 and not size & 1:
            start = position + 1
            position = start + (size >> 1)
            values.append(data[start:position])
        elif not size & 1 and (more := data[position + 1]) < 0x80:
            start = position + 2
            position = start + ((size & 0x7F | more << 7) >> 1)
            values.append(data[start:position])
        else:
            value, position = _nullable_bytes(data, position)
            values.append(value)
        if not data[position]:
            all_headers.append(())
            position += 1
        elif (rest := data[position:end]) == header_bytes:
            all_headers.append(headers)
            position += len(rest)
        else:
            found: list[Header] = []
            position = _read_headers(data, position, found, first_headers)
            headers, header_bytes = tuple(found), rest
            all_headers.append(headers)
        # This one comparison covers every slice above: a short slice leaves position beyond the end. An odd length is
        # negative.
        if position != end or length & 1 or not previous < offset <= last:
            raise CorruptBatch(f"the batch at offset {base_offset} has a bad record after offset delta {previous}")
        offsets.append(base_offset + offset)
        previous = offset
    return position, previous


def skip_records(data: bytes, position: int, count: int, end_max: int) -> tuple[int, int]:
    """Pass up to ``count`` records by their lengths, but none that ends after ``end_max``.

    Returns the position after them, and their number. Raises CorruptBatch, and IndexError at the end of ``data``.
    """
    for skipped in range(count):
        length = data[position]
        if length < 0x80:
            body = position + 1
        elif (more := data[position + 1]) < 0x80:
            length, body = length & 0x7F | more << 7, position + 2
        else:
            length, body = read_int32(data, position)
            length *= 2
        if length <= 0 or length & 1:
            raise CorruptBatch("a record has a length below 1")
        if body + (length >> 1) > end_max:
            return position, skipped
        position = body + (length >> 1)
    return position, count


def read_int32(data: bytes, position: int) -> tuple[int, int]:
    """Decode a varint that must be between -1 and INT32_MAX. Returns it and the position after it."""
    byte = data[position]
    if byte == 1:
        return -1, position + 1
    if not byte & 0x81:
        return byte >> 1, position + 1
    if not byte & 1 and (more := data[position + 1]) < 0x80:
        return (byte & 0x7F | more << 7) >> 1, position + 2
    number, position = decode_varint(data, position)
    if not -1 <= number <= INT32_MAX:
        raise CorruptBatch(f"a length, count or offset delta of {number} is impossible")
    return number, position


def _nullable_bytes(data: bytes, position: int) -> tuple[bytes | None, int]:
    size, position = read_int32(data, position)
    return (None, position) if size < 0 else (data[position : position + size], position + size)


def _read_headers(data: bytes, position: int, headers: list[Header], first: list[_KnownHeader]) -> int:
    """Append one record's headers to ``headers``, and return the position after them.

    ``first`` caches the batch's first header at each index, since later records mostly repeat that header or its name.
    """
    count, position = read_int32(data, position)
    if not 0 <= count <= len(data) - position:  # a header takes at least two bytes, so the loop stays within the data
        raise CorruptBatch(f"a header count of {count} is impossible")
    for index in range(count):
        if index & 0xFF == 0xFF:  # more often than after records, since each of those may have as many
            allow_thread_switch()
        begin, name = position, None
        if index < len(first):
            header, encoded, encoded_name = first[index]
            if data.startswith(encoded, position):
                headers.append(header)
                position += len(encoded)
                continue
            if data.startswith(encoded_name, position):
                name = header[0]
                position += len(encoded_name)
        if name is None:
            size, start = read_int32(data, position)
            if size < 0:
                raise CorruptBatch("a header has a null key")
            position = start + size
            name = data[start:position].decode("utf-8", "replace")  # as in Java's client; brokers accept any bytes
        size, start = read_int32(data, position)
        end = start if size < 0 else start + size
        header = name, None if size < 0 else data[start:end]
        headers.append(header)
        if index == len(first) < KNOWN_HEADERS_MAX:
            first.append((header, data[begin:end], data[begin:position]))
        position = end
    return position
