"""The tagged encoding: JSON that keeps Python's types, for the values that plain JSON would change.

None, booleans, strings, finite floats and integers of 64 bits stand for themselves. Everything else is an array that
begins with a tag: ``["decimal", "1.10"]``, ``["tuple", 1, 2]``, ``["dict", key, value, key, value]``, ``["object",
module, class, fields, other attributes]``.

Decoding imports nothing. A class is looked up among those that the process has loaded, and must be a dataclass, an
attrs class, a struct, a named tuple, a pydantic model or an enum. No constructor is called, except that of a struct. So
a struct with ``__post_init__`` must be among the types that the application declares.
"""

import base64
import dataclasses
import enum
import math
import operator
import sys
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from functools import cached_property, lru_cache, reduce
from types import UnionType
from typing import Any
from uuid import UUID
from weakref import WeakSet
from zoneinfo import ZoneInfo

import msgspec

from ..values import MODEL_PARTS, attributes, field_names

INT_END = 1 << 63


def _base64(data: bytes) -> list[str]:
    return [base64.b64encode(data).decode()]


def _clock(value: Any) -> list[Any]:
    return [value.replace(tzinfo=None).isoformat(), value.tzinfo, value.fold]


def _zone_key(zone: ZoneInfo) -> list[str]:
    if zone.key is None:
        raise TypeError("a ZoneInfo without a key cannot be stored")
    return [zone.key]


def _pairs(value: Mapping[Any, Any]) -> list[Any]:
    return [each for pair in value.items() for each in pair]


def _dict(*parts: Any) -> dict[Any, Any]:
    return dict(zip(parts[::2], parts[1::2], strict=True))


_FACTORIES = {
    kind.__name__: kind for kind in (int, float, str, bool, bytes, list, tuple, set, dict, Counter, deque, Decimal)
}


def _defaults(value: defaultdict[Any, Any]) -> list[Any]:
    factory = value.default_factory
    name = getattr(factory, "__name__", "")
    if factory is not None and _FACTORIES.get(name) is not factory:
        raise TypeError(
            f"the factory of a defaultdict must be one of {', '.join(_FACTORIES)}, not {factory!r:.100}. "
            "Use defaultdict(int) or the like, or store dict(...) of it"
        )
    return [name, *_pairs(value)]


_FORMS: dict[type, tuple[Callable[[Any], Iterable[Any]], Callable[..., Any]]] = {
    int: (lambda value: [hex(value)], lambda text: int(text, 16)),
    float: (lambda value: [repr(value)], float),
    complex: (lambda value: [value.real, value.imag], complex),
    Decimal: (lambda value: [str(value)], Decimal),
    Fraction: (Fraction.as_integer_ratio, Fraction),
    bytes: (_base64, base64.b64decode),
    bytearray: (_base64, lambda text: bytearray(base64.b64decode(text))),
    UUID: (lambda value: [str(value)], UUID),
    date: (lambda value: [value.isoformat()], date.fromisoformat),
    datetime: (_clock, lambda text, zone, fold: datetime.fromisoformat(text).replace(tzinfo=zone, fold=fold)),
    time: (_clock, lambda text, zone, fold: time.fromisoformat(text).replace(tzinfo=zone, fold=fold)),
    timedelta: (lambda value: [value.days, value.seconds, value.microseconds], timedelta),
    timezone: (lambda zone: zone.__getinitargs__(), timezone),
    ZoneInfo: (_zone_key, ZoneInfo),
    msgspec.UnsetType: (lambda _: [], lambda: msgspec.UNSET),
    list: (iter, lambda *parts: list(parts)),
    tuple: (iter, lambda *parts: parts),
    set: (iter, lambda *parts: set(parts)),
    frozenset: (iter, lambda *parts: frozenset(parts)),
    deque: (lambda value: [value.maxlen, *value], lambda most, *parts: deque(parts, most)),
    dict: (_pairs, _dict),
    OrderedDict: (_pairs, lambda *parts: OrderedDict(_dict(*parts))),
    Counter: (_pairs, lambda *parts: Counter(_dict(*parts))),
    defaultdict: (_defaults, lambda name, *parts: defaultdict(_FACTORIES[name] if name else None, _dict(*parts))),
}
"""For each type, the function that returns the parts of a value, and the one that builds a value from its parts."""
_TAGS = {kind: kind.__name__.lower() for kind in _FORMS}
_MAKERS = {_TAGS[kind]: make for kind, (_, make) in _FORMS.items()}
_PLAIN = frozenset({str, bool, type(None)})
_declared: WeakSet[type] = WeakSet()


