"""The state of a mirror, which is the value of the last record in its topic, as MessagePack.

The mirror's process and the commands change it by compare-and-set: an append names the end of the log that it expects.
The record's timestamp is ``MirrorState.whole_ms``, from which the nodes compute the lag.
"""

from collections.abc import Callable
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.log.model import TopicId

from . import legacy
from .security.requests import AclEntry
from .sites import Site

NO_EPOCH = -1


class Notice(msgspec.Struct, frozen=True, order=True):
    """A warning that the mirror does not copy something in the source cluster, with the remedy.

    With ``blocks``, a planned promotion of ``topics`` is refused. Empty ``topics`` stand for all topics.
    """

    problem: str
    remedy: str = ""
    blocks: bool = False
    topics: tuple[str, ...] = ()
    is_error: bool = False  # for `ottla doctor`, although it refuses no promotion
    reason: str = ""  # a Reason, if a command acts on this notice


class PartitionStatus(msgspec.Struct, array_like=True, frozen=True):
    """How far a partition is copied.

    ``epochs`` has the source's last leader epochs, each with its first offset. An epoch is stored before its first
    batch is appended, so the epoch at the end of the log is known after a crash.
    """

    copied: int = 0
    source_end: int = 0
    epochs: tuple[tuple[int, int], ...] = ()
    problem: str = ""  # why it makes no progress
    is_stopped: bool = False  # until `ottla mirror resync`
    diverged_at: int | None = None  # the offset from which the source of a stopped partition lacks these records
    skipped: int = 0  # offsets that the source deleted before they were copied
    complete_ms: int = 0  # the time of the last cut that it has reached


class TopicStatus(msgspec.Struct, frozen=True):
    """The status of each partition of a mirrored topic. ``topic_id`` is the id of the copy, not of the source topic."""

    topic_id: TopicId
    partitions: tuple[PartitionStatus, ...]


class GroupPosition(msgspec.Struct, array_like=True, frozen=True):
    """A group's committed offset in a partition.

    For a share group, ``offset`` is the start offset, and ``snapshot`` has the state of each job if it is known.
    """

    topic: str
    partition: int
    offset: int
    metadata: str = ""
    snapshot: bytes = b""

    @property
    def key(self) -> tuple[str, int]:
        return self.topic, self.partition


class PartitionCut(msgspec.Struct, array_like=True, frozen=True):
    """The offset range of a partition in a ``Cut``, which is a completely copied point in the source's history.

    ``holes`` has the base offsets of those batches below ``end`` whose transactions were still open, in their order.
    """

    start: int
    end: int
    holes: tuple[int, ...] = ()

    @property
    def fork(self) -> int:
        """The offset at which a forced promotion truncates: the first batch of an open transaction, or else ``end``."""
        return self.holes[0] if self.holes else self.end


class Cut(msgspec.Struct, frozen=True):
    """A point in the source's history up to which the mirror has copied all records and group offsets.

    In ``topics``, a stopped or unavailable partition is None, and a missing topic did not exist yet. With ``is_exact``,
    each transaction is in the cut as a whole or not at all. ``rewound`` has the groups with a source offset that is new
    or has fallen since they were last copied. Their offsets overwrite even higher ones in this cluster.
    """

    time_ms: int
    is_exact: bool
    topics: dict[str, tuple[PartitionCut | None, ...]]
    groups: dict[str, list[GroupPosition]] = {}
    queues: dict[str, list[GroupPosition]] = {}
    rewound: tuple[str, ...] = ()

    def without(self, is_dropped: Callable[[str, int], bool]) -> "Cut":
        """Return the cut without group progress in the partitions for which ``is_dropped(topic, partition)`` holds."""
        groups, queues = (
            {group: [e for e in progress if not is_dropped(e.topic, e.partition)] for group, progress in each.items()}
            for each in (self.groups, self.queues)
        )
        return msgspec.structs.replace(self, groups=groups, queues=queues)


class Check(msgspec.Struct, frozen=True):
    """The result of checking, before a planned promotion, whether the source cluster is still in use.

    ``written`` lists the topics that still received records. ``active`` maps each active group to its topics.
    """

    request_id: str
    written: tuple[str, ...] = ()
    active: dict[str, tuple[str, ...]] = {}


class Promotion(msgspec.Struct, frozen=True):
    """A promotion in progress, which makes mirrored topics writable. No new Cut is stored meanwhile.

    ``stamp`` is the timestamp in the names of the ``removed.*`` topics, to which the records that it discards are
    copied first. ``is_saved`` means that these copies are complete.
    """

    topics: tuple[str, ...]
    is_forced: bool
    stamp: str
    is_saved: bool = False
    pattern: str | None = None  # of the command, so that its repetition promotes nothing else
    term: int = 0  # that the cluster begins as the primary; 0: it stays in its term


class Switch(msgspec.Struct, frozen=True):
    """A requested switch. Once it ``is_begun``, the source may be fenced or deposed."""

    requested_ms: int = 0
    is_begun: bool = False
    is_cancelled: bool = False


