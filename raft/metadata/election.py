"""Leader election and the ISR and ELR of a partition (Kafka's PartitionChangeBuilder; KIP-966, KIP-841, KIP-455).

The functions are pure. Most compute the ISR and ELR after one event and call ``next_state``, which completes a
reassignment, elects a leader and raises the epochs. A replica is in one of three groups::

    ISR       in sync with the leader
    ELR       eligible leader replicas: they left the ISR when it fell below min.insync.replicas. The high watermark
              does not advance in that state, so they still have all committed records.
    neither   it may lack committed records, as after an unclean shutdown or a disk failure

The leader is the first of:

1. A member of the ISR: the current leader, else in assignment order. Drained, degraded and draining brokers come last.
2. An active member of the ELR.
3. The last known leader, if ISR and ELR are empty and the topic allows it. This may lose committed records.

Otherwise the partition has no leader until a replica returns or an operator requests an ``unclean`` election.

Invariants of the result of ``next_state``:

- The leader is in the ISR. A leader elected from outside the ISR is its only member.
- ISR and ELR are disjoint and in assignment order. The ELR is empty if the ISR has its minimum size.
- Every change raises the partition epoch. A change of the leader or the removal of a replica raises the leader epoch.
- ``last_known_leader`` is set only while there is no leader.
"""

from collections.abc import Collection, Mapping
from itertools import filterfalse
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.log.model import BrokerId, LeaderEpoch, PartitionEpoch, new_tuple

from .image import REPAIRS, Broker, Partition, Rules

Brokers = Mapping[BrokerId, Broker]
ElectedFrom = Literal["isr", "elr", "last_known_leader", "unclean"]


class ElectionResult(NamedTuple):
    """A partition's next state. ``elected_from`` says how the new leader qualified; None if there is no new one."""

    state: Partition
    elected_from: ElectedFrom | None


class _Choice(msgspec.Struct, frozen=True, gc=False):
    leader: BrokerId | None
    source: ElectedFrom


def without(partition: Partition, leaving: Collection[BrokerId], brokers: Brokers, rules: Rules) -> ElectionResult:
    """Remove the ``leaving`` brokers from the ISR. They have stopped or fallen behind, but still have their data.

    If the ISR is then below its minimum size, the removed replicas have all committed records, so they enter the ELR.
    """
    isr = [member for member in partition.isr if member not in leaving]
    left = [member for member in partition.isr if member in leaving]
    return next_state(partition, isr, [*partition.elr, *left], brokers, rules)


def without_unclean(
    partition: Partition, broker: BrokerId, brokers: Brokers, rules: Rules, *, keeps_last_known: bool
) -> ElectionResult:
    """Remove a broker from ISR and ELR after an unclean stop, because it may lack committed records.

    If ISR and ELR are then empty, it may still lead as the last known leader. But if its data is from another disk or
    was damaged (``keeps_last_known`` False), there is no leader until an operator elects one.
    """
    isr = [member for member in partition.isr if member != broker]
    others_left_below = [member for member in partition.elr if member != broker]
    step = next_state(partition, isr, others_left_below, brokers, rules)
    if keeps_last_known or step.state.last_known_leader != broker:
        return step
    epoch = PartitionEpoch(partition.partition_epoch + 1)
    return ElectionResult(replace(step.state, last_known_leader=None, partition_epoch=epoch), step.elected_from)


def taken_offline(partition: Partition, broker: BrokerId, brokers: Brokers, rules: Rules) -> ElectionResult:
    """Mark a running broker's replica as offline, after disk errors or damaged data.

    It may have lost unsynced records, so it leaves ISR and ELR. It is not elected while it is in ``offline``.
    """
    marked = replace(partition, offline=_ordered(partition, {*partition.offline, broker}))
    isr = [member for member in partition.isr if member != broker]
    elr = [member for member in partition.elr if member != broker]
    return next_state(marked, isr, elr, brokers, rules, before=partition)


def returned(partition: Partition, broker: BrokerId) -> Partition:
    """Mark a broker's offline replica as online again. The replica begins with an empty log.

    This raises the leader epoch, so that late messages about the replica's old log are ignored.
    """
    return replace(
        partition,
        offline=tuple(member for member in partition.offline if member != broker),
        leader_epoch=LeaderEpoch(partition.leader_epoch + 1),
        partition_epoch=PartitionEpoch(partition.partition_epoch + 1),
    )


