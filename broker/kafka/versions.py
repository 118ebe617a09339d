"""The supported Kafka APIs, each with its range of versions and its first flexible version (KIP-482).

The advertised versions are the supported ones, except for Produce. They match one Kafka release, because clients infer
the broker's release from the newest versions of some APIs. The oldest versions are those of Kafka 4 (KIP-896).
"""

from enum import IntEnum
from typing import NamedTuple


class ApiKey(IntEnum):
    """Kafka's api keys: the numbers of its requests."""

    PRODUCE = 0
    FETCH = 1
    LIST_OFFSETS = 2
    METADATA = 3
    OFFSET_COMMIT = 8
    OFFSET_FETCH = 9
    FIND_COORDINATOR = 10
    JOIN_GROUP = 11
    HEARTBEAT = 12
    LEAVE_GROUP = 13
    SYNC_GROUP = 14
    DESCRIBE_GROUPS = 15
    LIST_GROUPS = 16
    SASL_HANDSHAKE = 17
    API_VERSIONS = 18
    CREATE_TOPICS = 19
    DELETE_TOPICS = 20
    DELETE_RECORDS = 21
    INIT_PRODUCER_ID = 22
    OFFSET_FOR_LEADER_EPOCH = 23
    ADD_PARTITIONS_TO_TXN = 24
    ADD_OFFSETS_TO_TXN = 25
    END_TXN = 26
    WRITE_TXN_MARKERS = 27
    TXN_OFFSET_COMMIT = 28
    DESCRIBE_ACLS = 29
    CREATE_ACLS = 30
    DELETE_ACLS = 31
    DESCRIBE_CONFIGS = 32
    ALTER_CONFIGS = 33
    ALTER_REPLICA_LOG_DIRS = 34
    DESCRIBE_LOG_DIRS = 35
    SASL_AUTHENTICATE = 36
    CREATE_PARTITIONS = 37
    DELETE_GROUPS = 42
    ELECT_LEADERS = 43
    INCREMENTAL_ALTER_CONFIGS = 44
    ALTER_PARTITION_REASSIGNMENTS = 45
    LIST_PARTITION_REASSIGNMENTS = 46
    OFFSET_DELETE = 47
    DESCRIBE_CLIENT_QUOTAS = 48
    ALTER_CLIENT_QUOTAS = 49
    DESCRIBE_USER_SCRAM_CREDENTIALS = 50
    ALTER_USER_SCRAM_CREDENTIALS = 51
    DESCRIBE_QUORUM = 55
    DESCRIBE_CLUSTER = 60
    DESCRIBE_PRODUCERS = 61
    DESCRIBE_TRANSACTIONS = 65
    LIST_TRANSACTIONS = 66
    CONSUMER_GROUP_HEARTBEAT = 68
    CONSUMER_GROUP_DESCRIBE = 69
    GET_TELEMETRY_SUBSCRIPTIONS = 71
    PUSH_TELEMETRY = 72
    LIST_CONFIG_RESOURCES = 74
    DESCRIBE_TOPIC_PARTITIONS = 75
    SHARE_GROUP_HEARTBEAT = 76
    SHARE_GROUP_DESCRIBE = 77
    SHARE_FETCH = 78
    SHARE_ACKNOWLEDGE = 79
    STREAMS_GROUP_HEARTBEAT = 88
    STREAMS_GROUP_DESCRIBE = 89
    DESCRIBE_SHARE_GROUP_OFFSETS = 90
    ALTER_SHARE_GROUP_OFFSETS = 91
    DELETE_SHARE_GROUP_OFFSETS = 92


OF_WHOLE_GROUPS = frozenset(
    {
        ApiKey.JOIN_GROUP,
        ApiKey.SYNC_GROUP,
        ApiKey.OFFSET_COMMIT,
        ApiKey.OFFSET_FETCH,
        ApiKey.TXN_OFFSET_COMMIT,
        ApiKey.FIND_COORDINATOR,
        ApiKey.DESCRIBE_GROUPS,
        ApiKey.CONSUMER_GROUP_DESCRIBE,
        ApiKey.SHARE_GROUP_DESCRIBE,
        ApiKey.STREAMS_GROUP_DESCRIBE,
        ApiKey.DELETE_GROUPS,
        ApiKey.DESCRIBE_TRANSACTIONS,
    }
)
"""Requests that grow with a group's members, or with the number of groups, and so may be as large as Produce."""


OF_LOGINS = frozenset({ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE})
"""Requests by which clients log in."""


class VersionRange(NamedTuple):
    """The served versions of a request. ``flexible`` is the first version with compact lengths and tagged fields.

    ``flexible`` is larger than ``newest`` if no served version is flexible.
    """

    oldest: int
    newest: int
    flexible: int


