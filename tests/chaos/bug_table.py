"""The list of planted bugs with the rule that each breaks: printed by ``python -m tests.chaos bugs --list``."""

from collections.abc import Iterable

from tests.simulation.planted import BUGS

from .seed_searches import SEARCHES, WHY_NOT


def list_of(names: Iterable[str]) -> str:
    """Return a line for each bug. Those that these tests do not catch come last, with the reason."""
    caught = [name for name in names if SEARCHES[name].is_caught]
    missed = [name for name in names if name not in caught]
    lines = [f"{name:34} {BUGS[name].rule}" for name in caught]
    if missed:
        lines.append(f"\n{len(caught)} are caught. Not caught by these tests:")
        lines += [f"{name:34} {BUGS[name].rule}. {WHY_NOT[name]}" for name in missed]
    return "\n".join(lines)
