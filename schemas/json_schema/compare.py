"""Finds values that a writer's schema allows and a reader's schema refuses.

The comparison is conservative: if it cannot prove that a reader accepts everything, the schemas are incompatible.
"""

import json
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

from ..model import Break, Direction, InvalidSchema, check_deadline
from .documents import SchemaDocument, SchemaNode
from .equality import Equality
from .limits import Conditions, Narrower, narrower
from .overlaps import overlap
from .writers import (
    TYPES,
    WriterSchema,
    followed,
    is_alias,
    item_of,
    key_of,
    patterns_of,
    property_of,
    rest_of,
    types_of,
    values_of,
)

STEPS_MAX = 200_000
"""The most pairs of schemas that one comparison examines. Nested alternatives can multiply their number."""
_Pair = tuple[int, tuple[int, ...], bool]
"""A reader's schema, a writer's key, and whether the writer's alternatives are chosen."""
_LENIENT = "set compatibilityPolicy=LENIENT if no program writes unknown properties"


def breaks(reader: SchemaDocument, writer: SchemaDocument, direction: Direction) -> list[Break]:
    """Return the reasons why ``reader`` may refuse a value that ``writer`` allows. Raises InvalidSchema."""
    comparison = _Comparison(direction)
    found = list(comparison.find(SchemaNode(reader.root, reader), WriterSchema([SchemaNode(writer.root, writer)]), ""))
    return list(dict.fromkeys(comparison.overlaps if direction.overlaps else found))