def drained(partition: Partition, broker: BrokerId, brokers: Brokers, rules: Rules) -> ElectionResult:
    """Move the leadership away from ``broker``, which ``brokers`` must already show as draining.

    It leaves the ISR if enough members remain for min.insync.replicas.
    """
    rest = [member for member in partition.isr if member != broker]
    spared = len(rest) >= max(1, rules.minimum)
    return next_state(partition, rest if spared else partition.isr, partition.elr, brokers, rules)


def demoted(partition: Partition, brokers: Brokers, rules: Rules) -> ElectionResult:
    """Move the leadership away from a degraded broker, and remove it from the ISR if that can spare it.

    A leader that its followers cannot reach has removed them from the ISR. Then one of them is elected from the ELR.
    """
    is_alone = all(brokers[member].degradation for member in partition.isr)
    if is_alone and any(brokers[member].active for member in partition.elr):
        return without(partition, partition.isr, brokers, rules)
    spare = spare_members(partition, partition.isr, brokers, rules)
    return without(partition, spare, brokers, rules)


def spare_members(partition: Partition, isr: Collection[BrokerId], brokers: Brokers, rules: Rules) -> list[BrokerId]:
    """Return the degraded members of ``isr`` if it does not need them.

    Even with min.insync.replicas=1, two others must stay, so that the partition survives the loss of its leader.
    Members that are about to leave do not count, and a replica that a reassignment adds must join to complete it.
    """
    degraded = [member for member in isr if brokers[member].degradation and member not in partition.adding]
    staying = sum(
        member not in degraded and member not in partition.removing and brokers[member].active for member in isr
    )
    return degraded if staying >= max(2, rules.minimum, rules.goal) else []


def with_isr(partition: Partition, isr: Collection[BrokerId], brokers: Brokers, rules: Rules) -> ElectionResult:
    """Set the ISR that the leader asks for. Removed members enter the ELR if the ISR is then below its minimum."""
    left = [member for member in partition.isr if member not in isr]
    return next_state(partition, isr, [*partition.elr, *left], brokers, rules)


def elected(partition: Partition, brokers: Brokers, rules: Rules) -> ElectionResult:
    """Return a partition's state after a broker has come back, with a leader if any replica is now eligible."""
    return next_state(partition, partition.isr, partition.elr, brokers, rules)


def preferred(partition: Partition, brokers: Brokers, rules: Rules) -> ElectionResult | None:
    """Elect the preferred leader.

    Returns None if it leads already, is out of sync, or is not ``willing``, or if the partition has no leader.
    """
    first = partition.replicas[0]
    if partition.leader in (None, first) or first not in partition.isr or not brokers[first].willing:
        return None
    return next_state(replace(partition, leader=first), partition.isr, partition.elr, brokers, rules, before=partition)


def unclean(partition: Partition, brokers: Brokers, rules: Rules, wanted: BrokerId | None) -> ElectionResult | None:
    """Elect a leader that may lack committed records, because an operator asked for it.

    Only ``wanted`` is considered if it is given. Otherwise the last known leader comes first, then the other replicas.
    Returns None if the partition has a leader, or if no candidate is live.
    """
    if partition.leader is not None:
        return None
    order = [partition.last_known_leader, *partition.replicas] if wanted is None else [wanted]
    able = [member for member in order if member in partition.replicas and member not in partition.offline]
    live = [member for member in able if brokers[member].active]
    if not live:
        return None
    step = next_state(replace(partition, leader=live[0]), live[:1], (), brokers, rules, before=partition)
    return ElectionResult(step.state, "unclean")


