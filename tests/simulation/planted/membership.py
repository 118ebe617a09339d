"""Bugs in the quorum's decisions about in-sync replicas, leaders and fenced brokers."""

from typing import Any

from msgspec.structs import replace

from ottla.raft.controller.sessions import BrokerSessions
from ottla.raft.metadata import broker_decisions, election, partition_decisions
from ottla.raft.metadata.commands import UnfenceBroker
from ottla.raft.metadata.decision import Decision
from ottla.raft.metadata.election import ElectionResult
from ottla.raft.metadata.events import PartitionChanged

from .base import Bug, put, put_at


def _any_partition_epoch(
    context: Any, partition: Any, body: Any, *, check: Any = partition_decisions._not_its_leader
) -> Any:
    return check(context, partition, replace(body, partition_epoch=partition.partition_epoch))


_WHY_INELIGIBLE = partition_decisions._eligibility_error


def _any_incarnation(image: Any, partition: Any, member: Any, epoch: Any) -> Any:
    return _WHY_INELIGIBLE(image, partition, member, image.brokers[member].broker_epoch)


def _any_replica(image: Any, partition: Any, member: Any, epoch: Any) -> str | None:
    return None if member in partition.replicas else "is not a replica of the partition"


_COME_BACK = broker_decisions._come_back


def _as_if_clean(image: Any, old: Any, body: Any, brokers: Any) -> Any:
    return _COME_BACK(image, old, replace(body, unclean=False), brokers)


_NEXT_STATE = election.next_state


def _no_elr(old: Any, isr: Any, elr: Any, brokers: Any, rules: Any, **how: Any) -> ElectionResult:
    return _NEXT_STATE(old, isr, (), brokers, rules, **how)


def _choose_anybody(old: Any, isr: Any, elr: Any, brokers: Any, rules: Any, *, choose: Any = election._choose) -> Any:
    choice = choose(old, isr, elr, brokers, rules)
    if choice.leader is not None:
        return choice
    active = [member for member in old.replicas if brokers[member].active]
    return election._Choice(active[0], "isr") if active else choice


def _same_leader_epoch(old: Any, isr: Any, elr: Any, brokers: Any, rules: Any, **how: Any) -> ElectionResult:
    step = _NEXT_STATE(old, isr, elr, brokers, rules, **how)
    return ElectionResult(replace(step.state, leader_epoch=max(old.leader_epoch, 0)), step.elected_from)


def _resumes(context: Any, body: Any, *, register: Any = broker_decisions.register) -> Decision:
    events, result = register(context, body)
    return Decision([event for event in events if not isinstance(event, PartitionChanged)], result)


def _unfenced_at_once(
    sessions: BrokerSessions, broker: Any, now: float, *, verdict: Any = BrokerSessions.verdict
) -> Any:
    session = sessions._sessions.get(broker.broker_id)
    if session is None or session.applied_index is None or session.broker_epoch != broker.broker_epoch:
        return verdict(sessions, broker, now)
    if (
        broker.fenced
        and not broker.draining
        and not session.is_unreachable
        and now - session.since < sessions._session_s
    ):
        return UnfenceBroker(broker.broker_id, broker.broker_epoch)
    return verdict(sessions, broker, now)


MEMBERSHIP = {
    "isr_no_cas": Bug(
        put(partition_decisions, "_not_its_leader", _any_partition_epoch),
        "AlterPartition is compare-and-set on the partition epoch",
        "KIP-497",
    ),
    "isr_takes_stale_incarnation": Bug(
        put(partition_decisions, "_eligibility_error", _any_incarnation),
        "A broker that restarted after it had caught up does not enter the ISR",
        "KIP-903",
    ),
    "isr_takes_fenced": Bug(
        put(partition_decisions, "_eligibility_error", _any_replica), "A fenced broker is in no ISR", "KIP-841"
    ),
    "no_unclean_shutdown_check": Bug(
        put(broker_decisions, "_come_back", _as_if_clean),
        "An unclean restart costs the replica its place in ISR and ELR",
        "KIP-966",
    ),
    "boot_id_ignored": Bug(
        put_at("ottla.broker.server.registration.was_unclean", lambda record, clean_epoch, boot_id: False),
        "A node reports a power loss when it registers",
        "KIP-966",
    ),
    "elr_not_kept": Bug(
        put(election, "next_state", _no_elr),
        "Only replicas that left the ISR below min.insync.replicas stay eligible",
        "KIP-966",
    ),
    "unclean_election": Bug(
        put(election, "_choose", _choose_anybody), "A replica outside of ISR and ELR does not lead", "KIP-966"
    ),
    "leader_epoch_kept": Bug(
        put(election, "next_state", _same_leader_epoch), "A change of leader raises the leader epoch", "KIP-101"
    ),
    "incarnation_resumes": Bug(
        put_at("ottla.raft.metadata.state_machine.register", _resumes),
        "A restarted broker resumes neither its leaderships nor its ISR places",
        "KIP-841, KIP-903",
    ),
    "unfenced_too_early": Bug(
        put(BrokerSessions, "verdict", _unfenced_at_once),
        "A broker is unfenced only after it has applied its own fencing",
        "KIP-631",
    ),
}
