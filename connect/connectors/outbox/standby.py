"""Keeps relayed rows until the standby has them, and releases those that a failover has lost, to be sent again.

A relay may only select, update and delete, so all state is in the rows (``claims``). Batch ids rise, and the newest
batch is the table's *head*. Its stamp names the *owner*, the cluster that gets the rows.

A relay that finds another owner either waits, or *takes the table over*. It compares the batches, newest first, with
the positions in its own cluster, releases those that the cluster lacks, and writes its cluster into the new head. For
example, the table keeps the batches 7, 8 and 9, and the successor has the position 7. Then 8 and 9 are released.

Invariants:

* Each claim, and each step of a takeover, names the head that it expects. So a takeover fences the former owner.
* The owner has all kept batches, unless the head is doubtful. Nothing is claimed while it is.
* A cut divides no transaction, so a cluster has a batch exactly if its relay's position there has reached it.
* One row of the newest pruned batch stays. It stores the owner of an idle table, and shows if lost rows are gone.

A table without any batch has no owner. Whoever relays its first rows keeps them, so the primary still gets them.
"""

import logging
import math
import time
from datetime import UTC, datetime
from itertools import takewhile
from typing import Any

from ottla.client import Client
from ottla.client.spi.origins import NO_SITE

from ...connector import RelaySource
from ...tasks.offsets_topic import topic_to_write
from ...tasks.sites import SiteChanged, TaskSite
from ...tasks.source.cluster_topics import ClusterTopics
from ...tasks.source.decision import TopicState
from ...tasks.source.resolution import PositionStop
from .batches import OutboxTable, Unavailable
from .claims import BatchClaim, Owner, Stamp
from .takeover import positions_of

log = logging.getLogger("ottla.connect")

PRUNE_INTERVAL_S = 1.0


def _adoption(head: BatchClaim) -> dict[str, Any]:
    """Return the position by which `ottla connect resolve` permits taking a table from an unrelated cluster."""
    return (head.sent if head.is_kept else head.withdrawn) | {"adopts": head.stamp and head.stamp.owner.lineage}


