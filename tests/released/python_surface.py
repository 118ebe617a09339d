"""Describes the SDK, Streams and Connect as a program sees them: names, arguments, attributes, and results.

Every name is found where a program finds it, never where it is defined: no entry contains the path of a module that a
program does not import.
"""

import ast
import collections.abc
import dataclasses
import enum
import functools
import importlib
import importlib.metadata
import inspect
import textwrap
import typing
from collections.abc import Iterator
from typing import Any

import msgspec

from .compatible import Entry, Surface

PACKAGE = "ottla"
MODULES: dict[str, tuple[str, ...]] = {
    "ottla.client": (),
    "ottla.client.sync": (),
    "ottla.client.testing": ("LocalCluster", "cluster"),
    "ottla.client.tracing": ("FIELDS", "Extract", "Inject", "trace_context", "trace_headers"),
    "ottla.client.rebalancing": ("plan",),
    "ottla.client.instrumentation": ("instrument", "processing"),
    "ottla.streams": (),
    "ottla.streams.testing": ("World",),
    "ottla.connect": (),
    "ottla.connect.testing": ("check_sink", "check_source", "read_source"),
}
"""The modules that the documentation names, with their public names. An empty tuple means ``__all__``."""
NOT_FOR_PROGRAMS = {
    *("acks_number", "check", "chosen_assignors", "cluster", "decode_elsewhere", "encoded", "is_idempotent"),
    *("lease_moved", "lent", "limits", "send_encoded", "show", "take_back", "take_lease"),
}
"""Members that only the SDK itself and the nodes use, and that the documentation does not mention."""
OF_THE_ENGINES = {
    *("answers", "attach", "changed_bytes", "choose", "commit", "committed", "graph", "has_files", "idle_ms"),
    *("end_of", "starts_of"),
    *("is_changed", "is_transactional", "load", "node", "of", "packed", "prefetch", "resources", "roll_back"),
    *("schedules", "spec", "specs", "types", "unpacked", "view"),
}
"""The same for the classes of Streams and Connect."""
MADE_BY_PROGRAMS = {
    *("ConsumerOptions", "ConsumerRecord", "GroupOptions", "OttlaError", "OutgoingRecord", "ProducerOptions"),
    *("App", "Bad", "Collect", "Count", "Distinct", "First", "Last", "Max", "Mean", "Min", "Position", "Record"),
    *("Retry", "Sum"),
}
"""Programs create objects of these classes, so a new field or argument of them needs a default."""
ABILITIES = {
    "__aenter__": "async with",
    "__aiter__": "async for",
    "__enter__": "with",
    "__iter__": "for",
    "__len__": "len",
    "__getitem__": "[]",
}
DEPTH_MAX = 4


def describe_python() -> Surface:
    """Return all public names of MODULES."""
    found: Surface = {}
    for module_name, names in MODULES.items():
        module = importlib.import_module(module_name)
        for name in names or module.__all__:
            found.update(_described(f"{module_name}.{name}", getattr(module, name)))
    return found


def describe_fixtures() -> Surface:
    """Return the pytest fixtures that the package installs."""
    found: Surface = {}
    for point in importlib.metadata.entry_points(group="pytest11"):
        if point.dist is None or point.dist.name != PACKAGE:
            continue
        for name, value in vars(point.load()).items():
            if type(value).__name__ == "FixtureFunctionDefinition":
                found[name] = {"is": "fixture", "scope": str(value._fixture_function_marker.scope)}
    return found


def _described(path: str, value: Any) -> Iterator[tuple[str, Entry]]:
    if inspect.isclass(value):
        yield from _class(path, value)
    elif inspect.isroutine(value):
        yield path, _function(value, skip=0)
        yield from _results(f"{path}()", _hints(value).get("return"), ())
    else:
        yield path, {"is": "value", "value": text_of(value)} if _is_plain(value) else {"is": "value"}


# --- functions -------------------------------------------------------------------------------------------------------


def _function(function: Any, skip: int) -> Entry:
    """Describe a function. ``skip`` is 1 for a method, whose first argument is its object."""
    signature = inspect.signature(function)
    return {"is": _way_of_calling(function, signature), "arguments": _arguments(signature, skip)}


def _way_of_calling(function: Any, signature: inspect.Signature) -> str:
    """Return how a program uses the result: it awaits it, loops over it, or uses it at once."""
    returned = typing.get_origin(signature.return_annotation)
    if inspect.isasyncgenfunction(function) or returned in (
        collections.abc.AsyncIterator,
        collections.abc.AsyncGenerator,
    ):
        return "async for"
    if inspect.iscoroutinefunction(function) or returned in (collections.abc.Awaitable, collections.abc.Coroutine):
        return "await"
    return "call"


