"""Row changes as the server reports them, the interface of record formats, and the conversion of values to JSON."""

from collections.abc import Mapping
from typing import Any, Literal, NamedTuple, Protocol

import msgspec

from ottla.client.capture.connect_types import iso_timestamp

from ...model import Record


class ColumnType(NamedTuple):
    """The type of a column. A domain is replaced by its base type, also as the element of an array."""

    oid: int
    modifier: int  # as in pg_attribute.atttypmod; -1 if there is none
    name: str  # as in pg_type.typname, such as ``int4`` or ``citext``
    kind: str  # as in pg_type.typtype: b(ase), c(omposite), e(num), r(ange) or m(ultirange)
    element: "ColumnType | None" = None  # of an array
    delimiter: str = ","  # between the elements of an array of this type
    is_domain: bool = False  # whether the declared type is a domain


class TableSchema(NamedTuple):
    """A table's definition at the time of a change. It has only the columns that records include."""

    schema: str
    name: str
    topic: str
    columns: Mapping[str, ColumnType]  # in the order of the table
    key: tuple[str, ...]  # in the order of the primary key, which may differ from that of the columns


TextRow = dict[str, str | None]
"""Values as the output functions of their types write them, with the session settings of ``connection.OPTIONS``."""


class RowChange(NamedTuple):
    """A row that a snapshot read (r), that was inserted (c), updated (u) or deleted (d), or a truncated table (t).

    ``old`` has all columns under REPLICA IDENTITY FULL. Otherwise it has the key's columns for a delete and for an
    update that changes the key, and is None for other updates. ``new`` lacks unchanged TOAST values that were not read.
    """

    operation: Literal["r", "c", "u", "d", "t"]
    old: TextRow | None
    new: TextRow | None
    lsn: int
    transaction: int | None  # None for rows that were read
    time_us: int  # of the commit or of the reading, since 1970


class RecordFormat(Protocol):
    """Creates the records of one table. The source adds the headers ``ottla.key`` and ``ottla.table``."""

    key_names: tuple[str, ...]
    """The key's columns, in the order of the record's key."""

    def records(self, change: RowChange) -> list[Record]:
        """Return the records of a change. The last one has the new row, if there is one."""


# --- PostgreSQL's text output as JSON, without loss of digits ---------------------------------------------------------

BOOL, NUMBERS, JSON, TIMES = 16, frozenset({20, 21, 23, 26, 700, 701, 1700}), frozenset({114, 3802}), (1114, 1184)
"""OIDs of PostgreSQL's types: boolean, all numbers, json and jsonb, timestamps without and with a time zone."""
TEXT = 25
UNCHANGED: Any = object()
"""A large column that an update did not touch. PostgreSQL does not send it."""


def json_kind(column: ColumnType) -> int:
    """Return the type OID that decides a column's JSON form. Domain types, except of JSON or boolean, count as text."""
    return column.oid if not column.is_domain or column.oid in JSON or column.oid == BOOL else TEXT


def json_value(text: str | None, kind: int) -> Any:
    """Convert PostgreSQL's text of a value with the type OID ``kind`` to a JSON value. Numbers keep all digits."""
    if text is None:
        return None
    if kind in NUMBERS:
        return text if text[-1] not in "0123456789" else msgspec.Raw(text.encode())
    if kind == BOOL:
        return text == "t"
    if kind in JSON:
        return msgspec.Raw(text.encode())
    return iso_timestamp(text, has_zone=kind == TIMES[1]) if kind in TIMES else text