def next_state(
    old: Partition,
    isr: Collection[BrokerId],
    elr: Collection[BrokerId],
    brokers: Brokers,
    rules: Rules,
    *,
    before: Partition | None = None,
) -> ElectionResult:
    """Return a partition's next state for this ISR and ELR, electing a leader if needed and possible.

    If the caller has already modified ``old``, ``before`` is the original. Epochs increase for changes relative to it.
    """
    before = old if before is None else before
    if old.reassigning and _is_reassigned(old, isr, rules):
        old, rules = (
            replace(old, replicas=old.target, adding=(), removing=(), move="", original=()),
            rules._replace(minimum=rules.goal),
        )
    isr, elr = _ordered(old, isr), _ordered(old, elr)
    choice = _choose(old, isr, elr, brokers, rules)
    # A leader from outside the ISR is the only member in sync; the others must catch up with it.
    in_sync = (choice.leader,) if choice.leader is not None and choice.leader not in isr else isr
    # With enough replicas in sync the high watermark advances again, so those outside the ISR may miss committed
    # records from now on.
    eligible = tuple(filterfalse(in_sync.__contains__, elr)) if len(in_sync) < rules.minimum else ()
    changed = choice.leader != before.leader
    # Removing a replica ends the leader epoch, so that its late messages do not count if it becomes a replica again.
    ended = changed or (before.replicas is not old.replicas and not set(before.replicas) <= set(old.replicas))
    new = replace(
        old,
        isr=in_sync,
        elr=eligible,
        leader=choice.leader,
        last_known_leader=None if choice.leader is not None else (old.leader or old.last_known_leader),
        leader_epoch=LeaderEpoch(before.leader_epoch + ended),
        offline=_ordered(old, old.offline),
    )
    source = choice.source if changed and choice.leader is not None else None
    # the election may have completed the reassignment, because a single leader may be all that is required
    if new.reassigning and _is_reassigned(new, new.isr, rules):
        return ElectionResult(next_state(new, new.isr, new.elr, brokers, rules, before=before).state, source)
    # An unchanged partition keeps its epoch, so that the leader's pending AlterPartition stays valid.
    if new == before:
        return new_tuple(ElectionResult, (before, None))
    new = replace(new, partition_epoch=PartitionEpoch(before.partition_epoch + 1))
    return new_tuple(ElectionResult, (new, source))


def _is_reassigned(partition: Partition, isr: Collection[BrokerId], rules: Rules) -> bool:
    """Return whether a reassignment is complete, so that the old replicas can be removed (KIP-455).

    All added replicas must be in sync, and enough of the target replicas for safe writes. An automatic repair needs
    fewer if it removes no in-sync replica, because the target may include another lost replica, which is repaired next.
    """
    if not all(member in isr for member in partition.adding):
        return False
    if partition.move in REPAIRS and not any(member in isr for member in partition.removing):
        return True
    return sum(member in isr for member in partition.target) >= max(1, rules.goal)


def _choose(
    old: Partition, isr: Collection[BrokerId], elr: Collection[BrokerId], brokers: Brokers, rules: Rules
) -> _Choice:
    if old.leader in isr and old.leader is not None and brokers[old.leader].willing:
        return _Choice(old.leader, "isr")  # the usual case of the next rule
    if candidates := _best_in_sync(old, isr, brokers):
        return _Choice(old.leader if old.leader in candidates else candidates[0], "isr")
    for member in sorted(old.replicas, key=lambda member: brokers[member].reluctance):
        if member in elr and brokers[member].active:
            return _Choice(member, "elr")
    last = old.leader if old.leader is not None else old.last_known_leader
    able = last in old.replicas and last not in old.offline
    # While the ELR has a member, even a fenced one, the partition waits for it: it has all committed records, and the
    # last leader may not.
    if rules.last_known and not elr and last is not None and able and brokers[last].active:
        return _Choice(last, "last_known_leader")
    return _Choice(None, "isr")


def _best_in_sync(partition: Partition, isr: Collection[BrokerId], brokers: Brokers) -> list[BrokerId]:
    """Return the ISR's best candidates for leader, in assignment order.

    Drained brokers are the second choice, degraded ones the third, and those that are shutting down the last resort.
    """
    in_sync = list(filter(isr.__contains__, partition.replicas))
    least = min((brokers[member].reluctance for member in in_sync), default=0)
    return [member for member in in_sync if brokers[member].reluctance == least]


def _ordered(partition: Partition, members: Collection[BrokerId]) -> tuple[BrokerId, ...]:
    if not members:
        return ()
    ordered = tuple(filter(members.__contains__, partition.replicas))
    return partition.replicas if len(ordered) == len(partition.replicas) else ordered  # sharing it saves memory
