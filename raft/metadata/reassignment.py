"""Decisions on operators' requests: reassignment (KIP-455), leader elections (KIP-460) and drained brokers.

A reassignment adds replicas, lets them catch up, and then removes the old ones. Until then a partition's replicas are
the target, followed by those that will be removed. The election rules (``election.next_state``) complete the
reassignment in the step in which all new replicas, and enough of the target, are in sync. The same step moves the
leadership, so that no leader is removed before another one leads. From level 3, a cancellation also restores the order
of the replicas, and with it the preferred leader.

The controller's automatic moves are such reassignments, too. They are planned from an older image, so their conditions
are checked here again.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from ottla.log.model import BrokerId, PartitionEpoch, TopicId
from ottla.protocol.config_tables import AUTO_BALANCE

from .commands import (
    MAX_REPLICAS,
    AlterPartitionReassignments,
    AlterPartitionReassignments2,
    AutomaticMove,
    ElectLeaders,
    MoveReplicas,
    SetDrained,
)
from .decision import Decision, DecisionContext, moved, refuse
from .election import ElectionResult, next_state, preferred, unclean
from .events import BrokerChanged, Event, PartitionChanged
from .image import ALL_BROKERS, ANY_REPLICA, REPAIRS, Broker, MetadataImage, MoveReason, Partition, Rules, Topic
from .legacy import AUTO_BALANCE_LEVEL
from .placement import colocation_error
from .results import Done, PartitionRefusal, PartitionsChanged


class _Refused(NamedTuple):
    code: str
    message: str


_PartitionKey = tuple[TopicId, int]
_Decide = Callable[[_PartitionKey, Topic, Partition], ElectionResult | _Refused]


def alter_reassignments(context: DecisionContext, body: AlterPartitionReassignments) -> Decision:
    """Move each partition, or cancel its move. A refusal of one does not affect the others."""
    targets = {(change.topic_id, change.partition): change.replicas for change in body.changes}

    pins = body.pins if isinstance(body, AlterPartitionReassignments2) else None

    def decide(key: _PartitionKey, topic: Topic, partition: Partition) -> ElectionResult | _Refused:
        if pins is False:
            return _unpinned(partition)
        return _reassigned(context.image, topic, partition, targets[key], pins=bool(pins))

    return _decide_partitions(context.image, [(change.topic_id, change.partition) for change in body.changes], decide)


def _unpinned(partition: Partition) -> ElectionResult:
    epoch = PartitionEpoch(partition.partition_epoch + partition.pinned)
    return ElectionResult(replace(partition, pinned=False, partition_epoch=epoch), None)


def move_replicas(context: DecisionContext, body: MoveReplicas) -> Decision:
    """Start or cancel each automatic move whose conditions still hold."""
    moves = {(move.topic_id, move.partition): move for move in body.moves}

    def decide(key: _PartitionKey, topic: Topic, partition: Partition) -> ElectionResult | _Refused:
        return _moved(context.image, topic, partition, moves[key])

    return _decide_partitions(context.image, [(move.topic_id, move.partition) for move in body.moves], decide)


def move_error(image: MetadataImage, move: AutomaticMove) -> str | None:
    """Return why an automatic move or its cancellation would be refused, or None."""
    key = move.topic_id, move.partition
    step = _decide_partition(image, key, lambda _, topic, partition: _moved(image, topic, partition, move))
    return step.message if isinstance(step, _Refused) else None


def _moved(image: MetadataImage, topic: Topic, partition: Partition, move: AutomaticMove) -> ElectionResult | _Refused:
    if partition.replicas != move.before or (partition.reassigning if move.after else not partition.move):
        return _Refused("INVALID_REQUEST", "its replicas have changed")
    if move.after is None:
        return _reassigned(image, topic, partition, None)
    if (reason := _caution_error(image, partition, move.after, move.reason)) is not None:
        return _Refused("INVALID_REQUEST", reason)
    return _reassigned(image, topic, partition, move.after, move.reason)


def _caution_error(
    image: MetadataImage, partition: Partition, target: tuple[BrokerId, ...], reason: MoveReason
) -> str | None:
    """Return why the controller may not start this move automatically, or None if it may."""
    leaving = [image.brokers[replica] for replica in partition.replicas if replica not in target]
    if not reason or image.broker_configs.get(ALL_BROKERS, {}).get(AUTO_BALANCE) == "off":
        return f"{AUTO_BALANCE} is off"
    if partition.leader is None or len(target) < len(partition.replicas):
        return "it could lose its last copy"
    if partition.pinned and not (reason == "replace" and _go_to_successors(image, leaving, target)):
        return "an operator has chosen its replicas"
    if any(broker.drained for broker in leaving) or not _new_brokers_are_willing(image, partition, target):
        return "a broker is drained or fenced"
    # A repair replaces a lost replica, so it cannot wait for a full ISR as other moves do.
    if reason in REPAIRS:
        return None if all(broker.fenced for broker in leaving) else "the broker is back"
    return None if len(partition.isr) == len(partition.replicas) else "not all replicas are in sync"


def _go_to_successors(image: MetadataImage, leaving: Iterable[Broker], target: tuple[BrokerId, ...]) -> bool:
    """Return whether the target has the successor of each leaving broker, which preserves an operator's placement."""
    return all(image.successors.get(broker.broker_id) in target for broker in leaving)


