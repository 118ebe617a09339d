"""Finds the topic id and the history to which a sink's bare offset belongs.

Releases before 0.5.0 stored bare offsets in some destinations and in all commits. In the offsets topic, a sink had one
entry for each topic, with its id.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from ...checkpoints import Checkpoint
from .decision import Commit, Log, choose, history_of

WHOLE_TOPIC = -1


def topic_entry(owner: str, unit: Mapping[str, Any], value: Mapping[str, Any]) -> Checkpoint:
    """Convert an old entry of the offsets topic to a checkpoint with the partition WHOLE_TOPIC."""
    history = history_of(*value["replaced"]) if "replaced" in value else ""
    return Checkpoint(unit["topic"], WHOLE_TOPIC, 0, value["topic_id"], history, owner)


def with_topic_id(
    loaded: Checkpoint, own: Checkpoint, log: Log, commit: Commit, known: Sequence[Checkpoint]
) -> Checkpoint:
    """Complete a destination's position from the offsets topic (``known``), or else from the commit, if possible."""
    found = (
        (own if commit.adopt == own.topic_id else None)
        or choose(own, log, commit, [each for each in known if each.partition == own.partition])
        or _own_entry(own, known)
        or commit.checkpoint
        or (replace(own, history="") if commit.is_released or loaded.offset == commit.offset else None)
        or _common_entry(known)
    )
    return replace(loaded, topic_id=found.topic_id, history=found.history) if found else loaded


def history_of_ids(own: Checkpoint, commit: Commit, known: Sequence[Checkpoint]) -> Checkpoint | None:
    """Return the topic id and the history in which a sink has sent record ids before it had checkpoints."""
    return _own_entry(own, known) or (replace(own, history="") if commit.is_released else _common_entry(known))


def _own_entry(own: Checkpoint, known: Sequence[Checkpoint]) -> Checkpoint | None:
    return next((each for each in known if (each.owner, each.partition) == (own.owner, WHOLE_TOPIC)), None)


def _common_entry(known: Sequence[Checkpoint]) -> Checkpoint | None:
    """Return the entry on which all sinks agree that have not run since the upgrade. One may have been renamed."""
    upgraded = {each.owner for each in known if each.partition != WHOLE_TOPIC}
    others = [each for each in known if each.owner not in upgraded]
    return others[0] if len({each.topic_id for each in others}) == 1 else None
