"""Reads the query of `ottla sql`, and converts its flags to the arguments of ``Client.table``."""

import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from ottla.client.errors import ConfigError, OttlaError
from ottla.client.tables.given_types import given_types
from ottla.client.tables.scan import parse_bound
from ottla.common.clock import SystemClock
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.reasons import Reason
from ottla.common.text_files import NotText, one_line_end, read_text

QUERY_BYTES_MAX = 1 << 20
_TYPES_HINT = (
    "Types include bool, int32, int64, float64, decimal(PRECISION,SCALE), string, binary, json, uuid, date, time, "
    "timestamp, local_timestamp and list<TYPE>."
)
_HINTS: dict[Reason | None, str] = {
    Reason.UNDECODABLE_ROW: "Skip such records with --skip-undecodable, or read all values as text with --values text.",
    Reason.UNFIT_VALUE: "Give the field another type with --type FIELD=TYPE, or use --sample all. A time "
    "without a zone needs local_timestamp. With --keep-unfit, such values are null, and the column _rest has them.",
    Reason.NO_CURRENT_ROWS: "Read the change events themselves with --history.",
    Reason.RECORDS_DELETED: "Records were deleted during the query. Run it again, perhaps with a later --since.",
}
"""The hints of the command, which replace those of the SDK."""


def read_query(query: str | None, file: str | None) -> str:
    """Return the query from the argument, a file or standard input. Raises OttlaError."""
    if query is not None and file is not None:
        raise UsageProblem("there is both a query and --file", hint="Give one of them.")
    if query is None and file is None and sys.stdin.isatty():
        raise UsageProblem("there is no query", hint="Try: ottla sql 'from TOPIC limit 10'")
    is_argument = query not in (None, "-")
    data = query.encode(errors="surrogateescape") if query is not None and is_argument else _read(file or "-")
    if len(data) > QUERY_BYTES_MAX:
        raise UsageProblem("the query is larger than 1 MiB")
    try:
        text = read_text(data)
    except NotText as error:
        raise UsageProblem(f"the query cannot be read: {error}") from error
    return text if is_argument else one_line_end(text)


def _read(file: str) -> bytes:
    if file == "-":
        return sys.stdin.buffer.read(QUERY_BYTES_MAX + 1)
    try:
        with Path(file).open("rb") as opened:
            return opened.read(QUERY_BYTES_MAX + 1)
    except FileNotFoundError as error:
        raise NotFound(f"there is no file {file}") from error
    except OSError as error:
        raise OttlaError(f"{file} cannot be read: {error.strerror}.", code="OTTLA-UNREADABLE") from error


class TableFlags:
    """The flags that say how topics become tables. Raises UsageProblem.

    A flag's value for one topic overrides its value for all topics, which is stored under the topic name "".
    """

    def __init__(
        self,
        *,
        scoped: Mapping[str, Sequence[str] | None],
        types: Sequence[str],
        latest: bool,
        latest_of: Sequence[str],
        history: bool,
        history_of: Sequence[str],
        merge: bool,
        sample: str,
        keep_unfit: bool,
    ) -> None:
        if merge and not latest and not latest_of:
            raise UsageProblem("--merge needs --latest or --latest-of")
        if sample != "all" and not (_is_number(sample) and int(sample) > 0):
            raise UsageProblem(f"--sample {sample!r} is not a number from 1 on, or all")
        self._arguments: dict[str, dict[str, Any]] = {"": {"sample": None if sample == "all" else int(sample)}}
        self._of("")["keep_unfit"] = keep_unfit
        for topic in [*latest_of, *([""] if latest else [])]:
            self._of(topic)["latest"] = "merge" if merge else True
        for topic in [*history_of, *([""] if history else [])]:
            if self._of(topic).setdefault("latest", False):
                raise UsageProblem(f"{topic or 'a query'} cannot have both the newest rows and all changes")
        for flag, texts in scoped.items():
            for text in texts or ():
                self._add(flag, text)
        for text in types:
            self._add_type(text)

    def _of(self, topic: str) -> dict[str, Any]:
        return self._arguments.setdefault(topic, {})

    def _add(self, flag: str, text: str) -> None:
        topic, _, value = text.rpartition("=")
        name, parse = _SCOPED[flag]
        if name == "partitions":
            self._of(topic).setdefault(name, []).append(parse(flag, value))
        elif name in self._of(topic):
            raise UsageProblem(f"{flag} is given twice for {topic or 'all topics'}")
        else:
            self._of(topic)[name] = parse(flag, value)

    def _add_type(self, text: str) -> None:
        target, _, kind = text.rpartition("=")
        topic, field = target.split(":", 1) if ":" in target else ("", target)
        if not field:
            raise UsageProblem(f"--type {text!r} is not FIELD=TYPE or TOPIC:FIELD=TYPE", hint=_TYPES_HINT)
        try:
            given_types({field: kind})
        except ConfigError as error:
            raise UsageProblem(f"--type {text!r} has no known type", hint=_TYPES_HINT) from error
        self._of(topic).setdefault("schema", {})[field] = kind

    def check(self, topics: Collection[str]) -> None:
        """Raise UsageProblem if the flags do not fit the topics of the query."""
        for topic in self._arguments:
            if topic and topic not in topics:
                hint = f"It reads {', '.join(topics) or 'no topic'}."
                raise UsageProblem(f"an option names the topic {topic}, which the query does not read", hint=hint)
        if len(topics) > 1 and "schema" in self._arguments[""]:
            raise UsageProblem("the query reads several topics", hint="Name the topic: --type TOPIC:FIELD=TYPE")

    def arguments(self, topic: str) -> dict[str, Any]:
        """Return the arguments of ``Client.table`` for a topic."""
        common, own = self._arguments[""], self._arguments.get(topic, {})
        return common | own | {"schema": common.get("schema", {}) | own.get("schema", {}) or None}


def name_flags(error: OttlaError) -> None:
    """Replace an error's hint about arguments of ``Client.table`` by one about the flags of `ottla sql`."""
    error.hint = _HINTS.get(error.reason, error.hint)


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 10


def time_ms(text: str) -> int | None:
    """Convert a time such as -1h or 2026-11-01T00:00Z to ms since 1970. None for other text, or a bare number."""
    try:
        bound = None if text.isdecimal() else parse_bound("time", text, SystemClock().now_ms())
    except ConfigError:
        return None
    return bound if isinstance(bound, int) else None


def _time(flag: str, text: str) -> str:
    try:
        parse_bound(flag, text, SystemClock().now_ms())
    except ConfigError as error:
        raise UsageProblem(f"{flag} {text!r} is not a time such as -1h or 2026-11-01T00:00Z") from error
    return text


def _partition(flag: str, text: str) -> int:
    if not _is_number(text):
        raise UsageProblem(f"{flag} {text!r} is not the number of a partition")
    return int(text)


def _choice(choices: Mapping[str, type], flag: str, text: str) -> type:
    if text not in choices:
        raise UsageProblem(f"{flag} {text!r} is not one of {', '.join(choices)}")
    return choices[text]


_SCOPED: dict[str, tuple[str, Callable[[str, str], Any]]] = {
    "--since": ("since", _time),
    "--until": ("until", _time),
    "--partition": ("partitions", _partition),
    "--keys": ("key", partial(_choice, {"text": str, "bytes": bytes, "int": int})),
    "--values": ("value", partial(_choice, {"fields": dict, "text": str, "bytes": bytes})),
}
"""The argument of ``Client.table`` and the parser of each flag whose value may begin with ``TOPIC=``."""
