"""The headers with which a source describes the rows of a table, so that a sink can make an exact copy.

Keys and values say nothing about the names of key columns, the types of columns, or TRUNCATE. These headers do:

==================  ==================================================================================================
``ottla.key``       A JSON list: the names of the key's columns, in the order of the record's key.
``ottla.table``     A ``TableHeader`` as JSON. All records of a table have the same bytes until the table changes.
``ottla.nulls``     A JSON list: the columns whose ``null`` is the JSON value, and not SQL's NULL.
``ottla.blobs``     A JSON list: the columns whose text is base64 for bytes. In SQLite each value has its own type.
``ottla.unset``     A JSON list: the fields that a Protobuf message has not set. They have their zero value, or null.
``ottla.quoted``    The key had a schema, and is a JSON string: its quotes are not part of it.
``ottla.obsolete``  The record lacks columns that could not be read, because a later change has removed its row. A sink
                    updates the row if it has one, and otherwise skips the record.
``ottla.truncate``  The record is no row. It announces a new generation of the table, which may stay empty.
==================  ==================================================================================================

**Generations.** The rows of a table are spread over the partitions of its topic, which have no common order, so one
record cannot say "delete everything before me". Instead each record names the generation of its table, and TRUNCATE
begins a higher one. A sink that meets a higher generation deletes all rows first, in the same transaction. Records of a
lower generation that it meets afterwards, in other partitions, are superseded, and it skips them.
"""

from base64 import b64encode
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import msgspec

from ottla.log.batch.batch_format import Header

KEY, TABLE, NULLS, OBSOLETE, TRUNCATE = "ottla.key", "ottla.table", "ottla.nulls", "ottla.obsolete", "ottla.truncate"
BLOBS, UNSET, QUOTED = "ottla.blobs", "ottla.unset", "ottla.quoted"
TRUNCATE_KEY = b"__ottla.truncate"
"""The key of a record with the header ``ottla.truncate``, since compacted topics need one."""
ENVELOPE_TRUNCATE_KEY = b'{"__ottla.truncate":true}'
"""That key in Debezium's format."""

PLACEHOLDER = "__debezium_unavailable_value"
PLACEHOLDERS: dict[str, Any] = {
    "bytea": b64encode(PLACEHOLDER.encode()).decode(),
    "hstore": f'{{"{PLACEHOLDER}":"{PLACEHOLDER}"}}',
    "int4[]": list(PLACEHOLDER.encode()),
    "int8[]": list(PLACEHOLDER.encode()),
    "uuid[]": ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"],
}
"""Debezium's placeholders for unchanged TOAST values, by type. Other types use ``PLACEHOLDER`` or a list of it."""
ALL_PLACEHOLDERS = [PLACEHOLDER, [PLACEHOLDER], [PLACEHOLDERS["bytea"]], *PLACEHOLDERS.values()]
ALL_PLACEHOLDERS += PLACEHOLDER.encode(), [PLACEHOLDER.encode()]  # in Avro, or once Base64 is decoded
_SCALAR_PLACEHOLDERS = frozenset(each for each in ALL_PLACEHOLDERS if not isinstance(each, list))


class TableHeader(msgspec.Struct, frozen=True, omit_defaults=True):
    """The record header that names a captured row's source table. Each connector and table has its own generations."""

    source: str
    """The name of the connector."""
    schema: str
    table: str
    generation: int = 0
    truncated: bool = False
    """Whether the generation replaces earlier records, also those without this header.

    If it is False, the generation began with a first copy. It then replaces only lower generations that a sink knows.
    """
    columns: dict[str, str] = {}
    """The type of each column, such as ``numeric(10,2)`` or ``integer[]``; empty if the source does not send them.

    These are built-in types of ``dialect``: a domain is its base type, and an enum or a composite type is ``text``.
    """
    dialect: str = "postgresql"
    """``postgresql`` or ``sqlite``."""
    is_partial: bool = False
    """Whether transforms have changed ``columns``, so that a column which it lacks may still exist."""
    is_copy: bool = False
    """Whether the generation begins with a copy of all rows. Sinks show the old rows until that is complete."""

    @property
    def origin(self) -> tuple[str, str, str]:
        return self.source, self.schema, self.table


def header(headers: tuple[Header, ...], name: str) -> bytes | None:
    """Return the value of the last header with this name, or None."""
    return next((value or b"" for key, value in reversed(headers) if key == name), None)


@lru_cache(maxsize=1024)
def parse_table(value: bytes) -> TableHeader:
    """Decode the header ``ottla.table``. Raises msgspec.MsgspecError."""
    return msgspec.json.decode(value, type=TableHeader)


@lru_cache(maxsize=1024)
def table_of(headers: tuple[Header, ...]) -> TableHeader | None:
    """Return the table of a captured row, or None if the header is missing or invalid."""
    described = header(headers, TABLE)
    try:
        return None if described is None else parse_table(described)
    except msgspec.MsgspecError, ValueError:
        return None


@lru_cache(maxsize=1024)
def parse_names(value: bytes) -> tuple[str, ...]:
    """Decode a header with a list of columns, such as ``ottla.key``. Raises msgspec.MsgspecError."""
    return msgspec.json.decode(value, type=tuple[str, ...])


def with_placeholders(row: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the columns of a row that have one of Debezium's placeholders."""
    try:
        if _SCALAR_PLACEHOLDERS.isdisjoint(row.values()):
            return ()
    except TypeError:  # an array or an object
        pass
    return tuple([name for name, value in row.items() if value in ALL_PLACEHOLDERS])
