"""Administration of groups: lists and describes them, resets and deletes their offsets, and deletes them."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace

from msgspec import structs

from ottla.common.scheduling import in_turns, map_in_turns
from ottla.log.model import BrokerId, Offset, TopicId, TopicIdPartition, TopicPartitionKey
from ottla.protocol.committed_offsets import (
    CommitPartition,
    CommittedPartition,
    FetchedOffset,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetPartition,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import (
    DORMANT_STATE,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
)
from ottla.protocol.message import CONSUMER, PIECE, SHARE, STREAMS, pieces
from ottla.protocol.metadata import MetadataRequest, MetadataResponse, TopicMetadata
from ottla.protocol.offsets import EARLIEST, LATEST, OffsetResult
from ottla.protocol.progress import Kind, Progress, ProgressQuery, is_complete, of_lag
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.saved_offsets import DescribeUndoRequest, OffsetsUndo, UndoDescribed, UndoOffsetsRequest
from ottla.protocol.streams_groups import StreamsGroupDescribeRequest, StreamsGroupDescribeResponse
from ottla.protocol.subscriptions import decode_assignment

from ..cluster.backoff import backoff_s
from ..cluster.metadata import Cluster
from ..consume.offsets import list_offsets_of
from ..errors import ConfigError, OttlaError, RequestFailed, TopicNotFound, error_for
from .group_descriptions import (
    GroupDescription,
    GroupList,
    GroupMember,
    GroupPartition,
    OffsetChange,
    ProgressList,
    with_progress,
    without_coordinator,
)
from .group_requests import check_group, check_response, fetch_offsets, measured_progress, send_to_coordinator
from .offset_targets import OffsetTarget, SetTo, changes, check_to, check_topic_partition, partitions_of
from .requests import ask_broker, on_live_brokers
from .share_groups import describe_share_group, remove_progress, reset_share_offsets, share_progress

LIST_TIMEOUT_S = 15.0
LIST_ATTEMPT_S = 3.0
ENDS_TIMEOUT_S = 8.0
NAMES_TIMEOUT_S = 15.0


def _assigned(assignment: bytes, sizes: Mapping[str, int]) -> tuple[TopicPartitionKey, ...] | None:
    """Decode a classic member's assignment into sorted partitions, or return None if it is malformed.

    ``sizes`` maps topics to their partition counts. Partitions that do not exist are omitted.
    """
    try:
        assigned = decode_assignment(assignment)
    except ValueError:
        return None
    return tuple(sorted((topic, number) for topic, number in assigned if 0 <= number < sizes.get(topic, 0)))


def no_group(group: str) -> RequestFailed:
    """Build the error for a group that does not exist."""
    return RequestFailed(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {group}.")


class GroupAdmin:
    """The operations of ``Admin`` on groups and their offsets."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    # --- listing -----------------------------------------------------------------------------------------------------

    async def list_groups(self) -> GroupList:
        """List the groups of all live brokers.

        If a broker does not respond, it is in ``unanswered`` and its groups are missing. Raises ConnectFailed.
        """
        responses = (await on_live_brokers(self._cluster, self._list)).values()
        groups = sorted((group for found, _ in responses for group in found), key=lambda group: group.group_id)
        problems = {broker: problem for _, some in responses for broker, problem in some.items()}
        return GroupList(tuple(groups), problems)

    async def _list(self, broker: BrokerId) -> tuple[tuple[ListedGroup, ...], dict[BrokerId, str]]:
        attempt, deadline_s = 0, self._cluster.clock.monotonic() + LIST_TIMEOUT_S
        while True:
            try:
                response = await ask_broker(self._cluster, broker, ListGroupsRequest(), LIST_ATTEMPT_S)
                if isinstance(response, ErrorResponse):
                    raise error_for(response.error, response.message, response.info)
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
            or await self._describe_dormant(group)
        )
        if described is None:
            raise no_group(group)
        # Before the offsets are read, so that these are never older than a lag of 0.
        measured = await measured_progress(self._cluster, group)
        if described.group_type == SHARE:
            partitions = {(each.topic, each.partition): each for each in described.partitions}
        else:
            partitions = await self._committed_partitions(described)
        for key in measured.keys() - partitions.keys():
            partitions[key] = GroupPartition(*key, measured[key].committed, None, None, None)
        kind = next((each.kind for each in measured.values()), "queue" if described.group_type == SHARE else "group")
        rest = [each for key, each in partitions.items() if key not in measured or measured[key].unknown]
        measured |= await self._by_offsets(described, kind, rest, measured)
        found = await map_in_turns(lambda key: with_progress(partitions[key], measured[key]), sorted(partitions), PIECE)
        return replace(described, partitions=tuple(found))  # in turns, since a node runs this for its REST API

    async def _committed_partitions(self, described: GroupDescription) -> dict[TopicPartitionKey, GroupPartition]:
        owners = {key: member.member_id for member in described.members for key in member.partitions or ()}
        fetched = await fetch_offsets(self._cluster, described.group_id, with_pending=True)
        committed = {(found.topic, found.partition): found for found in fetched.partitions}

        def describe(key: TopicPartitionKey) -> GroupPartition:
            found = committed.get(key) or FetchedOffset(*key)
            return GroupPartition(*key, found.offset, None, None, owners.get(key), found.metadata, found.pending)

        keys = list({*committed, *owners})
        return dict(zip(keys, await map_in_turns(describe, keys, PIECE), strict=True))

    async def _by_offsets(
        self,
        described: GroupDescription,
        kind: Kind,
        partitions: Sequence[GroupPartition],
        measured: Mapping[TopicPartitionKey, Progress],
    ) -> dict[TopicPartitionKey, Progress]:
        """Return the lag where the coordinator has none, because a leader was missing."""
        keys = [(each.topic, each.partition) for each in partitions if kind != "queue"]
        ends, starts = await asyncio.gather(self._offsets(keys, LATEST), self._offsets(keys, EARLIEST))

        def progress(partition: GroupPartition) -> Progress:
            key, lag, expired = (partition.topic, partition.partition), partition.lag, 0
            end, start = ends.get(key, partition.end), starts.get(key)
            if end is not None and start is not None:
                position = start if partition.committed is None else partition.committed
                lag, expired = max(0, end - max(position, start)), max(0, start - position)
            if lag is None and key in measured:
                return measured[key]
            found = of_lag(described.group_id, *key, kind, lag, expired)
            return structs.replace(found, members=len(described.members), committed=partition.committed, end=end)

        return {(each.topic, each.partition or 0): each for each in await map_in_turns(progress, partitions, PIECE)}

    async def list_progress(self, topic: str | None = None) -> ProgressList:
        """Return the progress of all groups and queues by topic, or of those that read ``topic``.

        Above 2,000 partitions of groups on a node, the figures are up to a minute old. Raises ConnectFailed.
        """
        request = ListGroupsRequest(types=(SHARE,), progress=ProgressQuery(None, topic or ""))

        async def ask(broker: BrokerId) -> ListGroupsResponse | None:
            with suppress(OttlaError):
                response = await ask_broker(self._cluster, broker, request, ENDS_TIMEOUT_S)
                return response if isinstance(response, ListGroupsResponse) else None
            return None

        responses = list(filter(None, (await on_live_brokers(self._cluster, ask)).values()))
        rows = {(each.group, each.topic): each for response in responses for each in response.progress}
        coverages = [each.coverage for each in responses if each.coverage is not None]
        return ProgressList(tuple(rows[key] for key in sorted(rows)), is_complete(coverages))

    async def _describe_consumer(self, group: str) -> GroupDescription | None:
        request = ConsumerGroupDescribeRequest((group,))
        (reply,) = (await send_to_coordinator(self._cluster, group, request, ConsumerGroupDescribeResponse)).groups
        if reply.error is ErrorCode.GROUP_ID_NOT_FOUND:
            return None
        check_response(reply.error, reply.message)
        await self._cluster.refresh_brokers()
        topics = await self._visible_topics() if any(member.assignment for member in reply.members) else ()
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
            for member in reply.members
        )
        return GroupDescription(group, CONSUMER, reply.state, reply.group_epoch, reply.assignor, members, ())

    async def _describe_classic(self, group: str) -> GroupDescription | None:
        request = DescribeGroupsRequest((group,))
        (reply,) = (await send_to_coordinator(self._cluster, group, request, DescribeGroupsResponse)).groups
        if reply.error is ErrorCode.GROUP_ID_NOT_FOUND:
            return None
        check_response(reply.error, reply.message)
        are_consumers = reply.protocol_type == CONSUMER
        topics = await self._visible_topics() if are_consumers and reply.members else ()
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
            for member in reply.members
        )
        return GroupDescription(group, "classic", reply.state, reply.generation_id, reply.protocol_data, members, ())

    async def _describe_newer(self, group: str) -> GroupDescription | None:
        """Describe a share group or a Kafka Streams group, or return None if there is neither."""
        listed = await send_to_coordinator(
            self._cluster, group, ListGroupsRequest(types=(SHARE, STREAMS)), ListGroupsResponse
        )
        kind = next((each.group_type for each in listed.groups if each.group_id == group), None)
        if kind is None:
            return None
        return await (describe_share_group(self._cluster, group) if kind == SHARE else self._describe_streams(group))

    async def _describe_dormant(self, group: str) -> GroupDescription | None:
        if all(each.expired is None for each in (await fetch_offsets(self._cluster, group)).partitions):
            return None
        return GroupDescription(group, "classic", DORMANT_STATE, 0, "", (), ())

    async def _describe_streams(self, group: str) -> GroupDescription:
        request = StreamsGroupDescribeRequest((group,))
        (reply,) = (await send_to_coordinator(self._cluster, group, request, StreamsGroupDescribeResponse)).groups
        check_response(reply.error, reply.message)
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
            for member in reply.members
        )
        return GroupDescription(group, STREAMS, reply.state, reply.group_epoch, "", members, ())

    async def _visible_topics(self) -> tuple[TopicMetadata, ...]:
        request = MetadataRequest(None, allow_auto_create=False, min_metadata_index=self._cluster.metadata_index)
        response = (await self._cluster.ask_any(request, timeout_s=NAMES_TIMEOUT_S)).response
        if isinstance(response, ErrorResponse):
            raise error_for(response.error, response.message, response.info)
        assert isinstance(response, MetadataResponse)
        return response.topics

    async def _committed(self, group: str) -> dict[TopicPartitionKey, Offset]:
        fetched = await fetch_offsets(self._cluster, group)
        return {
            (found.topic, found.partition): found.offset for found in fetched.partitions if found.offset is not None
        }

    async def _offsets(
        self, topic_partitions: Iterable[TopicPartitionKey], position: str
    ) -> dict[TopicPartitionKey, Offset | None]:
        """Return each partition's high watermark or log start offset, or None if its leader does not respond."""
        topics: dict[str, list[int]] = {}
        for topic, number in topic_partitions:
            topics.setdefault(topic, []).append(number)
        if not topics:
            return {}
        with suppress(OttlaError):  # the cached metadata may suffice
            await self._cluster.refresh(topics)  # a cached topic may have been recreated
        keys: dict[TopicIdPartition, TopicPartitionKey] = {}
        async for some in in_turns(topics.items(), PIECE):
            for topic, numbers in some:
                with suppress(TopicNotFound):
                    # Without a timeout, since the default would wait for each deleted topic to be created.
                    if (topic_id := (await self._cluster.topic(topic, timeout_s=0)).topic_id) is not None:
                        keys |= {TopicIdPartition(topic_id, number): (topic, number) for number in numbers}
        responses = await list_offsets_of(self._cluster, keys, position, timeout_s=ENDS_TIMEOUT_S)
        return {
            keys[target]: response.offset if isinstance(response, OffsetResult) else None
            for target, response in responses.items()
        }

    # --- changing ----------------------------------------------------------------------------------------------------

    async def set_offsets(
        self, group: str, to: SetTo, *, topics: str | Iterable[str] | None = None, validate_only: bool = False
    ) -> tuple[OffsetChange, ...]:
        """Reset the committed offsets of a group without members. Either all offsets change or none.

        A share group restarts at the new offsets, and its records are delivered again.

        The group need not exist yet. ``to`` is one of:

        * "earliest" or "latest";
        * a time: a ``datetime`` with a time zone, a ``timedelta`` before now, "@2026-11-01T00:00Z" or "@-1h"
          (units: ms, s, m, h, d, w). Each partition is set to its first record at or after that time, or to its end;
        * a mapping from ``(topic, partition)`` to an offset, "earliest" or "latest".

        ``topics`` selects all partitions of these topics. None selects those with a committed offset. With
        ``validate_only`` the coordinator checks the change, but does not apply it. Returns the change of each
        partition.

        Raises TopicNotFound; ConfigError; RequestFailed with OFFSET_OUT_OF_RANGE, NON_EMPTY_GROUP, or
        GROUP_ID_NOT_FOUND if neither topics nor committed offsets exist; and OttlaError if a partition's leader does
        not respond.
        """
        check_group(group)
        requested = check_to(to, self._cluster.clock.now_ms())
        progress = await share_progress(self._cluster, group)
        committed = await self._committed(group) if progress is None else progress
        targets = requested if isinstance(requested, dict) else await self._targets(requested, committed, topics)
        if isinstance(requested, dict) and topics is not None:
            raise ConfigError("topics cannot be combined with offsets by partition, which name their topics.")
        if not targets:
            unknown = RequestFailed(ErrorCode.GROUP_ID_NOT_FOUND, f"{group} has no committed offsets.")
            unknown.hint = "Name the topics to set offsets for."
            raise unknown
        planned = await changes(self._cluster, targets, committed)
        store = self._commit if progress is None else self._reset_share_group
        await store(group, planned, validate_only=True)  # so that one refused partition prevents all changes
        if not validate_only:
            await store(group, planned, validate_only=False)
        return tuple(change for change, _ in planned)

    async def undo_offsets(self, group: str, *, validate_only: bool = False) -> OffsetsUndo:
        """Return a group without members to the offsets before its last reset or removal. A second call reverts that.

        The result's ``changes`` have ``topic``, ``partition``, ``before`` and ``after``. ``validate_only`` returns them
        without applying them. Raises RequestFailed with NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND, or POLICY_VIOLATION if
        there is nothing to undo or the group is a queue.
        """
        described = await send_to_coordinator(self._cluster, group, DescribeUndoRequest(group), UndoDescribed)
        with _explain_active_members(group):
            check_response(described.error, described.message)
        assert described.undo is not None
        await apply_undo(self._cluster, group, described.undo, validate_only=True)
        if not validate_only:
            await apply_undo(self._cluster, group, described.undo)
        return described.undo

    async def _targets(
        self, target: OffsetTarget, committed: Iterable[TopicPartitionKey], topics: str | Iterable[str] | None
    ) -> dict[TopicPartitionKey, OffsetTarget]:
        if topics is None:
            return dict.fromkeys(committed, target)
        return dict.fromkeys(await partitions_of(self._cluster, _topics(topics)), target)

    async def _commit(self, group: str, planned: list[tuple[OffsetChange, TopicId]], *, validate_only: bool) -> None:
        partitions = [CommitPartition(it.topic, it.partition, it.after, topic_id=topic_id) for it, topic_id in planned]
        await _commit_without_members(self._cluster, group, partitions, validate_only=validate_only)

    async def _reset_share_group(
        self, group: str, planned: list[tuple[OffsetChange, TopicId]], *, validate_only: bool
    ) -> None:
        for some in pieces(planned, PIECE):
            with _explain_active_members(group):
                changed = [change for change, _ in some]
                await reset_share_offsets(self._cluster, group, changed, validate_only=validate_only)

    async def delete_offsets(
        self, group: str, partitions: str | Iterable[str | TopicPartitionKey], *, validate_only: bool = False
    ) -> dict[TopicPartitionKey, int]:
        """Delete a group's committed offsets for topics or (topic, partition) pairs. Either all are deleted or none.

        The group remains as long as it has other offsets. For a share group, only whole topics can be deleted. Returns
        the deleted offsets. ``validate_only`` returns them without deleting. Raises RequestFailed with
        GROUP_ID_NOT_FOUND, GROUP_SUBSCRIBED_TO_TOPIC if members read the topic, or NON_EMPTY_GROUP if a share group has
        members.
        """
        check_group(group)
        requested = [partitions] if isinstance(partitions, str) else list(partitions)
        progress = await share_progress(self._cluster, group)
        committed = await self._committed(group) if progress is None else progress
        whole = {one for one in requested if isinstance(one, str)}
        topic_partitions = {topic_partition for topic_partition in committed if topic_partition[0] in whole}
        topic_partitions |= {check_topic_partition(one) for one in requested if not isinstance(one, str)}
        deleted = {
            topic_partition: committed[topic_partition]
            for topic_partition in sorted(topic_partitions)
            if topic_partition in committed
        }
        if progress is not None:
            with _explain_active_members(group):
                await remove_progress(self._cluster, group, deleted, progress, validate_only=validate_only)
            return dict(deleted)
        await self._forget(group, list(deleted), validate_only=True)  # one refused partition prevents all deletions
        if not validate_only:
            await self._forget(group, list(deleted), validate_only=False)
        return dict(deleted)

    async def _forget(self, group: str, topic_partitions: Sequence[TopicPartitionKey], *, validate_only: bool) -> None:
        for some in pieces(topic_partitions, PIECE) if topic_partitions else [()]:
            request = OffsetDeleteRequest(
                group, tuple(OffsetPartition(*topic_partition) for topic_partition in some), validate_only
            )
            response = await send_to_coordinator(self._cluster, group, request, OffsetDeleteResponse)
            if response.error is ErrorCode.NON_EMPTY_GROUP:
                raise _has_members(group)
            if response.error is ErrorCode.GROUP_ID_NOT_FOUND:
                raise no_group(group)
            check_response(response.error, response.message)
            _check_partitions(response.partitions)

    async def delete_group(self, group: str, *, validate_only: bool = False) -> None:
        """Delete a group without members, with its committed offsets. ``validate_only`` only checks if that is allowed.

        Raises RequestFailed with GROUP_ID_NOT_FOUND or NON_EMPTY_GROUP.
        """
        request = DeleteGroupsRequest((group,), validate_only)
        (deleted,) = (await send_to_coordinator(self._cluster, group, request, DeleteGroupsResponse)).groups
        if deleted.error is ErrorCode.NON_EMPTY_GROUP:
            raise _has_members(group, deleted.message)
        if deleted.error is ErrorCode.GROUP_ID_NOT_FOUND:
            raise no_group(group)
        check_response(deleted.error, deleted.message or deleted.error.name)


