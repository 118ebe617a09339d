"""The parameters of requests that read records."""

from collections.abc import Mapping
from typing import NamedTuple, cast, get_args

from aiohttp import web

from ottla.client.administration.times import parse_time
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import EARLIEST, LATEST

from .record_json import DataType

GROUP_MAX = 255
READ_LIMIT_MAX = 10_000
DIGITS_MAX = 20
OFFSET_MAX = 1 << 62
CUT_MAX = 1 << 30
PARTITION_MAX = 1 << 30
PARAMETERS = ("cut", "from", "group", "isolation", "limit", "partition", "skip_unreadable", "type")
ISOLATIONS = ("read_committed", "read_uncommitted")


class StartTimestamp(NamedTuple):
    """A start position given as a timestamp, in milliseconds since 1970."""

    timestamp_ms: int


class LastRecords(NamedTuple):
    """A start position given as the number of records before the end, in all partitions together."""

    records: int


class ReadOptions(NamedTuple):
    """The records that a request asks for. None for ``kind`` shows JSON as JSON, and other text as text."""

    start: str | int | StartTimestamp | LastRecords = "earliest"
    group: str | None = None
    limit: int | None = None
    partition: int | None = None
    kind: DataType | None = None
    isolation: str = ISOLATIONS[0]
    cut: int | None = None  # the bytes of each key, value and header that are shown
    skip_unreadable: bool = False


def read_options(request: web.Request, now_ms: int) -> ReadOptions:
    """Parse the parameters. Raises ValueError."""
    query = request.query
    for name in sorted(query):
        if name not in PARAMETERS:
            raise ValueError(f"unknown parameter {name!r}; use {', '.join(PARAMETERS[:-1])} or {PARAMETERS[-1]}")
        if len(query.getall(name)) > 1:
            raise ValueError(f"the parameter {name} is given twice")
    return ReadOptions(
        start=_start(query.get("from", "start"), now_ms),
        group=_group(query),
        limit=whole(query["limit"], "limit", READ_LIMIT_MAX, smallest=1) if "limit" in query else None,
        partition=whole(query["partition"], "partition", PARTITION_MAX) if "partition" in query else None,
        kind=_kind(query.get("type")),
        isolation=_isolation(query.get("isolation", ISOLATIONS[0])),
        cut=whole(query["cut"], "cut", CUT_MAX, smallest=1) if "cut" in query else None,
        skip_unreadable=_flag(query.get("skip_unreadable", "false"), "skip_unreadable"),
    )


def _flag(text: str, name: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise ValueError(f"{name} is {text[:50]!r}, not true or false")
    return text.lower() == "true"


def _isolation(text: str) -> str:
    if text not in ISOLATIONS:
        raise ValueError(f"isolation is {text[:50]!r}, not {' or '.join(ISOLATIONS)}")
    return text


def _kind(text: str | None) -> DataType | None:
    if text is not None and text.upper() not in get_args(DataType):
        raise ValueError(f"type is {text[:50]!r}, not JSON, STRING or BINARY")
    return None if text is None else cast("DataType", text.upper())


def _group(query: Mapping[str, str]) -> str | None:
    group = query.get("group")
    if group is not None and not 1 <= len(group) <= GROUP_MAX:
        raise ValueError(f"group has {len(group)} characters, not 1 to {GROUP_MAX}")
    return group


def _start(text: str, now_ms: int) -> str | int | StartTimestamp | LastRecords:
    end = with_plain_end(text)
    if end in (EARLIEST, LATEST):
        return end
    if text.startswith("@"):
        return StartTimestamp(parse_time(text, now_ms))
    if text.startswith("-"):
        return LastRecords(whole(text[1:], "the number of last records in from", READ_LIMIT_MAX, smallest=1))
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f"from is {text[:50]!r}, not start, end, an offset, -N or a time such as @-1h")
    return whole(text, "from", OFFSET_MAX)


def whole(text: str, name: str, largest: int, *, smallest: int = 0) -> int:
    """Return the number that a request has as text. Raises ValueError, which names the limits."""
    is_whole = text.isascii() and text.isdigit() and len(text) <= DIGITS_MAX
    if not is_whole or not smallest <= int(text) <= largest:
        raise ValueError(f"{name} is {text[:50]!r}, not a whole number from {smallest} to {largest}")
    return int(text)
