"""The fields of a class, whatever library defined it: a dataclass, a msgspec struct or a pydantic model."""

import dataclasses
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, get_type_hints

import msgspec

NO_DEFAULT: Any = object()
_PLAIN = {each for kind in (bool, int, float, str, bytes) for each in (kind, kind | None)}


class ClassField(NamedTuple):
    """A field with its type. ``default`` may be NO_DEFAULT."""

    name: str
    kind: Any
    default: Any


def has_fields(kind: Any) -> bool:
    """Return whether this is a class whose objects are records."""
    return isinstance(kind, type) and (
        dataclasses.is_dataclass(kind) or issubclass(kind, msgspec.Struct) or is_pydantic(kind)
    )


def is_pydantic(kind: Any) -> bool:
    """Return whether this is a pydantic model."""
    return isinstance(kind, type) and hasattr(kind, "model_validate")


def is_flat(kind: type) -> bool:
    """Return whether this is a dataclass whose objects are dictionaries of plain values inside."""
    if not dataclasses.is_dataclass(kind) or is_pydantic(kind) or not kind.__dictoffset__:
        return False
    hints = get_type_hints(kind, include_extras=True)
    return all(each.init and hints[each.name] in _PLAIN for each in dataclasses.fields(kind))


def fields_of(kind: Any) -> Iterator[ClassField]:
    """Yield the fields in their order."""
    hints = get_type_hints(kind, include_extras=True)
    if is_pydantic(kind):
        for name, field in kind.model_fields.items():
            factory = field.default_factory
            yield ClassField(name, hints[name], NO_DEFAULT if field.is_required() else _default(field.default, factory))
    elif issubclass(kind, msgspec.Struct):
        for each in msgspec.structs.fields(kind):
            factory = None if each.default_factory is msgspec.NODEFAULT else each.default_factory
            default = NO_DEFAULT if each.default is msgspec.NODEFAULT else each.default
            yield ClassField(each.encode_name, hints[each.name], _default(default, factory))
    else:
        for one in dataclasses.fields(kind):
            factory = None if one.default_factory is dataclasses.MISSING else one.default_factory
            default = NO_DEFAULT if one.default is dataclasses.MISSING else one.default
            yield ClassField(one.name, hints[one.name], _default(default, factory))


def _default(default: Any, factory: Callable[[], Any] | None) -> Any:
    """Return the default. Of the functions that make one, only those count that always make the same."""
    if factory is None:
        return default
    return factory() if factory in (list, dict, tuple) else NO_DEFAULT


def doc_of(kind: Any) -> str:
    """Return the class's own docstring, or "". ``dataclass`` writes one itself, which says nothing."""
    doc = vars(kind).get("__doc__") or ""
    return "" if doc.startswith(f"{kind.__name__}(") else " ".join(doc.split())
