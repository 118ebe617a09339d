"""Measures the syncs of the quorum's log. No change of the metadata is faster than they are."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from ottla.log.environment.clock import Clock
from ottla.log.environment.run_blocking import RunBlocking
from ottla.raft.consensus.wal import WriteAheadLog

from .metrics import LatencyHistogram

T = TypeVar("T")


def timing_syncs(run_blocking: RunBlocking, clock: Clock, taken: LatencyHistogram) -> RunBlocking:
    """Return ``run_blocking``, which also counts each sync of the quorum's log in ``taken``.

    The same thread writes snapshots. They take longer on a healthy disk, and are not counted.
    """

    def run(call: Callable[[], T]) -> Awaitable[T]:
        if getattr(call, "__func__", None) is not WriteAheadLog.sync_file:
            return run_blocking(call)

        def timed() -> T:
            began_s = clock.monotonic()
            result = call()
            taken.observe(clock.monotonic() - began_s)
            return result

        return run_blocking(timed)

    return run
