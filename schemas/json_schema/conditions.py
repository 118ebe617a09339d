"""Finds conditions of a reader's schema, such as ``not`` and ``contains``, that a writer's schemas do not imply."""

import math
from collections.abc import Callable, Iterator
from typing import Any

from .documents import SchemaNode
from .limits import Narrower
from .writers import WriterSchema

_TYPES = {
    "contains": "array",
    "propertyNames": "object",
    "dependencies": "object",
    "dependentRequired": "object",
    "dependentSchemas": "object",
    "not": "",
    "if": "",
}
"""The conditions, with the type that they concern."""


class Conditions:
    """Compares the subschemas of conditions with ``is_equal``, and with ``fits``, which takes the reader first."""

    def __init__(
        self, is_equal: Callable[[SchemaNode, SchemaNode], bool], fits: Callable[[SchemaNode, WriterSchema], bool]
    ) -> None:
        self._is_equal = is_equal
        self._fits = fits

    def narrower(self, reader: SchemaNode, writer: WriterSchema) -> Iterator[Narrower]:
        """Yield the conditions because of which a reader may refuse something that the writer's schemas allow."""
        for name, kind in _TYPES.items():
            if name not in reader.schema or (kind and kind not in writer.types):
                continue
            if name == "if" and reader.schema.keys().isdisjoint(("then", "else")):  # it refuses nothing
                continue
            parts = [part for part in writer.parts if name in part.schema]
            if name.startswith("depend"):
                is_implied = self._has_dependencies(name, reader, parts)
            else:
                is_implied = any(self._implies(name, reader, part) for part in parts)
            if not is_implied:
                yield Narrower(name, reader.schema[name], next(writer.all(name), None))

    def _accepts(self, reader: SchemaNode, writer: SchemaNode) -> bool:
        is_schema = isinstance(reader.schema, dict | bool) and isinstance(writer.schema, dict | bool)
        return self._is_equal(reader, writer) or (is_schema and self._fits(reader, WriterSchema([writer])))

    def _implies(self, name: str, reader: SchemaNode, writer: SchemaNode) -> bool:
        mine, theirs = _child(reader, name), _child(writer, name)
        if name == "if":
            return self._is_equal(mine, theirs) and all(
                self._accepts(_child(reader, each), _child(writer, each)) for each in ("then", "else")
            )
        if name == "not":
            return self._accepts(theirs, mine)
        if name == "contains":
            (least, most), (written_least, written_most) = _counts(reader.schema), _counts(writer.schema)
            if least > written_least or most < written_most:
                return False
            if most < math.inf:  # a wider schema would count more items
                return self._is_equal(mine, theirs)
        return self._accepts(mine, theirs)

    def _has_dependencies(self, name: str, reader: SchemaNode, parts: list[SchemaNode]) -> bool:
        wanted = _child(reader, name)
        written = [_child(part, name) for part in parts if isinstance(part.schema[name], dict)]
        return not isinstance(wanted.schema, dict) or all(
            any(self._has_dependency(_child(wanted, key), _child(each, key)) for each in written if key in each.schema)
            for key in wanted.schema
        )

    def _has_dependency(self, reader: SchemaNode, writer: SchemaNode) -> bool:
        if isinstance(reader.schema, list) and isinstance(writer.schema, list):
            return set(map(str, reader.schema)) <= set(map(str, writer.schema))
        return self._accepts(reader, writer)


def _child(node: SchemaNode, name: str) -> SchemaNode:
    return SchemaNode(node.schema.get(name, True), node.document)


def _counts(schema: dict[str, Any]) -> tuple[float, float]:
    """Return how many items must fit ``contains``, at least and at most."""
    least, most = schema.get("minContains"), schema.get("maxContains")
    return least if isinstance(least, int | float) else 1, most if isinstance(most, int | float) else math.inf
