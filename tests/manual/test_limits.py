"""The reference's tables of limits have the values of the code."""

import re
from importlib import import_module
from pathlib import Path

import msgspec

from ottla.broker.kafka.codec.messages import BYTES_PER_PARTITION, ELEMENTS_PER_PARTITION
from ottla.broker.settings import Settings
from ottla.protocol.message import CLUSTER_PARTITIONS_MAX, GROUP_SIZE_MAX, TOPIC_PARTITIONS_MAX
from ottla.raft.metadata.topic_decisions import MAX_PARTITIONS, MAX_PARTITIONS_PER_TOPIC

PAGE = (Path(__file__).parents[2] / "docs/reference/limits.md").read_text()
CONSTANTS = {
    "nodes": "raft.metadata.broker_decisions.MAX_BROKERS",
    "voters": "raft.consensus.voter_set.VOTERS_MAX",
    "partitions of a cluster, and so topics": "raft.metadata.topic_decisions.MAX_PARTITIONS",
    "partitions of a topic": "raft.metadata.topic_decisions.MAX_PARTITIONS_PER_TOPIC",
    "replicas of a partition": "raft.metadata.commands.MAX_REPLICAS",
    "characters of a topic's name": "protocol.topic_names.MAX_TOPIC_NAME",
    "configs that one request changes": "raft.metadata.config_decisions.CONFIGS_MAX",
    "bytes of one change of the metadata": "raft.metadata.commands.MAX_COMMAND_BYTES",
    "bytes of a response to the SDK": "protocol.frames.RESPONSE_FRAME_BYTES_MAX",
    "bytes of a batch after decompression": "log.batch.batch_format.MAX_DECOMPRESSED_BYTES",
    "records in a batch": "log.batch.batch_format.BATCH_RECORDS_MAX",
    "headers in a batch": "log.batch.batch_format.BATCH_HEADERS_MAX",
    "headers of a record": "log.batch.batch_format.RECORD_HEADERS_MAX",
    "producers that a partition [remembers](guarantees.md#retries)": "log.partition.producer_state.PRODUCERS_MAX",
    "elements of a Kafka request": "protocol.primitives.ELEMENTS_MAX",
    "elements of a Kafka request about groups": "broker.kafka.codec.messages.GROUP_ELEMENTS_MAX",
    "share sessions of Kafka clients on a node": "broker.kafka.request_context.SESSIONS_MAX",
    "groups with configs of their own": "raft.metadata.group_config_decisions.GROUPS_MAX",
    "bytes of a group id": "protocol.message.GROUP_ID_BYTES_MAX",
    "characters of a group's name in the SDK": "client.cluster.limits.GROUP_MAX",
    "characters of a subscription's pattern": "protocol.topic_patterns.PATTERN_CHARACTERS_MAX",
    "bytes that one change of a group stores": "broker.server.coordinators.OFFSETS_TOPIC_CONFIGS",
    "bytes of a transaction's list of partitions": "broker.server.coordinators.TRANSACTION_TOPIC_CONFIGS",
    "keys with unfinished jobs in a partition of a queue": "protocol.jobs.KEYS_MAX",
    "keys whose dead letters were retried singly, while older ones wait": "client.dead_letters.MARKED_KEYS_MAX",
    "users": "raft.metadata.security.decisions.USERS_MAX",
    "ACL entries": "raft.metadata.security.decisions.ACLS_MAX",
    "tokens": "raft.metadata.security.decisions.TOKENS_MAX",
    "entities with quotas": "raft.metadata.image.QUOTAS_MAX",
    "characters of a schema": "broker.coordinator.schemas.requests.TEXT_MAX",
    "records in one HTTP request": "broker.http.record_json.RECORDS_MAX",
    "partitions of one HTTP search": "broker.http.rest.search.PARTITIONS_MAX",
    "records in a page of a key's history over HTTP": "protocol.keys.HISTORY_PAGE_MAX",
    "tasks of a connector": "connect.workers.properties.TASKS_MAX",
    "groups of a node whose lag is measured": "broker.progress.monitor.GROUPS_MAX",
    "problems with the same code in a diagnosis": "broker.diagnosis.findings.ALIKE_MAX",
    "partitions of these groups together": "broker.progress.monitor.OFFSETS_MAX",
    "partitions of one such group": "broker.progress.monitor.GROUP_OFFSETS_MAX",
    "groups in a node's `/metrics`": "broker.progress.metrics.COLLECTED_GROUPS_MAX",
    "offsets of the groups in a node's `/metrics`": "broker.progress.metrics.COLLECTED_OFFSETS_MAX",
    "series of `/metrics/kafka`": "broker.metrics.kafka_names.SERIES_MAX",
    "queues with metrics on a node": "broker.share.share_partition_manager.QUEUES_MAX",
    "topics in `ottla top`": "cli.cluster.top.TOPICS_MAX",
    "groups in `ottla top`": "cli.cluster.top.GROUPS_MAX",
    "queues that the diagnosis examines": "broker.http.program_states.QUEUE_GROUPS_MAX",
    "problems in `GET /v1/cluster`": "broker.http.rest.cluster.PROBLEMS_MAX",
    "rows in a page of the HTTP API": "broker.http.rest.context.LIMIT_MAX",
    "versions in a page of `GET /schemas`": "broker.coordinator.schemas.reads.LISTED_MAX",
    "topics, partitions and options of a user's event streams on a node": "broker.http.event_tails.TAILS_MAX",
    "partitions of a topic whose events have ids": "broker.http.event_ids.PARTITIONS_MAX",
}


def in_the_code(limit: str) -> int:
    """Return a limit's constant, or the default of the setting with which its name ends."""
    if limit not in CONSTANTS:
        return int(getattr(Settings(), limit.split("`")[-2].replace(".", "_")))
    module, _, name = CONSTANTS[limit].rpartition(".")
    value = getattr(import_module(f"ottla.{module}"), name)
    return value if isinstance(value, int) else int(dict(value)["max.message.bytes"])


def test_each_value_is_that_of_the_code() -> None:
    rows = re.findall(r"^\| (.+?) \| ([\d,]+)( MiB)? \|", PAGE, re.MULTILINE)
    documented = {limit: int(number.replace(",", "")) << (20 if unit else 0) for limit, number, unit in rows}
    assert documented.keys() >= CONSTANTS.keys()
    assert documented == {limit: in_the_code(limit) for limit in documented}
    assert f"by {BYTES_PER_PARTITION} bytes and {ELEMENTS_PER_PARTITION} elements" in " ".join(PAGE.split())


def test_messages_carry_what_the_cluster_allows() -> None:
    assert TOPIC_PARTITIONS_MAX >= MAX_PARTITIONS_PER_TOPIC
    assert CLUSTER_PARTITIONS_MAX >= MAX_PARTITIONS
    for field in msgspec.inspect.type_info(Settings).fields:
        if field.name.startswith("group") and field.name.endswith("max_size"):
            assert field.type.le <= GROUP_SIZE_MAX
