"""The kinds of permissions in request_table.py, and the functions that find the resources that a request names."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from ottla.broker.security.authorizer import CheckedByHandler, Filtered, NoPermission
from ottla.common.connect_topics import own_offsets_topic
from ottla.common.dead_letters import TOPIC_CONFIG
from ottla.common.owners import OWNER, Owner, owner_of
from ottla.protocol import (
    connectors,
    trash,
)
from ottla.raft.metadata.image import MetadataImage, Operation, ResourceType
from ottla.raft.metadata.security.decisions import CLUSTER

ResourceNames = Callable[[Any, MetadataImage], Iterable[str | None]]
"""Returns the names of the resources in a request. None stands for a topic id that this node does not know."""


class PerName(NamedTuple):
    """A permission needed on each resource that a request names. If it is missing on any, the request is refused.

    With ``or_cluster``, the same permission for the cluster is enough.
    """

    operation: Operation
    resource: ResourceType
    names: ResourceNames
    or_cluster: bool = False


def in_field(name: str) -> ResourceNames:
    """Return a function that reads the name or names in a request's field."""

    def names(request: Any, image: MetadataImage) -> Iterable[str]:
        found = getattr(request, name)
        return (found,) if isinstance(found, str) else found or ()

    return names


def in_each(field: str, name: str = "topic") -> ResourceNames:
    """Return a function that reads a name from each element of a request's ``field``."""
    return lambda request, image: {getattr(element, name) for element in getattr(request, field) or ()}


def topics_by_id(field: str = "partitions") -> ResourceNames:
    """Return a function that resolves the topic ids in a request's ``field`` to names. Unknown ids give None."""

    def names(request: Any, image: MetadataImage) -> Iterable[str | None]:
        found = getattr(request, field)
        elements = (found,) if isinstance(found, str) else found
        ids = {_topic_id(element) for element in elements}
        return [None if (topic := image.topic_by_id(topic_id)) is None else topic.name for topic_id in ids]

    return names


def _topic_id(element: Any) -> Any:
    if isinstance(element, str):
        return element
    return element[0] if isinstance(element, tuple) else element.topic_id


def cluster(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the name of the cluster resource."""
    return (CLUSTER,)


def unless_transactions(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the groups whose coordinators a request asks for."""
    return () if request.transactions else request.group_ids


def if_transactions(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the transactional ids whose coordinators a request asks for."""
    return request.group_ids if request.transactions else ()


def of_transaction(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the transactional id of a commit, if it has one."""
    return () if request.transaction is None else (request.transaction.transactional_id,)


def if_forgotten(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the cluster if the request empties the list of refusals."""
    return (CLUSTER,) if request.forget else ()


def without_owner(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the cluster if the configs are neither a topic's nor a group's."""
    return (CLUSTER,) if request.topic is None and request.group is None else ()


def claimed_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the topic if a config change only records the kind of owner and the role that it is presumed to have.

    That gives the topic no new treatment. So a program that may create its topics needs no further permission for it.
    """
    topic = image.topics.get(request.topic or "")
    if topic is None or OWNER in topic.configs or request.replace or len(request.changes) != 1:
        return ()
    change, presumed = request.changes[0], owner_of(topic.name, image.topics)
    claimed = Owner.parse(change.value) if (change.key, change.op) == (OWNER, "set") else None
    is_claim = claimed and presumed and (claimed.kind, claimed.role) == (presumed.kind, presumed.role)
    return (topic.name,) if is_claim else ()


def configured_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the topic of a config change, unless it is the ``claimed_topic``."""
    return () if request.topic is None or claimed_topic(request, image) else (request.topic,)


def dead_letter_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the dead-letter topic that a group's config change sets. Nodes will write to it on the client's behalf."""
    named = (change.value.strip() for change in request.changes if change.key == TOPIC_CONFIG and change.op != "delete")
    return () if request.group is None else tuple(filter(None, named))


def new_dead_letter_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the dead-letter topic that a config change sets, if it does not exist yet."""
    return [name for name in dead_letter_topic(request, image) if name not in image.topics]


def of_node(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the cluster unless the request names a topic."""
    return () if request.topic else (CLUSTER,)


def of_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the request's topic, if it names one."""
    return (request.topic,) if request.topic else ()


def of_progress(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the group whose progress the request asks for, if it names one."""
    return () if request.progress is None or request.progress.group is None else (request.progress.group,)


def if_keys(request: Any, image: MetadataImage) -> Iterable[str | None]:
    """Return the topic to authorize unless all lookups only check that the index works."""
    has_keys = any(lookup.key is not None or lookup.start is not None for lookup in request.lookups)
    return topics_by_id("topic_id")(request, image) if has_keys else ()


def read_by_application(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the source topics of a topology."""
    parts = () if request.topology is None else request.topology.subtopologies
    return {name for part in parts for name in part.source_topics}


def created_by_application(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the internal topics of a topology that do not exist yet."""
    parts = () if request.topology is None else request.topology.subtopologies
    return {topic.name for part in parts for topic in part.internal_topics} - image.topics.keys()


def in_trash(request: trash.UndeleteRequest, image: MetadataImage) -> Iterable[str | None]:
    """Return the name of the old topic. Once that has left the trash, only the result of its undelete is left."""
    if (entry := image.trash.get(request.topic_id)) is not None:
        return (entry.topic.name,)
    origin = image.origins.get(image.topics[request.name].topic_id) if request.name in image.topics else None
    return (request.name if origin is not None and origin.topic_id == request.topic_id else None,)


def own_offsets(request: connectors.ReadPositionsRequest, image: MetadataImage) -> Iterable[str]:
    """Return the connector's own offsets topic."""
    return (own_offsets_topic(request.connector),)


SdkPermissions = tuple[PerName | Filtered | CheckedByHandler | NoPermission, ...]
