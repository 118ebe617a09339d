"""Refuses an exclusion that matches nothing, since a misspelled one publishes what it was meant to keep out."""

import difflib
import re
from collections.abc import Callable, Collection
from functools import lru_cache

_INNER_SEPARATORS = re.compile(r"(?<=[^\W_])[-_ ]+(?=[^\W_])")
_WORD = re.compile(r"[^\W\d_]{4,}")


@lru_cache(maxsize=4096)
def is_misspelling(name: str, other: str) -> bool:
    """Return whether two names are so alike that they can hardly be meant for different things.

    They may differ in letter case and separators, and by one slip: two swapped letters, a doubled one, or a missing
    one within a long name. Other small differences are common between real names, such as county and country.
    """
    short, long = sorted((_INNER_SEPARATORS.sub("", each).casefold() for each in (name, other)), key=len)
    if short == long:
        return name != other
    at = next((at for at, letter in enumerate(short) if letter != long[at]), len(short))
    if len(short) < 4 or not long[at].isalpha():
        return False
    if len(short) == len(long):
        return short[at].isalpha() and short[at:] == long[at : at + 2][::-1] + long[at + 2 :]
    is_doubled, is_inner = at > 0 and long[at] == long[at - 1], 0 < at < len(short) and len(long) >= 8
    return short[at:] == long[at + 1 :] and (is_doubled or is_inner)


def exclusion_problem(
    entry: str, names: Collection[str], matches: Callable[..., bool], *, must_match: bool
) -> tuple[str, str] | None:
    """Return the end of a sentence about an entry that must be refused, and a hint. None if the entry is accepted.

    ``matches`` gets a name, and the flag ``ignores_case``. Unless it ``must_match``, an entry may be meant for
    future names, and is refused only if it would match an existing one but for letter case or a misspelled word.
    """
    if any(matches(name, ignores_case=False) for name in names):
        return None
    if (other := next((name for name in sorted(names) if matches(name, ignores_case=True)), None)) is not None:
        return "matches nothing, because letter case counts.", f"Did you mean {other}?"
    if not must_match:
        words = _WORD.findall(entry)
        for name in sorted(names):
            if (respelled := _respelled(name, words)) != name and matches(respelled, ignores_case=True):
                return "matches nothing, and seems to be misspelled.", f"Did you mean {name}?"
        return None
    closest = "".join(f"The closest name is {name}. " for name in difflib.get_close_matches(entry, names, 1, 0))
    return "matches nothing.", f"{closest}Correct or remove the entry. For a name that is yet to come, use a wildcard."


def _respelled(name: str, words: Collection[str]) -> str:
    """Replace each word of a name by its misspelling among ``words``."""
    return _WORD.sub(lambda found: next((each for each in words if is_misspelling(each, found[0])), found[0]), name)
