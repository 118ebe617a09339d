"""Parses the terms of a search, such as `paid key=1042 .total>100 header:trace=00-4b`, and tests records with them."""

import json
import operator
import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from functools import partial
from typing import Any

from ottla.client.records import ConsumerRecord

RecordPredicate = Callable[[ConsumerRecord], bool]
SearchedFields = Iterable[bytes | None]
_QUOTED = r'"(?:[^"\\]|\\.)*"'
_NAME = r'(?:[^=<>!\s"]|!(?!=))+'
_TERM = re.compile(
    rf"""(?: (?P<member>{_QUOTED}) \s*:\s* (?P<pasted>{_QUOTED}|[\w.+-]+) ,?
           | (?: (?P<name>key|header:{_NAME}|\.{_NAME}) \s* (?P<operator>[<>!=]?=|[<>]) \s* )?
             (?P<wanted>{_QUOTED}|[^\s"]+)
         ) (?:\s+|$)""",
    re.VERBOSE,
)
_NUMBER = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]{1,9})?")
_INDEX = re.compile(r"\[([0-9]+)\]")
_ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_PLAIN_TEXT = re.compile(r"[\w .,:@-]*", re.ASCII)
"""The characters that JSON encoders do not escape."""
_JSON_ESCAPES = re.compile(r'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')
FIND_MAX = 1_000


class TextTerm:
    """A free-text search term. It matches as a substring, ignoring letter case and JSON escapes."""

    def __init__(self, text: str) -> None:
        self._folded = text.casefold()
        self._plain = text.lower().encode() if _PLAIN_TEXT.fullmatch(text) else None

    def is_in(self, data: bytes) -> bool:
        if self._plain is not None:  # the fast path
            return self._plain in data.lower()
        text = data.decode(errors="surrogateescape")
        if self._folded in text.casefold():
            return True
        return "\\" in text and self._folded in _JSON_ESCAPES.sub(_unescaped, text).casefold()


def _unescaped(escapes: re.Match[str]) -> str:
    return str(json.loads(f'"{escapes[0]}"'))


class Terms:
    """The terms of a search, all of which a record must match.

    ``keys`` has the stored forms of the key that a term ``key=`` names, and is empty without such a term.
    """

    def __init__(self) -> None:
        self.keys: frozenset[bytes] = frozenset()
        self.reads_keys = False
        self.reads_values = False
        self._tests: list[RecordPredicate] = []
        self._texts: list[TextTerm] = []  # these may occur anywhere in a record

    def __call__(self, record: ConsumerRecord) -> bool:
        """Return whether a record matches all terms."""
        return all(test(record) for test in self._tests)

    def may_fit(self, keys: SearchedFields, values: SearchedFields, headers: Iterable[object]) -> bool:
        """A fast prefilter for many records: return False only if none of them can contain all search texts."""
        if not self._texts or any(headers):
            return True
        together = b"\n".join(filter(None, (*keys, *values)))
        return all(text.is_in(together) for text in self._texts)

    def add_text(self, text: str) -> None:
        self._texts.append(term := TextTerm(text))
        self._tests.append(partial(_has_text, term))
        self.reads_keys = self.reads_values = True

    def add_member(self, name: str, wanted: str) -> None:
        self._tests.append(partial(_has_member, name, wanted))
        self.reads_values = True

    def add_comparison(self, name: str, sign: str, wanted: str) -> None:
        holds = _comparison(sign, wanted)
        if name == "key":
            self._tests.append(self._key_test(sign, wanted, holds))
            self.reads_keys = True
        elif name.startswith("header:"):
            self._tests.append(partial(_has_header, name.removeprefix("header:"), holds))
        else:
            if "[" in (path := _INDEX.sub(r".\1", name)):
                raise ValueError(f"{name[:30]} is no field: an element of an array is named by its number, as in [0]")
            self._tests.append(partial(_has_field, path.lstrip(".").split("."), holds))
            self.reads_values = True

    def _key_test(self, sign: str, wanted: str, holds: Callable[[object], bool]) -> RecordPredicate:
        """A key is text, or that text as a JSON string, which is how HTTP stores a key without a type."""
        if sign in _ORDERS:
            return lambda record: record.key is not None and holds(_key_text(record.key))
        texts = (wanted, json.dumps(wanted), json.dumps(wanted, ensure_ascii=False))
        forms = frozenset(text.encode() for text in texts)
        if sign == "!=":
            return lambda record: record.key is not None and record.key not in forms
        self.keys = forms
        return lambda record: record.key in forms


