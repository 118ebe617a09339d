"""Finds the cluster time from the wall clocks that brokers report in their heartbeats. No I/O.

Each machine has one vote, since its processes share a clock. The controller's own wall clock counts like any other: it
relates the reports to each other only by its monotonic clock. common/cluster_clock.py explains the use of the result.
"""

import math
from collections.abc import Collection, Mapping
from statistics import median_low
from typing import NamedTuple

from ottla.common.cluster_clock import PRECISION_MS, SKEW_MS_MAX
from ottla.log.model import BrokerId

from ..metadata.image import Broker
from .sessions import ClockReport, ClockVerdict

COUNT_S = 0.2
"""While no clock changes, a count is reused for so long, so that a heartbeat's cost does not grow with the cluster."""
BACKLOG_S = 1.0
"""After a pause of this process, the heartbeats that have waited for it arrive within this time."""


class _Vote(NamedTuple):
    origin_ms: int | None  # the broker's wall clock minus this node's monotonic clock; None if it has sent none
    at_s: float
    follows_majority: bool


class ClockVotes:
    """The reports of the last ``session_s``. Times are the caller's monotonic seconds."""

    def __init__(self, session_s: float) -> None:
        self._session_s = session_s
        self._votes: dict[BrokerId, _Vote] = {}
        self._noted_s = math.inf
        self._backlog_until_s = self._counted_s = -math.inf
        self._origin_ms: int | None = None
        self._is_alone = False

    def note(self, broker_id: BrokerId, report: ClockReport | None, now_s: float) -> None:
        if now_s - self._noted_s > self._session_s:
            self._backlog_until_s = now_s + BACKLOG_S
        self._noted_s = now_s
        if now_s < self._backlog_until_s:
            return
        origin_ms, last = None if report is None else report.time_ms - int(now_s * 1000), self._votes.get(broker_id)
        if last is None or abs((last.origin_ms or 0) - (origin_ms or 0)) > PRECISION_MS:
            self._counted_s = -math.inf
        self._votes[broker_id] = _Vote(origin_ms, now_s, report is not None and report.follows_majority)

    def verdict(self, brokers: Mapping[BrokerId, Broker], voters: Collection[int], now_s: float) -> ClockVerdict:
        if now_s - self._counted_s >= COUNT_S:
            self._count(brokers, voters, now_s)
        return ClockVerdict(None if self._origin_ms is None else self._origin_ms + int(now_s * 1000), self._is_alone)

    def _count(self, brokers: Mapping[BrokerId, Broker], voters: Collection[int], now_s: float) -> None:
        self._counted_s = now_s
        votes = self._votes = {key: vote for key, vote in self._votes.items() if now_s - vote.at_s <= self._session_s}
        # Silent members count, or the first to report to a new controller would be a majority.
        members = {*map(BrokerId, voters), *votes, *(key for key, each in brokers.items() if not each.fenced)}
        machines: dict[str | int, list[int]] = {}
        for member in members:
            machine = (member in brokers and brokers[member].machine) or member
            if member not in votes:
                machines.setdefault(machine, [])
            elif (origin_ms := votes[member].origin_ms) is not None:
                machines.setdefault(machine, []).append(origin_ms)
        self._is_alone = len(machines) == 1
        self._origin_ms = _of_majority([median_low(each) for each in machines.values() if each], len(machines))
        if self._origin_ms is None:  # the last majority decides a tie, as between two of three nodes
            earlier = [vote.origin_ms or 0 for vote in votes.values() if vote.follows_majority]
            self._origin_ms = _of_majority(earlier, len(earlier))


def _of_majority(times: Collection[int], electorate: int) -> int | None:
    """Return the median if most of the electorate agree with it. Any majority that agrees includes the median."""
    median = median_low(times) if times else 0
    return median if 2 * sum(abs(each - median) <= SKEW_MS_MAX for each in times) > electorate else None
