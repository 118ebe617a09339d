"""Building record batches from records. This is the hot loop of every producer.

Keys and values are stored as they were given; ``build`` encodes all of them at once.
"""

import struct
from collections.abc import Sequence
from itertools import repeat

from ottla.common.compiled import IS_COMPILED

from ..model import LeaderEpoch, Offset, ProducerEpoch, ProducerId
from .batch_format import CONTROL_BIT, CRC_START, MAGIC, PREFIX_SIZE, TRANSACTIONAL_BIT, Header
from .checksum import crc32c
from .columns import ATTRIBUTES, NO_HEADERS, NULL, encode_run
from .compression import Compression, compress
from .varints import TABLE_SIZE, VARINTS, encode_varint

_varints = VARINTS  # a C variable in the compiled form
_BEFORE_CRC_END = struct.Struct(">qiibI")
_CHECKED = struct.Struct(">hiqqqhii")


def _varint(number: int) -> bytes:
    """Return the encoded varint, as ``encode_varint`` does, but without a Python call in the compiled form."""
    return _varints[number] if 0 <= number < TABLE_SIZE else encode_varint(number)


def _encode_records(
    values: list[bytes | None], keys: list[bytes | None], headers: dict[int, bytes], times: list[int]
) -> list[bytes | bytearray]:
    """Encode records, and return the byte strings to concatenate. ``headers`` has encoded headers by record index.

    Varints are looked up inline, because calls cost the interpreter most.
    """
    parts: list[bytes | bytearray] = []
    varints, null, no_headers = _varints, NULL, NO_HEADERS
    last_ms, time = times[0], ATTRIBUTES + varints[0]
    tail = no_headers
    shared_size = len(time) + len(tail)  # successive records often have the same time
    for index, value in enumerate(values):
        if times[index] != last_ms:
            last_ms = times[index]
            delta = last_ms - times[0]
            time = ATTRIBUTES + (varints[delta] if 0 <= delta < TABLE_SIZE else encode_varint(delta))
            shared_size = len(time) + len(tail)
        if headers:
            tail = headers.get(index, no_headers)
            shared_size = len(time) + len(tail)
        offset = varints[index] if index < TABLE_SIZE else encode_varint(index)
        key = keys[index]
        if value is None:
            value, size, value_length = b"", 0, null
        else:
            size = len(value)
            value_length = varints[size] if size < TABLE_SIZE else encode_varint(size)
        size += shared_size + len(offset) + len(value_length)
        if key is None:
            key, key_length = b"", null
            size += 1
        else:
            key_size = len(key)
            key_length = varints[key_size] if key_size < TABLE_SIZE else encode_varint(key_size)
            size += len(key_length) + key_size
        length = varints[size] if size < TABLE_SIZE else encode_varint(size)
        parts += (length, time, offset, key_length, key, value_length, value, tail)
    return parts


