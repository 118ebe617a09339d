"""The JSON bodies of the REST API's requests and responses. A value that is currently unknown is null."""

from typing import Any

import msgspec

from ottla.common.figures import Bound
from ottla.protocol.problems import Fact, Severity
from ottla.protocol.progress import Kind, Status


class Problem(msgspec.Struct, kw_only=True):
    """An error (RFC 9457)."""

    type: str
    title: str
    status: int
    code: str
    detail: str
    hint: str
    retriable: bool
    reason: str | msgspec.UnsetType = msgspec.UNSET
    facts: dict[str, Any] | msgspec.UnsetType = msgspec.UNSET


class Unanswered(msgspec.Struct):
    """A node whose part of the response is missing."""

    node: int
    problem: str


class Finding(msgspec.Struct):
    """A problem and its remedy. ``about`` names a node, topic or partition, and ``subject`` adds its kind: node:2."""

    code: str
    text: str
    hint: str
    about: str
    severity: Severity = "advice"
    subject: str = "cluster"
    facts: dict[str, Fact] = {}


class ProblemList(msgspec.Struct, kw_only=True):
    """The diagnosis. ``problems`` has the first 50 of ``problem_count`` errors and warnings, the most urgent first.

    The problems of the ``unexamined`` parts are unknown. ``serving`` means that all nodes and partitions serve clients.
    """

    problems: list[Finding]
    problem_count: int
    advice: list[Finding]
    unexamined: tuple[str, ...]
    serving: bool


# --- The cluster ------------------------------------------------------------------------------------------------------


class QuorumState(msgspec.Struct):
    """The metadata quorum."""

    leader: int | None
    term: int


class NodeRow(msgspec.Struct, kw_only=True):
    """A node. ``state`` is "silent" if it does not respond. ``machine`` is null unless other nodes share it.

    ``replaced_by`` is the node that runs at its address with another disk. ``settled`` is as for /health/settled.
    ``disk_days_left`` is the estimated time until its fullest disk is full, or null if the disk's use does not grow.
    """

    node: int
    address: str
    state: str
    version: str | None
    rack: str | None
    machine: str | None
    voter: bool
    leads_quorum: bool
    drained: bool
    leads: int | None
    holds: int | None
    log_bytes: int | None
    free_bytes: int | None
    uptime_s: float | None
    quorum_lag: int | None
    replaced_by: int | None = None
    settled: bool = False
    degraded: bool = False
    disk_days_left: float | None = None


class PartitionCounts(msgspec.Struct):
    """How many partitions the cluster has, and how many of them are unhealthy. Without a quorum, that is unknown."""

    total: int
    under_replicated: int | None
    leaderless: int | None


class AutomaticMoves(msgspec.Struct):
    """The numbers of running and planned automatic partition moves that have the same ``reason``."""

    reason: str
    text: str
    moving: int
    waiting: int


class BalanceState(msgspec.Struct, kw_only=True):
    """Automatic repair and balancing. ``mode`` is off, repair or balance. ``paused`` is why no move starts.

    With ``has_more``, further moves will be planned after these.
    """

    mode: str
    paused: Finding | None
    moves: list[AutomaticMoves]
    obstacles: dict[str, int]
    has_more: bool


class ClusterState(ProblemList, kw_only=True):
    """The state of the cluster. Rates are per second, and null until there are two measurements.

    The rates leave out the internal topics of the cluster and of Streams applications. Unless ``has_all_lag``, ``lag``
    lacks groups or partitions.
    """

    cluster_id: str
    name: str
    version: str | None
    security: str
    answered_by: int
    quorum: QuorumState
    nodes: list[NodeRow]
    partitions: PartitionCounts
    bytes_in_per_s: float | None
    bytes_out_per_s: float | None
    records_per_s: float | None
    lag: int
    lag_bound: Bound
    unanswered: list[Unanswered]
    balance: BalanceState | None = None
    has_all_lag: bool = True


# --- Topics -----------------------------------------------------------------------------------------------------------


class GroupLag(msgspec.Struct):
    """A group's progress in a topic, or in all of them, for lists. ``lag`` lacks that of ``unknown`` partitions.

    ``dead`` counts a queue's dead letters that still wait.
    """

    group: str
    lag: int
    unknown: int
    kind: Kind
    status: Status
    behind_s: float | None
    read_per_s: float | None
    summary: str
    since_ms: int | None
    warnings: list[str]
    lag_bound: Bound
    dead: int
    dead_bound: Bound


class GroupLags(msgspec.Struct):
    """Each group's progress over the topics that the caller may see, the most urgent first.

    Unless ``has_all_groups``, groups are missing because their coordinators have not reported them.
    """

    groups: list[GroupLag]
    unanswered: list[Unanswered]
    has_all_groups: bool = True
    total: int = 0


class TopicRow(msgspec.Struct, kw_only=True):
    """A topic in the list. ``bytes`` is the size of all its replicas together, or at least that much without
    ``has_all_bytes``. ``records`` is null while a partition's leader does not respond. ``under_replicated`` and
    ``leaderless`` are null without a quorum. ``lag`` is the sum of the ``groups``.

    ``owner`` is the program that has created the topic for its own use, such as ``streams:shop``, and ``role`` that
    use. Both are null for a user's topic. ``application`` is the owner's name if that is a Streams application.
    """

    topic: str
    partitions: int
    replicas: int
    records: int | None
    records_bound: Bound
    bytes: int | None
    bytes_bound: Bound
    records_per_s: float | None
    bytes_per_s: float | None
    under_replicated: int | None
    leaderless: int | None
    groups: list[GroupLag]
    lag: int | None
    lag_bound: Bound
    application: str | None = None
    has_all_bytes: bool = True
    owner: str | None = None
    role: str | None = None


