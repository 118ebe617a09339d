"""Serializes the keys, values and source offsets (*positions*) of sources, optionally with their topics' schemas."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec

from ottla.client import Client, ConfigError, OttlaError, UnencodableRecord
from ottla.client.spi.records import header_list, header_size
from ottla.client.spi.schemas import JsonWriter, newest_writer
from ottla.common.non_finite import encode_json, has_non_finite

from ..connector import Source
from ..model import Bad, Headers, Position, Record, Records

RECORD_BYTES = 200
"""The estimated memory of a record without its key, value and headers."""
TEXTS = (bytes, str)
_JSON = msgspec.json.Encoder(decimal_format="number", uuid_format="canonical")


def encoded(given: Any) -> bytes | None:
    """Encode a key or value: text as UTF-8, other objects as JSON. Bytes and None are unchanged. Raises TypeError."""
    if given is None or type(given) is bytes:
        return given
    if isinstance(given, str):
        return given.encode()
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    return encode_json(given, _JSON)


def all_encoded(
    given: Sequence[Any], errors: dict[int, Exception], *, is_finite: bool = False
) -> Sequence[bytes | None]:
    """Return each item ``encoded``. One that cannot be encoded gives None, and its error is noted by its index.

    ``is_finite`` promises that no item has a float that is NaN or infinite, which saves the search for them.
    """
    kinds = set(map(type, given)) - {type(None)}
    if kinds <= {bytes}:
        return given
    with suppress(Exception):  # the loop below finds the item
        if kinds == {str}:
            return [None if item is None else item.encode() for item in given]
        if kinds <= {dict, list, int, Decimal}:
            encode = _JSON.encode
            texts = [None if item is None else encode(item) for item in given]
            if is_finite or b"null" not in b"".join(filter(None, texts)) or not has_non_finite(given):
                return texts
    texts = [None] * len(given)
    for index, item in enumerate(given):
        try:
            texts[index] = encoded(item)
        except Exception as error:
            errors.setdefault(index, error)
    return texts


def exact_number(text: str) -> float | Decimal:
    """Parse a JSON number as a float if its ``repr`` gives the same text, and otherwise as a Decimal."""
    return number if repr(number := float(text)) == text else Decimal(text)


def json_fields(data: bytes | None) -> dict[str, Any]:
    """Decode a JSON object. Returns an empty dict if ``data`` is anything else."""
    try:
        return msgspec.json.decode(data or b"", type=dict[str, Any])
    except msgspec.DecodeError, UnicodeDecodeError:
        return {}


def field_values(names: Sequence[str], key: bytes | None, value: bytes | None) -> tuple[str, ...] | None:
    """Return the values of these fields as texts, or None if one is missing or ``names`` is empty.

    A field is looked up in the record's value, and then in its key. 1, 1.0 and "1" give the same text.
    """
    fields = json_fields(key) | json_fields(value)
    if not names or any(name not in fields for name in names):
        return None
    found = (fields[name] for name in names)
    return tuple(str(int(each) if isinstance(each, float) and each.is_integer() else each) for each in found)


def headers_error(headers: Headers) -> str | None:
    """Return why the producer would refuse these headers, or None if they are valid."""
    try:
        for name, value in header_list(headers):
            header_size(name, value)
    except (TypeError, ValueError) as error:
        return f"the headers are invalid: {error}"
    return None


def size_of(item: Any) -> int:
    """Return about how much memory an item of a source takes, in bytes."""
    if isinstance(item, Record):
        value, key = item.value, item.key
        size = RECORD_BYTES + (len(value) if isinstance(value, TEXTS) else _encoded_size(value))
        if key is not None:
            size += len(key) if isinstance(key, TEXTS) else _encoded_size(key)
        try:
            for _, text in item.headers:
                size += len(text or b"")
        except TypeError, ValueError:  # the record is refused when it is written
            pass
        return size
    if isinstance(item, Records):
        return sum(map(len, filter(None, item.values))) + sum(map(len, filter(None, item.keys))) + 80 * len(item)
    if isinstance(item, Bad):
        return size_of(item.record)
    if isinstance(item, list | tuple) and not isinstance(item, Position):
        return sum(map(size_of, item))
    return RECORD_BYTES


def _encoded_size(given: Any) -> int:
    try:
        return len(encoded(given) or b"")
    except TypeError, ValueError:  # a transform may still make it serializable
        return 0


def unit_key(connector: str, unit: Any) -> bytes:
    """Return the offsets topic's key for a source partition (``unit``), in Kafka Connect's format: [name, object]."""
    partition = unit if isinstance(unit, dict) else {"unit": unit}
    try:
        return msgspec.json.encode([connector, partition], order="deterministic")
    except TypeError as error:
        raise ConfigError(f"units returned {unit!r:.100}, which JSON cannot write.") from error


def position_value(position: Any) -> bytes:
    """Encode a source offset for the offsets topic. Kafka Connect needs a JSON object, so other values are wrapped."""
    is_bare = isinstance(position, dict) and position.keys() != {"position"}  # which would be taken for the wrapper
    return msgspec.json.encode(position if is_bare else {"position": position})


def position_of(value: bytes) -> Any:
    """Return the position in a stored value; the inverse of ``position_value``."""
    found = msgspec.json.decode(value)
    return found["position"] if found.keys() == {"position"} else found


# --- serialization with the latest schema of a topic ------------------------------------------------------------------

REFRESH_S = 1.0
"""If a record does not match its schema, the latest one is fetched, at most once in this interval for each topic."""

NUMERIC_TYPES = ("int", "long", "float", "double", "integer", "number")
"""The types of Avro and JSON Schema that refuse a number in a string. Protobuf accepts it."""
_NUMERAL = re.compile(r"\s*[+-]?\.?\d[\d.eE+-]*\s*")

Form = Callable[[Record], Awaitable[Record]]
"""Serializes a record for its topic. Raises Bad, or NoSchema if the record is not at fault."""


class NoSchema(OttlaError):
    """A topic has no schema, or the registry does not respond. ``code`` is that of the registry's error."""


