"""Measures this node's disk usage and replica sizes, from which the controller plans automatic reassignments."""

import asyncio
import heapq
from collections.abc import Sequence
from contextlib import closing, suppress
from operator import itemgetter
from pathlib import Path

import structlog

from ottla.common.scheduling import RunBlocking
from ottla.log.directory.directories import LogDirectories
from ottla.log.environment.storage import Storage
from ottla.raft.controller.sessions import SIZES_MAX, DiskUsage, ReplicaSizes

from ..replication.replica_manager import ReplicaManager

log = structlog.get_logger(__name__)

MEASURE_S = 10.0


class DiskMonitor:
    """Measures disk usage and replica sizes for the next heartbeat. Heartbeat responses trigger it, not a timer."""

    def __init__(
        self, manager: ReplicaManager, logs: LogDirectories, storage: Storage, run_blocking: RunBlocking
    ) -> None:
        self._manager = manager
        self._logs = logs
        self._storage = storage
        self._run_blocking = run_blocking
        self._usage: DiskUsage | None = None
        self._sizes: ReplicaSizes | None = None
        self._measuring: asyncio.Task[None] | None = None
        self._due_s = 0.0

    def report(self) -> tuple[DiskUsage | None, ReplicaSizes | None]:
        """Return the last disk usage and replica sizes. Each measurement of sizes is returned only once."""
        sizes, self._sizes = self._sizes, None
        return self._usage, sizes

    def poll(self, *, with_sizes: bool) -> None:
        """Start to measure the disks every MEASURE_S, or at once if the controller wants the replicas' sizes."""
        now_s = self._manager.clock.monotonic()
        is_due = now_s >= self._due_s or (with_sizes and self._sizes is None)
        if is_due and (self._measuring is None or self._measuring.done()):
            self._due_s = now_s + MEASURE_S
            self._measuring = asyncio.create_task(self._measure(with_sizes), name="measure-disks")

    async def stop(self) -> None:
        if self._measuring is not None:
            self._measuring.cancel()
            await asyncio.wait([self._measuring])

    async def _measure(self, with_sizes: bool) -> None:
        sizes = self._replica_sizes() if with_sizes else None
        paths = [manager.path for manager in self._logs.healthy]
        strays = [stray.path for stray in self._logs.strays()]
        trash_bytes = sum(manager.trash_bytes for manager in self._logs.healthy)
        try:
            self._usage = await self._run_blocking(lambda: disk_usage(self._storage, paths, strays, trash_bytes))
        except OSError as error:
            log.warning("disk.not_measured", problem=str(error))
            self._usage = None
        self._sizes = sizes or self._sizes

    def _replica_sizes(self) -> ReplicaSizes:
        sizes = [(*key, replica.log.size_bytes) for key, replica in self._manager.replicas.items()]
        largest = heapq.nlargest(SIZES_MAX, sizes, key=_SIZE)
        rest_bytes = sum(map(_SIZE, sizes)) - sum(map(_SIZE, largest))
        return ReplicaSizes(self._manager.image.index, largest, rest_bytes // max(1, len(sizes) - len(largest)))


_SIZE = itemgetter(2)


def disk_usage(
    storage: Storage, directories: Sequence[Path], strays: Sequence[Path], trash_bytes: int = 0
) -> DiskUsage:
    """Return the usage of these directories' file systems, and of logs that await deletion. Blocks. Raises OSError."""
    spaces = {space.device: space for space in map(storage.disk_space, directories)}.values()
    deleting = trash_bytes
    for stray in strays:
        with suppress(FileNotFoundError):  # it is being deleted
            for name in storage.listdir(stray):
                if name.endswith(".log"):
                    with closing(storage.open(stray / name)) as file:
                        deleting += file.size()
    return DiskUsage(sum(each.total_bytes for each in spaces), sum(each.free_bytes for each in spaces), deleting)
