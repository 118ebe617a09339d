"""The configuration of connectors: a TOML file with one table of settings for each connector."""

import difflib
import importlib
import json
import os
import re
import sys
import tomllib
from collections.abc import Callable, Iterator, Mapping
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from ottla.client import ConfigError
from ottla.common.extras import install_command
from ottla.common.text_files import NotText, read_text

from .connector import Connector, Sink, Source
from .kafka_transforms import chosen_transforms
from .secrets import hide_from_now_on
from .settings import configured, normal_name, settings_of
from .topic_selection import REGEX, TopicSelection

BUILT_IN = {
    "files-source": "ottla.connect.connectors.files:FileSource",
    "files-sink": "ottla.connect.connectors.files:FileSink",
    "dlt-source": "ottla.connect.connectors.dlt:DltSource",
    "dlt-sink": "ottla.connect.connectors.dlt:DltSink",
    "http-source": "ottla.connect.connectors.http:HttpSource",
    "http-poll-source": "ottla.connect.connectors.http:HttpPollSource",
    "http-sink": "ottla.connect.connectors.http:HttpSink",
    "iceberg-sink": "ottla.connect.connectors.iceberg:IcebergSink",
    "kafka-source": "ottla.connect.connectors.kafka:KafkaSource",
    "mqtt-source": "ottla.connect.connectors.mqtt:MqttSource",
    "objects-sink": "ottla.connect.connectors.objects:ObjectSink",
    "opensearch-sink": "ottla.connect.connectors.search:SearchSink",
    "elasticsearch-sink": "ottla.connect.connectors.search:SearchSink",
    "outbox-source": "ottla.connect.connectors.outbox:OutboxSource",
    "postgres-source": "ottla.connect.connectors.postgres:PostgresSource",
    "postgres-sink": "ottla.connect.connectors.postgres:PostgresSink",
    "redis-source": "ottla.connect.connectors.redis:RedisSource",
    "redis-sink": "ottla.connect.connectors.redis:RedisSink",
    "singer-tap": "ottla.connect.connectors.singer:SingerTap",
    "singer-target": "ottla.connect.connectors.singer:SingerTarget",
    "sqlite-source": "ottla.connect.connectors.sqlite:SqliteSource",
    "sqlite-sink": "ottla.connect.connectors.sqlite:SqliteSink",
}
EXTRAS = {
    "psycopg": "postgres",
    "obstore": "objects",
    "confluent_kafka": "kafka",
    "dlt": "dlt",
    "paho": "mqtt",
    "redis": "redis",
}
"""The extra of this package that installs what a connector imports."""
TRANSFORM_PREFIXES = ("transforms.", "predicates")
"""The prefixes of the settings of Kafka's transforms."""
ENTRY_POINTS = "ottla.connect"
FRAMEWORK_SETTINGS = (
    "use",
    "topics",
    "transforms",
    "use_schema",
    "errors_tolerance",
    "tasks_max",
    "memory_max",
    "python",
)
"""The settings that every connector has in addition to its own. The last three apply to workers."""


class Configured(NamedTuple):
    """The validated configuration of one connector.

    ``make`` creates a new instance for each start, and resolves the references to secrets. ``unresolved`` is an
    instance whose settings still have these references; it is only inspected, and never runs. With ``use_schema``, the
    values of a source are serialized with the latest schemas of their topics.
    """

    name: str
    kind: type[Connector]
    make: Callable[[], Connector]
    topics: list[str]
    transforms: list[Callable[[Any], Any]]
    use_schema: bool = False
    topics_regex: str = ""
    unresolved: Connector | None = None
    errors_tolerance: str | None = None
    transform_settings: object = None  # by which the checkpoints of two sinks differ


def read_file(path: Path) -> list[Configured]:
    """Read a TOML file, and return its validated connectors. Raises ConfigError."""
    found = []
    for name, given in read_tables(path).items():
        try:
            found.append(check_connector(name, given))
        except ConfigError as error:
            raise ConfigError(f"{path}: {table_header(name)}: {error.args[0]}", hint=error.hint) from error
    return found


def read_tables(path: Path) -> dict[str, dict[str, Any]]:
    """Return each connector's raw settings in a TOML file, and add its folder to ``sys.path``. Raises ConfigError."""
    try:
        document = tomllib.loads(read_text(path.read_bytes()))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}.") from error
    except (NotText, tomllib.TOMLDecodeError) as error:
        hint = "" if isinstance(error, NotText) else 'Write texts and lists as TOML has them: use = "files-source".'
        raise ConfigError(f"{path}: {error}.", hint=hint) from error
    sys.path.insert(0, str(path.parent.resolve()))  # for connectors and transforms beside the file
    tables: dict[str, dict[str, Any]] = {}
    for name, given in _named_tables(document):
        if not isinstance(given, dict):
            raise ConfigError(f"{path}: {name} is outside of a connector.", hint="Begin each connector with [NAME].")
        if tables.setdefault(name, given) is not given:
            raise ConfigError(f"{path} has two connectors with the name {name}.", hint="Rename one.")
        for first in ("tasks", "memory", "errors", "topics"):  # TOML reads tasks.max as a table
            if isinstance(given.get(first), dict):
                given |= {f"{first}.{last}": value for last, value in given.pop(first).items()}
    if not tables:
        raise ConfigError(f"{path} has no connectors.", hint='Add one: [logs], use = "files-source".')
    return tables


