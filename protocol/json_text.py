"""Parses JSON input, and splits it into documents that keep their text: re-encoding would turn 1.10 into 1.1."""

import base64
import json
import re
from collections.abc import Iterator
from typing import Any, NamedTuple, NoReturn

import msgspec


def _refuse(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not JSON")


def _keep(number: str) -> Any:
    return msgspec.Raw(number.encode())


_COMPACT = msgspec.json.Decoder(float_hook=_keep)
_SCAN = json.JSONDecoder(parse_float=str, parse_int=str, parse_constant=_refuse).raw_decode
_LINE_BREAK = re.compile(rb"(,?)[ \t]*[\r\n]\s*")
_SPACE = re.compile(r"[ \t\r\n]*")
_QUOTED = 20
"""Characters of wrong text that a message shows."""


class JsonDocument(NamedTuple):
    """One JSON value with its text, and the line on which it begins, from 1."""

    line: int
    text: str


def compact(text: bytes) -> bytes:
    """Return JSON without spaces between its parts, and with strings escaped uniformly. Numbers keep their digits.

    Raises msgspec.MsgspecError.
    """
    return msgspec.json.encode(_COMPACT.decode(text))


def is_json(data: bytes) -> bool:
    """Return whether ``data`` is valid JSON without numbers that overflow a double, which many parsers refuse."""
    try:
        msgspec.json.decode(data)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return False
    return True


def is_document(data: bytes) -> bool:
    """Return whether ``data`` is a JSON object or array. Binary data can be a JSON number by chance, but not these."""
    return data.lstrip()[:1] in (b"{", b"[") and is_json(data)


def on_one_line(text: bytes) -> bytes:
    """Return JSON without the line breaks and indents of a formatted document. Everything else is unchanged.

    This cannot change a string, because JSON strings contain no raw line breaks.
    """
    return _LINE_BREAK.sub(_joined, text) if b"\n" in text or b"\r" in text else text


def _joined(found: re.Match[bytes]) -> bytes:
    return b", " if found[1] else b""


def documents(text: str) -> Iterator[JsonDocument]:
    """Yield the JSON values in ``text``, unpacking top-level arrays. Raises ValueError, which names the line."""
    position, line = _skip(text, 0), 1
    counted = 0
    is_array = False
    while position < len(text):
        line, counted = line + text.count("\n", counted, position), position
        if not is_array and text[position] == "[":
            is_array, position = True, _skip(text, position + 1)
            if text[position : position + 1] == "]":
                is_array, position = False, _skip(text, position + 1)
            continue
        end = _end(text, position)
        yield JsonDocument(line, text[position:end])
        position = _skip(text, end)
        if is_array:
            is_array, position = _after_element(text, position)
    if is_array:
        raise ValueError(f"line {text.count(chr(10)) + 1}: the array has no end")


def _after_element(text: str, position: int) -> tuple[bool, int]:
    """Skip the comma or ``]`` after an array element. Returns whether more follow, and the next position."""
    if (mark := text[position : position + 1]) not in (",", "]"):
        raise ValueError(f"line {text.count(chr(10), 0, position) + 1}: the array has no comma or ] after an element")
    return mark == ",", _skip(text, position + 1)


def _skip(text: str, position: int) -> int:
    found = _SPACE.match(text, position)
    return position if found is None else found.end()


def _end(text: str, position: int) -> int:
    """Return the end of the JSON value at ``position``. Raises ValueError, with the line number, if it is invalid."""
    try:
        return _SCAN(text, position)[1]
    except json.JSONDecodeError as error:
        what = error.msg.removesuffix(" at")
        found = text[error.pos : error.pos + _QUOTED].partition("\n")[0]
        where = f"line {error.lineno}: not JSON: {what} at column {error.colno}"
        raise ValueError(f"{where}: {found!r}" if found else where) from error
    except (ValueError, RecursionError) as error:
        reason = error if isinstance(error, ValueError) else "it is nested too deeply"
        raise ValueError(f"line {text.count(chr(10), 0, position) + 1}: not JSON: {reason}") from error


# --- json fields ------------------------------------------------------------------------------------------------------
# Reads fields of JSON as programs and spreadsheets write them, and explains why a field is wrong.

_TYPES = {
    "array": "a list",
    "bool": "true or false",
    "float": "a number",
    "int": "a whole number",
    "object": "an object",
    "str": "text",
}
_WRONG_TYPE = re.compile(r"Expected `([^`]+)`, got `([^`]+)`(?: - at `\$\.?(.*)`)?")


def describe_decode_error(error: Exception) -> str:
    """Return the message of a msgspec error, with a type mismatch reworded for users."""
    found = _WRONG_TYPE.fullmatch(str(error))
    if found is None:
        return str(error)
    expected = [_TYPES.get(name, name) for name in found[1].split(" | ") if name != "null"]
    return f"{found[3] or 'the record'} is {_TYPES.get(found[2], found[2])}, not {' or '.join(expected)}"


def whole_number(given: object) -> int | None:
    """Convert ``7``, ``7.0`` or ``"7"`` to an int. Returns None if ``given`` is not a whole number in such a form."""
    if isinstance(given, str) and given.isascii() and given.isdigit() and len(given) <= 19:
        return int(given)
    if isinstance(given, float) and given.is_integer():
        return int(given)
    return given if type(given) is int else None


def partition_number(given: object) -> int | None:
    """Parse a JSON value as a partition number. Returns None for null, and raises ValueError if it is invalid."""
    if given is None:
        return None
    number = whole_number(given)
    if number is None or number < 0:
        raise ValueError(f"partition is {given!r:.50}, not a whole number from 0")
    return number


def decode_base64(text: str) -> bytes:
    """Decode base64, ignoring whitespace, because many programs wrap it into lines. Raises ValueError."""
    try:
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError as error:
        raise ValueError(f"{text[:50]!r} is not base64") from error