def _arguments(signature: inspect.Signature, skip: int) -> list[str]:
    """Return the arguments as in a ``def``: ``name``, ``name=default``, ``/``, ``*``, ``*names``, ``**names``.

    A number stands for an argument that cannot be passed by name.
    """
    written: list[str] = []
    kinds = [parameter.kind for parameter in signature.parameters.values()][skip:]
    for place, parameter in enumerate(list(signature.parameters.values())[skip:]):
        if parameter.kind is parameter.KEYWORD_ONLY and "*" not in {one[:1] for one in written}:
            written.append("*")
        prefix = {parameter.VAR_POSITIONAL: "*", parameter.VAR_KEYWORD: "**"}.get(parameter.kind, "")
        default = "" if parameter.default is parameter.empty else f"={text_of(parameter.default)}"
        name = f"{place + 1}" if parameter.kind is parameter.POSITIONAL_ONLY else parameter.name
        written.append(f"{prefix}{name}{default}")
        if parameter.kind is parameter.POSITIONAL_ONLY and kinds[place + 1 : place + 2] != [parameter.kind]:
            written.append("/")
    return written


def text_of(value: Any) -> str:
    """Return a value as a person writes it: without addresses and modules, and a whole number without a point."""
    if isinstance(value, enum.Enum):
        return text_of(value.value)
    if isinstance(value, float) and value.is_integer():
        return repr(int(value))
    if isinstance(value, tuple | list | frozenset | set):
        parts = [text_of(one) for one in value]
        return f"({', '.join(parts if isinstance(value, tuple | list) else sorted(parts))})"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{text_of(key)}: {text_of(one)}" for key, one in value.items()) + "}"
    if value is None or isinstance(value, bool | int | float | str | bytes):
        return repr(value)
    return str(getattr(value, "__name__", type(value).__name__))


def _is_plain(value: Any) -> bool:
    return isinstance(value, bool | int | float | str | bytes)


# --- classes ---------------------------------------------------------------------------------------------------------


def _class(path: str, kind: type) -> Iterator[tuple[str, Entry]]:
    entry: Entry = {"is": _kind_of(kind)}
    if issubclass(kind, BaseException):
        entry["bases"] = sorted(base.__name__ for base in kind.__mro__[1:-1] if base.__module__ != "builtins")
    if able := [shown for name, shown in ABILITIES.items() if hasattr(kind, name) and not issubclass(kind, enum.Enum)]:
        entry["supports"] = able
    if kind.__name__ in MADE_BY_PROGRAMS:
        entry["arguments"] = _arguments(inspect.signature(kind), 0)
    elif issubclass(kind, tuple):
        entry["elements"] = _field_names(kind)
    elif (fields := fields_of(kind)) is not None:
        entry["fields"] = fields
    yield path, entry
    hints = _hints(kind)
    for name in _field_names(kind):
        yield from _results(f"{path}.{name}", hints.get(name), (kind,))
    for name in sorted(_member_names(kind) - set(_field_names(kind))):
        yield from _member(f"{path}.{name}", kind, name)


def _kind_of(kind: type) -> str:
    if issubclass(kind, BaseException):
        return "exception"
    if issubclass(kind, enum.Enum):
        return "enumeration"
    if getattr(kind, "_is_protocol", False):
        return "protocol"
    return "named tuple" if issubclass(kind, tuple) else "class"


def fields_of(kind: type) -> list[str] | None:
    """Return ``name`` or ``name=default`` of each, in order, or None for a class without declared fields."""
    if dataclasses.is_dataclass(kind):
        return [f"{field.name}{_default(field, dataclasses.MISSING)}" for field in dataclasses.fields(kind)]
    if issubclass(kind, msgspec.Struct):
        return [f"{field.name}{_default(field, msgspec.NODEFAULT)}" for field in msgspec.structs.fields(kind)]
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        defaults = kind._field_defaults
        return [f"{name}={text_of(defaults[name])}" if name in defaults else name for name in kind._fields]
    return None


def _default(field: Any, missing: Any) -> str:
    if field.default is not missing:
        return f"={text_of(field.default)}"
    return "" if field.default_factory is missing else f"={text_of(field.default_factory())}"


def _field_names(kind: type) -> list[str]:
    return [field.partition("=")[0] for field in fields_of(kind) or ()]