def _named_tables(parent: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the name and the settings of each connector.

    TOML reads ``[pay.logs]`` as the table ``logs`` inside ``pay``, so the names of nested tables are joined again.
    """
    for key, given in parent.items():
        if given and isinstance(given, dict) and all(isinstance(each, dict) for each in given.values()):
            yield from _named_tables(given, f"{prefix}{key}.")
        else:
            yield prefix + key, given


def table_header(name: str) -> str:
    """Return the line that begins a connector in a TOML file."""
    is_bare = re.fullmatch(r"[\w-]+(\.[\w-]+)*", name, re.ASCII)
    return f"[{name if is_bare else json.dumps(name, ensure_ascii=False)}]"


def check_connector(name: str, given: Mapping[str, Any]) -> Configured:
    """Validate a connector's settings, and return them parsed, with a factory for the connector. Raises ConfigError."""
    hide_from_now_on(given)
    use = given.get("use")
    if not isinstance(use, str):
        raise ConfigError("use is missing.", hint=f"Name a connector: {', '.join(BUILT_IN)}, or module:Class.")
    kind = find_connector(use)
    own = {
        key: value
        for key, value in given.items()
        if normal_name(key) not in FRAMEWORK_SETTINGS and not key.startswith(TRANSFORM_PREFIXES)
    }
    is_selector = issubclass(kind, Sink) and normal_name(REGEX) not in settings_of(kind)
    regex = str(own.pop(REGEX, "")) if is_selector else ""
    unresolved = configured(kind, own, resolves=False)
    topics = _topics(kind, given, regex)
    TopicSelection(name, topics, regex)  # checks the patterns
    tolerance = next((value for key, value in given.items() if normal_name(key) == "errors_tolerance"), None)
    if tolerance not in (None, "all", "none", "discard"):
        raise ConfigError(f"errors.tolerance is {tolerance!r:.100}.", hint="Give all, none or discard.")

    use_schema = _use_schema(kind, given)

    def make() -> Connector:
        connector = configured(kind, own)
        connector.connector_name = name
        if isinstance(connector, Source):
            connector.uses_schema = use_schema
        if tolerance is not None:
            connector.errors_tolerance = tolerance
        return connector

    names, settings = _transform_settings(given)
    transforms = [find_object(each) if ":" in each else chosen_transforms([each], settings)[0] for each in names]
    described = (names, settings) if names else None
    return Configured(name, kind, make, topics, transforms, use_schema, regex, unresolved, tolerance, described)


def _topics(kind: type[Connector], given: Mapping[str, Any], regex: str) -> list[str]:
    topics = given.get("topics") or []
    topics = [part.strip() for part in topics.split(",")] if isinstance(topics, str) else topics
    if not isinstance(topics, list | tuple) or not all(isinstance(topic, str) for topic in topics):
        raise ConfigError(f"topics is {topics!r:.100}.", hint='Give names or patterns: ["orders", "public.*"].')
    if topics and regex:
        raise ConfigError(f"topics and {REGEX} exclude each other.", hint="Remove one of them.")
    if issubclass(kind, Sink) and not topics and not regex:
        raise ConfigError("a sink needs topics.", hint='Add topics = ["orders"].')
    if issubclass(kind, Source) and topics:
        hint = f"{given['use']} has these settings: {', '.join(settings_of(kind))}."
        raise ConfigError("topics is for sinks.", hint=hint)
    return list(topics)


def _use_schema(kind: type[Connector], given: Mapping[str, Any]) -> bool:
    found = next((value for key, value in given.items() if normal_name(key) == "use_schema"), False)
    try:
        wanted = msgspec.convert(found, bool, strict=False)
    except msgspec.ValidationError:
        raise ConfigError(f"use_schema is {found!r:.100}.", hint="Give true or false.") from None
    if wanted and issubclass(kind, Sink):
        raise ConfigError("use_schema is for sources.", hint="Sinks get records with a schema as JSON.")
    return wanted


def _transform_settings(given: Mapping[str, Any]) -> tuple[list[str], dict[str, str]]:
    """Return the entries of ``transforms``, each ``module:name`` or an alias, and the settings of the aliases."""
    names = given.get("transforms", [])
    names = [part.strip() for part in names.split(",") if part.strip()] if isinstance(names, str) else names
    settings = {key: str(value) for key, value in given.items() if key.startswith(TRANSFORM_PREFIXES)}
    return list(names), settings


def installed_connectors() -> dict[str, str]:
    """Return the ``module:Class`` of each built-in connector and each entry point, by the connector's short name."""
    return {entry.name: entry.value for entry in entry_points(group=ENTRY_POINTS)} | BUILT_IN


def find_connector(use: str) -> type[Connector]:
    """Return the connector class that ``use`` names, by short name or as ``module:Class``. Raises ConfigError."""
    installed = installed_connectors()
    reference = installed.get(use, use)
    if ":" not in reference:
        near = difflib.get_close_matches(use, installed, 1)
        hint = f"Did you mean {near[0]}?" if near else f"There are {', '.join(sorted(installed))}."
        raise ConfigError(f"there is no connector {use}.", hint=hint)
    found = find_object(reference)
    if not isinstance(found, type) or not issubclass(found, Source | Sink):
        raise ConfigError(f"{use} is no connector.", hint="It must be a class derived from Source or Sink.")
    return found


def find_object(reference: str) -> Any:
    """Return the object that ``module:name`` names. Raises ConfigError."""
    module, _, name = reference.partition(":")
    if not module or not name:
        raise ConfigError(f"{reference!r:.100} is not module:name.")
    if os.getcwd() not in sys.path:
        sys.path.append(os.getcwd())
    try:
        return getattr(importlib.import_module(module), name)
    except ImportError as error:
        extra = EXTRAS.get(getattr(error, "name", None) or "")
        hint = f"Install it: {install_command(extra)}" if extra else ""
        raise ConfigError(f"{reference} cannot be imported: {error}.", hint=hint) from error
    except AttributeError:
        raise ConfigError(f"the module {module} has no {name}.") from None