def _new_brokers_are_willing(image: MetadataImage, partition: Partition, target: tuple[BrokerId, ...]) -> bool:
    coming = (image.brokers.get(replica) for replica in target if replica not in partition.replicas)
    return all(broker and broker.willing for broker in coming)


def elect_leaders(context: DecisionContext, body: ElectLeaders) -> Decision:
    """Elect the preferred leader of each partition, or any live replica in an unclean election."""

    def decide(key: _PartitionKey, topic: Topic, partition: Partition) -> ElectionResult | _Refused:
        return _elected(context.image, topic, partition, body)

    return _decide_partitions(
        context.image, [(election.topic_id, election.partition) for election in body.elections], decide
    )


def set_drained(context: DecisionContext, body: SetDrained) -> Decision:
    """Set whether a broker is drained.

    A drained broker follows and stays in sync, but leads only what no other broker can. Once it is undrained, it
    may be elected, and at once takes over partitions that only a drained broker could lead.
    """
    broker = context.image.brokers.get(body.broker_id)
    if broker is None:
        return refuse("BROKER_ID_NOT_REGISTERED", f"broker {body.broker_id} is not registered")
    if broker.drained == body.drained:
        return Decision((), Done())
    broker = replace(broker, drained=body.drained)
    return Decision([BrokerChanged(broker), *_handed_over(context, broker)], Done())


def _handed_over(context: DecisionContext, broker: Broker) -> list[Event]:
    brokers = {**context.image.brokers, broker.broker_id: broker}

    def step(partition: Partition, rules: Rules) -> ElectionResult:
        return next_state(partition, partition.isr, partition.elr, brokers, rules)

    return moved(context, broker.broker_id, step)


def _decide_partitions(image: MetadataImage, keys: Iterable[_PartitionKey], decide: _Decide) -> Decision:
    events: list[Event] = []
    failed: list[PartitionRefusal] = []
    seen: set[_PartitionKey] = set()
    for key in keys:
        # All partitions are decided from the same image, so a second change of one would overwrite the first.
        step = (
            _Refused("INVALID_REQUEST", "the request names it twice")
            if key in seen
            else _decide_partition(image, key, decide)
        )
        seen.add(key)
        if isinstance(step, _Refused):
            failed.append(PartitionRefusal(*key, step.code, step.message))
        elif step.state != image.partition(*key):
            events.append(PartitionChanged(*key, step.state, step.elected_from))
    return Decision(events, PartitionsChanged(len(events), tuple(failed)))


def _decide_partition(image: MetadataImage, key: _PartitionKey, decide: _Decide) -> ElectionResult | _Refused:
    topic, partition = image.topic_by_id(key[0]), image.partition(*key)
    if topic is None:
        return _Refused("UNKNOWN_TOPIC_ID", "there is no topic with this id")
    if partition is None:
        return _Refused("UNKNOWN_TOPIC_OR_PARTITION", f"topic {topic.name!a} has no such partition")
    return decide(key, topic, partition)


