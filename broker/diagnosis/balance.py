"""Explains automatic repair and balancing, and reports what holds it back."""

from collections.abc import Iterator, Mapping

from ottla.common.messages import counted
from ottla.protocol.balance import BalanceDescription, ReplacedNode

from .findings import WARNING, Finding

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
_UNKNOWN = "Read the log of the quorum's leader."
_OF_RUNNING_NODES = ("too_large", "disk_full", "directory_full")
"""The other obstacles hold back the repair of a lost node."""


def describe_pause(balance: BalanceDescription) -> tuple[str, str] | None:
    """Return why automatic moves are paused, and the remedy, or None if they are not."""
    if not balance.paused:
        return None
    cause, remedy = PAUSES.get(balance.paused, (balance.paused, _UNKNOWN))
    return f"Automatic moves are paused: {cause}.", remedy


def describe_takeover(old: ReplacedNode) -> str:
    """Return how many of the replicas of a replaced node move to its successor node automatically."""
    total, watch = counted(old.replicas, "replica"), "To watch this: ottla partition ls --reassigning"
    if not old.leaderless:
        return f"n{old.successor} takes over its {total} automatically. {watch}"
    if old.leaderless >= old.replicas:
        return f"n{old.successor} cannot take over its {total}: there is no leader to copy from."
    return (
        f"n{old.successor} takes over {old.replicas - old.leaderless:,} of its {total} automatically. "
        f"For the rest there is no leader to copy from. {watch}"
    )


def held_back_repairs(balance: BalanceDescription | None) -> set[str]:
    """Return the obstacles, and the pause, that keep the cluster from rebuilding the replicas of lost nodes."""
    if balance is None:
        return set()
    return ({*balance.obstacles} - {*_OF_RUNNING_NODES}) | ({balance.paused} & {"nodes_away"})


def balance_problems(balance: BalanceDescription | None, lost: str) -> Iterator[Finding]:
    """Report obstacles to moves, and a pause that suggests a network fault. ``lost`` is a node that is away, or ""."""
    if balance is None:
        return
    texts: dict[str, tuple[str, str]] = {}
    if balance.paused == "nodes_away" and (pause := describe_pause(balance)) is not None:
        texts[balance.paused] = pause
    for name, count in balance.obstacles.items():
        text, remedy = OBSTACLES.get(name, ("{name} holds back {partitions}.", _UNKNOWN))
        counts = {"partitions": counted(count, "partition"), "nodes": counted(count, "node")}
        texts[name] = text.format(name=name, **counts), remedy
    for name, (text, remedy) in texts.items():
        cause, facts = "" if name in _OF_RUNNING_NODES else lost, {"reason": name}
        yield Finding(WARNING, "OTTLA-BALANCE-BLOCKED", "cluster", text, remedy, facts, cause, keeps_remedy=True)
