"""Corrects the headers that describe a table's row, such as its columns' types, after transforms have changed it.

The rule compares one row before and after the transforms, which takes far longer than they do. But its result depends
only on the row's *signature*: its headers, the names of its fields, which of them are null, and which old and new
fields are equal. Signatures are computed a column at a time, and the rule runs once for each distinct one.
"""

import logging
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import chain
from operator import eq, is_
from typing import Any, NamedTuple

import msgspec

from ottla.client.capture.number_types import TYPES, parse_types
from ottla.client.capture.table_headers import BLOBS, KEY, NULLS, TABLE, UNSET, header, parse_names, parse_table

from ..model import Headers
from .encoding import encoded
from .record_lists import equal_rows, shared_prefix, taken

log = logging.getLogger("ottla.connect")

RawFields = dict[str, msgspec.Raw]
Correction = dict[str, tuple[bytes | None, Headers]]
"""By the name of a header: its stale value, and the header that replaces it, if any."""
CACHED_MAX = 4_096
ROW_HEADERS = (KEY, TABLE, NULLS, BLOBS, UNSET, TYPES)
ENCODED_TYPES = ("bytea", "json", "jsonb")
"""The column types whose values a sink would misread if the header ``ottla.table`` did not declare them."""
_FIELDS, _EXACT = msgspec.json.Decoder(RawFields), msgspec.json.Decoder(float_hook=Decimal)


def row_headers(headers: Headers) -> Headers:
    """Return those of a record's headers that describe a row."""
    return tuple([(name, text) for name, text in headers or () if name in ROW_HEADERS])


class ChangedRows(NamedTuple):
    """Transformed records beside their inputs, as one list for each field."""

    topics: Sequence[str]  # of the inputs
    given: Sequence[Headers]  # the ``row_headers`` of the inputs
    has_key: Sequence[bool]  # whether the key is unchanged
    old: Sequence[bytes | None]
    new: Sequence[bytes | None]
    values: Sequence[Any]  # ``new`` before it was encoded
    decoded: Sequence[Any] | None  # ``old`` decoded, if only built-in transforms have derived ``values`` from it


class _Layout(NamedTuple):
    """Records whose signatures begin with ``common``, and whose rows have the same names of fields."""

    common: Hashable
    indexes: Sequence[int]
    old: Mapping[str, Sequence[Any]]  # the values of each field
    new: Mapping[str, Sequence[Any]]


