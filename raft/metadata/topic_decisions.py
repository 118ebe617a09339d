"""Decisions about topics: creation, more partitions, deletion."""

import re
from collections.abc import Collection, Mapping
from itertools import chain
from typing import NamedTuple

from ottla.log.model import BrokerId, LeaderEpoch, PartitionEpoch
from ottla.protocol.config_rules import CANONICAL_CONFIGS_LEVEL, canonical_configs, suggestion, validation_error
from ottla.protocol.config_tables import tables_at
from ottla.protocol.keys import INDEX_RETENTION, KEY_INDEX, is_indexed
from ottla.protocol.topic_names import MAX_TOPIC_NAME as MAX_TOPIC_NAME, topic_name_error as topic_name_error

from .commands import (
    MAX_REPLICAS,
    CreatePartitions,
    CreatePartitions5,
    CreateTopic,
    DeleteTopic,
)
from .decision import Decision, DecisionContext, refuse
from .events import PartitionsAdded, TopicCreated, TopicDeleted
from .feature_levels import DEFAULT_FACTOR_LEVEL, level_of
from .image import DEFAULT_REPLICATION_FACTOR, MIN_INSYNC_REPLICAS, Broker, MetadataImage, Partition, Topic
from .legacy import (
    AUTO_BALANCE_LEVEL,
    LARGE_CLUSTERS_LEVEL,
    SMALL_CLUSTER_PARTITIONS,
    EarlyCreation,
)
from .placement import Load, colocation_error, count_machines, load_of, place
from .recovered_image import first_epoch
from .remote_decisions import remote_configs_error
from .replica_index import ReplicaIndex
from .results import Done, PartitionCreation, TopicCreation
from .trash_decisions import undeleted_epoch

# --- limits -----------------------------------------------------------------------------------------------------------
# The limits of topics, and the configs that CreateTopic/1 accepts.
#
# They are part of decisions, so changes need a new command version. Messages are results and so part of the replicated
# state. They quote with ascii(), because the output of repr() depends on Python's version of Unicode.

DEFAULT_PARTITIONS = 6
MAX_PARTITIONS_PER_TOPIC = 10_000
MAX_PARTITIONS = 250_000
"""Limit for the whole cluster, with its internal topics. Each partition takes memory in every node's image."""

_INTEGER = re.compile(r"\A[0-9]{1,10}\Z")
_INT_MAX = 2**31 - 1


class _Range(NamedTuple):
    low: int
    high: int


CONFIGS_OF_VERSION_1: Mapping[str, _Range] = {
    "max.message.bytes": _Range(1, _INT_MAX),
    MIN_INSYNC_REPLICAS: _Range(1, _INT_MAX),
    "segment.bytes": _Range(14, _INT_MAX),
}


def version_1_configs_error(configs: Mapping[str, str]) -> str | None:
    """Return why version 1 of the CreateTopic command refuses these topic configs, or None if they are valid."""
    for key, value in sorted(configs.items()):
        allowed = CONFIGS_OF_VERSION_1.get(key)
        if allowed is None:
            return f"topic config {key[:100]!a} is not supported; {suggestion(key, sorted(CONFIGS_OF_VERSION_1))}"
        if not _INTEGER.match(value) or not allowed.low <= int(value) <= allowed.high:
            return f"topic config {key} is a whole number from {allowed.low} to {allowed.high}, not {value[:100]!a}"
    return None


# --- decisions --------------------------------------------------------------------------------------------------------

_Replicas = tuple[tuple[BrokerId, ...], ...]