class Drill(msgspec.Struct, frozen=True):
    """What a standby had when its drill began. The last three fields are those of the mirror's state."""

    began_ms: int
    topics: dict[str, tuple[str, int, dict[str, str]]]  # each with its id, number of partitions and configs
    groups: dict[str, list[GroupPosition]]
    group_configs: dict[str, dict[str, str]]
    schemas: frozenset[tuple[str, int]]
    users: frozenset[str]
    tokens: frozenset[bytes]
    acls: frozenset[AclEntry]
    quotas: frozenset[tuple[tuple[str, str], ...]]
    cut: Cut | None = None
    statuses: dict[str, TopicStatus] = {}
    has_schemas: bool = False


class Divergence(msgspec.Struct, array_like=True, frozen=True):
    """Where a local log diverges from the source's: at ``end``, or where ``epoch`` ends if that is earlier.

    The source also lacks the transactions that were open at ``end``. None of them begins below ``fork``. With
    ``is_reset``, the partition is copied again from its start.
    """

    fork: int
    end: int
    epoch: int = NO_EPOCH
    is_reset: bool = False


class Rewind(msgspec.Struct, frozen=True):
    """A pending truncation of a topic to where it diverges from the source. Mirroring begins only after it."""

    stamp: str
    partitions: dict[int, Divergence]


class KafkaReturn(msgspec.Struct, frozen=True):
    """The progress of copying a promoted topic back to Apache Kafka. Each attempt uses the same producer id and epoch.

    ``ends`` has the offsets in Kafka from which the records of each partition are appended.
    """

    producer_id: int
    producer_epoch: int
    ends: tuple[int, ...]
    is_done: bool = False


class MirrorState(msgspec.Struct, frozen=True):
    """Everything that a mirror must remember, and what `ottla mirror show` prints. Times are in ms since 1970."""

    name: str
    source_id: str = ""
    source: str = ""  # its addresses
    is_from_ottla: bool = False
    owner: str = ""  # the id of the process that runs it
    seen_ms: int = 0  # when that last stored the state
    whole_ms: int = 0  # the time of the last cut that lacked nothing, or of the mirror's start
    problem: str = ""  # why there is no newer cut
    notices: tuple[Notice, ...] = ()
    topics: dict[str, TopicStatus] = {}
    cut: Cut | None = None
    # What the mirror has created here, and so removes when the source does.
    acls: frozenset[AclEntry] = frozenset()
    quotas: frozenset[tuple[tuple[str, str], ...]] = frozenset()
    users: frozenset[str] = frozenset()
    tokens: frozenset[bytes] = frozenset()  # their digests
    has_schemas: bool = False  # the registry is in mode IMPORT
    # What commands have asked the process for, and its responses.
    check_wanted: str = ""
    check: Check | None = None
    resync_wanted: tuple[str, ...] = ()
    rewinds: dict[str, Rewind] = {}
    saved: tuple[str, ...] = ()  # the topics with removed records
    promotion: Promotion | None = None
    promoted: frozenset[str] = frozenset()
    ended_ms: int = 0  # when the last topic was promoted
    returns: dict[str, KafkaReturn] = {}
    # Roles
    knows_roles: bool = False  # each process sets it, because the commands of 0.5.0 require it
    is_partial: bool = False  # it has the setting `topics`, so the cluster is no standby
    is_reversed: bool = False  # its process was started for the other direction
    source_site: Site | None = None  # as last seen; None for Kafka
    source_epoch: int = 0  # the source's highest leader epoch at the last cut
    is_source_writable: bool = False  # although this cluster has succeeded it
    switch: Switch | None = None
    aborted: tuple[str, ...] = ()  # the transactions that the last switch has aborted
    refusal: str = ""  # why the process has not executed the last request
    drill: Drill | None = None
    lacks_holes: bool = False  # a drill has removed the holes of the cut, so their records must be copied again
    restarts: int = 0  # rises when the process must drop what it knows of the logs
    recreated: dict[str, int] = {}  # when the old copies of these topics went to the trash
    configured_groups: frozenset[str] = frozenset()  # the groups that have got configs from Kafka
    problem_reason: str = ""  # a Reason; it counts only while there is a ``problem``


class LoggedState(NamedTuple):
    """A mirror's state, and the offset after the record that stores it in the mirror's state topic."""

    state: MirrorState
    end: int


def encode_state(state: MirrorState) -> bytes:
    """Encode a mirror's state as a record's value."""
    return msgspec.msgpack.encode(state)


def decode_state(value: bytes) -> MirrorState:
    """Decode a mirror's state from a record's value. Raises msgspec.DecodeError."""
    state = msgspec.msgpack.decode(value, type=MirrorState)
    # A process or a command of 0.5.0 stores no reasons.
    notices = tuple(replace(each, reason=each.reason or legacy.mirror_reason(each.problem)) for each in state.notices)
    return replace(state, notices=notices, problem_reason=state.problem_reason or legacy.mirror_reason(state.problem))
