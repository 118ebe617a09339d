"""Finds a moment at which the whole cluster is consistent, while clients go on.

A transaction is in all of its partitions at that moment, or in none: for an instant, no transaction is committed. The
progress of groups is from just before, so that no group has read more than the backup has.
"""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client.errors import OttlaError
from ottla.log.model import ProducerId, TopicIdPartition
from ottla.protocol.backup.requests import DescribedLog, HeldForBackup, HoldForBackupRequest

from .nodes import Nodes

COMMITS_MS = (1_000, 2_000, 4_000, 8_000, 8_000, 8_000)
"""For how long commits may be postponed, in one attempt after the other. A small cluster needs some milliseconds."""
KEEP_MS = 120_000
RENEW_S = 30.0
PAUSE_S = 0.5
TRANSACTIONS = "__transaction_state"

DescribedLogs = dict[TopicIdPartition, DescribedLog]


class ConsistentCut(NamedTuple):
    """The extent of all logs at one moment.

    ``ending`` has the producers whose transactions are committed, although some logs do not have their markers yet.
    """

    logs: DescribedLogs
    ending: frozenset[ProducerId]


class Interrupted(OttlaError):
    """A node has restarted, and may have compacted records that the backup needs."""

    code = "OTTLA-BACKUP-INTERRUPTED"
    retriable = True


class RetentionHold:
    """Lets the nodes keep what the backup has still to copy."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._is_broken = False

    async def choose(self, first: Collection[TopicIdPartition], then: Collection[TopicIdPartition]) -> ConsistentCut:
        """Return a consistent moment. The extent of the logs in ``first`` is from just before it.

        Raises OttlaError.
        """
        problem = ""
        for commits_ms in COMMITS_MS:
            try:
                found = await self._try_to_choose(commits_ms, first, then)
            except OttlaError as error:
                if not error.retriable:
                    raise
                found, problem = None, f" {error}"
            if found is not None:
                return found
            with suppress(OttlaError):
                await self._hold()
            await asyncio.sleep(PAUSE_S)
        raise Interrupted(f"the nodes found no moment without a commit.{problem}", hint="See: ottla doctor")

    async def _try_to_choose(
        self, commits_ms: int, first: Collection[TopicIdPartition], then: Collection[TopicIdPartition]
    ) -> ConsistentCut | None:
        await self._nodes.refresh()
        before = self._coordinators()
        held = await self._hold(commits_ms)
        if not all(each.knows_all for each in held):
            return None
        ending = _ending(held)
        logs = await self._nodes.describe_logs(first)
        logs |= await self._nodes.describe_logs(then)
        held = await self._hold()
        await self._nodes.refresh()
        is_whole = all(each.kept and each.commits_waited and each.knows_all for each in held)
        # A producer that has begun another transaction meanwhile would have that one in some logs.
        is_whole &= ending <= _ending(held)
        if not is_whole or self._coordinators() != before:
            return None
        return ConsistentCut({place: _committed(log, ending) for place, log in logs.items()}, ending)

    def _coordinators(self) -> list[tuple[int | None, int]]:
        """Return the leaders of the partitions that store the state of transactions, with their epochs."""
        found = (topic for topic in self._nodes.topics.values() if topic.name == TRANSACTIONS)
        return [(each.leader, each.leader_epoch) for topic in found for each in topic.partitions]

    async def _hold(self, commits_ms: int = 0) -> list[HeldForBackup]:
        return list((await self._nodes.ask_all(HoldForBackupRequest(KEEP_MS, commits_ms), HeldForBackup)).values())

    async def check(self) -> None:
        """Raise Interrupted if a node may have replaced something since ``choose``."""
        self._is_broken |= not all(each.kept for each in await self._hold())
        if self._is_broken:
            raise Interrupted("a node has restarted while compacted topics were copied.")

    async def renew(self) -> None:
        """Let the nodes go on to keep everything, until cancelled."""
        while True:
            await asyncio.sleep(RENEW_S)
            with suppress(OttlaError):  # a node that comes back says that it has kept nothing
                self._is_broken |= not all(each.kept for each in await self._hold())


def _ending(held: list[HeldForBackup]) -> frozenset[ProducerId]:
    return frozenset(producer for each in held for producer in each.ending)


def _committed(log: DescribedLog, ending: frozenset[ProducerId]) -> DescribedLog:
    """Return the log as if it had the markers of these producers' open transactions, which are committed."""
    left = tuple(each for each in log.uncommitted if each[0] not in ending or each[2] < log.end)
    return replace(log, uncommitted=left)


@asynccontextmanager
async def keeping(nodes: Nodes) -> AsyncIterator[RetentionHold]:
    """Let the nodes keep what they have, until the end of the block."""
    keeping = RetentionHold(nodes)
    renewing = asyncio.create_task(keeping.renew(), name="keep-for-backup")
    try:
        yield keeping
    finally:
        renewing.cancel()
        with suppress(OttlaError):
            await nodes.ask_all(HoldForBackupRequest(0), HeldForBackup)