class TopicList(msgspec.Struct):
    """A page of the topics. To get the next page, pass ``next`` as ``after``. It is null on the last page."""

    topics: list[TopicRow]
    total: int
    next: str | None
    unanswered: list[Unanswered]
    has_all_groups: bool = True


class RemoteOffsets(msgspec.Struct, kw_only=True):
    """A tiered partition: local records begin at ``local_start``; remote ones end at ``end`` and take ``bytes``."""

    local_start: int
    end: int
    bytes: int


class PartitionRow(msgspec.Struct, kw_only=True):
    """A partition of a topic. ``move`` is the reason for a running automatic move. ``pinned`` prevents such moves."""

    partition: int
    leader: int | None
    leader_epoch: int | None
    replicas: list[int]
    isr: list[int]
    adding: list[int]
    removing: list[int]
    start: int | None
    end: int | None
    records: int | None
    records_bound: Bound
    bytes: int | None
    problem: str | None
    pinned: bool = False
    move: str | None = None
    remote: RemoteOffsets | None = None


class Setting(msgspec.Struct, kw_only=True):
    """A setting with its current value. ``source`` is where it was set, or "default".

    ``readable`` is the value with a unit where one fits, such as ``7d``. Requests accept that form too.
    """

    name: str
    value: str
    readable: str
    source: str
    doc: str


class TopicState(msgspec.Struct, kw_only=True):
    """A topic with its partitions and settings. The settings are hidden from callers without ``describe-configs``."""

    topic: str
    topic_id: str
    records: int | None
    records_bound: Bound
    partitions: list[PartitionRow]
    settings: list[Setting]
    groups: list[GroupLag]
    has_all_groups: bool = True
    settings_hidden: bool = False
    owner: str | None = None
    role: str | None = None
    warnings: list[str] | msgspec.UnsetType = msgspec.UNSET  # of the change that has returned the topic


class NewTopic(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A topic to create. Null means the cluster's default."""

    topic: str
    partitions: int | None = None
    replicas: int | None = None
    configs: dict[str, str] = {}


class MorePartitions(msgspec.Struct, forbid_unknown_fields=True):
    """The new number of partitions."""

    total: int


class SettingChanges(msgspec.Struct, forbid_unknown_fields=True):
    """Settings with their new values. Null removes one, so that the default applies."""

    configs: dict[str, str | None]


class Warned(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The response to a change. It has ``warnings`` for a person if the change is valid, but probably a mistake."""

    warnings: list[str] = []


class Done(Warned):
    """The result of an accepted change. ``done`` is false with ``dry_run``, which only validates the change."""

    done: bool


class SettingsChanged(Done):
    """The result of changing topic settings. ``warning`` has the ``warnings`` as one text."""

    warning: str | None = None


class Losses(msgspec.Struct):
    """Sentences for a person about the records that a change would delete. There are none if it deletes nothing."""

    cluster_id: str
    warnings: list[str]


class TrashRow(msgspec.Struct, kw_only=True):
    """An item of the trash. ``reason`` is deleted, trimmed or retention, and ``undo`` the command that undeletes it.

    ``records`` counts offsets, ``bytes`` counts all replicas, and ``problem`` says what an undelete would lack. Both
    figures lack the replicas of the ``silent_nodes``.
    """

    topic: str
    topic_id: str
    reason: str
    time_ms: int
    expires_ms: int
    partitions: int
    records: int
    records_bound: Bound
    bytes: int
    bytes_bound: Bound
    silent_nodes: list[int]
    problem: str | None
    undo: str


class TrashList(msgspec.Struct):
    """A page of the trash, by default the newest item first. ``retention_ms`` is 0 if the trash is off."""

    items: list[TrashRow]
    total: int
    next: str | None
    retention_ms: int


class RecordPosition(msgspec.Struct):
    """Where a record is stored, and its time."""

    topic: str
    partition: int
    offset: int
    timestamp: int


class ShownRecord(RecordPosition):
    """A record. Its key, its value and the values of its headers have a ``type`` and ``data``.

    ``key_schema`` and ``value_schema`` are absent in a topic without schemas, and null if the record lacks the schema.
    """

    key: dict[str, Any]
    value: dict[str, Any]
    headers: list[dict[str, Any]]
    key_schema: dict[str, Any] | None = None
    value_schema: dict[str, Any] | None = None


# --- Groups -----------------------------------------------------------------------------------------------------------


class SeekTo(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The target of an offset reset: "start", "end", a time such as "@-1h", or offsets by partition of one topic."""

    to: str | dict[str, int]
    topic: str | None = None


class OffsetMove(msgspec.Struct, kw_only=True):
    """The committed offset of one partition before and after a reset. Null means that there is none."""

    topic: str
    partition: int
    before: int | None
    after: int | None


class OffsetMoves(Warned):
    """The offset changes of a reset. With ``dry_run``, they were only computed."""

    changes: list[OffsetMove]
