"""Changes consumer groups: resets and deletes their offsets, and deletes groups."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TypeVar

from ottla.log.model import TopicId, TopicPartitionKey
from ottla.protocol.committed_offsets import (
    CommitPartition,
    CommittedPartition,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetPartition,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import DeleteGroupsRequest, DeleteGroupsResponse
from ottla.protocol.message import MAX_REQUEST_PARTITIONS

from ..errors import ConfigError, RequestFailed
from .group_descriptions import OffsetChange
from .group_requests import ask, check_group, check_response
from .group_views import GroupViews, no_group
from .offset_targets import OffsetTarget, SetTo, changes, check_place, check_to, partitions_of
from .share_groups import begin_anew, remove_progress, share_progress

T = TypeVar("T")


class GroupAdmin(GroupViews):
    """The part of ``Admin`` for consumer groups."""

    async def set_offsets(
        self, group: str, to: SetTo, *, topics: str | Iterable[str] | None = None, validate_only: bool = False
    ) -> tuple[OffsetChange, ...]:
        """Reset the committed offsets of a group without members. Either all offsets change or none.

        A share group begins anew there, and its records are handed out again.

        The group need not exist yet. ``to`` is one of:

        * "earliest" or "latest";
        * a time: a ``datetime`` with a time zone, a ``timedelta`` before now, "@2026-11-01T00:00Z" or "@-1h" (units:
        ms,
          s, m, h, d, w). Each partition is set to its first record at or after that time, or else to its end;
        * a mapping from ``(topic, partition)`` to an offset, "earliest" or "latest".

        ``topics`` selects all partitions of these topics. None selects those with a committed offset. With
        ``validate_only`` the coordinator checks the change, but does not apply it. Returns the change of each
        partition.

        Raises TopicNotFound; ConfigError; RequestFailed with OFFSET_OUT_OF_RANGE, NON_EMPTY_GROUP, or
        GROUP_ID_NOT_FOUND if neither topics nor committed offsets exist; and OttlaError if a partition's leader does
        not answer.
        """
        check_group(group)
        asked = check_to(to, self._cluster.clock.now_ms())
        progress = await share_progress(self._cluster, group)
        committed = await self._committed(group) if progress is None else progress
        targets = asked if isinstance(asked, dict) else await self._targets(asked, committed, topics)
        if isinstance(asked, dict) and topics is not None:
            raise ConfigError("topics cannot be combined with offsets by partition, which name their topics.")
        if not targets:
            unknown = RequestFailed(ErrorCode.GROUP_ID_NOT_FOUND, f"{group} has no committed offsets.")
            unknown.hint = "Name the topics to set offsets for."
            raise unknown
        planned = await changes(self._cluster, targets, committed)
        store = self._commit if progress is None else self._begin_anew
        await store(group, planned, validate_only=True)  # so that one refused partition prevents all changes
        if not validate_only:
            await store(group, planned, validate_only=False)
        return tuple(change for change, _ in planned)

    async def _targets(
        self, target: OffsetTarget, committed: Iterable[TopicPartitionKey], topics: str | Iterable[str] | None
    ) -> dict[TopicPartitionKey, OffsetTarget]:
        if topics is None:
            return dict.fromkeys(committed, target)
        return dict.fromkeys(await partitions_of(self._cluster, _topics(topics)), target)

    async def _commit(self, group: str, planned: list[tuple[OffsetChange, TopicId]], *, validate_only: bool) -> None:
        for some in _pieces(planned):
            partitions = tuple(
                CommitPartition(change.topic, change.partition, change.after, topic_id=topic_id)
                for change, topic_id in some
            )
            request = OffsetCommitRequest(group, None, "", partitions, validate_only=validate_only)
            response = await ask(self._cluster, group, request, OffsetCommitResponse)
            if response.error is ErrorCode.UNKNOWN_MEMBER_ID:
                raise _has_members(group)
            check_response(response.error, response.message)
            _check_partitions(response.partitions)

    async def _begin_anew(
        self, group: str, planned: list[tuple[OffsetChange, TopicId]], *, validate_only: bool
    ) -> None:
        for some in _pieces(planned):
            with _in_words_about_members(group):
                changed = [change for change, _ in some]
                await begin_anew(self._cluster, group, changed, validate_only=validate_only)

    async def delete_offsets(
        self, group: str, partitions: str | Iterable[str | TopicPartitionKey], *, validate_only: bool = False
    ) -> dict[TopicPartitionKey, int]:
        """Delete a group's committed offsets for topics or (topic, partition) pairs. Either all are deleted or none.

        The group remains as long as it has other offsets. A share group forgets only whole topics. Returns the deleted
        offsets. ``validate_only`` returns them without deleting. Raises RequestFailed with GROUP_ID_NOT_FOUND, or
        GROUP_SUBSCRIBED_TO_TOPIC if members read the topic.
        """
        check_group(group)
        asked = [partitions] if isinstance(partitions, str) else list(partitions)
        progress = await share_progress(self._cluster, group)
        committed = await self._committed(group) if progress is None else progress
        places: set[TopicPartitionKey] = set()
        for one in asked:
            places |= {place for place in committed if place[0] == one} if isinstance(one, str) else {check_place(one)}
        found = {place: committed[place] for place in sorted(places) if place in committed}
        if progress is not None:
            with _in_words_about_members(group):
                await remove_progress(self._cluster, group, found, progress, validate_only=validate_only)
            return dict(found)
        await self._forget(group, list(found), validate_only=True)  # one refused partition prevents all deletions
        if not validate_only:
            await self._forget(group, list(found), validate_only=False)
        return dict(found)

    async def _forget(self, group: str, places: Sequence[TopicPartitionKey], *, validate_only: bool) -> None:
        for some in _pieces(places) if places else [()]:
            request = OffsetDeleteRequest(group, tuple(OffsetPartition(*place) for place in some), validate_only)
            response = await ask(self._cluster, group, request, OffsetDeleteResponse)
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
        (deleted,) = (await ask(self._cluster, group, request, DeleteGroupsResponse)).groups
        if deleted.error is ErrorCode.NON_EMPTY_GROUP:
            raise _has_members(group)
        if deleted.error is ErrorCode.GROUP_ID_NOT_FOUND:
            raise no_group(group)
        check_response(deleted.error, deleted.error.name)


def _topics(topics: str | Iterable[str]) -> list[str]:
    names = [topics] if isinstance(topics, str) else list(topics)
    for name in names:
        if not isinstance(name, str):
            raise ConfigError(f"{name!r:.100} is not a topic.", hint="Give topic names.")
    return names


def _pieces(whole: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split a list into parts that fit into one request."""
    for begin in range(0, len(whole), MAX_REQUEST_PARTITIONS):
        yield whole[begin : begin + MAX_REQUEST_PARTITIONS]


def _has_members(group: str) -> RequestFailed:
    error = RequestFailed(ErrorCode.NON_EMPTY_GROUP, f"{group} has members.")
    error.hint = "Stop them first."
    return error


@contextmanager
def _in_words_about_members(group: str) -> Iterator[None]:
    try:
        yield
    except RequestFailed as error:
        if error.error is ErrorCode.NON_EMPTY_GROUP:
            raise _has_members(group) from error
        raise


def _check_partitions(results: Iterable[CommittedPartition]) -> None:
    for result in results:
        subscribed = result.error is ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
        reason = "a member of the group may be subscribed to it." if subscribed else result.error.name
        hint = "Stop the members first." if subscribed else ""
        check_response(result.error, f"{result.topic}-{result.partition}: {reason}", hint=hint)