class UntypedValues(NoSchema, ConfigError):
    """A source sends all values as text, and the schema has a numeric field. So no record would fit."""


class _Known(NamedTuple):
    writer: JsonWriter
    until_s: float  # the schema is not fetched again before this time


class SchemaForm:
    """Serializes the values of records with the latest schema of their topic, which it caches."""

    def __init__(self, client: Client, refresh_s: float = REFRESH_S, source: Source | None = None) -> None:
        self._cluster, self._source = client.cluster, source
        self._refresh_s = refresh_s
        self._known: dict[str, _Known] = {}

    async def written(self, record: Record) -> Record:
        """Return the record with its JSON value serialized by its topic's latest schema. Raises Bad and NoSchema."""
        try:
            return record if record.value is None else await self._with_latest_schema(record)
        except Bad:
            if self._source is not None and (hint := self._source.untyped_values_hint):
                fields = json_fields(encoded(record.value))
                for name in _numeric_fields(self._known[record.topic].writer):
                    if isinstance(text := fields.get(name), str) and _NUMERAL.fullmatch(text):
                        cause = f"the field {name} of {record.topic}-value is a number, but the source sends text."
                        raise UntypedValues(cause, hint=hint) from None
            raise

    async def _with_latest_schema(self, record: Record) -> Record:
        known = self._known.get(record.topic)
        if known is not None:
            try:
                return _written(known.writer, record)
            except Bad:
                if asyncio.get_running_loop().time() < known.until_s:
                    raise
        return _written(await self._fetch_writer(record.topic), record)

    async def _fetch_writer(self, topic: str) -> JsonWriter:
        try:
            writer = await newest_writer(self._cluster, topic)
        except OttlaError as error:
            raise NoSchema(error.args[0], code=error.code, retriable=error.retriable, hint=error.hint) from error
        self._known[topic] = _Known(writer, asyncio.get_running_loop().time() + self._refresh_s)
        return writer


def _written(writer: JsonWriter, record: Record) -> Record:
    try:
        return replace(record, value=writer.encode(encoded(record.value)))
    except UnencodableRecord as error:
        raise Bad(record, error.args[0]) from error


def _numeric_fields(writer: JsonWriter) -> Iterator[str]:
    """Yield the top-level fields of an Avro or JSON schema that take numbers, and no text."""
    schema = json_fields(writer.schema.text.encode())
    fields = {it["name"]: it for it in schema.get("fields", ())} if writer.schema.kind == "AVRO" else {}
    for name, field in (fields or schema.get("properties", {})).items():
        kind = field.get("type") if isinstance(field, dict) else None
        kinds = [each for each in (kind if isinstance(kind, list) else [kind]) if each != "null"]
        if kinds and all(each in NUMERIC_TYPES for each in kinds):
            yield name