def read_terms(find: str, *, may_be_empty: bool = False) -> Terms:
    """Parse a search query into its terms. Raises ValueError."""
    text, at, terms = find.strip(), 0, Terms()
    if not (text or may_be_empty) or len(text) > FIND_MAX:
        raise ValueError(f"find has {len(text)} characters, not 1 to {FIND_MAX}")
    while at < len(text):
        if (term := _TERM.match(text, at)) is None:
            raise ValueError(
                f"find cannot be read from {text[at : at + 30]!r} on, because of a quotation mark. "
                'Write "..." around text with spaces, \\" for a quotation mark in it, and .state=paid for a field'
            )
        if term["member"] is not None:
            terms.add_member(_unquoted(term["member"]), _unquoted(term["pasted"]))
        elif term["name"] is not None:
            if term["wanted"][0] in "<>":
                raise ValueError(f"{term[0].strip()[:30]} has no operator of find: use <=, >= or !=, or quote the text")
            terms.add_comparison(term["name"], term["operator"], _unquoted(term["wanted"]))
        else:
            terms.add_text(_unquoted(term["wanted"]))
        at = term.end()
    return terms


def _unquoted(text: str) -> str:
    if not text.startswith('"'):
        return text
    try:
        return str(json.loads(text))
    except ValueError:
        raise ValueError(f"{text[:30]} is not a JSON string") from None


def _comparison(sign: str, wanted: str) -> Callable[[object], bool]:
    """Return the test of a JSON value whose numbers are text. Only two numbers, or two other texts, have an order."""
    if sign not in _ORDERS:
        return lambda found: (_as_written(found) == wanted) != (sign == "!=")
    order, number = _ORDERS[sign], Decimal(wanted) if _NUMBER.fullmatch(wanted) else None

    def holds(found: object) -> bool:
        if not isinstance(found, str) or (number is None) != (_NUMBER.fullmatch(found) is None):
            return False
        return bool(order(found, wanted) if number is None else order(Decimal(found), number))

    return holds


def _as_written(found: object) -> str:
    return found if isinstance(found, str) else json.dumps(found)


def _key_text(key: bytes) -> str:
    text = key.decode(errors="surrogateescape")
    try:
        return _unquoted(text)
    except ValueError:
        return text


def _has_text(wanted: TextTerm, record: ConsumerRecord) -> bool:
    value, key = record.value, record.key
    if (value is not None and wanted.is_in(value)) or (key is not None and wanted.is_in(key)):
        return True
    parts = (part for name, value in record.headers for part in (name.encode(errors="surrogateescape"), value))
    return any(part is not None and wanted.is_in(part) for part in parts)


def _has_header(name: str, holds: Callable[[object], bool], record: ConsumerRecord) -> bool:
    values = (value for each, value in record.headers if each == name and value is not None)
    return any(holds(value.decode(errors="surrogateescape")) for value in values)


def _document(value: bytes | None, name: str) -> Any:
    """Parse a JSON value, with its numbers as text. Returns None if it is not JSON, or cannot contain ``name``."""
    if value is None or (name.encode() not in value and b"\\" not in value and not name.isdecimal()):
        return None
    try:
        return json.loads(value, parse_int=str, parse_float=str)
    except ValueError, RecursionError:
        return None


def _has_field(path: list[str], holds: Callable[[object], bool], record: ConsumerRecord) -> bool:
    return _holds_at(_document(record.value, path[0]), path, holds)


def _holds_at(found: object, path: list[str], holds: Callable[[object], bool]) -> bool:
    """Follow a path. A member's name may have dots, as http.status has in telemetry, so each length is tried."""
    if not path:
        return holds(found)
    if isinstance(found, list):
        return path[0].isdecimal() and int(path[0]) < len(found) and _holds_at(found[int(path[0])], path[1:], holds)
    if isinstance(found, dict):
        for length in range(1, len(path) + 1):
            if (name := ".".join(path[:length])) in found and _holds_at(found[name], path[length:], holds):
                return True
    return False


def _has_member(name: str, wanted: str, record: ConsumerRecord) -> bool:
    """Return whether an object at any depth of the record's JSON value has this member."""
    unseen = [_document(record.value, name)]
    while unseen:
        if isinstance(found := unseen.pop(), dict):
            if name in found and _as_written(found[name]) == wanted:
                return True
            unseen += found.values()
        elif isinstance(found, list):
            unseen += found
    return False
