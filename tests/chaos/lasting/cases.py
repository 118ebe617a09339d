"""The lasting faults, the roles that get them, the second faults, and the controls."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from tests.simulation.world import SimulatedCluster

ROLES = ("leader", "follower", "coordinator", "controller")
"""A leader leads only the users' partitions, a coordinator only internal ones, and the controller both."""
SECOND_FAULTS = ("death", "restart", "failover", "sickness")
CONTROLS = ("overload", "rolling-restart", "pause", "busiest", "far-rack")
WORKLOADS = ("queue", "idem", "txn", "jobs", "ordered-jobs", "group", "keys")
"""One of these workloads of the fault tests runs beside the probes, for its checkers."""


@dataclass(frozen=True)
class LastingFault:
    """``begin`` takes the cluster, the faulty host, and another host that shares partitions with it."""

    begin: Callable[[SimulatedCluster, str, str], None]
    flushes: bool = False  # the probes' topic has flush=ack
    ballast_bytes_per_s: int = 0
    harmless_at: tuple[str, ...] = ()  # roles in which nothing may depend on what is broken
    can_serve: bool = True  # whether the node can still be one of two in-sync replicas, and of two voters
    keeps_up: bool = False  # whether it always stays within replica.lag.time.max.ms


FAULTS = {
    "hung-syncs": LastingFault(lambda cluster, host, _: cluster.hang_syncs(host), can_serve=False),
    "hung-syncs-flush": LastingFault(lambda cluster, host, _: cluster.hang_syncs(host), flushes=True, can_serve=False),
    "slow-syncs": LastingFault(lambda cluster, host, _: cluster.slow_syncs(host, 1), flushes=True),
    "hung-reads": LastingFault(
        lambda cluster, host, _: cluster.hang_reads(host), harmless_at=("follower", "coordinator"), can_serve=False
    ),
    "delay": LastingFault(lambda cluster, host, _: cluster.delay(host, 0.3), keeps_up=True),
    "loss": LastingFault(lambda cluster, host, _: cluster.lose_packets(host, 0.1)),
    "slow-link": LastingFault(
        lambda cluster, host, _: cluster.limit_bandwidth(host, 1e6), ballast_bytes_per_s=150_000, can_serve=False
    ),
    "cut-link": LastingFault(lambda cluster, host, peer: cluster.cut_link(host, peer), can_serve=False),
    "closed-port": LastingFault(
        lambda cluster, host, _: cluster.close_port(host, cluster.hosts), harmless_at=("follower",), can_serve=False
    ),
    "rejecting-port": LastingFault(
        lambda cluster, host, _: cluster.close_port(host, rejects=True), harmless_at=("follower",), can_serve=False
    ),
    "small-mtu": LastingFault(
        lambda cluster, host, _: cluster.drop_large_packets(host), harmless_at=("follower",), can_serve=False
    ),
    "little-cpu": LastingFault(lambda cluster, host, _: cluster.limit_cpu(host, 0.08), keeps_up=True),
}


@dataclass(frozen=True)
class Case:
    """Together with a seed it determines a run. ``fault`` may be a control."""

    fault: str
    role: str = "leader"
    nodes: int = 3
    second: str = "none"
    workload: str = "queue"
    seconds: int = 120

    @staticmethod
    def of(seed: int, **chosen: object) -> "Case":
        """Draw what is not ``chosen``. A third of the faults are followed by a second one."""
        rng = Random(f"lasting {seed} {sorted(chosen.items())}")
        drawn = {
            "fault": rng.choice(list(FAULTS)),
            "role": rng.choice(ROLES),
            "nodes": rng.choice((3, 3, 5)),
            "second": rng.choice(SECOND_FAULTS) if rng.random() < 1 / 3 else "none",
            "workload": rng.choice(WORKLOADS),
            "seconds": rng.choice((120, 120, 120, 300)),
        }
        return Case(**drawn | chosen)

    def command(self, seed: int) -> str:
        options = " ".join(f"--{name} {value}" for name, value in vars(self).items())
        return f"python -m tests.chaos.lasting --seeds {seed} {options}"
