"""Positions of ``postgres-source`` that lack the states of tables. They count records instead of changes."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from .messages import Relation, RowMessage, TruncateMessage
from .position import state_of
from .selection import SourceTable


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
