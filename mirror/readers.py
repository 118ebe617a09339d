"""Finds the groups that read topics in the source: before a promotion, and those that have stayed behind after it.

A reader that stays behind gets no error, only no new record. Its offsets in promoted topics are not copied any more.
"""

import logging
import math
from collections.abc import Collection, Mapping

from ottla.client.errors import OttlaError
from ottla.common.messages import some_of
from ottla.protocol.mirror_state import GroupPosition, Notice
from ottla.protocol.mirrors import TopicOrigin

from .cuts import SourceView
from .destination import Destination
from .groups import local_progress
from .settings import MirrorSettings
from .source import Key, SourceCluster

log = logging.getLogger("ottla.mirror")

INTERVAL_S = 15.0
GROUPS_SHOWN = 50


async def active_groups(source: SourceCluster, first: SourceView, last: SourceView) -> dict[str, tuple[str, ...]]:
    """Return the topics of each group that has members, or has committed between two views. Raises OttlaError.

    A group that reads only topics that are not copied, such as a canary's, is left out.
    """
    assigned, copied = await source.assigned_topics(last.groups.values()), {copy.key[0] for copy in last.starts}
    active = {
        name: {each.topic for each in last.progress.get(name, ())}.union(assigned.get(name, ()))
        for name, group in last.groups.items()
        if group.has_members or _offsets(first.progress.get(name, ())) != _offsets(last.progress.get(name, ()))
    }
    return {name: tuple(sorted(topics)) for name, topics in active.items() if not topics or topics & copied}


def _offsets(progress: Collection[GroupPosition]) -> dict[Key, int]:
    return {each.key: each.offset for each in progress}


class RemainingReaders:
    """Watches the source's groups of promoted topics. ``notices`` names those that have not moved here."""

    def __init__(self, settings: MirrorSettings, source: SourceCluster, destination: Destination) -> None:
        self.notices: list[Notice] = []
        self._settings = settings
        self._source = source
        self._destination = destination
        self._checked_s = -math.inf

    async def follow(self, promoted: Mapping[str, TopicOrigin], *, is_from_ottla: bool) -> None:
        """Update ``notices`` if that is due. They stay as they are while a cluster does not respond."""
        # The forced promotion of a standby may be a drill, in which the readers are meant to stay.
        moved = {name: origin for name, origin in promoted.items() if origin.is_planned or not is_from_ottla}
        if not moved:
            self.notices = []
        elif (now_s := self._destination.clock.monotonic()) - self._checked_s >= INTERVAL_S:
            self._checked_s = now_s
            try:
                self.notices = await self._find(moved)
            except OttlaError as error:
                log.warning("The source's readers of promoted topics are not checked: %s", error)

    async def _in_source(self, topics: set[str]) -> tuple[dict[str, dict[Key, int]], dict[str, set[str]]]:
        """Return by group its offsets in ``topics``, and which of them its members read."""
        listed = await self._source.groups()
        excluded = self._settings.excluded_groups(each.group_id for each in listed)
        groups = {each.group_id: each for each in listed if each.group_id not in excluded}
        progress = await self._source.progress(groups.values(), await self._source.coordinators(groups))
        assigned = await self._source.assigned_topics(groups.values())
        offsets, reading = {}, {}
        for name, found in progress.items():
            kept = [] if isinstance(found, OttlaError) else [each for each in found if each.topic in topics]
            if kept:
                offsets[name] = _offsets(kept)
            if groups[name].has_members and (read := topics & (assigned.get(name) or {each.topic for each in kept})):
                reading[name] = read
        return offsets, reading

    async def _grown(self, moved: Mapping[str, TopicOrigin]) -> set[Key]:
        """Return the partitions that have got records here since their promotion."""
        targets = self._destination.partitions(moved.keys() & self._destination.topics.keys())
        logs = await self._destination.nodes.describe_logs(list(targets.values()))
        return {key for key, each in targets.items() if each in logs and logs[each].end > moved[key[0]].end(key[1])}

    async def _find(self, moved: Mapping[str, TopicOrigin]) -> list[Notice]:
        theirs, reading = await self._in_source(set(moved))
        local = await local_progress(self._destination, only=theirs)
        ours = {group.group_id: _offsets(progress) for group, progress in local}
        arrived = {group.group_id for group, _ in local if group.members}
        grown, idle = await self._grown(moved), []
        for group in sorted(theirs.keys() - arrived - reading.keys()):
            here = ours.get(group, {})
            if further := {key[0] for key, offset in theirs[group].items() if offset > here.get(key, -1)}:
                reading[group] = further
            elif theirs[group].items() <= here.items() and not grown.isdisjoint(theirs[group]):
                idle.append(group)
        return _notices(reading, idle)


def _notices(reading: Mapping[str, set[str]], idle: list[str]) -> list[Notice]:
    notices = []
    if reading:
        topics = sorted({topic for some in reading.values() for topic in some})
        problem = (
            f"These groups still read {some_of(topics)} in the source, which gets none of the records since the "
            f"promotion: {some_of(sorted(reading), GROUPS_SHOWN)}."
        )
        remedy = "Move their consumers here. They repeat what they have read there since, unless you: ottla group seek"
        notices.append(Notice(problem, remedy, topics=tuple(topics)))
    if idle:
        problem = f"These groups have not read here since their topics were promoted: {some_of(idle, GROUPS_SHOWN)}."
        notices.append(Notice(problem, "Check that they have this cluster's address, or delete them in the source."))
    return notices
