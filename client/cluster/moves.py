"""A client's move to the successor of its cluster, as its producers and consumers learn of it. See succession.py."""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

from ottla.log.model import TopicId, TopicIdPartition
from ottla.protocol.ancestry import Timeline

from .connection import ConnectionLost


class Moved(ConnectionLost):
    """A request belongs to the cluster that the client has left, so it is not sent to the successor."""

    def __init__(self, message: str = "the client has moved to the new primary.") -> None:
        super().__init__(message)


class MovedTopic(NamedTuple):
    """A topic at the new primary. ``timelines`` has those since the one that was left, if they are known."""

    name: str
    topic_id: TopicId
    timelines: Sequence[Timeline]


class Move(NamedTuple):
    """``topics`` has, by their old ids, the cached topics that the successor has. A switch ``is_lossless``."""

    is_lossless: bool
    topics: Mapping[TopicId, MovedTopic]

    def topic_id(self, old: TopicId) -> TopicId:
        """Return a topic's id at the successor. One that it lacks keeps its id, and counts as deleted."""
        return self.topics[old].topic_id if old in self.topics else old

    def target(self, old: TopicIdPartition) -> TopicIdPartition:
        return TopicIdPartition(self.topic_id(old.topic_id), old.partition)

    def end(self, old: TopicIdPartition) -> int | None:
        """Return the offset at which the successor's own records begin, or None if that is unknown."""
        topic = self.topics.get(old.topic_id)
        return min((each.end(old.partition) for each in (topic.timelines if topic else ())), default=None)

    def position(self, old: TopicIdPartition, offset: int) -> int | None:
        """Return where a reader at ``offset`` continues without a gap, or None if that is unknown."""
        if self.is_lossless or not offset:
            return offset
        return None if (end := self.end(old)) is None else min(offset, end)


class SiteListener(Protocol):
    """An object with state that is valid in one cluster only."""

    def site_changed(self, move: Move | None) -> None:
        """React to a move, before any request reaches the successor. None: a switch has another phase now."""


class OnMove:
    """A SiteListener that calls a function at each move. Its owner must keep a reference to it."""

    def __init__(self, moved: Callable[[Move], None]) -> None:
        self._moved = moved

    def site_changed(self, move: Move | None) -> None:
        if move is not None:
            self._moved(move)
