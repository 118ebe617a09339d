"""Applies events to a metadata image. Leaders, followers and starting nodes all change images only this way."""

from collections import defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from ottla.log.model import BrokerId, TopicId
from ottla.log.remote_pointer import RemotePointer
from ottla.protocol.ancestry import GROWTHS_MAX
from ottla.protocol.mirrors import TopicOrigin

from .events import (
    BrokerChanged,
    BrokerRegistered,
    BrokerRetired,
    ChangeRecorded,
    ConfigsChanged,
    Event,
    GroupConfigsChanged,
    LevelOpened,
    LevelSet,
    NodeIdGiven,
    OriginChanged,
    PartitionChanged,
    PartitionsAdded,
    ProducerIdsAllocated,
    RemoteDeletionNoted,
    RemotePointerChanged,
    RemoteStoreChanged,
    ResultRecorded,
    SiteChanged,
    SuccessorJoined,
    TopicCreated,
    TopicDeleted,
    TrashChanged,
    TruncationsChanged,
)
from .image import (
    CHANGES_KEPT,
    RESULT_WINDOW,
    Broker,
    LogTruncation,
    MetadataImage,
    Partition,
    ResultWindow,
    Topic,
    TrashEntry,
)
from .legacy import DELETED_TOPICS_LEVEL
from .security.events import (
    AclsChanged,
    ModeChanged,
    QuotasChanged,
    TokensChanged,
    UsersChanged,
    replay_quotas,
    replay_security,
)
from .versioned_map import updated


def replay(image: MetadataImage, event: Event) -> MetadataImage:
    """Return the image after one event. The given image does not change."""
    return replay_all(image, (event,))


def replay_all(image: MetadataImage, events: Iterable[Event]) -> MetadataImage:
    """Return the image after these events. Each topic's partitions are copied at most once."""
    delta = _Delta(image)
    for event in events:
        if isinstance(event, PartitionChanged):  # a fencing may have 100,000 of them
            delta.states[event.topic_id][event.partition] = event.state
        else:
            delta.replay(event)
    return delta.freeze()


