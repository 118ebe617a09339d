"""What a check of `ottla doctor` reports."""

from typing import NamedTuple

ERROR, WARNING, ADVICE = "error", "warning", "advice"
NAMES_MAX = 5


class DoctorFinding(NamedTuple):
    """A problem of the cluster. ``what`` says what is wrong, and ``then`` is the remedy.

    An ``error`` affects clients now, a ``warning`` may do so later. Even a healthy cluster may get ``advice``.
    """

    severity: str
    what: str
    then: str


def few(names: list[str]) -> str:
    """Join the first NAMES_MAX names, and count the others."""
    shown = ", ".join(names[:NAMES_MAX])
    return shown if len(names) <= NAMES_MAX else f"{shown} and {len(names) - NAMES_MAX} more"


def few_have(names: list[str]) -> str:
    """Return ``few`` of the names, followed by "has" or "have"."""
    return f"{few(names)} {'has' if len(names) == 1 else 'have'}"
