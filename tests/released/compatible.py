"""The rules by which a change breaks a program that was written for a release. Additions do not.

A surface is a dictionary from the name of a thing to its entry, and RULES says for each field of an entry which changes
break a program.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

Entry = dict[str, Any]
Surface = dict[str, Entry]
Rule = Callable[[Any, Any], Iterator[str]]
"""It gets a field's value as released and as it is now, and yields a reason for each way in which programs break."""


def broken(released: Surface, now: Surface) -> list[str]:
    """Return a line for each change that breaks a program written for the release."""
    found = []
    for name, entry in released.items():
        reasons = list(_missed(entry, now[name])) if name in now else ["it is gone"]
        found += [f"{name}: {reason}" for reason in reasons]
    for name, entry in released.items():
        if entry.get("is") == "protocol" and name in now:
            found += _unexpected(name, released, now)
    return found


def _missed(entry: Entry, now: Entry) -> Iterator[str]:
    if entry.get("is") != now.get("is"):
        yield f'it is of the kind "{now.get("is")}" and was of the kind "{entry.get("is")}"'
        return
    for field, value in (ABSENT | entry).items():
        current = now.get(field, ABSENT.get(field))
        if field in RULES:
            yield from RULES[field](value, current)
        elif value != current:
            yield f"its {field} is {current!r} and was {value!r}"


def _unexpected(protocol: str, released: Surface, now: Surface) -> list[str]:
    """Return reasons for new methods of a protocol. Programs implement it themselves, and their classes lack them."""
    added = [name for name in now if name.startswith(f"{protocol}.") and name not in released]
    return [f"{name}: it is new, and a program's own {protocol} lacks it" for name in added]


# --- rules -----------------------------------------------------------------------------------------------------------


def _default(value: Any, now: Any) -> Iterator[str]:
    if value != now:
        yield f"its default is {now!r} and was {value!r}"


def _all_of(value: Sequence[Any], now: Sequence[Any] | None) -> Iterator[str]:
    if missing := [one for one in value if one not in (now or ())]:
        yield f"{', '.join(map(str, missing))} is gone"


def _not_above(value: Any, now: Any) -> Iterator[str]:
    if now is not None and (value is None or now > value):
        yield f"the smallest value is {now} and was {value}"


def _not_below(value: Any, now: Any) -> Iterator[str]:
    if now is not None and (value is None or now < value):
        yield f"the largest value is {now} and was {value}"


def _required(value: bool, now: bool) -> Iterator[str]:
    if now and not value:
        yield "it is required now"


def _repeatable(value: bool, now: bool) -> Iterator[str]:
    if value and not now:
        yield "it cannot be repeated any more"


def _parts(written: str) -> tuple[str, str | None]:
    name, equals, default = written.partition("=")
    return name, default if equals else None


def _defaults(value: Sequence[str], now: Sequence[str] | None) -> Iterator[str]:
    """Apply the rule for arguments or fields, in any order."""
    current = dict(map(_parts, now or ()))
    for name, default in map(_parts, value):
        if name not in current:
            yield f"{name} is gone"
        elif default is not None and current[name] is None:
            yield f"{name} is required now, and {default} was its default"
        elif default is not None and current[name] != default:
            yield f"the default of {name} is {current[name]} and was {default}"


def _by_place(value: Sequence[str]) -> list[str]:
    """Return the arguments that a call may pass by position, in order."""
    names = [_parts(one)[0] for one in value]
    stars = [place for place, name in enumerate(names) if name.startswith("*")]
    return [name for name in names[: stars[0] if stars else None] if name != "/"]


def _arguments(value: Sequence[str], now: Sequence[str]) -> Iterator[str]:
    """The rule for arguments, which are written as in a ``def``."""
    yield from _defaults([one for one in value if one not in ("/", "*")], [one for one in now if one not in ("/", "*")])
    before, after = _by_place(value), _by_place(now)
    kept = [name for name in before if name in {_parts(one)[0] for one in now}]
    if after[: len(kept)] != kept:
        yield f"the order was ({', '.join(before)}) and is ({', '.join(after)})"
    if "/" in now and "/" not in value:
        yield "some arguments cannot be given by their names any more"
    if any(one.startswith("*") and one != "*" and not one.startswith("**") for one in value) and after != before:
        yield "more arguments come before those that are collected"
    yield from _new_ones_are_optional(value, now)


def _new_ones_are_optional(value: Sequence[str], now: Sequence[str]) -> Iterator[str]:
    known = {_parts(one)[0] for one in value}
    for name, default in map(_parts, now):
        if name not in known and default is None and name != "/" and not name.startswith("*"):
            yield f"{name} is new and required"


def _positions(value: Sequence[str], now: Sequence[str]) -> Iterator[str]:
    """The rule for a command's arguments: ``[str]`` is optional, ``str...`` can be repeated. A text may be a number."""
    for place, (before, after) in enumerate(zip(value, now, strict=False), 1):
        kept = after.strip("[].") in (before.strip("[]."), "str")
        stricter = (before[0] == "[" and after[0] != "[") or ("..." in before and "..." not in after)
        if not kept or stricter:
            yield f"argument {place} is {after} and was {before}"
    if len(now) < len(value):
        yield f"it takes {len(now)} arguments and took {len(value)}"
    if required := [one for one in now[len(value) :] if one[0] != "["]:
        yield f"it requires more: {', '.join(required)}"


def _elements(value: Sequence[str], now: Sequence[str]) -> Iterator[str]:
    """The rule for a tuple: programs also use its elements by number. Properties, such as ".name", may be added."""
    value = [name.lstrip(".") for name in value]
    now = [name.lstrip(".") for name in now if not name.startswith(".") or name[1:] in value]
    if list(value) != list(now[: len(value)]):
        yield f"its elements are ({', '.join(now)}) and were ({', '.join(value)})"


def _labels(value: Sequence[str], now: Sequence[str] | None) -> Iterator[str]:
    """The rule for a metric's labels: a new label splits one figure into several."""
    if value != now:
        yield f"the labels are {', '.join(now or ()) or 'none'} and were {', '.join(value) or 'none'}"


RULES: dict[str, Rule] = {
    "arguments": _arguments,
    "attributes": _all_of,
    "bases": _all_of,
    "choices": _all_of,
    "default": _default,
    "elements": _elements,
    "fields": _defaults,
    "flags": _all_of,
    "high": _not_below,
    "labels": _labels,
    "low": _not_above,
    "methods": _all_of,
    "positions": _positions,
    "repeatable": _repeatable,
    "required": _required,
    "shows": _all_of,
    "supports": _all_of,
}
"""A field without a rule must stay the same."""
ABSENT: Entry = {"default": None, "high": None, "low": None, "positions": (), "repeatable": False, "required": False}
"""The values of fields that an entry leaves out. Other fields are compared only where the release recorded them."""
