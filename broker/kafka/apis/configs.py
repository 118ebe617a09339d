"""The requests DescribeConfigs, AlterConfigs, IncrementalAlterConfigs and ListConfigResources."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from ottla.common.owners import OWNER
from ottla.log.model import BrokerId
from ottla.protocol.addresses import Address
from ottla.protocol.admin import (
    AlterConfigsRequest,
    ConfigEntry,
    ConfigOp,
    ConfigsAltered,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
)
from ottla.protocol.config_rules import LONG_MAX
from ottla.protocol.config_tables import NEWEST_TABLES, tables_at
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_configs import NEWEST_GROUP_CONFIGS, group_configs_at
from ottla.protocol.message import pieces
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import ALL_BROKERS, KAFKA, KAFKA_EXTERNAL, MetadataImage
from ottla.raft.metadata.topic_decisions import topic_name_error

from ...errors import ApiError
from ...replication.log_configs import is_fixed
from ...settings import Settings, setting_name
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, field, in_turns, repeated
from ..request_context import BrokerView, KafkaClient, advertised_host, failed

if TYPE_CHECKING:
    from ..codec import requests, responses

CHANGES_AT_ONCE = 50
"""The changes that run concurrently, so that they share metadata log writes, checkpoints and group reassignments."""

# --- config synonyms --------------------------------------------------------------------------------------------------
# What Kafka's DescribeConfigs shows beyond the SDK's: synonyms (KIP-226), and broker configs that only Kafka has.
#
# The synonyms of a config are all values that could apply, in the order of their precedence.

_BROKER_NAMES = {topic_name: name for name, topic_name in NEWEST_TABLES.defaults.items()}
_NODE_DEFAULTS = {setting_name(field.name): field.default for field in msgspec.structs.fields(Settings)}
_FALLBACKS = {
    "log.flush.interval.ms": ("log.flush.scheduler.interval.ms", str(LONG_MAX)),
    "log.retention.ms": ("log.retention.hours", "-1"),
    "log.roll.jitter.ms": ("log.roll.jitter.hours", "0"),
    "log.roll.ms": ("log.roll.hours", "168"),
}
"""In Kafka these configs have no default, and fall back to another one. Unless they are set, they have no synonyms."""
_LISTENER_SETTINGS = {KAFKA: "kafka", KAFKA_EXTERNAL: "kafka.external.listen"}


class Synonym(NamedTuple):
    """One place where a config is set, such as the topic or the broker: its name and value there, and ``source``."""

    name: str
    value: str
    source: str


def of_topic(image: MetadataImage, local: BrokerId, topic: str, config: ConfigEntry) -> list[Synonym]:
    """Return the synonyms of a topic's config on this broker."""
    own = [Synonym(config.name, config.value, "topic")] if config.source == "topic" else []
    if (name := _BROKER_NAMES.get(config.name)) is None:
        return own
    if is_fixed(topic, config.name):
        return [Synonym(name, config.value, config.source)]
    default = config.value if config.source == "default" else NEWEST_TABLES.broker[name].default
    return own + _dynamic(image, str(local), name, default)


def of_broker(image: MetadataImage, broker: str, config: ConfigEntry) -> list[Synonym]:
    """Return the synonyms of a broker's config. ``broker`` is the node id, or "" for the cluster-wide default."""
    if config.name in NEWEST_TABLES.broker:
        return _dynamic(image, broker, config.name, NEWEST_TABLES.broker[config.name].default)
    found = [Synonym(config.name, config.value, config.source)]
    if config.source == "node" and (default := _NODE_DEFAULTS.get(config.name)) not in (None, ""):
        found.append(
            Synonym(config.name, str(default).lower() if isinstance(default, bool) else str(default), "default")
        )
    return found


def of_group(node: Mapping[str, ConfigEntry], config: ConfigEntry) -> list[Synonym]:
    """Return the synonyms of a group's config. ``node`` has this broker's configs by name."""
    own = [Synonym(config.name, config.value, "group")] if config.source == "group" else []
    if (for_all := node.get(f"group.{config.name}")) is not None:
        return [*own, Synonym(for_all.name, for_all.value, for_all.source)]
    return [*own, Synonym(config.name, NEWEST_GROUP_CONFIGS[config.name].default, "default")]


