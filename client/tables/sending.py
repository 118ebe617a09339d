"""Sends the rows of a data frame as records, for ``send_table`` of producers and transactions.

A frame is sent in chunks, each with one call of ``send_columns``. A chunk is acknowledged before the next one is
converted. So memory is bounded, a slow broker slows the reading, and after an error the acknowledged rows are the first
ones of the frame.

A frame with ``_deleted`` and another of ``RECORD_COLUMNS`` counts as read from a topic, and these columns are not sent
as fields: ``_key`` is the default key, a ``_deleted`` row is a tombstone, and each entry of ``_rest`` becomes a field.
"""

import asyncio
import math
import re
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from decimal import Decimal
from typing import Any, NamedTuple, Protocol

import msgspec
import pyarrow as pa

from ottla.common.errors import end_sentence
from ottla.log.batch.batch_format import Header

from ..capture.table_headers import TRUNCATE_KEY
from ..errors import ConfigError, RecordTooLarge
from ..produce.appender import encode_with
from ..produce.encoding import EncodedColumns, OutgoingColumns, RecordEncoding
from ..records import timestamp_error
from ..serializers import JsonCodec, UnencodableRecord, codec_for
from .frames import Column, Float32, check_schema, from_array, from_object, is_plain, open_frame, shortest
from .layout import FIELD_KEY, RECORD_COLUMNS
from .number_header import types_headers
from .parsing import Convert
from .row_codecs import RowCodec, as_json, row_codec, schema_text
from .table import Table
from .values import DayNanos, JsonText, LocalNanos, UtcNanos

CHUNK_BYTES, CHUNK_ROWS_MAX, FIRST_CHUNK_ROWS = 2 << 20, 10_000, 500
"""A chunk's number of rows is chosen from the row sizes of the previous chunk, to reach about CHUNK_BYTES."""
_USE_LATEST = "read the whole topic with latest=True"


class ColumnSender(Protocol):
    """A producer or a transaction of the asyncio SDK."""

    def encoded_columns(self, given: OutgoingColumns) -> EncodedColumns:
        """Apply interceptors and codecs."""

    async def send_encoded_columns(self, columns: EncodedColumns) -> None:
        """Send records, and wait until all are acknowledged."""


class TableCodecs(NamedTuple):
    """A producer's codecs for one topic. ``key`` is None if keys are text."""

    encoding: RecordEncoding
    key: RowCodec | None
    value: RowCodec


async def table_codecs(encoding: RecordEncoding | None, topic: str) -> TableCodecs:
    """Return the row converters for a producer's codecs, fetching the topic's schemas if needed. Raises OttlaError."""
    encoding = encoding or RecordEncoding()
    is_text = encoding.key is None or encoding.key is codec_for(str)
    key = None if is_text else row_codec(encoding.key, await schema_text(encoding.key, topic))
    return TableCodecs(encoding, key, row_codec(encoding.value, await schema_text(encoding.value, topic)))


async def send_frame(
    sender: ColumnSender, codecs: TableCodecs, topic: str, frame: Any, key: Any, timestamp: Any
) -> int:
    """Send a frame and return the number of its rows. Other threads read and convert it, since that may block."""
    if isinstance(frame, Table):
        schema, batches = (await frame).schema, _table_batches(frame)
    else:
        schema, unread = await asyncio.to_thread(open_frame, frame)
        batches = _in_thread(unread)
    sending = TableSending(codecs, topic, schema, key, timestamp)
    with sending.reporting():
        async with aclosing(batches):
            async for batch in batches:
                async for chunk in _in_thread(sending.chunks(batch)):
                    await sender.send_encoded_columns(sending.encoded(sender, chunk))
                    sending.acknowledge()
    return sending.rows_sent


async def _table_batches(table: Table) -> AsyncGenerator[Sequence[Column]]:
    async with aclosing(table.batches()) as batches:
        async for batch in batches:
            yield batch.columns


async def _in_thread(items: Iterator[Any]) -> AsyncGenerator[Any]:
    while (item := await asyncio.to_thread(next, items, None)) is not None:
        yield item


class _BadRow(Exception):
    """The row at ``index`` of the current chunk cannot be sent."""

    def __init__(self, index: int, reason: str) -> None:
        super().__init__(reason)
        self.index = index


