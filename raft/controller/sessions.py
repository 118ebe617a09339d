"""Broker heartbeats and their responses, and the sessions by which the controller decides on fencing. No I/O."""

from collections.abc import Container
from dataclasses import dataclass, field
from typing import Annotated, Literal, NamedTuple

import msgspec

from ottla.log.model import BrokerEpoch, BrokerId, TopicId
from ottla.protocol.health import Outlier

from ..metadata.commands import FenceBroker, UnfenceBroker
from ..metadata.digests import ImageDigest
from ..metadata.image import Broker
from ..peers.feature_levels import KNOWN, SupportedLevels
from .evidence import HealthReport

SIZES_MAX = 2_000


class DiskUsage(NamedTuple):
    """The total and free space of the file systems with a broker's log directories, summed up."""

    total_bytes: int
    free_bytes: int
    deleting_bytes: int = 0  # of removed replicas, whose files will be deleted

    @property
    def kept_bytes(self) -> int:
        """The bytes that stay in use after the files of removed replicas are deleted."""
        return self.total_bytes - self.free_bytes - self.deleting_bytes


class ReplicaSizes(NamedTuple):
    """The sizes of a broker's largest replicas as of a metadata index, and the average size of the others."""

    applied_index: int
    largest: Annotated[list[tuple[TopicId, int, int]], msgspec.Meta(max_length=SIZES_MAX)]
    average_bytes: int


class DirectoryStatus(NamedTuple):
    """How many replicas a broker is moving between its log directories, and whether a full directory is stuck."""

    moving: Annotated[int, msgspec.Meta(ge=0)] = 0
    is_blocked: bool = False  # a directory is above the limit, and none of its replicas can move


class ClockReport(NamedTuple):
    """A machine's wall clock, and whether it still agrees with the time of an earlier majority."""

    time_ms: int
    follows_majority: bool = False


class ClockVerdict(NamedTuple):
    """The cluster time, or None if no majority agrees. ``is_alone`` means that only one machine has a vote."""

    time_ms: int | None
    is_alone: bool


PauseReason = Literal["", "settling", "quorum", "upgrade", "nodes_away"]
"""Why no automatic move starts. "settling" is the usual short wait after an election or a change of the voters."""


@dataclass(frozen=True, slots=True)
class BalanceStatus:
    """The state of automatic moves. Moves in progress between brokers are not here, but in the metadata image."""

    mode: str
    paused: str = ""  # a PauseReason
    waiting: dict[str, int] = field(default_factory=dict)  # the planned moves, by reason
    obstacles: dict[str, int] = field(default_factory=dict)  # see balance_planner.Obstacle
    directory_moves: int = 0  # running within brokers
    has_more: bool = False  # the plan has reached its limit, so another will follow
    is_settling: bool = False  # the pause for "quorum" is only the usual short one, of which nobody is told


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """A broker's heartbeat, with the index up to which it has applied the metadata."""

    broker_id: BrokerId
    broker_epoch: BrokerEpoch
    applied_index: int
    digest: ImageDigest | None = None  # the newest digest that it computed of its metadata image
    levels: SupportedLevels = KNOWN  # of its release
    sealed_level: int = 1  # releases that do not know this feature level do not start on its data directory
    disks: DiskUsage | None = None
    sizes: ReplicaSizes | None = None  # only if the controller wants them
    directories: DirectoryStatus | None = None  # only if there is something to report
    clock: ClockReport | None = None
    health: HealthReport | None = None  # about once a second


@dataclass(frozen=True, slots=True)
class HeartbeatResult:
    """The controller's response to a heartbeat."""

    active: bool  # False: this node is not the controller, and the other fields are only what it has applied
    leader_id: BrokerId | None  # the node to contact instead
    commit_index: int  # commit index of the quorum, up to which the broker should apply
    fenced: bool
    draining: bool
    diverged: bool = False  # this broker's metadata differs from the majority's, so it must stop
    stale: bool = False  # this broker epoch is not registered (any more), so the broker must register again
    takes_part: bool | None = None  # whether the node should get the quorum's log; None: its role is unchanged
    wants_logs: bool = False  # the broker should report the ends of its logs
    wants_sizes: bool = False  # the broker should report the sizes of its replicas
    balance: BalanceStatus | None = None  # None: the controller has just begun
    clock: ClockVerdict | None = None
    outliers: tuple[Outlier, ...] = ()
    full: tuple[BrokerId, ...] | None = None  # the brokers whose disks are all full; None: not known yet


@dataclass(slots=True)
class _Session:
    broker_epoch: BrokerEpoch
    since: float  # time of its last heartbeat, or when the session began
    applied_index: int | None = None  # from the last heartbeat; None before the first
    is_unreachable: bool = False  # its port refused connections, so it is dead before the session ends


class BrokerSessions:
    """Tracks the heartbeat session of each broker, to decide on fencing. Times are the caller's monotonic seconds."""

    def __init__(self, session_s: float) -> None:
        self._session_s = session_s
        self._sessions: dict[BrokerId, _Session] = {}

    def clear(self) -> None:
        self._sessions.clear()

    def keep_only(self, brokers: Container[BrokerId]) -> None:
        for broker_id in [known for known in self._sessions if known not in brokers]:
            del self._sessions[broker_id]

    def expect(self, broker: Broker, now: float) -> None:
        if self._session_of(broker) is None:
            self._sessions[broker.broker_id] = _Session(broker.broker_epoch, now)

    def renew(self, beat: Heartbeat, now: float) -> None:
        """Renew a broker's session after a heartbeat. This also undoes ``mark_unreachable``."""
        self._sessions[beat.broker_id] = _Session(beat.broker_epoch, now, beat.applied_index)

    def silence_s(self, broker: Broker, now: float) -> float:
        """Return the seconds since a broker's last heartbeat if its session has ended, and otherwise 0."""
        if (session := self._session_of(broker)) is None:
            return 0.0
        silence_s = now - session.since
        return silence_s if session.is_unreachable or silence_s >= self._session_s else 0.0

    def mark_unreachable(self, broker: Broker) -> None:
        """End the broker's session, because its port refused connections. A session of another epoch is kept."""
        if (session := self._session_of(broker)) is not None:
            session.is_unreachable = True

    def mark_reachable(self, broker_id: BrokerId) -> None:
        """Undo ``mark_unreachable``, because the broker has connected again."""
        session = self._sessions.get(broker_id)
        if session is not None:
            session.is_unreachable = False

    def verdict(self, broker: Broker, now: float) -> FenceBroker | UnfenceBroker | None:
        """Return the command that fences or unfences a broker as its session requires, or None if neither is due."""
        if (session := self._session_of(broker)) is None:
            return None
        alive = not session.is_unreachable and now - session.since < self._session_s
        if not alive:
            return None if broker.fenced else FenceBroker(broker.broker_id, broker.broker_epoch)
        if not broker.fenced or broker.draining or session.applied_index is None:
            return None
        # A broker that has applied its own fencing has given up its leaderships.
        seen = session.applied_index >= broker.fenced_index
        return UnfenceBroker(broker.broker_id, broker.broker_epoch) if seen else None

    def _session_of(self, broker: Broker) -> _Session | None:
        session = self._sessions.get(broker.broker_id)
        return session if session is not None and session.broker_epoch == broker.broker_epoch else None