class _Delta:
    """Accumulates events on top of an image, copying only the parts that change. ``freeze`` returns the result."""

    def __init__(self, image: MetadataImage) -> None:
        self._base = image
        self._brokers: dict[BrokerId, Broker] | None = None
        self._topics: dict[str, Topic | None] = {}  # this and the next have only the changes; None: deleted
        self._topic_names: dict[TopicId, str | None] = {}
        self._results: dict[BrokerId, ResultWindow] | None = None
        self.states: defaultdict[TopicId, dict[int, Partition]] = defaultdict(dict)  # not in ``_topics`` yet
        self._node_ids = image.node_ids
        self._changes = image.changes
        self._broker_configs: dict[str, dict[str, str]] | None = None
        self._group_configs = image.group_configs
        self._next_producer_id = image.next_producer_id
        self._feature_level = image.feature_level
        self._open_level = image.open_level
        self._retired = image.retired
        self._security = image.security
        self._quotas = image.quotas
        self._successors = image.successors
        self._remote = image.remote
        self._site = image.site
        self._pointers: dict[TopicId, dict[int, RemotePointer]] = {}  # of the topics whose pointers have changed
        self._origins: dict[TopicId, TopicOrigin | None] = {}  # this and the next have only the changes; None: removed
        self._truncations: dict[TopicId, dict[int, tuple[LogTruncation, ...]] | None] = {}
        self._trash: dict[TopicId, TrashEntry | None] = {}

    def replay(self, event: Event) -> None:
        """Apply one event, except a PartitionChanged."""
        # Complexity: a flat table with one case for each type of event.
        match event:
            case BrokerRegistered(broker=broker):
                self._writable_brokers()[broker.broker_id] = broker
                self._writable_results().pop(broker.broker_id, None)
                self._successors = {old: new for old, new in self._successors.items() if old != broker.broker_id}
            case SuccessorJoined(broker_id=broker_id, successor=successor):
                self._successors = {**self._successors, broker_id: successor}
            case BrokerChanged(broker=broker):
                self._writable_brokers()[broker.broker_id] = broker
            case NodeIdGiven(directory_id=directory_id, node_id=node_id):
                self._node_ids = {**self._node_ids, directory_id: node_id}
            case TopicCreated(topic=topic):
                self._topics[topic.name], self._topic_names[topic.topic_id] = topic, topic.name
            case TopicDeleted(topic_id=topic_id):
                topic = self._topic(topic_id)
                self._topics[topic.name] = self._topic_names[topic_id] = None
                if self._remote.store_id:
                    self._delete_remote(topic)
                if topic_id in self._base.origins:
                    self._origins[topic_id] = None
                if topic_id in self._base.truncations:
                    self._truncations[topic_id] = None
            case SiteChanged(site=site):
                self._site = site
            case TrashChanged(topic_id=topic_id, entry=entry):
                self._trash[topic_id] = entry
            case OriginChanged(topic_id=topic_id, origin=origin):
                self._origins[topic_id] = origin
            case TruncationsChanged(topic_id=topic_id):
                of_topic = self._truncations.get(topic_id) or dict(self._base.truncations.get(topic_id, {}))
                of_topic[event.partition] = event.truncations
                self._truncations[topic_id] = of_topic
            case RemoteStoreChanged() | RemotePointerChanged() | RemoteDeletionNoted():
                self._replay_remote(event)
            case ConfigsChanged():
                self._change_configs(event)
            case GroupConfigsChanged(group_id=group_id, configs=configs):
                self._group_configs = updated(self._group_configs, {group_id: configs or None})
            case PartitionsAdded(topic_id=topic_id, partitions=partitions, ends=ends):
                topic = self._topic(topic_id)
                growths = (*topic.growths, ends)[-GROWTHS_MAX:] if any(ends) else topic.growths
                self._topics[topic.name] = replace(topic, partitions=topic.partitions + partitions, growths=growths)
            case ProducerIdsAllocated(next_producer_id=next_producer_id):
                self._next_producer_id = next_producer_id
            case ResultRecorded():
                self._record(event)
            case ChangeRecorded(change_id=change_id, result=result):
                changes = self._changes = {**self._changes, change_id: result}
                if len(changes) > CHANGES_KEPT:
                    del changes[next(iter(changes))]
            case LevelSet(level=level):
                self._feature_level = level
            case LevelOpened(level=level):
                self._open_level = level
            case BrokerRetired():
                self._retire(event)
            case UsersChanged() | AclsChanged() | TokensChanged() | ModeChanged():
                self._security = replay_security(self._security, event)
            case QuotasChanged():
                self._quotas = replay_quotas(self._quotas, event)

    def freeze(self) -> MetadataImage:
        for topic in map(self._topic, list(self.states)):
            self._topics[topic.name] = topic
        if self._pointers:
            self._remote = replace(self._remote, pointers=updated(self._remote.pointers, self._pointers))
        base = self._base
        return replace(
            base,
            brokers=base.brokers if self._brokers is None else self._brokers,
            topics=updated(base.topics, self._topics),
            topic_names=updated(base.topic_names, self._topic_names),
            results=base.results if self._results is None else self._results,
            node_ids=self._node_ids,
            changes=self._changes,
            broker_configs=base.broker_configs if self._broker_configs is None else self._broker_configs,
            group_configs=self._group_configs,
            next_producer_id=self._next_producer_id,
            feature_level=self._feature_level,
            open_level=self._open_level,
            retired=self._retired,
            security=self._security,
            quotas=self._quotas,
            successors=self._successors,
            remote=self._remote,
            origins=updated(base.origins, self._origins),
            truncations=updated(base.truncations, self._truncations),
            trash=updated(base.trash, self._trash),
            site=self._site,
        )

    def _replay_remote(self, event: RemoteStoreChanged | RemotePointerChanged | RemoteDeletionNoted) -> None:
        remote = self._remote
        if isinstance(event, RemoteStoreChanged):
            self._remote = replace(remote, store_id=event.store_id, reports=event.reports)
        elif isinstance(event, RemotePointerChanged):
            if event.topic_id not in self._pointers:
                self._pointers[event.topic_id] = dict(remote.pointers.get(event.topic_id, {}))
            self._pointers[event.topic_id][event.partition] = event.pointer
        else:
            self._remote = replace(
                remote,
                pointers=updated(remote.pointers, {event.topic_id: None}),
                deleted_topics=updated(remote.deleted_topics, {event.topic_id: event.emptied_ms}),
                deleted_details=updated(remote.deleted_details, {event.topic_id: None}),
            )

    def _delete_remote(self, topic: Topic) -> None:
        pointers = self._pointers.pop(topic.topic_id, None) or self._remote.pointers.get(topic.topic_id, {})
        self._replay_remote(RemoteDeletionNoted(topic.topic_id, 0))
        if self._open_level >= DELETED_TOPICS_LEVEL:
            kept = replace(topic, configs=dict(sorted(topic.configs.items()))), sorted(pointers.items())
            details = updated(self._remote.deleted_details, {topic.topic_id: kept})
            self._remote = replace(self._remote, deleted_details=details)

    def _record(self, event: ResultRecorded) -> None:
        results = self._writable_results()
        window = results.get(event.broker_id)
        if window is None or window.broker_epoch != event.broker_epoch:
            window = ResultWindow(event.broker_epoch, event.sequence, {})
        highest = max(window.highest, event.sequence)
        kept = {sequence: result for sequence, result in window.results.items() if sequence > highest - RESULT_WINDOW}
        kept[event.sequence] = event.result
        results[event.broker_id] = ResultWindow(event.broker_epoch, highest, kept)

    def _retire(self, event: BrokerRetired) -> None:
        self._retired |= {event.directory_id}
        self._successors = dict(pair for pair in self._successors.items() if event.broker_id not in pair)
        self._writable_brokers().pop(event.broker_id, None)
        self._writable_results().pop(event.broker_id, None)
        configs = self._broker_configs or self._base.broker_configs
        self._broker_configs = {name: texts for name, texts in configs.items() if name != str(event.broker_id)}

    def _change_configs(self, event: ConfigsChanged) -> None:
        if event.topic_id is None:
            configs = {**(self._broker_configs or self._base.broker_configs), event.broker: event.configs}
            self._broker_configs = {broker: texts for broker, texts in configs.items() if texts}
            return
        topic = self._topic(event.topic_id)
        self._topics[topic.name] = replace(topic, configs=event.configs)

    def _topic(self, topic_id: TopicId) -> Topic:
        """Return a topic with its pending partition changes applied, and remove those changes from ``states``."""
        name = self._topic_names.get(topic_id) or self._base.topic_names[topic_id]
        topic = self._topics.get(name) or self._base.topics[name]
        if (states := self.states.pop(topic_id, None)) is None:
            return topic
        partitions = list(topic.partitions)
        for number, state in states.items():
            partitions[number] = state
        return Topic(name, topic_id, tuple(partitions), topic.configs, topic.growths)

    def _writable_brokers(self) -> dict[BrokerId, Broker]:
        if self._brokers is None:
            self._brokers = dict(self._base.brokers)
        return self._brokers

    def _writable_results(self) -> dict[BrokerId, ResultWindow]:
        if self._results is None:
            self._results = dict(self._base.results)
        return self._results
