"""Says what a deletion would cost: how many records go, who has not read them, and how to undo it.

The commands and the console show the same sentences. What cannot be found out is called unknown, and raises no error,
since a deletion must also be possible in a degraded cluster.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from math import inf
from typing import NamedTuple

from ottla.common.figures import Figure, at_least, at_most, sum_of
from ottla.common.messages import counted, show_bytes, show_duration, some_of
from ottla.log.model import TopicIdPartition, TopicPartitionKey
from ottla.protocol.message import SHARE, pieces
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.offsets import AT_TIME, EARLIEST, LATEST, OffsetResult
from ottla.protocol.trash import TrashItem, UndeleteMark

from ..cluster.metadata import Cluster
from ..consume.offsets import list_offsets_of, records_between
from ..errors import OttlaError
from .group_admin import GroupAdmin, group_if_any
from .group_descriptions import GroupDescription
from .share_groups import AT_ONCE
from .trash import list_trash

OFFSETS_TIMEOUT_S, TIMEOUT_S = 5.0, 15.0
READERS_SHOWN = 10
DELETE_DELAY = "file.delete.delay.ms"
_NO_TOPIC = "?"
"""No item has this name, so a node lists the trash without asking the others."""

Ranges = Mapping[TopicPartitionKey, range | None]
"""The offsets that would be deleted. None means that the partition's leader does not respond."""


class Limits(NamedTuple):
    """What each partition of a topic would keep. The default keeps nothing."""

    age_ms: float = inf
    size_bytes: float = 0


async def _offsets(
    cluster: Cluster,
    topics: Iterable[TopicMetadata],
    position: str,
    timestamp_ms: int | None = None,
    *,
    counts: bool = False,
) -> dict[TopicPartitionKey, OffsetResult]:
    names = {
        TopicIdPartition(topic.topic_id, each.partition): (topic.name, each.partition)
        for topic in topics
        for each in topic.partitions
        if topic.topic_id is not None and each.leader is not None
    }
    with suppress(OttlaError):
        found = await list_offsets_of(
            cluster, names, position, timeout_s=OFFSETS_TIMEOUT_S, timestamp_ms=timestamp_ms, counts_records=counts
        )
        return {names[key]: each for key, each in found.items() if isinstance(each, OffsetResult)}
    return {}


async def ranges_beyond(cluster: Cluster, topics: list[TopicMetadata], limits: Limits) -> Ranges:
    """Return the offsets beyond these limits. For a size, records are assumed to be equally large."""
    with suppress(OttlaError):
        await cluster.refresh([topic.name for topic in topics])
    starts, ends = await asyncio.gather(_offsets(cluster, topics, EARLIEST), _offsets(cluster, topics, LATEST))
    young = starts
    if limits.age_ms < inf:
        young = await _offsets(cluster, topics, AT_TIME, max(0, cluster.clock.now_ms() - int(limits.age_ms)))
    ranges: dict[TopicPartitionKey, range | None] = {
        (topic.name, each.partition): None for topic in topics for each in topic.partitions
    }
    for key in starts.keys() & ends.keys() & young.keys():
        start, end, first_young = starts[key].offset or 0, ends[key].offset or 0, young[key].offset
        remote = starts[key].remote
        size = max(ends[key].size_bytes or 0, remote.size_bytes if remote else 0, 1)
        fitting = int((end - start) * min(1, limits.size_bytes / size))
        ranges[key] = range(start, max(end - fitting, end if first_young is None else first_young))
    return ranges


async def deleted_since(cluster: Cluster, positions: Mapping[TopicPartitionKey, int]) -> list[str]:
    """Warn of the positions that are below the start of their partitions."""
    topics: list[TopicMetadata] = []
    for name in sorted({topic for topic, _ in positions}):
        with suppress(OttlaError):
            topics.append(await cluster.current_topic(name))
    starts = {key: each.offset or 0 for key, each in (await _offsets(cluster, topics, EARLIEST)).items()}
    lines = []
    if gone := {key: starts[key] - at for key, at in sorted(positions.items()) if at < starts.get(key, 0)}:
        names = some_of([f"{topic}-{number}" for topic, number in gone])
        lines.append(
            f"Warning: the records at these offsets have been deleted in {names}, "
            f"so the group misses up to {counted(sum(gone.values()), 'record')}."
        )
    if unknown := [f"{topic}-{number}" for topic, number in sorted(positions.keys() - starts.keys())]:
        lines.append(f"Warning: it is unknown whether the records at these offsets still exist in {some_of(unknown)}.")
    return lines


