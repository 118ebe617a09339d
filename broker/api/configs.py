"""The requests AlterConfigs and DescribeConfigs, for topics, brokers and groups (KIP-133, KIP-226, KIP-339)."""

from collections.abc import Awaitable, Callable, Iterable, Mapping

import msgspec

from ottla.common.owners import OWNER
from ottla.common.scheduling import in_turns
from ottla.protocol.admin import (
    AlterConfigsRequest,
    ConfigEntry,
    ConfigsAltered,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    GroupConfigs,
    ListGroupConfigsRequest,
    ListGroupConfigsResponse,
)
from ottla.protocol.config_rules import canonical
from ottla.protocol.config_tables import (
    DELETE_TOPIC_ENABLE,
    FLUSH,
    INTERNAL_SEGMENT_BYTES,
    NEWEST_TABLES,
    PROTECTED,
    RESTORE_BACKUP,
    TRASH_RETENTION,
    ConfigTables,
    tables_at,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_configs import AUTOMATIC
from ottla.protocol.keys import KEY_INDEX, is_indexed
from ottla.protocol.mirrors import MIRROR_WRITER
from ottla.raft.metadata.commands import AlterConfigs, AlterGroupConfigs, Body, ConfigChange, LongConfigChange
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import ALL_BROKERS, DEFAULT_REPLICATION_FACTOR, MetadataImage, Topic
from ottla.raft.metadata.placement import count_machines

from ..config import in_milliseconds
from ..coordinator.group.decision import describe_configs
from ..errors import ApiError
from ..replication.log_configs import is_fixed, topic_settings
from ..replication.replica_manager import ReplicaManager
from ..settings import Settings, setting_name
from .controller_client import ControllerClient
from .queue_defaults import automatic_configs

# --- misplaced configs ------------------------------------------------------------------------------------------------
# Finds the right scope for a setting that was given in a wrong one: topic, cluster, or a node's start-up settings.


def misplaced_topic_config(names: Iterable[str], tables: ConfigTables = NEWEST_TABLES) -> str | None:
    """Return an error message if one of ``names`` is a cluster config or a node setting, or else None."""
    for name in names:
        if name not in tables.topic and name in tables.defaults:
            return f"{name} is the default of all topics; for one topic, set {tables.defaults[name]}"
        if name not in tables.topic and (where := _where_else(name, tables)) is not None:
            return where
    return None


def misplaced_broker_config(names: Iterable[str], tables: ConfigTables = NEWEST_TABLES) -> str | None:
    """Return an error message if one of ``names`` is a topic config or a node setting, or else None."""
    defaults = {topic_name: name for name, topic_name in tables.defaults.items()}
    for name in names:
        if name in tables.broker:
            continue
        if name in defaults:
            return f"{name} is a config of topics; to change their default, set {defaults[name]}"
        if name in tables.topic:
            return f"{name} is a config of topics: ottla topic set TOPIC {name}=VALUE"
        if (where := _where_else(name, tables)) is not None:
            return where
    return None


def _where_else(name: str, tables: ConfigTables) -> str | None:
    if (in_ms := in_milliseconds(name)) in tables.broker:
        return f"{name} is not supported; use {in_ms}, with a unit: ottla config set {in_ms}=168h"
    if name in tables.broker:
        return f"{name} is a setting of the cluster: ottla config set {name}=VALUE"
    if name.replace(".", "_") in Settings.__struct_fields__:
        return (
            f"a node reads {name} when it starts; put it into the node's ottla.toml, or use: "
            f"ottla start --set {name}=VALUE"
        )
    return None


# --- request handler --------------------------------------------------------------------------------------------------

_REPLICATION_FACTORS = (
    "default_replication_factor",
    "offsets_topic_replication_factor",
    "transaction_state_log_replication_factor",
)


class ConfigsApi:
    """Changes configs through the quorum, and describes the effective ones.

    ``settings`` are this node's own. They are described too, but cannot be changed while the node runs.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        controller: ControllerClient,
        settings: Settings,
        check_compaction: Callable[[Topic], Awaitable[None]] | None = None,
    ) -> None:
        self._check_compaction = check_compaction
        self._manager = manager
        self._controller = controller
        self._settings = settings

    async def alter(self, request: AlterConfigsRequest) -> ConfigsAltered:
        """Change all configs in the request, or none of them. Raises ApiError, such as INVALID_CONFIG."""
        if request.group is not None:
            return await self._alter_group(request, request.group)
        _refuse_misplaced(request, tables_at(self._controller.level))
        _refuse_fixed(request)
        topic = None if request.topic is None else await self._controller.topic(request.topic)
        if self._check_compaction and topic is not None and topic.growths and _begins_compaction(request, topic):
            await self._check_compaction(topic)
        body = _alteration(request, topic, self._manager.image)
        _, index = await self._controller.decide(body, request.change_id, validate_only=request.validate_only)
        return ConfigsAltered(index)

    async def _alter_group(self, request: AlterConfigsRequest, group: str) -> ConfigsAltered:
        changes = tuple(ConfigChange(change.key, change.op, change.value) for change in request.changes)
        body = AlterGroupConfigs(group, changes, request.replace, level=self._controller.level)
        _, index = await self._controller.decide(body, request.change_id, validate_only=request.validate_only)
        return ConfigsAltered(index)

    async def describe(self, request: DescribeConfigsRequest) -> DescribeConfigsResponse:
        """Return all configs of a group, of a topic, of a broker, or of the cluster.

        Raises ApiError: UNKNOWN_TOPIC_OR_PARTITION, BROKER_ID_NOT_REGISTERED, REQUEST_TIMED_OUT.
        """
        # A node that is cut off from the quorum still reports its own configs, because those are in effect on it.
        is_own = request.broker == str(self._manager.local)
        if not await self._controller.reaches(request.min_metadata_index) and not is_own:
            raise ApiError(ErrorCode.REQUEST_TIMED_OUT, "this node does not have the newest configs; try another one")
        if request.group is not None:
            own = self._manager.image.group_configs.get(request.group, {})
            return DescribeConfigsResponse(describe_configs(own, self._settings, level_to_use(self._manager.image)))
        if request.topic is not None:
            return DescribeConfigsResponse(await self._of_topic(request.topic))
        if request.broker != ALL_BROKERS and int(request.broker) not in self._manager.image.brokers:
            raise ApiError(ErrorCode.BROKER_ID_NOT_REGISTERED, f"there is no broker {request.broker}")
        entries = self._of_broker(request.broker)
        if is_own:
            entries += self._of_settings()
        return DescribeConfigsResponse(tuple(entries))

    async def list_groups(self, request: ListGroupConfigsRequest) -> ListGroupConfigsResponse:
        """Return the configs that users have set on groups. Raises ApiError without a quorum."""
        await self._controller.catch_up()
        stored, groups = self._manager.image.group_configs, []
        async for some in in_turns(sorted(stored)):
            for group in some:
                automatic = {AUTOMATIC, *automatic_configs(stored[group])}
                if configs := {name: value for name, value in stored[group].items() if name not in automatic}:
                    groups.append(GroupConfigs(group, configs))
        return ListGroupConfigsResponse(tuple(groups))

    async def _of_topic(self, name: str) -> tuple[ConfigEntry, ...]:
        topic = self._manager.image.topics.get(name)
        if topic is None:  # another broker may have just created it
            topic = await self._controller.topic(name)
        settings = topic_settings(self._manager.image, topic, self._manager.local)
        rules = tables_at(level_to_use(self._manager.image)).topic
        return tuple(
            ConfigEntry(key, setting.value, setting.source, rules[key].kind, rules[key].description, key == OWNER)
            for key, setting in settings.items()
            if key not in (INTERNAL_SEGMENT_BYTES, OWNER) or setting.source == "topic"
        )

    def _of_broker(self, broker: str) -> list[ConfigEntry]:
        configs = self._manager.image.broker_configs
        own: Mapping[str, str] = configs.get(broker, {}) if broker != ALL_BROKERS else {}
        cluster = configs.get(ALL_BROKERS, {})
        entries = []
        for key, rule in sorted(tables_at(level_to_use(self._manager.image)).broker.items()):
            if key not in NEWEST_TABLES.broker:  # it has no effect in this release
                continue
            source = "broker" if key in own else "cluster" if key in cluster else "default"
            default = rule.default if key == "log.retention.ms" else NEWEST_TABLES.broker[key].default
            value = canonical(rule, own.get(key, cluster.get(key, default)))
            if key == DELETE_TOPIC_ENABLE and not self._settings.delete_topic_enable:
                value, source = "false", "node"
            entries.append(ConfigEntry(key, value, source, rule.kind, rule.description))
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
            elif field == "offsets_topic_num_partitions":
                value = self._settings.offsets_partitions(len(self._manager.image.brokers))
            entries.append(ConfigEntry(setting_name(field), _text(value), source, _kind(value), "", read_only=True))
        return entries


def _refuse_misplaced(request: AlterConfigsRequest, tables: ConfigTables) -> None:
    names = [change.key for change in request.changes if change.op != "delete"]
    find = misplaced_broker_config if request.topic is None else misplaced_topic_config
    if (misplaced := find(names, tables)) is not None:
        raise ApiError(ErrorCode.INVALID_CONFIG, misplaced)


def _refuse_fixed(request: AlterConfigsRequest) -> None:
    for change in request.changes:
        if change.op == "set" and is_fixed(request.topic or "", change.key):
            rule = NEWEST_TABLES.topic[change.key]
            if canonical(rule, change.value) != rule.default:
                message = f"{request.topic} is an internal topic, which always has {change.key}={rule.default}"
                raise ApiError(ErrorCode.INVALID_CONFIG, message)


def _begins_compaction(request: AlterConfigsRequest, topic: Topic) -> bool:
    """Whether a user's topic is to be compacted from now on.

    A mirrored or restored topic follows its source, and owners move their keys.
    """
    if "compact" in topic.configs.get("cleanup.policy", "") or topic.configs.keys() & {
        MIRROR_WRITER,
        RESTORE_BACKUP,
        OWNER,
    }:
        return False
    changes = (each for each in request.changes if each.key == "cleanup.policy" and each.op in ("set", "append"))
    return any("compact" in (each.value or "").lower() for each in changes)


def _alteration(request: AlterConfigsRequest, topic: Topic | None, image: MetadataImage) -> Body:
    changes = tuple(LongConfigChange(change.key, change.op, change.value) for change in request.changes)
    if request.replace:  # tools that replace all configs know only Kafka's, and only those that they have set
        present = image.broker_configs.get(request.broker, {}) if topic is None else topic.configs
        kept = {PROTECTED, DELETE_TOPIC_ENABLE, TRASH_RETENTION, RESTORE_BACKUP}
        kept |= {KEY_INDEX, "retention.bytes", "retention.ms"} if is_indexed(present) else set()
        if present.get(FLUSH) == "ack" and image.broker_configs.get(ALL_BROKERS, {}).get("log.flush") == "os":
            kept.add(FLUSH)
        unnamed = sorted((kept & present.keys()) - {change.key for change in changes})
        changes += tuple(LongConfigChange(key, "set", present[key]) for key in unnamed)
    topic_id, broker = (None, request.broker) if topic is None else (topic.topic_id, "")
    return AlterConfigs(topic_id, broker, changes, request.replace, level=level_to_use(image))


def _text(value: object) -> str:
    if value is None:
        return ""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _kind(value: object) -> str:
    if isinstance(value, bool):
        return "boolean"
    return "long" if isinstance(value, int) else "string"
