"""Errors shared by the command line and the backup engine."""

import sys
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import Any

from .errors import OttlaError
from .messages import some_of

SUPER_USER_HINT = "Log in as a super user, or add --secret-file FILE."
SERVERS_OPTION: ContextVar[str] = ContextVar("servers_option", default="")
"""`` --servers ADDRESSES`` if the command line has that. Without it, a printed command would act on another cluster."""


class NotFound(OttlaError):
    """The command names something that does not exist, such as an unknown node or group."""

    code = "OTTLA-NOT-FOUND"


class UsageProblem(OttlaError):
    """The command line is wrong: an option has an invalid value, or options exclude each other."""

    code = "OTTLA-USAGE"


def incomplete(message: str, hint: str = "Find out why: ottla doctor") -> OttlaError:
    """Return the error to raise after printing a partial result. Flushes standard output, so the error comes last."""
    sys.stdout.flush()
    return OttlaError(message, code="OTTLA-INCOMPLETE", hint=hint)


def check_complete(unanswered: Mapping[Any, str], what: str = "transactions", leaderless: Sequence[str] = ()) -> None:
    """Raise OttlaError if a listing may be incomplete, because a node did not respond or a partition has no leader.

    ``unanswered`` has the reasons by node, ``leaderless`` names the partitions, and ``what`` the listed things.
    """
    if unanswered:
        reasons = "; ".join(f"n{node}: {problem.rstrip('.')}" for node, problem in sorted(unanswered.items()))
        raise incomplete(f"{what} may be missing, because not all nodes answered ({reasons}).")
    if leaderless:
        raise incomplete(f"{what} may be missing, because there is no leader of {some_of(leaderless)}.")
