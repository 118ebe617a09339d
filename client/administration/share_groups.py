"""Admin operations on share groups: describes them, and reads, resets and deletes their offsets."""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from ottla.log.model import Offset, TopicPartitionKey
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import ListGroupsRequest, ListGroupsResponse
from ottla.protocol.message import PIECE, SHARE, pieces
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    AlterShareOffsetsResponse,
    DeleteShareOffsetsRequest,
    DeleteShareOffsetsResponse,
    DescribedShareGroup,
    DescribedShareMember,
    DescribeShareOffsetsRequest,
    DescribeShareOffsetsResponse,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    ShareStart,
)

from ..cluster.metadata import Cluster
from ..errors import ConfigError, RequestFailed
from .group_descriptions import GroupDescription, GroupMember, GroupPartition, OffsetChange, with_progress
from .group_requests import check_response, measured_progress, send_to_coordinator

AT_ONCE = 16


async def _described(cluster: Cluster, group: str) -> DescribedShareGroup:
    (found,) = (
        await send_to_coordinator(cluster, group, ShareGroupDescribeRequest((group,)), ShareGroupDescribeResponse)
    ).groups
    check_response(found.error, found.message)
    return found


def _member(member: DescribedShareMember) -> GroupMember:
    return GroupMember(
        member.member_id,
        None,
        member.client_id,
        member.member_epoch,
        tuple((topic.topic, number) for topic in member.assignment for number in topic.partitions),
        SHARE,
        host=member.client_host or None,
    )


async def queue_workers(cluster: Cluster, topic: str, group: str) -> tuple[GroupMember, ...]:
    """Return the members of a share group that subscribe to a topic. Raises RequestFailed for an unknown group."""
    members = (await _described(cluster, group)).members
    return tuple(_member(each) for each in members if topic in each.subscribed_topic_names)


async def describe_share_group(cluster: Cluster, group: str) -> GroupDescription:
    """Return a share group with its progress. Raises RequestFailed with GROUP_ID_NOT_FOUND."""
    found = await _described(cluster, group)
    members = tuple(map(_member, found.members))
    described = GroupDescription(group, SHARE, found.state, found.group_epoch, found.assignor, members, ())
    return replace(described, partitions=await _progress(cluster, group))


async def describe_share_groups(cluster: Cluster, groups: Iterable[str]) -> list[GroupDescription]:
    """Describe share groups, a few at a time so that no request times out behind the others.

    A group that was deleted meanwhile is left out. Raises OttlaError.
    """

    async def describe(group: str) -> GroupDescription | None:
        try:
            found, measured = await describe_share_group(cluster, group), await measured_progress(cluster, group)
            partitions = [
                with_progress(GroupPartition(*key, each.committed, None, None, None), each)
                for key, each in measured.items()
            ]
            return replace(found, partitions=tuple(partitions)) if partitions else found
        except RequestFailed as error:
            if error.error is not ErrorCode.GROUP_ID_NOT_FOUND:
                raise
            return None

    found: list[GroupDescription] = []
    for some in pieces(groups, AT_ONCE):
        found += filter(None, await asyncio.gather(*map(describe, some)))
    return found


async def _progress(cluster: Cluster, group: str) -> tuple[GroupPartition, ...]:
    response = await send_to_coordinator(
        cluster, group, DescribeShareOffsetsRequest(group), DescribeShareOffsetsResponse
    )
    check_response(response.error, response.message)
    return tuple(
        GroupPartition(each.topic, each.partition, each.start, each.end, each.lag, None)
        for each in response.partitions
        if each.error is ErrorCode.NONE
    )


async def share_progress(cluster: Cluster, group: str) -> dict[TopicPartitionKey, Offset] | None:
    """Return each partition's first unfinished offset, or None if there is no share group with this name."""
    listed = await send_to_coordinator(cluster, group, ListGroupsRequest(types=(SHARE,)), ListGroupsResponse)
    if group not in {each.group_id for each in listed.groups}:
        return None
    found = await _progress(cluster, group)
    return {(each.topic, each.partition): each.committed for each in found if each.committed is not None}


async def reset_share_offsets(
    cluster: Cluster, group: str, changes: Iterable[OffsetChange], *, validate_only: bool
) -> None:
    """Reset the start offsets of a share group without members in some partitions. Raises RequestFailed."""
    starts = tuple(ShareStart(change.topic, change.partition, change.after) for change in changes)
    request = AlterShareOffsetsRequest(group, starts, validate_only)
    response = await send_to_coordinator(cluster, group, request, AlterShareOffsetsResponse)
    check_response(response.error, response.message)
    for each in response.partitions:
        check_response(each.error, f"{each.topic}-{each.partition}: {each.error.name}")


async def remove_progress(
    cluster: Cluster,
    group: str,
    topic_partitions: Collection[TopicPartitionKey],
    progress: Mapping[TopicPartitionKey, Offset],
    *,
    validate_only: bool,
) -> None:
    """Delete an empty share group's offsets. Raises ConfigError unless whole topics are named, and RequestFailed."""
    topics = {topic for topic, _ in topic_partitions}
    if any(key[0] in topics and key not in topic_partitions for key in progress):
        raise ConfigError(
            "a share group forgets only whole topics.", hint=f"Name the topic alone: {', '.join(sorted(topics))}"
        )
    for some in list(pieces(sorted(topics), PIECE)) or [()]:
        request = DeleteShareOffsetsRequest(group, some, validate_only)
        response = await send_to_coordinator(cluster, group, request, DeleteShareOffsetsResponse)
        check_response(response.error, response.message)
