"""Decides where a sink begins in a partition: it resumes, refills its destination, or stops. This module is pure.

The decision compares the checkpoint in the destination, the group's commit, and the log with its ancestry. The commit
may be ahead of the checkpoint, since it also passes transaction markers, dead letters and dropped records. ``decide``
tests the rows of the table in docs/internals/connect.md in their order, and ``Rule`` has a member for each.

Invariant: a sink never begins after a record that is neither written nor a dead letter, unless an operator said so.
"""

from enum import StrEnum, auto
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.client.spi.origins import Ancestry, TopicOrigin

from ...checkpoints import LOST, Checkpoint, Strategy


class Rule(StrEnum):
    """The rows of the decision table."""

    MOVED = auto()
    UNKNOWN_OWNER = auto()
    RECREATED = auto()
    OTHER_TOPIC = auto()
    DRILL = auto()
    FORKED = auto()
    NEW = auto()
    SHORTENED = auto()
    LOST = auto()
    GROUP = auto()
    SKIPPED = auto()
    CHECKPOINT = auto()
    TRUNCATED = auto()
    PARTIAL = auto()
    DELETED = auto()

    @classmethod
    def _missing_(cls, value: object) -> "Rule | None":
        """Read the stops that release 0.5.0 has left in commits."""
        return {"unknown_history": cls.OTHER_TOPIC, "beyond_end": cls.TRUNCATED}.get(str(value))


STOPS = {
    Rule.UNKNOWN_OWNER,
    Rule.OTHER_TOPIC,
    Rule.DRILL,
    Rule.FORKED,
    Rule.SHORTENED,
    Rule.TRUNCATED,
    Rule.PARTIAL,
    Rule.DELETED,
}


class Decision(msgspec.Struct, frozen=True):
    """The sink had ``reached`` an offset, and begins at ``offset``. For a rule in STOPS, once that ``is_accepted``."""

    rule: Rule
    offset: int
    reached: int = 0
    is_accepted: bool = False
    deleted: int = 0  # the offsets before ``offset`` that a stop would write, if the log still had them

    def not_before(self, start: int) -> "Decision":
        deleted = max(0, start - self.offset)
        return replace(self, offset=self.offset + deleted, deleted=self.deleted + deleted)


class Commit(msgspec.Struct, frozen=True, omit_defaults=True):
    """A commit of a sink's group. All fields but ``offset`` are its metadata."""

    offset: int | None = None
    written: int | None = None  # while the destination has this offset, it lacks no record before the committed one
    suspects_end: int | None = None  # the records up to here have failed, and are not dead letters yet
    partitions: int | None = None  # the topic's count when the sink began. It must read added ones from offset 0.
    checkpoint: Checkpoint | None = None
    stop: Decision | None = None
    ordered: int | None = None  # no unread record is from when the topic had fewer partitions; 0 if that is unknown
    only_stops: bool = False  # the commit exists only to carry ``stop``
    # Requests of `ottla connect resolve`, each with the topic id, so that they do not apply in a restored topic:
    move: str = ""
    adopt: str = ""
    leader_epoch: int | None = None  # of the record before ``offset``, in the timeline of ``checkpoint``

    @classmethod
    def of(cls, offset: int | None, metadata: str) -> "Commit":
        try:
            found = msgspec.json.decode(metadata, type=cls)
        except msgspec.DecodeError:  # it is empty, or that of another program
            return cls(offset)
        return found if found.only_stops else replace(found, offset=offset)

    def encoded(self, start: int = 0) -> tuple[int, str]:
        """Return the offset and the metadata to commit. Without an offset, that is ``start``."""
        metadata = msgspec.json.encode(replace(self, offset=None, only_stops=self.offset is None)).decode()
        return start if self.offset is None else self.offset, metadata

    @property
    def is_seek(self) -> bool:
        return self.offset is not None and self.written is None and self.partitions is None

    @property
    def is_released(self) -> bool:
        return self.offset is not None and self.checkpoint is None and not self.is_seek


class Log(NamedTuple):
    """An input partition."""

    start: int
    end: int
    ancestry: Ancestry
    origin: TopicOrigin | None = None  # for ``legacy``
    is_in_drill: bool = False
    is_added: bool = False  # it was created after the sink had begun to read its topic
    epoch_end: int | None = None  # where the leader epoch of the commit ends, if that is of the current timeline
    truncation: int | None = None  # from here on, it may have lost records that the sink has read, without a fork
    floor: int = 0  # the records before it could set rows back; see ``grown_topics``


class Traits(NamedTuple):
    """What a sink declares."""

    strategy: Strategy
    follows_recreated_topics: bool = False
    needs_all_records: bool = False


class Facts(NamedTuple):
    """All that a decision depends on. ``own`` describes the sink and the topic as of now."""

    traits: Traits
    own: Checkpoint
    log: Log
    commit: Commit
    stored: Checkpoint | None = None  # in the destination

    def valid_until(self, checkpoint: Checkpoint | None) -> int | None:
        """Return the offset below which the log has the records of a checkpoint, or None if it is of another topic."""
        if checkpoint is None or checkpoint.position is None:
            return None
        return self.log.ancestry.valid_until(checkpoint.position.path, self.own.partition)


