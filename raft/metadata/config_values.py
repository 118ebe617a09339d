"""Parses config values as Kafka's ``ConfigDef`` does, and writes them as its DescribeConfigs shows them.

From level 3 on, commands store only these canonical forms. This is part of decisions, and never changes once released.
Unlike Java, it knows only ASCII digits: the set of the others depends on the version of Unicode.
"""

import re
from collections.abc import Mapping
from decimal import Decimal

from .config_rules import ConfigRule

_BLANKS = "".join(map(chr, range(0x21)))
"""What Java's ``String.trim`` removes."""
_BOOLEANS = ("true", "false")
_ANY_INTEGER = re.compile(r"[+-]?[0-9]+")
_DIGITS_MAX = 19
_DECIMAL = re.compile(r"([+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)[fFdD]?")
_HEXADECIMAL = re.compile(r"([+-]?0[xX](?:[0-9a-fA-F]+(?:\.[0-9a-fA-F]*)?|\.[0-9a-fA-F]+)[pP][+-]?[0-9]{1,9})[fFdD]?")


def canonical_configs(configs: Mapping[str, str], rules: Mapping[str, ConfigRule]) -> dict[str, str]:
    """Return configs with canonical values. Those without a rule stay as they are."""
    return {name: canonical(rules[name], value) if name in rules else value for name, value in configs.items()}


def canonical(rule: ConfigRule, value: str) -> str:
    """Return the canonical form of a value. One that cannot be parsed is only trimmed, and its rule refuses it."""
    text = value.strip(_BLANKS)
    if rule.kind in ("int", "long"):
        return _integer(text)
    if rule.kind == "double":
        number = parsed_double(text)
        return text if number is None else _java_double(number)
    if rule.kind == "list":
        parts = elements(text)
        return ",".join(dict.fromkeys(part.strip() for part in parts) if rule.choices and all(parts) else parts)
    if rule.choices:
        text = text.strip()  # earlier levels accept all of Unicode's blanks around a choice
    return text.lower() if rule.default in _BOOLEANS and text.lower() in _BOOLEANS else text


def elements(value: str) -> list[str]:
    """Return the trimmed elements of a list. An empty value has none."""
    return [part.strip(_BLANKS) for part in value.split(",")] if value.strip(_BLANKS) else []


def parsed_double(text: str) -> float | None:
    """Return a finite number in the syntax of Java's ``Double.parseDouble``, or None."""
    try:
        if found := _DECIMAL.fullmatch(text):
            number = float(found[1])
        elif found := _HEXADECIMAL.fullmatch(text):
            number = float.fromhex(found[1])
        else:
            return None
    except OverflowError:
        return None
    return number if abs(number) != float("inf") else None


def _integer(text: str) -> str:
    digits = text.lstrip("+-").lstrip("0") or "0"
    if not _ANY_INTEGER.fullmatch(text) or len(digits) > _DIGITS_MAX:
        return text
    return f"-{digits}" if text[0] == "-" and digits != "0" else digits


def _java_double(number: float) -> str:
    """Return a number as ``Double.toString`` writes it: the fewest digits that identify it, but at least two."""
    if number == 0 or 1e-3 <= abs(number) < 1e7:
        return repr(number)
    digits = len("".join(map(str, Decimal(repr(number)).as_tuple().digits)).rstrip("0"))
    mantissa, _, exponent = f"{number:.{max(digits, 2) - 1}e}".partition("e")
    return f"{mantissa}E{int(exponent)}"