async def apply_undo(cluster: Cluster, group: str, undo: OffsetsUndo, *, validate_only: bool = False) -> None:
    """Apply an undo that the coordinator has described. Raises OttlaError, also if another reset has followed."""
    for some in pieces(undo.changes, PIECE):
        partitions = tuple(OffsetPartition(each.topic, each.partition) for each in some)
        request = UndoOffsetsRequest(group, undo.point, undo.version, partitions, validate_only)
        response = await send_to_coordinator(cluster, group, request, OffsetCommitResponse)
        with _explain_active_members(group):
            check_response(response.error, response.message)


async def _commit_without_members(
    cluster: Cluster, group: str, partitions: Sequence[CommitPartition], *, validate_only: bool
) -> None:
    for some in pieces(partitions, PIECE):
        request = OffsetCommitRequest(group, None, "", tuple(some), validate_only=validate_only)
        response = await send_to_coordinator(cluster, group, request, OffsetCommitResponse)
        if response.error is ErrorCode.UNKNOWN_MEMBER_ID:
            raise _has_members(group)
        check_response(response.error, response.message)
        _check_partitions(response.partitions)


async def set_commits(cluster: Cluster, group: str, commits: Mapping[tuple[str, int], tuple[int, str]]) -> None:
    """Set offsets and their metadata for a group without members. Raises OttlaError, also with NON_EMPTY_GROUP."""
    ids = {topic: (await cluster.current_topic(topic)).topic_id for topic in sorted({topic for topic, _ in commits})}
    partitions = [
        CommitPartition(topic, number, offset, metadata=metadata, topic_id=ids[topic])
        for (topic, number), (offset, metadata) in commits.items()
    ]
    await _commit_without_members(cluster, group, partitions, validate_only=False)


