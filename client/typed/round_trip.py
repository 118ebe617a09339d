"""Checks, before a value is sent, that a reader would decode it unchanged.

Equal values pass at once. Others are compared part by part, with three results:

* Data would change or be lost: the value is refused.
* The data arrives, but as another type, because the field does not declare the type of the value. Examples are a UUID
  in a ``str``, a datetime in an ``Any``, and a subclass without further fields. This is logged once for each field.
* The difference is expected, as with an excluded field, a private attribute or NaN: the value is accepted.
"""

import dataclasses
import logging
import math
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Set
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from .annotations import classes_named, field_types, has_fields, is_pydantic, name_of
from .unions import TAG_HINT

log = logging.getLogger("ottla.client")

REPORTS_MAX = 100
NOT_IN_JSON = "JSON would have null for NaN and the infinities. Send None instead, or use Avro or Protobuf"
_INCOMPARABLE = (TypeError, ValueError, ArithmeticError)
"""What == raises for some values, such as an array or a signaling NaN."""
_BINARY = (bytes, bytearray, memoryview)
_COLLECTIONS = (list, tuple, deque, Set)
_CHANGED = "Make the validators and serializers of the class return this value unchanged, or send what they make of it"
_UNREADABLE = "Correct the value, or make the class read what it writes"
_SECRET = "pydantic masks secrets. Give the field a serializer that calls get_secret_value(), or Field(exclude=True)"
_AMBIGUOUS = "A reader cannot tell these types apart. Declare only one of them"


class _Location(NamedTuple):
    """A field's name for error messages, and the classes that its annotation declares."""

    name: str
    declared: frozenset[type]


