"""Positions of ``postgres-source`` that lack the names of their slot and publication, or the states of tables.

Those without states count records instead of changes.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from .messages import Relation, RowMessage, TruncateMessage
from .position import state_of
from .publication import mark_publication
from .selection import SourceTable

if TYPE_CHECKING:
    from .stream import CatalogSnapshot, SourceContext


def lacks_names(position: Mapping[str, Any] | None) -> bool:
    """Whether there is a position, and it names neither its slot nor its publication."""
    return position is not None and "slot" not in position


async def with_own_publication(context: "SourceContext", snapshot: "CatalogSnapshot") -> "CatalogSnapshot":
    """Take the publication of such a position as the source's own, although it lacks the comment that says so."""
    if snapshot.publication.comment is not None:
        return snapshot
    has_generated = context.session.version >= 180_000
    return await context.read_catalog(snapshot.publication._replace(is_ours=True, has_generated=has_generated))


async def adopt_publication(context: "SourceContext", snapshot: "CatalogSnapshot", name: str, comment: str) -> None:
    """Give the publication that comment."""
    if snapshot.publication.is_ours and snapshot.publication.exists:
        await mark_publication(context.session, name, comment, creates=False)


def with_table_states(position: Mapping[str, Any], tables: Mapping[str, SourceTable]) -> Mapping[str, Any]:
    """Give a position that lacks the states of its tables those of the current definitions, ``tables``."""
    if "tables" in position:
        return position
    states = {name: state_of(table) for name, table in tables.items() if table.entry.member is not None}
    for name in (name for name in states if tables[name].entry.kind == "p"):
        states[name] = replace(states[name], member=0)  # its changes have gone to the topics of its partitions
    return {**position, "tables": msgspec.json.decode(msgspec.json.encode(states))}


def record_count(
    message: RowMessage | TruncateMessage, relations: Mapping[int, Relation], key_columns: Callable[[int], set[str]]
) -> int:
    """Return how many records such a position has counted for a message."""
    if isinstance(message, TruncateMessage):
        return len(message.relations)
    old, new, keys = message.old, message.new, key_columns(message.relation)
    indexes = [index for index, column in enumerate(relations[message.relation].columns) if column.name in keys]
    return 1 if old is None or new is None or all(old[index] == new[index] for index in indexes) else 2
