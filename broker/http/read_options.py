"""Reading records over HTTP: the parameters of a request."""

from collections.abc import Mapping
from typing import NamedTuple, cast, get_args

import msgspec
from aiohttp import web

from ottla.client.consume.times import parse_time
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import EARLIEST, LATEST

from .record_json import DataType

GROUP_MAX = 255
READ_LIMIT_MAX = 10_000
DIGITS_MAX = 20
OFFSET_MAX = 1 << 62
CUT_MAX = 1 << 30
PARTITION_MAX = 1 << 30
PARAMETERS = (
    "after",
    "cut",
    "find",
    "from",
    "group",
    "isolation",
    "limit",
    "page",
    "partition",
    "skip_unreadable",
    "type",
)
FIRST_PAGE = "first"
ISOLATIONS = ("read_committed", "read_uncommitted")


class StartTimestamp(NamedTuple):
    """A start position given as a timestamp, in milliseconds since 1970."""

    timestamp_ms: int


class LastRecords(NamedTuple):
    """A start position given as the number of records before the end, in all partitions together."""

    records: int


class ReadOptions(NamedTuple):
    """The URL parameters of a request for records. ``kind`` is the output's data type; None detects it per record."""

    start: str | int | StartTimestamp | LastRecords = "earliest"
    group: str | None = None
    limit: int | None = None
    partition: int | None = None
    kind: DataType | None = None
    isolation: str = ISOLATIONS[0]
    cut: int | None = None  # the bytes of each key, value and header that are shown
    skip_unreadable: bool = False
    page: str | None = None  # FIRST_PAGE, or a cursor
    after: str | None = None  # the event id at which a stream begins
    find: str | None = None  # the terms that the records of a stream must match


def read_options(request: web.Request, now_ms: int) -> ReadOptions:
    """Parse the URL parameters of a request that reads records. Raises ValueError."""
    query = request.query
    for name in sorted(query):
        if name not in PARAMETERS:
            raise ValueError(f"unknown parameter {name!r}; use {', '.join(PARAMETERS[:-1])} or {PARAMETERS[-1]}")
        if len(query.getall(name)) > 1:
            raise ValueError(f"the parameter {name} is given twice")
    if "page" in query and "group" in query:
        raise ValueError("page and group cannot be combined")
    return ReadOptions(
        start=_start(query.get("from", "start"), now_ms),
        group=_group(query),
        limit=whole(query["limit"], "limit", READ_LIMIT_MAX, smallest=1) if "limit" in query else None,
        partition=whole(query["partition"], "partition", PARTITION_MAX) if "partition" in query else None,
        kind=data_type(query.get("type")),
        isolation=isolation_of(query),
        cut=whole(query["cut"], "cut", CUT_MAX, smallest=1) if "cut" in query else None,
        skip_unreadable=flag(query.get("skip_unreadable", "false"), "skip_unreadable"),
        page=query.get("page"),
        after=query.get("after"),
        find=query.get("find"),
    )


def typed_query[T](request: web.Request, kind: type[T]) -> T:
    """Return the request's URL parameters as a struct of the type ``kind``. Raises ValueError."""
    repeated = next((name for name in request.query if len(request.query.getall(name)) > 1), None)
    if repeated is not None:
        raise ValueError(f"the parameter {repeated[:50]} is given twice")
    try:
        return msgspec.convert(dict(request.query), kind, strict=False)
    except msgspec.MsgspecError as error:
        raise ValueError(str(error)) from error


def flag(text: str, name: str) -> bool:
    """Parse the URL parameter ``name`` as true or false. Raises ValueError."""
    if text.lower() not in ("true", "false"):
        raise ValueError(f"{name} is {text[:50]!r}, not true or false")
    return text.lower() == "true"


def isolation_of(query: Mapping[str, str]) -> str:
    """Parse the query parameter ``isolation``. Raises ValueError."""
    if (text := query.get("isolation", ISOLATIONS[0])) not in ISOLATIONS:
        raise ValueError(f"isolation is {text[:50]!r}, not {' or '.join(ISOLATIONS)}")
    return text


def data_type(text: str | None) -> DataType | None:
    """Parse the query parameter ``type``, or return None if it is absent. Raises ValueError."""
    if text is not None and text.upper() not in get_args(DataType):
        raise ValueError(f"type is {text[:50]!r}, not JSON, STRING or BINARY")
    return None if text is None else cast("DataType", text.upper())


def _group(query: Mapping[str, str]) -> str | None:
    group = query.get("group")
    if group is not None and not 1 <= len(group) <= GROUP_MAX:
        raise ValueError(f"group has {len(group)} characters, not 1 to {GROUP_MAX}")
    return group


def _start(text: str, now_ms: int) -> str | int | StartTimestamp | LastRecords:
    if text.startswith("-"):
        return LastRecords(whole(text[1:], "the number of last records in from", READ_LIMIT_MAX, smallest=1))
    return position_of(text, "from", now_ms, ", -N")


def position_of(text: str, name: str, now_ms: int, others: str = "") -> str | int | StartTimestamp:
    """Parse the URL parameter ``name`` as an end of the log, an offset or a time. Raises ValueError.

    ``others`` names further forms that the caller accepts.
    """
    end = with_plain_end(text)
    if end in (EARLIEST, LATEST):
        return end
    if text.startswith("@"):
        return StartTimestamp(parse_time(text, now_ms))
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f"{name} is {text[:50]!r}, not start, end, an offset{others} or a time such as @-1h")
    return whole(text, name, OFFSET_MAX)


def whole(text: str, name: str, largest: int, *, smallest: int = 0) -> int:
    """Parse the URL parameter ``name`` as an integer from ``smallest`` to ``largest``. Raises ValueError."""
    is_whole = text.isascii() and text.isdigit() and len(text) <= DIGITS_MAX
    if not is_whole or not smallest <= int(text) <= largest:
        raise ValueError(f"{name} is {text[:50]!r}, not a whole number from {smallest} to {largest}")
    return int(text)
