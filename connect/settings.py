"""The settings of a connector, which are its typed fields: parsing, validation and descriptions."""

import ast
import difflib
import inspect
import textwrap
from collections.abc import Mapping
from itertools import pairwise
from types import NoneType, UnionType
from typing import Any, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec

from ottla.client import ConfigError

from .connector import Connector, Sink, Source
from .secrets import HIDDEN, Secret, UrlOrPath, check_reference, check_url_login, hide, resolve, written_secrets

BUILT_IN = "ottla.connect.connectors."
"""The package of the built-in connectors. Only for these is it known how the driver parses ``url``."""


class ConnectorSetting(NamedTuple):
    """One setting of a connector. ``default`` is ``inspect.Parameter.empty`` if it must be given."""

    name: str
    type: Any
    default: Any

    @property
    def is_required(self) -> bool:
        return self.default is inspect.Parameter.empty


def settings_of(kind: type[Connector]) -> dict[str, ConnectorSetting]:
    """Return the settings of a connector by name: the public annotated fields of its class."""
    missing = inspect.Parameter.empty
    hints = {name: hint for name, hint in get_type_hints(kind).items() if not name.startswith("_")}
    return {name: ConnectorSetting(name, hint, getattr(kind, name, missing)) for name, hint in hints.items()}


def normal_name(name: str) -> str:
    """Return a setting's name as a Python field name, with underscores for the dots and hyphens of Kafka's style."""
    return name.replace(".", "_").replace("-", "_")


def configured(kind: type[Connector], given: Mapping[str, Any], *, resolves: bool = True) -> Connector:
    """Create a connector with these settings. Raises ConfigError.

    References to secrets are resolved now, or with ``resolves=False`` only checked.
    """
    known = settings_of(kind)
    values = {normal_name(name): value for name, value in given.items()}
    every = {*known, "use", "transforms", "errors_tolerance"}
    every |= {"topics", "topics.regex"} if issubclass(kind, Sink) else {"use_schema"}
    for name in values.keys() - known.keys():
        near = difflib.get_close_matches(name, every, 1)
        hint = f"Did you mean {near[0]}?" if near else f"It has {', '.join(sorted(every))}."
        raise ConfigError(f"{kind.__name__} has no setting {name}.", hint=hint)
    if resolves and kind.__module__.startswith(BUILT_IN) and isinstance(url := values.get("url"), str):
        check_url_login("url", url)
    connector = kind()
    for name, setting in known.items():
        if name in values:
            setattr(connector, name, _value(setting, values[name], resolves))
        elif setting.is_required:
            raise ConfigError(f"{kind.__name__} needs the setting {name}.")
    connector.check_settings()
    return connector.implementation() if resolves else connector


def check_setting(setting: ConnectorSetting, given: Any) -> None:
    """Check the value of one setting. Raises ConfigError."""
    _value(setting, given, resolves=False)


def _value(setting: ConnectorSetting, given: Any, resolves: bool) -> Any:
    if setting.type in (Secret, UrlOrPath):
        if not isinstance(given, str):
            raise ConfigError(f"{setting.name} must be text.")
        check_reference(setting.name, given, may_be_path=setting.type is UrlOrPath)
        return Secret(resolve(setting.name, given), (setting.name, given)) if resolves else Secret(given)
    if resolves:
        given = _resolved(setting.name, given)
    if isinstance(given, str) and (get_origin(setting.type) or setting.type) is list:
        given = _listed(given)
    elif isinstance(given, str) and (get_origin(setting.type) or setting.type) is dict:
        given = _json(given, given)
    if setting.is_required and given in ("", []):
        raise ConfigError(f"{setting.name} is empty.")
    try:
        return msgspec.convert(given, setting.type, strict=False)
    except msgspec.ValidationError as error:
        choices = ", ".join(map(str, get_args(setting.type))) if get_origin(setting.type) is Literal else ""
        hint = f"Give one of {choices}." if choices else ""
        shown = HIDDEN if written_secrets(setting.name, given) else hide(repr(given))
        raise ConfigError(f"{setting.name} is {shown:.100}: {error}.", hint=hint) from None


def _listed(text: str) -> Any:
    """Parse a list setting: a JSON array, or items separated by commas. Only in JSON can an item contain a comma."""
    parts = [part.strip() for part in text.split(",") if part.strip()]
    return _json(text, parts) if text.startswith("[") else parts


def _json(text: str, otherwise: Any) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return otherwise


def _resolved(name: str, given: Any) -> Any:
    if isinstance(given, str):
        return resolve(name, given)
    if isinstance(given, list):
        return [_resolved(name, each) for each in given]
    if isinstance(given, dict):
        return {key: _resolved(name, each) for key, each in given.items()}
    return given


# --- descriptions of settings -----------------------------------------------------------------------------------------


class SettingDescription(NamedTuple):
    """The description of a setting for users. ``default`` is None if the setting is required."""

    name: str
    type: str
    default: str | None
    meaning: str


def describe_settings(kind: type[Connector]) -> list[SettingDescription]:
    """Return the settings of a connector. Each ``meaning`` is the docstring of the field in its class."""
    meanings = {name: text for each in reversed(kind.__mro__) for name, text in _texts(each).items()}
    return [
        SettingDescription(
            name=name,
            type=_type_name(setting.type),
            default=None if setting.is_required else _shown(setting.default),
            meaning=meanings.get(name, ""),
        )
        for name, setting in settings_of(kind).items()
    ]


def _texts(kind: type) -> dict[str, str]:
    """Return the docstrings of the fields of a class from its source, since Python does not keep them."""
    if kind in (object, Connector, Source, Sink):
        return {}
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(kind)))
    except OSError, TypeError, SyntaxError:  # a class without a file
        return {}
    body = tree.body[0].body if isinstance(tree.body[0], ast.ClassDef) else []
    return {
        field.target.id: " ".join(text.value.value.split())
        for field, text in pairwise(body)
        if isinstance(field, ast.AnnAssign)
        and isinstance(field.target, ast.Name)
        and isinstance(text, ast.Expr)
        and isinstance(text.value, ast.Constant)
        and isinstance(text.value.value, str)
    }


def _type_name(kind: Any) -> str:
    if get_origin(kind) is Literal:
        return " or ".join(map(str, get_args(kind)))
    if get_origin(kind) in (Union, UnionType):
        return " or ".join(_type_name(each) for each in get_args(kind) if each is not NoneType)
    if (get_origin(kind) or kind) in (list, tuple, set):
        return "list"
    names = {str: "text", int: "number", float: "number", bool: "true or false", Secret: "secret text"}
    names[UrlOrPath] = names[Secret]
    return names.get(kind, getattr(kind, "__name__", str(kind)))


def _shown(default: Any) -> str:
    if isinstance(default, bool):
        return str(default).lower()
    return "" if default in (None, "", [], ()) or isinstance(default, Secret) else str(default)
