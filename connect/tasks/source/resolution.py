"""Stops of a source whose position is no longer valid, and their resolution by `ottla connect resolve`.

The command cannot reach the source system. So the task stores the cause, with the change of positions that resolves it,
as an annotation. Each start deletes that annotation, and stores it again if the cause is still there.
"""

from collections.abc import Sequence
from typing import Any

from ottla.client import Client, ConfigError

from ..audit import report
from ..encoding import unit_key
from ..offsets_topic import newest, positions_in
from .annotations import STOP, Stop, annotation_unit, annotations_in, of_kind
from .offset_store import positions_checksum, records_in_group, write_positions

CAUSES_MAX = 10


class PositionStop(ConfigError):
    """A source cannot continue at its position. The sentence ``effect`` says what its resolution repeats or skips.

    ``changes`` has units with their new positions, or with None to delete these. Without it, all are deleted.
    """

    def __init__(self, cause: str, effect: str, changes: list[tuple[Any, Any]] | None = None, advice: str = "") -> None:
        super().__init__(cause, hint=f"{advice} {effect} To continue in this way: ottla connect resolve NAME".lstrip())
        self.text, self.changes = f"{cause} {effect}", changes
        self.cause, self.effect, self.advice = cause, effect, advice


def combined(stops: Sequence[PositionStop]) -> PositionStop:
    """Return one stop for the first and all that have its effect, so that one command resolves them."""
    first = stops[0]
    alike = [each for each in stops if each.effect == first.effect and each.changes is not None]
    if first.changes is None or len(alike) == 1:
        return first
    cause = " ".join(each.cause for each in alike[:CAUSES_MAX])
    cause += f" The same holds for {len(alike) - CAUSES_MAX} more." * (len(alike) > CAUSES_MAX)
    return PositionStop(cause, first.effect, [change for each in alike for change in each.changes or ()], first.advice)


async def _pending(client: Client, name: str, offsets: str) -> Stop | None:
    entries = newest(await records_in_group(client, name, offsets))
    stop = of_kind(annotations_in(entries), Stop).get("")
    return stop if stop is not None and stop.positions == positions_checksum(positions_in(entries)) else None


async def pending_stops(client: Client, name: str, group: str, offsets: str) -> list[str]:
    """Return why a source has stopped, and what ``accept_stops`` makes it repeat or skip."""
    stop = await _pending(client, name, offsets)
    return [] if stop is None else [stop.text]


async def accept_stops(client: Client, name: str, group: str, offsets: str) -> None:
    """Change a stopped source's positions so that its next start continues. Any other source is left alone."""
    if await _pending(client, name, offsets) is None:
        return
    async with client.transaction(f"{group}-{name}") as transaction:
        if (stop := await _pending(client, name, offsets)) is None:  # again, now that all tasks are fenced
            return
        changes = [*(stop.changes or ()), (annotation_unit(STOP), None)]
        positions = None if stop.changes is None else {unit_key(name, unit): at for unit, at in changes}
        change = await write_positions(client, transaction, name, positions, offsets)
    await report(client, change)