class RoundTrip:
    """Checks that the values of one codec are read back unchanged. ``kind`` is the codec's declared type."""

    def __init__(self, kind: Any) -> None:
        self._top = _Location("the value", _declared(kind))
        self._name = name_of(kind)
        self._reported: set[str] = set()

    def check(self, sent: Any, read: Callable[[bytes], Any], data: bytes) -> None:
        """Decode ``data`` with ``read``, and raise ValueError if the result has lost or changed a part of ``sent``."""
        try:
            back = read(data)
        except (ValueError, msgspec.DecodeError) as error:
            raise ValueError(f"a reader would refuse it: {error}. {_UNREADABLE}") from error
        try:
            if sent == back:  # the fast path
                return
        except _INCOMPARABLE:
            pass
        self._compare(sent, back, self._top)

    def _compare(self, sent: Any, back: Any, location: _Location) -> None:
        if is_equal(sent, back):
            return
        if has_fields(type(sent)):
            self._record(sent, back, location)
        elif isinstance(sent, Mapping) and has_fields(type(back)):
            self._converted(sent, back, location)
            self._named(sent, _by_any_name(back), location, back)
        elif isinstance(sent, Mapping) and isinstance(back, Mapping):
            self._mapping(sent, back, location)
        elif isinstance(sent, _COLLECTIONS) and isinstance(back, _COLLECTIONS):
            self._collection(sent, back, location)
        elif not _is_excused(sent, back):
            self._scalar(sent, back, location)

    def _record(self, sent: Any, back: Any, location: _Location) -> None:
        kind: Any = type(sent)
        if _origin(kind) is not _origin(type(back)):
            self._converted(sent, back, location)
        if getattr(kind, "__pydantic_root_model__", False):
            self._compare(sent.root, getattr(back, "root", back), _locations(kind)["root"])
            return
        if not isinstance(back, Mapping) and not has_fields(type(back)):
            if isinstance(back, list) and isinstance(sent, msgspec.Struct):  # array_like
                return
            raise _changed(sent, back, location, _CHANGED)
        self._named(_compared_values(sent), _by_any_name(back), location, back, kind)

    def _named(self, sent: Mapping[Any, Any], found: Any, location: _Location, back: Any, kind: Any = None) -> None:
        """Compare each field in ``sent`` with its decoded value in ``found``. Raises ValueError for a lost field."""
        locations = _locations(kind or type(back))
        for name, value in sent.items():
            inner = locations.get(name) or _Location(f"{(kind or type(back)).__name__}.{name}", frozenset())
            key = name if name in found or kind is None else _encode_names(kind).get(name, name)
            if key in found:
                self._compare(value, found[key], inner)
            elif not isinstance(back, Mapping):
                raise ValueError(
                    f"{inner.name} would be lost, because {location.name} is read as {type(back).__name__}. "
                    "Declare the field there, or declare a union with each class that is sent"
                )

    def _mapping(self, sent: Mapping[Any, Any], back: Mapping[Any, Any], location: _Location) -> None:
        if len(sent) != len(back):
            raise _changed(list(sent), list(back), location, "Declare its keys, and use keys of one type")
        keys: Iterable[Any] = sent if sent.keys() == back.keys() else back
        for (key, value), its_key in zip(sent.items(), keys, strict=True):
            self._compare(key, its_key, location)
            self._compare(value, back[its_key], location)

    def _collection(self, sent: Any, back: Any, location: _Location) -> None:
        if len(sent) != len(back):
            raise _changed(sent, back, location, _CHANGED)
        if type(sent) is not type(back):
            self._report(sent, back, location)
        if isinstance(back, Set):
            sent, back = _unmatched(sent, back), _unmatched(back, sent)
        for one, other in zip(sent, back, strict=False):
            self._compare(one, other, location)

    def _scalar(self, sent: Any, back: Any, location: _Location) -> None:
        if hasattr(sent, "get_secret_value"):
            raise ValueError(f"{location.name} would be lost. {_SECRET}")
        if isinstance(sent, float) and not math.isfinite(sent) and back is None:
            raise ValueError(f"{location.name} has {sent}. {NOT_IN_JSON}")
        if isinstance(sent, Enum) and is_equal(sent.value, back):
            self._report(sent, back, location)
        elif type(sent) is type(back) or sent is None or back is None:
            raise _changed(sent, back, location, _CHANGED)
        elif _is_damaged(sent, back, location):
            raise _changed(sent, back, location, f"Declare it as {type(sent).__name__}, or convert the value")
        else:
            self._converted(sent, back, location)

    def _converted(self, sent: Any, back: Any, location: _Location) -> None:
        """Handle a value whose type changes when it is encoded and decoded again.

        If its field declares the sent type, this usually raises ValueError. Otherwise it logs at most a warning.
        """
        if type(sent) in location.declared and type(back) in location.declared:
            raise _changed(sent, back, location, TAG_HINT.removesuffix(".") if has_fields(type(sent)) else _AMBIGUOUS)
        if type(sent) in location.declared and isinstance(back, Mapping):
            raise _changed(sent, back, location, _AMBIGUOUS)
        if type(sent) in location.declared and not isinstance(sent, Mapping):
            raise _changed(sent, back, location, _CHANGED)
        if not has_fields(type(sent)) or not has_fields(type(back)) or _locations(type(sent)).keys() <= _names(back):
            self._report(sent, back, location)

    def _report(self, sent: Any, back: Any, location: _Location) -> None:
        if location.name not in self._reported and len(self._reported) < REPORTS_MAX:
            self._reported.add(location.name)
            log.warning(
                "In a record of type %s, %s has a %s, which readers get as %s. Declare the type that is sent. "
                "Further cases are not logged.",
                *(self._name, location.name, type(sent).__name__, type(back).__name__),
            )


def _declared(annotation: Any) -> frozenset[type]:
    classes = frozenset(classes_named(annotation))
    return classes if classes.isdisjoint((Any, object)) else frozenset(filter(has_fields, classes))


def is_equal(one: Any, other: Any) -> bool:
    """Return whether two values are equal. Values whose comparison raises count as different."""
    try:
        return bool(one == other)
    except _INCOMPARABLE:
        return False


def _changed(sent: Any, back: Any, location: _Location, remedy: str) -> ValueError:
    return ValueError(f"{location.name} has {sent!r:.100}, which would be read as {back!r:.100}. {remedy}")


