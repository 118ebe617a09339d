"""The input and outcome of deciding a metadata command, and helpers that update all of a broker's partitions."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ottla.log.model import BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch, TopicIdPartition

from .commands import Requester
from .election import ElectedFrom, ElectionResult
from .events import Event, PartitionChanged
from .image import Broker, MetadataImage, Partition, Rules, Topic
from .replica_index import ReplicaIndex
from .results import CommandResult, Refused

_Change = tuple[Partition | None, ElectedFrom | None]
"""A partition's next state, or None if it does not change, and where its new leader was elected from."""


class Decision(NamedTuple):
    """The outcome of a command. Nothing has changed until its events are replayed."""

    events: Sequence[Event]
    result: CommandResult


@dataclass(frozen=True, slots=True)
class DecisionContext:
    """What the state machine may read, besides a command's body, when it decides the command's outcome."""

    image: MetadataImage
    index: int  # index of this command in the Raft log
    requester: Requester | None
    replicas: ReplicaIndex  # of this image


def refuse(code: str, message: str) -> Decision:
    """Return a decision that changes nothing, with the name of a Kafka error and a sentence for users."""
    return Decision((), Refused(code, message))


def current_broker(image: MetadataImage, broker_id: BrokerId, broker_epoch: BrokerEpoch) -> Broker | Decision:
    """Return the broker if ``broker_epoch`` is its current epoch, or else a Decision that refuses the command."""
    broker = image.brokers.get(broker_id)
    if broker is None:
        return refuse("BROKER_ID_NOT_REGISTERED", f"broker {broker_id} is not registered")
    if broker.broker_epoch != broker_epoch:
        return refuse("STALE_BROKER_EPOCH", f"broker {broker_id} has epoch {broker.broker_epoch}, not {broker_epoch}")
    return broker


def moved(
    context: DecisionContext, broker_id: BrokerId, step: Callable[[Partition, Rules], ElectionResult]
) -> list[Event]:
    """Apply ``step`` to every partition with a replica on this broker, and return the changes as events."""
    return moved_each(context, broker_id, None, None, lambda _, partition, rules: step(partition, rules))


def moved_each[TraitT](
    context: DecisionContext,
    broker_id: BrokerId,
    default: TraitT,
    trait: Callable[[TopicIdPartition], TraitT] | None,
    step: Callable[[TraitT, Partition, Rules], ElectionResult],
) -> list[Event]:
    """Apply ``step`` to every partition with a replica on a broker, and return the changes as events.

    The first argument of ``step`` is ``trait(partition id)``, or ``default`` if ``trait`` is None. A broker may have
    100,000 replicas, but few distinct states, so results are cached by state, configs and that argument.
    """
    events: list[Event] = []
    taken: dict[tuple[TraitT, frozenset[tuple[str, str]]], dict[Partition, _Change]] = {}
    for topic, numbers in context.replicas.partitions_of(broker_id):
        configs = frozenset(topic.configs.items())  # the rules follow from them and from the partition
        kind, steps = default, taken.setdefault((default, configs), {})
        known: dict[int, _Change] = {}  # by identity, because equal partitions of a topic are usually the same object
        for number in numbers:
            partition = topic.partitions[number]
            done = known.get(id(partition))
            if done is None:
                if trait is not None:
                    kind = trait(TopicIdPartition(topic.topic_id, number))
                    steps = taken.setdefault((kind, configs), {})
                done = steps.get(partition)
                if done is None:
                    done = steps[partition] = _change(steps, partition, context, topic, partial(step, kind))
                if trait is None:
                    known[id(partition)] = done
            state, elected_from = done
            if state is not None:
                events.append(PartitionChanged(topic.topic_id, number, state, elected_from))
    return events


def _change(
    steps: dict[Partition, _Change],
    partition: Partition,
    context: DecisionContext,
    topic: Topic,
    step: Callable[[Partition, Rules], ElectionResult],
) -> _Change:
    """Apply ``step`` to a partition. Returns its next state, or None if unchanged, and the step's ``elected_from``.

    Partitions that differ only in their epochs share one call of ``step``, through the cache ``steps``.
    """
    alike = replace(partition, leader_epoch=LeaderEpoch(0), partition_epoch=PartitionEpoch(0))
    if alike not in steps:
        first = step(alike, context.image.rules(topic, alike))
        steps[alike] = (None if first.state == alike else first.state), first.elected_from
    state, elected_from = steps[alike]
    return None if state is None else _with_epochs(state, partition), elected_from


def _with_epochs(state: Partition, before: Partition) -> Partition:
    return replace(
        state,
        leader_epoch=LeaderEpoch(before.leader_epoch + state.leader_epoch),
        partition_epoch=PartitionEpoch(before.partition_epoch + state.partition_epoch),
    )