def is_storable(kind: Any) -> bool:
    """Return whether the tagged encoding supports instances of this class."""
    return isinstance(kind, type) and (kind in _FORMS or _is_record(kind))


def _is_record(kind: type) -> bool:
    return field_names(kind) is not None or issubclass(kind, enum.Enum) or _is_model(kind)


def _is_model(kind: type) -> bool:
    return hasattr(kind, "__pydantic_validator__") and hasattr(kind, "model_fields")


class Tagged:
    """Encodes and decodes the values of one store. ``declared`` is their type, as far as it is known."""

    def __init__(self, declared: Any = Any) -> None:
        self._root: type | None = None  # is stored without its name, so it can be renamed
        self._classes: dict[tuple[str, str], type] = {}
        if declared is not Any:
            root = typing.get_origin(declared) or declared
            self._root = root if isinstance(root, type) and _is_record(root) else None
            self._classes = {(kind.__module__, kind.__qualname__): kind for kind in _classes_in(declared, set())}
            _declared.update(self._classes.values())

    def encode(self, value: Any, *, is_key: bool = False) -> bytes:
        """Encode a value. With ``is_key``, classes are named without their module. Raises TypeError and ValueError."""
        try:
            return msgspec.json.encode(self._packed(value, is_key))
        except RecursionError:
            raise ValueError("it contains itself, or is nested too deeply") from None

    def decode(self, data: bytes) -> Any:
        """Decode a value. Raises ValueError."""
        try:
            return self._unpacked(msgspec.json.decode(data))
        except (TypeError, LookupError, ArithmeticError, AttributeError) as error:
            raise ValueError(f"{type(error).__name__}: {error}") from error

    def _packed(self, value: Any, is_key: bool) -> Any:
        kind = type(value)
        if kind in _PLAIN or (kind is int and -INT_END <= value < INT_END) or (kind is float and math.isfinite(value)):
            return value
        if kind in _FORMS:
            parts = [self._packed(part, is_key) for part in _FORMS[kind][0](value)]
            if kind is set or kind is frozenset:  # whose order differs between processes
                parts.sort(key=msgspec.json.encode)
            return [_TAGS[kind], *parts]
        if kind.__qualname__ == "TzInfo" and kind.__module__.startswith("pydantic_core"):  # a fixed offset
            return self._packed(timezone(value.utcoffset(None)), is_key)
        module, name = ("", "") if kind is self._root else self._name_of(kind)
        return [
            "object",
            "" if is_key else module,
            name,
            *(self._packed(part, is_key) for part in _parts_of(value, is_key)),
        ]

    def _name_of(self, kind: type) -> tuple[str, str]:
        name = kind.__module__, kind.__qualname__
        if self._classes.get(name) is not kind:
            if not _is_record(kind):
                raise TypeError(f"objects of the type {kind.__qualname__} cannot be stored")
            _check_safe(kind)
            if self._classes.setdefault(name, kind) is not kind:
                raise TypeError(f"two different classes have the name {kind.__qualname__}")
        return name

    def _unpacked(self, packed: Any) -> Any:
        if type(packed) is not list:
            return packed
        tag, *parts = [self._unpacked(part) if type(part) is list else part for part in packed]
        if tag != "object":
            return _MAKERS[tag](*parts)
        module, name, *parts = parts
        kind = self._classes.get((module, name)) if name else self._root
        if kind is None:
            known = [each for each in self._classes.values() if each.__qualname__ == name]
            kind = self._classes[module, name] = _find_class(module, name, known)
        return _build_object(kind, *parts)


# --- objects of a program's classes ----------------------------------------------------------------------------------