def _dynamic(image: MetadataImage, broker: str, name: str, default: str) -> list[Synonym]:
    found = [
        Synonym(name, configs[name], source)
        for key, source in {broker: "broker", ALL_BROKERS: "cluster"}.items()
        if name in (configs := image.broker_configs.get(key, {}))
    ]
    if name in _FALLBACKS:
        return [*found, Synonym(*_FALLBACKS[name], "default")] if found else []
    return [*found, Synonym(name, default, "default")]


def only_in_kafka(broker: str, advertised: Mapping[str, str], configs: Sequence[ConfigEntry]) -> list[ConfigEntry]:
    """Return the read-only configs that Kafka's tools expect of a broker, and that a node has no setting for.

    ``advertised`` has the broker's addresses by listener, and ``configs`` its actual settings.
    """
    values = {config.name: config.value for config in configs}
    rows = [
        ("advertised.listeners", _listeners(advertised), "node", "list", "the addresses that clients connect to"),
        ("broker.id", broker, "node", "int", "the node's id"),
        ("delete.topic.enable", "true", "default", "boolean", "topics can be deleted"),
        ("log.retention.hours", "-1", "default", "int", "how long a record is kept unless log.retention.ms is set"),
        ("log.roll.hours", "168", "default", "int", "the age of a full segment unless log.roll.ms is set"),
        ("log.roll.jitter.hours", "0", "default", "int", "the jitter of that age unless log.roll.jitter.ms is set"),
        ("node.id", broker, "node", "int", "the node's id"),
    ]
    if bound := {name: values[key] for name, key in _LISTENER_SETTINGS.items() if name in advertised and key in values}:
        rows.append(("listeners", _listeners(bound), "node", "list", "the addresses at which the node listens"))
    return [ConfigEntry(*row, read_only=True) for row in rows if row[0] not in values]


def _listeners(addresses: Mapping[str, str]) -> str:
    return ",".join(f"{name}://{address}" for name, address in addresses.items())


# --- Kafka's numbers for config sources, config types and resource types ----------------------------------------------

TOPIC, BROKER, GROUP = 2, 4, 32
"""Kafka's resource types for topics, brokers and groups."""

_UNKNOWN_TYPE = 0
_TYPES = {
    "boolean": 1,
    "string": 2,
    "int": 3,
    "short": 4,
    "long": 5,
    "double": 6,
    "list": 7,
    "class": 8,
    "password": 9,
}
_DYNAMIC_TOPIC, _DYNAMIC_BROKER, _DYNAMIC_DEFAULT, _STATIC, _DEFAULT, _DYNAMIC_GROUP = 1, 2, 3, 4, 5, 8
_SOURCES = {
    "group": _DYNAMIC_GROUP,
    "topic": _DYNAMIC_TOPIC,
    "broker": _DYNAMIC_BROKER,
    "cluster": _DYNAMIC_DEFAULT,
    "node": _STATIC,
    "default": _DEFAULT,
}


def config_source(source: str) -> int:
    """Return Kafka's number for the source of a config. It is never -1 or 0, because some clients fail on them."""
    return _SOURCES[source]


def config_type(kind: str) -> int:
    """Return Kafka's number for the type of a config."""
    return _TYPES.get(kind, _UNKNOWN_TYPE)


# --- handlers ---------------------------------------------------------------------------------------------------------

_OPERATIONS = ("set", "delete", "append", "subtract")


class _Resource:
    """The topic, broker or group of a config request. Raises ApiError for other types of resources."""

    def __init__(self, resource: requests.DescribeConfigsResource | requests.AlterConfigsResource) -> None:
        self.topic: str | None = None
        self.broker = ""
        self.group: str | None = None
        if resource.resource_type == TOPIC:
            self.topic = resource.resource_name
        elif resource.resource_type == GROUP:
            if not resource.resource_name:
                raise ApiError(ErrorCode.INVALID_REQUEST, "there are no configs for all groups: set those of brokers")
            self.group = resource.resource_name
        elif resource.resource_type == BROKER:
            self.broker = resource.resource_name
            if self.broker and not (self.broker.isascii() and self.broker.isdigit() and len(self.broker) <= 10):
                raise ApiError(ErrorCode.INVALID_REQUEST, f"the name of a broker is its node id, not {self.broker!r}")
            self.broker = self.broker.lstrip("0")
        else:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"resources of type {resource.resource_type} are not supported")


