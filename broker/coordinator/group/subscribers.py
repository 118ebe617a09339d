"""The members of a group by their subscriptions, so that work on the subscribed topics is not repeated. No I/O."""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator

from ottla.protocol.topic_patterns import matching

SubscribedTopics = tuple[tuple[str, ...], str | None]
"""Sorted topic names, and a regular expression or None."""


class Subscribers:
    """The distinct subscriptions of a group, each with its members. Immutable."""

    __slots__ = ("_entries",)

    def __init__(self, entries: dict[SubscribedTopics, tuple[tuple[str, ...], frozenset[str]]] | None = None) -> None:
        self._entries = entries or {}  # the value repeats the key's names, so that members can share that object

    def __iter__(self) -> Iterator[tuple[SubscribedTopics, frozenset[str]]]:
        """Yield each subscription with the ids of its members."""
        return ((subscribed, members) for subscribed, (_, members) in self._entries.items())

    def changed(self, member_id: str, before: SubscribedTopics | None, now: SubscribedTopics | None) -> "Subscribers":
        """Return these subscribers with another subscription of one member. None stands for no member."""
        entries = dict(self._entries)
        if before is not None:
            names, members = entries.pop(before)
            if others := members - {member_id}:
                entries[names, before[1]] = names, others
        if now is not None:
            names, members = entries.get(now, (now[0], frozenset()))
            entries[now] = names, members | {member_id}
        return Subscribers(entries)

    def shared_names(self, subscribed: SubscribedTopics) -> tuple[str, ...]:
        """Return the one copy of a present subscription's names."""
        return self._entries[subscribed][0]

    def names(self, matches: Callable[[str], tuple[str, ...]]) -> set[str]:
        """Return the topics to which any member subscribes, by name or by regular expression."""
        return set().union(
            *(each for names, regex in self._entries for each in (names, matches(regex) if regex else ()))
        )

    def read_any(self, topics: Collection[str]) -> bool:
        """Return whether a member subscribes to one of these topics."""
        return any(
            any(_has(names, topic) for topic in topics) or (regex and matching(regex, topics))
            for names, regex in self._entries
        )


def _has(names: tuple[str, ...], name: str) -> bool:
    at = bisect_left(names, name)
    return at < len(names) and names[at] == name
