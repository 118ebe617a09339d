"""Chooses a sink's checkpoint among those of its destination, and makes the one that it begins with. Pure functions."""

from collections.abc import Sequence
from hashlib import blake2b
from itertools import count

import msgspec
from msgspec.structs import replace

from ottla.client.spi.origins import ALL, PATH_MAX, Position

from ...checkpoints import Checkpoint
from .decision import STOPS, Decision, Facts, Rule


def digest(*parts: object) -> str:
    """Return a short hash of values that JSON can write."""
    return blake2b(msgspec.json.encode(parts, enc_hook=str, order="sorted"), digest_size=6).hexdigest()


def choose(facts: Facts, found: Sequence[Checkpoint]) -> Checkpoint | None:
    """Return the sink's own checkpoint among those of its partition."""
    own, commit = facts.own, facts.commit
    ages = {topic_id: age for age, topic_id in enumerate(facts.log.ancestry.topic_ids)}

    def is_own(each: Checkpoint) -> bool:
        if each.owner:
            return each.owner == own.owner or (each.destination, each.transforms) == (own.destination, own.transforms)
        # Output under the topic's own name is that of a sink with transforms only if its commit says so.
        is_confirmed = commit.written is not None and (commit.is_released or each.offset <= commit.written)
        return each.transforms in (None, own.transforms) or is_confirmed

    def rank(each: Checkpoint) -> tuple[int, ...]:
        is_same = each.topic_id == own.topic_id
        return is_own(each), each.owner == own.owner, is_same, bool(each.history), ages.get(each.topic_id, -1)

    found = [each for each in found if each.partition == own.partition]
    return max(found if commit.adopt == own.topic_id else filter(is_own, found), key=rank, default=None)


def free_slot(found: Sequence[Checkpoint]) -> int:
    """Return the slot for a sink that has no checkpoint among ``found``. One derived from output occupies none."""
    taken = {each.slot for each in found if each.owner or each.transforms is None}
    return next(slot for slot in count() if slot not in taken)


def next_checkpoint(facts: Facts, decision: Decision) -> Checkpoint:
    """Return the checkpoint with which the sink begins after a decision."""
    _, own, log, commit, stored = facts
    position, epoch = Position(log.ancestry.path(own.partition)[-PATH_MAX:]), stored.epoch if stored else 0
    if (stored or commit.checkpoint) and _rewinds(facts, decision):
        abandoned = _abandoned(facts, stored) if stored else ()
        return replace(own, offset=decision.offset, epoch=epoch + 1, position=position, abandoned=abandoned)
    own = replace(own, abandoned=stored.abandoned if stored else ())
    before = stored or commit.checkpoint or own
    stays = before.is_adopted and (before.topic_id, before.history) == (own.topic_id, own.history)
    was_released = not before.history or (commit.is_released and log.origin is None)
    own = replace(own, epoch=epoch, is_adopted=stays or was_released or commit.adopt == own.topic_id)
    if stored is None or stored.position is None or decision.rule is not Rule.CHECKPOINT:
        return replace(own, offset=decision.offset, position=position)
    leader_epoch = stored.position.leader_epoch if stored.position.is_in(log.ancestry) else None
    last = replace(stored.position, path=position.path, leader_epoch=leader_epoch)
    return replace(own, offset=stored.offset, position=last)


def _abandoned(facts: Facts, stored: Checkpoint) -> tuple[tuple[str, int], ...]:
    """Return ``Checkpoint.abandoned`` for a sink that is rewound from ``stored``."""
    ends, end = dict(stored.abandoned), max(stored.offset, stored.partial_end)
    valid = facts.valid_until(stored) or 0
    for timeline, first in reversed(stored.position.path if stored.position else ()):
        if timeline and end > max(first, valid):
            ends[timeline] = max(end, ends.get(timeline, 0))
        end = min(end, first)
    return tuple(ends.items())[-PATH_MAX:]


def _intact_until(facts: Facts, checkpoint: Checkpoint | None) -> int:
    return min(facts.valid_until(checkpoint) or 0, ALL if facts.log.truncation is None else facts.log.truncation)


def _rewinds(facts: Facts, decision: Decision) -> bool:
    """Whether the sink will write offsets that the destination may have already."""
    log, stored, intact = facts.log, facts.stored, _intact_until(facts, facts.stored)
    if decision.rule is not Rule.MOVED:
        return stored is not None and decision.rule in {Rule.RECREATED, *STOPS} - {Rule.DELETED}
    if stored is None or stored.offset == log.start:  # it may have met output of another timeline
        return decision.offset == log.start or (stored is not None and intact < stored.offset)
    return decision.offset < stored.kept or intact < max(stored.offset, stored.partial_end)


def with_record_ids(facts: Facts, new: Checkpoint, earlier: Checkpoint | None) -> Checkpoint:
    """Give a checkpoint the suffixes of record ids: one for each timeline, from which ``Batch.record_id`` continues.

    They follow from the topic's ancestry. So a sink needs its ``earlier`` checkpoint only after its settings have
    changed, or for the records that an earlier release has sent.
    """
    salt = (earlier and earlier.id_salt) or digest(new.destination, new.transforms)
    timed_from = min(earlier.timed_from, _intact_until(facts, earlier), facts.log.end) if earlier else 0
    released = [each for each in (earlier.id_suffixes if earlier else ()) if each[0] < timed_from]
    timed = {max(first, timed_from): digest(salt, each) for each, first in facts.log.ancestry.path(new.partition)}
    return replace(new, id_salt=salt, timed_from=timed_from, id_suffixes=(*released, *timed.items()))
