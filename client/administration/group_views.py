"""Lists and describes consumer groups."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress

from ottla.log.model import BrokerId, Offset, TopicPartitionKey
from ottla.protocol.committed_offsets import FetchedOffset, OffsetFetchRequest, OffsetFetchResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
)
from ottla.protocol.message import CONSUMER, SHARE, STREAMS
from ottla.protocol.metadata import MetadataRequest, MetadataResponse, TopicMetadata
from ottla.protocol.offsets import EARLIEST, LATEST, OffsetResult
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.streams_groups import StreamsGroupDescribeRequest, StreamsGroupDescribeResponse
from ottla.protocol.subscriptions import decode_assignment

from ..cluster.backoff import backoff_s
from ..cluster.metadata import Cluster
from ..consume.offsets import list_offsets
from ..errors import OttlaError, RequestFailed, TopicNotFound, error_for
from .group_descriptions import GroupDescription, GroupList, GroupMember, GroupPartition, without_coordinator
from .group_requests import ask, check_response
from .share_groups import describe_share_group

LIST_TIMEOUT_S = 15.0
LIST_ATTEMPT_S = 3.0
ENDS_TIMEOUT_S = 8.0
NAMES_TIMEOUT_S = 15.0


class GroupViews:
    """The read-only part of ``Admin`` for consumer groups."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    # --- listing -----------------------------------------------------------------------------------------------------

    async def list_groups(self) -> GroupList:
        """List the groups of all live brokers.

        If a broker does not answer, it is in ``unanswered`` and its groups are missing. Raises ConnectFailed.
        """
        await self._cluster.refresh()
        brokers = [broker.broker_id for broker in self._cluster.brokers.values() if not broker.fenced]
        responses = await asyncio.gather(*(self._list(broker) for broker in brokers))
        groups = sorted((group for found, _ in responses for group in found), key=lambda group: group.group_id)
        problems = {broker: problem for _, some in responses for broker, problem in some.items()}
        return GroupList(tuple(groups), problems)

    async def _list(self, broker: BrokerId) -> tuple[tuple[ListedGroup, ...], dict[BrokerId, str]]:
        """Return a broker's groups, and by broker the reasons why some are missing."""
        attempt, deadline_s = 0, self._cluster.clock.monotonic() + LIST_TIMEOUT_S
        while True:
            try:
                connection = await self._cluster.connection(broker, "main")
                response = (await connection.request(ListGroupsRequest(), timeout_s=LIST_ATTEMPT_S)).message
                if isinstance(response, ErrorResponse):
                    raise error_for(response.error, response.message)
            except OttlaError as error:
                return (), {broker: str(error)}
            assert isinstance(response, ListGroupsResponse)
            if response.error is ErrorCode.NONE:
                return response.groups, without_coordinator("__consumer_offsets", response.leaderless)
            if self._cluster.clock.monotonic() > deadline_s:
                return response.groups, {broker: "it is still loading its groups."}
            await asyncio.sleep(backoff_s(attempt, self._cluster.rng))
            attempt += 1

    # --- describing --------------------------------------------------------------------------------------------------

    async def describe_group(self, group: str) -> GroupDescription:
        """Describe a group with its members, offsets and lag. Raises RequestFailed with GROUP_ID_NOT_FOUND."""
        described = (
            await self._describe_consumer(group)
            or await self._describe_classic(group)
            or await self._describe_newer(group)
        )
        if described is None:
            raise no_group(group)
        if described.group_type == SHARE:
            return described
        owners = {place: member.member_id for member in described.members for place in member.partitions or ()}
        fetched = await self._fetched(group, with_pending=True)
        committed = {(found.topic, found.partition): found for found in fetched.partitions}
        places = sorted({*committed, *owners})
        ends = await self._offsets(places, LATEST)
        starts = await self._offsets((place for place in places if _is_behind(committed, ends, place)), EARLIEST)
        partitions = []
        for place in places:
            found, end = committed.get(place), ends.get(place)
            offset = None if found is None else found.offset
            lag = _lag(offset, starts.get(place), end)
            text, pending = ("", None) if found is None else (found.metadata, found.pending)
            partitions.append(GroupPartition(*place, offset, end, lag, owners.get(place), text, pending))
        return GroupDescription(
            described.group_id,
            described.group_type,
            described.state,
            described.epoch,
            described.assignor,
            described.members,
            tuple(partitions),
        )

    async def _describe_consumer(self, group: str) -> GroupDescription | None:
        request = ConsumerGroupDescribeRequest((group,))
        (found,) = (await ask(self._cluster, group, request, ConsumerGroupDescribeResponse)).groups
        if found.error is ErrorCode.GROUP_ID_NOT_FOUND:
            return None
        check_response(found.error, found.message)
        await self._cluster.refresh()
        topics = await self._visible_topics() if any(member.assignment for member in found.members) else ()
        names = {topic.topic_id: topic.name for topic in topics}
        members = tuple(
            GroupMember(
                member.member_id,
                member.instance_id,
                member.client_id,
                member.member_epoch,
                tuple((names.get(t.topic_id, t.topic_id), n) for t in member.assignment for n in t.partitions),
                member.member_type,
                member.subscribed_topic_regex,
                member.client_host or None,
            )
            for member in found.members
        )
        return GroupDescription(group, CONSUMER, found.state, found.group_epoch, found.assignor, members, ())

    async def _describe_classic(self, group: str) -> GroupDescription | None:
        request = DescribeGroupsRequest((group,))
        (found,) = (await ask(self._cluster, group, request, DescribeGroupsResponse)).groups
        if found.error is ErrorCode.GROUP_ID_NOT_FOUND:
            return None
        check_response(found.error, found.message)
        are_consumers = found.protocol_type == CONSUMER
        topics = await self._visible_topics() if are_consumers and found.members else ()
        sizes = {topic.name: len(topic.partitions) for topic in topics}
        members = tuple(
            GroupMember(
                member.member_id,
                member.group_instance_id,
                member.client_id,
                None,
                _assigned(member.assignment, sizes) if are_consumers else None,
                host=member.client_host or None,
            )
            for member in found.members
        )
        return GroupDescription(group, "classic", found.state, found.generation_id, found.protocol_data, members, ())

    async def _describe_newer(self, group: str) -> GroupDescription | None:
        """Describe a share group, or one of Kafka Streams.

        Its coordinator lists it first, because older nodes do not know the other requests.
        """
        listed = await ask(self._cluster, group, ListGroupsRequest(types=(SHARE, STREAMS)), ListGroupsResponse)
        kind = next((each.group_type for each in listed.groups if each.group_id == group), None)
        if kind is None:
            return None
        return await (describe_share_group(self._cluster, group) if kind == SHARE else self._describe_streams(group))

    async def _describe_streams(self, group: str) -> GroupDescription:
        request = StreamsGroupDescribeRequest((group,))
        (found,) = (await ask(self._cluster, group, request, StreamsGroupDescribeResponse)).groups
        check_response(found.error, found.message)
        members = tuple(
            GroupMember(
                member.member_id,
                member.instance_id,
                member.client_id,
                member.member_epoch,
                tuple((topic.topic, number) for topic in member.partitions for number in topic.partitions),
                STREAMS,
                host=member.client_host or None,
            )
            for member in found.members
        )
        return GroupDescription(group, STREAMS, found.state, found.group_epoch, "", members, ())

    async def _visible_topics(self) -> tuple[TopicMetadata, ...]:
        request = MetadataRequest(None, False, self._cluster.metadata_index)
        response = (await self._cluster.ask_any(request, timeout_s=NAMES_TIMEOUT_S)).response
        if isinstance(response, ErrorResponse):
            raise error_for(response.error, response.message)
        assert isinstance(response, MetadataResponse)
        return response.topics

    async def _fetched(self, group: str, *, with_pending: bool = False) -> OffsetFetchResponse:
        request = OffsetFetchRequest(group, None, with_pending=with_pending)
        response = await ask(self._cluster, group, request, OffsetFetchResponse)
        check_response(response.error, response.message)
        return response

    async def _committed(self, group: str) -> dict[TopicPartitionKey, Offset]:
        fetched = await self._fetched(group)
        return {
            (found.topic, found.partition): found.offset for found in fetched.partitions if found.offset is not None
        }

    async def _offsets(
        self, places: Iterable[TopicPartitionKey], position: str
    ) -> dict[TopicPartitionKey, Offset | None]:
        """Return the high watermarks or log starts of these partitions, or None if the leader does not answer."""
        topics: dict[str, list[int]] = {}
        for topic, number in places:
            topics.setdefault(topic, []).append(number)
        found: dict[TopicPartitionKey, Offset | None] = {}
        with suppress(OttlaError):  # the cache may do
            await self._cluster.refresh(topics)  # a cached topic may have been created anew
        for topic, numbers in topics.items():
            try:
                topic_id = (await self._cluster.topic(topic)).topic_id
            except TopicNotFound:
                continue
            if topic_id is not None:
                responses = await list_offsets(self._cluster, topic_id, numbers, position, timeout_s=ENDS_TIMEOUT_S)
                for number, response in responses.items():
                    found[topic, number] = response.offset if isinstance(response, OffsetResult) else None
        return found


def _is_behind(
    committed: Mapping[TopicPartitionKey, FetchedOffset],
    ends: Mapping[TopicPartitionKey, Offset | None],
    place: TopicPartitionKey,
) -> bool:
    found, end = committed.get(place), ends.get(place)
    return end is not None and (0 if found is None else found.offset or 0) < end


def _lag(committed: Offset | None, start: Offset | None, end: Offset | None) -> int | None:
    if end is None or (committed is None and start is None and end > 0):
        return None
    return max(0, end - max(committed or 0, start or 0))


def _assigned(assignment: bytes, sizes: Mapping[str, int]) -> tuple[TopicPartitionKey, ...] | None:
    """Decode a classic member's assignment, or return None. Only partitions of the topics in ``sizes`` are kept."""
    try:
        assigned = decode_assignment(assignment)
    except ValueError:
        return None
    return tuple(sorted((topic, number) for topic, number in assigned if 0 <= number < sizes.get(topic, 0)))


def no_group(group: str) -> RequestFailed:
    """Build the error for a group that does not exist."""
    return RequestFailed(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {group}.")
