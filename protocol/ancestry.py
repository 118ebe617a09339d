"""The ancestry of a topic: where its records came from, like the timeline history of PostgreSQL.

A *timeline* is a period in which one topic of one cluster takes the new records. A restore, an undelete or a promotion
begins a new one, which has the records of its parent below a *fork offset* in each partition. From there on it lacks
the parent's records, or has others at their offsets.

For example, a backup of the timeline A has the offsets 0 to 99, and its restore begins B at 100. A reader that has
stopped at offset 90 of A continues there in B. One at 120 has read 20 offsets that B uses again. If the backup is
restored once more, as C, then a reader at 130 of B is valid in C only up to 100, where B itself has left A.

Invariant: two logs have the same record at an offset if the same timeline has written it, and neither was truncated.
A truncation begins no timeline. The leader epoch and the timestamp in a ``Position`` reveal it.
"""

from collections.abc import Collection, Sequence
from typing import Annotated

import msgspec

from .message import FetchOffset, Int32, OfTopic

ALL = 2**63
"""The limit of a position that is valid at any offset."""
TIMELINES_MAX, GROWTHS_MAX, OFFSETS_MAX = 100, 16, 40_000
"""A descendant inherits only the newest timelines and growths, so that they fit into one metadata command."""
PATH_MAX = 8
"""The timelines in a position. The older ones matter only in a descendant that has none of the newer ones."""

Offsets = Annotated[tuple[FetchOffset, ...], OfTopic]
Path = tuple[tuple[str, int], ...]
"""The ids of the timelines of one partition, oldest first, each with its first offset."""
_Text = Annotated[str, msgspec.Meta(max_length=300)]


def timeline_id(topic_id: str, generation: int, stamp: str = "") -> str:
    """Return the id of a timeline. A failback raises a topic's generation, and each promotion has its own stamp."""
    return f"{topic_id}/{generation}{'.' * bool(stamp)}{stamp}" if generation else topic_id


class Timeline(msgspec.Struct, frozen=True, array_like=True):
    """An entry of an ancestry.

    ``kind`` is created, restore, undelete, switch, failover, promotion or drill, or "copy" if that is not recorded. A
    topic that is still mirrored has the kind "mirror", and no records of its own.
    """

    id: _Text
    kind: _Text = "created"
    forks: Offsets = ()
    ends: Offsets = ()  # at the cut, if they differ. From fork to end, only transactions open at the cut are missing.
    cut_ms: int = 0  # which the topics of one backup or promotion share
    is_lossless: bool = False  # the parent had no record beyond the fork offsets
    term: Int32 = 0  # that began with it, in a cluster with a standby cluster

    @property
    def topic_id(self) -> str:
        return self.id.partition("/")[0]

    def has_id(self, stored: str) -> bool:
        """Whether a stored id names this timeline. One that was stored before the promotion has no stamp."""
        return stored in (self.id, self.id.partition(".")[0])

    def fork(self, partition: int) -> int:
        if self.kind == "mirror":
            return ALL
        return self.forks[partition] if partition < len(self.forks) else 0

    def end(self, partition: int) -> int:
        return self.ends[partition] if partition < len(self.ends) else self.fork(partition)


class Position(msgspec.Struct, frozen=True, array_like=True):
    """Where a reader is in a partition. The last three fields are of its last record, and ``offset`` is after that."""

    path: Path
    offset: int = 0
    leader_epoch: int | None = None  # in the last timeline of the path
    timestamp_ms: int | None = None

    def is_in(self, ancestry: "Ancestry") -> bool:
        """Whether it is of the topic's current timeline, so that its leader epoch is one of the topic's."""
        return ancestry.current.has_id(self.path[-1][0])


class Ancestry(msgspec.Struct, frozen=True, array_like=True):
    """The timelines of a topic, oldest first, and the end offsets at each addition of partitions."""

    timelines: Annotated[tuple[Timeline, ...], msgspec.Meta(min_length=1, max_length=TIMELINES_MAX + 1)]
    growths: Annotated[tuple[Offsets, ...], msgspec.Meta(max_length=2 * GROWTHS_MAX)] = ()

    @property
    def current(self) -> Timeline:
        return self.timelines[-1]

    @property
    def topic_ids(self) -> list[str]:
        return [each.topic_id for each in self.timelines]

    def after(self, stored: str) -> tuple[Timeline, ...] | None:
        """Return the timelines that have followed the one with this id, or None if it is not an ancestor."""
        found = (index for index, each in enumerate(self.timelines) if each.has_id(stored))
        return next((self.timelines[index + 1 :] for index in found), None)

    def last_of(self, topic_id: str) -> str:
        """Return the id of the last timeline of a topic, for a position that names only the topic, or else ""."""
        return next((each.id for each in reversed(self.timelines) if each.topic_id == topic_id), "")

    def valid_until(
        self, path: Sequence[tuple[str, int]], partition: int, survived_cuts_ms: Collection[int] = ()
    ) -> int | None:
        """Return the offset below which this topic has the records that a reader with ``path`` has seen.

        It is None if the two have no timeline in common. A position that was copied at a cut itself, and so has
        survived it, covers no transaction that was open then.
        """
        limit = ALL
        for stored, first in reversed(path):
            if (later := self.after(stored)) is not None:
                forks = (it.end(partition) if it.cut_ms in survived_cuts_ms else it.fork(partition) for it in later)
                return min([limit, *forks])
            limit = min(limit, first)
        return None

    def path(self, partition: int) -> Path:
        """Return the timelines with the first offset that each has written in a partition."""
        found, first = [], ALL
        for each in reversed(self.timelines[1:]):
            found.append((each.id, first := min(first, each.fork(partition))))
        return (self.timelines[0].id, 0), *reversed(found)

    @property
    def size(self) -> int:
        """The number of its offsets."""
        return sum(len(each.forks) + len(each.ends) for each in self.timelines) + sum(map(len, self.growths))

    def inherited(self) -> "Ancestry":
        """Return the part that a descendant of the topic keeps."""
        kept = Ancestry(self.timelines[-TIMELINES_MAX:], self.growths[-GROWTHS_MAX:])
        while kept.size > OFFSETS_MAX:
            kept = Ancestry(kept.timelines[1:] or kept.timelines, kept.growths[1:])
        return kept


class Descent(msgspec.Struct, frozen=True, array_like=True):
    """What a topic records beside its ancestor: that one's ancestry, and the event that began its own timeline."""

    ancestry: Ancestry
    kind: _Text = "mirror"
    stamp: _Text = ""
    term: Int32 = 0
