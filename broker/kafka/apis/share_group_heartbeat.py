"""Handles ShareGroupHeartbeat, ShareGroupDescribe, and Describe/Alter/DeleteShareGroupOffsets (KIP-932, KIP-1226)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from ottla.protocol.committed_offsets import OffsetPartition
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
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    ShareOffset,
    ShareStart,
)

from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, duration, uuid_of
from ..request_context import BrokerView, KafkaClient, call_checked
from .describe_groups import call_for_groups, group_fields, group_operations, java_host

if TYPE_CHECKING:
    from ..codec import requests, responses


async def share_group_heartbeat(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ShareGroupHeartbeat
) -> responses.ShareGroupHeartbeat:
    """Handle ShareGroupHeartbeat."""
    beat = ShareGroupHeartbeatRequest(
        group_id=request.group_id,
        member_id=request.member_id,
        member_epoch=request.member_epoch,
        rack_id=request.rack_id,
        subscribed_topic_names=request.subscribed_topic_names,
        client_id=header.client_id,
        client_host=caller.host,
    )
    response = await call_checked(view, beat, ShareGroupHeartbeatResponse)
    assigned = None
    if response.assignment is not None:
        partitions = [
            {"topic_id": uuid_of(each.topic_id), "partitions": each.partitions} for each in response.assignment
        ]
        assigned = {"topic_partitions": partitions}
    return {
        "error_code": response.error,
        "error_message": response.message or None,
        "member_id": response.member_id or request.member_id or None,
        "member_epoch": response.member_epoch,
        "heartbeat_interval": duration(response.heartbeat_interval_ms),
        "assignment": assigned,
    }


# --- ShareGroupDescribe ----------------------------------------------------------------------------------------------


async def share_group_describe(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ShareGroupDescribe
) -> responses.ShareGroupDescribe:
    """Handle ShareGroupDescribe."""
    groups = await call_for_groups(
        view, request.group_ids, ShareGroupDescribeRequest, ShareGroupDescribeResponse, DescribedShareGroup
    )
    operations = group_operations(request.include_authorized_operations)
    return {"groups": [_group(group, operations) for group in groups]}


def _group(group: DescribedShareGroup, operations: int) -> ResponseFields:
    members = list(map(_member, group.members))
    return {**group_fields(group, operations), "assignor_name": group.assignor, "members": members}


def _member(member: DescribedShareMember) -> ResponseFields:
    partitions = [
        {"topic_id": uuid_of(each.topic_id), "topic_name": each.topic, "partitions": each.partitions}
        for each in member.assignment
    ]
    return {
        "member_id": member.member_id,
        "rack_id": member.rack_id,
        "member_epoch": member.member_epoch,
        "client_id": member.client_id,
        "client_host": java_host(member.client_host),
        "subscribed_topic_names": member.subscribed_topic_names,
        "assignment": {"topic_partitions": partitions},
    }


# --- offsets ---------------------------------------------------------------------------------------------------------


async def describe_share_group_offsets(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeShareGroupOffsets
) -> responses.DescribeShareGroupOffsets:
    """Handle DescribeShareGroupOffsets. If no topics are named, all in which the group has state are described."""
    return {"groups": [await _described(view, group) for group in request.groups]}


async def _described(view: BrokerView, group: requests.DescribeShareGroupOffsetsGroup) -> ResponseFields:
    wanted = None
    if group.topics is not None:
        wanted = tuple(OffsetPartition(each.topic_name, number) for each in group.topics for number in each.partitions)
    internal_request = DescribeShareOffsetsRequest(group.group_id, wanted)
    response = await call_checked(view, internal_request, DescribeShareOffsetsResponse)
    return {
        "group_id": group.group_id,
        "topics": _by_topic(view, response.partitions),
        "error_code": response.error,
        "error_message": response.message or None,
    }


async def alter_share_group_offsets(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.AlterShareGroupOffsets
) -> responses.AlterShareGroupOffsets:
    """Handle AlterShareGroupOffsets."""
    starts = tuple(
        ShareStart(topic.topic_name, each.partition_index, each.start_offset)
        for topic in request.topics
        for each in topic.partitions
    )
    internal_request = AlterShareOffsetsRequest(request.group_id, starts)
    response = await call_checked(view, internal_request, AlterShareOffsetsResponse)
    return {
        "error_code": response.error,
        "error_message": response.message or None,
        "responses": _by_topic(view, response.partitions),
    }


def _by_topic(view: BrokerView, offsets: Iterable[ShareOffset]) -> list[ResponseFields]:
    topics: dict[str, list[ResponseFields]] = {}
    for each in offsets:
        topics.setdefault(each.topic, []).append(
            {
                "partition_index": each.partition,
                "start_offset": -1 if each.start is None else each.start,
                "leader_epoch": 0 if each.leader_epoch is None else each.leader_epoch,
                "lag": -1 if each.lag is None else each.lag,
                "error_code": each.error,
                "error_message": each.message or None,
            }
        )
    return [
        {"topic_name": name, "topic_id": uuid_of(view.topic_id(name)), "partitions": partitions}
        for name, partitions in topics.items()
    ]


async def delete_share_group_offsets(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DeleteShareGroupOffsets
) -> responses.DeleteShareGroupOffsets:
    """Handle DeleteShareGroupOffsets."""
    internal_request = DeleteShareOffsetsRequest(request.group_id, tuple(topic.topic_name for topic in request.topics))
    response = await call_checked(view, internal_request, DeleteShareOffsetsResponse)
    topics = [
        {
            "topic_name": each.topic,
            "topic_id": uuid_of(view.topic_id(each.topic)),
            "error_code": each.error,
            "error_message": None,
        }
        for each in response.topics
    ]
    return {"error_code": response.error, "error_message": response.message or None, "responses": topics}
