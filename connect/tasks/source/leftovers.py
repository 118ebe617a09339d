"""Decides whether a removed source keeps its external resources, such as a replication slot, and describes them."""

import asyncio
from contextlib import suppress

from ottla.client import Client

from ...connector import Source
from ..calls import call
from ..sites import TaskSite
from .offset_store import records_in_group
from .other_groups import has_left, positions_elsewhere

TIMEOUT_S = 5.0


async def reason_to_keep(client: Client, source: Source, name: str, group: str, offsets: str) -> str:
    """Return why a removed source's resources must be kept, or "" if they can be dropped.

    They are kept if they may belong to a source of the same name in another worker group, or at the primary.
    """
    if (await TaskSite.of(client)).is_drill:
        return "this cluster is in a drill"
    async for other, positions in positions_elsewhere(client, name, offsets):
        if any(map(source.shares_resources, positions)):
            return f"{name} has positions in the worker group {other}"
    if not source.stored_positions:  # the user may not see all groups. The tombstones of a reset show that it ran here
        copies = await records_in_group(client, name, offsets)
        if not copies or has_left(name, copies):
            return f"{name} has no positions in the worker group {group}"
    return ""


async def what_stays(source: Source, reason: str) -> str:
    """Return a warning that a removed source's replication slot or the like is kept, or "" if it has none."""
    found: str | None = None
    with suppress(Exception):  # an unreachable system must not fail a removal that changes nothing there
        async with asyncio.timeout(TIMEOUT_S):
            found = await call(source.describe_resources)
    if found is None:
        found = "A replication slot or session that it has there stays."
    return found and f"{reason}, so nothing is dropped in the other system. {found}"
