"""Converts lines of text to records, and records to the formats that `ottla consume` prints."""

import base64
import json
import re
from collections.abc import Callable, Mapping, Sequence
from itertools import repeat
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client.errors import OttlaError
from ottla.common.command_errors import UsageProblem
lazy from ottla.client.schemas.labelled import Labelled, is_binary, schema_fields, with_header_labels
lazy from ottla.client.schemas.readable import Readable
lazy from ottla.client.schemas.topic_formats import TopicFormats

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.consumer import ConsumerRecord
    from ottla.client.schemas.topic_encoder import SchemaChoice

Headers = tuple[tuple[str, bytes | None], ...]
_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "0": "\0", "\\": "\\"}


class TextRecord(NamedTuple):
    """A record to produce. Fields that the input does not set are None.

    ``key_schema`` and ``value_schema`` are the schemas that the input names.
    """

    value: bytes | None
    key: bytes | None = None
    headers: Headers = ()
    partition: int | None = None
    timestamp_ms: int | None = None
    key_schema: "SchemaChoice | None" = None
    value_schema: "SchemaChoice | None" = None


class BadInputRecord(OttlaError):
    """A part of the input cannot be read as a record."""

    code = "OTTLA-BAD-RECORD"


# --- Text to records --------------------------------------------------------------------------------------------------


def typed_bytes(text: str) -> bytes:
    """Return an argument of the command line as UTF-8. Bytes that Python could not decode stay as they were typed."""
    return text.encode(errors="surrogateescape")


def key_separator(text: str | None) -> bytes | None:
    """Return the argument of ``-k`` as bytes. Raises UsageProblem."""
    if text == "":
        raise UsageProblem("the separator of -k is empty", hint="Give it a character, such as -k :")
    return None if text is None else typed_bytes(unescape(text))


def refuse_word(separator: str | None, remedy: str) -> None:
    """Raise UsageProblem if the argument of ``-k`` looks like a key, which it is in kcat."""
    if separator is not None and any(each.isalnum() for each in unescape(separator)):
        problem = f"-k is the separator of key and value, such as -k :, so it cannot be {separator!r}."
        raise UsageProblem(problem, hint=remedy)


def split_keys(lines: Sequence[bytes], separator: bytes | None) -> tuple[Sequence[bytes | None], Sequence[bytes]]:
    """Split each line at its first ``separator``, and return the keys and the values. Without one, the key is None."""
    if separator is None or not lines:
        return [None] * len(lines), lines
    keys, found, values = zip(*map(bytes.partition, lines, repeat(separator)), strict=True)
    if all(found):
        return keys, values
    return (
        [key if has_key else None for key, has_key in zip(keys, found, strict=True)],
        [value if has_key else line for value, line, has_key in zip(values, lines, found, strict=True)],
    )


def parse_header(text: str) -> tuple[str, bytes]:
    """Split ``name=value``, the argument of ``-H``. Raises UsageProblem."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise UsageProblem(f"-H {text!r} is not NAME=VALUE")
    return name, typed_bytes(value)


# --- Records to text --------------------------------------------------------------------------------------------------


def codec_for(client: "Client", shape: str, *, raw: bool) -> Any:
    """Return the codec of the keys and values that are printed in this ``shape``. Only JSON shows their schemas."""
    if shape == "json":
        return Labelled(TopicFormats(client), is_raw=raw)
    return bytes if raw else Readable(with_branches=True)


def record_formatter(shape: str) -> "Callable[[ConsumerRecord], bytes]":
    """Return a function that formats a record. ``shape`` is "value", "json" or a format string. Raises UsageProblem."""
    if shape == "value":
        return lambda record: (record.value or b"") + b"\n"
    if shape == "json":

        def as_json(record: "ConsumerRecord") -> bytes:
            record = with_header_labels(record)
            more = schema_fields(record)
            if record.headers:
                more |= {part: _base64(it) for part in ("key", "value") if is_binary(it := getattr(record, part))}
            return show_json(record, more)

        return as_json
    if "%" not in shape:
        raise UsageProblem(f"-o {shape!r} is not value, json or a format like '%k\\t%v\\t%o'")
    return _format(shape)


def show_json(record: "ConsumerRecord", more: Mapping[str, object] | None = None) -> bytes:
    """Return a record as one line of JSON, with ``more`` as further fields.

    Bytes that are UTF-8 become strings, others ``{"base64": ...}``. Headers are an object, or a list of pairs if a name
    occurs twice.
    """
    pairs = [(name, _show_bytes(value)) for name, value in record.headers]
    unique = len({name for name, _ in pairs}) == len(pairs)
    document = {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp_ms,
        "key": _show_bytes(record.key),
        "value": _show_bytes(record.value),
        "headers": dict(pairs) if unique else pairs,
        **(more or {}),
    }
    return json.dumps(document, ensure_ascii=False).encode() + b"\n"


def _show_bytes(data: bytes | None) -> str | dict[str, str] | None:
    if data is None:
        return None
    try:
        return data.decode()
    except UnicodeDecodeError:
        return _base64(data)


def _base64(data: bytes) -> dict[str, str]:
    return {"base64": base64.b64encode(data).decode()}


_PLACEHOLDERS: "dict[str, Callable[[ConsumerRecord], bytes]]" = {
    "k": lambda record: record.key or b"",
    "v": lambda record: record.value or b"",
    "o": lambda record: b"%d" % record.offset,
    "p": lambda record: b"%d" % record.partition,
    "t": lambda record: record.topic.encode(),
    "T": lambda record: b"%d" % record.timestamp_ms,
    "h": lambda record: b",".join(name.encode() + b"=" + (value or b"") for name, value in record.headers),
    "%": lambda record: b"%",
}


def _format(shape: str) -> "Callable[[ConsumerRecord], bytes]":
    parts: list[Callable[[ConsumerRecord], bytes]] = []
    for index, piece in enumerate(re.split(r"%(.)", shape, flags=re.DOTALL)):
        if index % 2 == 0:
            if piece.endswith("%"):
                raise UsageProblem("the format ends with a single %", hint="Write %% for a percent sign.")
            parts.append(_literal(unescape(piece).encode()))
        elif piece in _PLACEHOLDERS:
            parts.append(_PLACEHOLDERS[piece])
        else:
            raise UsageProblem(f"the format has no %{piece}", hint="Use %k, %v, %o, %p, %t, %T, %h and %%.")
    return lambda record: b"".join(part(record) for part in parts) + b"\n"


def _literal(text: bytes) -> "Callable[[ConsumerRecord], bytes]":
    return lambda record: text


def unescape(text: str) -> str:
    r"""Replace ``\t``, ``\n``, ``\r``, ``\0`` and ``\\``, which a shell passes on unchanged, by their characters."""
    return re.sub(r"\\([tnr0\\])", lambda match: _ESCAPES[match[1]], text)


def merge_headers(fixed: Sequence[tuple[str, bytes]], own: Headers) -> Headers:
    """Return the headers of the command line, followed by the record's own."""
    return (*fixed, *own)
