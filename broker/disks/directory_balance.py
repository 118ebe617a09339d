"""Moves replicas off a full disk to another log directory of the same broker, and keeps new replicas away from it.

The controller sees a broker's disks as one sum, so the broker evens them out itself. One move runs at a time. A move
keeps its target at least DISK_MARGIN below the limit at which replicas leave, so no replica moves back and forth.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import structlog

from ottla.log.directory.manager import LogManager
from ottla.log.environment.storage import Storage
from ottla.raft.controller.balance_planner import DISK_MARGIN, BalancePolicy
from ottla.raft.controller.sessions import BalanceStatus, DirectoryStatus, DiskUsage

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from ..security.audit import Audit
from .directory_moves import DirectoryMoves
from .disk_monitor import MEASURE_S, disk_usage

log = structlog.get_logger(__name__)


class DirectorySpace(NamedTuple):
    """The disk usage of a log directory's file system. ``room_bytes`` is how much replica moves may write there."""

    usage: DiskUsage
    room_bytes: int

    def bytes_above(self, share: float) -> float:
        return self.usage.kept_bytes - share * self.usage.total_bytes

    def share(self) -> float:
        """Return how full the file system is, from 0 to 1."""
        return self.usage.kept_bytes / max(1, self.usage.total_bytes)


def next_directory_move[R](
    spaces: Mapping[Path, DirectorySpace], sizes: Mapping[Path, Mapping[R, int]], limit: float
) -> tuple[R, Path] | None:
    """Choose a move out of a directory that is fuller than the fraction ``limit``. Returns (replica, target) or None.

    ``sizes`` has the replicas that may move, by directory. The smallest one whose move brings its directory down to
    ``limit`` is chosen, or else the largest one that fits a target. Directories of one file system are equally full, so
    nothing moves between them.
    """
    room = {path: min(space.room_bytes, -space.bytes_above(limit - DISK_MARGIN)) for path, space in spaces.items()}
    most = max(room.values(), default=0)
    for source in sorted(spaces, key=lambda path: -spaces[path].share()):
        excess = spaces[source].bytes_above(limit)
        fitting = {replica: size for replica, size in sizes.get(source, {}).items() if 0 < size <= most}
        if excess > 0 and fitting:
            enough = [replica for replica, size in fitting.items() if size >= excess]
            chosen = min(enough, key=fitting.__getitem__) if enough else max(fitting, key=fitting.__getitem__)
            targets = (path for path in spaces if room[path] >= fitting[chosen])
            return chosen, min(targets, key=lambda path: spaces[path].share())
    return None


class DirectoryBalancer:
    """Measures a broker's log directories, and starts moves. The responses to heartbeats drive it."""

    def __init__(self, manager: ReplicaManager, moves: DirectoryMoves, storage: Storage, audit: Audit) -> None:
        self._manager = manager
        self._moves = moves
        self._logs = moves.logs
        self._storage = storage
        self._audit = audit
        self._checking: asyncio.Task[None] | None = None
        self._due_s = 0.0
        self._has_moved = False  # then the next check follows as soon as that move has ended
        self._is_blocked = False

    def report(self) -> DirectoryStatus | None:
        """Return the status of directory balancing for a heartbeat, or None if there is nothing to report."""
        status = DirectoryStatus(self._moves.automatic_count, self._is_blocked)
        return status if any(status) else None

    def poll(self, status: BalanceStatus) -> None:
        """Start a check of the directories every MEASURE_S, and as soon as the last automatic move has ended."""
        now_s = self._manager.clock.monotonic()
        is_due = now_s >= self._due_s or (self._has_moved and self._moves.is_idle)
        if is_due and len(self._logs.managers) > 1 and (self._checking is None or self._checking.done()):
            self._due_s, self._has_moved = now_s + MEASURE_S, False
            self._checking = asyncio.create_task(self._check(status), name="balance-directories")

    async def stop(self) -> None:
        if self._checking is not None:
            self._checking.cancel()
            await asyncio.wait([self._checking])

    async def _check(self, status: BalanceStatus) -> None:
        directories, was_idle = self._logs.healthy, self._moves.is_idle  # during a move, its bytes count twice
        strays = [stray.path for stray in self._logs.strays()]
        try:
            spaces = await self._manager.run_blocking(partial(self._measure, directories, strays))
        except OSError as error:
            log.warning("disk.not_measured", problem=str(error))
            return
        image = self._manager.image
        limit, broker = BalancePolicy.of(image).disk_share, image.brokers.get(self._manager.local)
        self._logs.full = frozenset(each for each in directories if spaces[each.path].bytes_above(limit) > 0)
        may_move = status.mode == "balance" and not status.paused and broker is not None and broker.willing
        self._is_blocked = False
        if not (self._logs.full and may_move and was_idle and self._moves.is_idle):
            return
        if (found := next_directory_move(spaces, self._movable(), limit)) is not None:
            replica, path = found
            self._moves.want(replica, next(each for each in directories if each.path == path), reason="disk")
            self._has_moved = True
            topic, number = replica.name
            detail = f"partition={number} node={self._manager.local} directory={path} reason=disk"
            self._audit.changed("alter", f"topic:{topic}", detail)
        else:
            replicas = self._manager.replicas.values()
            self._is_blocked = any(self._logs.home_of(replica.name) in self._logs.full for replica in replicas)

    def _measure(self, directories: Sequence[LogManager], strays: Collection[Path]) -> dict[Path, DirectorySpace]:
        """Return each directory's disk usage, and its room for moved replicas. Blocks.

        A directory whose disk was just replaced has no room, since it may be a mount point without its disk.
        """
        devices = {each.path: self._storage.disk_space(each.path).device for each in directories}
        spaces = {}
        for each in directories:
            deleting = [stray for stray in strays if devices.get(stray.parent) == devices[each.path]]
            room_bytes = 0 if self._logs.on_probation(each) else each.usable_bytes()
            trash_bytes = sum(it.trash_bytes for it in directories if devices[it.path] == devices[each.path])
            spaces[each.path] = DirectorySpace(
                disk_usage(self._storage, [each.path], deleting, trash_bytes), room_bytes
            )
        return spaces

    def _movable(self) -> dict[Path, dict[Replica, int]]:
        """Return the size of each replica that may be moved automatically, grouped by log directory."""
        sizes: dict[Path, dict[Replica, int]] = {}
        for key, replica in self._manager.replicas.items():
            state, path = self._manager.image.partition(*key), self._logs.path_of(replica.name)
            is_exempt = replica in self._moves.placed or replica in self._moves.problems
            if path is not None and state is not None and not state.reassigning and not is_exempt:
                sizes.setdefault(path, {})[replica] = replica.log.size_bytes
        return sizes
