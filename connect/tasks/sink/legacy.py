"""Converts the positions of sinks that have no path of timelines, or whose topic has not recorded its ancestry.

Releases before 0.5.0 stored bare offsets in some destinations and in all commits. In the offsets topic, a sink had one
entry for each topic, with its id. Release 0.5.0 added the ``history``, and a topic remembered only its parent, as it
still does below feature level 7.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from ottla.client.spi.origins import ALL, Position, TopicOrigin, timeline_id

from ...checkpoints import Checkpoint
from .checkpoints import choose, digest
from .decision import Commit, Facts

WHOLE_TOPIC = -1


def history_of(origin: TopicOrigin | None) -> str:
    """Return ``Checkpoint.history`` for a topic with this parent."""
    return _history(origin.generation, *sum(origin.replaced, ())) if origin else "0"


def _history(generation: int, *replaced: int) -> str:
    return f"{generation}.{digest(*replaced)}" if replaced else str(generation)


def topic_entry(owner: str, unit: Mapping[str, Any], value: Mapping[str, Any]) -> Checkpoint:
    """Convert an old entry of the offsets topic to a checkpoint with the partition WHOLE_TOPIC."""
    history = _history(*value["replaced"]) if "replaced" in value else ""
    return Checkpoint(unit["topic"], WHOLE_TOPIC, 0, value["topic_id"], history, owner)


def with_topic_id(facts: Facts, loaded: Checkpoint, known: Sequence[Checkpoint]) -> Checkpoint:
    """Complete a destination's position from the offsets topic (``known``), or else from the commit, if possible."""
    if loaded.topic_id:
        return loaded
    own, commit = facts.own, facts.commit
    found = (
        (own if commit.adopt == own.topic_id else None)
        or choose(facts, known)
        or _own_entry(own, known)
        or commit.checkpoint
        or (replace(own, history="") if commit.is_released or loaded.offset == commit.offset else None)
        or _common_entry(known)
    )
    return replace(loaded, topic_id=found.topic_id, history=found.history) if found else loaded


def checkpoint_of_ids(facts: Facts, known: Sequence[Checkpoint]) -> Checkpoint | None:
    """Return the earlier checkpoint of a sink with record ids. Those of earlier releases have no timestamps in them."""
    own, commit = facts.own, facts.commit
    found = commit.checkpoint or choose(facts, known) or _own_entry(own, known)
    found = found or (replace(own, history="") if commit.is_released else _common_entry(known))
    if found is not None and not found.id_salt:
        found = replace(found, id_suffixes=found.id_suffixes or ((0, ""),), timed_from=ALL)
    return found and with_path(facts, replace(found, partition=own.partition, offset=commit.offset or 0))


def _own_entry(own: Checkpoint, known: Sequence[Checkpoint]) -> Checkpoint | None:
    return next((each for each in known if (each.owner, each.partition) == (own.owner, WHOLE_TOPIC)), None)


def _common_entry(known: Sequence[Checkpoint]) -> Checkpoint | None:
    """Return the entry on which all sinks agree that have not run since the upgrade. One may have been renamed."""
    upgraded = {each.owner for each in known if each.partition != WHOLE_TOPIC}
    others = [each for each in known if each.owner not in upgraded]
    return others[0] if len({each.topic_id for each in others}) == 1 else None


def with_path(facts: Facts, stored: Checkpoint) -> Checkpoint:
    """Give a checkpoint a path that leaves the topic's timelines where its records may differ from the topic's."""
    origin = facts.log.origin
    if stored.position and (origin is None or origin.descent or facts.valid_until(stored) is not None):
        return stored
    if (fork := _fork_offset(facts, stored)) is None:
        return stored
    return replace(stored, position=Position(((facts.log.ancestry.current.id, 0), ("", fork))))


def _fork_offset(facts: Facts, stored: Checkpoint) -> int | None:
    own, log = facts.own, facts.log
    is_same = (stored.topic_id, stored.history) == (own.topic_id, own.history)
    if stored.drill_fork is not None and not (is_same and stored.drill_fork == own.drill_fork):
        return stored.drill_fork
    if is_same or log.origin is None:
        return ALL if stored.topic_id == own.topic_id else None
    generation = int(stored.history.partition(".")[0] or 0)
    timeline = timeline_id(stored.topic_id, generation) if stored.history else log.ancestry.last_of(stored.topic_id)
    if log.ancestry.after(timeline):
        return log.ancestry.valid_until([(timeline, 0)], own.partition)
    is_failback = stored.topic_id == own.topic_id and (not stored.history or log.origin.generation - generation <= 2)
    return _by_commit(facts.commit, stored, log.origin.replaced if is_failback else None)


def _by_commit(commit: Commit, stored: Checkpoint, replaced: Sequence[tuple[int, int]] | None) -> int | None:
    """Return the fork offset of a timeline that the topic has forgotten. It has lost ``replaced`` in a failback."""
    # A mirror moves commits back. So a later one of the sink shows that it has passed an earlier release's check.
    confirmed = 0 if commit.is_seek else commit.written or commit.offset or 0
    if replaced is not None:
        first, end = (*replaced[stored.partition :], (0, 0))[0]
        return first if first < end and (stored.history or (stored.offset <= end and confirmed <= first)) else ALL
    # A commit is deleted with its topic, and no restored or mirrored topic has it without the records before it.
    if (last := commit.checkpoint) and (last.topic_id, last.history) == (stored.topic_id, stored.history):
        return commit.offset
    return confirmed if not stored.history and max(stored.offset, stored.partial_end) <= confirmed else None