class _Comparison:
    """Compares a reader's schema with a writer's. It remembers the compared pairs, since schemas may be recursive."""

    def __init__(self, direction: Direction) -> None:
        self._direction = direction
        self._equality = Equality()
        self._seen: dict[_Pair, None] = {}  # pairs that fit, are being compared, or were reported; the newest last
        self._failed: dict[_Pair, Break] = {}  # pairs that do not fit, whatever is assumed about others
        self._probes = 0  # alternatives that are being tried: there, the first break decides
        self._steps = 0
        self._conditions = Conditions(self._equality.holds, self._fits)
        self._last_fit: dict[int, int] = {}  # the index of a branch, by the identity of its list
        self.overlaps: list[Break] = []  # apart from the other breaks, since they do not decide which branch fits

    def find(self, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        for part in followed(reader):
            if part.schema is False:  # reported at every location
                yield from self._cases(part, writer, location)
            elif not is_alias(part) and not writer.is_impossible and not self._is_among(part, writer):
                yield from self._once((id(part.schema), writer.key, False), self._cases(part, writer, location))

    def _cases(self, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        cases = writer.alternatives()
        if _becomes_exclusive(reader, writer, cases):
            texts = (
                "has oneOf in place of anyOf now, and old records may fit several alternatives",
                "has anyOf in place of oneOf now, and older programs refuse what fits several alternatives",
            )
            yield self._break(location, texts, "Keep the keyword as it was.")
        for written in cases:
            if written.is_impossible:
                continue
            if reader.schema is False:
                yield self._break(location, ("is forbidden now", "was forbidden before"), "Allow it.")
            elif isinstance(reader.schema, dict) and reader.schema and not self._is_among(reader, written):
                yield from self._once((id(reader.schema), written.key, True), self._keywords(reader, written, location))
        if self._direction.overlaps and isinstance(reader.schema, dict) and self._adds_overlap(reader, cases, location):
            what = "has a new alternative in oneOf that may overlap an old one. Old records that fit both are invalid"
            self.overlaps.append(self._break(location, (what, what), "Use anyOf, or make the alternatives disjoint."))

    def _is_among(self, reader: SchemaNode, writer: WriterSchema) -> bool:
        """Return whether the reader's schema is one of those that every written value already satisfies."""
        return any(self._equality.holds(reader, part) for part in writer.parts)

    def _once(self, pair: _Pair, comparison: Iterator[Break]) -> Iterator[Break]:
        """Yield the incompatibilities that ``comparison`` finds, but compare each ``pair`` of schemas only once."""
        check_deadline()
        if self._probes and pair in self._failed:
            yield self._failed[pair]
        elif pair not in self._seen:
            self._seen[pair] = None
            for found in comparison:
                self._failed[pair] = found
                yield found

    def _keywords(self, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        self._steps += 1
        if self._steps > STEPS_MAX:
            raise InvalidSchema("it has too many alternatives within others to be compared")
        types, wanted = writer.types, types_of(reader.schema)
        if not types <= wanted:
            yield self._other_type(types, wanted, location)
            return
        yield from self._limits(reader.schema, writer, location)
        yield from (self._narrower(each, location) for each in self._conditions.narrower(reader, writer))
        yield from self._choices(reader, writer, location)
        if "object" in types:
            yield from self._properties(reader, writer, location)
        if "array" in types:
            yield from self._items(reader, writer, location)

    def _break(self, location: str, texts: tuple[str, str], hint: str) -> Break:
        """Build an incompatibility. Its message is ``texts[0]`` if the new schema is the reader, else ``texts[1]``."""
        return Break(location or "The whole value", texts[not self._direction.reads_old], hint)

    def _other_type(self, types: frozenset[str], wanted: frozenset[str], location: str) -> Break:
        surplus, expected = _named(types - wanted), _named(wanted)
        texts = f"could be {surplus} and must be {expected} now", f"can be {surplus} now, which older programs refuse"
        if not types & wanted:
            texts = (self._direction.changed(expected, _named(types)),) * 2
        return self._break(location, texts, "Allow both types, or use another name.")

    # --- the value itself --------------------------------------------------------------------------------------------

    def _limits(self, schema: dict[str, Any], writer: WriterSchema, location: str) -> Iterator[Break]:
        allowed = values_of(schema)
        if allowed is not None:
            yield from self._values(allowed, writer, location)
        for each in narrower(schema, writer):
            yield self._narrower(each, location)

    def _values(self, allowed: list[Any], writer: WriterSchema, location: str) -> Iterator[Break]:
        if writer.values is None:
            changed = self._direction.changed(f"one of {_listed(allowed)}", "anything")
            if not self._direction.reads_old:
                changed = f"was one of {_listed(allowed)} and can be anything now"
            yield self._break(location, (changed, changed), "Use another name for it.")
            return
        known = {key_of(value) for value in allowed}
        if missing := [value for value in writer.values if key_of(value) not in known]:
            texts = f"has no {_listed(missing)} any more", f"has {_listed(missing)} now, which older programs refuse"
            yield self._break(location, texts, "Keep the values as they were.")

    def _narrower(self, found: Narrower, location: str) -> Break:
        reader, writer = ("none" if each is None else _shown(each) for each in found[1:])
        changed = f"{found.name} {self._direction.changed(reader, writer)}"
        if reader == writer:
            changed = f"a definition or keyword that belongs to {found.name} has changed"
        texts = f"allows less than before: {changed}", f"allows more than before: {changed}"
        return self._break(location, texts, f"Keep {found.name} as it was.")

    # --- alternatives ------------------------------------------------------------------------------------------------

    def _choices(self, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        for name in ("anyOf", "oneOf"):
            branches = SchemaNode(reader.schema.get(name), reader.document)
            if branches.schema and not self._fits_any(branches, writer, location):
                texts = (
                    f"was {_named(writer.types)}, which fits none of its alternatives now",
                    f"is {_named(writer.types)} now, which fits none of its old alternatives",
                )
                yield self._break(location, texts, f"Keep the old alternatives in {name}.")

    def _fits_any(self, branches: SchemaNode, writer: WriterSchema, location: str) -> bool:
        """Return whether the writer fits one of the reader's branches, or each of its types fits some branch."""
        return self._fits_one(branches, writer, location) or (
            1 < len(writer.types) < len(TYPES)
            and all(
                self._fits_one(branches, WriterSchema([*writer.parts, _OF_TYPE[name]]), location)
                for name in sorted(writer.types)
            )
        )

    def _fits_one(self, branches: SchemaNode, writer: WriterSchema, location: str) -> bool:
        """Return whether one branch accepts all of the writer's values. The search begins at the previous match."""
        first, count = self._last_fit.get(id(branches.schema), 0), len(branches.schema)
        for index in range(first, first + count):
            if self._fits(SchemaNode(branches.schema[index % count], branches.document), writer, location):
                self._last_fit[id(branches.schema)] = index % count
                return True
        return False

    def _adds_overlap(self, reader: SchemaNode, cases: list[WriterSchema], location: str) -> bool:
        """Return whether one of the writer's cases fits a branch of ``oneOf``, and overlaps a further one."""
        branches = SchemaNode(reader.schema.get("oneOf"), reader.document)
        if not isinstance(branches.schema, list):
            return False
        nodes = [SchemaNode(each, reader.document) for each in branches.schema]
        fitting = [
            (case, self._last_fit[id(branches.schema)]) for case in cases if self._fits_one(branches, case, location)
        ]

        def is_old(index: int) -> bool:
            return any(self._is_among(nodes[index], case) for case in cases)

        return any(
            overlap(case, WriterSchema([nodes[further]])) and not (is_old(further) and is_old(index))
            for further in set(range(len(nodes))) - {index for _, index in fitting}
            for case, index in fitting
        )

    def _fits(self, reader: SchemaNode, writer: WriterSchema, location: str = "") -> bool:
        """Return whether ``reader`` accepts every value of ``writer``, without reporting any incompatibility."""
        before, overlaps_before = len(self._seen), len(self.overlaps)
        self._probes += 1
        fits = next(self.find(reader, writer, location), None) is None
        self._probes -= 1
        if not fits:
            del self.overlaps[overlaps_before:]
        while not fits and len(self._seen) > before:
            self._seen.popitem()
        return fits

    # --- objects -----------------------------------------------------------------------------------------------------

    def _properties(self, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        mine = reader.schema.get("properties")
        names = list(mine) if isinstance(mine, dict) else []
        if self._probes:  # what distinguishes alternatives comes first, before anything recursive
            yield from self._required(reader, writer, location)
            names.sort(key=lambda name: not _has_values(property_of(reader, name)))
        for name in dict.fromkeys([*names, *writer.properties()]):
            yield from self._property(name, reader, writer, f"{location}.{name}".removeprefix("."))
        yield from self._unknown_properties(reader, writer, location)
        yield from self._required(reader, writer, location)

    def _unknown_properties(self, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        rest, written = rest_of(reader), WriterSchema([rest_of(part) for part in writer.parts])
        if rest.schema is False and not written.is_impossible:
            if not self._direction.lenient:
                texts = "forbids unknown properties now", "allows unknown properties now, which older programs refuse"
                yield self._break(location, texts, f"Keep additionalProperties as it was, or {_LENIENT}.")
        else:
            yield from self.find(rest, written, f"{location}.*".removeprefix("."))
        mine = patterns_of(reader)
        theirs: dict[str, SchemaNode] = {}
        for part in writer.parts:
            theirs |= patterns_of(part)
        for pattern in dict.fromkeys([*mine, *theirs]):
            node = WriterSchema([theirs[pattern]]) if pattern in theirs else written
            if not node.is_impossible:
                yield from self.find(mine.get(pattern, rest), node, f"{location}./{pattern}/".removeprefix("."))

    def _property(self, name: str, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        written = writer.of_property(name)
        is_open = not writer.knows(name) and written.is_anything
        if written.is_impossible or (is_open and self._direction.lenient):
            return
        for node in property_of(reader, name):
            found = list(islice(self.find(node, written, location), 1 if self._probes else None))
            if found and is_open:
                yield self._in_open_object(location)
            elif found and node.schema is False and rest_of(reader).schema is False:
                if not self._direction.lenient:
                    yield self._in_closed_object(location)
            else:
                yield from found

    def _in_open_object(self, location: str) -> Break:
        texts = (
            "is new, and old records may have anything under this name, because their object allows unknown properties",
            "was removed, and new records may have anything under this name, because their object allows unknown"
            " properties",
        )
        start = "S" if self._direction.reads_old else "Keep it, or s"
        return self._break(location, texts, f"{start}{_LENIENT[1:]}.")

    def _in_closed_object(self, location: str) -> Break:
        texts = (
            "was removed, and its object forbids unknown properties, so old records that have it are refused",
            "is new, and older programs refuse unknown properties",
        )
        start = "Keep it, or s" if self._direction.reads_old else "S"
        return self._break(location, texts, f"{start}et compatibilityPolicy=LENIENT if programs ignore them.")

    def _required(self, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        written = writer.required
        wanted = reader.schema.get("required")
        for name in wanted if isinstance(wanted, list) else ():
            if name not in written and not _has_default(property_of(reader, name)):
                texts = "must be there now, and has no default", "can be missing now, and older programs need it"
                hints = 'Give it a default, or leave it out of "required".', 'Keep it in "required".'
                hint = hints[not self._direction.reads_old]
                yield self._break(f"{location}.{name}".removeprefix("."), texts, hint)

    # --- arrays ------------------------------------------------------------------------------------------------------

    def _items(self, reader: SchemaNode, writer: WriterSchema, location: str) -> Iterator[Break]:
        parts = [reader.schema, *(part.schema for part in writer.parts)]
        count = max(_single_items(schema) for schema in parts)
        for number in range(count):
            yield from self.find(item_of(reader, number), writer.of_item(number), f"{location}[{number}]")
        yield from self.find(item_of(reader, None), writer.of_item(None), f"{location}[]")


def _becomes_exclusive(reader: SchemaNode, writer: WriterSchema, cases: list[WriterSchema]) -> bool:
    """Return whether the reader has ``oneOf`` where the writer has ``anyOf``, and the branches may overlap."""
    branches = reader.schema.get("oneOf") if isinstance(reader.schema, dict) else None
    if not isinstance(branches, list) or not writer.has_any_of:
        return False
    if any(any(case.all("oneOf")) for case in cases):  # the anyOf is another list, beside or around the oneOf
        return False
    options = [WriterSchema([SchemaNode(branch, reader.document)]) for branch in branches]
    for name in frozenset[str]().union(*(case.types for case in cases)):
        lists = [option.values for option in options if name in option.types and not option.is_impossible]
        keys = [key for values in lists for key in set(map(key_of, values or ()))]
        if len(lists) > 1 and (None in lists or len(set(keys)) < len(keys)):
            return True
    return False


def _single_items(schema: dict[str, Any]) -> int:
    """Return the length of an array schema's tuple part: ``prefixItems``, or ``items`` if that is a list."""
    found = schema.get("prefixItems", schema.get("items"))
    return len(found) if isinstance(found, list) else 0


def _has_values(nodes: Iterable[SchemaNode]) -> bool:
    return any(values_of(part.schema) for node in nodes for part in followed(node) if isinstance(part.schema, dict))


def _has_default(nodes: Iterable[SchemaNode]) -> bool:
    return any("default" in part.schema for node in nodes for part in followed(node) if isinstance(part.schema, dict))


def _named(types: frozenset[str]) -> str:
    if types == TYPES:
        return "anything"
    return " or ".join(sorted(types - {"integer"} if "number" in types else types)) or "nothing"


def _listed(values: list[Any]) -> str:
    return ", ".join(map(_shown, values[:20])) + (", ..." if len(values) > 20 else "")


def _shown(value: Any) -> str:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 60 else f"{text[:60]}..."


_OF_TYPE = {name: SchemaNode({"type": name}, SchemaDocument(root=True, others={})) for name in TYPES}
