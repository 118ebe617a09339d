"""Reads records from JSON: the lines that `ottla consume -o json` prints, and documents such as an array of them."""

import msgspec

from ottla.client.records import to_timestamp_ms
from ottla.protocol.json_fields import decode_base64, partition_number, plain_words
from ottla.protocol.json_text import compact, documents, on_one_line

from .record_text import BadInputRecord, Headers, TextRecord

FIELDS = ("headers", "key", "offset", "partition", "timestamp", "topic", "value")
HINT = f"Write an object with any of {', '.join(FIELDS)}."
ONE_LINE = "Write each record on one line."
QUOTED = 60
NULL = msgspec.Raw(b"null")


class _Fields(msgspec.Struct, forbid_unknown_fields=True):
    """A record in JSON. Key, value and headers keep their text."""

    headers: msgspec.Raw = NULL
    key: msgspec.Raw = NULL
    value: msgspec.Raw = NULL
    partition: int | float | str | None = None
    timestamp: int | float | str | None = None
    topic: msgspec.Raw = NULL
    offset: msgspec.Raw = NULL


_FIELDS = msgspec.json.Decoder(_Fields)
_TEXT = msgspec.json.Decoder(str)
_OBJECT = msgspec.json.Decoder(dict[str, msgspec.Raw])
_PAIRS = msgspec.json.Decoder(list[tuple[str, msgspec.Raw]])


def parse_json_record(line: bytes) -> TextRecord:
    """Read an object that ``show_json`` wrote. Topic and offset are ignored. Raises BadInputRecord."""
    if b"\0" in line:
        raise BadInputRecord("the text has zero bytes, as UTF-16 does.", hint="Save it as UTF-8.")
    try:
        line.decode()  # the parser does not look into the text that it passes on
        fields = _FIELDS.decode(line)
        return TextRecord(
            value=_read_bytes(bytes(fields.value), "value"),
            key=_read_key(bytes(fields.key)),
            headers=_read_headers(bytes(fields.headers)),
            partition=None if fields.partition is None else partition_number(fields.partition),
            timestamp_ms=None if fields.timestamp is None else _read_timestamp(fields.timestamp),
        )
    except UnicodeDecodeError as error:
        raise BadInputRecord(f"{_quote(line)} is not UTF-8.", hint="Save the text as UTF-8.") from error
    except msgspec.ValidationError as error:  # JSON, but no record
        raise BadInputRecord(f"{_quote(line)} is not a record: {plain_words(error)}.", hint=HINT) from error
    except (msgspec.MsgspecError, RecursionError) as error:
        raise BadInputRecord(f"{_quote(line)} is not JSON: {_why_not_json(line, error)}.", hint=ONE_LINE) from error
    except ValueError as error:
        raise BadInputRecord(f"{error}.") from error


def _why_not_json(line: bytes, error: Exception) -> str:
    """Return what the parser for whole documents says, because it quotes the wrong part of the line."""
    try:
        list(documents(line.decode()))
    except ValueError as better:
        return str(better).partition("not JSON: ")[2] or str(error)
    return str(error)


def _read_key(raw: bytes) -> bytes | None:
    """Read a key. Spaces in JSON are left out, so that equal keys have one partition."""
    key = _read_bytes(raw, "key")
    return compact(raw) if key == on_one_line(raw) else key


def _read_bytes(raw: bytes, field: str) -> bytes | None:
    """Return the text of a string, the bytes of ``{"base64": ...}``, or ``raw`` itself for other JSON."""
    if raw[:1] == b'"':
        return _TEXT.decode(raw).encode()
    if raw == b"null":
        return None
    if b'"base64"' in raw and raw[:1] == b"{" and set(inner := _OBJECT.decode(raw)) == {"base64"}:
        text = msgspec.json.decode(inner["base64"])
        if isinstance(text, str):
            try:
                return decode_base64(text)
            except ValueError as error:
                raise BadInputRecord(f"{field}: {error}.") from error
    return on_one_line(raw)


def _read_headers(raw: bytes) -> Headers:
    """Read an object, or a list of pairs, in which a name may occur twice."""
    if raw in (b"null", b"{}"):
        return ()
    try:
        pairs = _PAIRS.decode(raw) if raw[:1] == b"[" else _OBJECT.decode(raw).items()
    except msgspec.ValidationError as error:
        raise BadInputRecord("the field headers is neither an object nor a list of pairs.") from error
    return tuple([(name, _read_bytes(bytes(content), "headers")) for name, content in pairs])


def _read_timestamp(given: object) -> int:
    try:
        return to_timestamp_ms(given)
    except ValueError as error:
        shown = msgspec.json.encode(given).decode()[:QUOTED]
        raise BadInputRecord(f"timestamp is {shown}, {error}.") from error


def _quote(line: bytes) -> str:
    text = line.decode(errors="replace")
    return repr(text if len(text) <= QUOTED else text[: QUOTED - 3] + "...")
