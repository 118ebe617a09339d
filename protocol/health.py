"""The controller's diagnosis of a half-working node."""

from typing import Literal

import msgspec

from ottla.log.model import BrokerId

Cause = Literal[
    "disk_hung",
    "disk_full",
    "unreachable",
    "link_cut",
    "flapping",
    "cpu",
    "network",
    "disk_slow",
    "follower",
    "leader",
    "link_slow",
    "new",
]
"""Why a node is an outlier, the most harmful cause first. ``new`` is a joining node that others cannot reach."""
CANNOT_VOTE = frozenset({"disk_hung", "unreachable"})


class Outlier(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node that works much worse than the others. ``evidence`` is a clause with the measured values."""

    node: BrokerId
    cause: str  # a Cause
    evidence: str
    peer: BrokerId | None = None  # the other end, if only one link is faulty
    is_degraded: bool = False
    note: str = ""  # a sentence that says why it is not demoted, or when it returns

    def describe(self) -> str:
        state = "cannot join" if self.cause == "new" else "is degraded" if self.is_degraded else "is an outlier"
        return f"n{self.node} {state}: {self.evidence}. {self.note}".strip()
