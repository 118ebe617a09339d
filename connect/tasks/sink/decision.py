"""Decides where a sink begins in a partition: it resumes, refills its destination, or stops. This module is pure.

The decision compares the checkpoint in the destination, the group's commit, and the log with its origin (see
``client/cluster/origins.py``). The commit may be ahead of the checkpoint, since it also passes transaction markers,
dead letters and dropped records. ``Rule`` has a member for each row of the table in docs/reference/checkpoints.md.

Invariant: a sink never begins after a record that is neither written nor a dead letter, unless an operator said so.
"""

from collections.abc import Sequence
from enum import StrEnum, auto
from hashlib import blake2b
from itertools import count
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.client.spi.origins import NO_SITE, Site, TopicOrigin

from ...checkpoints import LOST, Checkpoint, Strategy

ALL = 2**63
SUFFIXES_MAX = 8


class Rule(StrEnum):
    """The rows of the decision table."""

    MOVED = auto()
    DRILL = auto()
    RECREATED = auto()
    OTHER_TOPIC = auto()
    UNKNOWN_HISTORY = auto()
    FORKED = auto()
    UNKNOWN_OWNER = auto()
    NEW = auto()
    LOST = auto()
    GROUP = auto()
    SKIPPED = auto()
    CHECKPOINT = auto()
    BEYOND_END = auto()
    DELETED = auto()