class PlacementTask(NamedTuple):
    """The inputs for placing the replicas of new partitions. They are immutable, so any thread may call ``compute``."""

    brokers: Mapping[BrokerId, Broker]
    partition_count: int
    replication_factor: int
    seed: int
    present: tuple[Partition, ...]  # of the topic
    load: Load  # of the cluster
    full: Collection[BrokerId]

    def compute(self) -> _Replicas:
        """Return the replicas of each new partition."""
        placed = place(
            self.brokers,
            self.partition_count,
            self.replication_factor,
            self.seed,
            topic=load_of(partition.replicas for partition in self.present),
            cluster=self.load,
            first_partition=len(self.present),
            full=self.full,
        )
        return tuple(placed)

    def allows(self, placed: _Replicas) -> bool:
        """Return whether a replica assignment computed from older metadata is still valid for the current brokers."""
        machines = {number: broker.failure_domain for number, broker in self.brokers.items()}
        active = {number for number, broker in self.brokers.items() if broker.active}
        return (
            len(placed) == self.partition_count
            and machines.keys() >= set(chain.from_iterable(placed))
            and all(
                len(replicas) == self.replication_factor == len(set(map(machines.get, replicas)))
                and not active.isdisjoint(replicas)
                for replicas in set(placed)
            )
        )


def placement_of(
    image: MetadataImage, index: ReplicaIndex, body: CreateTopic | CreatePartitions
) -> PlacementTask | None:
    """Return the inputs for placing a command's new replicas, or None if there is nothing to place.

    That is so if the command assigns its own replicas, or fails the checks of the topic's existence and size.
    """
    if isinstance(body, CreateTopic):
        is_needed = body.assignments is None and body.name not in image.topics
        placement = _placement(image, index, body) if is_needed else None
        return placement if isinstance(placement, PlacementTask) else None
    topic = image.topic_by_id(body.topic_id)
    if topic is None or body.assignments is not None or _growth_error(image, index, topic, body) is not None:
        return None
    placement = _added_placement(image, index, topic, body)
    return placement if placement.replication_factor <= count_machines(image.brokers) else None


def _placed(placement: PlacementTask, body: CreateTopic | CreatePartitions) -> _Replicas:
    """Return the replicas that the controller has put into the command if they are still valid, or compute them."""
    return body.placed if body.placed and placement.allows(body.placed) else placement.compute()


def create_topic(context: DecisionContext, body: CreateTopic) -> Decision:
    """Create a topic: validate its name, configs and size, place its replicas if needed, and choose leaders."""
    image = context.image
    if body.topic_id in image.topic_names:
        return _again(image, body)
    if (reason := topic_name_error(body.name)) is not None:
        return refuse("INVALID_TOPIC_EXCEPTION", reason)
    if (present := image.topics.get(body.name)) is not None:
        if body.auto_created:
            return Decision((), _creation(present, created=False))
        return refuse("TOPIC_ALREADY_EXISTS", f"topic {body.name!a} already exists")
    rules = tables_at(body.level).topic
    configs = canonical_configs(body.configs, rules) if body.level >= CANONICAL_CONFIGS_LEVEL else body.configs
    if (reason := _configs_error(body, configs) or remote_configs_error(image, None, configs)) is not None:
        return refuse("INVALID_CONFIG", reason)
    replicas = _assigned(context, body) if body.assignments is not None else _placement(image, context.replicas, body)
    if isinstance(replicas, Decision):
        return replicas
    if isinstance(replicas, PlacementTask):
        replicas = _placed(replicas, body)
    pinned = body.level >= AUTO_BALANCE_LEVEL and body.assignments is not None
    kept = INDEX_RETENTION if is_indexed(configs) else {}
    is_chosen = body.replication_factor is not None or body.assignments is not None
    by_default = body.level >= DEFAULT_FACTOR_LEVEL and not is_chosen and len(replicas[0]) < DEFAULT_REPLICATION_FACTOR
    epoch = undeleted_epoch(image, body.name, configs)
    partitions = _new_partitions(image, replicas, epoch, pinned=pinned, has_default_factor=by_default)
    topic = Topic(body.name, body.topic_id, partitions, {**kept, **configs})
    return Decision([TopicCreated(topic)], _creation(topic, created=True))


def delete_topic(context: DecisionContext, body: DeleteTopic) -> Decision:
    """Delete a topic. Its name may then be used with another topic id."""
    if body.topic_id not in context.image.topic_names:
        return refuse("UNKNOWN_TOPIC_ID", f"there is no topic with id {body.topic_id}")
    return Decision([TopicDeleted(body.topic_id)], Done())


