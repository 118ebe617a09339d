"""Describes the commands with their flags, and the settings of nodes, topics and brokers.

This is the one place of these tests that imports modules which no program imports.
"""

import enum
from collections.abc import Iterator
from typing import Any

import msgspec
import typer

from ottla.broker.settings import Settings, setting_name
from ottla.cli.app import make_app
from ottla.protocol.config_tables import NEWEST_TABLES, FixedConfig
from ottla.protocol.group_configs import NEWEST_GROUP_CONFIGS

from .compatible import Entry, Surface
from .python_surface import text_of


def describe_commands() -> Surface:
    """Return every command, and every flag by each of its spellings."""
    return dict(_command("ottla", typer.main.get_command(make_app())))


def _command(path: str, command: Any) -> Iterator[tuple[str, Entry]]:
    positions = [_position(one) for one in command.params if one.param_type_name == "argument"]
    yield path, _without_absent({"is": "command", "positions": positions})
    for option in command.params:
        if option.param_type_name == "option":
            entry = _option(option)
            yield from ((f"{path} {flag}", entry) for flag in entry["flags"])
    for name, part in sorted(getattr(command, "commands", {}).items()):
        yield from _command(f"{path} {name}", part)


def _position(argument: Any) -> str:
    default = _default(argument)
    written = _type_name(argument) + ("..." if argument.nargs == -1 else "")
    return written if argument.required else f"[{written}{'' if default is None else f'={default}'}]"


def _option(option: Any) -> Entry:
    flags = sorted({*option.opts, *option.secondary_opts})
    if getattr(option, "is_flag", False):
        return _without_absent({"is": "flag", "flags": flags, "default": _default(option)})
    entry = {
        "is": "flag with a value",
        "flags": flags,
        "takes": _type_name(option),
        "choices": [text_of(one).strip("'") for one in option.type_descriptor.choices or ()],
        "variable": option.envvar,
        "default": _default(option),
        "required": bool(option.required),
        "repeatable": bool(option.multiple),
        "low": option.min,
        "high": option.max,
    }
    return _without_absent(entry)


def _without_absent(entry: Entry) -> Entry:
    return {name: value for name, value in entry.items() if value is not None and value is not False and value != []}


def _default(parameter: Any) -> str | None:
    """Return the default as text. typer has several values that mean that there is none."""
    default = parameter.default
    if default is None or default is False or default in ((), []):
        return None
    return str(default.value if isinstance(default, enum.Enum) else default)


def _type_name(parameter: Any) -> str:
    described = parameter.type_descriptor
    return "choice" if described.is_choice else described.item_type.__name__.lower()


# --- settings --------------------------------------------------------------------------------------------------------


def describe_node_settings() -> Surface:
    """Return the settings that ``ottla.toml``, ``--set`` and the variables ``OTTLA_*`` accept."""
    found: Surface = {}
    shape: Any = msgspec.inspect.type_info(Settings)
    for field in shape.fields:
        kinds = [one for one in getattr(field.type, "types", (field.type,)) if not _is_none(one)]
        entry = {
            "is": "setting",
            "type": type(kinds[0]).__name__.removesuffix("Type").lower(),
            "default": field.default,
            "low": getattr(kinds[0], "ge", None),
            "high": getattr(kinds[0], "le", None),
        }
        found[setting_name(field.name)] = {name: value for name, value in entry.items() if value is not None}
    return found


def _is_none(kind: Any) -> bool:
    return isinstance(kind, msgspec.inspect.NoneType)


def describe_topic_settings() -> Surface:
    """Return the settings of a topic."""
    return {name: _rule(rule) for name, rule in NEWEST_TABLES.topic.items()}


def describe_broker_settings() -> Surface:
    """Return the settings of the cluster and of a broker, each with the topic's name for it."""
    of_topics = NEWEST_TABLES.defaults
    return {
        name: _rule(rule) | ({"of topics": of_topics[name]} if name in of_topics else {})
        for name, rule in NEWEST_TABLES.broker.items()
    }


def describe_group_settings() -> Surface:
    """Return the settings of a group."""
    return {name: _rule(rule) for name, rule in NEWEST_GROUP_CONFIGS.items()}


def _rule(rule: Any) -> Entry:
    entry: Entry = {"is": "setting", "type": rule.kind, "default": rule.default}
    if isinstance(rule, FixedConfig) and rule.kind in ("int", "long"):
        return entry | {"low": int(rule.default), "high": int(rule.default)}
    if rule.choices:
        return entry | {"choices": list(rule.choices)}
    return entry | ({"low": rule.low, "high": rule.high} if rule.kind in ("int", "long") else {})
