"""What the REST API's handlers share: the caller's client, the node's state, queries to all nodes, and pagination."""

import asyncio
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import repeat
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from ottla.client.admin import Admin
from ottla.client.client import Client
from ottla.client.cluster.metadata import Cluster
from ottla.client.errors import NotAuthorized, RequestFailed, error_for
from ottla.client.followed_topics import FollowedTopics
from ottla.client.records import ConsumerRecord
from ottla.client.reports.dead_letter_counts import DeadLetterCounter
from ottla.common.errors import OttlaError
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.raft.metadata.image import MetadataImage, Operation, ResourceType

from ...history.queries import HistoryQueries
from ..authentication import current_caller
from .cluster_metrics import ClusterMetrics, TrafficSamples
from .documents import Unanswered

if TYPE_CHECKING:
    from ..observer import Observer

# --- The context of a request -----------------------------------------------------------------------------------------


class NodeContext(NamedTuple):
    """The node's state that REST handlers use. It is the same for all callers."""

    cluster_id: str
    image: Callable[[], MetadataImage]
    voters: Callable[[], frozenset[int]]
    metrics: ClusterMetrics
    try_catch_up: Callable[[], Awaitable[None]]  # brings ``image`` up to date, if the quorum responds
    has_quorum: Callable[[], bool]
    history: HistoryQueries
    observer: "Callable[[], Awaitable[Observer]]"


class RestContext:
    """The context of the handlers, which all requests of one caller share.

    ``client`` returns a client that sends requests in the caller's name, so that the nodes check permissions.
    ``new_client`` creates another one of this kind, which must be closed after its use.
    """

    def __init__(
        self,
        client: Callable[[], Awaitable[Client]],
        new_client: Callable[[], Client],
        surroundings: NodeContext,
    ) -> None:
        self.client = client
        self.new_client = new_client
        self.around = surroundings
        self.traffic = TrafficSamples()
        self.dead_letters = DeadLetterCounter()
        self._followed = FollowedTopics()

    async def admin(self) -> Admin:
        return (await self.client()).admin

    async def follow[StateT](
        self,
        topic: str,
        begin: Callable[[], StateT],
        take: Callable[[StateT, ConsumerRecord[bytes, bytes]], None],
    ) -> StateT:
        """Return the state built from all records of a small topic. See FollowedTopics.read."""
        if not self.may_see("topic", topic, "read"):
            self._followed.forget(topic)  # so that the nodes refuse to show it
        return await self._followed.read(await self.client(), topic, begin, take)

    @staticmethod
    def may_see(resource: ResourceType, name: str, operation: Operation = "describe") -> bool:
        """Return whether the caller is authorized for ``operation`` on a resource."""
        return current_caller().may(operation, resource, name)


def not_found(message: str, list_path: str) -> RequestFailed:
    """Return the error for a missing resource, with a hint at the path that lists the existing ones."""
    error = RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, message)
    error.hint = f"List them: GET {list_path}"
    return error


# --- Querying all nodes -----------------------------------------------------------------------------------------------
# Sends one request to all nodes in the caller's name, since a browser can only reach the node that serves its page.

TIMEOUT_S = 2.0


async def query_all_nodes[ResponseT: Response](
    context: RestContext, request: Request, response: type[ResponseT], only: BrokerId | None = None
) -> tuple[dict[BrokerId, ResponseT], list[Unanswered]]:
    """Send a request to each unfenced node, or just to ``only``. Returns the responses, and the nodes that failed.

    Raises NotAuthorized if the caller lacks the permission.
    """
    cluster = (await context.client()).cluster
    await cluster.refresh_brokers()
    brokers = [
        each.broker_id for each in cluster.brokers.values() if not each.fenced and only in (None, each.broker_id)
    ]
    found = dict(
        zip(brokers, await asyncio.gather(*(_query_node(cluster, each, request) for each in brokers)), strict=True)
    )
    silent = [
        Unanswered(broker, _failure_reason(each)) for broker, each in found.items() if not isinstance(each, response)
    ]
    return {broker: each for broker, each in found.items() if isinstance(each, response)}, silent


def _failure_reason(given: Response | str) -> str:
    """Return why a node's response is not the expected one. Raises NotAuthorized if that is the reason."""
    if isinstance(given, ErrorResponse):
        error = error_for(given.error, given.message, given.info)
        if isinstance(error, NotAuthorized):
            raise error
        return str(error)
    return given if isinstance(given, str) else "it sent an unexpected response"


async def _query_node(cluster: Cluster, broker: BrokerId, request: Request) -> Response | str:
    """Return a node's response, or the reason why there is none."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            connection = await cluster.connection(broker, "main")
            return (await connection.request(request, timeout_s=TIMEOUT_S)).message
    except (OttlaError, TimeoutError) as error:
        return str(error) or "it did not answer in time"


# --- Pagination -------------------------------------------------------------------------------------------------------
# Lists in pages: sorted, filtered, and continued after the last row.

LIMIT_MAX = 1_000


class PartQuery(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The query parameters for one page of a list.

    ``match`` filters by a substring of the name. ``sort`` names a field, with a leading minus for descending order.
    ``after`` is the ``next`` cursor of the previous page.
    """

    match: str = ""
    sort: str = ""
    limit: int = 50
    after: str = ""


class ListQuery(PartQuery, kw_only=True, forbid_unknown_fields=True):
    """The query for a page of topics. With ``internal``, internal topics are included."""

    internal: bool = False


def part_of[RowT](
    rows: Sequence[RowT],
    query: PartQuery,
    name: Callable[[RowT], str],
    fields: Sequence[str],
    value: Callable[[RowT, str], Any] = getattr,
) -> tuple[list[RowT], int, str | None]:
    """Filter, sort and paginate rows. Returns the page, the number of matches, and the next page's cursor or None.

    ``value`` returns a row's field. Rows whose sort field is None come last. Raises ValueError.
    """
    field = query.sort.removeprefix("-")
    if field and field not in fields:
        raise ValueError(f"sort={query.sort}: use one of {', '.join(fields)}, with a minus for the highest first")
    if not 1 <= query.limit <= LIMIT_MAX:
        raise ValueError(f"limit={query.limit}: use 1 to {LIMIT_MAX}")
    match = query.match.casefold()
    found = sorted((row for row in rows if match in name(row).casefold()) if match else rows, key=name)
    if field:
        rows_with = list(zip(found, map(value, found, repeat(field)), strict=True))
        known = [(row, len(each) if isinstance(each, list) else each) for row, each in rows_with if each is not None]
        known.sort(key=itemgetter(1), reverse=query.sort.startswith("-"))
        found = [*map(itemgetter(0), known), *(row for row, each in rows_with if each is None)]
    begin = _after(list(map(name, found)), query.after) if query.after else 0
    part = found[begin : begin + query.limit]
    is_last = begin + query.limit >= len(found)
    return part, len(found), None if is_last or not part else name(part[-1])


def _after(names: list[str], last: str) -> int:
    """Return the index in ``names`` at which the page after the row named ``last`` begins.

    If that row was deleted, a list that is sorted by name continues with the next name, and any other one starts again.
    """
    with suppress(ValueError):
        return names.index(last) + 1
    return bisect_right(names, last) if names == sorted(names) else 0
