"""Waits at the start until the node has all metadata, and reports what it waits for."""

import asyncio
from collections.abc import Callable

from .components import Components
from .shutdown import NO_QUORUM_S


async def catch_up(parts: Components, tell: Callable[[str], None]) -> None:
    """Apply all metadata that was committed at the start, since it says which logs belong to this node.

    If this takes long, ``tell`` gets the reason, and again when it changes.
    """
    reporting = asyncio.create_task(_report(parts, tell), name="report-waiting")
    try:
        await parts.wait_applied(await parts.channel.commit_index())
    finally:
        reporting.cancel()


async def _report(parts: Components, tell: Callable[[str], None]) -> None:
    told = ""
    while True:
        await asyncio.sleep(NO_QUORUM_S)
        if (now := parts.channel.refusal or _without_quorum(parts)) != told:
            told = now
            tell(now)


def _without_quorum(parts: Components) -> str:
    others = [f"{voter.host}:{voter.port}" for number, voter in parts.voters.items() if number != parts.node_id]
    return f"OTTLA-NO-QUORUM: waiting for a majority of the voters; the others are {', '.join(others)}"
