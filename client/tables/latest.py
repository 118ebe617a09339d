"""Reduces a topic to the newest record of each key: the rows that a database sink would end up with.

Within a partition the offset decides which record is newer, and between partitions the timestamp. A tombstone removes
its key, and a record without a key is always kept. For CDC rows, a new generation of the table (see ``table_headers``)
removes the rows of earlier generations, and a column that is missing from a record keeps its previous value.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from operator import attrgetter
from typing import Any

import msgspec

from ottla.common.dead_letters import CONNECT_HEADER
from ottla.log.batch.batch_format import Header
from ottla.protocol.jobs import DEAD_LETTER_HEADER
from ottla.protocol.schemas import MAGIC

from ..capture.change_events import DEBEZIUM
from ..capture.table_headers import (
    BLOBS,
    KEY,
    NULLS,
    TABLE,
    TRUNCATE,
    TableHeader,
    header,
    parse_names,
    table_of,
    with_placeholders,
)
from ..records import ConsumerRecord, RecordColumns
from .connect_format import may_have_placeholders
from .database_format import is_change_event
from .formats import FormatDecoder, SchemaById
from .scan import CHUNK_BYTES, CHUNK_RECORDS
from .value_format import NOTES
from .values import json_text, parse_json

_Record = ConsumerRecord[bytes, bytes]


def is_captured(records: RecordColumns[bytes, bytes]) -> bool:
    """Return whether a source has written these records as the changes of a table, under the keys of its rows."""
    names = [{name for name, _ in headers} for headers in set(records.headers) if not _is_dead_letter(headers)]
    return any(TABLE in each and not each.isdisjoint((KEY, TRUNCATE)) for each in names)


def are_change_events(records: RecordColumns[bytes, bytes]) -> bool:
    """Return whether the first value of these records, in the form ``events``, is Debezium's event with a key."""
    for key, value, headers in zip(records.keys, records.values, records.headers, strict=True):
        if value is not None:
            with suppress(ValueError, AttributeError):
                event = (found := parse_json(value)).get("payload", found)
                return key is not None and is_change_event(event, table_of(headers)) and not _is_dead_letter(headers)
            break
    return False


def _is_dead_letter(headers: tuple[Header, ...]) -> bool:
    return any(name.startswith((CONNECT_HEADER, DEAD_LETTER_HEADER)) for name, _ in headers)


