"""Ends a command with an error if it has done only a part of its work, or has seen only a part of the cluster."""

import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from ottla.client.errors import OttlaError
from ottla.log.model import BrokerId

if TYPE_CHECKING:
    from ottla.client.client import Client

NAMES_MAX = 3


def incomplete(message: str, hint: str = "Find out why: ottla doctor") -> OttlaError:
    """Return the error to raise after a partial result, which is flushed so that it precedes the message."""
    sys.stdout.flush()
    return OttlaError(message, code="OTTLA-INCOMPLETE", hint=hint)


def check_complete(
    unanswered: Mapping[BrokerId, str], what: str = "transactions", leaderless: Sequence[str] = ()
) -> None:
    """Raise OttlaError if a node did not respond, or if a partition that has some of the rows has no leader.

    ``unanswered`` has the reasons by node, and ``what`` names the rows.
    """
    if unanswered:
        reasons = "; ".join(f"n{node}: {problem.rstrip('.')}" for node, problem in sorted(unanswered.items()))
        raise incomplete(f"{what} may be missing, because not all nodes answered ({reasons}).")
    if leaderless:
        raise incomplete(f"{what} may be missing, because there is no leader of {some_of(leaderless)}.")


def check_partitions(topic: str, numbers: Sequence[int], what: str) -> None:
    """Raise OttlaError if ``what`` is unknown for these partitions."""
    if numbers:
        raise incomplete(f"the {what} of {some_of([f'{topic}-{number}' for number in numbers])} are unknown.")


async def leaderless_partitions(client: "Client", topic: str | None = None) -> list[str]:
    """Return the partitions without a leader, of one topic or of all. Their content is unknown."""
    topics = [known for known in await client.admin.list_topics() if topic in (None, known.name)]
    return [f"{known.name}-{state.partition}" for known in topics for state in known.partitions if state.leader is None]


def some_of(names: Sequence[str]) -> str:
    """Return the first names, and the number of the others."""
    more = f" and {len(names) - NAMES_MAX:,} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more
