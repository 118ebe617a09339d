"""Encoding of a MetadataImage for snapshots. Equal images have equal bytes on every node. Pure functions.

    msgpack   [format, index, cluster id, feature level, [broker ...], [topic ...], next producer id, [window ...],
              [[directory id, node id] ...], [[change id, result] ...], [[broker, {config: value ...}] ...],
              [retired directory id ...], open level, [[group, {config: value ...}] ...], security,
              [[entity, [[quota, limit] ...]] ...], [[broker id, its successor] ...], remote storage,
              [deleted topic ...], [[topic id, origin] ...], [truncations ...], [trash entry ...], site]
    broker, topic   maps by field name, sorted by id and by name; a topic's configs are sorted
    security  [mode, [[name, user] ...], [ACL entry ...], [[digest, token] ...]], all sorted
    window    [broker id, broker epoch, highest sequence, [[sequence, result] ...]], sorted by broker, by sequence

Result windows are included, because a request that is repeated after a snapshot must get its first result. The node ids
are the observers', sorted by directory id. The change ids are those of clients' requests, oldest first. Brokers'
configs are sorted; the key "" is for all brokers.

Each format has added fields at the end of an array or to a map. So the decoder reads all earlier formats, by giving
the missing fields their defaults. Empty fields from the origins on are left out at the end.
"""

from collections.abc import Iterator, Mapping

import msgspec

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, TopicId
from ottla.protocol.mirrors import TopicOrigin
from ottla.protocol.sites import NO_SITE, Site

from .array_pieces import LongArray, pieces
from .feature_levels import NEWEST
from .image import (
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
    fields = (
        *(_FORMAT, image.index, image.cluster_id, image.feature_level, brokers),
        LongArray(len(image.topics), map(_canonical, ordered_topics(image))),
        *(image.next_producer_id, windows, sorted(image.node_ids.items()), list(image.changes.items())),
        *(_sorted(image.broker_configs), sorted(image.retired), image.open_level, _sorted(image.group_configs)),
        *(stored(image.security), stored_quotas(image.quotas), sorted(image.successors.items())),
        *(image.remote.stored(), image.remote.stored_details(), *stored_tail(image)),
    )
    yield from pieces(LongArray.of(fields))


def _sorted(configs: Mapping[str, dict[str, str]]) -> list[tuple[str, dict[str, str]]]:
    return [(name, dict(sorted(texts.items()))) for name, texts in sorted(configs.items())]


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