class NewestRecords:
    """Collects the newest record of each key. With ``merges``, fields missing from a JSON update keep their values.

    Keys with a registry schema are compared by their decoded values, since their bytes change with the schema's id.
    """

    def __init__(self, key_schema: SchemaById, value_schema: SchemaById = lambda _: None, *, merges: bool) -> None:
        self._decoder, self._values = FormatDecoder(key_schema), FormatDecoder(value_schema)
        self._merges = merges
        self._by_partition: defaultdict[int, dict[bytes | str, _Record]] = defaultdict(dict)
        self._keyless: list[_Record] = []
        self._generations: dict[tuple[str, str, str], int] = {}
        self._truncated: dict[tuple[str, str, str, int], int] = {}  # the first timestamp of such generations

    @property
    def origins(self) -> list[tuple[str, str, str]]:
        """The distinct (source, schema, table) of the database rows among the added records, sorted."""
        return sorted(self._generations.keys() - {(DEBEZIUM, "", "")})  # a tombstone names no table

    def add(self, records: RecordColumns[bytes, bytes]) -> None:
        newest = self._by_partition[records.partition]
        for record in records.records():
            if record.headers:
                self._note_generation(record)
                if header(record.headers, TRUNCATE) is not None:
                    continue
            if record.key is None:
                self._keyless.append(record)
            else:
                key = self._identity(record.key) if record.key.startswith(b"\0") else record.key
                earlier = newest.get(key)
                newest[key] = record if earlier is None else self._updated(earlier, record)

    def _identity(self, key: bytes) -> bytes | str:
        try:
            value = self._decoder.framed(key)[0]
        except ValueError:
            return key
        if type(value) is not dict:
            return json_text(value)
        if NOTES in value:
            return key
        return json_text({name: value[name] for name in sorted(value) if value[name] is not None})

    def _note_generation(self, record: _Record) -> None:
        if (table := table_of(record.headers)) is not None:
            origin = table.source, table.schema, table.table
            self._generations[origin] = max(self._generations.get(origin, 0), table.generation)
            if table.truncated:
                began = self._truncated.get((*origin, table.generation), record.timestamp_ms)
                self._truncated[*origin, table.generation] = min(began, record.timestamp_ms)

    def _updated(self, earlier: _Record, later: _Record) -> _Record:
        """Return ``later``. If it is a partial row, the fields that it lacks get their values from ``earlier``."""
        if earlier.value and later.value and (b'"after"' in later.value or may_have_placeholders(later.value)):
            later = self._with_available_values(earlier, later)
        if not earlier.value or not later.value or not (self._merges or header(later.headers, KEY) is not None):
            return later
        table, before = table_of(later.headers), table_of(earlier.headers)
        if table and before and table.generation != before.generation:
            return later
        try:
            return _merged(earlier, later, table)
        except msgspec.MsgspecError, ValueError:  # it has a schema and so all fields, or the conversion reports it
            return later

    def _with_available_values(self, earlier: _Record, later: _Record) -> _Record:
        """Replace Debezium's placeholders for unchanged TOAST values in ``later`` with the values from ``earlier``."""
        try:
            records = [parse_json(self._wrapped(each.value or b"")) for each in (earlier, later)]
            payloads = [each["payload"] if each.keys() == {"schema", "payload"} else each for each in records]
            old, new = (each["after"] if each.keys() >= {"op", "after"} else each for each in payloads)
            available = {name: old[name] for name in with_placeholders(new) if name in old}
        except ValueError, AttributeError, TypeError:  # they are no rows
            return later
        new.update(available)
        return later._replace(value=json_text(records[1]).encode()) if available else later

    def _wrapped(self, value: bytes) -> bytes:
        """Return a value as Kafka Connect's JsonConverter would have written it, if another converter has."""
        if value[0] != MAGIC:
            return value
        form, content = self._values.framed_format(value)
        return b'{"payload":%b,"schema":%b}' % form.as_connect(content) if form.as_connect and form.connect else b""

    def chunks(self) -> Iterator[RecordColumns[bytes, bytes]]:
        """Iterate over the table's current records in chunks, ordered by partition and offset."""
        newest: dict[bytes | str, _Record] = {}
        shared: defaultdict[bytes | str, list[_Record]] = defaultdict(list)  # keys that are in several partitions
        for records in self._by_partition.values():
            for key, record in records.items():
                if newest.setdefault(key, record) is not record:
                    shared[key].append(record)
        for key, others in shared.items():
            newest[key], *later = sorted((newest[key], *others), key=attrgetter("timestamp_ms", "partition"))
            for record in later:
                newest[key] = self._updated(newest[key], record)
        truncated_ms = max(self._truncated.values(), default=None)
        left = [each for each in (*newest.values(), *self._keyless) if self._is_current(each, truncated_ms)]
        return _chunks(sorted(left, key=attrgetter("partition", "offset")))

    def _is_current(self, record: _Record, truncated_ms: int | None) -> bool:
        if record.value is None:
            return False
        if (table := table_of(record.headers) if record.headers else None) is not None:
            return table.generation == self._generations[table.source, table.schema, table.table]
        return truncated_ms is None or record.timestamp_ms > truncated_ms


def _merged(earlier: _Record, later: _Record, table: TableHeader | None) -> _Record:
    """Return ``later`` with its missing fields filled in from ``earlier``, except for dropped columns."""
    assert earlier.value
    assert later.value
    row = parse_json(later.value)
    if type(row) is not dict or is_change_event(row, table):
        return later
    if table and table.columns and row.keys() >= table.columns.keys():
        return later
    old: Any = parse_json(earlier.value)
    kept = old.keys() - row.keys() if type(old) is dict else set()
    kept &= table.columns.keys() if table and table.columns else kept
    if not kept:
        return later
    value = json_text({name: cell for name, cell in old.items() if name in kept or name in row} | row).encode()
    return later._replace(value=value, headers=_with_names(later.headers, earlier.headers, kept))


def _with_names(headers: tuple[Header, ...], earlier: tuple[Header, ...], kept: set[str]) -> tuple[Header, ...]:
    """Carry the ``ottla.nulls`` and ``ottla.blobs`` entries of the ``kept`` fields from ``earlier`` to ``headers``."""
    for name in (NULLS, BLOBS):
        if added := kept.intersection(parse_names(header(earlier, name) or b"[]")):
            names = [*parse_names(header(headers, name) or b"[]"), *sorted(added)]
            headers = (*(each for each in headers if each[0] != name), (name, msgspec.json.encode(names)))
    return headers


def _chunks(records: list[_Record]) -> Iterator[RecordColumns[bytes, bytes]]:
    chunk: list[_Record] = []
    size = 0
    for record in records:
        if chunk and (record.partition != chunk[0].partition or len(chunk) >= CHUNK_RECORDS or size >= CHUNK_BYTES):
            yield RecordColumns.of(chunk)
            chunk, size = [], 0
        chunk.append(record)
        size += len(record.value or b"")
    if chunk:
        yield RecordColumns.of(chunk)
