"""The state of automatic repair and balancing as a node reports it, and the texts with which tools explain it."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import msgspec

from ottla.common.messages import counted
from ottla.log.model import BrokerId

REASONS: Mapping[str, str] = {
    "replace": "a node with an empty disk takes over from the lost one at its address",
    "repair": "a node has been away for auto.balance.away.ms",
    "replication": "a topic whose replication factor nobody chose gets three replicas",
    "disk": "a disk is fuller than auto.balance.disk.percent",
    "rack": "the replicas can be in more racks",
    "balance": "a node has more replicas than another",
    "leader": "a node is the preferred leader of more partitions than another",
}
"""Why the cluster moves a partition by itself."""

PAUSES: Mapping[str, tuple[str, str]] = {
    "quorum": (
        "the quorum has no leader, a new one, or changes its voters",
        "This usually ends within seconds. Otherwise: ottla quorum ls",
    ),
    "upgrade": ("an upgrade is not finished", "To see what is missing: ottla upgrade status"),
    "nodes_away": (
        "so many machines are away that a network fault is likely",
        "Check the network, and start the nodes. For each one that is gone for good: ottla node decommission N",
    ),
}
"""Why no automatic move starts, and the remedy."""

OBSTACLES: Mapping[str, tuple[str, str]] = {
    "no_leader": (
        "{partitions} of a lost node cannot be repaired without a leader.",
        "Start a node that has the records. If their disks are lost for good, give up the records: "
        "ottla node decommission N, then ottla partition elect TOPIC --unclean",
    ),
    "pinned": (
        "{partitions} of a lost node cannot be repaired because of a pin.",
        "Start the node, or let the cluster choose another one: ottla partition move TOPIC --unpin",
    ),
    "drained": (
        "{partitions} of a replaced node cannot be repaired: that node, or the new one at its address, is drained.",
        "To let the new node take over: ottla node undrain N",
    ),
    "no_machine": (
        "{partitions} of a lost node cannot be repaired: every available machine has a replica already.",
        "Start the node, or add one on another machine.",
    ),
    "no_rack": (
        "{partitions} of a lost node cannot be repaired without using fewer racks.",
        "Start the node, or add one in its rack. To accept fewer racks: ottla node decommission N",
    ),
    "no_space": (
        "{partitions} of a lost node cannot be repaired: the nodes that could take over lack the disk space.",
        "Add a node or a disk.",
    ),
    "too_large": (
        "{partitions} cannot get three replicas: the nodes that could take them lack the disk space.",
        "Add a node or a disk. To keep fewer replicas: ottla partition move TOPIC --replicas COUNT",
    ),
    "disk_full": (
        "The disks of {nodes} stay fuller than auto.balance.disk.percent: no replica can move to another node.",
        "Add a node or a disk, or unpin partitions: ottla partition move TOPIC --unpin",
    ),
    "directory_full": (
        "A log directory of {nodes} stays fuller than auto.balance.disk.percent: no replica can move to another one.",
        "Add a disk, or move replicas: ottla partition move TOPIC --node N --dir DIR",
    ),
}
"""What holds moves back, and the remedy."""

TURN_ON = "ottla config set auto.balance=balance"


class ReplacedNode(msgspec.Struct, array_like=True, frozen=True):
    """An absent node that is still assigned replicas, and its successor, which runs at its address with a new disk.

    With ``is_automatic``, the cluster moves the replicas and then removes the absent node by itself.
    ``leaderless`` counts the replicas that cannot be copied, because their partitions have no leader.
    """

    node: BrokerId
    successor: BrokerId
    replicas: int
    is_automatic: bool
    leaderless: int = 0

    def takeover(self) -> str:
        """Return a sentence that says how many of the replicas move to the successor automatically."""
        total = counted(self.replicas, "replica")
        if not self.leaderless:
            return f"n{self.successor} takes over its {total} automatically."
        if self.leaderless >= self.replicas:
            return f"n{self.successor} cannot take over its {total}: there is no leader to copy from."
        return (
            f"n{self.successor} takes over {self.replicas - self.leaderless:,} of its {total} automatically. "
            "For the rest there is no leader to copy from."
        )


class BalanceProblem(NamedTuple):
    """A reason why automatic moves do not run. ``name`` is a key of PAUSES or OBSTACLES, and ``text`` explains it."""

    name: str
    text: str
    remedy: str


class BalanceDescription(msgspec.Struct, array_like=True, frozen=True):
    """The automatic moves of a cluster. ``mode`` is off, repair or balance, and ``paused`` a key of PAUSES or empty.

    ``moving`` and ``waiting`` count the running and the planned moves by the keys of REASONS. ``has_more`` means that
    the plan was cut off at its size limit. ``obstacles`` counts partitions, or nodes for ``disk_full`` and
    ``directory_full``, by the keys of OBSTACLES.
    """

    mode: str
    paused: str = ""
    moving: dict[str, int] = {}
    waiting: dict[str, int] = {}
    obstacles: dict[str, int] = {}
    replaced: tuple[ReplacedNode, ...] = ()
    has_more: bool = False

    def replacement_of(self, node: int) -> ReplacedNode | None:
        return next((each for each in self.replaced if each.node == node), None)

    def pause(self) -> BalanceProblem | None:
        """Return why automatic moves are paused, or None if they are not."""
        if not self.paused:
            return None
        cause, remedy = PAUSES.get(self.paused, (self.paused, _UNKNOWN))
        return BalanceProblem(self.paused, f"Automatic moves are paused: {cause}.", remedy)

    def problems(self) -> Iterator[BalanceProblem]:
        """Yield the problems that need an operator: obstacles to moves, and a pause that suggests a network fault."""
        if self.paused == "nodes_away" and (pause := self.pause()) is not None:
            yield pause
        for name, count in self.obstacles.items():
            text, remedy = OBSTACLES.get(name, ("{name} holds back {partitions}.", _UNKNOWN))
            counts = {"partitions": counted(count, "partition"), "nodes": counted(count, "node")}
            yield BalanceProblem(name, text.format(name=name, **counts), remedy)


_UNKNOWN = "Read the log of the quorum's leader."
