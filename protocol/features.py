"""The minimum feature level that each feature requires.

A feature level is what all members of a cluster understand, like Kafka's ``metadata.version``. During an upgrade, nodes
use nothing that the older release would not know. The levels of the quorum's commands are defined in
raft/metadata/feature_levels.py. docs/internals/contributing.md explains how to add a feature.
"""

from collections.abc import Mapping
from typing import TypeVar

T = TypeVar("T")


def at_level(by_first_level: Mapping[int, T], level: int) -> T:
    """Return the entry that applies at a feature level: the one with the highest key that is not above it."""
    return by_first_level[max(first for first in by_first_level if first <= level)]


# --- level 2 ---------------------------------------------------------------------------------------------------------

TRANSACTIONS_LEVEL = 2
SHARE_GROUPS_LEVEL = 2
STREAMS_GROUPS_LEVEL = 2
SCHEMA_REGISTRY_LEVEL = 2
CONFIG_TABLES_LEVEL = 2
"""Topics and brokers have the configs of the second table, and AlterConfigs/2 changes them."""
NODE_REQUESTS_LEVEL = 2
"""All nodes know the requests for each other's metrics and clients."""
DIRECTORY_MOVES_LEVEL = 2
"""A release of level 1 would take the two directories of an interrupted move for two logs."""
REPLICA_RETURN_LEVEL = 2
"""A damaged replica can return without a restart of its node."""
RETIRE_NODE_LEVEL = 2
"""A decommissioned node can be removed from the metadata."""
VOTER_CHANGES_LEVEL = 2
"""The voters can change. Older releases use the initial voters, whatever the log contains."""
UNSAFE_RECOVERY_LEVEL = 2
"""A lost quorum can be recovered. Older releases would start on the directory and follow the old quorum."""

# --- level 3 ---------------------------------------------------------------------------------------------------------

CANONICAL_CONFIGS_LEVEL = 3
"""Configs are stored in canonical form, by the newest versions of the commands and the third table."""
READ_INDEX_LEVEL = 3
"""Nodes read current metadata without a log entry. Older releases end a stream that brings a ReadIndexRequest."""
NEGATIVE_OFFSETS_LEVEL = 3
"""Negative committed offsets are stored. Older nodes would give them to the SDK as positions."""
OWN_PASSWORD_LEVEL = 3
"""Users may change their own passwords."""
EVENT_ID_STATES_LEVEL = 3
"""The ids of server-sent events have the form that older nodes cannot read."""
REPLACED_LOGS_LEVEL = 3
"""Log directories record which damaged logs were replaced."""
SCHEMA_OWNERS_LEVEL = 3
"""Every node that leads the registry knows the request for the owners of a schema."""
SCHEMA_DRY_RUN_LEVEL = 3
"""Every node that leads the registry knows dry runs."""
LENIENT_SCHEMAS_LEVEL = 3
"""The registry stores schemas that a node of level 2 could not parse."""
AUTO_BALANCE_LEVEL = 3
"""The controller moves replicas by itself, and the metadata has successors of brokers and pinned partitions."""
REMOTE_STORAGE_LEVEL = 3
"""Tiered storage: the metadata has a store's id, and pointers to remote records."""

# --- level 4 ---------------------------------------------------------------------------------------------------------

TXN_CRC_LEVEL = 4
"""The transaction index of a sealed segment has a file with its CRC."""
REMOVAL_NOTICE_LEVEL = 4
"""Logs store below which offset compaction has removed tombstones and markers, and leaders tell their followers."""
REPLICA_COMPARISON_LEVEL = 4
"""All nodes know the requests of a scrub."""
LOG_STARTS_LEVEL = 4
"""Each log directory has a checkpoint of log start offsets, even an empty one. So a missing one was lost."""
CLOSED_LOGS_LEVEL = 4
"""The clean-shutdown file has the topic id of each log, from which a missing ``partition.metadata`` is restored."""
WAL_END_LEVEL = 4
"""``wal.made`` names the newest file of the Raft log, and its size."""
DELETED_TOPICS_LEVEL = 4
"""The metadata keeps the name, the configs and the pointers of a deleted topic until the remote store has them."""
DETACHED_POINTERS_LEVEL = 4
"""Turning tiering off keeps the records that are on the disks."""
IDENTITY_CRC_LEVEL = 4
"""``identity.json`` has a CRC."""
REPEATED_RESTORE_LEVEL = 4
"""A restore can advance the pointer of a partition that was restored before."""

# --- level 5 ---------------------------------------------------------------------------------------------------------

CONFIG_COMMANDS_LEVEL = 5
"""The commands that create topics and alter configs name the level by whose tables they are decided."""
SECURED_START_LEVEL = 5
"""A cluster can begin in mode on."""
TWO_PASSWORDS_LEVEL = 5
"""A user's old password can stay valid beside the new one."""
ISR_BATCHES_LEVEL = 5
"""One command changes the ISRs of many partitions."""
LARGE_CLUSTERS_LEVEL = 5
"""A cluster has up to 250,000 partitions, and only the controller places those of large topics."""
MIRROR_LEVEL = 5
"""Topics have origins, and may be mirrored."""
STORED_REASONS_LEVEL = 5
"""The share coordinator stores why a job is dead-lettered, until its dead letter is written."""
POSTPONE_LEVEL = 5
"""Every leader knows the acknowledgement that delays a job without using an attempt."""
ACL_NETWORKS_LEVEL = 5
"""Every node compares the hosts of ACL entries by value, and knows networks. Older ones would ignore such a denial."""
PATTERN_IDENTITIES_LEVEL = 5
"""Every coordinator resolves a pattern with the permissions of its member, whose identity it stores."""

# --- level 6 ---------------------------------------------------------------------------------------------------------

KEPT_PARTITIONS_LEVEL = 6
"""A transaction coordinator may keep the partitions of a committed transaction for the producer's next one."""
REPLICA_PUSH_LEVEL = 6
"""Leaders push backlogs to their followers, which confirm them with receipts."""
DEMOTION_LEVEL = 6
"""Nodes probe each other, and the metadata marks a half-working node as degraded."""
LAST_TIME_LEVEL = 6
"""A node without another machine to compare its clock with stores its time for its next start."""
BACKUP_TIME_LEVEL = 6
"""A node stores the time of the last backup."""
DELAY_BUCKETS_LEVEL = 6
"""The share coordinator stores buckets of delayed jobs."""
STORED_FAILURES_LEVEL = 6
"""The share coordinator stores how many attempts of a job have failed without an expired lock."""
TRASH_LEVEL = 6
"""The metadata has the trash, and topics can be protected."""
SITE_LEVEL = 6
"""The metadata has the cluster's role and term."""
BACKLOGS_LEVEL = 6
"""Leaders tell coordinators the age of a group's backlog, and when retention deletes it."""
HISTORY_LEVEL = 6
"""Nodes copy their history to each other, and query each other's."""
HTTP_CERTIFICATES_LEVEL = 6
"""The HTTP ports can require client certificates."""