def create_partitions(context: DecisionContext, body: CreatePartitions) -> Decision:
    """Add partitions after the last one, with as many replicas as the others have."""
    image = context.image
    topic = image.topic_by_id(body.topic_id)
    if topic is None:
        return refuse("UNKNOWN_TOPIC_ID", f"there is no topic with id {body.topic_id}")
    if (refusal := _growth_error(image, context.replicas, topic, body)) is not None:
        return refusal
    pinned = False
    if body.assignments is not None:
        pinned = level_of(body) >= AUTO_BALANCE_LEVEL
        if (refusal := _added_assignment_error(image, topic, body.new_count, body.assignments)) is not None:
            return refusal
        replicas = body.assignments
    else:
        replicas = _placed(_added_placement(image, context.replicas, topic, body), body)
    by_default = topic.partitions[0].gains_replicas  # the new ones have as many replicas as the first
    added = _new_partitions(image, replicas, first_epoch(image), pinned=pinned, has_default_factor=by_default)
    ends = body.ends if isinstance(body, CreatePartitions5) else ()
    return Decision([PartitionsAdded(topic.topic_id, added, ends)], PartitionCreation(topic.topic_id, body.new_count))


def _growth_error(image: MetadataImage, index: ReplicaIndex, topic: Topic, body: CreatePartitions) -> Decision | None:
    present = len(topic.partitions)
    if body.new_count <= present:
        return refuse("INVALID_PARTITIONS", f"topic {topic.name!a} has {present} partitions, it can only grow")
    if is_indexed(topic.configs):
        problem = f"topic {topic.name!a} has {KEY_INDEX}, and its keys would move to other partitions"
        return refuse("POLICY_VIOLATION", f"{problem}. Copy it into a new topic with more partitions")
    if (refusal := _too_many(index, body, body.new_count, body.new_count - present)) is not None:
        return refusal
    return None if _anyone_active(image) else _no_active_broker()


def _added_placement(image: MetadataImage, index: ReplicaIndex, topic: Topic, body: CreatePartitions) -> PlacementTask:
    count, factor = body.new_count - len(topic.partitions), topic.replication_factor
    return PlacementTask(
        image.brokers, count, factor, body.placement_seed, topic.partitions, index.load.copy(), body.full
    )


def _added_assignment_error(image: MetadataImage, topic: Topic, count: int, assignments: _Replicas) -> Decision | None:
    present, given = len(topic.partitions), len(assignments)
    if given != count - present:
        reason = f"{count - present} partitions are new and {given} are assigned"
        return refuse("INVALID_REPLICA_ASSIGNMENT", reason)
    for number, replicas in enumerate(assignments, present):
        if (cause := _assignment_error(image, replicas, topic.replication_factor)) is not None:
            return refuse("INVALID_REPLICA_ASSIGNMENT", f"partition {number}: {cause}")
    return None


def _configs_error(body: CreateTopic, configs: dict[str, str]) -> str | None:
    if isinstance(body, EarlyCreation):
        return version_1_configs_error(configs)
    return validation_error(configs, tables_at(body.level).topic, "topic", body.level)


def _again(image: MetadataImage, body: CreateTopic) -> Decision:
    topic = image.topics[image.topic_names[body.topic_id]]
    if topic.name != body.name:
        return refuse("INVALID_REQUEST", f"topic id {body.topic_id} belongs to topic {topic.name!a}")
    return Decision((), _creation(topic, created=True))


def _placement(image: MetadataImage, index: ReplicaIndex, body: CreateTopic) -> PlacementTask | Decision:
    registered, machines = len(image.brokers), count_machines(image.brokers)
    count = DEFAULT_PARTITIONS if body.partition_count is None else body.partition_count
    factor = body.replication_factor
    if factor is None:
        factor = min(DEFAULT_REPLICATION_FACTOR, machines)
    if count < 1:
        return refuse("INVALID_PARTITIONS", f"a topic has at least one partition, not {count}")
    if (refusal := _too_many(index, body, count, count)) is not None:
        return refusal
    if not 1 <= factor <= min(machines, MAX_REPLICAS):
        where = "" if machines == registered else f" on {machines} machines" if machines > 1 else " on one machine"
        reason = f"replication factor {factor} is impossible with {registered} brokers{where}"
        return refuse("INVALID_REPLICATION_FACTOR", reason)
    if not _anyone_active(image):
        return _no_active_broker()
    return PlacementTask(image.brokers, count, factor, body.placement_seed, (), index.load.copy(), body.full)


