"""Encoding of a MetadataImage for snapshots. Equal images have equal bytes on every node. Pure functions.

    msgpack   [format, index, cluster id, feature level, [broker ...], [topic ...], next producer id, [window ...],
              [[directory id, node id] ...], [[change id, result] ...], [[broker, {config: value ...}] ...],
              [retired directory id ...], open level, [[group, {config: value ...}] ...], security,
              [[entity, [[quota, limit] ...]] ...], [[broker id, its successor] ...], remote storage]
    broker, topic   maps by field name, sorted by id and by name; a topic's configs are sorted
    security  [mode, [[name, user] ...], [ACL entry ...], [[digest, token] ...]], all sorted
    window    [broker id, broker epoch, highest sequence, [[sequence, result] ...]], sorted by broker, by sequence

Result windows are included, because a request that is repeated after a snapshot must get its first result. The node ids
are the observers', sorted by directory id. The change ids are those of clients' requests, oldest first. Brokers'
configs are sorted; the key "" is for all brokers.

Format 1 ends before the directory ids, format 2 before the brokers' configs, formats up to 5 before the retired
directories, format 6 before the open level, format 7 before the groups' configs, format 8 before security, and format
9 before the quotas. Format 4 is format 3 with reassignments, offline replicas or drained brokers. Format 5 also has
listeners or disk epochs of brokers. Format 11 is format 10 with brokers that share machines, or may not vote. Format 12
also has successors of brokers, pinned partitions, automatic moves or the original order of moving replicas. Format 13
ends with the state of remote storage, format 14 with the details of deleted topics, and format 15 with the origins of
topics and the truncations of mirrored logs. Format 16 also has degraded brokers. Format 17 ends with the trash,
and format 18 with the site.
An image is written in the lowest format that can store it, so that voters of the release before can read it.
"""

from collections.abc import Iterator, Mapping

import msgspec

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, TopicId
from ottla.protocol.features import AUTO_BALANCE_LEVEL
from ottla.protocol.mirrors import TopicOrigin
from ottla.protocol.sites import NO_SITE, Site

from .array_pieces import LongArray, pieces
from .feature_levels import NEWEST
from .image import (
    NO_SECURITY,
    DeletedTopic,
    MarkedBroker,
    MetadataImage,
    QuotaEntity,
    RemoteStorage,
    ResultWindow,
    StoredRemoteStorage,
    StoredSecurity,
    StoredTruncations,
    Topic,
    TrashEntry,
    ordered_topics,
    restored,
    restored_quotas,
    stored,
    stored_quotas,
    stored_tail,
)

_FORMAT = 18


class UnreadableImage(ValueError):
    """The data is not an image that this release can read."""