def _check_safe(kind: type) -> None:
    if issubclass(kind, msgspec.Struct) and hasattr(kind, "__post_init__") and kind not in _declared:
        raise TypeError(f"the struct {kind.__qualname__} has __post_init__, so a stream or store must have its type")
    has_fields = dataclasses.is_dataclass(kind) or hasattr(kind, "__attrs_attrs__")
    if has_fields and issubclass(kind, dict | list | set | tuple | str | int | float | Exception):
        raise TypeError(f"the class {kind.__qualname__} extends a built-in type, so it cannot be stored")


def _parts_of(value: Any, is_key: bool) -> list[Any]:
    kind: Any = type(value)
    if isinstance(value, enum.Enum):
        return [value.value]
    if _is_model(kind):
        *parts, fields_set = (getattr(value, name) for name in MODEL_PARTS)
        return [*parts, set(kind.model_fields) if is_key else fields_set]  # P() and P(n=0) are one key
    others = attributes(value)
    return [{name: others.pop(name) for name in field_names(kind) or () if name in others}, others]


def _build_object(kind: Any, *parts: Any) -> Any:
    """Rebuild an object from the result of ``_parts_of``. New fields get defaults, and removed ones are dropped."""
    if issubclass(kind, enum.Enum):
        return _member(kind, *parts)
    instance: Any
    if _is_model(kind):
        instance, given = object.__new__(kind), parts[0]
        for name, field in kind.model_fields.items():
            if name not in given:
                if field.is_required():
                    raise ValueError(f"{kind.__qualname__} has a new field {name} without a default")
                given[name] = field.get_default(call_default_factory=True)
        for name in given.keys() - kind.model_fields.keys():
            if not isinstance(getattr(kind, name, None), cached_property):
                del given[name]
                parts[3].discard(name)
        for name, part in zip(MODEL_PARTS, parts, strict=True):
            object.__setattr__(instance, name, part)
        return instance
    given, others = parts
    fields = {name: given[name] if name in given else _default(kind, name) for name in field_names(kind) or ()}
    put: Callable[[Any, str, Any], None] = object.__setattr__
    if issubclass(kind, tuple):
        instance, fields = tuple.__new__(kind, fields.values()), {}
    elif issubclass(kind, msgspec.Struct):
        instance, put = kind(**fields), msgspec.structs.force_setattr
        fields = {name: given[name] for name in fields if name in given}
    else:
        instance = object.__new__(kind)
        if hasattr(kind, "_attrs_cached_hash"):  # the slot of cache_hash=True
            put(instance, "_attrs_cached_hash", None)
    for name, value in fields.items():
        put(instance, name, value)
    if others:
        vars(instance).update(others)
    return instance


def _member(kind: type[enum.Enum], value: Any) -> enum.Enum:
    members = list(kind.__members__.values())
    for member in members:
        if member.value == value:
            return member
    if issubclass(kind, enum.Flag) and members:
        none: Any = members[0] ^ members[0]  # type: ignore[operator]
        combined: enum.Enum = reduce(operator.or_, (each for each in members if each.value & ~value == 0), none)
        if combined.value == value:
            return combined
    raise ValueError(f"{kind.__qualname__} has no member with the value {value!r:.100}")


def _default(kind: Any, name: str) -> Any:
    if issubclass(kind, tuple):
        if name in (defaults := getattr(kind, "_field_defaults", {})):
            return defaults[name]
    elif hasattr(kind, "__attrs_attrs__"):
        default, attr = getattr(kind.__attrs_attrs__, name).default, sys.modules["attr"]
        if not isinstance(default, attr.Factory):
            if default is not attr.NOTHING:
                return default
        elif not default.takes_self:
            return default.factory()
    else:
        fields: Any = msgspec.structs.fields(kind) if issubclass(kind, msgspec.Struct) else dataclasses.fields(kind)
        [field] = [each for each in fields if each.name == name]
        absent = dataclasses.MISSING, msgspec.NODEFAULT
        if not any(field.default is each for each in absent):
            return field.default
        if not any(field.default_factory is each for each in absent):
            return field.default_factory()
    raise ValueError(f"{kind.__qualname__} has a new field {name} without a default")


