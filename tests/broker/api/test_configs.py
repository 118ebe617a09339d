"""Settings of topics and brokers: their effective values, the source of each, and their effect on open logs."""

from contextlib import nullcontext
from types import SimpleNamespace

import msgspec
import pytest

from ottla.broker.api.configs import ConfigsApi
from ottla.broker.api.controller_client import ControllerClient
from ottla.broker.errors import ApiError
from ottla.broker.metrics.logs import LogLevel
from ottla.broker.replication.log_configs import log_config, topic_settings
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.broker.replication.throttle import throttled_partitions
from ottla.broker.settings import Settings
from ottla.broker.share.limits import share_limits
from ottla.log.config import LogConfig
from ottla.log.model import TopicIdPartition
from ottla.protocol.admin import AlterConfigsRequest, ConfigOp, DescribeConfigsRequest
from ottla.protocol.config_tables import tables_at
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.raft.metadata import legacy
from ottla.raft.metadata.commands import AlterConfigs, ConfigChange, CreateTopic
from ottla.raft.metadata.feature_levels import NEWEST
from ottla.raft.metadata.results import Done, Refused as QuorumRefused
from ottla.raft.peers.feature_levels import KNOWN

from ...compatibility.topic_configs import kafka_topic_configs
from ..small_quorum import OTHER, TOPIC, A, OneBroker, SmallQuorum

WEEK_MS = 604_800_000


def create(quorum: SmallQuorum, **configs: str) -> None:
    named = {key.replace("_", "."): value for key, value in configs.items()}
    level = quorum.image.feature_level
    result = quorum.decide(CreateTopic("t", TOPIC, assignments=((A,),), configs=named, level=level))
    assert not isinstance(result, QuorumRefused), result


def alter(quorum: SmallQuorum, broker: str | None, **configs: str) -> None:
    changes = tuple(ConfigChange(key.replace("_", "."), "set", value) for key, value in configs.items())
    result = quorum.decide(AlterConfigs(TOPIC if broker is None else None, broker or "", changes, level=NEWEST))
    assert not isinstance(result, QuorumRefused), result


@pytest.mark.parametrize("level", KNOWN)
def test_our_defaults_are_the_rules_defaults(level: int) -> None:
    quorum = SmallQuorum(A, level=level)
    create(quorum, **{key.replace(".", "_"): rule.default for key, rule in tables_at(level).topic.items()})
    expected = LogConfig(flush="os", retention_ms=WEEK_MS) if level == 6 else LogConfig()
    assert log_config(quorum.image, quorum.image.topics["t"], A) == expected


@pytest.mark.parametrize("level", KNOWN)
async def test_the_default_retention_is_unlimited_once_an_upgrade_is_finalized(level: int) -> None:
    quorum = SmallQuorum(A, level=level)
    create(quorum, protected="true")
    config, shown = log_config(quorum.image, quorum.image.topics["t"], A), str(WEEK_MS if level == 6 else -1)
    assert (config.retention_ms, config.roll_ms == WEEK_MS) == ((WEEK_MS, True) if level == 6 else (None, False))
    assert await described(api_of(quorum), "t", "retention.ms") == (shown, "default")
    assert await described(api_of(quorum), None, "log.retention.ms") == (shown, "default")
    keep_the_week = AlterConfigsRequest(None, "", (ConfigOp("log.retention.ms", "set", str(WEEK_MS)),))
    with nullcontext() if level == 6 else pytest.raises(ApiError, match="protected"):
        await api_of(quorum).alter(keep_the_week)


@pytest.mark.parametrize("level", KNOWN)
async def test_topics_are_synced_by_default_at_every_level(level: int) -> None:
    quorum = SmallQuorum(A, level=level)
    create(quorum)
    assert log_config(quorum.image, quorum.image.topics["t"], A).flushes_before_ack
    assert await described(api_of(quorum), "t", "flush") == ("ack", "default")
    assert await described(api_of(quorum), None, "log.flush") == ("ack", "default")


