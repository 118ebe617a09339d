"""Writes an Avro schema as Java's ``Schema.toString()`` does, since equal texts are one schema with one id."""

import json
from collections.abc import Iterable
from typing import Any

from .types import NAMED, AvroField, Type


def to_text(kind: Type, defined: Iterable[str] = (), *, normalize: bool = False, nested: bool = True) -> str:
    """Return the text that a registry stores. Types whose whole names are ``defined`` elsewhere stand in it by name.

    With ``normalize``, the attributes that Avro does not know are sorted; with ``nested`` also the objects in them.
    """
    return json.dumps(_Writer(defined, normalize, nested).shown(kind, ""), ensure_ascii=False, separators=(",", ":"))


class _Writer:
    """Knows the named types that were written so far: each definition stands in the text once."""

    def __init__(self, defined: Iterable[str], normalize: bool, nested: bool) -> None:
        self._written = set(defined)
        self._normalize = normalize
        self._nested = nested

    def shown(self, kind: Type, space: str) -> Any:
        """Return a type as the JSON value that defines or names it within the namespace ``space``."""
        if kind.kind == "union":
            return [self.shown(branch, space) for branch in kind.inner]
        if kind.kind not in NAMED:
            if not kind.inner and not kind.more:
                return kind.kind
            part = {"array": "items", "map": "values"}.get(kind.kind)
            inner = {} if part is None else {part: self.shown(kind.inner[0], space)}
            return {"type": kind.kind, **inner, **self._more(kind.more)}
        if kind.full_name in self._written:
            return kind.name if kind.namespace == space else kind.full_name
        self._written.add(kind.full_name)
        return self._definition(kind, space)

    def _definition(self, kind: Type, space: str) -> dict[str, Any]:
        found: dict[str, Any] = {"type": kind.kind, "name": kind.name}
        if kind.namespace != space:
            found["namespace"] = kind.namespace
        if kind.doc is not None:
            found["doc"] = kind.doc
        if kind.kind == "enum":
            found["symbols"] = list(kind.symbols)
            if kind.default is not None:
                found["default"] = kind.default
        elif kind.kind == "fixed":
            found["size"] = kind.size
        else:
            found["fields"] = [self._field(each, kind.namespace) for each in kind.fields]
        found |= self._more(kind.more)
        if kind.aliases:
            prefix = f"{kind.namespace}." if kind.namespace else ""
            found["aliases"] = [
                alias.removeprefix(prefix) if "." not in alias.removeprefix(prefix) else alias for alias in kind.aliases
            ]
        return found

    def _field(self, field: AvroField, space: str) -> dict[str, Any]:
        found: dict[str, Any] = {"name": field.name, "type": self.shown(field.type, space)}
        if field.doc is not None:
            found["doc"] = field.doc
        if field.has_default:
            found["default"] = field.default
        if field.order != "ascending":
            found["order"] = field.order
        if field.aliases:
            found["aliases"] = list(field.aliases)
        return found | self._more(field.more)

    def _more(self, attributes: dict[str, Any]) -> dict[str, Any]:
        if self._normalize and self._nested:
            return dict(json.loads(json.dumps(attributes, sort_keys=True)))
        return dict(sorted(attributes.items())) if self._normalize else attributes