def _find_class(module: str, name: str, known: list[type]) -> type:
    """Return the loaded class ``name``. ``module`` is only a preference, since it may now run as ``__main__``."""
    candidates = known or [kind for kind in _loaded_classes() if kind.__qualname__ == name and _is_record(kind)]
    candidates = [kind for kind in candidates if kind.__module__ == module] or candidates
    candidates = [kind for kind in candidates if kind in _declared] or candidates
    if len({kind.__module__ for kind in candidates}) != 1:
        raise ValueError(f"the program has {'several classes' if candidates else 'no class'} with the name {name}")
    current = getattr(sys.modules.get(candidates[0].__module__), "__dict__", {}).get(name)
    # If the class was defined more than once, prefer the definition that its module has now.
    kind: Any = current if any(current is candidate for candidate in candidates) else candidates[-1]
    _check_safe(kind)
    return typing.cast("type", kind)


def _loaded_classes() -> Iterable[type]:
    found: dict[int, type] = {}
    waiting: deque[type] = deque([object])
    while waiting:
        subclasses: list[type] = type.__subclasses__(waiting.popleft())
        for kind in subclasses:
            if id(kind) not in found:
                found[id(kind)] = kind
                waiting.append(kind)
    return found.values()


# --- declared types --------------------------------------------------------------------------------------------------


@lru_cache(1_000)
def _annotations(kind: Any) -> Mapping[str, Any]:
    if _is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    try:
        hints = typing.get_type_hints(kind)
    except NameError, TypeError:  # names that only a type checker knows
        return {}
    return {name: hints[name] for name in field_names(kind) or () if name in hints}


def _classes_in(declared: Any, seen: set[type]) -> Iterator[type]:
    kind = typing.get_origin(declared) or declared
    if isinstance(kind, type) and kind not in seen and _is_record(kind):
        seen.add(kind)
        yield kind
        for annotation in _annotations(kind).values():
            yield from _classes_in(annotation, seen)
    for argument in typing.get_args(declared):
        yield from _classes_in(argument, seen)


def dotted_fields(declared: Any, within: tuple[type, ...] = ()) -> Iterator[str]:
    """Yield the fields of the classes in a type, such as "address" and "address.city"."""
    kind: Any = typing.get_origin(declared) or declared
    if isinstance(kind, type) and kind not in within and (_is_record(kind) or typing.is_typeddict(kind)):
        annotations = kind.__annotations__ if typing.is_typeddict(kind) else _annotations(kind)
        for name in field_names(kind) or annotations:
            yield name
            yield from (f"{name}.{inner}" for inner in dotted_fields(annotations.get(name), (*within, kind)))
    for argument in typing.get_args(declared):
        yield from dotted_fields(argument, within)


def fits(value: Any, declared: Any) -> bool:
    """Return whether a value matches a type annotation, recursively. An int also matches float and Decimal."""
    kind, arguments = typing.get_origin(declared) or declared, typing.get_args(declared)
    if kind is typing.Union or kind is UnionType:
        return any(fits(value, each) for each in arguments)
    if kind is typing.Annotated:
        return fits(value, arguments[0])
    if kind is typing.Literal:
        return value in arguments
    if typing.is_typeddict(kind):
        return isinstance(value, dict)
    if kind is Any or not isinstance(kind, type) or getattr(kind, "_is_protocol", False):
        return True
    if not isinstance(value, kind):
        return type(value) is int and kind in (float, Decimal)
    if _is_record(kind):
        return all(
            fits(getattr(value, name), each) for name, each in _annotations(kind).items() if hasattr(value, name)
        )
    return not arguments or _items_fit(value, kind, arguments)


def _items_fit(value: Any, kind: type, arguments: tuple[Any, ...]) -> bool:
    if isinstance(value, Mapping):
        of_values = arguments[1] if len(arguments) > 1 else Any
        return all(fits(key, arguments[0]) and fits(each, of_values) for key, each in value.items())
    if isinstance(value, tuple) and kind is tuple and arguments[-1] is not Ellipsis:
        return len(value) == len(arguments) and all(map(fits, value, arguments))
    if isinstance(value, list | tuple | set | frozenset | deque):
        return all(fits(each, arguments[0]) for each in value)
    return True
