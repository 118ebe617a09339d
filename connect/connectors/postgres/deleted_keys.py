"""Detects a numeric key that returns in another notation after its deletion, as 1.00 after 1.0.

A sink may read the tombstone after the new row, so the table then needs a new generation. Recently deleted keys are in
memory. Of those before a restart, or beyond KEYS_MAX, the position has only the notations, which match more keys.
"""

from collections.abc import Iterable, Sequence

from ..notations import Notation, notation_of, shortest
from .row_changes import TableSchema

KEYS_MAX = 100_000
FLOATS, NUMERIC = (700, 701), 1700


def free_numbers(table: TableSchema) -> tuple[int, ...]:
    """Return the indexes of the key columns in which a number has several notations."""
    kinds = (table.columns[name] for name in table.key)
    return tuple(
        index for index, kind in enumerate(kinds) if kind.oid in FLOATS or (kind.oid == NUMERIC and kind.modifier < 0)
    )


class DeletedKeys:
    """The deleted keys of one generation of a table. A key has the texts of its columns."""

    def __init__(self, generation: int, earlier: Iterable[Notation]) -> None:
        self.generation = generation
        self.notations = set(earlier)
        self._forgotten = set(self.notations)
        self._recent: dict[tuple[str, ...], Notation] = {}

    def add(self, key: Sequence[str], numbers: Sequence[int]) -> None:
        if len(self._recent) >= KEYS_MAX:
            self._forgotten, self._recent = set(self.notations), {}
        notation = self._recent[_value(key, numbers)] = notation_of(key[index] for index in numbers)
        self.notations.add(notation)

    def may_have_other_notation(self, key: Sequence[str], numbers: Sequence[int]) -> bool:
        own = notation_of(key[index] for index in numbers)
        if any(each.digits == own.digits and each != own for each in self._forgotten):
            return True
        return self._recent.get(_value(key, numbers), own) != own


def _value(key: Sequence[str], numbers: Sequence[int]) -> tuple[str, ...]:
    return tuple(shortest(text) if index in numbers else text for index, text in enumerate(key))