class BatchBuilder:
    """Collects records and encodes them as one record batch.

    Only ``_values`` has an entry for each record. Records beyond the end of ``_keys`` have no key, and those beyond the
    end of ``_times`` have the timestamp ``_time``. ``_headers`` has any encoded headers, by record index.
    """

    __slots__ = (
        "_compression",
        "_headers",
        "_keys",
        "_last_encoded",
        "_last_headers",
        "_level",
        "_names",
        "_time",
        "_times",
        "_values",
    )

    def __init__(self, compression: Compression = Compression.NONE, level: int | None = None) -> None:
        self._compression = compression
        self._level = level
        self._values: list[bytes | None] = []
        self._keys: list[bytes | None] = []
        self._headers: dict[int, bytes] = {}
        self._names: dict[str, bytes] = {}  # of headers, encoded
        self._last_headers: Sequence[Header] = ()  # successive records often share their headers
        self._last_encoded = NO_HEADERS
        self._times: list[int] = []
        self._time = -1

    def append(
        self,
        key: bytes | None,
        value: bytes | None,
        headers: Sequence[Header] = (),
        *,
        timestamp_ms: int,
    ) -> None:
        """Add a record. ``timestamp_ms`` is in milliseconds since 1970."""
        self.add(key, value, headers, timestamp_ms)

    def add(self, key: bytes | None, value: bytes | None, headers: Sequence[Header], timestamp_ms: int) -> None:
        """Add a record, as ``append`` does. It has no keyword arguments, so compiled modules can call it in C."""
        if headers:
            self._headers[len(self._values)] = self._encode_headers(headers)
        if timestamp_ms != self._time:
            self._fill_times()
            self._time = timestamp_ms
        if key is not None:
            if len(self._keys) != len(self._values):
                self._fill_keys()
            self._keys.append(key)
        self._values.append(value)

    def extend(
        self,
        keys: Sequence[bytes | None] | None,
        values: Sequence[bytes | None],
        headers: Sequence[Sequence[Header]] | None,
        timestamps_ms: Sequence[int],
    ) -> None:
        """Add records, given as parallel sequences. ``keys`` or ``headers`` may be None if no record has any."""
        if keys is not None:
            self._fill_keys()
            self._keys += keys
        if headers is not None:
            for index, some in enumerate(headers, len(self._values)):
                if some:
                    self._headers[index] = self._encode_headers(some)
        self._fill_times()
        self._times += timestamps_ms
        self._time = self._times[-1]
        self._values += values

    def _encode_headers(self, headers: Sequence[Header]) -> bytes:
        """Encode a record's headers. This is done on append, so that the garbage collector has fewer tuples to scan."""
        if headers is self._last_headers and type(headers) is tuple:
            return self._last_encoded
        fields = [_varint(len(headers))]
        for name, content in headers:
            if (field := self._names.get(name)) is None:
                field = self._names[name] = _varint(len(name.encode())) + name.encode()
            fields.append(field)
            if content is None:
                fields.append(NULL)
            else:
                fields.append(_varint(len(content)))
                fields.append(content)
        self._last_headers, self._last_encoded = headers, b"".join(fields)
        return self._last_encoded

    def _fill_keys(self) -> None:
        self._keys += repeat(None, len(self._values) - len(self._keys))

    def _fill_times(self) -> None:
        self._times += repeat(self._time, len(self._values) - len(self._times))

    def timestamps(self) -> list[int]:
        """Return the timestamp of each record, in milliseconds."""
        self._fill_times()
        return self._times

    def only(self, indexes: Sequence[int]) -> "BatchBuilder":
        """Return a builder with the records at these indexes."""
        self._fill_keys()
        times = self.timestamps()
        part = BatchBuilder(self._compression, self._level)
        for at, index in enumerate(indexes):
            part.add(self._keys[index], self._values[index], (), times[index])
            if index in self._headers:
                part._headers[at] = self._headers[index]
        return part

    @property
    def record_count(self) -> int:
        return len(self._values)

    def build(
        self,
        producer_id: ProducerId | None = None,
        producer_epoch: ProducerEpoch | None = None,
        base_sequence: int | None = None,
        base_offset: Offset = Offset(0),  # noqa: B008
        leader_epoch: LeaderEpoch | None = None,
        transactional: bool = False,
        control: bool = False,
    ) -> bytes:
        """Return the encoded batch with its CRC. At least one record must have been added."""
        count = len(self._values)
        assert count > 0
        if self._keys:
            self._fill_keys()
        times = self.timestamps() if self._times else (self._time,)
        parts = None if IS_COMPILED or self._headers else encode_run(self._values, self._keys or (None,), times)
        if parts is None:
            parts = _encode_records(self._values, self._keys or [None] * count, self._headers, self.timestamps())
        if self._compression is not Compression.NONE:
            parts = [compress(self._compression, b"".join(parts), self._level)]
        fields = (
            self._compression | (TRANSACTIONAL_BIT if transactional else 0) | (CONTROL_BIT if control else 0),
            count - 1,
            times[0],
            max(times),
            -1 if producer_id is None else producer_id,
            -1 if producer_epoch is None else producer_epoch,
            -1 if base_sequence is None else base_sequence,
            count,
        )
        parts[0] = _CHECKED.pack(*fields) + parts[0]  # starred, so that both forms raise struct.error above 64 bits
        content = b"".join(parts)
        prefix = _BEFORE_CRC_END.pack(
            base_offset,
            len(content) + CRC_START - PREFIX_SIZE,
            -1 if leader_epoch is None else leader_epoch,
            MAGIC,
            crc32c(content),
        )
        return prefix + content
