"""The topics of a SchemaMetadata request that the client may not see. They look alike, whether they exist or not."""

from typing import NamedTuple

from msgspec.structs import replace

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import MetadataResponse, TopicMetadata
from ottla.raft.metadata.image import MetadataImage

from ..caller import KafkaClient
from .metadata_request import DecodedMetadata
from .wire import topic_id_bytes


class UnauthorizedTopics(NamedTuple):
    """Topics that the client may not see, by name or by id, as it has asked for them."""

    names: tuple[str, ...] = ()
    ids: tuple[bytes, ...] = ()


NOTHING_HIDDEN = UnauthorizedTopics()


def permitted_topics(
    image: MetadataImage, caller: KafkaClient, asked: DecodedMetadata
) -> tuple[tuple[str, ...], UnauthorizedTopics]:
    """Return the names of the topics to describe, and the hidden ones that the client has asked for.

    A missing topic is only created for a client that may do this.
    """
    if asked.topics is None:
        return tuple(name for name in sorted(image.topics) if caller.may("describe", "topic", name)), NOTHING_HIDDEN
    names: dict[str, None] = {}
    hidden_names: dict[str, None] = {}
    hidden_ids = []
    for name, topic_id in asked.topics:
        if topic_id is not None:
            known = image.topic_by_id(topic_id)
            if known is not None and caller.is_permitted("describe", "topic", known.name):
                names[known.name] = None
            elif known is not None:
                hidden_ids.append(topic_id_bytes(topic_id))
            continue
        name = name or ""
        creates = asked.allow_auto_creation and name not in image.topics
        may = caller.is_permitted("describe", "topic", name)
        if may and creates:
            may = caller.is_permitted("create", "topic", name, or_cluster=True)
        (names if may else hidden_names)[name] = None
    return tuple(names), UnauthorizedTopics(tuple(hidden_names), tuple(hidden_ids))


def with_hidden_topics(response: MetadataResponse, hidden: UnauthorizedTopics) -> MetadataResponse:
    """Add an error for each hidden topic that the client has asked for by name."""
    refused = (TopicMetadata(ErrorCode.TOPIC_AUTHORIZATION_FAILED, name, None) for name in hidden.names)
    return replace(response, topics=(*response.topics, *refused))