SUPPORTED_VERSIONS: dict[ApiKey, VersionRange] = {
    ApiKey.PRODUCE: VersionRange(3, 12, 9),
    ApiKey.FETCH: VersionRange(4, 17, 12),
    ApiKey.LIST_OFFSETS: VersionRange(1, 10, 6),
    ApiKey.METADATA: VersionRange(0, 13, 9),
    ApiKey.OFFSET_COMMIT: VersionRange(2, 10, 8),
    ApiKey.OFFSET_FETCH: VersionRange(1, 10, 6),
    ApiKey.FIND_COORDINATOR: VersionRange(0, 6, 3),
    ApiKey.JOIN_GROUP: VersionRange(0, 9, 6),
    ApiKey.HEARTBEAT: VersionRange(0, 4, 4),
    ApiKey.LEAVE_GROUP: VersionRange(0, 5, 4),
    ApiKey.SYNC_GROUP: VersionRange(0, 5, 4),
    ApiKey.DESCRIBE_GROUPS: VersionRange(0, 6, 5),
    ApiKey.LIST_GROUPS: VersionRange(0, 5, 3),
    ApiKey.SASL_HANDSHAKE: VersionRange(0, 1, 2),
    ApiKey.API_VERSIONS: VersionRange(0, 4, 3),
    ApiKey.CREATE_TOPICS: VersionRange(2, 7, 5),
    ApiKey.DELETE_TOPICS: VersionRange(1, 6, 4),
    ApiKey.DELETE_RECORDS: VersionRange(0, 2, 2),
    ApiKey.INIT_PRODUCER_ID: VersionRange(0, 5, 2),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: VersionRange(2, 4, 4),
    ApiKey.ADD_PARTITIONS_TO_TXN: VersionRange(0, 3, 3),
    ApiKey.ADD_OFFSETS_TO_TXN: VersionRange(0, 4, 3),
    ApiKey.END_TXN: VersionRange(0, 5, 3),
    ApiKey.WRITE_TXN_MARKERS: VersionRange(1, 2, 1),
    ApiKey.TXN_OFFSET_COMMIT: VersionRange(0, 5, 3),
    ApiKey.DESCRIBE_ACLS: VersionRange(1, 3, 2),
    ApiKey.CREATE_ACLS: VersionRange(1, 3, 2),
    ApiKey.DELETE_ACLS: VersionRange(1, 3, 2),
    ApiKey.DESCRIBE_CONFIGS: VersionRange(1, 4, 4),
    ApiKey.ALTER_CONFIGS: VersionRange(0, 2, 2),
    ApiKey.ALTER_REPLICA_LOG_DIRS: VersionRange(1, 2, 2),
    ApiKey.DESCRIBE_LOG_DIRS: VersionRange(1, 4, 2),
    ApiKey.SASL_AUTHENTICATE: VersionRange(0, 2, 2),
    ApiKey.CREATE_PARTITIONS: VersionRange(0, 3, 2),
    ApiKey.DELETE_GROUPS: VersionRange(0, 2, 2),
    ApiKey.ELECT_LEADERS: VersionRange(0, 2, 2),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: VersionRange(0, 1, 1),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: VersionRange(0, 1, 0),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: VersionRange(0, 0, 0),
    ApiKey.OFFSET_DELETE: VersionRange(0, 0, 1),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: VersionRange(0, 1, 1),
    ApiKey.ALTER_CLIENT_QUOTAS: VersionRange(0, 1, 1),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: VersionRange(0, 0, 0),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: VersionRange(0, 0, 0),
    ApiKey.DESCRIBE_QUORUM: VersionRange(0, 2, 0),
    ApiKey.DESCRIBE_CLUSTER: VersionRange(0, 2, 0),
    ApiKey.DESCRIBE_PRODUCERS: VersionRange(0, 0, 0),
    ApiKey.DESCRIBE_TRANSACTIONS: VersionRange(0, 0, 0),
    ApiKey.LIST_TRANSACTIONS: VersionRange(0, 2, 0),
    ApiKey.CONSUMER_GROUP_HEARTBEAT: VersionRange(0, 1, 0),
    ApiKey.CONSUMER_GROUP_DESCRIBE: VersionRange(0, 1, 0),
    ApiKey.GET_TELEMETRY_SUBSCRIPTIONS: VersionRange(0, 0, 0),
    ApiKey.PUSH_TELEMETRY: VersionRange(0, 0, 0),
    ApiKey.LIST_CONFIG_RESOURCES: VersionRange(0, 1, 0),
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: VersionRange(0, 0, 0),
    ApiKey.SHARE_GROUP_HEARTBEAT: VersionRange(1, 1, 0),
    ApiKey.SHARE_GROUP_DESCRIBE: VersionRange(1, 1, 0),
    ApiKey.SHARE_FETCH: VersionRange(1, 2, 0),
    ApiKey.SHARE_ACKNOWLEDGE: VersionRange(1, 2, 0),
    ApiKey.STREAMS_GROUP_HEARTBEAT: VersionRange(0, 0, 0),
    ApiKey.STREAMS_GROUP_DESCRIBE: VersionRange(0, 0, 0),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: VersionRange(0, 1, 0),
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: VersionRange(0, 0, 0),
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: VersionRange(0, 0, 0),
}


PRODUCE_ADVERTISED_FROM = 0
"""The oldest version of Produce that ApiVersions names, as in Kafka 4 (KAFKA-18659).

Up to release 2.10, librdkafka compresses only if version 0 is named. Versions below the served ones get an error.
"""


OF_TELEMETRY = frozenset({ApiKey.GET_TELEMETRY_SUBSCRIPTIONS, ApiKey.PUSH_TELEMETRY})
"""Requests that ApiVersions names only if the node subscribes to its clients' metrics, as in Kafka."""


JOINS_SINCE = {ApiKey.PRODUCE: 12, ApiKey.TXN_OFFSET_COMMIT: 5}
"""First versions in which a producer's request adds its partitions to the transaction by itself (KIP-890)."""


def advertised(key: ApiKey) -> tuple[int, int]:
    """Return an API's oldest and newest advertised version."""
    supported = SUPPORTED_VERSIONS[key]
    return PRODUCE_ADVERTISED_FROM if key is ApiKey.PRODUCE else supported.oldest, supported.newest


def is_flexible(key: ApiKey, version: int) -> bool:
    """Return whether this version of a request and its response has compact lengths and tagged fields."""
    return version >= SUPPORTED_VERSIONS[key].flexible
