"""Feeds a node's ``ClusterClock``, reports its problems, and remembers its time for the next start."""

import math
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import structlog

from ottla.common.cluster_clock import PRECISION_MS, ClusterClock
from ottla.common.scheduling import RunBlocking, next_tick
from ottla.log.environment.storage import Storage
from ottla.log.partition.checkpoint import write_atomically
from ottla.protocol.nodes import ClockProblem
from ottla.raft.controller.sessions import ClockReport, ClockVerdict

log = structlog.get_logger(__name__)

FILE_NAME = "last-time"
"""Has the expiry time of a node that is alone, in decimal milliseconds. Other nodes ask the majority at their start."""
STORE_S = 600.0
GAP_MS_MAX = 86_400_000
"""A longer time between two runs counts as a jump: a node cannot tell a long stop from a wrong clock."""
UNCONFIRMED_TICKS = 10
"""Nodes that start together need a moment to agree, which is no problem to report."""


class ClockWatch:
    """Call ``begin`` before the logs are opened, and then ``run``."""

    def __init__(
        self,
        clock: ClusterClock,
        storage: Storage,
        directory: Path,
        run_blocking: RunBlocking,
    ) -> None:
        self._clock = clock
        self._storage = storage
        self._path = directory / FILE_NAME
        self._run_blocking = run_blocking
        self._unconfirmed_ticks = 0

    def report(self) -> ClockReport:
        return ClockReport(self._clock.local_ms(), self._clock.follows_majority)

    def note(self, verdict: ClockVerdict | None, round_trip_s: float) -> None:
        """Apply the controller's response to a heartbeat."""
        if round_trip_s * 1000 > PRECISION_MS:
            return
        if verdict is None or verdict.is_alone:
            self._clock.set_alone(True)
        elif verdict.time_ms is None:
            self._clock.set_alone(False)
        else:
            self._clock.confirm(verdict.time_ms)

    def begin(self) -> None:
        last_ms = self._last_time_ms() if self._clock.is_alone else None
        self._clock.begin(None if last_ms is None or 0 <= self._clock.now_ms() - last_ms <= GAP_MS_MAX else last_ms)

    def _last_time_ms(self) -> int | None:
        try:
            return int(self._storage.read_bytes(self._path)) if self._storage.exists(self._path) else None
        except (OSError, ValueError) as error:
            log.error("file.damaged", problem=f"{self._path}: {error}", hint="The node writes the file anew.")
            return None

    async def run(self) -> None:
        clock, reported, stored_s = self._clock, "", -math.inf
        while True:
            clock.tick()
            self._unconfirmed_ticks = 0 if clock.is_confirmed else self._unconfirmed_ticks + 1
            problem = self.problem()
            if problem is not None and problem.kind != reported:
                log.warning(f"clock.{problem.kind}", problem=problem.describe("this node"), hint=problem.remedy)
            elif problem is None and reported:
                log.info("clock.trusted")
                stored_s = -math.inf
            reported = "" if problem is None else problem.kind
            if clock.is_alone and clock.monotonic() - stored_s >= STORE_S:
                stored_s = clock.monotonic()
                await self._store(clock.expiry_ms())
            await next_tick(1.0)

    async def _store(self, time_ms: int) -> None:
        try:
            await self._run_blocking(partial(write_atomically, self._storage, self._path, b"%d\n" % time_ms))
        except OSError as error:  # a full disk: with an old time, the next start at most postpones deletions
            log.warning("checkpoint.failed", problem=str(error))

    def problem(self) -> ClockProblem | None:
        clock = self._clock
        if clock.disagrees and not clock.awaits_vote:
            return ClockProblem("skewed", clock.skew_ms)
        if not clock.is_confirmed and self._unconfirmed_ticks >= UNCONFIRMED_TICKS:
            return ClockProblem("unconfirmed", time_ms=clock.local_ms())
        if (jump := clock.untrusted_jump()) is not None:
            return ClockProblem("jumped", *jump)
        return None

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        skew_s, is_untrusted = self._clock.skew_ms / 1000, self.problem() is not None
        yield "ottla_clock_skew_seconds", "How far this node's wall clock is ahead of the cluster time", skew_s
        yield "ottla_clock_untrusted", "1 if this node's clock has jumped, or no majority confirms it", is_untrusted
