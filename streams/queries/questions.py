"""Questions for the entries of a store, as workers ask them each other, and the answers."""

from collections.abc import Iterable, Sequence

import msgspec

Span = tuple[bytes, bytes | None]
"""Encoded keys: from the first one up to, but without, the second one. None means all that follow."""
StoreEntry = tuple[bytes, bytes]
"""An encoded key and value."""


class StoreQuery(msgspec.Struct, frozen=True):
    """A choice of entries: those of these partitions, with a key in these spans, and only the first ones.

    With ``of_copies``, they come from copies of other workers' stores, and may be a little old.
    """

    partitions: frozenset[int]
    spans: tuple[Span, ...]
    limit: int
    of_copies: bool = False


class QueryResult(msgspec.Struct, frozen=True):
    """The entries that a worker has, and the partitions in which it has looked. ``lag_ms`` is their age in copies."""

    entries: list[StoreEntry]
    partitions: frozenset[int]
    lag_ms: int = 0


def span_of(key: bytes) -> Span:
    """Return the span of a single key."""
    return key, key + b"\0"


def in_order(entries: Iterable[StoreEntry], spans: Sequence[Span], limit: int) -> list[StoreEntry]:
    """Return the first entries in the order of the spans, and of the keys in each span."""
    present, found = sorted(entries), list[StoreEntry]()
    for begin, end in spans:
        found += [entry for entry in present if begin <= entry[0] and (end is None or entry[0] < end)]
    return found[:limit]