class TableSending:
    """Converts a frame to chunks of records for one call of ``send_table``, and counts the rows that were sent.

    The caller passes each chunk to ``encoded``, sends the result, and calls ``acknowledge`` before it takes the next.
    """

    def __init__(self, codecs: TableCodecs, topic: str, schema: pa.Schema, key: Any, timestamp: Any) -> None:
        check_schema(schema)
        self._codecs, self._topic, self._names = codecs, topic, schema.names
        self._is_from_topic = "_deleted" in self._names and len({*self._names} & {*RECORD_COLUMNS}) > 1
        self._fields = {name: name for name in self._names}  # by column
        if self._is_from_topic:
            renamed = {each.name: (each.metadata or {}).get(FIELD_KEY, b"").decode() for each in schema}
            self._fields = {name: field or name for name, field in renamed.items() if name not in RECORD_COLUMNS}
        self._nested = {each.name for each in schema if pa.types.is_nested(each.type)}
        has_key = self._is_from_topic and "_key" in self._names
        self._keys = self._chosen("key", "_key" if key is None and has_key else key)
        if not isinstance(timestamp, str | None):
            raise ConfigError(f"timestamp is {timestamp!r:.100}.", hint="Give the name of a column.")
        self._timestamp = next(iter(self._chosen("timestamp", timestamp)), None)
        self._chunk_rows = FIRST_CHUNK_ROWS
        self._sizes: Sequence[int] = ()  # of the records that are not acknowledged yet
        self.rows_sent = 0

    def _chosen(self, what: str, given: Any) -> list[str]:
        names = [] if given is None else list(given) if isinstance(given, list | tuple) else [given]
        if not self._names:  # pandas makes such a frame of an empty list of rows
            return []
        if given is not None and not (names and all(name in self._names for name in names)):
            raise ConfigError(
                f"{what} is {given!r:.100}, but the frame has the columns {', '.join(self._names):.1000}.",
                hint="Give the names of columns. An index of pandas is a column only if it has a name.",
            )
        return names

    def chunks(self, batch: Sequence[Column]) -> Iterator[OutgoingColumns]:
        """Split a batch of the frame into chunks of rows, and yield each as the arguments of ``send_columns``."""
        if not batch:
            raise ConfigError("the frame has rows, but no columns.")
        start = 0
        while start < len(batch[0]):
            rows = slice(start, start + self._chunk_rows)
            columns = {name: column[rows] for name, column in zip(self._names, batch, strict=True)}
            count, name = min(rows.stop, len(batch[0])) - start, self._timestamp
            times = None if name is None else _cells(name, columns[name], _timestamp_ms)
            values, keys = self._values(columns, count), self._key_list(columns)
            yield OutgoingColumns(self._topic, values, keys, self._headers(columns, count), None, times)
            start = rows.stop

    def _headers(self, columns: dict[str, Column], count: int) -> list[tuple[Header, ...]] | None:
        codec = self._codecs.encoding.value
        if not (codec is None or codec is codec_for(str) or isinstance(codec, JsonCodec)):
            return None
        headers = types_headers({field: columns[name] for name, field in self._fields.items()})
        return [headers] * count if headers else None

    def _values(self, columns: dict[str, Column], count: int) -> list[Any]:
        codec = self._codecs.value
        rows = _rows({field: columns[name] for name, field in self._fields.items()}, codec.cell, count)
        if not self._is_from_topic:
            return _each("its value", codec.finish, rows)
        deleted, rests = (
            _cells(name, columns.get(name, pa.nulls(count)), lambda cell: cell) for name in ("_deleted", "_rest")
        )
        keys = _cells("_key", columns["_key"], lambda cell: cell) if "_key" in columns and any(deleted) else None

        def value(index: int) -> Any:
            if not deleted[index]:
                return codec.finish(self._with_rest(rows[index], rests[index]))
            if keys is not None and keys[index] in (TRUNCATE_KEY, TRUNCATE_KEY.decode()):
                raise ValueError(f"it is a TRUNCATE, which needs its headers; {_USE_LATEST}")
            return None

        return _each("its value", value, range(count))

    def _with_rest(self, row: dict[str, Any], rest: str | None) -> dict[str, Any]:
        entries = msgspec.json.decode(str(rest), type=dict[str, msgspec.Raw]) if rest else {}
        if "_key" in entries and "_key" in self._keys:
            raise ValueError("its key is not in the column _key; read the table with key=bytes")
        for name, entry in entries.items():
            if name == "_unchanged" and name not in self._fields:
                if lacking := [field for field in msgspec.json.decode(entry) if field in row and row[field] is None]:
                    raise ValueError(f"an update has left out {', '.join(lacking)}; {_USE_LATEST}")
            elif name not in RECORD_COLUMNS:
                field = self._fields.get(name, name)
                if row.get(field) is None or name in self._nested:  # otherwise the user has filled the cell
                    row[field] = self._codecs.value.cell(JsonText(bytes(entry).decode()))
        return row

    def _key_list(self, columns: dict[str, Column]) -> list[Any] | None:
        if not self._keys:
            return None
        codec, first = self._codecs.key, self._keys[0]
        if codec is None:
            return self._text_keys(columns)
        rows = _rows({name: columns[name] for name in self._keys}, codec.cell, len(columns[first]))
        if len(self._keys) > 1:
            return _each("its key", codec.finish, rows)

        def finish(row: dict[str, Any]) -> Any:
            is_whole = type(row[first]) is dict or not codec.has_fields
            return None if row[first] is None else codec.finish(row[first] if is_whole else row)

        return _each("its key", finish, rows)

    def _text_keys(self, columns: dict[str, Column]) -> list[Any]:
        as_stored = self._is_from_topic and self._keys == ["_key"]
        convert: Convert = (lambda cell: cell if type(cell) is bytes else key_text(cell)) if as_stored else key_text
        parts = [_cells(name, columns[name], convert) for name in self._keys]
        keys = parts[0] if len(parts) == 1 else _each("its key", msgspec.json.encode, list(zip(*parts, strict=True)))
        given, wanted = (str, str.encode) if self._codecs.encoding.key is None else (bytes, bytes.decode)
        return _each("its key", lambda key: wanted(key) if type(key) is given else key, keys)  # type: ignore[arg-type]

    def encoded(self, sender: ColumnSender, chunk: OutgoingColumns) -> EncodedColumns:
        """Apply interceptors and codecs to the next chunk."""
        try:
            columns = sender.encoded_columns(chunk)
        except UnencodableRecord:  # find the row
            encoding, topic = self._codecs.encoding, self._topic
            _each("", lambda value: encode_with(encoding.value, value, "value", topic), list(chunk.values))
            _each("", lambda key: encode_with(encoding.key, key, "key", topic), list(chunk.keys or ()))
            raise
        self._sizes = columns.sizes
        return columns

    def acknowledge(self) -> None:
        """Count the last chunk's rows as sent, and size the next chunk to about CHUNK_BYTES."""
        sizes, self._sizes = self._sizes, ()
        self.rows_sent += len(sizes)
        self._chunk_rows = max(
            1, min(CHUNK_ROWS_MAX, 4 * self._chunk_rows, CHUNK_BYTES * len(sizes) // (sum(sizes) + 1))
        )

    @contextmanager
    def reporting(self) -> Iterator[None]:
        """Add ``rows_sent`` to any error raised in the block, and name the offending row if it is known."""
        try:
            yield
        except _BadRow as bad:
            error = UnencodableRecord(self._about_row(bad.index, str(bad)))
            vars(error)["rows_sent"] = self.rows_sent
            raise error from bad.__cause__
        except BaseException as error:
            vars(error)["rows_sent"] = self.rows_sent
            if isinstance(error, RecordTooLarge) and self._sizes:
                size = error.size if error.size in self._sizes else max(self._sizes)  # it may have been compressed
                error.args = (self._about_row(self._sizes.index(size), error.args[0]),)
            else:
                unknown = f" Some of the next {len(self._sizes)} may be stored." if self._sizes else ""
                error.add_note(f"The first {self.rows_sent} rows were sent.{unknown}")
            raise

    def _about_row(self, index: int, reason: str) -> str:
        sent = f"The first {self.rows_sent} rows were sent." if self.rows_sent else "No row was sent."
        return f"row {self.rows_sent + index} (counted from 0) cannot be sent: {end_sentence(reason)} {sent}"


def _each(what: str, convert: Callable[[Any], Any], values: Sequence[Any]) -> list[Any]:
    found: list[Any] = []
    try:
        for value in values:
            found.append(convert(value))
    except Exception as error:  # the classes and libraries of codecs raise anything
        reason = " ".join(f"{error!s:.1000}".split())
        raise _BadRow(len(found), f"{what}: {reason}" if what else reason) from error
    return found


def _cells(name: str, column: Column, convert: Convert) -> list[Any]:
    what = f"the column {name}"
    return _each(what, convert, _each(what, from_object, column) if isinstance(column, list) else from_array(column))


def _rows(columns: dict[str, Any], convert: Convert, count: int) -> list[dict[str, Any]]:
    names = list(columns)
    cells = [from_array(each) if is_plain(each) else _cells(name, each, convert) for name, each in columns.items()]
    if not cells:
        return [{} for _ in range(count)]
    return [dict(zip(names, row, strict=False)) for row in zip(*cells, strict=True)]


def _timestamp_ms(value: Any) -> int:
    if type(value) is LocalNanos:
        raise ValueError("it has no time zone")
    millis: int = value // 10**6 if type(value) is UtcNanos else value
    if reason := timestamp_error(millis):
        raise ValueError(f"it is {key_text(value) or 'null'}, {reason}")
    return millis


def key_text(value: Any) -> str | None:
    """Format a key column's value as PostgreSQL and ``postgres-source`` print it. Lists and objects become JSON."""
    kind = type(value)
    if value is None or kind is str:
        return value  # type: ignore[no-any-return]
    if kind is int:
        return str(value)
    if kind is bool:
        return "t" if value else "f"
    if kind is bytes:
        return f"\\x{value.hex()}"
    if kind in (float, Float32) and math.isfinite(value):
        return _float_text(shortest(value), 6) if kind is Float32 else _float_text(value, 15)
    found = as_json(value)
    if kind in (UtcNanos, LocalNanos, DayNanos):
        return re.sub(r"(\.[0-9]*?)0+\b", r"\1", found.replace("T", " ").replace("Z", "+00"))
    return found if type(found) is str else msgspec.json.encode(found).decode()


def _float_text(number: float, exponent_from: int) -> str:
    exact = Decimal(repr(number))
    sign, digits, _ = exact.as_tuple()
    if not number or -4 <= exact.adjusted() < exponent_from:
        return repr(number).removesuffix(".0")
    text = "".join(map(str, digits)).rstrip("0")
    return f"{'-' * sign}{text[0]}{'.' * (len(text) > 1)}{text[1:]}e{exact.adjusted():+03}"
