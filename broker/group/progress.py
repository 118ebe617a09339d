"""The figures of the groups that a broker coordinates, for its metrics. No I/O."""

from collections.abc import Mapping, Sequence
from heapq import nsmallest
from itertools import chain
from typing import NamedTuple

from ottla.log.model import Offset

from .group_table import GroupTable

Place = tuple[str, int]
"""A topic and a partition number."""


class GroupProgress(NamedTuple):
    """A group with the number of its members, and its committed offsets in topics that exist."""

    group_id: str
    members: int
    committed: Mapping[Place, Offset]


def progress_of(tables: Sequence[GroupTable], groups_max: int, offsets_max: int) -> list[GroupProgress]:
    """Return the first groups by name: at most ``groups_max``, with at most ``offsets_max`` offsets in total."""
    found: list[GroupProgress] = []
    left = offsets_max
    for group_id in nsmallest(groups_max, chain.from_iterable(table.ids() for table in tables)):
        table = next(table for table in tables if group_id in table)
        left -= len(table.offsets.of(group_id))
        if left < 0:
            break
        group = table.groups.get(group_id)
        found.append(GroupProgress(group_id, 0 if group is None else len(group.members), _committed(table, group_id)))
    return found


def _committed(table: GroupTable, group_id: str) -> dict[Place, Offset]:
    """Return the offsets, without negative ones and those of a deleted topic, whose name may have a new topic."""
    found: dict[Place, Offset] = {}
    for place, value in table.offsets.of(group_id).items():
        topic = table.find_topic(place[0])
        if topic is not None and value.offset >= 0 and value.topic_id in (None, topic[0]):
            found[place] = value.offset
    return found
