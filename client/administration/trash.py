"""Lists, undeletes and purges the trash."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from ottla.common.randomness import new_id
from ottla.log.model import TopicId
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.trash import (
    ListTrashRequest,
    PurgeTrashRequest,
    TrashItem,
    TrashListed,
    UndeleteProgress,
    UndeleteRequest,
)

from ..cluster.connection import ConnectionLost
from ..cluster.metadata import Cluster
from ..errors import TopicNotFound
from .requests import ask_broker, refusal

TIMEOUT_S, ATTEMPT_S = 120.0, 40.0


async def list_trash(cluster: Cluster, topic: str = "", *, with_full_nodes: bool = False) -> TrashListed:
    """Return the trash, or what it has of the topics with this name or id. Raises RequestFailed."""
    response, _ = await cluster.ask_any(ListTrashRequest(topic, with_full_nodes), attempt_s=ATTEMPT_S)
    if isinstance(response, TrashListed):
        return response
    raise refusal(response)


def chosen(listed: TrashListed, topic: str, *, trimmed: bool) -> TrashItem:
    """Return the newest item, preferring one with records. Raises TopicNotFound."""
    items: Sequence[TrashItem] = [each for each in listed.items if not trimmed or each.reason != "deleted"]
    deleted = {each.topic_id for each in items if each.reason == "deleted"}  # even if a trim has emptied it before
    if items := [each for each in items if each.reason == "deleted" or each.topic_id not in deleted]:
        return next((each for each in items if each.records or each.problem), items[0])
    hint = "To list the trash: ottla topic ls --deleted"
    if not listed.retention_ms:
        hint = "The trash is off. To turn it on for later mistakes: ottla config set trash.retention.ms=1d"
    hint = f"A backup or `ottla remote undelete` may have them. {hint}"
    raise TopicNotFound(f"the trash has no {'trimmed records' if trimmed else 'records'} of {topic}.", hint=hint)


async def undelete(
    cluster: Cluster,
    item: TrashItem,
    name: str,
    on_progress: Callable[[UndeleteProgress], None] | None,
    *,
    skip_missing: bool,
) -> UndeleteProgress:
    """Have a node copy an item into a new topic, and wait for it. If that node fails, another one resumes."""
    request = UndeleteRequest(item.topic_id, item.reason != "deleted", name, skip_missing, new_id(cluster.rng))
    node = None
    while True:
        response = None
        with suppress(ConnectionLost):
            response = None if node is None else await ask_broker(cluster, node, request, ATTEMPT_S)
        if response is None or (isinstance(response, ErrorResponse) and response.error.retriable):
            response, _ = await cluster.ask_any(request, timeout_s=TIMEOUT_S, attempt_s=ATTEMPT_S)
        if not isinstance(response, UndeleteProgress):
            raise refusal(response)
        if response.is_done:
            return response
        node, request = response.node, replace(request, new_id=response.topic_id or request.new_id)
        if on_progress is not None:
            on_progress(response)


async def purge(cluster: Cluster, name: str, topic_id: TopicId, partitions: Iterable[int] = ()) -> None:
    """Delete what the trash has of a topic, or the trimmed records of some partitions. Raises RequestFailed."""
    request = PurgeTrashRequest(name, topic_id, tuple(partitions))
    response, _ = await cluster.ask_any(request, timeout_s=TIMEOUT_S, attempt_s=TIMEOUT_S)
    if isinstance(response, ErrorResponse):
        error = refusal(response)
        error.hint = f"The records may still be in the trash. To try again: ottla topic purge {name}"
        raise error
