"""Refuses an exclusion that matches nothing, since a misspelled one publishes what it was meant to keep out."""

import difflib
from collections.abc import Callable, Collection


def exclusion_problem(
    entry: str, names: Collection[str], matches: Callable[..., bool], *, must_match: bool
) -> tuple[str, str] | None:
    """Return the end of a sentence about an entry that must be refused, and a hint. None if the entry is accepted.

    ``matches`` gets a name, and the flag ``ignores_case``. Unless it ``must_match``, an entry may be meant for
    future names, and is refused only if it differs from an existing one by letter case.
    """
    if any(matches(name, ignores_case=False) for name in names):
        return None
    if (other := next((name for name in sorted(names) if matches(name, ignores_case=True)), None)) is not None:
        return "matches nothing, because letter case counts.", f"Did you mean {other}?"
    if not must_match:
        return None
    closest = "".join(f"The closest name is {name}. " for name in difflib.get_close_matches(entry, names, 1, 0))
    return "matches nothing.", f"{closest}Correct or remove the entry. For a name that is yet to come, use a wildcard."
