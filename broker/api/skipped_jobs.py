"""Handles the requests after which a queue may skip jobs. If ``retention.groups`` names it, that trims its topic.

A queue whose progress was removed may start again at the end, so a removal counts like a reset to there.
"""

from collections.abc import Callable

from msgspec.structs import replace

from ottla.protocol.config_tables import RETENTION_GROUPS, groups_of
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import DeletedGroup, DeleteGroupsRequest, DeleteGroupsResponse
from ottla.protocol.requests import Response
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    DeleteShareOffsetsRequest,
    DescribeShareOffsetsRequest,
    DescribeShareOffsetsResponse,
    ShareOffset,
)

from ..coordinator.group.decision import refusal
from ..errors import ApiError
from .handlers import Call

_Change = AlterShareOffsetsRequest | DeleteShareOffsetsRequest | DeleteGroupsRequest


async def seek_queue(call: Call) -> Response:
    """Handle AlterShareOffsets."""
    starts = {(each.topic, each.partition): each.start for each in call.request.partitions}

    def skips(present: ShareOffset) -> bool:
        start = starts.get((present.topic, present.partition))
        return start > (present.start or 0) if isinstance(start, int) else start == "latest"

    return await _change_offsets(call, skips)


async def delete_queue_offsets(call: Call) -> Response:
    """Handle DeleteShareOffsets."""
    topics = set(call.request.topics)
    return await _change_offsets(call, lambda present: present.topic in topics and present.lag != 0)


async def delete_groups(call: Call) -> Response:
    """Handle DeleteGroups."""
    request, awaited, results = call.request, _awaited(call), dict[str, DeletedGroup]()
    for name in sorted(awaited.keys() & set(request.group_ids)):
        try:
            await _note_skips(call, replace(request, group_ids=(name,)), name, awaited[name], lambda it: it.lag != 0)
        except ApiError as refused:
            results[name] = DeletedGroup(name, refused.error, str(refused))
    others = tuple(name for name in request.group_ids if name not in results)
    response = await call.api.groups.handle(replace(request, group_ids=others))
    if not results or not isinstance(response, DeleteGroupsResponse):
        return response
    results |= zip(others, response.groups, strict=True)
    return DeleteGroupsResponse(tuple(results[name] for name in request.group_ids))


def _awaited(call: Call) -> dict[str, set[str]]:
    """Return, by group, the topics that name it in ``retention.groups``."""
    found: dict[str, set[str]] = {}
    for topic in call.api.manager.image.topics.values():
        for group in groups_of(topic.configs[RETENTION_GROUPS]) if RETENTION_GROUPS in topic.configs else ():
            found.setdefault(group, set()).add(topic.name)
    return found


async def _change_offsets(call: Call, skips: Callable[[ShareOffset], bool]) -> Response:
    request = call.request
    try:
        if names := _awaited(call).get(request.group_id):
            await _note_skips(call, request, request.group_id, names, skips)
    except ApiError as refused:
        return refusal(request, refused.error, str(refused))
    return await call.api.groups.handle(request)


async def _note_skips(
    call: Call, request: _Change, group_id: str, names: set[str], skips: Callable[[ShareOffset], bool]
) -> None:
    """Raises ApiError, unless the coordinator is going to refuse the request itself."""
    found = await call.api.groups.handle(DescribeShareOffsetsRequest(group_id))
    assert isinstance(found, DescribeShareOffsetsResponse)
    if found.error.retriable:
        raise ApiError(found.error, found.message)
    topics = call.api.manager.image.topics
    if losing := sorted({each.topic for each in found.partitions if skips(each)} & names & topics.keys()):
        checked = await call.api.groups.handle(replace(request, validate_only=True))
        result = checked.groups[0] if isinstance(checked, DeleteGroupsResponse) else checked
        if getattr(result, "error", None) is not ErrorCode.NON_EMPTY_GROUP:
            await call.api.trash.note_skips([topics[name] for name in losing], validate_only=request.validate_only)
