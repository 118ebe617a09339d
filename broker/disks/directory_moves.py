"""Moves this broker's replicas between its log directories, one at a time, in the order in which they were requested.

The metadata does not know a broker's log directories, so a move concerns no other node. The requests are in memory
only: a restart ends all moves whose replica has not switched to its copy yet.
"""

import asyncio
from dataclasses import dataclass
from functools import partial
from weakref import WeakKeyDictionary, WeakSet

import structlog

from ottla.common.randomness import RandomSource
from ottla.log.directory.directories import LogDirectories
from ottla.log.directory.log_move import LogMove, MoveUnwanted
from ottla.log.directory.manager import LogManager
from ottla.log.environment.storage import Storage
from ottla.log.errors import LogError
from ottla.log.model import Offset

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager

log = structlog.get_logger(__name__)

RETRY_S = 0.1
"""Pause before another attempt to switch to the copy, if changes of the log have prevented the last one."""


@dataclass(slots=True, eq=False)
class RequestedMove:
    """A requested move of a replica to ``target``. ``move`` is None while it is queued behind other moves."""

    replica: Replica
    target: LogManager
    move: LogMove | None = None
    reason: str = ""  # of an automatic move

    @property
    def copied_bytes(self) -> int:
        """The size of the segments that were copied to the target directory so far."""
        return 0 if self.move is None else self.move.copy.size_bytes

    @property
    def offset_lag(self) -> int:
        """About how many offsets remain to be copied to the target directory."""
        partition_log = self.replica.log
        copied_to = Offset(0) if self.move is None else self.move.copy.end_offset
        return max(0, partition_log.log_end_offset - max(copied_to, partition_log.local_start_offset))


class DirectoryMoves:
    """Moves a broker's replicas between its log directories. ``problems`` says why a replica's last move failed.

    ``placed`` has the replicas whose directory an operator has chosen during this run.
    """

    def __init__(self, manager: ReplicaManager, logs: LogDirectories, storage: Storage, rng: RandomSource) -> None:
        self.logs = logs
        self.problems: WeakKeyDictionary[Replica, str] = WeakKeyDictionary()
        self.placed: WeakSet[Replica] = WeakSet()
        self._is_working = False
        self._manager = manager
        self._storage = storage
        self._rng = rng
        self._requested_moves: dict[Replica, RequestedMove] = {}
        self._wished = asyncio.Event()

    @property
    def is_idle(self) -> bool:
        """Whether no move is queued or running. A move runs until its old files are deleted."""
        return not self._requested_moves and not self._is_working

    @property
    def automatic_count(self) -> int:
        return sum(bool(each.reason) for each in self._requested_moves.values())

    def pending(self, replica: Replica) -> RequestedMove | None:
        """Return the replica's move if it is queued or still copying, or else None."""
        requested_move = self._requested_moves.get(replica)
        return (
            None
            if requested_move is None or (requested_move.move is not None and requested_move.move.has_switched)
            else requested_move
        )

    def want(self, replica: Replica, target: LogManager, *, reason: str = "") -> None:
        """Request a move of the replica to ``target``, and cancel any other. Only automatic moves have a ``reason``."""
        if not reason:
            self.placed.add(replica)
        self.problems.pop(replica, None)
        if (requested_move := self.pending(replica)) is not None and requested_move.target is target:
            return
        self._requested_moves.pop(replica, None)
        if target is not self.logs.home_of(replica.name):
            self._requested_moves[replica] = RequestedMove(replica, target, reason=reason)
            self._wished.set()

    async def run(self) -> None:
        """Delete the files that moves of an earlier run have left. Then execute moves until cancelled."""
        for path in self.logs.unused:
            try:
                await self._manager.run_blocking(partial(self._storage.remove_tree, path))
            except OSError as error:  # the next start tries again
                log.warning("move.files_not_deleted", path=str(path), problem=str(error))
        while True:
            await self._wished.wait()
            self._wished.clear()
            self._is_working = True
            while self._requested_moves:
                await self._fulfil(next(iter(self._requested_moves.values())))
            self._is_working = False

    def _is_wanted(self, requested_move: RequestedMove) -> bool:
        manager, replica = self._manager, requested_move.replica
        in_service = manager.active and manager.high_watermark_of(replica.log) is not None
        return in_service and self._requested_moves.get(replica) is requested_move

    async def _fulfil(self, requested_move: RequestedMove) -> None:
        replica = requested_move.replica
        about = {"partition": str(replica.name), "to": str(requested_move.target.path)}
        try:
            if self._is_wanted(requested_move):
                log.info("move.began", size_bytes=replica.log.size_bytes, **about)
                await self._move(requested_move)
                log.info("move.done", **about)
        except (MoveUnwanted, LogError, OSError) as error:
            if isinstance(error, MoveUnwanted) or not self._is_wanted(requested_move):
                log.info("move.cancelled", **about)
            else:
                self.problems[replica] = f"the move to {requested_move.target.path} has failed: {error}"
                log.error("move.failed", problem=str(error), **about)
            self.logs.wake_flusher()  # a directory may have failed
        if self._requested_moves.get(replica) is requested_move:
            del self._requested_moves[replica]
        try:
            if requested_move.move is not None:
                await requested_move.move.clear_away()
        except OSError as error:  # the next start tries again
            log.warning("move.files_not_deleted", problem=str(error), **about)

    async def _move(self, requested_move: RequestedMove) -> None:
        manager, replica = self._manager, requested_move.replica
        move = requested_move.move = LogMove(
            self.logs,
            replica.log,
            requested_move.target,
            storage=self._storage,
            clock=manager.clock,
            rng=self._rng,
            run_blocking=manager.run_blocking,
            is_wanted=partial(self._is_wanted, requested_move),
        )
        await move.begin()
        while True:
            await move.catch_up()
            await manager.with_directory(replica.name, partial(self._switch, replica, move))
            if move.has_switched:
                return
            await asyncio.sleep(RETRY_S)

    async def _switch(self, replica: Replica, move: LogMove) -> None:
        try:
            await move.switch(replica.high_watermark)
        finally:
            if self._manager.active:
                replica.on_growth(replica)  # repeats the syncs that were held
                self._manager.store_flush_policy(replica)
        if move.has_switched:
            await move.confirm()
