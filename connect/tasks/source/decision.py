"""Decides whether a source may continue at its position. Pure functions; the reference has the same table.

A position claims that the source system's records before it are in the topics. ``topic_change`` and ``system_change``
find out what has become of either side, and ``decide`` looks up what the source does about it.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from ottla.client.spi.origins import ALL, Ancestry, Timeline, TopicOrigin, ancestry_of

from ...connector import Recovery
from .annotations import Output, SourceSystem


class Change(Enum):
    """What has happened to a topic or a source system since a position was stored."""

    NONE = auto()
    OTHER_TOPIC = auto()
    DELETED = auto()
    LOST_RECORDS = auto()
    GROWN = auto()
    OLDER_POSITION = auto()
    OTHER_SYSTEM = auto()
    DOUBTFUL_SYSTEM = auto()


class Action(Enum):
    """What a source does. RECOPY begins a generation of tables, and REREAD deletes positions.

    After STOP, `ottla connect resolve` lets it read again. After CONFIRM, the command lets it resume.
    """

    RESUME = auto()
    WARN = auto()
    REREAD = auto()
    RECOPY = auto()
    STOP = auto()
    CONFIRM = auto()


class Rule(NamedTuple):
    """A row of the decision table. None matches any value."""

    change: Change
    recovery: Recovery | None
    would_repeat: bool | None
    action: Action


RULES = (
    Rule(Change.NONE, None, None, Action.RESUME),
    Rule(Change.OTHER_TOPIC, "reread", None, Action.CONFIRM),
    Rule(Change.OTHER_TOPIC, None, None, Action.WARN),
    Rule(Change.DELETED, "snapshot", None, Action.RECOPY),
    Rule(Change.DELETED, "reread", would_repeat=False, action=Action.REREAD),
    Rule(Change.DELETED, None, None, Action.CONFIRM),
    Rule(Change.LOST_RECORDS, "snapshot", None, Action.RECOPY),
    Rule(Change.LOST_RECORDS, "reread", would_repeat=False, action=Action.REREAD),
    Rule(Change.LOST_RECORDS, "reread", would_repeat=True, action=Action.STOP),
    Rule(Change.LOST_RECORDS, "none", None, Action.CONFIRM),
    Rule(Change.GROWN, "snapshot", None, Action.RECOPY),
    Rule(Change.GROWN, None, None, Action.WARN),
    Rule(Change.OLDER_POSITION, None, None, Action.CONFIRM),
    Rule(Change.OTHER_SYSTEM, None, None, Action.REREAD),
    Rule(Change.DOUBTFUL_SYSTEM, None, None, Action.WARN),
)


def decide(change: Change, recovery: Recovery, *, would_repeat: bool = False) -> Action:
    """Return the action of the first matching rule. ``would_repeat`` means that reading again duplicates records."""
    return next(
        rule.action
        for rule in RULES
        if rule.change is change and rule.recovery in (None, recovery) and rule.would_repeat in (None, would_repeat)
    )


class TopicState(NamedTuple):
    """A topic as it is now. The id is empty if it does not exist."""

    topic_id: str = ""
    partitions: int = 0
    origin: TopicOrigin | None = None
    is_compacted: bool = False
    epochs: tuple[int, ...] = ()  # of its leaders
    truncations: Mapping[int, int] = {}  # the partitions that have lost records of the source without a fork

    @property
    def ancestry(self) -> Ancestry:
        return ancestry_of(self.topic_id, self.origin)


def topic_change(output: Output, setting: str, topic: TopicState, offsets: TopicState) -> Change:
    """Compare what a source has written with the present states of that topic and of its offsets topic."""
    if output.setting != setting:
        return Change.OTHER_TOPIC
    if topic.topic_id != output.topic_id and topic.origin is None:
        return Change.DELETED
    if lost_offsets(output, topic, offsets):
        return Change.LOST_RECORDS
    if output.tables and topic.partitions != len(output.ends):
        return Change.GROWN
    # Positions that come from another cut than the topic are older than it, unless it ends where they do.
    own_cuts_ms = {each.cut_ms for each in _later(topic, output.timeline)}
    later = offsets.ancestry.after(output.offsets_timeline) or ()  # None if they were moved from another topic
    if any(not (each.is_lossless or each.cut_ms in own_cuts_ms) for each in later):
        ends = enumerate(_valid_ends(output, topic, offsets))
        if any(valid > output.ends[number] + 1 for number, valid in ends):  # 1 for the commit marker
            return Change.OLDER_POSITION
    return Change.NONE


def _later(topic: TopicState, timeline: str) -> Sequence[Timeline]:
    return topic.ancestry.timelines[1:] if (later := topic.ancestry.after(timeline)) is None else later


def _valid_ends(output: Output, topic: TopicState, offsets: TopicState) -> list[int]:
    """Return for each partition the offset below which the topic has the records that the source has written."""
    # The source has written nothing since the oldest of its former timelines, so any of them will do.
    path = [(each, ALL) for each in (*output.former_ids, output.timeline)]
    ancestry, cuts_ms = topic.ancestry, {each.cut_ms for each in _later(offsets, output.offsets_timeline)} - {0}
    valid = (ancestry.valid_until(path, number, cuts_ms) or 0 for number in range(len(output.ends)))
    return [min(end, topic.truncations.get(number, ALL)) for number, end in enumerate(valid)]


def lost_offsets(output: Output, topic: TopicState, offsets: TopicState) -> dict[int, range]:
    """Return, by partition, the offsets at which the topic may lack records that the source has written."""
    ends = enumerate(zip(_valid_ends(output, topic, offsets), output.ends, strict=True))
    return {number: range(valid, end) for number, (valid, end) in ends if valid < end}


def system_change(stored: SourceSystem, found: SourceSystem, *, has_known_record: bool = False) -> Change:
    """Compare the source system in which a position was stored with the present one.

    ``has_known_record`` means that it still has the first or the last record that was read, apart from volatile fields.
    """
    if stored.position == found.position and None not in (stored.fingerprint, found.fingerprint):
        return Change.NONE if stored.fingerprint == found.fingerprint else Change.OTHER_SYSTEM
    has_moved = stored.settings != found.settings
    inconclusive = Change.DOUBTFUL_SYSTEM if has_moved else Change.NONE
    if stored.first_records is None or found.first_records is None or has_known_record:
        return inconclusive
    if set(stored.first_records) & set(found.first_records):
        return Change.NONE
    if not found.first_records:
        # A change feed without a position begins at the present, so starting over could skip records.
        return Change.DOUBTFUL_SYSTEM if stored.first_records and not stored.is_unstable else inconclusive
    if not stored.first_records:  # nothing was read, so starting over repeats nothing
        return Change.OTHER_SYSTEM if has_moved else Change.NONE
    # At the same address, updates and retention change the first records too.
    return Change.OTHER_SYSTEM if has_moved and not stored.is_unstable else Change.DOUBTFUL_SYSTEM
