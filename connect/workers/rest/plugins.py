"""The REST handlers for connector plugins: the installed connectors and their settings."""

from collections.abc import Collection
from functools import partial
from typing import Any, Literal, get_args, get_origin

from aiohttp import web

from ottla.client import ConfigError
from ottla.client.version import VERSION

from ...configuration import find_connector, installed_connectors
from ...connector import Connector, Sink
from ...secrets import Secret, UrlOrPath, shown_settings
from ...settings import check_setting, describe_settings, normal_name, settings_of
from ..properties import CLASS, CONVERTERS, OF_KAFKA, check_storable, checked, full_class
from ..subprocess_runner import separately
from .access import check_code_allowed
from .problems import RestError, body_of, json_response

TYPES = {int: "INT", float: "DOUBLE", bool: "BOOLEAN", list: "LIST", Secret: "PASSWORD", UrlOrPath: "PASSWORD"}
"""Kafka Connect's names for the types of settings. All others are STRING."""
TEXTS = {
    "name": ("STRING", None, "The connector's name."),
    CLASS: ("STRING", None, "The name of a connector, or MODULE:CLASS."),
    "tasks.max": ("INT", "1", "The number of tasks that share the partitions of a sink."),
    "topics": ("LIST", None, "The topics that a sink reads: names, or patterns such as public.*."),
    "transforms": ("LIST", "", "Functions that change records, each as MODULE:NAME."),
    "use.schema": ("BOOLEAN", "false", "Write the values of a source by the newest schemas of their topics."),
}
"""Type, default and meaning of the settings that each connector has."""


class PluginHandlers:
    """The handlers of /connector-plugins. ``allowed`` restricts the code that they may import; None allows all."""

    def __init__(self, allowed: Collection[str] | None) -> None:
        self.all, self.config, self.validate = _all, partial(_config, allowed), partial(_validate, allowed)


async def _all(request: web.Request) -> web.Response:
    return json_response(await separately(list_plugins))


async def _config(allowed: Collection[str] | None, request: web.Request) -> web.Response:
    return json_response(await _of(request.match_info["plugin"], allowed))


async def _of(plugin: str, allowed: Collection[str] | None) -> list[dict[str, Any]]:
    try:
        if allowed is not None:
            check_code_allowed({CLASS: plugin}, allowed)
        return await separately(definitions, full_class(plugin))
    except ConfigError as error:
        raise RestError(404, f"Unknown plugin {plugin}.", hint=f"{error.args[0]} {error.hint}") from error


async def _validate(allowed: Collection[str] | None, request: web.Request) -> web.Response:
    body, plugin = await body_of(request), full_class(request.match_info["plugin"])
    await _of(plugin, allowed)
    properties = {name: str(value) for name, value in body.items()}
    if allowed is not None:
        check_code_allowed({CLASS: plugin, **properties}, allowed)
    return json_response(await separately(validate, plugin, properties))


def list_plugins() -> list[dict[str, str]]:
    """Return the connectors whose libraries are installed."""
    found = []
    for name in [*OF_KAFKA, *installed_connectors()]:
        try:
            kind = find_connector(OF_KAFKA.get(name, name))
        except ConfigError:
            continue
        found.append({"class": name, "type": "sink" if issubclass(kind, Sink) else "source", "version": VERSION})
    return found


def definitions(use: str) -> list[dict[str, Any]]:
    """Return the setting definitions of the connector class ``use``, in Kafka Connect's format. Raises ConfigError."""
    kind = find_connector(OF_KAFKA.get(use, use))
    types = {name: get_origin(setting.type) or setting.type for name, setting in settings_of(kind).items()}
    own = [
        _definition(each.name, TYPES.get(types[each.name], "STRING"), each.default, each.meaning, None, -1)
        for each in describe_settings(kind)
    ]
    names = [name for name in TEXTS if name != ("use.schema" if issubclass(kind, Sink) else "topics")]
    return own + [_definition(name, *TEXTS[name], "Common", order) for order, name in enumerate(names, 1)]


def _definition(name: str, kind: str, default: str | None, meaning: str, group: str | None, order: int) -> Any:
    return {
        "name": name.replace("_", "."),  # as Kafka's names are written; both are understood
        "type": kind,
        "required": default is None,
        "default_value": default,
        "importance": "HIGH" if default is None else "MEDIUM",
        "documentation": meaning,
        "group": group,
        "width": "MEDIUM",
        "display_name": name.replace("_", " "),
        "dependents": [],
        "order": order,
    }


def validate(use: str, properties: dict[str, str]) -> dict[str, Any]:
    """Validate settings of the connector class ``use``, as Kafka Connect does. Raises ConfigError if it is unknown."""
    kind = find_connector(OF_KAFKA.get(use, use))
    given = {normal_name(name): value for name, value in properties.items() if name not in CONVERTERS}
    known, shown = definitions(use), shown_settings(given)
    errors = {each["name"]: _errors(kind, each, given) for each in known}
    if not any(errors.values()):
        try:
            checked(properties.get("name", ""), {CLASS: use, **properties})
            check_storable(properties, {})
        except ConfigError as error:  # of a setting that is not known, or of several together
            message = f"{error.args[0]} {error.hint}".strip()
            named = next((name for name in errors if name in message), CLASS)
            errors[named].append(message)
    return {
        "name": use,
        "error_count": sum(map(bool, errors.values())),
        "groups": ["Common"],
        "configs": [
            {
                "definition": each,
                "value": {
                    "name": each["name"],
                    "value": shown.get(normal_name(each["name"]), each["default_value"]),
                    "recommended_values": _choices(kind, each["name"]),
                    "errors": errors[each["name"]],
                    "visible": True,
                },
            }
            for each in known
        ],
    }


def _errors(kind: type[Connector], definition: dict[str, Any], given: dict[str, str]) -> list[str]:
    name = normal_name(definition["name"])
    if name not in given:
        missing = f'Missing required configuration "{definition["name"]}" which has no default value.'
        return [missing] if definition["required"] else []
    setting = settings_of(kind).get(name)
    if name == "tasks_max" and not given[name].isdecimal():
        return [f"Invalid value {given[name]} for configuration tasks.max: Not a number of type INT"]
    try:
        if setting is not None:
            check_setting(setting, given[name])
    except ConfigError as error:
        return [f"{error.args[0]} {error.hint}".strip()]
    return []


def _choices(kind: type[Connector], name: str) -> list[str]:
    setting = settings_of(kind).get(normal_name(name))
    if setting is None or get_origin(setting.type) is not Literal:
        return []
    return [str(each) for each in get_args(setting.type)]
