"""Results of proposals to the quorum, and its settings."""

import enum
from typing import NamedTuple

import msgspec
from pysyncobj.config import FAIL_REASON

from .compaction import CompactionSettings
from .pysyncobj_core import Applied


class ProposalStatus(enum.Enum):
    """The known result of a proposal."""

    OK = "ok"  # committed, and applied on this node
    FAILED = "failed"  # it will never be applied on any node
    UNKNOWN = "unknown"  # it may be applied, now or later; ask the state machine


class Proposal(NamedTuple):
    """The result of a proposal.

    OK comes with ``index`` and the ``result`` that ``apply`` returned, others with ``reason``.
    """

    outcome: ProposalStatus
    index: int | None  # type: ignore[assignment]  # hides tuple.index, which is not used
    result: bytes | None
    reason: str


class QuorumUnavailable(Exception):
    """This node cannot give current metadata: it is not the leader, or no majority answered in time."""


class QuorumSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Timing of the quorum in seconds, and ``compaction``, which is in entries and bytes."""

    heartbeat_s: float = 0.1
    election_min_s: float = 0.5
    election_max_s: float = 1.0
    propose_timeout_s: float = 5.0
    hand_over_s: float = 0.5  # how long a stopping leader waits for a successor
    compaction: CompactionSettings = CompactionSettings()  # in entries and bytes


_FAILED = {
    FAIL_REASON.QUEUE_FULL: "QUEUE_FULL",
    FAIL_REASON.NOT_LEADER: "NOT_LEADER",
    FAIL_REASON.MISSING_LEADER: "NOT_LEADER",
    FAIL_REASON.DISCARDED: "DISCARDED",
}


def failed(reason: str) -> Proposal:
    """Return the result of a proposal that will never be applied."""
    return Proposal(ProposalStatus.FAILED, None, None, reason)


def proposal_of(applied: Applied) -> Proposal:
    """Translate the engine's result into a Proposal."""
    if applied.error == FAIL_REASON.SUCCESS:
        return Proposal(ProposalStatus.OK, applied.index, applied.result, "")
    if applied.raised is not None:
        return Proposal(ProposalStatus.FAILED, applied.index, None, f"APPLY_RAISED: {applied.raised}")
    if applied.error in _FAILED:
        return failed(_FAILED[applied.error])
    return Proposal(ProposalStatus.UNKNOWN, None, None, f"PySyncObj reason {applied.error}")
