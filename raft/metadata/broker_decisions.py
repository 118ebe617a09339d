"""Decisions about brokers: registration, fencing, draining, offline replicas (KIP-841, KIP-966), and feature levels."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from ottla.log.model import BrokerEpoch, BrokerId, PartitionEpoch, TopicId, TopicIdPartition
from ottla.protocol.config_tables import (
    AUTO_BALANCE,
    RESERVED_USERS,
    TLS_CLIENT_AUTH_HTTP,
    TRASH_RETENTION,
    without_upgrade_exceptions,
)

from .commands import (
    AssignNodeId,
    DrainBroker,
    FenceBroker,
    OpenLevel,
    RegisterBroker,
    RegisterBroker4,
    RegisterBroker5,
    ReplicasOffline,
    ReplicasReturn,
    RetireNode,
    SetDegraded,
    SetLevel,
    UnfenceBroker,
)
from .decision import Decision, DecisionContext, current_broker, moved, moved_each, refuse
from .election import (
    Brokers,
    ElectionResult,
    demoted,
    drained,
    elected,
    returned,
    taken_offline,
    without,
    without_unclean,
)
from .events import (
    BrokerChanged,
    BrokerRegistered,
    BrokerRetired,
    ConfigsChanged,
    Event,
    LevelOpened,
    LevelSet,
    NodeIdGiven,
    PartitionChanged,
    SuccessorJoined,
)
from .feature_levels import REVOCATION_LEVEL, SAFE_DEFAULTS_LEVEL
from .image import ALL_BROKERS, Broker, MetadataImage, Partition, Rules, Topic
from .legacy import AUTO_BALANCE_LEVEL, HTTP_CERTIFICATES_LEVEL, TRASH_LEVEL, EarlyRegistration
from .placement import colocation_error
from .replica_ranges import in_ranges
from .results import Done, NodeIdAssigned, Registered
from .security.decisions import names_to_reserve

MAX_BROKERS = 1000
DECOMMISSIONED = "the node of this data directory was decommissioned; start it with an empty directory"
DISK_EPOCHS_MAX = 16
"""The most epochs kept of successive runs that died while fenced. An older epoch on the disk means an unclean stop."""


def assign_node_id(context: DecisionContext, body: AssignNodeId) -> Decision:
    """Assign a node id to a data directory. Ids are never reused, because stored data belongs to one directory."""
    given = context.image.node_ids
    if body.directory_id in context.image.retired:
        return refuse("POLICY_VIOLATION", DECOMMISSIONED)
    if body.directory_id in given:
        return Decision((), NodeIdAssigned(given[body.directory_id]))
    if len(given.keys() - context.image.retired) >= MAX_BROKERS:  # short-lived machines must not use them up
        return refuse("POLICY_VIOLATION", f"a cluster gives out at most {MAX_BROKERS} node ids")
    taken = (*given.values(), *context.image.brokers)
    node_id = BrokerId(max([body.first, *(number + 1 for number in taken)]))
    return Decision([NodeIdGiven(body.directory_id, node_id)], NodeIdAssigned(node_id))


def register(context: DecisionContext, body: RegisterBroker) -> Decision:
    """Register a new run of a broker, which starts fenced.

    The old run is fenced in the same step, so the broker keeps no leadership. After an unclean stop it leaves every ISR
    and ELR before it may lead anything (docs/reference/guarantees.md). It always leaves the ISR and ELR of partitions
    whose data it has lost.
    """
    image = context.image
    old = image.brokers.get(body.broker_id)
    if old is not None and old.incarnation_id == body.incarnation_id:
        return Decision((), Registered(old.broker_epoch))
    if any(given == body.broker_id and home != body.directory_id for home, given in image.node_ids.items()):
        return refuse("INVALID_REQUEST", f"node id {body.broker_id} belongs to another data directory")
    if body.directory_id in image.retired:
        return refuse("POLICY_VIOLATION", DECOMMISSIONED)
    if old is None and len(image.brokers) >= MAX_BROKERS:
        return refuse("POLICY_VIOLATION", f"a cluster has at most {MAX_BROKERS} brokers")
    broker = _incarnation(body, context.index, old)
    events: list[Event] = [BrokerRegistered(broker)]
    if image.open_level >= AUTO_BALANCE_LEVEL:
        events += (SuccessorJoined(each.broker_id, body.broker_id) for each in _predecessors(image, broker, old))
    if old is not None:
        brokers = _with(image, broker)
        if broker.machine != old.machine and (reason := _machine_error(context, broker, brokers)) is not None:
            return refuse("INVALID_REQUEST", reason)
        events += _come_back(context, old, body, brokers)
    return Decision(events, Registered(broker.broker_epoch))


def _predecessors(image: MetadataImage, broker: Broker, old: Broker | None) -> Iterator[Broker]:
    """Yield the brokers whose successor ``broker`` becomes by registering at their address.

    A new broker replaces all others there. A known broker may merely have been given a restarting node's address, so it
    replaces only the broker that had earlier replaced it.
    """
    for _, other in sorted(image.brokers.items()):
        is_there = other.broker_id != broker.broker_id and (other.host, other.port) == (broker.host, broker.port)
        if is_there and (old is None or image.successors.get(old.broker_id) == other.broker_id):
            yield other


def _machine_error(context: DecisionContext, broker: Broker, brokers: Brokers) -> str | None:
    """Return an error message if the broker's new machine would host two replicas of one partition, or else None."""
    for topic, numbers in context.replicas.partitions_of(broker.broker_id):
        for number in numbers:
            partition = topic.partitions[number]
            for replicas in (partition.target, partition.original_replicas):
                if broker.broker_id in replicas and (together := colocation_error(replicas, brokers)) is not None:
                    return f"partition {number} of topic {topic.name!a} needs different machines, but {together}"
    return None


