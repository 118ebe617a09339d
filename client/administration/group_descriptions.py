"""Descriptions of consumer groups, as objects and as JSON documents. The command line and HTTP share the documents."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from ottla.common.figures import exact
from ottla.log.model import BrokerId, Offset, TopicPartitionKey
from ottla.protocol.group_admin import ListedGroup
from ottla.protocol.message import CONSUMER
from ottla.protocol.progress import Progress, total

from .progress_texts import json_of


@dataclass(frozen=True, slots=True)
class GroupList:
    """The groups of a cluster, sorted by name.

    ``unanswered`` has the brokers that did not respond, with the reason. Groups that they coordinate may be missing.
    """

    groups: tuple[ListedGroup, ...]
    unanswered: Mapping[BrokerId, str]


@dataclass(frozen=True, slots=True)
class GroupPartition:
    """A group's progress in one partition.

    * ``committed``: the offset of the next record to read, or None without a commit. In a share group, it is the first
      unfinished record.
    * ``end``: the high watermark, or None if the leader did not respond.
    * ``lag``: the number of retained records from ``committed`` to ``end``; without a commit, all retained records.
      None if the leader did not respond. In a share group, finished records do not count. Transaction markers and
      aborted records do not count either, unless ``progress.lag_bound`` is "at-most".
    * ``member``: the id of the member that the partition is assigned to, or None. Always None in a share group.
    * ``pending``: a newer offset that counts once its transaction is committed, or None.
    * ``progress``: how old the backlog is, how fast it is read, and what has expired.
    """

    topic: str
    partition: int
    committed: Offset | None
    end: Offset | None
    lag: int | None
    member: str | None
    metadata: str = ""
    pending: Offset | None = None
    progress: Progress | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class GroupMember:
    """A member of a group.

    * ``epoch``: its member epoch, None in a classic group.
    * ``partitions``: its assignment. While a classic group rebalances, it is the last one or empty. None if a
      classic member's assignment is not in the format of Kafka's consumers, as in a group of Kafka Connect.
    * ``protocol``: "consumer", "classic", "share" or "streams". A consumer group can have classic members during a
      migration.
    * ``pattern``: the regular expression of its subscription, if any. None with the classic protocol.
    * ``host``: its IP address as the coordinator sees it, or None if that is not known.
    """

    member_id: str
    instance_id: str | None
    client_id: str
    epoch: int | None
    partitions: tuple[TopicPartitionKey, ...] | None
    protocol: str = "classic"
    pattern: str | None = None
    host: str | None = None


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A group with its members and offsets.

    ``group_type`` is ``classic``, ``consumer``, ``share`` or ``streams``. ``epoch`` is the generation or the group
    epoch.
    """

    group_id: str
    group_type: str
    state: str
    epoch: int
    assignor: str
    members: tuple[GroupMember, ...]
    partitions: tuple[GroupPartition, ...]

    @property
    def lag(self) -> int:
        """The total lag of the partitions whose lag is known."""
        return sum(partition.lag or 0 for partition in self.partitions)

    @property
    def known_lag(self) -> int | None:
        """The total lag, or None if that of a partition is unknown."""
        return None if any(partition.lag is None for partition in self.partitions) else self.lag

    @property
    def progress(self) -> Progress | None:
        """The sum of the partitions' progress, or None if the group has no partitions."""
        parts = [partition.progress for partition in self.partitions if partition.progress is not None]
        return total(parts) if parts else None


@dataclass(frozen=True, slots=True)
class ProgressList:
    """The progress of groups, summed by group and topic.

    Unless ``has_all_groups``, some are missing because their coordinators have not reported them.
    """

    progress: tuple[Progress, ...]
    has_all_groups: bool


@dataclass(frozen=True, slots=True)
class OffsetChange:
    """The reset of a group's offset in one partition.

    ``before`` is the old committed offset or None, ``after`` the new one. ``start`` and ``end`` are the partition's log
    start offset and high watermark.
    """

    topic: str
    partition: int
    before: Offset | None
    after: Offset
    start: Offset
    end: Offset

    @property
    def lag(self) -> int:
        """The number of offsets from the new offset to the end."""
        return self.end - self.after


def with_progress(partition: GroupPartition, progress: Progress) -> GroupPartition:
    """Return a partition with the figures of its progress record."""
    return replace(partition, end=progress.end, lag=progress.known_lag, progress=progress)


def listed_document(group: ListedGroup) -> dict[str, Any]:
    """Return a listed group as a JSON document."""
    return {
        "group": group.group_id,
        "type": group.group_type,
        "state": group.state,
        "members": group.members,
        "protocol_type": group.protocol_type,
    }


def group_document(group: GroupDescription, now_ms: int) -> dict[str, Any]:
    """Return a group's full description as a JSON document."""
    progress = group.progress
    return {
        "group": group.group_id,
        "type": group.group_type,
        "state": group.state,
        "epoch": group.epoch,
        "assignor": group.assignor,
        "lag": group.lag,
        "lag_bound": "exact" if progress is None else progress.lag_figure.bound,
        "progress": json_of(progress, now_ms),
        "members": [_member_document(member) for member in group.members],
        "partitions": [_partition_document(partition, now_ms) for partition in group.partitions],
    }


def classic_members(group: GroupDescription) -> int:
    """Count the members of a ``consumer`` group that still use the classic protocol. Other group types return 0."""
    return sum(member.protocol == "classic" for member in group.members) if group.group_type == CONSUMER else 0


def _member_document(member: GroupMember) -> dict[str, Any]:
    return {
        "member": member.member_id,
        "instance": member.instance_id,
        "client": member.client_id,
        "host": member.host,
        "epoch": member.epoch,
        "protocol": member.protocol,
        "pattern": member.pattern,
        "partitions": None if member.partitions is None else [f"{t}-{n}" for t, n in member.partitions],
    }


def _partition_document(partition: GroupPartition, now_ms: int) -> dict[str, Any]:
    return {
        "topic": partition.topic,
        "partition": partition.partition,
        "committed": partition.committed,
        "end": partition.end,
        **(exact(partition.lag) if partition.progress is None else partition.progress.whole_lag).fields("lag"),
        "member": partition.member,
        "metadata": partition.metadata,
        "pending": partition.pending,
        "progress": json_of(partition.progress, now_ms),
    }


def without_coordinator(topic: str, leaderless: Iterable[tuple[int, BrokerId]]) -> dict[BrokerId, str]:
    """Explain why a listing is incomplete: these partitions of a coordinator's topic have no leader.

    ``leaderless`` has each partition's number and first replica. The messages are keyed by that broker.
    """
    return {broker: f"there is no leader of {topic}-{number}." for number, broker in leaderless}
