"""Transforms of the fields of keys and values."""

from collections.abc import Callable, Iterator
from typing import Any

from ottla.client import ConfigError

from ..model import Bad, Record
from .options import TransformOptions
from .parts import KeyOrValue
from .times import TimeFormat

FieldTransform = Callable[[Record], Record]

CASTS: dict[str, Callable[[Any], Any]] = {
    **dict.fromkeys(
        ("int8", "int16", "int32", "int64"), lambda value: int(float(value)) if "." in str(value) else int(value)
    ),
    **dict.fromkeys(("float32", "float64"), float),
    "boolean": lambda value: value.strip().lower() == "true" if isinstance(value, str) else bool(value),
    "string": lambda value: str(value).lower() if isinstance(value, bool) else str(value),
}
PRECISIONS = {"seconds": 1000.0, "milliseconds": 1.0, "microseconds": 1e-3, "nanoseconds": 1e-6}
DAY_MS = 86_400_000


def insert_field(part: KeyOrValue, options: TransformOptions) -> FieldTransform:
    """Add the topic, partition, offset or time of a record, or a fixed text, as fields."""
    sources: dict[str, Callable[[Record], Any]] = {
        "topic.field": lambda record: record.topic,
        "partition.field": lambda record: record.partition,
        "offset.field": lambda record: record.offset,
        "timestamp.field": lambda record: record.timestamp_ms,
        "static.field": lambda _: static,
    }
    names = {options.text(name, "").rstrip("!?"): source for name, source in sources.items()}
    names.pop("", None)
    static = options.text("static.value", "")
    options.text("replace.null.with.default", "true")
    return part.changed(lambda fields, record: fields | {name: source(record) for name, source in names.items()})


def replace_field(part: KeyOrValue, options: TransformOptions) -> FieldTransform:
    """Leave out fields, and rename others."""
    out = set(options.texts("exclude", "") + options.texts("blacklist", ""))
    kept = set(options.texts("include", "") + options.texts("whitelist", ""))
    renames = dict(_pair(options, "renames", each) for each in options.texts("renames", ""))
    options.text("replace.null.with.default", "true")

    def change(fields: dict[str, Any], _: Record) -> dict[str, Any]:
        return {
            renames.get(name, name): value
            for name, value in fields.items()
            if name not in out and (not kept or name in kept)
        }

    transform = part.changed(change)
    if part.name == "value":
        vars(transform)["renames"] = renames  # see tasks/transforms.py
    return transform


def mask_field(part: KeyOrValue, options: TransformOptions) -> FieldTransform:
    """Replace the values of fields by an empty one of the same type, or by a text."""
    names, replacement = options.texts("fields"), options.text("replacement", "")
    options.text("replace.null.with.default", "true")

    def masked(value: Any) -> Any:
        if value is None or not replacement or not isinstance(value, str | int | float):
            return None if value is None else type(value)()
        return type(value)(replacement)

    return part.changed(lambda fields, _: fields | {name: masked(fields[name]) for name in names if name in fields})


def hoist_field(part: KeyOrValue, options: TransformOptions) -> FieldTransform:
    """Make an object with one field of the whole key or value."""
    field = options.text("field")

    def apply(record: Record) -> Record:
        setattr(record, part.name, {field: part.read(record)})
        return record

    return apply


def extract_field(part: KeyOrValue, options: TransformOptions) -> FieldTransform:
    """Keep one field as the whole key or value."""
    field, version = options.text("field"), options.text("field.syntax.version", "V1")
    options.text("replace.null.with.default", "true")
    path = field.split(".") if version.upper() == "V2" else [field]

    def change(found: Any, _: Record) -> Any:
        for name in path:
            found = found.get(name) if isinstance(found, dict) else None
        return found

    return part.changed(change)


def flatten(part: KeyOrValue, options: TransformOptions) -> FieldTransform:
    """Make fields of the fields of inner objects."""
    delimiter = options.text("delimiter", ".")

    def pairs(fields: dict[str, Any], before: str) -> Iterator[tuple[str, Any]]:
        for name, value in fields.items():
            if isinstance(value, dict):
                yield from pairs(value, f"{before}{name}{delimiter}")
            else:
                yield before + name, value

    return part.changed(lambda fields, _: dict(pairs(fields, "")))


def cast(part: KeyOrValue, options: TransformOptions) -> FieldTransform:
    """Convert fields, or the whole key or value, to other types."""
    spec = options.texts("spec")
    options.text("replace.null.with.default", "true")
    whole = spec[0] if len(spec) == 1 and ":" not in spec[0] else None
    types = {} if whole else dict(_pair(options, "spec", each) for each in spec)
    for kind in [whole] if whole else types.values():
        if kind not in CASTS:
            raise ConfigError(f"{options.name}.spec has {kind!r:.50}.", hint=f"Use {', '.join(CASTS)}.")

    def converted(value: Any, kind: str, record: Record) -> Any:
        try:
            return None if value is None else CASTS[kind](value)
        except (ValueError, TypeError) as error:
            raise Bad(record, f"{value!r:.50} is no {kind}") from error

    def apply(record: Record) -> Record:
        setattr(record, part.name, converted(part.read(record), whole or "", record))
        return record

    if whole:
        return apply
    return part.changed(
        lambda fields, record: {
            name: converted(value, types[name], record) if name in types else value for name, value in fields.items()
        }
    )


def timestamp_converter(part: KeyOrValue, options: TransformOptions) -> FieldTransform:
    """Convert a time between text and a number."""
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

    def converted(value: Any, record: Record) -> Any:
        if value is None:
            return None
        try:
            time_ms = format_.read(value) if isinstance(value, str) else round(value * factor)
        except (ValueError, TypeError) as error:
            raise Bad(record, f"{value!r:.50} is no time: {error}") from error
        numbers = {"unix": round(time_ms / factor), "Date": time_ms - time_ms % DAY_MS, "Time": time_ms % DAY_MS}
        return format_.write(time_ms) if target == "string" else numbers.get(target, time_ms)

    def apply(record: Record) -> Record:
        setattr(record, part.name, converted(part.read(record), record))
        return record

    if not field:
        return apply
    return part.changed(lambda fields, record: fields | {field: converted(fields.get(field), record)})


def value_to_key(options: TransformOptions) -> FieldTransform:
    """Make the key of fields of the value."""
    names, value = options.texts("fields"), KeyOrValue("value")
    options.text("replace.null.with.default", "true")

    def apply(record: Record) -> Record:
        fields = value.fields(record)
        record.key = {name: fields.get(name) for name in names}
        return record

    return apply


def _pair(options: TransformOptions, setting: str, text: str) -> tuple[str, str]:
    name, colon, other = text.partition(":")
    if not colon:
        raise ConfigError(f"{options.name}.{setting} has {text!r:.50}.", hint="Write NAME:VALUE.")
    return name.strip(), other.strip()
