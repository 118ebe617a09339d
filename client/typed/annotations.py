"""Inspects type annotations and the classes that they name, without importing pydantic."""

import dataclasses
from collections.abc import Iterator
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Protocol, TypeVar, Union, get_args, get_origin, get_type_hints

import msgspec

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
T_contra = TypeVar("T_contra", contravariant=True)


class _WithOperator(Protocol[T_co]):
    """``A | B``, as type checkers see it."""

    @property
    def __args__(self) -> tuple[T_co, ...]: ...


class _SpecialForm(Protocol[T_contra]):
    """``Union[A, B]``, ``Annotated[...]`` or a ``type`` alias, as type checkers see them."""

    def __getitem__(self, parameters: T_contra, /) -> object: ...
    def __or__(self, other: type, /) -> object: ...


TypeExpression = type[T] | _WithOperator[T] | _SpecialForm[T]
"""A class, or a union, for which T is Any. mypy does not infer TypeForm (PEP 747) beside other types of a parameter."""


def is_pydantic(kind: Any) -> bool:
    """Return whether this is a pydantic model."""
    return isinstance(kind, type) and hasattr(kind, "model_validate")


def is_pydantic_dataclass(kind: Any) -> bool:
    """Return whether this is a dataclass that pydantic validates."""
    return isinstance(kind, type) and dataclasses.is_dataclass(kind) and hasattr(kind, "__pydantic_validator__")


def has_fields(kind: Any) -> bool:
    """Return whether this is a record class: a dataclass, a msgspec struct or a pydantic model."""
    return isinstance(kind, type) and (
        dataclasses.is_dataclass(kind) or issubclass(kind, msgspec.Struct) or is_pydantic(kind)
    )


def unaliased(kind: Any) -> Any:
    """Resolve an alias declared as ``type X = ...``. Other types are returned unchanged."""
    while type(kind).__name__ == "TypeAliasType":  # of typing or of typing_extensions
        kind = kind.__value__
    return kind


def alternatives(kind: Any) -> list[Any]:
    """Return the members of a union, without ``Annotated`` and aliases. Any other type gives a list of one."""
    kind = unaliased(kind)
    if get_origin(kind) is Annotated:
        return alternatives(get_args(kind)[0])
    if get_origin(kind) in (Union, UnionType):
        return list(dict.fromkeys(each for member in get_args(kind) for each in alternatives(member)))
    return [kind]


def union_classes(kind: Any) -> list[Any]:
    """Return the record classes of a union: ``A | B | None`` gives ``[A, B]``. Any other type gives ``[]``."""
    members = alternatives(kind)
    classes = [each for each in members if each is not NoneType]
    return classes if len(members) > 1 and all(map(has_fields, classes)) else []


def name_of(kind: Any) -> str:
    """Return the name of a type for error messages, such as ``Order`` or ``Created | Paid``."""
    return " | ".join(each.__name__ for each in union_classes(kind)) or str(getattr(kind, "__name__", kind))


def field_types(kind: Any) -> dict[str, Any]:
    """Return the declared type of each field of a dataclass, msgspec Struct or Pydantic model, by attribute name."""
    if is_pydantic(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    try:
        hints = get_type_hints(kind)
    except NameError, TypeError:  # names that only a type checker knows
        hints = {}
    is_struct = issubclass(kind, msgspec.Struct)
    names = kind.__struct_fields__ if is_struct else [each.name for each in dataclasses.fields(kind)]
    return {name: hints.get(name, Any) for name in names}


def classes_named(kind: Any, seen: tuple[Any, ...] = ()) -> Iterator[type]:
    """Yield all classes in an annotation: ``list[Order | None]`` gives list, Order and NoneType."""
    if any(kind is each for each in seen):  # a recursive alias
        return
    seen, kind = (*seen, kind), unaliased(kind)
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Literal:
        yield from map(type, arguments)
        return
    if origin is not Annotated and isinstance(origin or kind, type):
        yield origin or kind
    for argument in arguments[:1] if origin is Annotated else arguments:
        yield from classes_named(argument, seen)