def fence(context: DecisionContext, body: FenceBroker) -> Decision:
    """Fence a broker: remove it from every ISR and elect new leaders.

    It enters the ELR of a partition if the ISR is then below min.insync.replicas.
    """
    broker = current_broker(context.image, body.broker_id, body.broker_epoch)
    if isinstance(broker, Decision):
        return broker
    if broker.fenced:
        return Decision((), Done())
    broker = replace(broker, fenced=True, fenced_index=context.index)
    changes = _leave(context, broker.broker_id, _with(context.image, broker))
    return Decision([BrokerChanged(broker), *changes], Done())


def unfence(context: DecisionContext, body: UnfenceBroker) -> Decision:
    """Unfence a broker, and elect it as leader of the leaderless partitions for which it is eligible."""
    broker = current_broker(context.image, body.broker_id, body.broker_epoch)
    if isinstance(broker, Decision):
        return broker
    if broker.draining:
        return refuse("INVALID_REQUEST", f"broker {body.broker_id} is draining; it comes back by registering anew")
    if not broker.fenced:
        return Decision((), Done())
    broker = replace(broker.marked(None) if broker.is_unreached else broker, fenced=False)
    brokers = _with(context.image, broker)

    def step(partition: Partition, rules: Rules) -> ElectionResult:
        return elected(partition, brokers, rules) if partition.leader is None else ElectionResult(partition, None)

    elections = moved(context, broker.broker_id, step) if context.replicas.leaderless else ()
    return Decision([BrokerChanged(broker), *elections], Done())


def drain(context: DecisionContext, body: DrainBroker) -> Decision:
    """Drain a broker that is about to stop: it keeps following, but leads only what no other broker can lead.

    It leaves every ISR that has enough members without it.
    """
    broker = current_broker(context.image, body.broker_id, body.broker_epoch)
    if isinstance(broker, Decision):
        return broker
    if broker.draining:
        return Decision((), Done())
    broker = replace(broker, draining=True)
    brokers = _with(context.image, broker)

    def step(partition: Partition, rules: Rules) -> ElectionResult:
        return drained(partition, broker.broker_id, brokers, rules)

    return Decision([BrokerChanged(broker), *moved(context, broker.broker_id, step)], Done())


def set_degraded(context: DecisionContext, body: SetDegraded) -> Decision:
    """Demote a broker, unless one of another machine is degraded; or end its demotion.

    A fenced new broker that others cannot reach gets a mark too, until it is unfenced. It does not count as degraded.
    Any number of brokers may be demoted for full disks.
    """
    image = context.image
    if (known := image.brokers.get(body.broker_id)) is None:
        return refuse("BROKER_ID_NOT_REGISTERED", f"broker {body.broker_id} is not registered")
    broker = known.marked(body.mark)
    if broker.is_unreached and not broker.never_served:
        return refuse("INVALID_REQUEST", f"broker {body.broker_id} has joined")
    brokers = _with(image, broker)
    machines = {each.failure_domain for each in brokers.values() if each.degradation and each.degradation.is_exclusive}
    if body.mark is not None and len(machines) > 1:
        return refuse("POLICY_VIOLATION", "another machine is degraded")

    def step(partition: Partition, rules: Rules) -> ElectionResult:
        return (elected if body.mark is None else demoted)(partition, brokers, rules)

    return Decision([BrokerChanged(broker), *moved(context, broker.broker_id, step)], Done())


