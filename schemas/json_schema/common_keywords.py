"""Accepts valid values of schemas with only common keywords, about ten times as fast as the library jsonschema.

A check is true only for values that are certainly valid. It is false for all others, and wherever it meets a keyword
that it does not know. The library then decides, and words the error.
"""

from collections.abc import Callable
from typing import Any

Check = Callable[[Any], bool]

_TYPES: dict[str, tuple[type, ...]] = {
    "null": (type(None),),
    "boolean": (bool,),
    "integer": (int,),
    "number": (int, float),
    "string": (str,),
    "array": (list,),
    "object": (dict,),
}
_ANNOTATIONS = frozenset(("$schema", "$comment", "$defs", "definitions", "title", "description", "default", "format"))
_SCALAR = _ANNOTATIONS | {"type"}
_KNOWN = _SCALAR | {"properties", "required", "additionalProperties", "items", "anyOf", "enum", "$ref"}


def certainly_valid(root: Any) -> Check:
    """Return the check of a parsed schema. Objects that JSON lacks, such as tuples, pass only where anything does."""
    return _Builder(root).check(root)


def _has_only(schema: Any, keywords: frozenset[str]) -> bool:
    return isinstance(schema, dict) and schema.keys() <= keywords and "draft-03" not in schema.get("$schema", "")


def _types_of(schema: dict[str, Any]) -> frozenset[type]:
    names = schema.get("type", _TYPES)
    return frozenset(kind for name in ([names] if isinstance(names, str) else names) for kind in _TYPES.get(name, ()))


class _Builder:
    def __init__(self, root: Any) -> None:
        self._root = root
        self._referenced: dict[str, Check] = {}

    def check(self, schema: Any) -> Check:
        try:
            return self._build(schema)
        except TypeError, AttributeError, RecursionError:  # a keyword has a form that is not known here
            return lambda _: False

    def _build(self, schema: Any) -> Check:
        if not _has_only(schema, _KNOWN):
            return lambda _: schema is True
        types, check = _types_of(schema), self._structure(schema)
        if "$ref" in schema:
            check = _both(check, self._reference(schema["$ref"]))
        if "anyOf" in schema:
            branches = [self.check(each) for each in schema["anyOf"]]
            check = _both(check, lambda value: any(branch(value) for branch in branches))
        if "enum" in schema:
            texts = frozenset(each for each in schema["enum"] if isinstance(each, str))
            check = _both(check, lambda value: type(value) is str and value in texts)
        return (lambda value: type(value) in types) if schema.keys() <= _SCALAR else check

    def _structure(self, schema: dict[str, Any]) -> Check:
        types, properties = _types_of(schema), schema.get("properties", {})
        fields = {name: self.check(each) for name, each in properties.items()}
        # For a field that has only a type, a lookup saves the call.
        plain = {name: _types_of(each) for name, each in properties.items() if _has_only(each, _SCALAR)}
        other, item = self.check(schema.get("additionalProperties", True)), self.check(schema.get("items", True))
        required = frozenset(schema.get("required", ()))

        def check(value: Any) -> bool:
            if (kind := type(value)) not in types:
                return False
            if kind is not dict:
                return kind is not list or all(map(item, value))
            for name, part in value.items():
                if type(part) not in plain.get(name, ()) and not (type(name) is str and fields.get(name, other)(part)):
                    return False
            return value.keys() >= required  # type: ignore[no-any-return]

        return check

    def _reference(self, reference: str) -> Check:
        """Return the check of a definition of the root. It is built at its first use, since it may refer to itself."""
        parts = reference.split("/")
        if parts[:-1] not in (["#", "$defs"], ["#", "definitions"]) or not parts[-1].isidentifier():
            return lambda _: False

        def check(value: Any) -> bool:
            if (found := self._referenced.get(reference)) is None:
                found = self._referenced[reference] = self.check(self._root.get(parts[1], {}).get(parts[2]))
            return found(value)

        return check


def _both(first: Check, second: Check) -> Check:
    return lambda value: first(value) and second(value)