async def describe_loss(cluster: Cluster, ranges: Ranges, bound: str = "Up to") -> list[str]:
    """Say how many records these are, and which groups and queues have not read them."""
    known = {key: each for key, each in ranges.items() if each}
    names = some_of(sorted({topic for topic, _ in known or ranges}))
    lines = []
    if known:
        total = _total_text(await _records_in(cluster, known), bound, names, is_whole=None not in ranges.values())
        lines = [total, *await _readers(cluster, known), *await _full_disks(cluster)]
    if unknown := [f"{topic}-{number}" for (topic, number), each in ranges.items() if each is None]:
        lines.append(f"The records and readers of {some_of(unknown)} are unknown, since no leader responds.")
    return lines or [f"No record of {names} would go now."]


async def _records_in(cluster: Cluster, ranges: Mapping[TopicPartitionKey, range]) -> Figure:
    """Count the records at these offsets. A leader tells the exact number only for a whole partition."""
    topics: list[TopicMetadata] = []
    for name in sorted({topic for topic, _ in ranges}):
        with suppress(OttlaError):
            topics.append(await cluster.topic(name))
    starts, ends = await asyncio.gather(
        _offsets(cluster, topics, EARLIEST), _offsets(cluster, topics, LATEST, counts=True)
    )

    def count(key: TopicPartitionKey, offsets: range) -> Figure:
        if key not in starts or key not in ends or offsets != range(starts[key].offset or 0, ends[key].offset or 0):
            return at_most(len(offsets))
        return records_between(starts[key], ends[key])

    return sum_of(count(*each) for each in ranges.items())


def _total_text(records: Figure, bound: str, names: str, *, is_whole: bool) -> str:
    amount = counted(records.value or 0, "record")
    if is_whole:
        return f"{bound} {amount} of {names} would go."
    if records.exact_value:
        return f"{at_least(records.exact_value).text('record').capitalize()} of {names} would go."
    return f"{bound} {amount} of {names} would go in the partitions that respond, and an unknown number in the others."


async def _full_disks(cluster: Cluster) -> list[str]:
    with suppress(OttlaError, TimeoutError):
        async with asyncio.timeout(OFFSETS_TIMEOUT_S):
            if full := (await list_trash(cluster, _NO_TOPIC, with_full_nodes=True)).full_nodes:
                nodes = some_of([f"n{node}" for node in full])
                return [f"Warning: a disk of {nodes} is nearly full, so the trash may delete the records at once."]
    return []


