"""The admin client's requests to group coordinators, with retries."""

import asyncio

from ottla.log.model import TopicPartitionKey
from ottla.protocol.backups import QueueRestored
from ottla.protocol.committed_offsets import OffsetFetchRequest, OffsetFetchResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    ListGroupsRequest,
    ListGroupsResponse,
)
from ottla.protocol.groups import GroupRequest, GroupResponse
from ottla.protocol.message import SHARE
from ottla.protocol.mirrors import MirrorQueueRequest
from ottla.protocol.progress import Progress, ProgressQuery
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.saved_offsets import DescribeUndoRequest, UndoDescribed, UndoOffsetsRequest

from ..cluster.backoff import backoff_s
from ..cluster.connection import ConnectionLost
from ..cluster.limits import GROUP_MAX
from ..cluster.metadata import Cluster
from ..consume.options import check_name
from ..errors import ConfigError, OttlaError, error_for
from .requests import ask_broker

TIMEOUT_S = 15.0
ATTEMPT_S = 8.0
_TRY_AGAIN = frozenset(
    {ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
)

CoordinatorRequest = GroupRequest | MirrorQueueRequest | DescribeUndoRequest | UndoOffsetsRequest


def check_group(group: object) -> None:
    """Check a group's name. Raises ConfigError."""
    if not isinstance(group, str) or not group:
        raise ConfigError(f"group is {group!r:.100}.", hint=f"Give a name of 1 to {GROUP_MAX} characters.")
    check_name("group", group, GROUP_MAX)


async def send_to_coordinator[R: GroupResponse | QueueRestored | UndoDescribed](
    cluster: Cluster, group: str, request: CoordinatorRequest, kind: type[R]
) -> R:
    """Send a request to the group's coordinator, and return the response.

    Retries for TIMEOUT_S if the coordinator is moving, loading or unreachable. Raises OttlaError.
    """
    check_group(group)
    deadline_s = cluster.clock.monotonic() + TIMEOUT_S
    attempt = 0
    while True:
        try:
            response = await _send_once(cluster, group, request)
            error, message = _error_in(response)
            if error not in _TRY_AGAIN:
                assert isinstance(response, kind)
                return response
            problem: OttlaError = error_for(error, message)
        except ConnectionLost as lost:
            problem = lost
        pause_s = backoff_s(attempt, cluster.rng)
        if cluster.clock.monotonic() + pause_s > deadline_s:
            raise problem
        await asyncio.sleep(pause_s)
        attempt += 1


async def measured_progress(cluster: Cluster, group: str) -> dict[TopicPartitionKey, Progress]:
    """Have a group's coordinator measure its progress. Raises OttlaError."""
    request = ListGroupsRequest(types=(SHARE,), progress=ProgressQuery(group))  # an older one then lists few groups
    response = await send_to_coordinator(cluster, group, request, ListGroupsResponse)
    return {(each.topic, each.partition or 0): each for each in response.progress}


async def fetch_offsets(cluster: Cluster, group: str, *, with_pending: bool = False) -> OffsetFetchResponse:
    """Return all committed offsets of a group. A group that does not exist has none. Raises OttlaError."""
    request = OffsetFetchRequest(group, None, with_pending=with_pending)
    response = await send_to_coordinator(cluster, group, request, OffsetFetchResponse)
    check_response(response.error, response.message)
    return response


async def _send_once(cluster: Cluster, group: str, request: CoordinatorRequest) -> GroupResponse:
    found = (await cluster.ask_any(FindCoordinatorRequest((group,)), timeout_s=TIMEOUT_S)).response
    if not isinstance(found, FindCoordinatorResponse):
        assert isinstance(found, ErrorResponse)
        raise error_for(found.error, found.message, found.info)
    (coordinator,) = found.coordinators
    if coordinator.error is not ErrorCode.NONE or coordinator.node_id is None:
        raise (
            ConnectionLost(coordinator.message)
            if coordinator.error in _TRY_AGAIN
            else error_for(coordinator.error, coordinator.message)
        )
    if coordinator.node_id not in cluster.brokers:
        await cluster.refresh()
    response = await ask_broker(cluster, coordinator.node_id, request, ATTEMPT_S)
    if isinstance(response, ErrorResponse):
        raise error_for(response.error, response.message, response.info)
    return response  # type: ignore[return-value]


def _error_in(response: GroupResponse) -> tuple[ErrorCode, str]:
    groups = getattr(response, "groups", ())
    holder = groups[0] if groups else response
    return getattr(holder, "error", ErrorCode.NONE), getattr(holder, "message", "")


def check_response(error: ErrorCode, message: str, *, hint: str = "") -> None:
    """Raise the exception for an error in a response, if there is one."""
    if error is not ErrorCode.NONE:
        refused = error_for(error, message)
        refused.hint = hint or refused.hint
        raise refused