@pytest.mark.parametrize("name", ["t", *sorted(INTERNAL_TOPICS)])
@pytest.mark.parametrize("source", ["topic", "cluster"])
async def test_a_stored_flush_os_applies_except_to_internal_topics(name: str, source: str) -> None:
    quorum = SmallQuorum(A, level=6)
    quorum.decide(CreateTopic(name, TOPIC, assignments=((A,),), level=6))
    topic_id, key = (TOPIC, "flush") if source == "topic" else (None, "log.flush")
    assert quorum.decide(AlterConfigs(topic_id, "", (ConfigChange(key, "set", "os"),), level=6)) == Done()
    quorum.finalize(NEWEST)
    assert log_config(quorum.image, quorum.image.topics[name], A).flushes_before_ack == (name != "t")
    assert await described(api_of(quorum), name, "flush") == (("os", source) if name == "t" else ("ack", "default"))


@pytest.mark.parametrize("name", sorted(INTERNAL_TOPICS))
async def test_an_internal_topic_refuses_flush_os(name: str) -> None:
    quorum = SmallQuorum(A)
    quorum.decide(CreateTopic(name, TOPIC, assignments=((A,),), configs={"flush": "os"}, level=NEWEST))
    api = api_of(quorum)
    with pytest.raises(ApiError, match=f"{name} is an internal topic, which always has flush=ack") as refused:
        await api.alter(AlterConfigsRequest(name, "", (ConfigOp("flush", "set", "os"),)))
    assert refused.value.error is ErrorCode.INVALID_CONFIG
    for change, stored in ((ConfigOp("flush", "set", " ack"), {"flush": "ack"}), (ConfigOp("flush", "delete"), {})):
        await api.alter(AlterConfigsRequest(name, "", (change,)))
        assert quorum.image.topics[name].configs == stored


@pytest.mark.parametrize(("default", "kept"), [("os", {"flush": "ack"}), ("ack", {})])
async def test_replacing_all_configs_does_not_end_the_syncs_of_a_topic(default: str, kept: dict[str, str]) -> None:
    quorum = SmallQuorum(A)
    create(quorum, flush="ack")
    alter(quorum, "", log_flush=default)
    await api_of(quorum).alter(AlterConfigsRequest("t", "", (ConfigOp("segment.ms", "set", "5"),), replace=True))
    assert quorum.image.topics["t"].configs == {"segment.ms": "5", **kept}


def test_a_boolean_config_reaches_the_log_as_a_bool() -> None:
    quorum = SmallQuorum(A)
    create(quorum, confluent_key_schema_validation="false", confluent_value_schema_validation="true")
    config = log_config(quorum.image, quorum.image.topics["t"], A)
    assert config.confluent_key_schema_validation is False
    assert config.confluent_value_schema_validation is True


def test_the_state_of_queues_inherits_no_retention() -> None:
    quorum = SmallQuorum(A)
    create(quorum)
    alter(quorum, "", log_retention_bytes="1000")
    topic = quorum.image.topics["t"]
    state = msgspec.structs.replace(topic, name="__share_group_state")
    logs = SimpleNamespace(smallest_disk_bytes=lambda: 1 << 40)
    manager = SimpleNamespace(image=quorum.image, local=A, logs=logs, _configs_under=None)  # its cache tells them apart
    assert [ReplicaManager._config_of(manager, each).retention_bytes for each in (topic, state)] == [1000, None]


def test_the_nearest_setting_wins() -> None:
    quorum = SmallQuorum(A)
    create(quorum)
    held = []
    for where, value in (("", "1000"), ("1", "2000"), (None, "3000")):
        alter(quorum, where, **{"retention_ms" if where is None else "log_retention_ms": value})
        topic = quorum.image.topics["t"]
        held.append(
            (log_config(quorum.image, topic, A).retention_ms, topic_settings(quorum.image, topic, A)["retention.ms"])
        )
    assert held == [(1000, ("1000", "cluster")), (2000, ("2000", "broker")), (3000, ("3000", "topic"))]


def test_values_as_the_log_takes_them() -> None:
    quorum = SmallQuorum(A)
    create(
        quorum,
        retention_ms="-1",
        cleanup_policy="compact,delete",
        min_cleanable_dirty_ratio="0.25",
        flush="ack",
        flush_ms="9223372036854775807",
        flush_messages="7",
    )
    config = log_config(quorum.image, quorum.image.topics["t"], A)
    assert config.retention_ms is None
    assert config.compacts
    assert config.deletes
    assert config.min_cleanable_dirty_ratio == 0.25
    assert (config.flush, config.flush_ms, config.flush_messages) == ("ack", None, 7)