class HeaderCorrector:
    """Updates the headers that describe a row after transforms change its fields. Headers set by a transform stay."""

    def __init__(self, renames: dict[str, str]) -> None:
        self._renames = renames
        self._learned: dict[bytes | None, dict[str, str]] = {}  # the renames in earlier rows, by their ottla.table
        self._warned: set[tuple[str, str]] = set()
        self._cache: dict[Hashable, Correction] = {}  # by signature

    def correct(self, rows: ChangedRows, headers: Sequence[Headers]) -> tuple[list[Headers], dict[int, Exception]]:
        """Return the transformed records' ``headers`` without stale ones, and by index the errors of invalid ones."""
        numbers, signatures = self._signatures(rows)
        if not signatures:
            return list(headers), {}
        with suppress(TypeError, LookupError):  # a function has returned malformed headers
            if all(map(self._cache.__contains__, signatures)) and (prefix := shared_prefix(headers, ROW_HEADERS)):
                # The fast path: no row shows anything new. The last prefix is that of the number -1.
                prefixes = [*(_corrected(prefix, self._cache[signature]) for signature in signatures), prefix]
                if (size := len(prefix)) == len(headers[0]):
                    return [prefixes[number] for number in numbers], {}
                return [prefixes[number] + own[size:] for number, own in zip(numbers, headers, strict=True)], {}
        return self._each(rows, headers, numbers, signatures)

    def _each(
        self, rows: ChangedRows, headers: Sequence[Headers], numbers: Sequence[int], signatures: Sequence[Hashable]
    ) -> tuple[list[Headers], dict[int, Exception]]:
        corrected, errors = list(headers), dict[int, Exception]()
        last: dict[int, tuple[Headers, Headers, Correction]] = {}  # by the number of the signature
        for index, number in enumerate(numbers):
            if number < 0:
                continue
            own, known = headers[index], last.get(number)
            try:
                if known is not None:
                    corrected[index] = known[1] if own == known[0] else _corrected(own, known[2])
                    continue
                cache, signature = self._cache, signatures[number]
                if signature not in cache:
                    cache[signature] = self._correction(rows, index)
                corrected[index] = _corrected(own, cache[signature])
                last[number] = own, corrected[index], cache[signature]
                if cache is not self._cache:
                    last.clear()
            except Exception as error:
                errors[index] = error
        if len(self._cache) > CACHED_MAX:
            self._cache = {}
        return corrected, errors

    # --- signatures ---------------------------------------------------------------------------------------------------

    def _signatures(self, rows: ChangedRows) -> tuple[Sequence[int], Sequence[Hashable]]:
        """Return the number of each record's signature, or -1 if its headers are right, and the signatures."""
        numbers, signatures = [-1] * len(rows.old), list[Hashable]()
        try:
            layouts = list(_layouts(rows))
            targets = self._possible_renames(layouts)
            for layout in layouts:
                facts = dict(self._facts(layout, targets))
                common = layout.common, tuple(facts)
                for row, indexes in equal_rows(list(facts.values()), layout.indexes).items():
                    number = len(signatures)
                    signatures.append((common, row))
                    for index in indexes:
                        numbers[index] = number
        except msgspec.MsgspecError, ValueError, TypeError, ArithmeticError, RecursionError:
            # A value or a header is malformed, so each record gets a signature of its own.
            return [index if given else -1 for index, given in enumerate(rows.given)], [object() for _ in numbers]
        return numbers, signatures

    def _possible_renames(self, layouts: Sequence[_Layout]) -> Mapping[str, set[str]]:
        """Return the new names that were inferred for each field, or may be inferred from these rows."""
        targets = defaultdict[str, set[str]](set)
        for learned in self._learned.values():
            for name, target in learned.items():
                targets[name].add(target)
        for _, _, old, new in layouts:
            for name in old.keys() - new.keys():
                targets[name] |= new.keys() - old.keys()
        return targets

    def _facts(self, layout: _Layout, targets: Mapping[str, set[str]]) -> Iterator[tuple[Hashable, Sequence[bool]]]:
        """Yield the name of each test that the rule may make of the rows, and its result for each row."""
        new = layout.new
        for name, values in layout.old.items():
            if type(None) in (kinds := set(map(type, values))):
                yield name, [value is None for value in values]
            declared = self._renames.get(name, name)
            if declared in new and all(map(is_, values, new[declared])):
                continue
            for target in sorted(new.keys() & {declared, name, *targets.get(name, ())}):
                yield (name, target), _are_equal(values, kinds, new[target])

    # --- the rule -----------------------------------------------------------------------------------------------------

    def _correction(self, rows: ChangedRows, index: int) -> Correction:
        old, new = rows.old[index], rows.new[index]
        given = {name: text for name in ROW_HEADERS if (text := header(rows.given[index], name))}
        contents: dict[str, Any] = {}
        if new != old or old is None:
            contents = self._described(rows.values[index], rows.topics[index], given, _fields(old), _fields(new))
        if not rows.has_key[index]:
            contents[KEY] = None
        return {
            name: (given.get(name), ((name, msgspec.json.encode(content)),) if content else ())
            for name, content in contents.items()
        }

    def _described(
        self, value: Any, topic: str, given: dict[str, bytes], old: RawFields, new: RawFields
    ) -> dict[str, Any]:
        """Return the corrected content of each row header, given the row's fields before and after the transforms."""
        key, nulls, blobs = (parse_names(given.get(name, b"[]")) for name in (KEY, NULLS, BLOBS))
        table = parse_table(given[TABLE]) if TABLE in given else None
        types = table.columns if table else {}
        if value is None:  # a tombstone shows nothing about the columns outside the key
            kept = {name: self._renames.get(name, name) for name in key}
        else:
            kept = self._unchanged(old, new, self._learned.setdefault(given.get(TABLE), {}))
            kept |= self._only_in_key(key, kept, new)
        for name in _needing_types(old, types, nulls, blobs):
            if name not in kept:
                self._warn_if_present(topic, name, old, new)
        columns = _column_types(types, kept, nulls, new)
        return {
            KEY: [kept.get(name) or (name if name in new else self._renames.get(name, name)) for name in key],
            TABLE: table
            and msgspec.structs.replace(table, columns=columns, is_partial=table.is_partial or columns != types),
            NULLS: _kept_names(nulls, kept),
            TYPES: {kept[name]: kind for name, kind in parse_types(given.get(TYPES, b"{}")).items() if name in kept},
            UNSET: _kept_names(parse_names(given.get(UNSET, b"[]")), kept),
            BLOBS: list(dict.fromkeys([*_kept_names(blobs, kept), *_binary_fields(value)])),
        }

    def _only_in_key(self, key: Sequence[str], kept: dict[str, str], new: RawFields) -> dict[str, str]:
        """Map old to new names for key columns that the transformed value lacks. Sinks read these from the key."""
        absent = {name: self._renames.get(name, name) for name in key if name not in kept and name not in new}
        return {name: target for name, target in absent.items() if target not in new}

    def _unchanged(self, old: RawFields, new: RawFields, learned: dict[str, str]) -> dict[str, str]:
        """Return, by its old name, the new name of each field whose value the transforms have not changed.

        A rename is inferred if exactly one field has vanished and one has appeared with that value. It is added to
        ``learned``, for later rows in which the values are ambiguous.
        """
        kept: dict[str, str] = {}
        for name, value in old.items():
            for target in (self._renames.get(name), name, learned.get(name)):
                if target is not None and target in new and _is_equal(value, new[target]):
                    kept[name] = target
                    break
        gone = [name for name in old if name not in kept and name not in new]
        added = [name for name in new if name not in old and name not in kept.values()] if gone else []
        for name in gone:
            targets = [each for each in added if _is_equal(old[name], new[each])]
            if len(targets) == 1 and sum(_is_equal(old[name], old[each]) for each in gone) == 1:
                kept[name] = learned[name] = targets[0]
                self._cache = {}  # its corrections did not know this rename
        return kept

    def _warn_if_present(self, topic: str, name: str, old: RawFields, new: RawFields) -> None:
        if (topic, name) in self._warned:
            return
        if self._renames.get(name, name) in new or any(_is_equal(old[name], new[each]) for each in new.keys() - old):
            self._warned.add((topic, name))
            log.warning("a transform changes or renames %s in %s, so sinks get it without its type", name, topic)


