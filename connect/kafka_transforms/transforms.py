"""Kafka Connect's single message transforms (SMTs), such as InsertField, Cast and RegexRouter.

Each returns a step that transforms a whole batch, and never changes the objects that it gets. See tasks/transforms.py.
"""

import difflib
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from typing import Any

import msgspec

from ottla.client import ConfigError

from ..model import Headers
from ..tasks.encoding import all_encoded
from ..tasks.record_lists import UNREAD, RecordLists, map_runs
from ..tasks.transforms import Step, Untransformable
from .field_names import FieldNames
from .time_format import DAY_MS, TimeFormat

# --- the settings of one transform ------------------------------------------------------------------------------------


class TransformOptions:
    """The settings of one transform, by name.

    ``check_all_used`` refuses those that were never read. So a transform reads, and then ignores, settings of Kafka's
    that have no effect here, such as ``replace.null.with.default``.
    """

    def __init__(self, name: str, given: Mapping[str, str]) -> None:
        self.name = name
        self._given = given
        self._used: set[str] = set()

    def text(self, name: str, default: str | None = None) -> str:
        self._used.add(name)
        found = self._given.get(name, default)
        if found is None:
            raise ConfigError(f"{self.name} needs the setting {name}.")
        return found

    def texts(self, name: str, default: str | None = None) -> list[str]:
        return [part.strip() for part in self.text(name, default).split(",") if part.strip()]

    def names(self, *settings: str) -> FieldNames:
        """Return the names in a setting, or in its former names, which choose what is masked, dropped or kept."""
        return FieldNames(self.name, [each for setting in settings for each in self.texts(setting, "")])

    def flag(self, name: str) -> bool:
        found = self.text(name, "false").lower()
        if found not in ("true", "false"):
            raise ConfigError(f"{self.name}.{name} is {found!r:.50}.", hint="Give true or false.")
        return found == "true"

    def check_all_used(self) -> None:
        for unknown in self._given.keys() - self._used:
            near = difflib.get_close_matches(unknown, self._used, 1)
            hint = f"Did you mean {near[0]}?" if near else f"It has {', '.join(sorted(self._used))}."
            raise ConfigError(f"{self.name} has no setting {unknown}.", hint=hint)


# --- access to the key or the value -----------------------------------------------------------------------------------

_JSON = msgspec.json.Decoder(float_hook=Decimal)  # floats would lose digits

_MAY_BE_JSON = re.compile(rb'\s*(?:[{\["]|(?:[-+.0-9eE]+|true|false|null)\s*\Z)')

Rows = Sequence[dict[str, Any]]


def _decoded(given: Any) -> Any:
    if not isinstance(given, (bytes, str)):
        return given
    if type(given) is bytes and not _MAY_BE_JSON.match(given):  # for lines of text, an exception each would be slow
        return given.decode("utf-8", "replace")
    try:
        return _JSON.decode(given)
    except msgspec.DecodeError, UnicodeDecodeError:
        return given.decode("utf-8", "replace") if isinstance(given, bytes) else given


def only_where(mask: Sequence[bool], step: Step, records: RecordLists) -> RecordLists:
    """Apply a step to the records for which ``mask`` is true. It must keep all of them, or drop all."""
    if not any(mask):
        return records
    if all(mask):
        return step(records)
    chosen = records.where(mask)
    result = step(chosen)
    if not result.size:
        return records.where([not is_chosen for is_chosen in mask])

    def merged(old: Sequence[Any], given: Sequence[Any], new: Sequence[Any]) -> Sequence[Any]:
        if new is given:
            return old
        rest = iter(new)
        return [next(rest) if is_chosen else item for item, is_chosen in zip(old, mask, strict=True)]

    return RecordLists._make(map(merged, records, chosen, result))


