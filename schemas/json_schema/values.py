"""Validates JSON values against a JSON Schema. A remote ``$ref`` is never downloaded."""

import re
import sys
from collections.abc import Callable
from functools import cache
from typing import Any
from urllib.parse import urljoin

from ..model import SchemaText
from .common_keywords import certainly_valid
from .documents import loaded, parts_of

_TOKEN = re.compile(r"\\[pP]\{[^}]*\}|\\k<\w+>|\\c[A-Za-z]|\\.|\(\?<(?![=!])|.", re.DOTALL)
_CATEGORIES = {
    "Letter": "L", "Lowercase_Letter": "Ll", "Uppercase_Letter": "Lu", "Mark": "M", "Number": "N",
    "Decimal_Number": "Nd", "digit": "Nd", "Punctuation": "P", "Symbol": "S", "Separator": "Z",
}  # fmt: skip


def value_checker(text: SchemaText) -> Callable[[Any], str]:
    """Return a function that returns the validation error of a value, or "". Raises InvalidSchema."""
    from jsonschema.exceptions import best_match
    from jsonschema.validators import Draft7Validator, validator_for
    from referencing import Registry, Resource
    from referencing.exceptions import Unresolvable
    from referencing.jsonschema import DRAFT7

    root = _for_python(text.schema)
    address = root.get("$id", "") if isinstance(root, dict) else ""
    others = {each.name: Resource.from_contents(_for_python(each.schema), DRAFT7) for each in text.others}
    known: Registry[Any] = Registry().with_resources(
        [pair for name, other in others.items() for pair in ((name, other), (urljoin(address, name), other))]
    )
    validator = validator_for(root, default=Draft7Validator)(root, registry=known)
    is_certain = certainly_valid(root)

    def check(value: Any) -> str:
        if is_certain(value):
            return ""
        try:
            error = best_match(validator.iter_errors(value))
        except Unresolvable as missing:
            return f"the schema refers to {missing.ref!r:.200}, which is not among its references"
        except re.error as problem:
            return f"the schema has a pattern that is not supported: {problem.msg}"
        if error is None:
            return ""
        location = ".".join(map(str, error.absolute_path))
        return f"{location}: {error.message:.300}" if location else f"{error.message:.300}"

    return check


class _Pattern(str):
    """A regular expression translated to Python's syntax. Its ``repr`` shows the original, for error messages."""

    original: str

    def __repr__(self) -> str:
        return repr(self.original)


def _for_python(schema: str) -> Any:
    """Parse a schema, and translate its ECMAScript or Java regular expressions to the syntax of Python's ``re``."""
    root = loaded(schema)
    for part in list(parts_of(root)):
        if isinstance(part.get("pattern"), str):
            part["pattern"] = _translated(part["pattern"])
        if isinstance(patterns := part.get("patternProperties"), dict):
            part["patternProperties"] = {_translated(pattern): each for pattern, each in patterns.items()}
    return root


def _translated(pattern: str) -> str:
    pieces, in_class = [], False
    for token in _TOKEN.findall(pattern):
        if token in ("[", "]"):
            in_class = token == "["
        elif token.startswith(("\\p{", "\\P{")) and (ranges := _ranges(token[1], token[3:-1])):
            token = ranges if in_class else f"[{ranges}]"
        elif token == "(?<" and not in_class:
            token = "(?P<"
        elif token.startswith("\\k<"):
            token = f"(?P={token[3:-1]})"
        elif token.startswith("\\c") and len(token) == 3:
            token = f"\\x{ord(token[2]) % 32:02x}"
        pieces.append(token)
    found = _Pattern("".join(pieces))
    found.original = pattern
    return found


@cache
def _ranges(letter: str, name: str) -> str:
    """Return the character ranges of ``\\p{name}``, or "" for an unknown name. ``letter`` is p, or P to negate."""
    import re2

    name = name.rpartition("=")[2].removeprefix("Is")
    options = re2.Options()
    options.log_errors = False
    try:
        runs = re2.compile(f"\\{letter}{{{_CATEGORIES.get(name, name)}}}+", options)
    except re2.error:
        return ""
    characters = "".join(map(chr, (*range(0xD800), *range(0xE000, sys.maxunicode + 1))))
    return "".join(f"\\U{ord(run[0]):08x}-\\U{ord(run[-1]):08x}" for run in runs.findall(characters))