def _kept_names(names: Iterable[str], kept: dict[str, str]) -> list[str]:
    return [kept[name] for name in names if name in kept]


def _binary_fields(value: Any) -> list[str]:
    fields = value.items() if isinstance(value, dict) else ()
    return [name for name, content in fields if isinstance(content, bytes)]


def _needing_types(row: RawFields, types: Mapping[str, str], nulls: Sequence[str], blobs: Sequence[str]) -> list[str]:
    """Return the fields of a row that a sink would misread without the type information in the record's headers."""
    names = (*nulls, *blobs, *(name for name, kind in types.items() if kind in ENCODED_TYPES))
    return [name for name in names if name in row and (name in nulls or bytes(row[name]) != b"null")]


def _column_types(
    types: Mapping[str, str], kept: dict[str, str], nulls: Sequence[str], new: RawFields
) -> dict[str, str]:
    """Return the column types that are still valid after the transforms. ``kept`` maps old column names to new ones."""
    return {  # NULL does not show whether other values of its column get another type
        kept[name]: kind
        for name, kind in types.items()
        if name in kept and (name in nulls or bytes(new.get(kept[name], b"")) != b"null")
    }


def _fields(value: bytes | None) -> RawFields:
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        return _FIELDS.decode(value or b"{}")
    return {}


