"""Decides whether a source may continue at its position. Pure functions; the reference has the same table.

A position claims that the origin's records before it are in the topics. ``topic_change`` and ``origin_change`` find out
what has become of either side, and ``decide`` looks up what the source does about it.
"""

from enum import Enum, auto
from typing import NamedTuple

from ottla.client.spi.origins import TopicOrigin

from ...connector import Recovery
from .annotations import Output, UnitOrigin


class Change(Enum):
    """What has happened to a topic or an origin since a position was stored."""

    NONE = auto()
    OTHER_TOPIC = auto()
    DELETED = auto()
    LOST_RECORDS = auto()
    GROWN = auto()
    OLDER_POSITION = auto()
    COPIED_REPEATEDLY = auto()
    OTHER_ORIGIN = auto()
    DOUBTFUL_ORIGIN = auto()


class Action(Enum):
    """What a source does. RECOPY begins a generation of tables, and REREAD deletes positions."""

    RESUME = auto()
    WARN = auto()
    REREAD = auto()
    RECOPY = auto()
    STOP = auto()


class Rule(NamedTuple):
    """A row of the decision table. None matches any value."""

    change: Change
    recovery: Recovery | None
    would_repeat: bool | None
    action: Action


RULES = (
    Rule(Change.NONE, None, None, Action.RESUME),
    Rule(Change.OTHER_TOPIC, None, None, Action.WARN),
    Rule(Change.DELETED, "snapshot", None, Action.RECOPY),
    Rule(Change.DELETED, "reread", would_repeat=False, action=Action.REREAD),
    Rule(Change.DELETED, None, None, Action.WARN),
    Rule(Change.LOST_RECORDS, "snapshot", None, Action.RECOPY),
    Rule(Change.LOST_RECORDS, "reread", would_repeat=False, action=Action.REREAD),
    Rule(Change.LOST_RECORDS, "reread", would_repeat=True, action=Action.STOP),
    Rule(Change.LOST_RECORDS, "none", None, Action.WARN),
    Rule(Change.GROWN, "snapshot", None, Action.RECOPY),
    Rule(Change.GROWN, None, None, Action.WARN),
    Rule(Change.OLDER_POSITION, None, None, Action.WARN),
    Rule(Change.COPIED_REPEATEDLY, None, None, Action.WARN),
    Rule(Change.OTHER_ORIGIN, None, None, Action.REREAD),
    Rule(Change.DOUBTFUL_ORIGIN, None, None, Action.WARN),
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

    @property
    def replaced(self) -> tuple[tuple[int, int], ...]:
        return () if self.origin is None else self.origin.replaced

    @property
    def copies(self) -> int:
        """How often the topic has been restored, undeleted or mirrored."""
        return 0 if self.origin is None else self.origin.generation


def topic_change(output: Output, setting: str, topic: TopicState, offsets: TopicState) -> Change:
    """Compare what a source has written with the present states of that topic and of its offsets topic."""
    if output.setting != setting:
        return Change.OTHER_TOPIC
    is_same = topic.topic_id == output.topic_id
    if not is_same and topic.origin is None:
        return Change.DELETED
    # A cut never divides a transaction, so positions that were copied at the same cut match the topic.
    is_copied_together = output.offsets_id != offsets.topic_id and is_same_cut(topic, offsets)
    is_copied_together &= not _differs_from_cut(output, topic, offsets)
    if not is_copied_together and lost_offsets(output, topic):
        return Change.LOST_RECORDS
    if output.tables and topic.partitions != len(output.ends):
        return Change.GROWN
    if _is_ahead(output, topic, offsets):
        return Change.OLDER_POSITION
    # The numbers of copies also agree if the topic was recreated, or restored again from the same backup.
    is_unproven = is_copied_together and not is_same and _origin_id(topic) not in (output.topic_id, *output.former_ids)
    return Change.COPIED_REPEATEDLY if is_unproven else Change.NONE


def _origin_id(topic: TopicState) -> str:
    return "" if topic.origin is None else topic.origin.topic_id


def _differs_from_cut(output: Output, topic: TopicState, offsets: TopicState) -> bool:
    """Whether the cut has left out a partition, or the topic had been restored or recreated without the positions."""
    origin = topic.origin
    if origin is None or offsets.origin is None:
        return False
    # An origin names only the last copy. After several, the end offsets and the numbers of copies still tell.
    is_shorter = any(origin.end(number) < end for number, end in enumerate(output.ends))
    is_copied_alone = offsets.origin.topic_id == output.offsets_id or topic.copies - offsets.copies != output.lead
    return is_shorter or (origin.topic_id != output.topic_id and is_copied_alone)


def _is_ahead(output: Output, topic: TopicState, offsets: TopicState) -> bool:
    """Whether the positions come from an earlier cut than the topic, which may then have records after them."""
    if offsets.origin is None:
        return False
    if topic.topic_id == output.topic_id or (origin := topic.origin) is None:
        return offsets.origin.topic_id == output.offsets_id
    has_more = any(origin.fork(number) > end + 1 for number, end in enumerate(output.ends))  # 1 for the commit marker
    return has_more and origin.time_ms > offsets.origin.time_ms


def is_same_cut(topic: TopicState, other: TopicState) -> bool:
    """Whether two topics come from one backup or promotion."""
    first, second = topic.origin, other.origin
    if first is None or second is None or not first.time_ms:
        return False
    return (first.cluster_id, first.time_ms) == (second.cluster_id, second.time_ms)


def lost_offsets(output: Output, topic: TopicState) -> dict[int, range]:
    """Return, by partition, the offsets at which the topic may lack records that the source has written."""
    kept = dict.fromkeys(range(len(output.ends)), 0)
    if topic.topic_id == output.topic_id:
        replaced = () if topic.replaced == output.replaced else topic.replaced
        kept = {number: first for number, (first, end) in enumerate(replaced) if first < end}
    elif topic.origin is not None and topic.origin.topic_id in (output.topic_id, *output.former_ids):
        kept = {number: topic.origin.fork(number) for number in kept}
    return {number: range(kept[number], end) for number, end in enumerate(output.ends) if kept.get(number, end) < end}


def origin_change(stored: UnitOrigin, found: UnitOrigin, *, has_known_record: bool = False) -> Change:
    """Compare the origin in which a position was stored with the present one.

    ``has_known_record`` means that it still has the first or the last record that was read, apart from volatile fields.
    """
    if stored.position == found.position and None not in (stored.fingerprint, found.fingerprint):
        return Change.NONE if stored.fingerprint == found.fingerprint else Change.OTHER_ORIGIN
    has_moved = stored.settings != found.settings
    inconclusive = Change.DOUBTFUL_ORIGIN if has_moved else Change.NONE
    if stored.first_records is None or found.first_records is None or has_known_record:
        return inconclusive
    if set(stored.first_records) & set(found.first_records):
        return Change.NONE
    if not found.first_records:
        # A change feed without a position begins at the present, so starting over could skip records.
        return Change.DOUBTFUL_ORIGIN if stored.first_records and not stored.is_unstable else inconclusive
    if not stored.first_records:  # nothing was read, so starting over repeats nothing
        return Change.OTHER_ORIGIN if has_moved else Change.NONE
    # At the same address, updates and retention change the first records too.
    return Change.OTHER_ORIGIN if has_moved and not stored.is_unstable else Change.DOUBTFUL_ORIGIN