def _member_names(kind: type) -> set[str]:
    """Return the public members of the class and of its bases in the package, with the attributes of ``__init__``."""
    ours = [base for base in kind.__mro__ if base.__module__.partition(".")[0] == PACKAGE]
    names = {name for base in ours for name in vars(base)} | {name for base in ours for name in _set_in_init(base)}
    internal = OF_THE_ENGINES if kind.__module__.startswith(("ottla.streams.", "ottla.connect.")) else set()
    return {name for name in names if not name.startswith("_")} - NOT_FOR_PROGRAMS - internal


def _set_in_init(kind: type) -> set[str]:
    if "__init__" not in vars(kind) or dataclasses.is_dataclass(kind):
        return set()
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(vars(kind)["__init__"])))
    except OSError, TypeError:  # made by a library, not written
        return set()
    stored = [node for node in ast.walk(tree) if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)]
    return {node.attr for node in stored if isinstance(node.value, ast.Name) and node.value.id == "self"}


def _member(path: str, kind: type, name: str) -> Iterator[tuple[str, Entry]]:
    found = inspect.getattr_static(kind, name, None)
    if type(found).__name__ == "LateAttribute":  # no method, whatever ``isroutine`` says; old releases lack the class
        yield path, {"is": "attribute"}
    elif isinstance(found, classmethod | staticmethod) or inspect.isroutine(found):
        function = getattr(kind, name)
        yield path, _function(function, skip=0 if isinstance(found, classmethod | staticmethod) else 1)
        yield from _results(f"{path}()", _hints(function, kind).get("return"), (kind,))
    elif isinstance(found, property):
        yield path, {"is": "attribute"}
        yield from _results(path, _hints(found.fget, kind).get("return"), (kind,))
    elif issubclass(kind, enum.Enum) or (issubclass(kind, BaseException) and _is_plain(found)):
        yield path, {"is": "attribute", "value": text_of(found)}
    else:
        yield path, {"is": "attribute"}


# --- results of calls ------------------------------------------------------------------------------------------------


def _hints(of: Any, owner: type | None = None) -> dict[str, Any]:
    """Return the annotations. Those of a method may name the type parameters of its class, the ``owner``."""
    names = {each.__name__: each for base in owner.__mro__ for each in base.__type_params__} if owner else None
    try:
        return typing.get_type_hints(of, localns=names)
    except NameError, TypeError:  # names that only a type checker loads
        return {}


def _results(path: str, hint: Any, within: tuple[type, ...]) -> Iterator[tuple[str, Entry]]:
    """Yield the attributes of a result whose class a program cannot import."""
    yield from _methods(path, typing.get_origin(hint), within)
    for place, kind in enumerate(_classes_in(hint)):
        if kind in _importable() or kind in within or len(within) > DEPTH_MAX:
            continue
        if kind.__module__.partition(".")[0] != PACKAGE or (fields := _field_names(kind)) == []:
            continue
        members = _member_names(kind) - set(fields)
        key = "elements" if issubclass(kind, tuple) else "attributes"
        members = {f".{name}" for name in members} if key == "elements" else members
        yield f"{path} gives{f' ({place})' if place else ''}", {"is": "result", key: [*fields, *sorted(members)]}
        hints = _hints(kind)
        for name in fields:
            yield from _results(f"{path}.{name}", hints.get(name), (*within, kind))


def _methods(path: str, kind: Any, within: tuple[type, ...]) -> Iterator[tuple[str, Entry]]:
    """Yield the methods of an object that a call of Streams returns, as in ``stream.window(...).agg(...)``."""
    if not getattr(kind, "__module__", "").startswith("ottla.streams.") or kind in (*_importable(), *within):
        return
    for name in sorted(_member_names(kind)):
        if inspect.isfunction(method := inspect.getattr_static(kind, name, None)):
            yield f"{path}.{name}", _function(method, skip=1)
            yield from _results(f"{path}.{name}()", method.__annotations__.get("return"), (*within, kind))


@functools.cache
def _importable() -> frozenset[Any]:
    modules = [importlib.import_module(name) for name in ("ottla.client", "ottla.streams", "ottla.connect")]
    return frozenset(getattr(module, name) for module in modules for name in module.__all__)


def _classes_in(hint: Any) -> Iterator[type]:
    """Yield all classes that a type hint contains: ``X`` of ``list[X] | None``."""
    if inspect.isclass(hint) and not typing.get_args(hint):
        yield hint
    for part in typing.get_args(hint):
        yield from _classes_in(part)
