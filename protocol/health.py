"""The controller's diagnosis of a half-working node, with the wording that all interfaces show."""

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

_FIREWALL = "Check firewalls, routes and the MTU in both directions, and the address in --advertise."
_REMEDIES: dict[str, str] = {
    "disk_hung": "Check its disk and the kernel's log.",
    "disk_full": "Free some space, or enlarge the disk. Consumers, workers and sinks continue meanwhile.",
    "unreachable": _FIREWALL,
    "link_cut": _FIREWALL,
    "flapping": "Check its network, and whether its process is paused or swapped out.",
    "cpu": "Check its CPU limit, other processes on its machine, and swapping.",
    "network": "Check its network for delay and packet loss. If it is meant to be far away, give it a new --rack.",
    "disk_slow": "Check its disk, and other programs that use it.",
    "follower": "Check the bandwidth of its network, and the speed and free space of its disk.",
    "leader": "Check the bandwidth and the MTU of its network.",
    "link_slow": "Check the network between the two nodes for delay and packet loss.",
    "new": f"{_FIREWALL} It then joins by itself.",
}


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

    @property
    def remedy(self) -> str:
        removal = f" If it cannot be repaired, add a node, and then: ottla node decommission {self.node}"
        return _REMEDIES.get(self.cause, "Check its machine.") + removal * (self.is_degraded and self.peer is None)
