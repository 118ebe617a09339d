"""Every kind of fault by its name."""

from . import (
    clients,
    deaths,
    disks_and_clocks,
    failpoint,
    groups,
    leaders,
    network,
    operators,
    queues,
    quorum,
    replicas,
    rot,
    transactions,
)
from .nemesis import AimedKind, Kind

KINDS: dict[str, Kind] = {
    "kill": deaths.kill,
    "kill-all": deaths.kill_all,
    "power": deaths.power,
    "power-all": deaths.power_all,
    "pause": deaths.pause,
    "partition": network.partition,
    "oneway": network.one_way,
    "ring": network.ring,
    "bridge": network.bridge,
    "storm": network.storm,
    "reset": network.reset,
    "delay": network.delay,
    "reconnect-reorder": network.reconnect_reorder,
    "loss": network.loss,
    "slowdisk": disks_and_clocks.slow_disk,
    "fsync-eio": disks_and_clocks.sync_fails,
    "diskfull": disks_and_clocks.disk_full,
    "clock": disks_and_clocks.clock,
    "rolling": operators.rolling,
    "transfer": operators.transfer,
    "member": operators.member,
    "failpoint": failpoint.failpoint,
    "lagging-leader": leaders.lagging_leader,
    "kill-while-cut": replicas.kill_while_cut,
    "last-one": replicas.last_one,
    "fall": replicas.fall,
    "depose": quorum.depose,
    "slow-election": quorum.slow_election,
    "stale-join": replicas.stale_join,
    "comeback": leaders.comeback,
    "swap": quorum.swap,
    "part-kill": quorum.part_kill,
    "pause-kill": quorum.pause_kill,
    "frozen-view": leaders.frozen_view,
}
"""The faults that any workload may have."""

ROT_KINDS: dict[str, Kind] = {
    "corrupt": rot.corrupt,
    "torn": rot.torn,
    "rot": rot.rot,
}
"""Disks that lose or change data. These are chosen by name."""

GROUP_KINDS: dict[str, Kind] = {
    "coordinator": groups.coordinator,
    "slow-load": groups.slow_load,
    "member-cut": clients.member_cut,
    "lone-coordinator": groups.lone_coordinator,
}
"""The faults that aim at a consumer group."""

TRANSACTION_KINDS: dict[str, Kind] = {
    "held-request": transactions.held_request,
    "last-epochs": transactions.last_epochs,
}
"""The faults that aim at transactions."""

QUEUE_KINDS: dict[str, Kind] = {"held-job": queues.held_job}
"""The faults that aim at queues."""

KEY_KINDS: dict[str, Kind] = {"replaced-leader": leaders.replaced_leader}
"""The faults that aim at reads by key."""

CLIENT_KINDS: dict[str, Kind] = {"client-cut": clients.client_cut}
"""The faults that nodes do not notice. A group's workload includes them, and others choose them by name."""

FULL_KINDS: dict[str, Kind] = {"full-one": disks_and_clocks.one_stays_full, "full-all": disks_and_clocks.all_stay_full}
"""Disks that stay full down to their reserve, while progress is judged. These are chosen by name."""

ALL_KINDS = {
    **FULL_KINDS,
    **KINDS,
    **ROT_KINDS,
    **GROUP_KINDS,
    **TRANSACTION_KINDS,
    **QUEUE_KINDS,
    **KEY_KINDS,
    **CLIENT_KINDS,
}

AIMED_KINDS: dict[str, AimedKind] = {"failpoint": failpoint.die_at, "held-request": transactions.hold}
"""The faults that accept an aim after an ``@``."""