async def describe_configs(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeConfigs
) -> responses.DescribeConfigs:
    """Handle DescribeConfigs.

    Repeated resources are described once, so that a short request cannot cause a huge response.
    """
    resources: dict[requests.DescribeConfigsResource, None] = dict.fromkeys(request.resources)
    return {"results": [await _described(view, caller, resource, request) async for resource in in_turns(resources)]}


async def _described(
    view: BrokerView, caller: KafkaClient, resource: requests.DescribeConfigsResource, request: requests.DescribeConfigs
) -> ResponseFields:
    configs: list[ResponseFields] = []
    error, message = ErrorCode.NONE, None
    try:
        target, wanted = _Resource(resource), resource.configuration_keys  # empty means all
        entries = [entry for entry in await _entries(view, caller, target) if not wanted or entry.name in wanted]
        synonyms_of = await _synonyms(view, target) if request.include_synonyms else lambda _: []
        configs = [_config(entry, synonyms_of(entry), request) for entry in entries]
    except ApiError as refused:
        error, message = failed(refused)
        error = _of_description(error, resource.resource_name)
    return {
        "error_code": error,
        "error_message": message,
        "resource_type": resource.resource_type,
        "resource_name": resource.resource_name,
        "configs": configs,
    }


async def _entries(view: BrokerView, caller: KafkaClient, target: _Resource) -> Sequence[ConfigEntry]:
    internal_request = DescribeConfigsRequest(target.topic, target.broker, target.group)
    entries = (await view.call(internal_request, DescribeConfigsResponse)).configs
    if not target.broker or (broker := view.image.brokers.get(BrokerId(int(target.broker)))) is None:
        return entries
    advertised = {
        each.name: str(
            Address(advertised_host(caller, view.local, broker.broker_id, each.host, broker.host), each.port)
        )
        for each in broker.listeners
        if each.name in (KAFKA, KAFKA_EXTERNAL)
    }
    return [*entries, *only_in_kafka(target.broker, advertised, entries)]


async def _synonyms(view: BrokerView, target: _Resource) -> Callable[[ConfigEntry], list[Synonym]]:
    if target.topic is not None:
        return partial(of_topic, view.image, view.local, target.topic)
    if target.group is None:
        return partial(of_broker, view.image, target.broker)
    node = await view.call(DescribeConfigsRequest(None, str(view.local)), DescribeConfigsResponse)
    return partial(of_group, {entry.name: entry for entry in node.configs})


def _of_description(error: ErrorCode, name: str) -> ErrorCode:
    """Translate an error about the resource ``name`` to the code that Kafka's DescribeConfigs would return."""
    if error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION and topic_name_error(name) is not None:
        return ErrorCode.INVALID_TOPIC_EXCEPTION
    return ErrorCode.INVALID_REQUEST if error is ErrorCode.BROKER_ID_NOT_REGISTERED else error


def _config(config: ConfigEntry, synonyms: Sequence[Synonym], request: requests.DescribeConfigs) -> ResponseFields:
    return {
        "name": config.name,
        "value": config.value,
        "read_only": config.read_only,
        "config_source": config_source(config.source),
        "is_sensitive": False,
        "synonyms": [{"name": name, "value": value, "source": config_source(at)} for name, value, at in synonyms],
        "config_type": config_type("boolean" if config.name == "unclean.leader.election.enable" else config.kind),
        "documentation": config.says if field(request, "include_documentation", default=False) else None,
    }


async def incremental_alter_configs(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.IncrementalAlterConfigs
) -> responses.IncrementalAlterConfigs:
    """Handle IncrementalAlterConfigs."""
    return await _alter(view, request, replace=False)


async def alter_configs(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.AlterConfigs
) -> responses.AlterConfigs:
    """Handle AlterConfigs, the older request: configs that it does not name are reset to their defaults."""
    return await _alter(view, request, replace=True)


