"""Reads what a search looks for: `paid key=1042 .state="paid" header:trace=00-4b`. A record must have all of it."""

import json
import re
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from ottla.client.consumer import ConsumerRecord

RecordPredicate = Callable[[ConsumerRecord], bool]
SearchedFields = Iterable[bytes | None]
_TERM = re.compile(r'(?:(key|header:[^=\s"]+|\.[^=\s"]+)=)?("(?:[^"\\]|\\.)*"|[^\s"]+)(?=\s|$)')
FIND_MAX = 1_000


class Terms:
    """All terms of a search. ``texts`` are those that may be anywhere, in lower case."""

    def __init__(self, tests: list[RecordPredicate], texts: list[bytes]) -> None:
        self._tests = tests
        self._texts = texts

    def __call__(self, record: ConsumerRecord) -> bool:
        """Return whether a record has all of them."""
        return all(test(record) for test in self._tests)

    def may_fit(self, keys: SearchedFields, values: SearchedFields, headers: Iterable[object]) -> bool:
        """Return False if no record with these has the texts. This takes a fraction of the time of the tests."""
        if not self._texts or any(headers):
            return True
        together = b"\n".join(filter(None, (*keys, *values))).lower()
        return all(text in together for text in self._texts)


def read_terms(find: str) -> Terms:
    """Return the terms of a search. Raises ValueError."""
    text, at, tests, texts = find.strip(), 0, list[RecordPredicate](), list[bytes]()
    if not text or len(text) > FIND_MAX:
        raise ValueError(f"find has {len(text)} characters, not 1 to {FIND_MAX}")
    while at < len(text):
        term = _TERM.match(text, at)
        if term is None:
            raise ValueError(f'find cannot be read from {text[at : at + 30]!r} on; write "..." around text with spaces')
        wanted = _unquoted(term[2])
        tests.append(_test(term[1], wanted))
        if term[1] is None:
            texts.append(wanted.encode().lower())
        at = term.end() + len(text[term.end() :]) - len(text[term.end() :].lstrip())
    return Terms(tests, texts)


def _unquoted(text: str) -> str:
    if not text.startswith('"'):
        return text
    try:
        return str(json.loads(text))
    except ValueError:
        raise ValueError(f"{text[:30]} is no JSON text") from None


def _test(place: str | None, wanted: str) -> RecordPredicate:
    if place is None:
        return partial(_has_text, wanted.encode().lower())
    if place == "key":
        key = wanted.encode()
        return lambda record: record.key == key
    if place.startswith("header:"):
        header = (place.removeprefix("header:"), wanted.encode())
        return lambda record: header in record.headers
    return partial(_has_field, place[1:].split("."), wanted)


def _has_text(wanted: bytes, record: ConsumerRecord) -> bool:
    """Return whether the key, the value or a header has this text. Letter case of ASCII does not matter."""
    value, key = record.value, record.key
    if (value is not None and wanted in value.lower()) or (key is not None and wanted in key.lower()):
        return True
    parts = (part for name, value in record.headers for part in (name.encode(), value))
    return any(part is not None and wanted in part.lower() for part in parts)


def _has_field(path: list[str], wanted: str, record: ConsumerRecord) -> bool:
    """Return whether the value is JSON with this field. Numbers are compared as they were written."""
    value = record.value
    if value is None or (path[0].encode() not in value and b"\\" not in value):
        return False
    try:
        found: Any = json.loads(value, parse_int=str, parse_float=str)
    except (ValueError, RecursionError):
        return False
    for name in path:
        if isinstance(found, list) and name.isdecimal() and int(name) < len(found):
            found = found[int(name)]
        elif isinstance(found, dict) and name in found:
            found = found[name]
        else:
            return False
    return (found if isinstance(found, str) else json.dumps(found)) == wanted