def _assigned(context: DecisionContext, body: CreateTopic) -> _Replicas | Decision:
    assignments = body.assignments or ()
    if body.partition_count not in (None, len(assignments)):
        return refuse("INVALID_REQUEST", "partition count and assignments disagree; give one of them")
    if not assignments:
        return refuse("INVALID_PARTITIONS", "a topic has at least one partition")
    if (refusal := _too_many(context.replicas, body, len(assignments), len(assignments))) is not None:
        return refusal
    factor = len(assignments[0])
    if body.replication_factor not in (None, factor):
        return refuse("INVALID_REQUEST", "replication factor and assignments disagree; give one of them")
    for number, replicas in enumerate(assignments):
        if (reason := _assignment_error(context.image, replicas, factor)) is not None:
            return refuse("INVALID_REPLICA_ASSIGNMENT", f"partition {number}: {reason}")
    return assignments


def _assignment_error(image: MetadataImage, replicas: tuple[BrokerId, ...], factor: int) -> str | None:
    if not replicas or len(replicas) != factor:
        return "every partition needs the same number of replicas, at least one"
    if len(set(replicas)) != factor or factor > MAX_REPLICAS:
        return f"its replicas must be different brokers, at most {MAX_REPLICAS}"
    for replica in replicas:
        if replica not in image.brokers:
            return f"broker {replica} is not registered"
    if (together := colocation_error(replicas, image.brokers)) is not None:
        return together
    if not any(image.brokers[replica].active for replica in replicas):
        return "all of its brokers are fenced or draining, so nobody could ever lead it"
    return None


def _too_many(
    replicas: ReplicaIndex, body: CreateTopic | CreatePartitions, in_topic: int, added: int
) -> Decision | None:
    if in_topic > MAX_PARTITIONS_PER_TOPIC:
        return refuse("INVALID_PARTITIONS", f"a topic has at most {MAX_PARTITIONS_PER_TOPIC} partitions")
    limit = MAX_PARTITIONS if level_of(body) >= LARGE_CLUSTERS_LEVEL else SMALL_CLUSTER_PARTITIONS
    if replicas.partition_count + added > limit:
        return refuse("POLICY_VIOLATION", f"a cluster has at most {limit} partitions")
    return None


def _anyone_active(image: MetadataImage) -> bool:
    return any(broker.active for broker in image.brokers.values())


def _no_active_broker() -> Decision:
    # Kafka uses this code too. A partition created now would have an empty ISR and ELR, and could never get a first
    # leader.
    return refuse("INVALID_REPLICATION_FACTOR", "all brokers are fenced or draining; try again when one is back")


def _new_partitions(
    image: MetadataImage, assignments: _Replicas, epoch: int, *, pinned: bool, has_default_factor: bool
) -> tuple[Partition, ...]:
    created: dict[tuple[BrokerId, ...], Partition] = {}  # equal partitions share one object
    active = {number for number, broker in image.brokers.items() if broker.active}
    for replicas in dict.fromkeys(assignments):
        isr = replicas if active.issuperset(replicas) else tuple(replica for replica in replicas if replica in active)
        assert isr
        leader = isr[0]
        if not image.brokers[leader].willing:
            leader = next((member for member in isr if image.brokers[member].willing), leader)
        created[replicas] = Partition(
            replicas,
            isr,
            (),
            None,
            leader,
            LeaderEpoch(epoch),
            PartitionEpoch(epoch),
            pinned=pinned,
            has_default_factor=has_default_factor,
        )
    return tuple(map(created.__getitem__, assignments))


def _creation(topic: Topic, *, created: bool) -> TopicCreation:
    factor = topic.replication_factor
    return TopicCreation(topic.name, topic.topic_id, len(topic.partitions), factor, topic.configs, created)