def decide(facts: Facts) -> Decision:
    """Return where a sink begins."""
    log, earlier = facts.log, facts.commit.stop
    found = _by_request(facts) or _by_ancestry(facts) or _by_group(facts) or _by_checkpoint(facts)
    if (truncation := _truncation(facts, found)) is not None:
        found = Decision(Rule.TRUNCATED, truncation, found.reached if found.rule in STOPS else found.offset)
    elif found.rule not in STOPS and found.offset < log.floor:
        found = Decision(Rule.PARTIAL, log.floor, found.offset)
    elif found.rule not in STOPS and found.offset < log.start:
        found = Decision(Rule.DELETED, log.start, found.offset)
    found = replace(found, offset=min(found.offset, log.end)).not_before(log.start)
    if earlier and earlier.is_accepted and (earlier.rule, earlier.reached) == (found.rule, found.reached):
        return replace(found, is_accepted=found.offset <= earlier.offset)  # it skips no more than was announced
    return found


def _by_request(facts: Facts) -> Decision | None:
    _, own, _, commit, stored = facts
    if commit.move == own.topic_id and commit.offset is not None:
        return Decision(Rule.MOVED, commit.offset, stored.offset if stored else 0)
    return None


def _by_ancestry(facts: Facts) -> Decision | None:
    """Return the decision if the checkpoint's offset is not valid for this sink in this log."""
    # Complexity: a flat table with one condition for each rule.
    traits, own, log, commit, stored = facts
    if stored is None:
        return None
    reached, valid = max(stored.offset, stored.partial_end), facts.valid_until(stored)
    # A restored commit shows what the destination had before it was rewound for another topic.
    had = commit.offset if commit.written and commit.checkpoint and commit.checkpoint.epoch < stored.epoch else None
    if reached <= 0 and had is None and not stored.abandoned:
        return None
    may_be_of_other_sink = own.transforms and not stored.owner and commit.offset is None and valid is not None
    if not stored.topic_id or (may_be_of_other_sink and commit.adopt != own.topic_id):
        return Decision(Rule.UNKNOWN_OWNER, log.start, reached)
    if valid is None:
        # The sink may have written a topic that came back from a backup or the trash, before it wrote the other one.
        has_come_back = any(each.kind in ("restore", "undelete", "copy") for each in log.ancestry.timelines)
        rule = Rule.RECREATED if traits.follows_recreated_topics and not has_come_back else Rule.OTHER_TOPIC
        return Decision(rule, _without_checkpoint(facts).offset if had is None else had, reached)
    # After the restore of an older backup, a newer one may bring back records that the sink has gone back behind.
    returned = (min(end, log.ancestry.valid_until([(it, 0)], own.partition) or 0) for it, end in stored.abandoned)
    if (end := max(returned, default=0)) > valid and stored.drill_fork is None:
        reached = max(reached, end)
    if reached <= valid:
        return None
    if stored.drill_fork is None:
        return Decision(Rule.FORKED, min(stored.kept, valid), reached)
    written = 0 if log.is_in_drill else commit.written or 0  # the drill may have rewound the primary's sink
    return Decision(Rule.DRILL, max(min(stored.kept, valid), written), reached)


def _by_group(facts: Facts) -> Decision | None:
    return _without_checkpoint(facts) if facts.stored is None or facts.stored.offset == LOST else None


def _without_checkpoint(facts: Facts) -> Decision:
    traits, _, log, commit, _ = facts
    if commit.offset is None:
        return Decision(Rule.NEW, 0 if log.is_added or traits.needs_all_records else log.start)
    if commit.written is not None and traits.strategy is Strategy.STORED_CHECKPOINT:
        return Decision(Rule.SHORTENED if log.start else Rule.LOST, log.start, commit.written)
    return Decision(Rule.GROUP, commit.offset)


def _by_checkpoint(facts: Facts) -> Decision:
    _, own, log, commit, stored = facts
    assert stored is not None
    offset, cuts = commit.offset or 0, (each.end(own.partition) for each in log.ancestry.timelines[1:])
    if commit.is_seek and offset not in (facts.valid_until(stored), *cuts):  # a mirror moves groups to these
        if offset > stored.offset:
            return Decision(Rule.SKIPPED, offset, stored.offset)
        if stored.output_end is not None:
            return Decision(Rule.MOVED, max(offset, stored.output_end), stored.offset)
    is_complete = commit.is_released if commit.written is None else stored.offset >= commit.written
    return Decision(Rule.CHECKPOINT, max(stored.offset, offset if is_complete else 0), stored.offset)


def _truncation(facts: Facts, found: Decision) -> int | None:
    """Return the offset from which the log may have lost records, if the sink would begin after it."""
    log, earlier = facts.log, facts.commit.stop
    if log.truncation is not None and found.offset > log.truncation and found.rule is not Rule.MOVED:
        return log.truncation
    if earlier and (earlier.rule, earlier.reached) == (Rule.TRUNCATED, found.offset):
        return earlier.offset - earlier.deleted  # also once new records have taken these offsets
    return log.start if found.rule not in STOPS and found.offset > log.end else None