def replicas_offline(context: DecisionContext, body: ReplicasOffline) -> Decision:
    """Mark the broker's replicas of these partitions offline: it leaves their ISR and ELR, and stops leading them."""
    broker = current_broker(context.image, body.broker_id, body.broker_epoch)
    if isinstance(broker, Decision):
        return broker
    image = context.image
    events: list[Event] = []
    for key, topic, partition in _partitions(image, body.partitions):
        if body.broker_id not in partition.replicas or body.broker_id in partition.offline:
            continue
        state, elected_from = taken_offline(partition, body.broker_id, image.brokers, image.rules(topic, partition))
        if state != partition:
            events.append(PartitionChanged(*key, state, elected_from))
    return Decision(events, Done())


def replicas_return(context: DecisionContext, body: ReplicasReturn) -> Decision:
    """Mark the broker's offline replicas of these partitions as online again, if the partition has a leader."""
    broker = current_broker(context.image, body.broker_id, body.broker_epoch)
    if isinstance(broker, Decision):
        return broker
    events = [
        PartitionChanged(*key, returned(partition, body.broker_id), None)
        for key, _, partition in _partitions(context.image, body.partitions)
        if body.broker_id in partition.offline and partition.leader is not None
    ]
    return Decision(events, Done())


def _partitions(
    image: MetadataImage, keys: Iterable[tuple[TopicId, int]]
) -> Iterator[tuple[tuple[TopicId, int], Topic, Partition]]:
    known = {key for key in keys if image.partition(*key) is not None}
    for key in sorted(known, key=lambda key: (image.topic_names[key[0]], key[1])):
        topic = image.topics[image.topic_names[key[0]]]
        yield key, topic, topic.partitions[key[1]]


def _incarnation(body: RegisterBroker, index: int, old: Broker | None) -> Broker:
    return Broker(
        broker_id=body.broker_id,
        broker_epoch=BrokerEpoch(index),
        incarnation_id=body.incarnation_id,
        directory_id=body.directory_id,
        host=body.host,
        port=body.port,
        rack=body.rack,
        fenced=True,
        draining=False,
        fenced_index=index,
        drained=old is not None and old.drained,
        listeners=body.listeners,
        disk_epochs=() if old is None or isinstance(body, EarlyRegistration) else _disk_epochs(old),
        machine=body.machine if isinstance(body, RegisterBroker4) else "",
        eligible=body.eligible if isinstance(body, RegisterBroker4) else True,
    ).marked(None if old is None else old.degradation)


def _disk_epochs(old: Broker) -> tuple[BrokerEpoch, ...]:
    """Return the broker epochs that may be stored on the broker's disk when it registers again, the newest last."""
    before = old.disk_epochs if old.never_served else ()
    return (*before, old.broker_epoch)[-DISK_EPOCHS_MAX:]


def _disk_is_the_last(old: Broker, body: RegisterBroker) -> bool:
    """Return whether the broker epoch on the disk shows that the disk was not rolled back or replaced.

    The quorum assigns an epoch, the broker writes it to disk, and only then is the broker unfenced. A process that dies
    before that write leaves an older epoch on disk, but it was in no ISR and has lost nothing. Counting that as an
    unclean stop could remove the only complete replica from the ELR, if another broker really lost its page cache.
    """
    if body.previous_broker_epoch == old.broker_epoch:
        return True
    if isinstance(body, EarlyRegistration) or not old.never_served:
        return False
    return body.previous_broker_epoch in (old.disk_epochs or (None,))


def _stopped_uncleanly(old: Broker, body: RegisterBroker) -> bool:
    return (
        body.unclean
        or _lost_everything(body)
        or body.directory_id != old.directory_id
        or not _disk_is_the_last(old, body)  # the disk has an older copy
    )


def _leave(context: DecisionContext, broker_id: BrokerId, brokers: Brokers) -> list[Event]:
    return moved(context, broker_id, lambda partition, rules: without(partition, {broker_id}, brokers, rules))


def _lost_everything(body: RegisterBroker) -> bool:
    return isinstance(body, EarlyRegistration) and body.quarantined


class _ReplicaReport(NamedTuple):
    """What a restarted broker's registration says about its replica of one partition."""

    intact: bool
    damaged: bool
    offline: bool