async def test_a_running_log_takes_a_change_of_its_topic_and_of_the_cluster() -> None:
    quorum = SmallQuorum(A)
    create(quorum)
    broker = OneBroker(quorum)
    await broker.start()
    log = broker.manager.replicas[TopicIdPartition(TOPIC, 0)].log
    alter(quorum, "", log_segment_bytes="5000")
    broker.manager.apply_image(quorum.image)
    assert log.config.segment_bytes == 5000
    alter(quorum, None, segment_bytes="6000")
    broker.manager.apply_image(quorum.image)
    assert log.config.segment_bytes == 6000


def test_the_log_level_follows_the_quorum() -> None:
    quorum, output = SmallQuorum(A), list[str]()
    level = LogLevel(A, "info", output.append)
    for where, value in (("", "debug"), ("1", "error")):
        alter(quorum, where, log_level=value)
        level.follow(quorum.image)
        level.follow(quorum.image)
    quorum.decide(AlterConfigs(None, "1", (), replace=True, level=NEWEST))
    level.follow(quorum.image)
    quorum.decide(AlterConfigs(None, "", (), replace=True, level=NEWEST))
    level.follow(quorum.image)
    assert output == ["debug", "error", "debug", "info"]


@pytest.fixture
def api() -> ConfigsApi:
    quorum = SmallQuorum(A)
    create(quorum)
    return api_of(quorum)


async def described(api: ConfigsApi, topic: str | None, name: str) -> tuple[str, str]:
    entries = (await api.describe(DescribeConfigsRequest(topic))).configs
    return next((entry.value, entry.source) for entry in entries if entry.name == name)


def api_of(quorum: SmallQuorum) -> ConfigsApi:
    broker = OneBroker(quorum)
    broker.manager.image = quorum.image

    class Channel:
        def __init__(self) -> None:
            self.quorum = quorum

        async def commit_index(self) -> int:
            return quorum.image.index

        async def submit(self, body, timeout_s, *, change_id):  # type: ignore[no-untyped-def]
            return quorum.decide(body), quorum.index

    async def wait_applied(index: int, timeout_s: float) -> None:
        broker.manager.image = quorum.image

    controller = ControllerClient(
        manager=broker.manager, machine=quorum.machine, channel=Channel(), wait_applied=wait_applied, timeout_s=5.0
    )  # type: ignore[arg-type]
    return ConfigsApi(manager=broker.manager, controller=controller, settings=Settings(rack="r1"))


async def test_changed_settings_are_described(api: ConfigsApi) -> None:
    await api.alter(AlterConfigsRequest("t", "", (ConfigOp("retention.ms", "set", "5"),)))
    reported = {entry.name: entry for entry in (await api.describe(DescribeConfigsRequest("t"))).configs}
    assert set(reported) == set(tables_at(NEWEST).topic) - {"internal.segment.bytes", "owner"}
    assert (reported["retention.ms"].value, reported["retention.ms"].source) == ("5", "topic")


async def test_a_topic_that_another_broker_has_just_created_is_described(api: ConfigsApi) -> None:
    quorum = api._controller._channel.quorum  # type: ignore[attr-defined]
    quorum.decide(CreateTopic("new", OTHER, assignments=((A,),), configs={"retention.ms": "5"}, level=NEWEST))
    assert "new" not in api._manager.image.topics
    reported = {entry.name: entry.value for entry in (await api.describe(DescribeConfigsRequest("new"))).configs}
    assert reported["retention.ms"] == "5"
    with pytest.raises(ApiError, match="there is no topic missing"):
        await api.describe(DescribeConfigsRequest("missing"))


