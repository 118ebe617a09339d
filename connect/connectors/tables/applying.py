"""Applies changes to a table, and resolves the constraint violations that reordering across partitions causes.

Changes are applied together, and bisected if the database refuses them. A change that conflicts with another row stays
pending: the source had no conflict, so a record that resolves it is still to come. Rows that exchange unique values
block each other. Their unique values are freed and written again in one savepoint, so readers never miss the rows.
"""

from collections.abc import Sequence

import msgspec

from .changes import grouped
from .destination import ConflictError, Database, DestinationTable, KeyChange, RefusedError
from .records import spelling

ROUNDS = 8
"""The most passes that are made over conflicting changes in one transaction."""


class ChangeError(Exception):
    """The database refuses the change of the row with this identity."""

    def __init__(self, identity: str, error: RefusedError) -> None:
        self.identity, self.error = identity, error


class Applier:
    """Applies the changes of one table. ``absent`` collects the identities of partial updates that found no row.

    With ``has_spellings``, two changes may spell one row's key differently, such as a UUID in upper and lower case.
    """

    def __init__(self, database: Database, table: DestinationTable, *, has_spellings: bool = False) -> None:
        self._database, self._table, self._has_spellings = database, table, has_spellings
        self.absent: set[str] = set()

    async def apply(self, changes: dict[str, KeyChange]) -> dict[str, KeyChange]:
        """Apply changes, and return those that still conflict with other rows. Raises ChangeError."""
        left = await self._halving(changes)
        for _ in range(ROUNDS):
            count = len(left)
            if count:
                left = await self._halving(await self._exchange(left))
            if len(left) == count:
                break
        return left

    async def _halving(self, changes: dict[str, KeyChange]) -> dict[str, KeyChange]:
        """Apply changes, and bisect them where the database refuses. Returns those that conflict with other rows."""
        left: dict[str, KeyChange] = {}
        parts = _in_order(changes)[::-1] if self._has_spellings else [list(changes)] if changes else []
        while parts:
            part = parts.pop()
            try:
                async with self._database.transaction():
                    absent = {id(change) for change in await self._write([changes[each] for each in part])}
                self.absent.update(each for each in part if absent and id(changes[each]) in absent)
            except (ConflictError, RefusedError) as error:
                change = changes[part[0]]
                if len(part) > 1:
                    parts += part[len(part) // 2 :], part[: len(part) // 2]
                elif isinstance(error, RefusedError):
                    raise ChangeError(part[0], error) from error
                elif change.deletes and change.row is not None and self._table.is_referenced:
                    change.deletes = False  # other rows refer to it, and its successor has the same key
                    parts.append(part)
                else:
                    change.reason = str(error)
                    left[part[0]] = change
        return left

    async def _write(self, changes: Sequence[KeyChange]) -> list[KeyChange]:
        for group in grouped([each for each in changes if each.deletes], _deletion):
            await self._database.delete(self._table, group)
        absent: list[KeyChange] = []
        for group in grouped([each for each in changes if each.row is not None], _statement):
            absent += await self._database.write(self._table, group)
        return absent

    async def _exchange(self, changes: dict[str, KeyChange]) -> dict[str, KeyChange]:
        """Apply the changes that conflict only with each other, as when rows swap unique values. Returns the rest."""
        cycle = {identity: change for identity, change in changes.items() if change.row is not None and change.key}
        for _ in range(ROUNDS):
            if len(cycle) < 2:
                break
            failed: dict[str, KeyChange] = {}
            try:
                async with self._database.transaction():
                    failed = await self._halving(await self._vacated(cycle))
                    if failed:
                        raise ConflictError
                return {identity: change for identity, change in changes.items() if identity not in cycle}
            except ConflictError, RefusedError:
                cycle = {identity: change for identity, change in cycle.items() if failed and identity not in failed}
        return changes

    async def _vacated(self, changes: dict[str, KeyChange]) -> dict[str, KeyChange]:
        """Release these rows' UNIQUE values, so that they can be swapped. Returns changes that rewrite the rows."""
        restored: dict[int, KeyChange] = {}
        for group in grouped(list(changes.values()), lambda each: (*each.key, each.is_exact)):
            for change, old in zip(group, await self._database.vacate(self._table, group), strict=True):
                row = ({} if change.deletes else old) | (change.row or {})
                is_whole = bool(old) and not change.deletes
                restored[id(change)] = msgspec.structs.replace(
                    change,
                    row=row,
                    lacks=() if is_whole else change.lacks,
                    is_obsolete=change.is_obsolete and not is_whole,
                )
        return {identity: restored[id(change)] for identity, change in changes.items()}


def _in_order(changes: dict[str, KeyChange]) -> list[list[str]]:
    """Split the changes into consecutive parts, separating keys that may mean the same row, such as "7" and "007".

    The changes within a part are applied in any order, so two for one row must be in different parts.
    """
    parts: list[list[str]] = []
    seen: set[object] = set()
    for identity, change in changes.items():
        key = tuple(map(spelling, change.key.values())) or identity
        if not parts or key in seen:
            parts.append([])
            seen.clear()
        seen.add(key)
        parts[-1].append(identity)
    return parts


def _deletion(change: KeyChange) -> object:
    return tuple(change.key), change.is_exact, change.is_restricted


def _statement(change: KeyChange) -> object:
    return tuple(change.key), tuple(change.row or ()), change.is_exact, bool(change.lacks) or change.is_obsolete
