"""Functions that change records on their way. Each returns the record, another, several, or None to drop it."""

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import lru_cache
from typing import Any

import msgspec

from ..model import Record
from ..table_headers import KEY, NULLS, TABLE, header, parse_names, parse_table
from .encoding import encoded

Transform = Callable[[Record], Iterable[Record]]


def UNCHANGED(record: Record) -> Iterable[Record]:
    """Return the record as it is."""
    return (record,)


def chain(functions: Sequence[Callable[[Any], Any]]) -> Transform:
    """Return a function that applies all of these, one after the other."""

    def apply(record: Record) -> Iterable[Record]:
        is_row = bool(record.headers) and any(name in (KEY, TABLE, NULLS) for name, _ in record.headers)
        before = (encoded(record.key), encoded(record.value)) if is_row else None
        records = [copy(record)]  # the original is still needed, and may come again
        for function in functions:
            records = [made for each in records for made in _listed(function(each))]
        if before is not None:
            for made in records:
                _correct_headers(made, record, *before)
        return records

    return apply if functions else UNCHANGED


def _correct_headers(made: Record, origin: Record, key: bytes | None, value: bytes | None) -> None:
    """Remove what the headers say about a key or value that was changed. Headers that a transform has set stay."""
    new_value = encoded(made.value)
    stale = ({KEY} if encoded(made.key) != key else set()) | ({TABLE, NULLS} if new_value != value else set())
    if not stale:
        return
    headers = []
    for name, text in made.headers:
        if name not in stale or text != header(origin.headers, name):
            headers.append((name, text))
        elif name == TABLE:
            headers.append((name, _without_types(text)))
        elif name == NULLS and (nulls := _still_null(text, new_value)):
            headers.append((name, msgspec.json.encode(nulls)))
    made.headers = tuple(headers)


@lru_cache(maxsize=1024)
def _without_types(table: bytes) -> bytes:
    return msgspec.json.encode(msgspec.structs.replace(parse_table(table), columns={}))


def _still_null(names: bytes | None, value: bytes | None) -> list[str]:
    try:
        row = msgspec.json.decode(value or b"", type=dict[str, msgspec.Raw])
    except (msgspec.DecodeError, UnicodeDecodeError):
        return []
    return [name for name in parse_names(names or b"[]") if name in row and bytes(row[name]) == b"null"]


def _listed(result: Any) -> Iterable[Record]:
    if result is None:
        return ()
    if isinstance(result, Record):
        return (result,)
    found = list(result) if isinstance(result, Iterable) else [result]
    if not all(isinstance(each, Record) for each in found):
        raise TypeError("a transform must return a Record, several, or None")
    return found