def _come_back(context: DecisionContext, old: Broker, body: RegisterBroker, brokers: Brokers) -> list[Event]:
    other_disk = _stopped_uncleanly(old, replace(body, unclean=False))
    is_intact_by_default = isinstance(body, RegisterBroker5)
    intact = set() if is_intact_by_default else set(body.intact)
    unsynced = body.unsynced if isinstance(body, RegisterBroker5) else ()
    same_data = body.directory_id == old.directory_id and not _lost_everything(body)
    damaged = set(body.damaged)
    offline = set(body.offline)

    def report_of(key: TopicIdPartition) -> _ReplicaReport:
        is_intact = not in_ranges(unsynced, key) if is_intact_by_default else key in intact
        return _ReplicaReport(is_intact, key in damaged, key in offline)

    def step(report: _ReplicaReport, partition: Partition, rules: Rules) -> ElectionResult:
        unclean = other_disk or (body.unclean and not report.intact) or body.broker_id in partition.offline
        if not unclean and not report.damaged:
            return without(partition, {body.broker_id}, brokers, rules)
        keeps = same_data and not report.damaged
        return without_unclean(partition, body.broker_id, brokers, rules, keeps_last_known=keeps)

    def step_with_offline(report: _ReplicaReport, partition: Partition, rules: Rules) -> ElectionResult:
        """Apply ``step`` after marking the broker's replica as online or offline, as its registration reports."""
        if report.offline == (body.broker_id in partition.offline):
            return step(report, partition, rules)
        unable = {*partition.offline, body.broker_id} if report.offline else {*partition.offline} - {body.broker_id}
        marked = replace(partition, offline=tuple(member for member in partition.replicas if member in unable))
        state, elected_from = step(report, marked, rules)
        return ElectionResult(
            replace(state, partition_epoch=PartitionEpoch(partition.partition_epoch + 1)), elected_from
        )

    trait = report_of if intact or unsynced or damaged or offline else None
    default = _ReplicaReport(is_intact_by_default, damaged=False, offline=False)
    return moved_each(context, body.broker_id, default, trait, step_with_offline)


def _with(image: MetadataImage, broker: Broker) -> Brokers:
    return {**image.brokers, broker.broker_id: broker}


# --- feature levels and retired nodes ---------------------------------------------------------------------------------


def set_level(context: DecisionContext, body: SetLevel) -> Decision:
    """Raise the cluster's feature level by one, and permanently remove the nodes in ``body.retired``.

    The controller proposes this only when all remaining members support the new level.
    """
    image = context.image
    if body.level == image.feature_level:
        return Decision((), Done())
    if body.level != image.feature_level + 1:
        return refuse("INVALID_REQUEST", f"the cluster is at level {image.feature_level}; levels rise one at a time")
    retired = sorted(set(body.retired) & set(image.brokers))
    if (reason := _removal_error(image, retired)) is not None:
        return refuse("INVALID_REQUEST", reason)
    return Decision([LevelSet(body.level), *(_retired(image, broker) for broker in retired)], Done())


def open_level(context: DecisionContext, body: OpenLevel) -> Decision:
    """Enable the feature level, now that no older release can start on any member's data directory.

    The level's commands may then be used even if a member is unreachable. Earlier levels turned some features off.
    """
    image = context.image
    if body.level != image.feature_level:
        return refuse("INVALID_REQUEST", f"the cluster is at level {image.feature_level}")
    events: list[Event] = [] if image.open_level == body.level else [LevelOpened(body.level)]
    off = {}
    if image.open_level < AUTO_BALANCE_LEVEL <= body.level:  # it is not known which replicas an operator has placed
        off[AUTO_BALANCE] = "off"
    if image.open_level < TRASH_LEVEL <= body.level:  # its users may rely on deletions being final
        off[TRASH_RETENTION] = "0"
    if image.open_level < HTTP_CERTIFICATES_LEVEL <= body.level:  # its HTTP clients may have no certificates
        off[TLS_CLIENT_AUTH_HTTP] = "false"
    before = image.broker_configs.get(ALL_BROKERS, {})
    configs = {**before, **off}
    if image.open_level < SAFE_DEFAULTS_LEVEL <= body.level:
        configs = without_upgrade_exceptions(configs)
    if image.open_level < REVOCATION_LEVEL <= body.level and (names := names_to_reserve(image.security)):
        configs[RESERVED_USERS] = names
    if off or configs != before:
        events.append(ConfigsChanged(None, ALL_BROKERS, configs))
    return Decision(events, Done())


def retire_node(context: DecisionContext, body: RetireNode) -> Decision:
    """Remove a node that has no replicas from the metadata. Its data directory cannot register again."""
    image = context.image
    if body.broker_id not in image.brokers:
        return Decision((), Done())
    if (reason := _removal_error(image, [body.broker_id])) is not None:
        return refuse("INVALID_REQUEST", reason)
    return Decision([_retired(image, body.broker_id)], Done())


def _retired(image: MetadataImage, broker: BrokerId) -> BrokerRetired:
    return BrokerRetired(broker, image.brokers[broker].directory_id)


def _removal_error(image: MetadataImage, brokers: Iterable[BrokerId]) -> str | None:
    needed = {
        replica for topic in image.topics.values() for partition in topic.partitions for replica in partition.replicas
    }
    for broker in brokers:
        if broker in needed:
            return f"node {broker} still has replicas; move them to other nodes first"
        if not image.brokers[broker].fenced:
            return f"node {broker} runs; stop it first"
    return None