async def _alter(
    view: BrokerView, request: requests.AlterConfigs | requests.IncrementalAlterConfigs, *, replace: bool
) -> responses.AlterConfigs:
    twice: set[tuple[int, str]] = repeated((each.resource_type, each.resource_name) for each in request.resources)
    results: list[ResponseFields] = []
    resources: list[requests.AlterConfigsResource] = [*request.resources]
    for some in pieces(resources, CHANGES_AT_ONCE):
        results += await asyncio.gather(*(_altered(view, each, request, twice, replace=replace) for each in some))
    return {"responses": results}


async def _altered(
    view: BrokerView,
    resource: requests.AlterConfigsResource,
    request: requests.AlterConfigs | requests.IncrementalAlterConfigs,
    twice: set[tuple[int, str]],
    *,
    replace: bool,
) -> ResponseFields:
    error, message = ErrorCode.NONE, None
    try:
        target = _Resource(resource)
        if (resource.resource_type, resource.resource_name) in twice:
            raise ApiError(ErrorCode.INVALID_REQUEST, "the resource is in the request twice")
        if again := repeated(config.name for config in resource.configs):
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{', '.join(sorted(again))} is in the request twice")
        level, given = level_to_use(view.image), _without_owner(view.image, target, map(_change, resource.configs))
        changes = tuple(change for change in given if not _is_no_op(change, target, level))
        wanted = AlterConfigsRequest(
            target.topic, target.broker, changes, replace, bool(request.validate_only), group=target.group
        )
        await view.call(wanted, ConfigsAltered)
    except ApiError as refused:
        error, message = failed(refused)
    return {
        "error_code": error,
        "error_message": message,
        "resource_type": resource.resource_type,
        "resource_name": resource.resource_name,
    }


def _without_owner(image: MetadataImage, target: _Resource, changes: Iterable[ConfigOp]) -> Iterator[ConfigOp]:
    """Yield the changes, except one that repeats a topic's ``owner``. Raises ApiError for a change of the owner.

    Kafka's tools copy and reconcile configs without knowing them, and so would drop or forge an owner.
    """
    topic = image.topics.get(target.topic or "")
    for change in changes:
        if topic is None or change.key != OWNER:
            yield change
        elif change.value != topic.configs.get(OWNER, ""):
            raise ApiError(ErrorCode.INVALID_CONFIG, f"{OWNER} is read-only for Kafka's clients. Use: ottla topic set")


def _change(config: requests.AlterableConfig) -> ConfigOp:
    number = field(config, "config_operation", 0)
    if not 0 <= number < len(_OPERATIONS):
        raise ApiError(ErrorCode.INVALID_REQUEST, f"config operation {number} does not exist")
    operation = _OPERATIONS[number]
    if config.value is None and operation != "delete":
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{config.name} has no value")
    return ConfigOp(config.name, operation, "" if operation == "delete" else config.value)  # type: ignore[arg-type]


def _is_no_op(change: ConfigOp, target: _Resource, level: int) -> bool:
    """Return whether a change deletes a config that cannot be set on the resource ``target``.

    The quorum refuses such a change. Kafka ignores it, and its tools delete configs that only some releases know.
    """
    if target.group is not None:
        return change.op == "delete" and change.key not in group_configs_at(level)
    tables = tables_at(level)
    rules = tables.broker if target.topic is None else tables.topic
    return change.op == "delete" and (
        change.key not in rules or (bool(target.broker) and change.key in tables.cluster_only)
    )


async def list_config_resources(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ListConfigResources
) -> responses.ListConfigResources:
    """Handle ListConfigResources (KIP-1142). Version 0 requests only client metrics, and there are none."""
    wanted = set(field(request, "resource_types", ())) if header.version else {0}
    everything = not wanted
    image = view.image
    resources = [(TOPIC, name) for name in sorted(image.topics)] if everything or TOPIC in wanted else []
    if everything or BROKER in wanted:
        resources += [(BROKER, str(broker_id)) for broker_id in sorted(image.brokers)]
    if everything or GROUP in wanted:
        resources += [(GROUP, group_id) for group_id in sorted(image.group_configs)]
    return {
        "error_code": ErrorCode.NONE,
        "config_resources": [{"resource_name": name, "resource_type": kind} for kind, name in resources],
    }