def _is_equal(one: msgspec.Raw, other: msgspec.Raw) -> bool:
    """Whether two JSON texts have the same value, regardless of their formatting."""
    if one == other:
        return True
    first, second = _EXACT.decode(one), _EXACT.decode(other)
    return bool(first == second) and isinstance(first, bool) == isinstance(second, bool)


def _are_equal(old: Sequence[Any], old_kinds: set[type], new: Sequence[Any]) -> list[bool]:
    """Return ``_is_equal`` for each pair of decoded values."""
    kinds = set(map(type, new))
    if kinds == {dict} and dict not in old_kinds:
        return [False] * len(old)
    if float in kinds or kinds & old_kinds & {dict, list}:  # the float 0.1 equals the decimal only as JSON
        new = _EXACT.decode(encoded(new) or b"")
    if bool in kinds | old_kinds:
        return [a == b and (type(a) is bool) == (type(b) is bool) for a, b in zip(old, new, strict=True)]
    return list(map(eq, old, new))


def _corrected(headers: Headers, correction: Correction) -> Headers:
    result: Headers = ()
    for name, text in headers:
        result += stale[1] if name in correction and text == (stale := correction[name])[0] else ((name, text),)
    return result


def _layouts(rows: ChangedRows) -> Iterator[_Layout]:
    """Group the records whose headers may be stale."""
    nulls = ([False] * len(it) if all(it) else [value is None for value in it] for it in (rows.old, rows.new))
    outlines = [rows.topics, rows.given, rows.has_key, list(map(eq, rows.old, rows.new)), *nulls]
    for outline, indexes in equal_rows(outlines, range(len(rows.old))).items():
        _, given, has_key, has_value, was_null, _ = outline
        if given and not has_value:
            yield from _changed_layouts(rows, outline, indexes)
        elif given and (was_null or not has_key):
            yield _Layout(outline, indexes, {}, {})


def _changed_layouts(rows: ChangedRows, outline: Hashable, indexes: Sequence[int]) -> Iterator[_Layout]:
    values, is_decoded = taken(rows.values, indexes), rows.decoded is not None
    old = _objects(taken(rows.old, indexes), taken(rows.decoded, indexes) if rows.decoded else ())
    new = _objects(taken(rows.new, indexes), values if is_decoded else ())
    names = [_names(old), _names(new)]
    if not is_decoded and _have_binary_fields(values):
        names.append([tuple(_binary_fields(value)) for value in values])
    for common, part in equal_rows(names, range(len(indexes))).items():
        yield _Layout((outline, common), taken(indexes, part), _columns(taken(old, part)), _columns(taken(new, part)))


def _names(rows: Sequence[dict[str, Any]]) -> list[tuple[str, ...]]:
    if list(chain.from_iterable(rows)) == list(rows[0]) * len(rows):
        return [tuple(rows[0])] * len(rows)
    return list(map(tuple, rows))


def _have_binary_fields(values: Sequence[Any]) -> bool:
    cells = chain.from_iterable([value.values() for value in values if isinstance(value, dict)])
    return any(issubclass(kind, bytes) for kind in set(map(type, cells)))


def _objects(texts: Sequence[bytes | None], decoded: Sequence[Any]) -> Sequence[dict[str, Any]]:
    """Return the fields of each text. Those that are no JSON object have none. ``decoded`` may already have them."""
    if set(map(type, decoded)) == {dict}:
        return decoded
    return [_EXACT.decode(text) if text and text.lstrip()[:1] == b"{" else {} for text in texts]


def _columns(rows: Sequence[dict[str, Any]]) -> dict[str, Sequence[Any]]:
    cells = list(chain.from_iterable(map(dict.values, rows)))
    return {name: cells[number :: len(rows[0])] for number, name in enumerate(rows[0])}