def _elected(image: MetadataImage, topic: Topic, partition: Partition, body: ElectLeaders) -> ElectionResult | _Refused:
    if body.unclean:
        step = unclean(partition, image.brokers, image.rules(topic, partition), body.leader)
        if step is None and partition.leader is not None:
            return _Refused("ELECTION_NOT_NEEDED", f"broker {partition.leader} leads it")
        return step or _Refused("ELIGIBLE_LEADERS_NOT_AVAILABLE", "no replica that may be meant lives")
    step = preferred(partition, image.brokers, image.rules(topic, partition))
    if step is not None:
        return step
    first = partition.replicas[0]
    if partition.leader == first:
        return _Refused("ELECTION_NOT_NEEDED", f"broker {first} leads it already")
    return _Refused("PREFERRED_LEADER_NOT_AVAILABLE", f"broker {first} is not in sync, or is drained, or nobody leads")


def _reassigned(
    image: MetadataImage,
    topic: Topic,
    partition: Partition,
    target: tuple[BrokerId, ...] | None,
    move: MoveReason = "",
    *,
    pins: bool = False,
) -> ElectionResult | _Refused:
    if target is None:
        if not partition.reassigning:
            return _Refused("NO_REASSIGNMENT_IN_PROGRESS", "nothing moves there")
        requested = replace(partition, replicas=partition.original_replicas, adding=(), removing=(), original=())
    else:
        if (reason := _target_error(image, partition, target)) is not None:
            return _Refused("INVALID_REPLICA_ASSIGNMENT", reason)
        # A new target replaces a running reassignment, so it is compared with the replicas from before that one.
        adding = tuple(replica for replica in target if replica not in partition.original_replicas)
        removing = tuple(replica for replica in partition.original_replicas if replica not in target)
        requested = replace(partition, replicas=(*target, *removing), adding=adding, removing=removing, original=())
        if (
            image.feature_level >= AUTO_BALANCE_LEVEL
            and requested.reassigning
            and requested.original_replicas != partition.original_replicas
        ):
            # The target has changed the order of the old replicas, which a cancellation must restore.
            requested = replace(requested, original=partition.original_replicas)
        if not move and _chooses_factor(partition, target):
            requested = replace(requested, has_default_factor=False)
    requested = replace(requested, pinned=partition.pinned or pins, move=move if requested.reassigning else "")
    rules = image.rules(topic, requested)
    if (reason := _removal_error(partition, requested, rules)) is not None:
        return _Refused("INVALID_REPLICA_ASSIGNMENT", reason)
    return next_state(requested, partition.isr, partition.elr, image.brokers, rules, before=partition)


def _chooses_factor(partition: Partition, target: tuple[BrokerId, ...]) -> bool:
    """Return whether an operator's reassignment states the number of replicas, rather than only moves them.

    It does so if it changes the number, or if it names the present replicas, which can have no other purpose.
    """
    present = partition.target, partition.original_replicas  # they differ while the partition moves
    return target in present or len(target) not in map(len, present)


def _target_error(image: MetadataImage, partition: Partition, target: tuple[BrokerId, ...]) -> str | None:
    if not target or len(set(target)) != len(target) or len(target) > MAX_REPLICAS:
        return f"replicas are 1 to {MAX_REPLICAS} different brokers"
    for replica in target:
        if replica not in image.brokers:
            return f"broker {replica} is not registered"
        if replica not in partition.replicas and image.brokers[replica].drained:
            return f"broker {replica} is drained; undrain it first"
        if replica not in partition.replicas and image.brokers[replica].degradation is not None:
            return f"broker {replica} is degraded; see: ottla doctor"
    return colocation_error(target, image.brokers)


def _removal_error(partition: Partition, requested: Partition, rules: Rules) -> str | None:
    """Return why replicas that are being added cannot be dropped now, or None if they can.

    They may have records that too few other replicas have.
    """
    dropped = set(partition.replicas) - set(requested.replicas)
    if dropped and partition.last_known_leader == ANY_REPLICA:
        return "nobody leads it since the quorum was recovered: each replica may hold what no other does"
    if partition.last_known_leader in dropped:
        return f"nobody leads it, and broker {partition.last_known_leader} led it last: it may hold what no other does"
    if not dropped.intersection(partition.isr + partition.elr):
        return None
    staying = [member for member in partition.isr if member not in dropped]
    if len(staying) >= max(1, rules.minimum):
        return None
    names = ", ".join(map(str, sorted(dropped)))
    return f"without {names} only {len(staying)} replicas are in sync; at least {max(1, rules.minimum)} must be"
