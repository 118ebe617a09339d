"""The changes that make a cluster match a manifest."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from ottla.client.client import Client

from .document import Table

DATA_LOSS, KEY_MOVES = "--allow-data-loss", "--allow-key-moves"


class Risk(NamedTuple):
    """What a change may destroy, and the flag that allows it."""

    effect: str
    flag: str


class Change(NamedTuple):
    """One step. ``text`` begins with ``+``, ``~`` or ``-``, and ``table`` is the place for its errors."""

    table: Table
    text: str
    execute: Callable[[], Awaitable[object]]
    risk: Risk | None = None


@dataclass(frozen=True, slots=True)
class Plan:
    """The changes found so far, each after those that it depends on. ``prefixes`` are those of ``--prune``."""

    client: Client
    root: Table
    prefixes: tuple[str, ...]
    changes: list[Change] = field(default_factory=list)

    def add(self, table: Table, text: str, execute: Callable[[], Awaitable[object]], risk: Risk | None = None) -> None:
        """Append a change."""
        self.changes.append(Change(table, text.removesuffix(": "), execute, risk))

    def pruned(self, section: str) -> tuple[str, ...]:
        """Return the prefixes to prune, or none if the file lacks the section: a team's file has no ACLs."""
        return self.prefixes if section in self.root.values else ()


def difference(before: Mapping[str, object], after: Mapping[str, object]) -> str:
    """Describe the values that differ, as in ``retention.ms 7d -> 1d, flush=ack``."""

    def shown(value: object) -> str:
        return str(value).lower() if isinstance(value, bool) else str(value) or '""'

    return ", ".join(
        f"{key} {shown(before[key])} -> {shown(after.get(key, 'default'))}"
        if key in before
        else f"{key}={shown(after[key])}"
        for key in {**after, **before}
        if before.get(key) != after.get(key)
    )


def sign(before: object, after: object) -> str:
    """Return the mark of an addition, a change or a removal."""
    return "~" if before and after else "-" if before else "+"
