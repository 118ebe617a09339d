"""Moves an open log to another log directory of the node, while it is read and written (KIP-113).

A copy of the log's files follows the log. Then, in one step of the event loop, the copy gets the last bytes and the log
continues in the copy's files. The log remains the same object, so its producers, epochs and readers are not affected.
interrupted_moves.py has the steps on disk.

Invariant: at the switch, the copy has every record in the page cache, and all that count as durable on disk. So the
log is not committed between the copy's last sync and the switch, which delays its acknowledgements.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from ottla.common.clock import Clock
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking

from ..environment.storage import Storage
from ..errors import CorruptLog, LogError, StorageFailed, StorageFull
from ..model import Offset
from ..partition.log_copy import PIECE_BYTES, FileGone, FileList, LogCopy
from ..partition.partition_log import PartitionLog
from .directories import LogDirectories
from .directory_checkpoints import LogOffsets
from .interrupted_moves import FUTURE, ID_BYTES, MOVED, UNDECIDED, MoveNote, remove_note, write_note
from .manager import LogManager

NEAR_BYTES = 16 << 20
"""The switch is tried after a pass that had at most this many bytes to copy."""
LAST_BYTES = 1 << 20
"""Most bytes that the event loop copies at the switch, as many as one append may write."""
LAST_PASSES = 8
"""The most passes, while syncs are held, with which the copy tries to get within LAST_BYTES of the log."""
_END = object()


class MoveUnwanted(Exception):
    """The move has stopped because ``is_wanted`` returned false."""


class LogMove:
    """Moves one open log to another log directory. Its methods raise MoveUnwanted, LogError and OSError.

    Call ``begin``, then ``catch_up`` and ``switch`` until ``has_switched``, then ``confirm``. Always end with
    ``clear_away``. The log must not be removed or quarantined from the start of ``switch`` to the end of ``confirm``.
    """

    def __init__(
        self,
        directories: LogDirectories,
        log: PartitionLog,
        target: LogManager,
        *,
        storage: Storage,
        clock: Clock,
        rng: RandomSource,
        run_blocking: RunBlocking,
        is_wanted: Callable[[], bool],
    ) -> None:
        source = directories.home_of(log.topic_partition)
        assert source is not None
        assert source is not target
        self.has_switched = False
        self._directories = directories
        self._log = log
        self._source = source
        self._target = target
        self._storage = storage
        self._clock = clock
        self._run_blocking = run_blocking
        self._is_wanted = is_wanted
        self._note = MoveNote(rng.token_bytes(ID_BYTES).hex(), *log.topic_partition, log.topic_id)
        self.copy = LogCopy(storage, log.directory, target.path / self._note.name(FUTURE), log.local_start_offset)
        self._unused: Path | None = self.copy.path  # None: the next start must see both directories

    async def begin(self) -> None:
        """Create the directory of the copy."""
        size_bytes = self._log.size_bytes
        await self._run_blocking(lambda: self._create(size_bytes))

    def _create(self, size_bytes: int) -> None:
        check_free_space(self._target, size_bytes)
        self._storage.mkdir(self.copy.path)
        write_note(self._storage, self.copy.path, self._note)
        self._storage.sync_directory(self._target.path)

    async def catch_up(self) -> None:
        """Copy the log in repeated passes, until a pass has at most NEAR_BYTES to copy.

        To spare the disks, it pauses half of the time, but only as long as each pass halves the missing bytes.
        """
        earlier_bytes = math.inf
        while True:
            files = FileList.of(self._log)
            missing_bytes = self.copy.missing_bytes(files)
            pauses = NEAR_BYTES < missing_bytes < earlier_bytes / 2
            if await self._follow(files, durable=True, pauses=pauses) and missing_bytes <= NEAR_BYTES:
                return
            earlier_bytes = missing_bytes

    async def switch(self, high_watermark: Offset) -> None:
        """Try to switch the log to its copy. ``has_switched`` stays false if the log changes too much meanwhile."""
        self._check()
        log, target = self._log, self._target
        cuts, offsets = log.cuts, LogOffsets.of(log, high_watermark)
        try:
            await self._run_blocking(lambda: target.expect(log.topic_partition, offsets))
            with log.syncs_held():
                await self._run_blocking(log.wait_for_syncs)
                files = await self._close_in()
                if files is not None and files.cuts == cuts and not log.is_swapping:
                    self._take_copy(files)
        finally:
            if not self.has_switched and self._unused is not None:
                with suppress(OSError):
                    await self._run_blocking(lambda: target.forget(log.topic_partition))

    async def confirm(self) -> None:
        """Remove ``move.json`` after the switch, so that a restart no longer depends on the source directory."""
        await self._run_blocking(self._confirm)

    async def clear_away(self) -> None:
        """Delete the files that the move has left unused: the source after ``confirm``, or an abandoned copy.

        Raises OSError; the next start then tries again.
        """
        if (unused := self._unused) is not None:
            await self._run_blocking(lambda: self._storage.remove_tree(unused))

    def _check(self) -> None:
        if not self._is_wanted():
            raise MoveUnwanted
        for directory in (self._source, self._target):
            if directory.failed is not None:
                raise StorageFailed(f"{directory.path} has failed: {directory.failed}")

    async def _follow(self, files: FileList, *, durable: bool, pauses: bool = False) -> bool:
        """Bring the copy up to date with ``files``. Returns False if a file was deleted or truncated meanwhile."""
        pieces, piece_bytes = self.copy.follow(files, durable=durable), min(PIECE_BYTES, self.copy.missing_bytes(files))

        def next_piece() -> object:
            check_free_space(self._target, piece_bytes)
            return next(pieces, _END)

        while True:
            self._check()
            began_s = self._clock.monotonic()
            try:
                if await self._run_blocking(next_piece) is _END:
                    return True
            except FileGone as gone:
                if FileList.of(self._log).continues(gone.name, gone.file):
                    raise self._damage(gone) from gone
                return False
            if pauses:
                await asyncio.sleep(self._clock.monotonic() - began_s)

    def _damage(self, gone: FileGone) -> CorruptLog:
        return CorruptLog(f"{self._log.directory / gone.name} is missing, or shorter than it was written")

    async def _close_in(self) -> FileList | None:
        """Sync the copy, then copy new bytes until at most LAST_BYTES are left, and return the log's current files.

        Returns None if the log has changed other than by appends, or if LAST_PASSES passes were not enough.
        """
        files = FileList.of(self._log)
        for number in range(LAST_PASSES):
            if not await self._follow(files, durable=number == 0):
                return None
            earlier, files = files, FileList.of(self._log)
            if not files.only_adds_to(earlier):
                return None
            if self.copy.missing_bytes(files) <= LAST_BYTES:
                return files
        return None

    def _take_copy(self, files: FileList) -> None:
        """Copy the last bytes and switch the log to the copy, in one step of the event loop.

        It blocks the loop for one directory sync, because the log must not change before the switch is durable. If
        records were deleted since ``switch`` began, it also blocks to checkpoint the log start offset.
        """
        self._check()
        log = self._log
        try:
            for _ in self.copy.follow(files, durable=False):
                pass
        except FileGone as gone:
            raise self._damage(gone) from gone
        self._target.expect_start(log.topic_partition, log.log_start_to_checkpoint)
        with ExitStack() as undo:
            opened = [
                undo.enter_context(closing(self._storage.open(self.copy.path / segment.path.name)))
                for segment in log.segments
            ]
            self._decide()
            undo.pop_all()
        self._directories.move_log(log, self._target, opened)
        self.has_switched = True

    def _decide(self) -> None:
        """Give the copy the partition's directory name, then commit the move by renaming the source as ``MOVED``."""
        storage, source = self._storage, self._source
        own_name = self._target.path / str(self._log.topic_partition)
        storage.replace(self.copy.path, own_name)
        self._unused = None
        try:
            with source.guarded():
                storage.replace(self._log.directory, source.path / self._note.name(MOVED))
            with source.guarded(fatal=True):
                storage.sync_directory(source.path)
        except LogError:
            # If the source has failed, it is unknown whether the rename lasts. The log accepts no records then, so both
            # directories stay equal until the next start decides.
            is_undone = source.failed is None
            renamed = self.copy.path if is_undone else self._target.path / self._note.name(UNDECIDED)
            with self._target.guarded(fatal=True):
                storage.replace(own_name, renamed)
            self._unused = renamed if is_undone else None
            raise

    def _confirm(self) -> None:
        with self._target.guarded():
            remove_note(self._storage, self._log.directory)
        with suppress(OSError):  # the source may be full
            self._source.forget(self._log.topic_partition)
        self._unused = self._source.path / self._note.name(MOVED)


def check_free_space(directory: LogManager, size_bytes: int) -> None:
    """Raise StorageFull unless this many bytes fit into the directory above its reserve. Blocks. Raises OSError."""
    usable_bytes = directory.usable_bytes()
    if usable_bytes < size_bytes:
        raise StorageFull(
            f"{directory.path} has {max(0, usable_bytes):,} bytes free above its reserve, and the replica needs "
            f"{size_bytes:,} more; free some space"
        )