STOPS = {
    Rule.DRILL,
    Rule.OTHER_TOPIC,
    Rule.UNKNOWN_HISTORY,
    Rule.FORKED,
    Rule.UNKNOWN_OWNER,
    Rule.BEYOND_END,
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
    """An input partition. ``is_added`` means that it was created after the sink had begun to read its topic."""

    start: int
    end: int
    origin: TopicOrigin | None = None
    is_added: bool = False
    site: Site = NO_SITE

    def drill_fork(self, partition: int) -> int | None:
        if self.site.role != "drill":
            return None
        return 0 if self.origin is None else self.origin.fork(partition)


class Traits(NamedTuple):
    """What a sink declares."""

    strategy: Strategy
    follows_recreated_topics: bool = False


def digest(*parts: object) -> str:
    """Return a short hash of values that JSON can write."""
    return blake2b(msgspec.json.encode(parts, enc_hook=str, order="sorted"), digest_size=6).hexdigest()


def history_of(generation: int, *replaced: int) -> str:
    """Return ``Checkpoint.history`` for the generation of a topic's origin, and the offsets of its replaced ranges."""
    return f"{generation}.{digest(*replaced)}" if replaced else str(generation)


def _generation(checkpoint: Checkpoint) -> int:
    return int(checkpoint.history.partition(".")[0] or 0)


def choose(own: Checkpoint, log: Log, commit: Commit, found: Sequence[Checkpoint]) -> Checkpoint | None:
    """Return the sink's checkpoint among those of a partition. ``own`` describes the sink and the topic as of now."""

    def is_own(each: Checkpoint) -> bool:
        if each.owner:
            return each.owner == own.owner or (each.destination, each.transforms) == (own.destination, own.transforms)
        # Output under the topic's own name is that of a sink with transforms only if its commit says so.
        is_confirmed = commit.written is not None and (commit.is_released or each.offset <= commit.written)
        return each.transforms in (None, own.transforms) or is_confirmed

    def rank(each: Checkpoint) -> tuple[int, ...]:
        is_of_origin = log.origin is not None and each.topic_id == log.origin.topic_id
        is_same = each.topic_id == own.topic_id
        # A sink with record ids that was renamed twice has an entry under each name. The latest has all suffixes.
        age = (_generation(each), each.epoch) if each.id_suffixes and (is_same or is_of_origin) else (0, 0)
        return is_own(each), each.owner == own.owner, *age, is_same, bool(each.history), is_of_origin

    return max(found if commit.adopt == own.topic_id else filter(is_own, found), key=rank, default=None)


def free_slot(found: Sequence[Checkpoint]) -> int:
    """Return the slot for a sink that has no checkpoint among ``found``. One derived from output occupies none."""
    taken = {each.slot for each in found if each.owner or each.transforms is None}
    return next(slot for slot in count() if slot not in taken)


def _replaced(log: Log, partition: int) -> range:
    return range(*log.origin.replaced[partition]) if log.origin and partition < len(log.origin.replaced) else range(0)


def _failback_fork(replaced: range, copies: int | None, stored: Checkpoint, confirmed: int) -> int | None:
    if copies not in (None, 0, 1, 2):  # a topic remembers only its last failback
        return None
    has_passed = copies is None and (stored.offset > replaced.stop or confirmed > replaced.start)
    return replaced.start if replaced and not has_passed else ALL


def fork_offset(own: Checkpoint, log: Log, commit: Commit, stored: Checkpoint) -> int | None:
    """Return the offset below which the history of ``stored`` has the records of the log, or None if unknown."""
    if _is_of_other_drill(own, stored):
        return stored.drill_fork
    fork, terms, committed = _fork_by_origin(own, log, commit, stored), own.term - stored.term, commit.checkpoint
    if terms < 2 or committed is None or (committed.topic_id, committed.history) != (stored.topic_id, stored.history):
        return fork
    # The topic remembers only its last copy. But the commit has come through all, so this is the sink's topic.
    if is_only_switched(own, log, stored):
        return ALL
    if stored.history == own.history or (fork is not None and fork < max(stored.offset, stored.partial_end)):
        return fork
    return commit.offset  # no cut has a commit without the records before it


def is_only_switched(own: Checkpoint, log: Log, stored: Checkpoint) -> bool:
    """Whether the topic was copied since ``stored``, and each copy was a switch. A restore begins no term."""
    copies = _generation(own) - _generation(stored)
    return log.site.failover_term <= stored.term < own.term and copies == own.term - stored.term


def _is_of_other_drill(own: Checkpoint, stored: Checkpoint) -> bool:
    same = (stored.topic_id, stored.history, stored.drill_fork) == (own.topic_id, own.history, own.drill_fork)
    return stored.drill_fork is not None and not same


def _fork_by_origin(own: Checkpoint, log: Log, commit: Commit, stored: Checkpoint) -> int | None:
    origin, replaced = log.origin, _replaced(log, own.partition)
    if origin is None or (stored.topic_id, stored.history) == (own.topic_id, own.history):
        return ALL if stored.topic_id == own.topic_id else None
    copies = origin.generation - _generation(stored) if stored.history else None
    # A mirror moves commits back. So a later one of the sink shows that it has passed an earlier release's check.
    confirmed = 0 if commit.is_seek else commit.written or commit.offset or 0
    if stored.topic_id == own.topic_id:
        return _failback_fork(replaced, copies, stored, confirmed)
    if stored.topic_id == origin.topic_id and copies in (None, 1):
        return ALL if origin.is_planned and stored.partial_end == ALL else origin.fork(own.partition)
    # A topic remembers only its last origin, but each undelete has passed the sink's commit on.
    is_ancestor = commit.checkpoint is not None and commit.checkpoint.topic_id == stored.topic_id
    is_inherited = copies is None or (copies > 1 and origin.is_planned and is_ancestor)
    return origin.fork(own.partition) if is_inherited and max(stored.offset, stored.partial_end) <= confirmed else None


def decide(traits: Traits, own: Checkpoint, log: Log, commit: Commit, stored: Checkpoint | None) -> Decision:
    """Return where a sink begins. ``own`` describes the sink and the topic, and ``stored`` is its checkpoint."""
    if commit.move == own.topic_id and commit.offset is not None:
        found = Decision(Rule.MOVED, commit.offset, stored.offset if stored else 0)
    else:
        has_offset = stored is not None and stored.offset != LOST and stored.partial_end != ALL
        found = (stored and _by_history(traits, own, log, commit, stored)) or (
            _by_checkpoint(log, commit, stored) if stored and has_offset else _by_group(traits, log, commit)
        )
    earlier = commit.stop
    if found.rule in STOPS:
        found = replace(found, offset=min(found.offset, log.end)).not_before(log.start)
    elif found.offset < log.start:
        found = Decision(Rule.DELETED, log.start, found.offset)
    elif found.offset > log.end or (earlier and (earlier.rule, earlier.reached) == (Rule.BEYOND_END, found.offset)):
        found = Decision(Rule.BEYOND_END, log.start, found.offset)  # also once new records have taken these offsets
    return replace(found, is_accepted=_is_accepted(found, commit, _replaced(log, own.partition)))


def _is_accepted(found: Decision, commit: Commit, replaced: range) -> bool:
    if (
        commit.stop
        and commit.stop.is_accepted
        and (commit.stop.rule, commit.stop.reached) == (found.rule, found.reached)
    ):
        return found.offset <= commit.stop.offset
    # Earlier releases asked for a seek to the fork offset. In a failback, the mirror itself makes that seek.
    is_sought = commit.is_seek and commit.offset == found.offset and not replaced
    return found.rule is Rule.FORKED and is_sought


def _kept(stored: Checkpoint) -> int:
    return stored.offset if stored.output_end is None else stored.output_end


def _written_offset(origin: TopicOrigin, commit: Commit, stored: Checkpoint, had: int | None) -> int:
    """Estimate how much of a log the destination has. The offsets of a topic that only had its name say nothing."""
    related = origin.topic_id, commit.checkpoint and commit.checkpoint.topic_id
    is_original = stored.history == history_of(0) and stored.topic_id not in related
    if is_original and (origin.generation == 1 or had is not None):
        return commit.offset or 0
    return max(_kept(stored), had or 0)


def _by_history(traits: Traits, own: Checkpoint, log: Log, commit: Commit, stored: Checkpoint) -> Decision | None:
    """Return the decision if the checkpoint's offset is not valid for this sink in this log."""
    reached, fork = max(stored.offset, stored.partial_end), fork_offset(own, log, commit, stored)
    # A restored commit shows what the destination had before it was rewound for a topic that has stood in meanwhile.
    had = commit.offset if commit.written and commit.checkpoint and commit.checkpoint.epoch < stored.epoch else None
    if traits.strategy is Strategy.RECORD_IDS or (reached <= 0 and had is None):
        return None
    if not stored.topic_id:
        return Decision(Rule.UNKNOWN_OWNER, log.start, reached)
    if fork is None and log.origin is not None:
        offset = _written_offset(log.origin, commit, stored, had)
        return Decision(Rule.UNKNOWN_HISTORY, min(offset, log.origin.fork(own.partition)), reached)
    if fork is None:
        rule = Rule.RECREATED if traits.follows_recreated_topics else Rule.OTHER_TOPIC
        return Decision(rule, _by_group(traits, log, commit).offset, reached)
    if reached > fork:
        return _beyond_fork(own, commit, stored, fork, reached)
    if own.transforms and not stored.owner and commit.offset is None and commit.adopt != own.topic_id:
        return Decision(Rule.UNKNOWN_OWNER, log.start, reached)
    return None


def _beyond_fork(own: Checkpoint, commit: Commit, stored: Checkpoint, fork: int, reached: int) -> Decision:
    if not _is_of_other_drill(own, stored):
        return Decision(Rule.FORKED, min(_kept(stored), fork), reached)
    written = commit.written or 0 if own.drill_fork is None else 0  # the drill may have rewound the primary's sink
    return Decision(Rule.DRILL, max(min(_kept(stored), fork), written), reached)


def _by_group(traits: Traits, log: Log, commit: Commit) -> Decision:
    if commit.offset is None:
        return Decision(Rule.NEW, 0 if log.is_added else log.start)
    if commit.written is not None and traits.strategy is Strategy.STORED_CHECKPOINT:
        return Decision(Rule.LOST, log.start, commit.written)
    return Decision(Rule.GROUP, commit.offset)


def _by_checkpoint(log: Log, commit: Commit, stored: Checkpoint) -> Decision:
    offset, replaced = commit.offset or 0, _replaced(log, stored.partition)
    if commit.is_seek and not (replaced and offset <= replaced.stop):  # which a mirror may have made
        if offset > stored.offset:
            return Decision(Rule.SKIPPED, offset, stored.offset)
        if stored.output_end is not None:
            return Decision(Rule.MOVED, max(offset, stored.output_end), stored.offset)
    is_complete = commit.is_released if commit.written is None else stored.offset >= commit.written
    return Decision(Rule.CHECKPOINT, max(stored.offset, offset if is_complete else 0), stored.offset)


def next_checkpoint(
    traits: Traits, own: Checkpoint, log: Log, commit: Commit, stored: Checkpoint | None, decision: Decision
) -> Checkpoint:
    """Return the checkpoint with which the sink begins after a decision."""
    fork, epoch = (fork_offset(own, log, commit, stored), stored.epoch) if stored else (None, 0)
    if traits.strategy is Strategy.RECORD_IDS:
        own = replace(own, epoch=epoch + (decision.rule is Rule.BEYOND_END))
        return replace(own, id_suffixes=_id_suffixes(own, log, stored, 0 if decision.rule is Rule.BEYOND_END else fork))
    if (stored or commit.checkpoint) and _rewinds(log, stored, decision, fork or 0):
        return replace(own, offset=decision.offset, epoch=epoch + 1)
    before = stored or commit.checkpoint or own
    stays = before.is_adopted and (before.topic_id, before.history) == (own.topic_id, own.history)
    was_released = not before.history or (commit.is_released and log.origin is None)
    offset = stored.offset if stored and decision.rule is Rule.CHECKPOINT else decision.offset
    return replace(own, offset=offset, epoch=epoch, is_adopted=stays or was_released or commit.adopt == own.topic_id)


def _rewinds(log: Log, stored: Checkpoint | None, decision: Decision, fork: int) -> bool:
    """Whether the sink will write offsets that the destination may have already."""
    if decision.rule is not Rule.MOVED:
        return stored is not None and decision.rule in {Rule.RECREATED, *STOPS} - {Rule.DELETED}
    if stored is None or stored.offset == log.start:  # it may have met output of another history
        return decision.offset == log.start or (stored is not None and fork < stored.offset)
    return decision.offset < _kept(stored) or fork < max(stored.offset, stored.partial_end)


def _id_suffixes(own: Checkpoint, log: Log, stored: Checkpoint | None, fork: int | None) -> tuple[tuple[int, str], ...]:
    """Return suffixes with which records below the fork offset keep their ids, and all others get unused ones."""
    sink, origin = (own.destination, own.transforms), log.origin
    if stored is not None and fork is not None:
        known = stored.id_suffixes or ((0, ""),)  # earlier releases had none
    elif origin is not None:
        fork, known = origin.fork(own.partition), ((0, digest(*sink, origin.topic_id, str(origin.generation - 1), 0)),)
    else:
        fork, known = 0, ()
    new = () if fork == ALL else ((fork, digest(*sink, own.topic_id, own.history, own.epoch)),)
    return (*(each for each in known if each[0] < fork), *new)[-SUFFIXES_MAX:]


def finished_offset(stored: int | None, commit: Commit) -> int:
    """Return the offset up to which a destination is complete, from its ``stored`` offset and the group's commit."""
    is_valid = stored is None if commit.written is None else (stored or 0) >= commit.written
    return max(stored or 0, commit.offset or 0 if is_valid else 0)