async def _readers(cluster: Cluster, ranges: Mapping[TopicPartitionKey, range]) -> list[str]:
    admin, unread, is_complete = GroupAdmin(cluster), dict[str, int](), False
    by_topic: dict[str, dict[int, range]] = {}
    for (topic, number), offsets in ranges.items():
        by_topic.setdefault(topic, {})[number] = offsets

    async def count(name: str) -> bool:
        try:
            group = await group_if_any(admin, name)
        except OttlaError:
            return False
        if group is not None and (records := _unread(group, by_topic)):
            unread[f"{'queue' if group.group_type == SHARE else 'group'} {name}"] = records
        return True

    with suppress(OttlaError, TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            listed, responded = await admin.list_groups(), list[bool]()
            for some in pieces(listed.groups, AT_ONCE):
                responded += await asyncio.gather(*(count(each.group_id) for each in some))
            is_complete = all(responded) and not listed.unanswered
    readers = [f"{name} ({unread[name]:,})" for name in sorted(unread, key=lambda name: (-unread[name], name))]
    lines = [f"Not yet read by: {some_of(readers, READERS_SHOWN)}."] if readers else []
    if not is_complete:
        lines.append(f"Who {'else ' * bool(readers)}has not read them is unknown, since some groups do not respond.")
    if dead := [topic for topic in by_topic if topic.startswith("dlq.")]:
        lines.append(
            f"Warning: no queue or program that has dead letters in {some_of(dead)} can retry them afterwards."
        )
    return lines or ["No group or queue that you may see has them left to read."]


def _unread(group: GroupDescription, by_topic: Mapping[str, Mapping[int, range]]) -> int:
    """A group that reads a topic has read nothing of a partition in which it has no position."""
    positions, total = {(each.topic, each.partition): each for each in group.partitions}, 0
    for topic in {topic for topic, _ in positions}:
        for number, offsets in by_topic.get(topic, {}).items():
            if (at := positions.get((topic, number))) is None:
                total += len(offsets)
            else:
                left = len(range(max(offsets.start, at.committed or 0), offsets.stop))
                total += left if at.lag is None else min(left, at.lag)  # a queue finishes jobs in any order
    return total


async def default_trash_ms(cluster: Cluster) -> int | None:
    """Return how long the trash keeps records by default: 0 if it is off, and None if that is unknown."""
    with suppress(OttlaError, TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            return (await list_trash(cluster, _NO_TOPIC)).retention_ms
    return None


def trash_ms(default_ms: int | None, configs: Mapping[str, str]) -> int | None:
    """Return how long the trash keeps the records of a topic with these configs of its own."""
    return int(configs.get(DELETE_DELAY, default_ms)) if default_ms else default_ms


def way_back(kept_ms: int | None, name: str, *, is_trimmed: bool, option: str = "") -> str:
    """Say whether the trash keeps deleted records, and name the command that brings them back, ending in ``option``."""
    if kept_ms is None:
        return f"Whether the trash keeps the records is unknown. To list it: ottla topic ls --deleted{option}"
    if not kept_ms:
        which = ", also in a remote store" if is_trimmed else " from the disks"
        return f"The trash does not keep the records: they are deleted for good{which}."
    undo = f"ottla topic undelete {name}" + f" --as {name}-old" * is_trimmed + option
    return f"The trash keeps the records for {show_duration(kept_ms / 1000)}, if the disks have room. To undo: {undo}"


async def left_in_trash(cluster: Cluster, name: str = "") -> list[TrashItem]:
    """Return the items of the trash that have records, or none if that is unknown."""
    with suppress(OttlaError, TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            return [each for each in (await list_trash(cluster, name)).items if each.records or each.lacks_records]
    return []


async def after_deletion(cluster: Cluster, topic: TopicMetadata, option: str = "") -> str:
    """Say what becomes of the records of a topic that is deleted, and how to undo that."""
    if (mark := UndeleteMark.of(topic.configs)) is not None and mark.renames:
        return "Its undelete is unfinished, so it can be deleted only after the original was purged."
    if mark is not None:
        listing = f"ottla topic ls --deleted{option}"
        return f"This gives up its undelete. The trash keeps the original until it expires: {listing}"
    kept_ms = trash_ms(await default_trash_ms(cluster), topic.configs)
    uploaded = "" if kept_ms else await uploaded_records(cluster, topic, option)
    return f"{way_back(kept_ms, topic.name, is_trimmed=False, option=option)}\n{uploaded}".rstrip()


async def uploaded_records(cluster: Cluster, topic: TopicMetadata, option: str = "") -> str:
    """Say that a topic's uploaded records will be deleted, and how to undo that. Returns "" if it has none."""
    starts = await _offsets(cluster, [topic], EARLIEST)
    if len(starts) < len(topic.partitions):
        which = "Uploaded records, if it has any,"
    elif size := sum(each.remote.size_bytes for each in starts.values() if each.remote is not None):
        which = f"The uploaded records ({show_bytes(size)})"
    else:
        return ""
    return (
        f"{which} are deleted after the grace period, three days by default. Until then, this brings them back: "
        f"ottla remote undelete {topic.name}{option}"
    )


async def only_remote(cluster: Cluster, topic: TopicMetadata) -> Ranges:
    """Return the offsets that only the remote store has."""
    ranges: dict[TopicPartitionKey, range | None] = {(topic.name, each.partition): None for each in topic.partitions}
    for key, each in (await _offsets(cluster, [topic], EARLIEST)).items():
        ranges[key] = range(each.offset or 0, each.remote.local_start_offset if each.remote else 0)
    return ranges


async def deletion_loss(cluster: Cluster, topics: list[TopicMetadata]) -> list[str]:
    """Say how many records these topics have, and who has not read them."""
    return await describe_loss(cluster, await ranges_beyond(cluster, topics, Limits())) if topics else []
