"""The figures of the groups that a broker coordinates, for its metrics. No I/O."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from heapq import nsmallest
from itertools import chain
from typing import NamedTuple

from ottla.log.model import Offset, TopicIdPartition, TopicPartitionKey
from ottla.protocol.subscriptions import decode_assignment

from .classic_state import CONSUMERS, ClassicGroup
from .consumer_state import ConsumerGroupState
from .group_table import GroupTable
from .streams.describe import partitions_of
from .streams.state import StreamsGroupState


class GroupProgress(NamedTuple):
    """A group with the number of its members, and its committed offsets in topics that exist.

    ``assigned`` has the partitions of its members. The consumer protocol names topics by id: ``assigned_by_id``.
    """

    group_id: str
    members: int
    committed: Mapping[TopicPartitionKey, Offset]
    assigned: frozenset[TopicPartitionKey] = frozenset()
    assigned_by_id: frozenset[TopicIdPartition] = frozenset()


def progress_of(tables: Sequence[GroupTable], groups_max: int, offsets_max: int) -> list[GroupProgress]:
    """Return the first groups by name: at most ``groups_max``, with at most ``offsets_max`` partitions in total."""
    found: list[GroupProgress] = []
    left = offsets_max
    for group_id in nsmallest(groups_max, chain.from_iterable(table.ids() for table in tables)):
        table = next(table for table in tables if group_id in table)
        group = table.groups.get(group_id)
        assigned = _assigned(table, group)
        by_id = frozenset(group.owners if isinstance(group, ConsumerGroupState) else ())
        left -= max(len(table.offsets.of(group_id)), len(assigned), len(by_id))
        if left < 0:
            break
        members = 0 if group is None else len(group.members)
        found.append(GroupProgress(group_id, members, _committed(table, group_id), assigned, by_id))
    return found


def _assigned(table: GroupTable, group: object) -> frozenset[TopicPartitionKey]:
    """Return the partitions of the members of a classic group or a streams group."""
    found: set[TopicPartitionKey] = set()
    if isinstance(group, ClassicGroup) and group.protocol_type == CONSUMERS:
        for member in group.members.values():
            with suppress(ValueError):  # the group's leader may send any bytes
                found |= decode_assignment(member.assignment)
    elif isinstance(group, StreamsGroupState) and group.topology is not None:
        tasks = [task for member in group.members.values() for task in member.current.assigned.active]
        for each in partitions_of(tasks, group.topology, table.find_topic):
            found.update((each.topic, number) for number in each.partitions)
    return frozenset(found)


def _committed(table: GroupTable, group_id: str) -> dict[TopicPartitionKey, Offset]:
    """Return the offsets, without negative ones and those of a deleted topic, whose name may have a new topic."""
    found: dict[TopicPartitionKey, Offset] = {}
    for place, value in table.offsets.of(group_id).items():
        topic = table.find_topic(place[0])
        if topic is not None and value.offset >= 0 and value.topic_id in (None, topic[0]):
            found[place] = value.offset
    return found
