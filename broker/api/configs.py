"""The requests AlterConfigs and DescribeConfigs, for topics, brokers and groups (KIP-133, KIP-226, KIP-339)."""

from collections.abc import Mapping

import msgspec

from ottla.broker.errors import ApiError
from ottla.protocol.admin import (
    AlterConfigsRequest,
    ConfigEntry,
    ConfigsAltered,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.features import CANONICAL_CONFIGS_LEVEL, CONFIG_TABLES_LEVEL
from ottla.raft.metadata.commands import (
    AlterConfigs,
    AlterConfigs2,
    AlterConfigs3,
    AlterGroupConfigs,
    AlterGroupConfigs2,
    ConfigChange,
    LongConfigChange,
)
from ottla.raft.metadata.config_tables import INTERNAL_SEGMENT_BYTES, NEWEST_TABLES, ConfigTables, tables_at
from ottla.raft.metadata.config_values import canonical
from ottla.raft.metadata.image import ALL_BROKERS, Topic
from ottla.raft.metadata.levels import level_to_use
from ottla.raft.metadata.placement import count_machines
from ottla.raft.metadata.topic_rules import DEFAULT_REPLICATION_FACTOR

from ..group.group_configs import describe_configs
from ..replication.log_configs import topic_settings
from ..replication.replica_manager import ReplicaManager
from ..settings import Settings, setting_name
from .later_settings import hint_at_level
from .quorum_door import ControllerClient
from .setting_places import misplaced_broker_config, misplaced_topic_config
from .setting_values import spelled

_REPLICATION_FACTORS = (
    "default_replication_factor",
    "offsets_topic_replication_factor",
    "transaction_state_log_replication_factor",
)


class ConfigsApi:
    """Changes configs through the quorum, and describes the effective ones.

    ``settings`` are this node's own. They are described too, but cannot be changed while the node runs.
    """

    def __init__(self, *, manager: ReplicaManager, door: ControllerClient, settings: Settings) -> None:
        self._manager = manager
        self._door = door
        self._settings = settings

    async def alter(self, request: AlterConfigsRequest) -> ConfigsAltered:
        """Change all configs in the request, or none of them.

        Raises ApiError: INVALID_CONFIG, UNKNOWN_TOPIC_OR_PARTITION, BROKER_ID_NOT_REGISTERED ...
        """
        image = self._manager.image
        values = {change.key: change.value for change in request.changes if change.op in ("set", "append")}
        if request.group is not None:
            with hint_at_level(level_to_use(image), values, "group"):
                return await self._alter_group(request, request.group)
        with hint_at_level(level_to_use(image), values, "broker" if request.topic is None else "topic"):
            _refuse_misplaced(request, tables_at(level_to_use(image)))
            topic = None if request.topic is None else await self._door.topic(request.topic)
            body = _alteration(request, topic, level_to_use(self._manager.image))
            _, index = await self._door.decide(body, request.change_id, validate_only=request.validate_only)
        return ConfigsAltered(index)

    async def _alter_group(self, request: AlterConfigsRequest, group: str) -> ConfigsAltered:
        changes = tuple(ConfigChange(change.key, change.op, change.value) for change in request.changes)
        command = AlterGroupConfigs if self._door.level < CANONICAL_CONFIGS_LEVEL else AlterGroupConfigs2
        body = command(group, changes, request.replace)
        _, index = await self._door.decide(body, request.change_id, validate_only=request.validate_only)
        return ConfigsAltered(index)

    async def describe(self, request: DescribeConfigsRequest) -> DescribeConfigsResponse:
        """Return all configs of a group, of a topic, of a broker, or of the cluster.

        Raises ApiError: UNKNOWN_TOPIC_OR_PARTITION, BROKER_ID_NOT_REGISTERED.
        """
        if request.group is not None:
            own = self._manager.image.group_configs.get(request.group, {})
            return DescribeConfigsResponse(describe_configs(own, self._settings, level_to_use(self._manager.image)))
        if request.topic is not None:
            return DescribeConfigsResponse(await self._of_topic(request.topic))
        if request.broker != ALL_BROKERS and int(request.broker) not in self._manager.image.brokers:
            raise ApiError(ErrorCode.BROKER_ID_NOT_REGISTERED, f"there is no broker {request.broker}")
        entries = self._of_broker(request.broker)
        if request.broker == str(self._manager.local):
            entries += self._of_settings()
        return DescribeConfigsResponse(tuple(entries))

    async def _of_topic(self, name: str) -> tuple[ConfigEntry, ...]:
        topic = self._manager.image.topics.get(name)
        if topic is None:  # another broker may have just created it
            topic = await self._door.topic(name)
        settings = topic_settings(self._manager.image, topic, self._manager.local)
        rules = tables_at(level_to_use(self._manager.image)).topic
        return tuple(
            ConfigEntry(key, setting.value, setting.source, rules[key].kind, rules[key].says)
            for key, setting in settings.items()
            if key != INTERNAL_SEGMENT_BYTES or setting.source == "topic"
        )

    def _of_broker(self, broker: str) -> list[ConfigEntry]:
        configs = self._manager.image.broker_configs
        own: Mapping[str, str] = configs.get(broker, {}) if broker != ALL_BROKERS else {}
        cluster = configs.get(ALL_BROKERS, {})
        entries = []
        for key, rule in sorted(tables_at(level_to_use(self._manager.image)).broker.items()):
            source = "broker" if key in own else "cluster" if key in cluster else "default"
            value = canonical(rule, own.get(key, cluster.get(key, rule.default)))
            entries.append(ConfigEntry(key, value, source, rule.kind, rule.says))
        return entries

    def _of_settings(self) -> list[ConfigEntry]:
        defaults = {field.name: field.default for field in msgspec.structs.fields(Settings)}
        entries = []
        for field, value in sorted(msgspec.structs.asdict(self._settings).items()):
            if setting_name(field) in NEWEST_TABLES.broker:
                continue
            source = "default" if value == defaults[field] else "node"
            if value is None and field in _REPLICATION_FACTORS:  # clients that create topics need the number
                value = min(DEFAULT_REPLICATION_FACTOR, count_machines(self._manager.image.brokers))
            entries.append(ConfigEntry(setting_name(field), _text(value), source, _kind(value), "", read_only=True))
        return entries


def _refuse_misplaced(request: AlterConfigsRequest, tables: ConfigTables) -> None:
    names = [change.key for change in request.changes if change.op != "delete"]
    find = misplaced_broker_config if request.topic is None else misplaced_topic_config
    if (misplaced := find(names, tables)) is not None:
        raise ApiError(ErrorCode.INVALID_CONFIG, misplaced)


def _changes(request: AlterConfigsRequest, level: int) -> tuple[LongConfigChange, ...]:
    return tuple(LongConfigChange(change.key, change.op, spelled(change.value, level)) for change in request.changes)


def _alteration(request: AlterConfigsRequest, topic: Topic | None, level: int) -> AlterConfigs | AlterConfigs2:
    """Return the newest version of the command that a cluster at this level knows."""
    command = (
        AlterConfigs
        if level < CONFIG_TABLES_LEVEL
        else AlterConfigs2
        if level < CANONICAL_CONFIGS_LEVEL
        else AlterConfigs3
    )
    changes = _changes(request, level)
    if topic is None:
        return command(None, request.broker, changes, request.replace)
    return command(topic.topic_id, "", changes, request.replace)


def _text(value: object) -> str:
    if value is None:
        return ""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _kind(value: object) -> str:
    if isinstance(value, bool):
        return "boolean"
    return "long" if isinstance(value, int) else "string"