def _topics(topics: str | Iterable[str]) -> list[str]:
    names = [topics] if isinstance(topics, str) else list(topics)
    for name in names:
        if not isinstance(name, str):
            raise ConfigError(f"{name!r:.100} is not a topic.", hint="Give topic names.")
    return names


def _has_members(group: str, message: str = "") -> RequestFailed:
    error = RequestFailed(ErrorCode.NON_EMPTY_GROUP, message or f"{group} has members.")
    error.hint = "Stop them first."
    return error


@contextmanager
def _explain_active_members(group: str) -> Iterator[None]:
    try:
        yield
    except RequestFailed as error:
        if error.error is ErrorCode.NON_EMPTY_GROUP:
            raise _has_members(group, error.args[0]) from error
        raise


def _check_partitions(results: Iterable[CommittedPartition]) -> None:
    for result in results:
        subscribed = result.error is ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
        reason = "a member of the group may be subscribed to it." if subscribed else result.error.name
        hint = "Stop the members first." if subscribed else ""
        check_response(result.error, f"{result.topic}-{result.partition}: {reason}", hint=hint)


async def group_if_any(admin: GroupAdmin, group: str) -> GroupDescription | None:
    """Describe a group, or return None if it does not exist. Raises OttlaError."""
    try:
        return await admin.describe_group(group)
    except OttlaError as error:
        if error.code != "OTTLA-GROUP-ID-NOT-FOUND":
            raise
        return None
