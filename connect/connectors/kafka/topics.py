"""Reads the partitions, offsets and configs of Kafka topics, and creates matching topics in Ottla."""

import asyncio
import logging
import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from confluent_kafka import IsolationLevel, KafkaError, KafkaException, TopicCollection, TopicPartition, admin

from ottla.client import Client, OttlaError, TopicExists, TopicNotFound
from ottla.client.spi.cluster import grow_copy
from ottla.common.owners import OWNER

from ...tasks.internal_topics import config_if_allowed

exports: Any = admin  # it does not declare all that it exports
log = logging.getLogger("ottla.connect")

RESPONSE_TIMEOUT_S = 30.0
NO_ID = "A" * 22
"""The id of every topic of a broker that has no topic ids."""
INHERITED = (
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
)
"""These settings decide which records a topic accepts and keeps, so even a broker's defaults for them are copied."""
TIMESTAMP_TYPE = "message.timestamp.type"
AGE_LIMITS = ("message.timestamp.before.max.ms", "message.timestamp.difference.max.ms")
NO_LIMIT = str(2**63 - 1)
KafkaPartition = tuple[str, int]


class KafkaTopic(NamedTuple):
    """A topic of the Kafka cluster."""

    id: str
    partitions: int
    offline: frozenset[int]  # the partitions without a leader


async def described(kafka: admin.AdminClient, names: Iterable[str]) -> dict[str, KafkaTopic]:
    """Describe these Kafka topics, by name. Topics that do not exist are left out. Raises KafkaException."""
    if not (wanted := list(names)):
        return {}
    found = {}
    for name, response in (
        await results_of(kafka.describe_topics(TopicCollection(wanted), request_timeout=RESPONSE_TIMEOUT_S))
    ).items():
        if not isinstance(response, KafkaException):
            offline = frozenset(each.id for each in response.partitions if each.leader is None or each.leader.id < 0)
            found[name] = KafkaTopic(str(response.topic_id), len(response.partitions), offline)
        elif response.args[0].code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
            raise response
    return found


async def offsets_of(
    kafka: admin.AdminClient, partitions: Iterable[KafkaPartition], which: str, timeout_s: float
) -> dict[KafkaPartition, int]:
    """Return each partition's "start", "stable" (LSO) or "end" offset. Partitions with an error are left out."""
    spec = exports.OffsetSpec.earliest() if which == "start" else exports.OffsetSpec.latest()
    if not (request := {TopicPartition(*each): spec for each in partitions}):
        return {}
    isolation = IsolationLevel.READ_COMMITTED if which == "stable" else IsolationLevel.READ_UNCOMMITTED
    responses = await results_of(kafka.list_offsets(request, isolation_level=isolation, request_timeout=timeout_s))
    return {
        (each.topic, each.partition): response.offset
        for each, response in responses.items()
        if not isinstance(response, KafkaException) and response.offset >= 0
    }


async def results_of(futures: dict[Any, Any]) -> dict[Any, Any]:
    """Return the result of each future, or its KafkaException."""
    responses = await asyncio.gather(*map(asyncio.wrap_future, futures.values()), return_exceptions=True)
    for response in responses:
        if isinstance(response, BaseException) and not isinstance(response, KafkaException):
            raise response
    return dict(zip(futures, responses, strict=True))


async def configs_of(kafka: admin.AdminClient, names: Iterable[str]) -> dict[str, dict[str, str]]:
    """Return the config overrides of each Kafka topic that exists.

    The timestamp type and the configs in INHERITED, such as retention, are included even if they are broker defaults.
    """
    if not (request := [exports.ConfigResource(exports.ConfigResource.Type.TOPIC, name) for name in names]):
        return {}
    own, configs = exports.ConfigSource.DYNAMIC_TOPIC_CONFIG.value, {}
    responses = await results_of(kafka.describe_configs(request, request_timeout=RESPONSE_TIMEOUT_S))
    for resource, response in responses.items():
        if not isinstance(response, KafkaException):
            configs[resource.name] = {
                each.name: each.value
                for each in response.values()
                if each.name != OWNER  # the copy of another Ottla cluster's topic is the user's
                if each.value is not None and (each.source == own or each.name in (*INHERITED, TIMESTAMP_TYPE))
            }
        elif response.args[0].code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
            raise response
    return configs


def deferred(config: dict[str, str]) -> dict[str, str]:
    """Return the settings that a copy must not get before the cutover: they would replace or refuse old timestamps."""
    found = {name: config[name] for name in AGE_LIMITS if config.get(name, NO_LIMIT) != NO_LIMIT}
    return found | ({TIMESTAMP_TYPE: "LogAppendTime"} if config.get(TIMESTAMP_TYPE) == "LogAppendTime" else {})


def assignments(config: dict[str, str]) -> str:
    """Return settings as the arguments of `ottla topic set`."""
    return " ".join(f"{name}={value}" for name, value in config.items())


def differences(name: str, wanted: Mapping[str, str], here: Mapping[str, str | None]) -> list[str]:
    """Return a message for each setting in which a topic's copy differs, with the command that corrects it."""
    return [
        f"{name} has {key}={here[key]}, and differs from Kafka's without: ottla topic set {name} {key}={value}"
        for key, value in sorted(wanted.items())
        if here.get(key, value) != value
    ]


async def copy_id(client: Client, name: str) -> str | None:
    """Return the id of an Ottla topic, or None if it does not exist."""
    try:
        return str((await client.admin.describe_topic(name)).topic_id)
    except TopicNotFound:
        return None


def _for_copy(config: dict[str, str]) -> dict[str, str]:
    later = deferred(config)
    return {key: value for key, value in config.items() if key not in later} | {TIMESTAMP_TYPE: "CreateTime"}


async def create_topic(client: Client, name: str, partitions: int, original: dict[str, str]) -> None:
    """Create the Ottla copy of a Kafka topic whose config is ``original``, or add partitions to an existing copy."""
    config, later = _for_copy(original), deferred(original)
    while True:
        try:
            await client.admin.create_topic(name, partitions=partitions, config=config)
        except TopicExists:
            if len((await client.admin.describe_topic(name)).partitions) < partitions:
                await grow_copy(client.cluster, name, partitions)
            await log_differences(client, name, original)
            return
        except OttlaError as error:
            unknown = next((setting for setting in re.findall(r"\w+(?:\.\w+)+", str(error)) if setting in config), None)
            if unknown is None:
                raise
            log.warning("%s is created without %s=%s: %s", name, unknown, config.pop(unknown), error)
        else:
            if later:
                log.info("%s is created without %s, so that records keep their timestamps", name, assignments(later))
            return


async def log_differences(client: Client, name: str, original: dict[str, str]) -> None:
    """Warn of each config in which the copied topic ``name`` differs from the ``original`` in Kafka.

    Nothing is changed: an operator may have set these configs, and copying a lowered retention would delete records.
    """
    here = await config_if_allowed(client, name, "compare the settings") or {}
    for line in differences(name, _for_copy(original), here):
        log.warning("%s", line)