def _is_excused(sent: Any, back: Any) -> bool:
    """Whether it is harmless that ``sent`` was read back as the unequal value ``back``, such as NaN as NaN."""
    if isinstance(sent, float) and not math.isfinite(sent):
        return isinstance(back, float) and math.isnan(back) and math.isnan(sent)
    if isinstance(sent, Decimal) and isinstance(back, Decimal):
        return sent.is_nan() and back.is_nan()
    if isinstance(sent, datetime) and isinstance(back, datetime) and back.tzinfo is not None:
        # Python never finds a time of a repeated hour equal to one in another zone.
        return sent.tzinfo is not None and sent.astimezone(UTC) == back.astimezone(UTC)
    has_equality = isinstance(sent, Enum) or any("__eq__" in vars(each) for each in type(sent).__mro__[:-1])
    return type(sent) is type(back) and not has_equality


def _is_damaged(sent: Any, back: Any, location: _Location) -> bool:
    """Return whether two unequal values differ through Base64 or integer rounding, and not only in type."""
    if isinstance(sent, _BINARY) and isinstance(back, str):
        return str in location.declared
    if isinstance(sent, str) and isinstance(back, _BINARY):
        return sent.encode() != back
    return isinstance(sent, int) and isinstance(back, int | float | Decimal)


def _unmatched(some: Iterable[Any], others: Iterable[Any]) -> list[Any]:
    """Return the elements of ``some`` that ``others`` lacks, sorted by their text, so that 1 and "1" sort alike."""
    rest = list(others)
    return sorted((each for each in some if each not in rest), key=lambda each: str(getattr(each, "value", each)))


def _origin(kind: Any) -> Any:
    """Return the generic pydantic model behind a class, such as ``Page`` for ``Page[Order]``, or else the class."""
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _find_locations(kind: Any) -> dict[str, _Location]:
    """Return the fields of a class, without those that it excludes from its records or from equality."""
    skipped = {name for name, each in _pydantic_fields(kind).items() if each.exclude}
    if dataclasses.is_dataclass(kind):
        skipped |= {each.name for each in dataclasses.fields(kind) if not each.compare}
    return {
        name: _Location(f"{kind.__name__}.{name}", _declared(declared))
        for name, declared in field_types(kind).items()
        if name not in skipped
    }


def _pydantic_fields(kind: Any) -> Mapping[str, Any]:
    fields: Mapping[str, Any] = kind.model_fields if is_pydantic(kind) else getattr(kind, "__pydantic_fields__", {})
    return fields


def _compared_values(record: Any) -> dict[str, Any]:
    values = {name: getattr(record, name) for name in _locations(type(record)) if hasattr(record, name)}
    for name, field in _pydantic_fields(type(record)).items():
        if name in values and (is_excluded := getattr(field, "exclude_if", None)) and is_excluded(values[name]):
            del values[name]
    return values | (getattr(record, "__pydantic_extra__", None) or {})


def _encode_names(kind: Any) -> dict[str, str]:
    """Map the attribute names of a msgspec struct to their JSON keys. Other classes give an empty dict."""
    return dict(zip(getattr(kind, "__struct_fields__", ()), getattr(kind, "__struct_encode_fields__", ()), strict=True))


def _names(record: Any) -> Set[str]:
    return _by_any_name(record).keys()


def _by_any_name(record: Any) -> Mapping[Any, Any]:
    """Return a record's field values, keyed both by attribute name and by msgspec's JSON key."""
    if isinstance(record, Mapping):
        return record
    kind: Any = type(record)
    values = {name: getattr(record, name, None) for name in _all_fields(kind)}
    renamed = {key: values[name] for name, key in _encode_names(kind).items()}
    if isinstance(record, msgspec.Struct) and (config := record.__struct_config__).tag_field:
        renamed[config.tag_field] = config.tag
    return (getattr(record, "__pydantic_extra__", None) or {}) | renamed | values


_locations: Callable[[Any], dict[str, _Location]] = lru_cache(1_000)(_find_locations)
_all_fields = lru_cache(1_000)(field_types)