async def test_a_broker_describes_its_own_settings_beside_the_clusters(api: ConfigsApi) -> None:
    await api.alter(AlterConfigsRequest(None, "", (ConfigOp("log.level", "set", "debug"),)))
    reported = {entry.name: entry for entry in (await api.describe(DescribeConfigsRequest(None, "1"))).configs}
    assert (reported["log.level"].value, reported["log.level"].source) == ("debug", "cluster")
    assert (reported["rack"].value, reported["rack"].source, reported["rack"].read_only) == ("r1", "node", True)
    assert set((await api.describe(DescribeConfigsRequest(None, ""))).configs[0].__struct_fields__)
    cluster = {entry.name for entry in (await api.describe(DescribeConfigsRequest(None, ""))).configs}
    assert cluster == set(tables_at(NEWEST).broker)


@pytest.mark.parametrize("validate_only", [True, False])
@pytest.mark.parametrize(
    ("topic", "key", "value"),
    [("t", "retention.sm", "5"), ("t", "retention.ms", "soon"), (None, "retention.ms", "5"), ("t", "flush", "never")],
)
async def test_a_wrong_change_is_refused_and_changes_nothing(
    api: ConfigsApi, topic: str | None, key: str, value: str, validate_only: bool
) -> None:
    changes = (ConfigOp("segment.bytes" if topic else "log.segment.bytes", "set", "5000"), ConfigOp(key, "set", value))
    before = await api.describe(DescribeConfigsRequest(topic))
    with pytest.raises(ApiError) as refused:
        await api.alter(AlterConfigsRequest(topic, "", changes, validate_only=validate_only))
    assert refused.value.error is ErrorCode.INVALID_CONFIG
    assert key in str(refused.value)
    assert await api.describe(DescribeConfigsRequest(topic)) == before


async def test_a_dry_run_changes_nothing(api: ConfigsApi) -> None:
    before = await api.describe(DescribeConfigsRequest("t"))
    await api.alter(AlterConfigsRequest("t", "", (ConfigOp("retention.ms", "set", "5"),), validate_only=True))
    assert await api.describe(DescribeConfigsRequest("t")) == before


async def test_nobody_knows_that_topic_or_broker(api: ConfigsApi) -> None:
    for request in (DescribeConfigsRequest("nope"), DescribeConfigsRequest(None, "9")):
        with pytest.raises(ApiError):
            await api.describe(request)
    for topic, broker in (("nope", ""), (None, "9")):
        with pytest.raises(ApiError):
            await api.alter(AlterConfigsRequest(topic, broker, (ConfigOp("log.level", "set", "info"),)))


@pytest.mark.parametrize("brokers", [1, 2, 4])
async def test_a_broker_reports_the_default_replication_factor(api: ConfigsApi, brokers: int) -> None:
    """Clients parse the number, and create topics with it."""
    image = api._manager.image
    known = {n: msgspec.structs.replace(image.brokers[A], broker_id=n) for n in range(1, brokers + 1)}
    api._manager.image = msgspec.structs.replace(image, brokers=known)
    reported = {entry.name: entry.value for entry in (await api.describe(DescribeConfigsRequest(None, "1"))).configs}
    for name in ("default.replication.factor", "offsets.topic.replication.factor"):
        assert reported[name] == str(min(3, brokers))


# --- values ----------------------------------------------------------------------------------------------------------

SETTINGS = [
    ("t", "compression.type", "lz4"),
    ("t", "preallocate", "false"),
    ("t", "leader.replication.throttled.replicas", "0:1," * 400 + "0:2"),
    (None, "compression.type", "zstd"),
]


@pytest.mark.parametrize(("topic", "key", "value"), SETTINGS)
async def test_a_setting_is_validated_stored_and_described(
    api: ConfigsApi, topic: str | None, key: str, value: str
) -> None:
    request = AlterConfigsRequest(topic, "", (ConfigOp(key, "set", value),))
    for dry in (True, False):
        await api.alter(msgspec.structs.replace(request, validate_only=dry))
    reported = {entry.name: entry for entry in (await api.describe(DescribeConfigsRequest(topic))).configs}
    assert (reported[key].value, reported[key].source) == (value, "cluster" if topic is None else "topic")
    tables = tables_at(NEWEST)
    assert set(reported) == set(tables.broker if topic is None else tables.topic) - {"internal.segment.bytes", "owner"}


