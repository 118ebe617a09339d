"""Sends the admin client's requests to any node, to one broker, or to all live brokers."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

from ottla.common.randomness import new_id
from ottla.log.model import BrokerId, TopicId
from ottla.protocol.admin import AlterConfigsRequest, CreatePartitionsRequest, TopicChanged
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import MetadataRequest
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.protocol.security.requests import (
    AddTokenRequest,
    AlterQuotasRequest,
    AlterUsersRequest,
    CreateAclsRequest,
    DeleteAclsRequest,
    RemoveTokensRequest,
    RemoveUserRequest,
)

from ..cluster.connection import log
from ..cluster.metadata import Cluster
from ..errors import OttlaError, RequestFailed, error_for, no_partition

TIMEOUT_S = 30.0
CHANGE_TIMEOUT_S = 12.0
APPLY_TIMEOUT_S = 3.0


_COPIED = (
    AlterUsersRequest
    | RemoveUserRequest
    | AddTokenRequest
    | RemoveTokensRequest
    | CreateAclsRequest
    | DeleteAclsRequest
    | AlterQuotasRequest
)


async def ask[T](cluster: Cluster, request: Request, kind: type[T], timeout_s: float = TIMEOUT_S) -> T:
    """Send a request to any node, and return the response, which must be of type ``kind``. Raises OttlaError."""
    return expected(kind, (await cluster.ask_any(request, timeout_s=timeout_s)).response)


async def change[T](
    cluster: Cluster, request: Request, kind: type[T], timeout_s: float = TIMEOUT_S, attempt_s: float = CHANGE_TIMEOUT_S
) -> T:
    """Send a metadata change, and return the response. This client's later requests will see the change."""
    response = expected(kind, (await cluster.ask_any(request, timeout_s=timeout_s, attempt_s=attempt_s)).response)
    cluster.saw_index(response.metadata_index)  # type: ignore[attr-defined]  # every response to a change has it
    is_copied = isinstance(request, AlterConfigsRequest) and bool(request.topic or request.group)
    if (is_copied or isinstance(request, _COPIED)) and not getattr(request, "validate_only", False):
        warn_at_standby(cluster)
    return response


async def grow_copy(cluster: Cluster, name: str, partitions: int) -> None:
    """Add partitions to a topic whose ancestor has grown, even if it is compacted. Raises OttlaError."""
    await change(
        cluster, CreatePartitionsRequest(name, partitions, new_id(cluster.rng), keys_have_moved=True), TopicChanged
    )
    await cluster.current_topic(name)


def warn_at_standby(cluster: Cluster) -> None:
    """Log a warning if a change of what mirrors copy was made at a cluster that is not the primary."""
    if cluster.latest is not None and (site := cluster.latest.site).role in ("standby", "deposed"):
        log.warning(
            "This change does not reach the primary, and the mirror may undo it. This cluster's role: %s.", site.summary
        )


async def ask_broker(cluster: Cluster, broker: BrokerId, request: Request, timeout_s: float) -> Response:
    """Send a request to one broker, and return its response, which may be an ErrorResponse. Raises ConnectionLost."""
    connection = await cluster.connection(broker, "main")
    return (await connection.request(request, timeout_s=timeout_s)).message


async def on_live_brokers[T](cluster: Cluster, call: Callable[[BrokerId], Awaitable[T]]) -> dict[BrokerId, T]:
    """Return the result of ``call`` for each broker that is not fenced. The calls run concurrently."""
    await cluster.refresh_brokers()
    brokers = [broker.broker_id for broker in cluster.brokers.values() if not broker.fenced]
    return dict(zip(brokers, await asyncio.gather(*map(call, brokers)), strict=True))


async def wait_until_applied(cluster: Cluster, brokers: Iterable[BrokerId]) -> None:
    """Wait until these nodes have the metadata that this client has seen. Each gets at most APPLY_TIMEOUT_S."""

    async def wait_for(broker: BrokerId) -> None:
        with suppress(OttlaError, TimeoutError):  # the change is committed, so a node that is down gets it later
            async with asyncio.timeout(APPLY_TIMEOUT_S):
                request = MetadataRequest((), allow_auto_create=False, min_metadata_index=cluster.metadata_index)
                await ask_broker(cluster, broker, request, TIMEOUT_S)

    if len(cluster.brokers) > 1:  # a single node has applied what it confirms
        await asyncio.gather(*map(wait_for, sorted(brokers)))


async def wait_for_live_brokers(cluster: Cluster) -> None:
    """Wait briefly until all unfenced brokers have applied this client's changes, so that other clients see them."""
    await wait_until_applied(cluster, [number for number, broker in cluster.brokers.items() if not broker.fenced])


async def topic_id_with(cluster: Cluster, topic: str, partitions: Iterable[int]) -> TopicId:
    """Return the current id of a topic. Raises TopicNotFound, also if it lacks one of these partitions."""
    known = await cluster.current_topic(topic)
    assert known.topic_id is not None
    for number in partitions:
        if not 0 <= number < len(known.partitions):
            raise no_partition(topic, len(known.partitions), number)
    return known.topic_id


def expected[T](kind: type[T], response: object) -> T:
    """Return ``response`` if it is an instance of ``kind``, and otherwise raise it as an SDK error."""
    if not isinstance(response, kind):
        raise refusal(response)
    return response


def refusal(response: object) -> OttlaError:
    """Build the error for an ErrorResponse or an unexpected response."""
    if isinstance(response, ErrorResponse):
        error = error_for(response.error, response.message, response.info)
        error.hint = response.hint
        return error
    return RequestFailed(ErrorCode.UNKNOWN_SERVER_ERROR, f"the broker sent an unexpected {type(response).__name__}.")