class KeyOrValue:
    """Accesses the part of records that ``name`` selects: "key" or "value". It is read as JSON, or else as text."""

    def __init__(self, name: str) -> None:
        self.name = name

    def _of(self, records: RecordLists) -> Sequence[Any]:
        return records.keys if self.name == "key" else records.values

    def read(self, records: RecordLists) -> Sequence[Any]:
        given = self._of(records)
        kinds = set(map(type, given))
        if kinds <= {bytes, str}:
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                return list(map(_JSON.decode, given))
        return given if kinds == {dict} else list(map(_decoded, given))

    def fields(self, records: RecordLists) -> Rows:
        rows = self.read(records)
        if not all(issubclass(kind, dict) for kind in set(map(type, rows))):
            raise Untransformable(f"the {self.name} is no JSON object")
        return rows

    def written(self, records: RecordLists, old: Sequence[Any], new: Sequence[Any]) -> RecordLists:
        """Return the records with ``new`` keys or values. ``old`` is what was read from them."""
        if self.name == "key":
            return records._replace(keys=new)
        if records.decoded.count(UNREAD) < len(old):
            old = [read if first is UNREAD else first for first, read in zip(records.decoded, old, strict=True)]
        return records._replace(values=new, decoded=old)

    def unless_null(self, step: Step) -> Step:
        """Return a step that leaves the records alone whose key or value is null."""

        def apply(records: RecordLists) -> RecordLists:
            items = self._of(records)
            return step(records) if all(items) else only_where([item is not None for item in items], step, records)

        return apply

    def replaced(self, change: Callable[[Any], Any]) -> Step:
        """Return a step that applies ``change`` to each whole key or value, even if that is None."""

        def apply(records: RecordLists) -> RecordLists:
            old = self.read(records)
            return self.written(records, old, list(map(change, old)))

        return apply

    def changed(self, change: Callable[[Rows, RecordLists], Sequence[Any]]) -> Step:
        """Return a step that applies ``change`` to the fields of the keys or values that are not null."""

        def apply(records: RecordLists) -> RecordLists:
            rows = self.fields(records)
            return self.written(records, rows, change(rows, records))

        return self.unless_null(apply)


# --- transforms of fields ---------------------------------------------------------------------------------------------

CASTS: dict[str, Callable[[Any], Any]] = {
    **dict.fromkeys(
        ("int8", "int16", "int32", "int64"), lambda value: int(float(value)) if "." in str(value) else int(value)
    ),
    **dict.fromkeys(("float32", "float64"), float),
    "boolean": lambda value: value.strip().lower() == "true" if isinstance(value, str) else bool(value),
    "string": lambda value: str(value).lower() if isinstance(value, bool) else str(value),
}
PRECISIONS = {"seconds": 1000.0, "milliseconds": 1.0, "microseconds": 1e-3, "nanoseconds": 1e-6}


def insert_field(part: KeyOrValue, options: TransformOptions) -> Step:
    """Return Kafka's InsertField, which adds a record's topic, partition, offset or timestamp, or a fixed text."""
    sources: dict[str, Callable[[RecordLists], Sequence[Any]]] = {
        "topic.field": lambda records: records.topics,
        "partition.field": lambda records: records.partitions,
        "offset.field": lambda records: records.offsets,
        "timestamp.field": lambda records: records.timestamps_ms,
        "static.field": lambda records: [static] * records.size,
    }
    names = {options.text(name, "").rstrip("!?"): source for name, source in sources.items()}
    names.pop("", None)
    static = options.text("static.value", "")
    options.text("replace.null.with.default", "true")

    def change(rows: Rows, records: RecordLists) -> Rows:
        rows = [row.copy() for row in rows]
        for name, source in names.items():
            for row, value in zip(rows, source(records), strict=True):
                row[name] = value
        return rows

    return part.changed(change)


def renamed_fields(options: TransformOptions) -> dict[str, str]:
    """Return the new name of each field that ReplaceField renames."""
    return dict(_pair(options, "renames", each) for each in options.texts("renames", ""))


def replace_field(part: KeyOrValue, options: TransformOptions) -> Step:
    """Return Kafka's ReplaceField, which drops and renames fields."""
    out, kept = options.names("exclude", "blacklist"), options.names("include", "whitelist")
    renames = renamed_fields(options)
    options.text("replace.null.with.default", "true")

    def change(rows: Rows, _: RecordLists) -> Rows:
        out.check(rows)
        kept.check(rows)
        names = {name: renames.get(name, name) for name in (kept.all or set[str]().union(*rows)) - out.all}
        changed: Rows = [{} for _ in rows]
        for row, new in zip(rows, changed, strict=True):
            for name in row:
                if name in names:
                    new[names[name]] = row[name]
        return changed

    return part.changed(change)


