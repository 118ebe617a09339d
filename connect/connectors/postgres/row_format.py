"""The default record format: the value is the row as JSON, the key its primary key, and a deletion a tombstone.

The fast path writes many rows a column at a time. Most values look the same in PostgreSQL's text and in JSON, except
for quotes. All others are left to ``json_value``.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from ottla.client.capture.table_headers import NULLS, TRUNCATE_KEY

from ...model import Headers, Record
from ..rows import key_of
from .messages import PlainRow
from .row_changes import BOOL, JSON, NUMBERS, TEXT, TIMES, RowChange, TableSchema, TextRow, json_kind, json_value

ESCAPED = re.compile(rb'[\x01-\x1f"\\]')
BETWEEN = b"\0"
"""A separator byte that no PostgreSQL text contains."""


class EncodedRows(NamedTuple):
    """Rows as record keys and values. ``nulls`` maps a row's index to its columns with JSON null (not SQL NULL)."""

    keys: list[bytes]
    values: list[bytes]
    nulls: dict[int, list[str]]


class RowFormat:
    """The default ``RecordFormat``, which writes each row as a JSON object."""

    def __init__(self, table: TableSchema, key_names: tuple[str, ...]) -> None:
        self.key_names = key_names
        self._topic = table.topic
        self._kinds = {name: json_kind(column) for name, column in table.columns.items()}

    def records(self, change: RowChange) -> list[Record]:
        """Return the records of a change. A changed key gives a tombstone for the old key, and then the new row."""
        if change.operation == "t":
            return [Record(self._topic, None, TRUNCATE_KEY)]
        old, new = None if change.old is None else self.key(change.old), change.new
        if new is None:
            return [Record(self._topic, None, old)]
        key, kinds = self.key(new), self._kinds
        value = {name: json_value(new[name], kind) for name, kind in kinds.items() if name in new}
        nulls = [name for name, text in new.items() if text and kinds[name] in JSON and text.strip() == "null"]
        gone = [Record(self._topic, None, old)] if old is not None and old != key else []
        return [*gone, Record(self._topic, msgspec.json.encode(value).decode(), key, nulls_header(nulls))]

    def key(self, row: TextRow) -> str:
        return key_of([row[name] for name in self.key_names])

    def written(self, rows: Sequence[PlainRow], indexes: Sequence[int]) -> EncodedRows:
        """Encode rows that have all their columns. ``indexes`` says where in a row each of the table's columns is."""
        every = list(zip(*rows, strict=True))
        columns = {name: every[index] for name, index in zip(self._kinds, indexes, strict=True)}
        forms, shown, nulls = list[bytes](), list[Sequence[bytes]](), dict[int, list[str]]()
        for name, values in columns.items():
            form, texts = _column(values, self._kinds[name])
            forms.append(msgspec.json.encode(name).replace(b"%", b"%%") + b":" + form)
            shown.append(texts)
            if self._kinds[name] in JSON:
                for index in (index for index, value in enumerate(values) if value and value.strip() == b"null"):
                    nulls.setdefault(index, []).append(name)
        encoded_values = list(map((b"{%b}" % b",".join(forms)).__mod__, zip(*shown, strict=True)))
        return EncodedRows(keys_of([columns[name] for name in self.key_names]), encoded_values, nulls)


def keys_of(columns: Sequence[Sequence[bytes | None]]) -> list[bytes]:
    """Return each row's record key, given the primary key's columns. This is the bulk version of ``key_of``."""
    if len(columns) == 1:
        return [key or b"" for key in columns[0]]
    parts = [_column(values, TEXT) for values in columns]
    list_of_texts = b"[%b]" % b",".join(form for form, _ in parts)
    return list(map(list_of_texts.__mod__, zip(*(texts for _, texts in parts), strict=True)))


def nulls_header(columns: Sequence[str]) -> Headers:
    """Return the header that lists the JSON columns whose value is JSON null (not SQL NULL), if there are any."""
    return ((NULLS, msgspec.json.encode(columns)),) if columns else ()


def _column(values: Sequence[bytes | None], kind: int) -> tuple[bytes, Sequence[bytes]]:
    """Return a ``%`` template that writes a column's value as JSON, and its argument for each row."""
    present = [value for value in values if value is not None]
    form, texts = _texts(present, kind)
    if len(present) == len(values):
        return form, texts
    rest = iter(texts)
    return b"%b", [b"null" if value is None else form % next(rest) for value in values]


def _texts(values: Sequence[bytes], kind: int) -> tuple[bytes, Sequence[bytes]]:
    text = BETWEEN.join(values)
    if not text.isascii():
        text.decode()  # raises an error if it is not UTF-8
    if kind in JSON or (kind in NUMBERS and b"N" not in text and b"y" not in text):  # NaN and Infinity
        return b"%b", values
    if kind in TIMES and b"B" not in text and b"i" not in text:  # BC and infinity
        texts = text.replace(b" ", b"T").split(BETWEEN)
        if kind == TIMES[0]:
            return b'"%b"', texts
        if (text + BETWEEN).count(b"+00" + BETWEEN) == len(values):
            return b'"%b:00"', texts
    if kind not in (BOOL, *NUMBERS, *TIMES) and not ESCAPED.search(text):
        return b'"%b"', values
    return b"%b", [msgspec.json.encode(json_value(value.decode(), kind)) for value in values]
