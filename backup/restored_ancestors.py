"""Records the ancestor of each restored topic, so that sinks and Streams can resume in it. See protocol/ancestry.py.

The origin is the topic that was backed up. It is stored while the restored topic still refuses producers, so every
topic of a finished restore has one.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from ottla.client.client import Client
from ottla.client.errors import OttlaError, error_for
from ottla.log.model import TopicId
from ottla.protocol.ancestry import Descent
from ottla.protocol.message import PIECE
from ottla.protocol.mirrors import AlterOriginsRequest, OriginChange, OriginsAltered, TopicOrigin, ancestry_of
from ottla.protocol.requests import ErrorResponse
from ottla.raft.metadata.image import MetadataImage

from .contents import LogManifest
from .nodes import TIMEOUT_S, within_limits

COMMAND_PARTITIONS = 20_000
"""The most fork offsets that go into one command of the quorum."""


def fork_offset(log: LogManifest) -> int:
    """Return the offset below which a restored log has exactly the committed records of its original.

    A transaction that was open at the backup is restored as aborted, but may have been committed since. Parts in the
    remote store have only transactions whose outcome is known.
    """
    first_open = min((first for _, first, last in log.uncommitted if last >= log.end), default=log.end)
    return max(first_open, 0 if log.remote is None else log.remote.end_offset)


def new_ancestor(
    image: MetadataImage, cluster_id: str, topic_id: str, forks: Sequence[int], ends: Sequence[int], time_ms: int
) -> TopicOrigin:
    """Return the TopicOrigin for a copy of the topic ``topic_id``. Its generation is that topic's plus one."""
    own, topic = image.origins.get(TopicId(topic_id)), image.topic_by_id(TopicId(topic_id))
    generation = 1 if own is None else own.generation + 1
    descent = Descent(ancestry_of(topic_id, own, topic.growths if topic else ()).inherited(), "restore")
    higher = () if forks == ends else tuple(ends)
    return TopicOrigin(cluster_id, topic_id, tuple(forks), higher, generation, time_ms=time_ms, descent=descent)


def origin_in_backup(image: MetadataImage, topic_id: TopicId, logs: Iterable[LogManifest], made_ms: int) -> TopicOrigin:
    """Return the origin of a topic that is restored from these logs."""
    ordered = sorted(logs, key=lambda log: log.partition)
    forks, ends = [fork_offset(log) for log in ordered], [log.log_end for log in ordered]
    return new_ancestor(image, image.cluster_id or "", topic_id, forks, ends, made_ms)


async def store_ancestors(client: Client, origins: Mapping[TopicId, TopicOrigin]) -> None:
    """Store the topics' ancestors in the metadata. Raises OttlaError."""
    for changes in _commands(origins):
        response = (await client.cluster.ask_any(AlterOriginsRequest(changes), attempt_s=TIMEOUT_S)).response
        if isinstance(response, ErrorResponse):
            raise error_for(response.error, response.message, response.info)
        assert isinstance(response, OriginsAltered)
        if response.refused:
            raise OttlaError("a topic was deleted, or has got a mirror, while it was restored.")


def _commands(origins: Mapping[TopicId, TopicOrigin]) -> Iterator[tuple[OriginChange, ...]]:
    for some in within_limits(origins, (lambda each: origins[each].size, COMMAND_PARTITIONS), (lambda _: 1, PIECE)):
        yield tuple(OriginChange(topic_id, "", "", origins[topic_id]) for topic_id in some)