def _with_converted(rows: Rows, conversions: Mapping[str, Callable[[Any], Any]]) -> Rows:
    """Return copies of the rows, in which those of the fields ``conversions`` that they have are converted."""
    rows = [row.copy() for row in rows]
    # In the order of the first row, so that the error of a single record names its first bad field.
    for name in filter(conversions.__contains__, {**rows[0], **conversions}):
        convert = conversions[name]
        for row in rows:
            if name in row:
                row[name] = convert(row[name])
    return rows


def mask_field(part: KeyOrValue, options: TransformOptions) -> Step:
    """Return Kafka's MaskField, which overwrites fields with ``replacement``, or with their type's empty value."""
    options.text("fields")  # it is required
    names, replacement = options.names("fields"), options.text("replacement", "")
    options.text("replace.null.with.default", "true")

    replacements: dict[type, Any] = {}
    for kind in (str, int, float, Decimal) if replacement else ():
        # A mask that fails would stop a source.
        with suppress(ValueError, ArithmeticError):
            replacements[kind] = kind(replacement)

    def masked(value: Any) -> Any:
        kind = type(value)
        return replacements[kind] if kind in replacements else kind()

    def change(rows: Rows, _: RecordLists) -> Rows:
        names.check(rows)
        return _with_converted(rows, dict.fromkeys(names.all, masked))

    return part.changed(change)


def hoist_field(part: KeyOrValue, options: TransformOptions) -> Step:
    """Wrap the whole key or value in an object with one field."""
    field = options.text("field")

    return part.replaced(lambda value: {field: value})


def extract_field(part: KeyOrValue, options: TransformOptions) -> Step:
    """Return Kafka's ExtractField, which replaces the key or value by one of its fields."""
    field, version = options.text("field"), options.text("field.syntax.version", "V1")
    options.text("replace.null.with.default", "true")
    path = field.split(".") if version.upper() == "V2" else [field]

    def change(found: Sequence[Any], _: RecordLists) -> Sequence[Any]:
        for name in path:
            found = [each.get(name) if isinstance(each, dict) else None for each in found]
        return found

    return part.changed(change)


def flatten(part: KeyOrValue, options: TransformOptions) -> Step:
    """Return Kafka's Flatten, which moves nested fields to the top level, under names such as ``address.city``."""
    delimiter = options.text("delimiter", ".")

    def flattened(fields: dict[str, Any], before: str, result: dict[str, Any]) -> dict[str, Any]:
        for name, value in fields.items():
            if isinstance(value, dict):
                flattened(value, f"{before}{name}{delimiter}", result)
            else:
                result[before + name] = value
        return result

    return part.changed(lambda rows, _: [flattened(row, "", {}) for row in rows])


def _is_blank(value: Any) -> bool:
    """Whether a value is a blank string, such as an empty CSV cell.

    Conversions turn such a field into null. They never do that to a whole value, which would become a tombstone.
    """
    return isinstance(value, str) and not value.strip()


def cast(part: KeyOrValue, options: TransformOptions) -> Step:
    """Return Kafka's Cast, which converts fields, or the whole key or value, to other types."""
    spec = options.texts("spec")
    options.text("replace.null.with.default", "true")
    whole = spec[0] if len(spec) == 1 and ":" not in spec[0] else None
    types = {} if whole else dict(_pair(options, "spec", each) for each in spec)
    for kind in [whole] if whole else types.values():
        if kind not in CASTS:
            raise ConfigError(f"{options.name}.spec has {kind!r:.50}.", hint=f"Use {', '.join(CASTS)}.")

    def conversion(kind: str) -> Callable[[Any], Any]:
        convert, drops_blanks = CASTS[kind], kind != "string" and not whole

        def converted(value: Any) -> Any:
            try:
                return None if value is None or (drops_blanks and _is_blank(value)) else convert(value)
            except (ValueError, TypeError, OverflowError) as error:
                raise Untransformable(f"{value!r:.50} is no {kind}") from error

        return converted

    if whole:
        return part.replaced(conversion(whole))
    conversions = {name: conversion(kind) for name, kind in types.items()}
    return part.changed(lambda rows, _: _with_converted(rows, conversions))