@pytest.mark.parametrize(
    ("whose", "key", "value", "shown"),
    [
        ({"topic": "t"}, "retention.ms", " +5", "5"),
        ({"topic": "t"}, "preallocate", "True", "true"),
        ({"topic": "t"}, "internal.segment.bytes", "100", "100"),
        ({"topic": None}, "compression.zstd.level", "6", "6"),
        ({"topic": None, "group": "g"}, "share.renew.acknowledge.enable", "FALSE", "false"),
    ],
)
async def test_a_value_is_described_in_its_canonical_form(
    api: ConfigsApi, whose: dict[str, str], key: str, value: str, shown: str
) -> None:
    request = AlterConfigsRequest(broker="", changes=(ConfigOp(key, "set", value),), **whose)
    for dry in (True, False):
        await api.alter(msgspec.structs.replace(request, validate_only=dry))
    reported = {entry.name: entry.value for entry in (await api.describe(DescribeConfigsRequest(**whose))).configs}
    assert reported[key] == shown


def test_the_log_understands_the_values_that_kafka_accepts() -> None:
    quorum = SmallQuorum(A)
    create(
        quorum, cleanup_policy="", retention_bytes="-5", min_cleanable_dirty_ratio="1e-4", internal_segment_bytes="99"
    )
    assert log_config(quorum.image, quorum.image.topics["t"], A) == LogConfig(
        cleanup_policy=frozenset(),
        retention_bytes=None,
        min_cleanable_dirty_ratio=0.0001,
        segment_bytes=99,
        has_segment_ms=False,
    )


@pytest.mark.parametrize(("value", "throttled"), [("*,", True), ("0:1,,1:2", True), ("00:01", True), (",", False)])
def test_the_throttle_understands_lists_with_empty_elements(value: str, throttled: bool) -> None:
    assert (0 in throttled_partitions({"list": value}, "list", A)) is throttled


def test_blanks_that_level_2_has_stored_do_not_change_the_meaning() -> None:
    quorum = SmallQuorum(A, level=2)
    quorum.decide(legacy.CreateTopic3("t", TOPIC, 1, 1, configs={"flush": " ack", "compression.type": "gzip "}))
    assert log_config(quorum.image, quorum.image.topics["t"], A) == LogConfig(
        flush="ack", compression_type="gzip", retention_ms=WEEK_MS, has_segment_ms=False
    )
    assert share_limits({"share.isolation.level": " read_committed"}, Settings()).isolation_committed


async def test_every_topic_config_of_kafka_is_listed_with_kafkas_default_and_accepts_it(api: ConfigsApi) -> None:
    expected = kafka_topic_configs()
    assert len(expected) == 37
    reported = {entry.name: entry for entry in (await api.describe(DescribeConfigsRequest("t"))).configs}
    assert {name: reported[name].value for name in expected} == expected | {"retention.ms": "-1"}
    for name, default in expected.items():
        await api.alter(AlterConfigsRequest("t", "", (ConfigOp(name, "set", default),)))
    reported = {entry.name: entry for entry in (await api.describe(DescribeConfigsRequest("t"))).configs}
    assert {name for name, entry in reported.items() if entry.source == "topic"} == set(expected)
    assert {name: reported[name].value for name in expected} == expected


def test_a_topic_can_be_made_with_all_defaults_of_kafka() -> None:
    quorum = SmallQuorum(A)
    create(quorum, **{name.replace(".", "_"): default for name, default in kafka_topic_configs().items()})
    assert quorum.image.topics["t"].configs == kafka_topic_configs()


async def test_booleans_in_pythons_spelling_are_accepted(api: ConfigsApi) -> None:
    change = AlterConfigsRequest("t", "", (ConfigOp("unclean.leader.election.enable", "set", "False"),))
    await api.alter(change)
    assert api._manager.image.topics["t"].configs["unclean.leader.election.enable"] == "false"


async def test_the_brokers_codec_is_that_of_topics_without_their_own(api: ConfigsApi) -> None:
    await api.alter(AlterConfigsRequest(None, "", (ConfigOp("compression.type", "set", "zstd"),)))
    image = api._manager.image
    assert log_config(image, image.topics["t"], A).compression_type == "zstd"
    await api.alter(AlterConfigsRequest("t", "", (ConfigOp("compression.type", "set", "producer"),)))
    image = api._manager.image
    assert log_config(image, image.topics["t"], A).compression_type == "producer"
