"""The index beside the image agrees with the whole image, after any history and in all decisions.

The calculations of release 0.1, which looked at every partition of the cluster for each command, are kept here.
"""

import random
from collections import Counter
from collections.abc import Callable, Hashable
from unittest.mock import patch

import pytest

from ottla.log.model import BrokerId, TopicIdPartition
from ottla.raft.metadata import broker_decisions, decision, state_machine, topic_decisions
from ottla.raft.metadata.commands import ReplicasOffline
from ottla.raft.metadata.decision import Decision, DecisionContext, moved_each
from ottla.raft.metadata.election import ElectionResult, taken_offline
from ottla.raft.metadata.events import Event, PartitionChanged
from ottla.raft.metadata.image import MetadataImage, Partition, Rules, ordered_topics
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.placement import Load, place

from .random_histories import History

Trait = Callable[[TopicIdPartition], Hashable]
TraitStep = Callable[[Hashable, Partition, Rules], ElectionResult]


def load_of_all(image: MetadataImage) -> Load:
    load = Load(Counter(), Counter())
    for topic in ordered_topics(image):
        for partition in topic.partitions:
            load.leaders[partition.replicas[0]] += 1
            load.replicas.update(partition.replicas)
    return load


def moved_of_all(context: DecisionContext, broker_id: BrokerId, trait: Trait, step: TraitStep) -> list[Event]:
    events: list[Event] = []
    for topic in ordered_topics(context.image):
        for number, partition in enumerate(topic.partitions):
            if broker_id in partition.replicas:
                key = TopicIdPartition(topic.topic_id, number)
                state, source = step(trait(key), partition, context.image.rules(topic, partition))
                if state != partition:
                    events.append(PartitionChanged(topic.topic_id, number, state, source))
    return events


def offline_of_all(context: DecisionContext, body: ReplicasOffline) -> list[Event]:
    lost = set(body.partitions)

    def step(named: Hashable, partition: Partition, rules: Rules) -> ElectionResult:
        if not named or body.broker_id in partition.offline:
            return ElectionResult(partition, None)
        return taken_offline(partition, body.broker_id, context.image.brokers, rules)

    return moved_of_all(context, body.broker_id, lambda key: key in lost, step)


class Compared(History):
    """A history in which every decision is compared with one that looks at all partitions."""

    compared = 0

    def place(self, *arguments: object, cluster: Load, **others: object) -> list[tuple[BrokerId, ...]]:
        found = place(*arguments, cluster=cluster, **others)  # type: ignore[arg-type]
        assert found == place(*arguments, cluster=load_of_all(self.image), **others)  # type: ignore[arg-type]
        self.compared += 1
        return found

    def moved(
        self, context: DecisionContext, broker_id: BrokerId, ordinary: Hashable, trait: Trait | None, step: TraitStep
    ) -> list[Event]:
        found = moved_each(context, broker_id, ordinary, trait, step)
        assert found == moved_of_all(context, broker_id, trait or (lambda key: ordinary), step)
        self.compared += len(found)
        return found

    def offline(self, context: DecisionContext, body: ReplicasOffline) -> Decision:
        found = broker_decisions.replicas_offline(context, body)
        assert found.events == offline_of_all(context, body)
        return found


@pytest.mark.parametrize("seed", range(5))
def test_decisions_are_those_of_looking_at_every_partition(seed: int) -> None:
    rng = random.Random(seed)
    history = Compared(rng.randint(1, 4), rng.randint(1, 3))
    with (
        patch.object(topic_decisions, "place", history.place),
        patch.object(decision, "moved_each", history.moved),
        patch.object(broker_decisions, "moved_each", history.moved),
        patch.object(state_machine, "replicas_offline", history.offline),
    ):
        for number in range(100):
            history.step(rng.randrange(28), *(rng.randrange(16) for _ in range(3)))
            if number == 50:
                history.machine.restore(decode_image(encode_image(history.image)))
            index, topics = history.machine.replicas, list(ordered_topics(history.image))
            assert index.load == load_of_all(history.image)
            assert index.partition_count == sum(len(topic.partitions) for topic in topics)
            states = {(topic.topic_id, n): state for topic in topics for n, state in enumerate(topic.partitions)}
            assert index.under_replicated == sum(state.under_replicated for state in states.values())
            assert index.moving == {key: state.move for key, state in states.items() if state.move}
            assert set(index.leaderless) == {key for key, state in states.items() if state.leader is None}
            assert set(index.out_of_sync) == {
                key
                for key, state in states.items()
                if state.leader is not None and set(state.replicas) - {*state.isr, *state.adding}
            }
            for broker in history.image.brokers:
                assert set(index.led_by_others[broker]) == {
                    key
                    for key, state in states.items()
                    if state.replicas[0] == broker != state.leader and broker in state.isr
                }
                assert list(index.partitions_of(broker)) == [
                    (topic, numbers)
                    for topic in topics
                    if (numbers := [n for n, state in enumerate(topic.partitions) if broker in state.replicas])
                ]

    assert history.compared > 10