def timestamp_converter(part: KeyOrValue, options: TransformOptions) -> Step:
    """Return Kafka's TimestampConverter, which converts a time to text, Unix time, a date or a time of day."""
    field, target = options.text("field", ""), options.text("target.type")
    pattern, precision = options.text("format", ""), options.text("unix.precision", "milliseconds")
    options.text("replace.null.with.default", "true")
    if target not in ("string", "unix", "Date", "Time", "Timestamp"):
        raise ConfigError(f"{options.name}.target.type is {target}.", hint="Use string, unix, Date, Time or Timestamp.")
    if precision not in PRECISIONS:
        raise ConfigError(f"{options.name}.unix.precision is {precision}.", hint=f"Use {', '.join(PRECISIONS)}.")
    if target == "string" and not pattern:
        raise ConfigError(f"{options.name} needs the setting format.")
    format_, factor = TimeFormat(pattern), PRECISIONS[precision]
    writers: dict[str, Callable[[int], Any]] = {
        "string": format_.write,
        "unix": int if factor == 1 else lambda time_ms: round(time_ms / factor),
        "Date": lambda time_ms: time_ms - time_ms % DAY_MS,
        "Time": lambda time_ms: time_ms % DAY_MS,
        "Timestamp": int,
    }
    write = writers[target]

    def converted(value: Any) -> Any:
        if value is None or (field and _is_blank(value)):
            return None
        try:
            time_ms = (
                format_.read(value)
                if isinstance(value, str)
                else round((float(value) if isinstance(value, Decimal) else value) * factor)
            )
        except (ValueError, TypeError) as error:
            raise Untransformable(f"{value!r:.50} is no time: {error}") from error
        return write(time_ms)

    if not field:
        return part.replaced(converted)

    def change(rows: Rows, _: RecordLists) -> Rows:
        rows = [row.copy() for row in rows]
        present = [row for row in rows if row.setdefault(field, None) is not None]
        values = [row[field] for row in present]
        times_ms = format_.read_all(values)
        results = map(converted, values) if times_ms is None else map(write, times_ms)
        for row, result in zip(present, results, strict=True):
            row[field] = result
        return rows

    return part.changed(change)


def value_to_key(options: TransformOptions) -> Step:
    """Return Kafka's ValueToKey, which builds the key from fields of the value."""
    names, value = options.texts("fields"), KeyOrValue("value")
    options.text("replace.null.with.default", "true")

    def apply(records: RecordLists) -> RecordLists:
        return records._replace(keys=[{name: row.get(name) for name in names} for row in value.fields(records)])

    return apply


def _pair(options: TransformOptions, setting: str, text: str) -> tuple[str, str]:
    name, colon, other = text.partition(":")
    if not colon:
        raise ConfigError(f"{options.name}.{setting} has {text!r:.50}.", hint="Write NAME:VALUE.")
    return name.strip(), other.strip()


# --- transforms of topics and headers ---------------------------------------------------------------------------------


def java_pattern(options: TransformOptions, name: str) -> re.Pattern[str]:
    """Compile the option ``name``, a regular expression that may have Java's named groups. Raises ConfigError."""
    try:
        return re.compile(re.sub(r"(?<!\\)\(\?<(?=[A-Za-z])", "(?P<", options.text(name)))
    except re.error as error:
        raise ConfigError(f"{options.name}.{name}: {error}.") from None


