"""Commits the offsets of the source's groups in this cluster, and lowers offsets that are beyond the end of a log.

Normally, offsets that changed in the source overwrite the local ones. A higher local offset is kept during a promotion,
at this process's first write for a group, and after a failed write. It is not kept for a *rewound* group, whose offsets
in the source have fallen or are new.
"""

import logging
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import NamedTuple

from ottla.backup.contents import QUEUES
from ottla.backup.nodes import Nodes
from ottla.client.administration.group_admin import group_if_any
from ottla.client.administration.group_requests import check_response, send_to_coordinator
from ottla.client.client import Client
from ottla.client.cluster.metadata import Cluster
from ottla.client.errors import OttlaError
from ottla.common.messages import counted, some_of
from ottla.common.tasks import bounded_gather
from ottla.protocol.backups import QueueRestored
from ottla.protocol.committed_offsets import (
    CommitPartition,
    OffsetCommitResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import DORMANT_STATE, ListedGroup, ListGroupsRequest, ListGroupsResponse
from ottla.protocol.message import CLASSIC, PIECE, SHARE, pieces
from ottla.protocol.mirror_state import Cut, GroupPosition
from ottla.protocol.mirrors import (
    MirrorOffsetsRequest,
    MirrorQueueRequest,
    QueueProgress,
    QueuesRead,
    ReadQueuesRequest,
)

from .destination import Destination, id_of
from .source import Key

log = logging.getLogger("ottla.mirror")

CONCURRENCY = 16
QUEUES_AT_ONCE = 100
DORMANT_CACHE_S = 600
_HAS_MEMBERS = frozenset({ErrorCode.UNKNOWN_MEMBER_ID.stable_code, ErrorCode.NON_EMPTY_GROUP.stable_code})


class Unwritten(NamedTuple):
    """The groups whose offsets could not be committed in this cluster.

    ``with_members`` lists the groups that are active here, and ``refused`` maps the other groups to their errors.
    ``behind`` maps an active group to the topics in which its offsets are higher in the source than here.
    """

    with_members: list[str]
    refused: dict[str, str]
    behind: dict[str, list[str]]


async def queue_states(nodes: Nodes) -> dict[str, list[GroupPosition]]:
    """Return each share group's start offsets and state snapshots in an Ottla cluster. Raises OttlaError."""
    count = sum(len(topic.partitions) for topic in nodes.topics.values() if topic.name == QUEUES)
    responses = (await nodes.send_to_all(ReadQueuesRequest(), QueuesRead)).values() if count else ()
    if sorted(shard for response in responses for shard in response.shards) != list(range(count)):
        raise OttlaError("a share coordinator is moving or loading.", retriable=True)
    found: dict[str, list[GroupPosition]] = {}
    for each in (each for response in responses for each in response.progress):
        if (topic := nodes.topics.get(each.topic_id)) is not None:
            progress = GroupPosition(topic.name, each.partition, each.start_offset, snapshot=each.snapshot)
            found.setdefault(each.group_id, []).append(progress)
    return found


async def _listed(client: Client) -> tuple[ListedGroup, ...]:
    listed = await client.admin.list_groups()
    for node, problem in listed.unanswered.items():
        raise OttlaError(f"n{node} did not list its groups: {problem}", retriable=True)
    return listed.groups


async def _dormant(nodes: Nodes) -> list[str]:
    """Return the groups that have dormant offsets. Raises OttlaError."""
    responses = (await nodes.send_to_all(ListGroupsRequest((DORMANT_STATE,)), ListGroupsResponse)).values()
    if any(response.error for response in responses):
        raise OttlaError("a group coordinator is moving or loading.", retriable=True)
    return sorted({each.group_id for response in responses for each in response.groups})


class DormantOffsets:
    """Reads the dormant offsets of an Ottla source, which Kafka's protocol does not show."""

    def __init__(self, cluster: Cluster, nodes: Nodes) -> None:
        self._cluster = cluster
        self._nodes = nodes
        self._cached: dict[str, list[GroupPosition]] = {}
        self._cached_for: object = None

    async def read(self, active: Collection[str]) -> dict[str, list[GroupPosition]]:
        """Return them by group. Those of groups that are not ``active`` are cached. Raises OttlaError."""
        # Offsets end with their topic, and must not be applied to a new one of the same name.
        validity = self._cluster.clock.monotonic() // DORMANT_CACHE_S, set(self._nodes.topics)
        cached = self._cached if validity == self._cached_for else {}
        groups = await _dormant(self._nodes)
        stale = [group for group in groups if group in active or group not in cached]
        calls = (partial(_committed, self._cluster, group, only_dormant=True) for group in stale)
        found = cached | dict(zip(stale, await bounded_gather(CONCURRENCY, calls), strict=True))
        self._cached, self._cached_for = {group: found[group] for group in groups if group not in active}, validity
        return {group: found[group] for group in groups}


async def _committed(cluster: Cluster, group: str, *, only_dormant: bool = False) -> list[GroupPosition]:
    response = await send_to_coordinator(cluster, group, OffsetFetchRequest(group, None), OffsetFetchResponse)
    check_response(response.error, response.message)
    return [
        GroupPosition(e.topic, e.partition, e.offset, e.metadata)
        for e in response.partitions
        if e.offset is not None and (e.expired is not None or not only_dormant)
    ]


async def local_progress(
    destination: Destination, only: Collection[str] | None = None
) -> list[tuple[ListedGroup, list[GroupPosition]]]:
    """Return each group of the mirror's destination with its committed offsets or queue state. Raises OttlaError.

    With ``only``, other consumer groups are left out, which saves a request for each.
    """
    listed, queues = await _listed(destination.client), await queue_states(destination.nodes)
    others = [each for each in listed if each.group_type != SHARE]
    dormant = set(await _dormant(destination.nodes)).difference(each.group_id for each in listed)
    others += [ListedGroup(group, "", DORMANT_STATE, CLASSIC) for group in sorted(dormant)]
    others = [each for each in others if only is None or each.group_id in only]
    calls = (partial(_committed, destination.client.cluster, each.group_id) for each in others)
    committed = zip(others, await bounded_gather(CONCURRENCY, calls), strict=True)
    return [*committed, *((each, queues.get(each.group_id, [])) for each in listed if each.group_type == SHARE)]


def within(progress: Iterable[GroupPosition], ends: Mapping[Key, int]) -> list[GroupPosition]:
    """Return the positions in the partitions that ``ends`` covers, each capped at its partition's end offset."""
    return [
        each if each.offset <= end else GroupPosition(each.topic, each.partition, end)
        for each in progress
        if (end := ends.get(each.key)) is not None
    ]


def _ahead(progress: Iterable[GroupPosition], ends: Mapping[Key, int]) -> list[GroupPosition]:
    return [each for each in progress if each.offset > ends.get(each.key, each.offset)]


def _topics_behind(present: list[GroupPosition], wanted: list[GroupPosition]) -> list[str]:
    here = {each.key: each.offset for each in present}
    return sorted({each.topic for each in wanted if each.offset > here.get(each.key, -1)})


def _warn_of_removed(group: str, ahead: list[GroupPosition], ends: Mapping[Key, int]) -> None:
    ranges = [f"{ends[e.key]} to {e.offset - 1} of {e.topic}-{e.partition}" for e in ahead]
    log.warning(
        "The group %s had read the removed offsets %s, and was moved back. If it also stores its position elsewhere, "
        "move that back too. Otherwise it skips the records that get these offsets.",
        *(group, some_of(ranges)),
    )


def _merged(wanted: list[GroupPosition], present: list[GroupPosition], ends: Mapping[Key, int]) -> list[GroupPosition]:
    """Return the offsets to commit in the destination, where the group's offsets are ``present``.

    A wanted offset is left out if it would move the group back. But a present offset beyond its partition's end is
    always moved back to that end.
    """
    here = {each.key: each.offset for each in present}
    forward = [each for each in wanted if each.offset >= here.get(each.key, 0)]
    return list({each.key: each for each in (*forward, *within(_ahead(present, ends), ends))}.values())


class GroupWriter:
    """Commits group offsets for the topics that the mirror ``writer`` owns. After an OttlaError, repeat the call."""

    def __init__(self, destination: Destination, writer: str) -> None:
        self._destination = destination
        self._cluster = destination.client.cluster
        self._writer = writer
        self._written: dict[tuple[str, bool], set[GroupPosition]] = {}  # by group, and by whether it is a share group

    async def follow(self, cut: Cut, ends: Mapping[Key, int], rewound: Collection[str]) -> Unwritten:
        """Commit the group offsets of a cut that have changed since the last call. Returns the groups not written.

        Only the partitions in ``ends`` are written, and at most up to these offsets. The offsets of the ``rewound``
        groups replace even higher ones here.
        """
        wanted = self._wanted(cut, ends)
        written = {group: progress for group, progress in self._written.items() if group[0] not in rewound}
        changed = {
            group: missing
            for group, progress in wanted.items()
            if (missing := [each for each in progress if each not in written.get(group, ())])
        }
        unknown = [group for group in changed if group not in written and group[0] not in rewound]
        unwritten = await self._write(changed, ends, compared=unknown)
        failed = {*unwritten.with_members, *unwritten.refused}
        self._written = {group: set(progress) for group, progress in wanted.items() if group[0] not in failed}
        return unwritten

    async def delete(self, deleted: Mapping[tuple[str, bool], list[GroupPosition]]) -> None:
        """Delete group offsets that the source has deleted, unless the group has progressed or has members here."""
        queues = await queue_states(self._destination.nodes) if any(is_share for _, is_share in deleted) else {}

        async def delete(group: str, is_share: bool) -> None:
            present = queues.get(group, []) if is_share else await _committed(self._cluster, group)
            copied = {(each.key, each.offset) for each in deleted[group, is_share]}
            keys = {each.key for each in deleted[group, is_share]}
            here = {(each.key, each.offset) for each in present if each.key in keys}
            if here and here <= copied:
                try:
                    await self._destination.client.admin.delete_offsets(group, keys)
                except OttlaError as error:
                    if error.retriable:
                        raise
                    log.warning("The group %s keeps offsets that the source has deleted: %s", group, error)
                else:
                    log.info("Deleted %s of the group %s, as the source has.", counted(len(keys), "offset"), group)

        await bounded_gather(CONCURRENCY, (partial(delete, *group) for group in deleted))

    async def settle(self, cut: Cut | None, ends: Mapping[Key, int]) -> Unwritten:
        """Commit the group offsets of ``cut`` in this cluster, and cap all committed offsets at the logs' ``ends``."""
        listed = await _listed(self._destination.client)
        wanted = {(each.group_id, each.group_type == SHARE): list[GroupPosition]() for each in listed}
        wanted |= {(group, False): [] for group in await _dormant(self._destination.nodes)}
        wanted |= {} if cut is None else self._wanted(cut, ends)
        return await self._write(wanted, ends, compared=list(wanted), rewound=() if cut is None else set(cut.rewound))

    async def skip(self, ends: Mapping[Key, int], skipped: Mapping[Key, int]) -> None:
        """Move the groups that are at the ``ends`` of logs past the ``skipped`` offsets, which would count as lag."""
        wanted = {
            (group.group_id, group.group_type == SHARE): [
                GroupPosition(*each.key, skipped[each.key])
                for each in progress
                # Metadata, such as a sink's checkpoint, belongs to its offset.
                if each.key in skipped and each.offset == ends[each.key] and not each.metadata
            ]
            for group, progress in await local_progress(self._destination)
        }
        await self._write(wanted, skipped, compared=())

    @staticmethod
    def _wanted(cut: Cut, ends: Mapping[Key, int]) -> dict[tuple[str, bool], list[GroupPosition]]:
        return {
            (group, groups is cut.queues): within(progress, ends)
            for groups in (cut.groups, cut.queues)
            for group, progress in groups.items()
        }

    async def _write(
        self,
        wanted: Mapping[tuple[str, bool], list[GroupPosition]],
        ends: Mapping[Key, int],
        compared: Collection[tuple[str, bool]],
        rewound: Collection[str] = (),
    ) -> Unwritten:
        """Commit the ``wanted`` offsets, keyed by (group, is share group). Returns the groups that were not written.

        For a group in ``compared``, the local offsets are read first, so that it does not move back (see ``_merged``).
        If it is also in ``rewound``, its wanted offsets replace even higher local ones.
        """
        unwritten, to_compare = Unwritten([], {}, {}), set(compared)
        queues = await queue_states(self._destination.nodes) if any(is_share for _, is_share in compared) else {}

        async def write(group: str, is_share: bool) -> None:
            progress, ahead, behind = wanted[group, is_share], [], []
            try:
                if (group, is_share) in to_compare:
                    present = queues.get(group, []) if is_share else await _committed(self._cluster, group)
                    ahead, behind = _ahead(present, ends), _topics_behind(present, progress)
                    replaced = {each.key for each in progress if group in rewound}
                    present = [each for each in present if each.key not in replaced]
                    progress = _merged(progress, present, ends)
                await (self._write_queue if is_share else self._commit)(group, progress)
                if ahead:
                    _warn_of_removed(group, ahead, ends)
            except OttlaError as error:
                if error.retriable or error.code == ErrorCode.POLICY_VIOLATION.stable_code:
                    error.retriable = True  # the coordinator may not know this writer yet
                    raise
                if error.code in _HAS_MEMBERS:
                    unwritten.with_members.append(group)
                    unwritten.behind.update({group: behind} if behind else {})
                else:
                    unwritten.refused[group] = str(error)

        await bounded_gather(CONCURRENCY, (partial(write, *group) for group in wanted))
        return unwritten

    async def _commit(self, group: str, progress: list[GroupPosition]) -> None:
        for some in pieces(progress, PIECE):
            partitions = tuple(CommitPartition(e.topic, e.partition, e.offset, metadata=e.metadata) for e in some)
            request = MirrorOffsetsRequest(group, None, "", partitions, writer=self._writer)
            response = await send_to_coordinator(self._cluster, group, request, OffsetCommitResponse)
            check_response(response.error, response.message)
            for result in response.partitions:
                check_response(result.error, f"{result.topic}-{result.partition}: {result.error.name}")

    async def _write_queue(self, group: str, progress: list[GroupPosition]) -> None:
        topics = self._destination.topics
        for some in pieces(progress, QUEUES_AT_ONCE):
            entries = tuple(
                QueueProgress(group, id_of(topics[e.topic]), e.partition, e.offset, e.snapshot) for e in some
            )
            request = MirrorQueueRequest(self._writer, group, entries)
            await send_to_coordinator(self._cluster, group, request, QueueRestored)


async def live_readers(destination: Destination) -> dict[str, set[str]]:
    """Return the groups that have members in this cluster, by the topics that they read. Raises OttlaError."""
    names = [each.group_id for each in await _listed(destination.client) if each.members]
    calls = (partial(group_if_any, destination.client.admin, name) for name in names)
    readers: dict[str, set[str]] = {}
    for name, group in zip(names, await bounded_gather(CONCURRENCY, calls), strict=True):
        for each in () if group is None else group.partitions:
            readers.setdefault(each.topic, set()).add(name)
    return readers
