"""The texts and remedies of the problems that a node also writes to its own log."""

from datetime import UTC, datetime

from ottla.common.messages import show_bytes, show_duration
from ottla.protocol.health import Outlier
from ottla.protocol.nodes import ClockProblem, DiskForecast

SECURE_REMEDY = "Secure it: ottla secure. If this is intended, start the nodes with --insecure, or set insecure = true."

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


def outlier_remedy(outlier: Outlier) -> str:
    """Return what to check at a half-working node."""
    removal = f" If it cannot be repaired, add a node, and then: ottla node decommission {outlier.node}"
    return _REMEDIES.get(outlier.cause, "Check its machine.") + removal * (outlier.is_degraded and outlier.peer is None)


def forecast_text(forecast: DiskForecast, node: str) -> str:
    """Return when a node's disk will be full, and because of which topics."""
    left, growth = show_duration(forecast.days_left * 86_400), show_bytes(forecast.bytes_per_day)
    text = (
        f"The disk of {node} with {forecast.path} will be full in about {left}, since its use grows by {growth} a day."
    )
    named = ", ".join(f"{name} ({show_bytes(size)} a day)" for name, size in forecast.topics)
    return f"{text} The fastest growing topics are {named}." if named else text


def forecast_remedy(forecast: DiskForecast) -> str:
    """Return how to keep a disk from filling."""
    if not forecast.topics:
        return "No topic has been written to in the last day. Check what else uses the disk."
    return (
        "Add a disk or a node. Or keep old records in an object store, by starting each node with --remote URL. "
        "If the topic is a queue, run its workers, since a retention would delete unfinished jobs. "
        f"Otherwise you can delete old records from now on: ottla topic set {forecast.topics[0][0]} retention.ms=30d"
    )


def clock_text(clock: ClockProblem, node: str) -> str:
    """Return why a node does not trust its clock, and what follows from that."""
    ahead = _span(clock.ahead_ms / 1000)
    if clock.kind == "jumped" and clock.ahead_ms < 0:
        return f"The clock of {node} has jumped back by {ahead}."
    if clock.kind == "jumped":
        return (
            f"The clock of {node} has jumped ahead by {ahead}, so it postpones deletions by time for another "
            f"{_span(clock.left_s)}."
        )
    if clock.kind == "skewed":
        state = f"is {ahead} {'ahead of' if clock.ahead_ms > 0 else 'behind'} the majority's"
    else:
        shown = datetime.fromtimestamp(clock.time_ms // 1000, UTC)
        state = f"shows {shown:%Y-%m-%d %H:%M:%S} UTC, and no majority of the machines agrees on the time"
    return f"The clock of {node} {state}, so it deletes nothing by time."


def clock_remedy(clock: ClockProblem) -> str:
    """Return what to do about a clock that is not trusted."""
    if clock.kind == "jumped" and clock.ahead_ms < 0:
        return "If it is wrong, correct it now: retention will delete the records that it stamps that much earlier."
    if clock.kind == "jumped":
        return "If the clock is wrong, correct it before then. After a sleep or a long stop, this is expected."
    return "Synchronize the machine's clock, for example with NTP. The node needs no restart."


def _span(seconds: float) -> str:
    units = (86_400, "days"), (3_600, "hours"), (60, "minutes")
    size, name = next((unit for unit in units if abs(seconds) >= 1.9 * unit[0]), (1, "s"))
    return f"{round(abs(seconds) / size):,} {name}"
