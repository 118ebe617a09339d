"""Totals over the replicas of this broker, for its status and the console. A renewal counts only what has changed.

A replica is either *stale* or *watched*. ``renew`` counts each stale replica again, replaces its earlier share of the
totals, and watches it. The first change of a watched replica makes it stale, and later changes cost nothing:

- its high watermark, its role or its log start offset, which ``Replica.watch_once`` reports,
- the size of its log, which ``PartitionLog.on_change`` reports,
- its ISR, for which the replica manager calls ``note``.
"""

import asyncio
from functools import partial
from typing import NamedTuple

from ottla.common.scheduling import in_turns

from ..metrics.kafka_names import LogSums, TopicSums
from .record_counts import RecordCounts
from .replica import Replica

COUNT_S = 0.1


class _Share(NamedTuple):
    """What one replica has added to the totals."""

    sums: LogSums
    led: bool
    under_replicated: bool


class ReplicaTotals:
    """The totals as of the last ``renew``. ``by_topic`` has the sizes and offsets of each topic."""

    def __init__(self, by_topic: TopicSums, counts: RecordCounts) -> None:
        self.counts = counts
        self.by_topic = by_topic
        self.led = self.under_replicated = self.log_bytes = 0
        self._shares: dict[Replica, _Share] = {}
        self._unstable: dict[Replica, int] = {}  # the records above the last stable offset, if there are any
        self._stale: dict[Replica, None] = {}
        self._uncounted: dict[Replica, None] = {}  # whose logs have to be read to count their records

    @property
    def unstable_records_max(self) -> int:
        """The largest distance between a replica's high watermark and its last stable offset."""
        return max(self._unstable.values(), default=0)

    def note(self, replica: Replica) -> None:
        """Have the next renewal count a replica that is new or has changed."""
        self._stale[replica] = None

    def readable(self, replica: Replica) -> None:
        self.note(replica)

    def forget(self, replica: Replica) -> None:
        """Remove a replica from the totals at once."""
        self.counts.forget(replica)
        self._subtract(replica)

    def _subtract(self, replica: Replica) -> None:
        self._uncounted.pop(replica, None)
        replica.unwatch(self)
        replica.log.on_change = None
        self._stale.pop(replica, None)
        self._unstable.pop(replica, None)
        if (share := self._shares.pop(replica, None)) is not None:
            self._add(replica, share, -1)

    async def renew(self) -> None:
        """Count the stale replicas, yielding to the event loop in between."""
        async for some in in_turns(self._stale):
            for replica in some:
                if replica in self._stale:  # unless it was forgotten, or another renewal has counted it
                    self._count(replica)

    async def count_records(self) -> None:
        """Read logs for up to COUNT_S, so that the totals know which of their offsets are no records."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + COUNT_S
        for replica in list(self._uncounted):
            if loop.time() >= until_s:
                break
            if replica in self._uncounted:
                await self.counts.count(replica, replica.log.log_start_offset, replica.high_watermark, until_s)
            if replica in self._uncounted:
                self._count(replica)
            elif replica not in self._shares:  # it was removed during the read
                self.counts.forget(replica)

    def _count(self, replica: Replica) -> None:
        self._subtract(replica)
        log, leader, high_watermark = replica.log, replica.leader, replica.high_watermark
        replica.watch_once(self)
        log.on_change = partial(self.note, replica)
        if leader is not None and leader.latest_is_known:
            start = log.log_start_offset
            skipped = self.counts.known(replica, start, high_watermark)
            if skipped is None and self.counts.can_count(replica, start, high_watermark):
                self._uncounted[replica] = None
            sums = LogSums(log.size_bytes, high_watermark, start, 1, skipped or 0, skipped is None)
        else:
            sums = LogSums(log.size_bytes, 0, 0, 0)
        is_short = leader is not None and len(leader.isr.committed) < 1 + len(leader.followers) - len(leader.adding)
        share = self._shares[replica] = _Share(sums, leader is not None, is_short)
        self._add(replica, share, 1)
        if unstable := high_watermark - log.last_stable_offset(high_watermark):
            self._unstable[replica] = unstable

    def _add(self, replica: Replica, share: _Share, sign: int) -> None:
        self.led += sign * share.led
        self.under_replicated += sign * share.under_replicated
        self.log_bytes += sign * share.sums.size_bytes
        self.by_topic.add(replica.name.topic, share.sums, sign)