class KeptBatches:
    """The kept batches of a table, for one run of a relay. Methods raise Unavailable and SiteChanged."""

    def __init__(self, client: Client, relay: RelaySource, table: OutboxTable) -> None:
        self._client, self._relay, self._table = client, relay, table
        self._prune_s = -math.inf

    async def open(self) -> None:
        """Identify the cluster. This precedes the loading of the position, which thus belongs to the same owner."""
        self._at = at = await TaskSite.of(self._client)
        self._offsets = await self._offsets_state()
        site, origin = at.site, self._offsets.origin if self._offsets else None
        self._copied_from = origin.cluster_id if origin else ""
        history = (origin.generation, origin.time_ms) if origin else (0, 0)
        lineage = site.lineage or at.cluster_id
        self._owner = Owner(lineage, at.cluster_id, site.term, at.is_drill, site.is_provisional, *history)

    async def _offsets_state(self) -> TopicState | None:
        topic = await topic_to_write(self._client, self._relay.connector_name, self._relay.worker_group[1])
        return (await ClusterTopics(self._client).states([topic])).get(topic)

    def stamp(self, head: BatchClaim | None) -> Stamp | None:
        """Return the stamp for the batch after ``head``, or None if neither cluster nor table has had a standby."""
        if head is None and self._at.site == NO_SITE:
            return None
        return Stamp(self._owner, self._table.database, self._at.now_ms())

    async def finish(self, claim: BatchClaim) -> None:
        """Keep or delete a batch that was sent."""
        if claim.stamp is None:
            await self._at.refresh()  # a standby that is not listed after the commit gets the batch with its first cut
        if (stamp := claim.stamp or self.stamp(None)) is None:
            await self._table.delete(claim)
        else:
            sent = stamp._replace(is_sent=True, time_ms=self._at.now_ms())
            await self._table.replace_head(claim, claim._replace(stamp=sent))

    async def prepare(self, head: BatchClaim | None, position: Any) -> bool:
        """Take the table over or prune it, if that is due. Returns False if the head must be read again."""
        await self._check_cluster()
        if head is None or head.stamp is None:
            return True
        if (position or {}).get("adopts") == head.stamp.owner.lineage != self._owner.lineage:
            adopted = head.restamped(owner=self._owner, is_doubtful=False)
            await self._table.replace_head(head, adopted if head.is_kept else await self._table.head(below=head.batch))
            return False
        if not self._owns(head.relay, head.stamp.owner):
            self._check_precedence(head, head.stamp)
        elif not head.stamp.is_doubtful:
            if head.is_kept and head.stamp.database != self._table.database:
                await self._table.replace_head(head, head.restamped(database=self._table.database))
                return False
            return not head.is_kept or await self._prune() != head.batch
        await self._take_over(head.stamp.owner)
        return False

    async def _check_cluster(self) -> None:
        self._at.check()
        if self._at.site.has_successor:
            raise Unavailable(f"the primary: {self._at.site.refusal}")
        if self._offsets is None:
            if await self._offsets_state() is not None:
                raise SiteChanged("its offsets topic is writable now.")
            raise Unavailable("its offsets topic, which is being mirrored or restored")

    def _owns(self, relay: str, owner: Owner) -> bool:
        if relay != self._relay.transactional_id:  # its offsets topic may have another origin
            owner = owner._replace(generation=self._owner.generation, cut_ms=self._owner.cut_ms)
        return owner == self._owner

    def _check_precedence(self, head: BatchClaim, stamp: Stamp) -> None:
        """Raise Unavailable or PositionStop unless this cluster may take the table from the owner in ``stamp``."""
        own, other, table = self._owner, stamp.owner, self._table.name
        if other.is_drill:
            return
        if own.is_drill:
            if stamp.database == self._table.database:
                raise Unavailable(f"a clone of the database: this cluster is in a drill, and {table} is the primary's")
        elif own.lineage != other.lineage:
            if other.cluster_id not in (own.cluster_id, self._copied_from):
                raise PositionStop(
                    f"{table} is relayed to the unrelated cluster {other.cluster_id}.",
                    "The relay can take the table over, and send only the rows that were not relayed there.",
                    [("", _adoption(head))],
                )
        elif own.rank <= other.rank and not (own.term == other.term and self._has_replaced(stamp)):
            raise Unavailable(
                f"the table {table}, which the promoted cluster {other.cluster_id} has taken over in term "
                f"{other.term}. Run the relay there"
            )

    def _has_replaced(self, stamp: Stamp) -> bool:
        """Whether the stamp is from this cluster's own past, or from one that has since become its standby again."""
        other, standbys = stamp.owner.cluster_id, self._at.site.standbys
        is_standby = any(each.cluster_id == other and each.cut_ms > stamp.time_ms for each in standbys)
        return other == self._owner.cluster_id or (is_standby and stamp.owner.is_provisional)

    async def _take_over(self, former: Owner) -> None:
        """Release the batches that this cluster lacks, in steps of a bounded size. Raises PositionStop."""
        positions: dict[str, list[Any]] = {}
        released: list[BatchClaim] = []
        while batches := await self._table.batches(newest_first=True):
            head = batches[0]
            if head.stamp is None or head.stamp.owner != (self._owner if released else former):
                break
            if head.stamp.owner == self._owner and not head.stamp.is_doubtful:
                break  # another relay has finished the takeover, and may have sent more
            for relay in sorted({self._relay.transactional_id, *(each.relay for each in batches)} - positions.keys()):
                positions[relay] = await positions_of(self._client, relay, self._relay)
            self._at.check()
            released += await self._step_back(batches, positions)
        if count := sum(each.is_kept for each in released):
            log.warning(
                "%s sends %d batches of %s again, which were relayed to the cluster %s and are missing here.",
                *(self._relay.connector_name, count, self._table.name, former.cluster_id),
            )

    async def _step_back(self, batches: list[BatchClaim], positions: dict[str, list[Any]]) -> list[BatchClaim]:
        """Release the lost ones of the newest batches, and return them."""
        head = batches[0]
        lost = list(takewhile(lambda each: not each.is_pruned and not self._has(each, positions), batches))
        new = await self._table.head(below=lost[-1].batch) if lost else head
        if new is not None:
            is_missing = not self._has(new, positions)
            new = new.restamped(owner=self._owner, database=self._table.database, is_sent=True, is_doubtful=is_missing)
            if new == head:
                raise self._gone(head)
            if not is_missing and not new.is_pruned:
                new = new.restamped(time_ms=self._at.now_ms())
        await self._table.replace_head(head, new)
        return lost if await self._table.head() == new else []

    def _has(self, claim: BatchClaim, positions: dict[str, list[Any]]) -> bool:
        found = positions.get(claim.relay, [])
        if claim.stamp is not None and claim.is_pruned:
            if not found and claim.stamp.time_ms < self._owner.cut_ms:  # its relay was removed or reset
                return True
            found = found + positions[self._relay.transactional_id]  # which `ottla connect resolve` sets
        return any(map(claim.is_within, found))

    def _gone(self, pruned: BatchClaim) -> PositionStop:
        assert pruned.stamp is not None
        last = datetime.fromtimestamp(pruned.stamp.time_ms // 1000, UTC).isoformat()
        return PositionStop(
            f"after a promotion or restore, this cluster lacks records that were relayed until {last}, and "
            f"{self._table.name} no longer has their rows.",
            "The relay can skip them, and send all later rows.",
            [("", pruned.sent)],
            advice="The former primary may still have them, in its topics or in removed.*.",
        )

    async def _prune(self) -> int | None:
        """Delete some of the oldest batches that all standbys have, and return the id of the last one."""
        if time.monotonic() < self._prune_s:
            return None
        self._prune_s = time.monotonic() + PRUNE_INTERVAL_S
        if (oldest := await self._table.next_to_prune()) is None or not self._is_copied(oldest):
            return None
        if not (copied := list(takewhile(self._is_copied, await self._table.batches()))):
            return None
        await self._table.prune(copied[-1])
        self._prune_s = -math.inf  # there may be more
        return copied[-1].batch

    def _is_copied(self, claim: BatchClaim) -> bool:
        stamp = claim.stamp
        return stamp is not None and stamp.is_sent and (stamp.is_pruned or self._at.is_copied(stamp.time_ms))