def _template(replacement: str, groups: int) -> str:
    """Convert a regex replacement from Java's syntax to Python's. As in Java, ``$12`` may mean group 1, then "2"."""

    def convert(match: re.Match[str]) -> str:
        escaped, name, digits = match.groups()
        if escaped:
            return escaped.replace("\\", r"\\")
        if name:
            return rf"\g<{name}>"
        length = 1
        while length < len(digits) and int(digits[: length + 1]) <= groups:
            length += 1
        return rf"\g<{digits[:length]}>{digits[length:]}"

    return re.sub(r"\\([\W_])|\$\{(\w+)\}|\$(\d+)", convert, replacement)


def regex_router(options: TransformOptions) -> Step:
    """Return Kafka's RegexRouter, which renames a record's topic if the whole name matches ``regex``."""
    pattern = java_pattern(options, "regex")
    replacement = _template(options.text("replacement"), pattern.groups)
    try:
        pattern.sub(replacement, "")  # or each record would become a dead letter
    except (re.error, IndexError) as error:
        raise ConfigError(f"{options.name}.replacement: {error}.") from None

    @lru_cache(maxsize=4096)
    def routed(topic: str) -> str:
        return found.expand(replacement) if (found := pattern.fullmatch(topic)) else topic

    return lambda records: records._replace(topics=map_runs(routed, records.topics))


def timestamp_router(options: TransformOptions) -> Step:
    """Return Kafka's TimestampRouter, which adds a record's formatted timestamp to the name of its topic."""
    name = options.text("topic.format", "${topic}-${timestamp}")
    format_ = TimeFormat(options.text("timestamp.format", "yyyyMMdd"))

    @lru_cache(maxsize=64)
    def routed(topic: str, time_ms: int | None) -> str:
        if time_ms is None:
            return topic
        return name.replace("${topic}", topic).replace("${timestamp}", format_.write(int(time_ms)))

    return lambda records: records._replace(topics=list(map(routed, records.topics, records.timestamps_ms)))


def filter_out(options: TransformOptions) -> Step:
    """Return Kafka's Filter, which drops every record that it gets. The caller applies any predicate."""
    return lambda _: RecordLists()


def set_schema_metadata(options: TransformOptions) -> Step:
    """Return Kafka's SetSchemaMetadata, which leaves records unchanged here, because JSON has no schema."""
    options.text("schema.name", "")
    options.text("schema.version", "")
    options.text("replace.null.with.default", "true")
    return lambda records: records


def insert_header(options: TransformOptions) -> Step:
    """Return Kafka's InsertHeader, which adds a header with a fixed value."""
    header = options.text("header"), options.text("value.literal").encode()
    return _with_headers(lambda headers: (*headers, header))


def drop_headers(options: TransformOptions) -> Step:
    """Return Kafka's DropHeaders, which removes the headers that the setting ``headers`` names."""
    options.text("headers")  # it is required
    names = options.names("headers")

    def change(headers: Headers) -> Headers:
        names.check([dict(headers)])
        return tuple([header for header in headers if header[0] not in names.all])

    return _with_headers(change)


def _with_headers(change: Callable[[Headers], Headers]) -> Step:
    return lambda records: records._replace(headers=map_runs(change, records.headers))


def header_from(part: KeyOrValue, options: TransformOptions) -> Step:
    """Return Kafka's HeaderFrom, which copies or moves fields into headers."""
    fields, headers, operation = options.texts("fields"), options.texts("headers"), options.text("operation")
    options.text("replace.null.with.default", "true")
    if len(fields) != len(headers) or operation not in ("move", "copy"):
        raise ConfigError(f"{options.name} needs as many headers as fields, and the operation move or copy.")

    def apply(records: RecordLists) -> RecordLists:
        rows, extended = part.fields(records), list(map(tuple, records.headers))
        rest = [row.copy() for row in rows] if operation == "move" else rows
        for field, name in zip(fields, headers, strict=True):
            errors: dict[int, Exception] = {}
            texts = all_encoded([row.get(field) for row in rows], errors)
            for error in errors.values():
                raise error
            extended = [
                own + ((name, text),) if field in row else own  # noqa: RUF005  # unpacking is slower
                for own, row, text in zip(extended, rows, texts, strict=True)
            ]
            for row in rest if operation == "move" else ():
                row.pop(field, None)
        return part.written(records, rows, rest)._replace(headers=extended)

    return part.unless_null(apply)