class _Window(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    broker_id: BrokerId
    broker_epoch: BrokerEpoch
    highest: int
    results: list[tuple[int, bytes]]


class _Image(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    format: int
    index: int
    cluster_id: str | None
    feature_level: int
    brokers: list[MarkedBroker]
    topics: list[msgspec.Raw]  # decoded one by one, because a call of the decoder holds the GIL
    next_producer_id: int
    results: list[_Window]
    node_ids: list[tuple[DirectoryId, BrokerId]] = []
    changes: list[tuple[str, bytes]] = []
    broker_configs: list[tuple[str, dict[str, str]]] = []
    retired: list[DirectoryId] = []
    open_level: int = 1
    group_configs: list[tuple[str, dict[str, str]]] = []
    security: StoredSecurity | None = None
    quotas: list[tuple[QuotaEntity, list[tuple[str, float]]]] = []
    successors: list[tuple[BrokerId, BrokerId]] = []
    remote: StoredRemoteStorage | None = None
    deleted_details: list[DeletedTopic] = []
    origins: list[tuple[TopicId, TopicOrigin]] = []
    truncations: StoredTruncations = []
    trash: list[TrashEntry] = []
    site: Site = NO_SITE


_DECODER = msgspec.msgpack.Decoder(_Image)
_TOPIC_DECODER = msgspec.msgpack.Decoder(Topic)


def encode_image(image: MetadataImage) -> bytes:
    """Return the encoded image."""
    return b"".join(image_pieces(image))


def image_pieces(image: MetadataImage) -> Iterator[bytes]:
    """Yield the encoded image in pieces that take a few milliseconds each.

    Topics are nearly all of a large image. Other work can run between the pieces.
    """
    brokers = [broker for _, broker in sorted(image.brokers.items())]
    windows = [
        _Window(broker, window.broker_epoch, window.highest, sorted(window.results.items()))
        for broker, window in sorted(image.results.items())
    ]
    written = _format_for(image)
    head = (written, image.index, image.cluster_id, image.feature_level, brokers)
    topics = LongArray(len(image.topics), map(_canonical, ordered_topics(image)))
    tail: list[object] = [image.next_producer_id, windows]
    if written > 1:
        tail += [sorted(image.node_ids.items()), list(image.changes.items())]
    if written > 2:
        tail.append(_sorted(image.broker_configs))
    if written > 5:
        tail.append(sorted(image.retired))
    if written > 6:
        tail.append(image.open_level)
    if written > 7:
        tail.append(_sorted(image.group_configs))
    if written > 8:
        tail.append(stored(image.security))
    if written > 9:
        tail.append(stored_quotas(image.quotas))
    if written > 11:
        tail.append(sorted(image.successors.items()))
    if written > 12:
        tail.append(image.remote.stored())
    if written > 13:
        tail.append(image.remote.stored_details())
    yield from pieces(LongArray.of((*head, topics, *tail, *stored_tail(image))))


def _sorted(configs: Mapping[str, dict[str, str]]) -> list[tuple[str, dict[str, str]]]:
    return [(name, dict(sorted(texts.items()))) for name, texts in sorted(configs.items())]


def _format_for(image: MetadataImage) -> int:
    # Complexity: a flat table with one case for each format.
    if image.site.version:
        return 18
    if image.trash:
        return 17
    if any(broker.degradation is not None for broker in image.brokers.values()):
        return 16
    if image.origins or image.truncations:
        return 15
    if image.remote.deleted_details:
        return 14
    if image.remote.store_id or image.remote.reports:
        return 13
    if _has_balancing_state(image):
        return 12
    if any(broker.machine or not broker.eligible for broker in image.brokers.values()):
        return 11
    if image.quotas:
        return 10
    if image.security != NO_SECURITY:
        return 9
    if image.group_configs:
        return 8
    if image.open_level > 1:
        return 7
    if image.retired:
        return 6
    if any(broker.listeners or broker.disk_epochs for broker in image.brokers.values()):
        return 5
    if _has_maintenance_state(image):
        return 4
    if image.broker_configs:
        return 3
    return 2 if image.node_ids or image.changes else 1


def _has_balancing_state(image: MetadataImage) -> bool:
    if image.feature_level < AUTO_BALANCE_LEVEL:
        return False
    partitions = (partition for topic in image.topics.values() for partition in topic.partitions)
    return bool(image.successors) or any(
        partition.pinned or partition.move or partition.original for partition in partitions
    )


def _has_maintenance_state(image: MetadataImage) -> bool:
    partitions = (partition for topic in image.topics.values() for partition in topic.partitions)
    return any(broker.drained for broker in image.brokers.values()) or any(
        partition.adding or partition.removing or partition.offline for partition in partitions
    )


def decode_image(data: bytes) -> MetadataImage:
    """Return the decoded image. Raises UnreadableImage."""
    try:
        found = _DECODER.decode(data)
        topics = [_TOPIC_DECODER.decode(each) for each in found.topics]
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise UnreadableImage(str(error)) from error
    if not 1 <= found.format <= _FORMAT or found.feature_level > NEWEST:
        raise UnreadableImage(
            f"format {found.format} at feature level {found.feature_level}; this release knows formats up to "
            f"{_FORMAT} and levels up to {NEWEST}"
        )
    return MetadataImage(
        index=found.index,
        cluster_id=found.cluster_id,
        feature_level=found.feature_level,
        brokers={broker.broker_id: broker.marked(broker.mark) for broker in found.brokers},
        topics={topic.name: topic for topic in topics},
        topic_names={topic.topic_id: topic.name for topic in topics},
        next_producer_id=found.next_producer_id,
        results={
            window.broker_id: ResultWindow(window.broker_epoch, window.highest, dict(window.results))
            for window in found.results
        },
        node_ids=dict(found.node_ids),
        changes=dict(found.changes),
        broker_configs=dict(found.broker_configs),
        group_configs=dict(found.group_configs),
        retired=frozenset(found.retired),
        open_level=found.open_level,
        security=restored(found.security),
        quotas=restored_quotas(found.quotas),
        successors=dict(found.successors),
        remote=RemoteStorage.restored(found.remote, found.deleted_details),
        origins=dict(found.origins),
        truncations={topic_id: dict(each) for topic_id, each in found.truncations},
        trash={each.topic.topic_id: each for each in found.trash},
        site=found.site,
    )


def _canonical(topic: Topic) -> Topic:
    return msgspec.structs.replace(topic, configs=dict(sorted(topic.configs.items())))
