"""Interfaces and settings of the controller, and the results of its commands."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from ottla.log.model import BrokerId

from ..consensus.proposals import Proposal

Probe = Callable[[str, int], Awaitable[bool]]
"""probe(host, port) returns False if the port refuses connections, and True if it accepts them or this is unknown."""


class QuorumPort(Protocol):
    """The part of the metadata quorum that the controller uses."""

    @property
    def is_active(self) -> bool:
        """Whether this node leads and has applied everything committed before its term."""
        ...

    @property
    def leader_id(self) -> int | None:
        """The quorum's leader, as far as this node knows."""
        ...

    @property
    def term(self) -> int:
        """The current Raft term."""
        ...

    @property
    def commit_index(self) -> int:
        """Index of the last entry known to be committed."""
        ...

    @property
    def applied_index(self) -> int:
        """Index of the last entry applied on this node."""
        ...

    async def propose(self, command: bytes, timeout_s: float) -> Proposal:
        """Commit a command and wait until it is applied here."""
        ...

    async def read_barrier(self, timeout_s: float) -> int:
        """Commit a no-op, and return an index whose state includes everything committed before this call."""
        ...

    async def read_index(self, timeout_s: float) -> int:
        """Like ``read_barrier``, but without a log entry."""
        ...

    def add_listener(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` whenever the leader or the applied index has changed."""
        ...


@dataclass(frozen=True, slots=True)
class ControllerSettings:
    """Timeouts and intervals of the controller, in seconds."""

    session_s: float = 3.0  # a broker without a heartbeat for this long is fenced
    tick_s: float = 0.15  # between passes; the next heartbeat after it starts a pass
    lull_s: float = 0.3  # between passes while no heartbeats come
    probe_interval_s: float = 0.5  # between probes of a broker without a control stream
    pause_s: float = 0.5  # if a pass is this late, the process was paused, and missing heartbeats prove nothing
    propose_timeout_s: float = 5.0
    balance_s: float | None = None  # between checks for leaderships to return to preferred replicas; None: never
    grown_topics: frozenset[str] = frozenset()  # get more replicas when there are more nodes


class SubmitOutcome(Enum):
    """Outcome of a submitted command."""

    OK = "OK"
    FAILED = "FAILED"  # not executed, and it will not be
    UNKNOWN = "UNKNOWN"  # it may or may not be executed: submit it again with the same sequence
    NOT_CONTROLLER = "NOT_CONTROLLER"  # not executed: submit it to leader_id


@dataclass(frozen=True, slots=True)
class Submitted:
    """The result of one submitted command."""

    outcome: SubmitOutcome
    leader_id: BrokerId | None
    index: int | None = None  # index of the command in the Raft log, with OK
    result: bytes | None = None  # encoded Result, with OK
    reason: str = ""
