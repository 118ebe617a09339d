"""Feeds a node's ``ClusterClock``, reports its problems, and remembers its time for the next start."""

import asyncio
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import structlog

from ottla.common.cluster_clock import NOTHING_EXPIRES, PRECISION_MS, ClusterClock
from ottla.common.scheduling import RunBlocking, next_tick
from ottla.common.tasks import wait_at_most
from ottla.log.environment.storage import Storage
from ottla.log.partition.checkpoint import write_atomically
from ottla.protocol.nodes import ClockProblem
from ottla.raft.controller.sessions import ClockReport, ClockVerdict

from ..diagnosis.advice import clock_remedy, clock_text

log = structlog.get_logger(__name__)

FILE_NAME = "last-time"
"""Has the expiry time of this node in decimal milliseconds, so that a restart does not hide a jump of the time."""
STORE_S = 600.0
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
        self._is_trusted_again = asyncio.Event()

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
        self._clock.begin(self._last_time_ms())

    def _last_time_ms(self) -> int | None:
        try:
            return int(self._storage.read_bytes(self._path)) if self._storage.exists(self._path) else None
        except (OSError, ValueError) as error:
            log.error("file.damaged", problem=f"{self._path}: {error}", hint="The node writes the file anew.")
            return None

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:  # a disk that hangs must not stop the ticks
            tasks.create_task(self._tick_forever())
            tasks.create_task(self._store_forever())

    async def _tick_forever(self) -> None:
        clock, reported = self._clock, ""
        while True:
            clock.tick()
            self._unconfirmed_ticks = 0 if clock.is_confirmed else self._unconfirmed_ticks + 1
            problem = self.problem()
            if problem is not None and problem.kind != reported:
                log.warning(
                    f"clock.{problem.kind}", problem=clock_text(problem, "this node"), hint=clock_remedy(problem)
                )
            elif problem is None and reported:
                log.info("clock.trusted")
                self._is_trusted_again.set()
            reported = "" if problem is None else problem.kind
            await next_tick(1.0)

    async def _store_forever(self) -> None:
        while True:
            self._is_trusted_again.clear()
            if (time_ms := self._clock.expiry_ms()) == NOTHING_EXPIRES:
                await next_tick(1.0)
            else:
                await self._store(time_ms)
                await wait_at_most(STORE_S, self._is_trusted_again.wait())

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
