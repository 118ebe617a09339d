"""The requests ListGroups, DescribeGroups, ConsumerGroupDescribe and DeleteGroups."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from ottla.common.scheduling import AT_ONCE, in_turns, map_in_turns
from ottla.protocol.consumer_groups import TopicPartitions
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DeletedGroup,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DescribedConsumer,
    DescribedConsumerGroup,
    DescribedGroup,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    ListGroupsRequest,
    ListGroupsResponse,
)
from ottla.protocol.message import CLASSIC, FEW_MAX
from ottla.protocol.requests import Request
from ottla.protocol.share_groups import DescribedShareGroup
from ottla.protocol.streams_groups import DescribedStreamsGroup

from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, field, pieces, uuid_of
from ..hidden_parts import UNKNOWN_OPERATIONS
from ..request_context import BrokerView, KafkaClient

if TYPE_CHECKING:
    from ..codec import requests, responses

GROUP_ID_NOT_FOUND_SINCE = 6
ALL_GROUP_OPERATIONS = sum(1 << operation for operation in (3, 6, 8))


async def call_for_groups[T](
    view: BrokerView, ids: Sequence[str], request: Callable[..., Request], reply: type[Any], result: Callable[..., T]
) -> list[T]:
    """Send an internal request about the groups ``ids``, in chunks, and return one result for each group.

    ``request`` builds the request for a chunk. If it is refused, ``result`` builds each of its groups' error results.
    """
    groups: list[T] = []
    for some in pieces(ids, FEW_MAX):
        try:
            groups += (await view.call(request(some), reply, checked=True)).groups
        except ApiError as refused:
            groups += (result(group_id, refused.error, message=str(refused)) for group_id in some)
    return groups


async def list_groups(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ListGroups
) -> responses.ListGroups:
    """Handle ListGroups."""
    listing = ListGroupsRequest(field(request, "states_filter", ()), field(request, "types_filter", ()))
    try:
        response = await view.call(listing, ListGroupsResponse, checked=True)
    except ApiError as refused:
        response = ListGroupsResponse(refused.error)
    groups = [
        {
            "group_id": group.group_id,
            "protocol_type": group.protocol_type,
            "group_state": group.state,
            "group_type": group.group_type,
        }
        for group in response.groups
    ]
    return {"error_code": response.error, "groups": groups}


async def describe_groups(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeGroups
) -> responses.DescribeGroups:
    """Handle DescribeGroups."""
    groups = await call_for_groups(view, request.groups, DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup)
    operations = group_operations(field(request, "include_authorized_operations", default=False))
    return {"groups": [_classic(group, header.version, operations) for group in groups]}


def group_operations(wanted: bool) -> int:
    """Return all group operations as Kafka's bit set if ``wanted``, or else the value for "not requested"."""
    return ALL_GROUP_OPERATIONS if wanted else UNKNOWN_OPERATIONS


def _classic(group: DescribedGroup, version: int, operations: int) -> ResponseFields:
    """Return a group's DescribeGroups entry. Below version 6, an unknown group is Dead without an error (KIP-1043)."""
    error, state = group.error, group.state
    if error is ErrorCode.GROUP_ID_NOT_FOUND:
        state = "Dead"
        error = error if version >= GROUP_ID_NOT_FOUND_SINCE else ErrorCode.NONE
    return {
        "error_code": error,
        "error_message": group.message or None,
        "group_id": group.group_id,
        "group_state": state,
        "protocol_type": group.protocol_type,
        "protocol_data": group.protocol_data,
        "members": [
            {
                "member_id": member.member_id,
                "group_instance_id": member.group_instance_id,
                "client_id": member.client_id,
                "client_host": java_host(member.client_host),
                "member_metadata": member.metadata,
                "member_assignment": member.assignment,
            }
            for member in group.members
        ],
        "authorized_operations": operations,
    }


async def delete_groups(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DeleteGroups
) -> responses.DeleteGroups:
    """Handle DeleteGroups."""
    deleted = await call_for_groups(view, request.groups_names, DeleteGroupsRequest, DeleteGroupsResponse, DeletedGroup)
    return {"results": [{"group_id": each.group_id, "error_code": each.error} for each in deleted]}


async def consumer_group_describe(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ConsumerGroupDescribe
) -> responses.ConsumerGroupDescribe:
    """Handle ConsumerGroupDescribe (KIP-848)."""
    groups = await call_for_groups(
        view, request.group_ids, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedConsumerGroup
    )
    operations = group_operations(request.include_authorized_operations)
    return {"groups": [await _consumer_group(view, group, operations) for group in groups]}


async def _consumer_group(view: BrokerView, group: DescribedConsumerGroup, operations: int) -> ResponseFields:
    topics = sum(len(member.assignment) + len(member.target_assignment) for member in group.members)
    at_once = max(1, AT_ONCE * len(group.members) // max(1, topics))
    members = [await _consumer(view, member) async for some in in_turns(group.members, at_once) for member in some]
    return {**group_fields(group, operations), "assignor_name": group.assignor, "members": members}


def group_fields(
    group: DescribedConsumerGroup | DescribedShareGroup | DescribedStreamsGroup, operations: int
) -> ResponseFields:
    """Return the fields that the descriptions of consumer, share and streams groups have in common."""
    return {
        "error_code": group.error,
        "error_message": group.message or None,
        "group_id": group.group_id,
        "group_state": group.state,
        "group_epoch": group.group_epoch,
        "assignment_epoch": group.assignment_epoch,
        "authorized_operations": operations,
    }


async def _consumer(view: BrokerView, member: DescribedConsumer) -> ResponseFields:
    return {
        "member_id": member.member_id,
        "instance_id": member.instance_id,
        "rack_id": member.rack_id,
        "member_epoch": member.member_epoch,
        "client_id": member.client_id,
        "client_host": java_host(member.client_host),
        "subscribed_topic_names": member.subscribed_topic_names,
        "subscribed_topic_regex": member.subscribed_topic_regex or None,
        "assignment": {"topic_partitions": await _assigned(view, member.assignment)},
        "target_assignment": {"topic_partitions": await _assigned(view, member.target_assignment)},
        "member_type": 0 if member.member_type == CLASSIC else 1,
    }


def java_host(host: str) -> str:
    """Return an address as Java's InetAddress prints one without a host name: with a leading slash."""
    return f"/{host}" if host else ""


async def _assigned(view: BrokerView, assignment: tuple[TopicPartitions, ...]) -> list[ResponseFields]:
    names = view.image.topic_names

    def named(each: TopicPartitions) -> ResponseFields:
        return {"topic_id": uuid_of(each.topic_id), "topic_name": names[each.topic_id], "partitions": each.partitions}

    # As in Kafka, deleted topics are left out. Without a name, it is not known who may see them.
    return await map_in_turns(named, [each for each in assignment if each.topic_id in names])
