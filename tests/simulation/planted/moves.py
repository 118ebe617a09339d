"""Bugs in moves of partitions and in drained brokers."""

from typing import Any

from msgspec.structs import replace

from ottla.raft.metadata import election, reassignment
from ottla.raft.metadata.election import ElectionResult
from ottla.raft.metadata.image import Broker, Partition

from .base import Bug, put, put_at, together

_NEXT_STATE = election.next_state


def _over_at_once(partition: Partition, isr: Any, rules: Any) -> bool:
    return partition.reassigning and any(member in partition.target for member in partition.replicas)


def _in_sync_when_added(old: Any, isr: Any, elr: Any, brokers: Any, rules: Any, **how: Any) -> ElectionResult:
    live = [member for member in old.adding if brokers[member].active]
    return _NEXT_STATE(old, [*isr, *live], elr, brokers, rules, **how)


def _leader_stays(old: Any, isr: Any, elr: Any, brokers: Any, rules: Any, *, before: Any = None) -> ElectionResult:
    was = before or old
    step = _NEXT_STATE(old, isr, elr, brokers, rules, before=before)
    if was.leader is None or was.leader in step.state.replicas or step.state == was:
        return step
    kept = replace(step.state, leader=was.leader, leader_epoch=was.leader_epoch)
    return ElectionResult(kept, None)


def _epoch_goes_on(old: Any, isr: Any, elr: Any, brokers: Any, rules: Any, *, before: Any = None) -> ElectionResult:
    was = before or old
    step = _NEXT_STATE(old, isr, elr, brokers, rules, before=before)
    return ElectionResult(replace(step.state, leader_epoch=was.leader_epoch + (step.state.leader != was.leader)), None)


def _with_next_state(replacement: Any) -> Any:
    """Replace the function for all its callers."""
    return together(
        put(election, "next_state", replacement),
        put(reassignment, "next_state", replacement),
        put_at("ottla.raft.metadata.config_decisions.next_state", replacement),
    )


MOVES = {
    "removed_before_caught_up": Bug(
        put(election, "_is_reassigned", _over_at_once),
        "An old replica stays until its replacement is in sync",
        "KIP-455",
    ),
    "added_counts_at_once": Bug(
        put(reassignment, "next_state", _in_sync_when_added), "An added replica does not start in the ISR", "KIP-455"
    ),
    "leader_outside_target": Bug(
        _with_next_state(_leader_stays), "A leader that is moved away hands over in the same step", "KIP-455"
    ),
    "drain_ignored": Bug(
        put(Broker, "willing", property(lambda broker: broker.active)),
        "A drained broker leads only partitions that no other replica can lead",
        "Ottla's own",
    ),
    "epoch_kept_when_a_replica_goes": Bug(
        _with_next_state(_epoch_goes_on),
        "Late fetches of a removed replica do not count",
        "Kafka's KRaft controller",
    ),
}
