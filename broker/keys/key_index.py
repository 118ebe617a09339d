"""The key index of one replica: for each key, the offsets of its records.

It is a log-structured merge tree. The entries of the newest records are in memory, in the *tail*. A full tail is
written as a run (log/segment/key_runs.py), and runs of similar sizes are merged in the background. Every replica builds
its own index from its log, up to the log end offset, so a new leader has little left to read.

An entry is only a candidate: its record may be uncommitted or aborted, or compaction may have removed it. So
``lookups.py`` checks each entry against the log.

| event                               | effect                                                                   |
|-------------------------------------|--------------------------------------------------------------------------|
| the log is truncated, or is opened  | the tail is dropped, as are runs whose last leader epoch the log lacks   |
| a run is damaged                    | it and all later runs are dropped, and their records are indexed again   |
| retention or compaction halve a log | a new index is built beside this one, and then replaces it               |
| the log moves, or the topic grew    | everything is indexed again                                              |

Invariants:

* The runs and the tail are contiguous. They have an entry for each record with a key from the log start offset to
  ``end``, and for no other record than those that this log has or had at these offsets.
* No entry is read unless its CRC is right.
* A result of work in the executor is used only if ``_version`` is still the one at which that work began.
"""

import asyncio
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, count, islice
from pathlib import Path
from typing import Any, TypeVar

import structlog

from ottla.common.clock import Clock
from ottla.common.scheduling import RunBlocking, TurnLimit
from ottla.log.batch.records import whole_batches_in
from ottla.log.environment.storage import File, Storage
from ottla.log.errors import CorruptBatch, CorruptLog, LogError
from ottla.log.model import Offset
from ottla.log.segment.key_entries import (
    DIGEST_BYTES,
    ENTRY,
    BatchKeys,
    digest_of,
    sorted_entries,
    split_entries,
)
from ottla.log.segment.key_runs import (
    SUFFIX,
    DamagedRun,
    IndexEntry,
    KeyRun,
    RunExtent,
    RunSearch,
    merged_extent,
    merged_pieces,
    read_pieces,
    read_run,
    write_run,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.key_hash import misplaced_keys
from ottla.protocol.keys import FINGERPRINT_BYTES

from ..errors import ApiError
from ..replication.replica import Replica
from ..resources.background_tasks import BackgroundTasks

log = structlog.get_logger(__name__)

T = TypeVar("T")

READ_BYTES = 128 << 10
RECORDS_PER_TURN = 5_000
"""The records that all indexes of a node decode in one turn of the event loop. Each takes about a microsecond."""
BATCH_COST = 10
"""The overhead of a batch, counted as this many records against RECORDS_PER_TURN."""
TAIL_ENTRIES, ALL_TAILS_ENTRIES = 16_384, 500_000
TAIL_LOG_BYTES, ALL_TAILS_LOG_BYTES = 32 << 20, 512 << 20
"""A tail is also written if its records have this size, because a node reads them again after a restart."""
TAILS_MAX = 3
"""While runs cannot be written fast enough, indexing stops at so many full tails."""
MERGED_MIN = 4
STALE_BYTES_MIN = 4 << 20
OPEN_RUNS_MAX = 32
PIECES_PER_CALL = 8
WAIT_S_MIN, RETRY_S, LONG_S = 0.001, 1.0, 86_400.0
_ANY_KEY = b""
"""Takes the place of a digest for those who wait for all keys."""


@dataclass(slots=True)
class IndexContext:
    """What the indexes of a node share. ``count`` is the number of indexes, among which the memory is divided."""

    storage: Storage
    clock: Clock
    run_blocking: RunBlocking
    tasks: BackgroundTasks
    count: int = 0
    indexed_records: int = 0
    damaged_runs: int = 0
    turns: TurnLimit = field(default_factory=lambda: TurnLimit(RECORDS_PER_TURN))
    open_runs: OrderedDict[Path, File] = field(default_factory=OrderedDict)  # the one used last is at the end

    def search(self, run: KeyRun) -> RunSearch:
        """Return a reader for a run's file, which is valid until the next call. Raises OSError."""
        if (file := self.open_runs.get(run.path)) is None:
            if len(self.open_runs) >= OPEN_RUNS_MAX:
                self.open_runs.popitem(last=False)[1].close()
            file = self.open_runs[run.path] = self.storage.open(run.path)
        self.open_runs.move_to_end(run.path)
        return RunSearch(run, file)

    def close(self, paths: Iterable[Path]) -> None:
        for path in paths:
            if (file := self.open_runs.pop(path, None)) is not None:
                file.close()

    def remove(self, paths: Iterable[Path]) -> None:
        """Delete files in the background. A file that cannot be deleted is tried again when its index is loaded."""

        def remove_all() -> None:
            for path in doomed:
                with suppress(OSError):
                    self.storage.remove(path)

        async def remove() -> None:
            await self.run_blocking(remove_all)

        if doomed := list(paths):
            self.close(doomed)
            self.tasks.begin(remove(), "remove-key-runs")

    async def run_steps(self, steps: Iterator[object]) -> None:
        """Run blocking ``steps`` in several executor calls, so that the disk work of logs can run in between."""
        while await self.run_blocking(lambda: len(list(islice(steps, PIECES_PER_CALL)))):
            pass


def files_in(storage: Storage, directory: Path) -> list[Path]:
    """Return the files of the key index in a log's directory. Blocks. Raises OSError."""
    return [directory / name for name in storage.listdir(directory) if name.endswith(SUFFIX)]


def _offset_at(entries: bytes | bytearray, at: int) -> int:
    return int(ENTRY.unpack_from(entries, at)[1])


class KeyIndex:
    """The key index of one replica. ``end`` is the first offset that is not indexed yet."""

    def __init__(self, replica: Replica, context: IndexContext, serials: Iterator[int] | None = None) -> None:
        """For a rebuild, ``serials`` continues the old index's file numbers, and no existing runs are loaded."""
        self.replica = replica
        self.end = replica.log.log_start_offset
        self._waiters: dict[bytes, dict[asyncio.Event, None]] = {}  # by the digest of their key
        self.problem = ""  # why the last read or write has failed
        self._context = context
        self._serials = serials  # None until the runs are loaded
        self._runs: list[KeyRun] = []
        self._tail = bytearray()  # entries in the order of their offsets
        self._tail_start, self._tail_log_bytes, self._misplaced = self.end, 0, -1
        self.marker_end = 0  # the offset behind the last transaction marker that was indexed
        self._flushed, self._flushed_start = b"", self.end  # the previous tail, kept while ``changed_keys`` is in use
        self._is_followed = False  # ``changed_keys`` was called since the last flush
        self._unfinished: BatchKeys | None = None  # the batch that contains ``end``
        self._seen = self._log_state()
        self._version = 0
        self._step_left = 0  # the records that the current step may still decode
        self._work: dict[str, asyncio.Task[None]] = {}  # by its kind, of which a merge and a rebuild are one
        self._is_closed = False

    @property
    def size_bytes(self) -> int:
        return sum(run.extent.entries for run in self._runs) * ENTRY.size

    @property
    def misplaced(self) -> Offset | None:
        """The offset of the last record whose key belongs to another partition, or None if there is none."""
        offset = max([self._misplaced, *(run.extent.misplaced for run in self._runs)])
        return Offset(offset) if offset >= self.replica.log.log_start_offset else None

    def close(self, *, removes: bool) -> None:
        """Cancel the background work, and make waiting lookups fail. With ``removes``, also delete the files."""
        self._is_closed = True
        for task in self._work.values():
            task.cancel()
        (self._context.remove if removes else self._context.close)(run.path for run in self._runs)
        self._wake(self._waiters)

    # --- lookups -----------------------------------------------------------------------------------------------------

    async def before(self, digest: bytes, offset: int | None, until_s: float) -> IndexEntry | None:
        """Return a key's last entry below ``offset``, or None. ``digest`` identifies the key. Raises ApiError.

        Without an offset, the whole log is searched, including records that are appended during the call.
        """
        return await self._look_up(
            offset, until_s, lambda: self._before(digest, self.end if offset is None else offset)
        )

    async def between(self, digest: bytes, offsets: range, limit: int, until_s: float) -> list[IndexEntry]:
        """Return a key's first ``limit`` entries within ``offsets``. ``digest`` identifies the key. Raises ApiError."""

        def find() -> list[IndexEntry]:
            start = max(offsets.start, self.replica.log.log_start_offset)
            runs = (run for run in self._runs if run.extent.end > start)
            entries = chain.from_iterable(self._since_in(run, digest, start) for run in runs)
            found = islice(chain(entries, self._since_in_tail(digest, start)), limit)
            return [entry for entry in found if entry.offset < offsets.stop]

        return await self._look_up(offsets.stop, until_s, find)

    async def _look_up(self, end: int | None, until_s: float, find: Callable[[], T]) -> T:
        def attempt() -> tuple[T] | None:
            self._follow_log()
            return (find(),) if self._covers(end) else None

        while True:
            if self._is_closed or not self._covers(end):
                await self.reach(end, until_s)
            with suppress(DamagedRun):  # the run is gone now
                if (found := await self.replica.loader.read(attempt)) is not None:
                    return found[0]

    def _before(self, digest: bytes, offset: int) -> IndexEntry | None:
        found, at = None, len(self._tail)
        while found is None and (at := self._tail.rfind(digest, 0, at)) >= 0:
            if not at % ENTRY.size and (entry := self._tail_entry(at)).offset < offset:
                found = entry
            at += len(digest) - 1
        for run in reversed(self._runs):
            if found is None and run.extent.start < offset:
                try:
                    found = self._context.search(run).before(digest, offset)
                except (DamagedRun, OSError) as error:
                    raise self._discard(run, error) from error
        return found if found is not None and found.offset >= self.replica.log.log_start_offset else None

    def _since_in(self, run: KeyRun, digest: bytes, offset: int) -> Iterator[IndexEntry]:
        try:
            yield from self._context.search(run).since(digest, offset)
        except (DamagedRun, OSError) as error:
            raise self._discard(run, error) from error

    def _since_in_tail(self, digest: bytes, offset: int) -> Iterator[IndexEntry]:
        at = -1
        while (at := self._tail.find(digest, at + 1)) >= 0:
            if not at % ENTRY.size and (entry := self._tail_entry(at)).offset >= offset:
                yield entry

    def _tail_entry(self, at: int) -> IndexEntry:
        return IndexEntry(*ENTRY.unpack_from(self._tail, at)[1:])

    def changed_keys(self, start: int) -> bytes | None:
        """Return the fingerprints of the keys from ``start`` to ``end``, or None if the memory lacks some of them."""
        self._is_followed = True
        if not self._flushed_start <= start <= self.end:
            return None
        found = set()
        for entries in (self._flushed, self._tail):
            places = range(0, len(entries), ENTRY.size)
            first = bisect_left(places, start, key=partial(_offset_at, entries))
            found |= {bytes(entries[at : at + FINGERPRINT_BYTES]) for at in places[first:]}
        return b"".join(sorted(found))

    @contextmanager
    def watching(self, key: bytes | None) -> Iterator[asyncio.Event]:
        """Yield an event that is set whenever a key may have a new value, or the partition a new leader.

        None stands for all keys.
        """
        digest, event = _ANY_KEY if key is None else digest_of(key), asyncio.Event()
        self._waiters.setdefault(digest, {})[event] = None
        self.replica.watch(self)
        try:
            yield event
        finally:
            del self._waiters[digest][event]
            if not self._waiters[digest]:
                del self._waiters[digest]
            if not self._waiters:
                self.replica.unwatch(self)

    def readable(self, replica: Replica) -> None:
        if replica.leader is None:
            self._wake(self._waiters)
        elif not self._is_closed:
            self._begin("watch", lambda: self.reach(None, self._context.clock.monotonic() + LONG_S))

    # --- following the log -------------------------------------------------------------------------------------------

    def _covers(self, end: int | None) -> bool:
        log_end = self.replica.log.log_end_offset
        return self._serials is not None and self.end >= (log_end if end is None else min(end, log_end))

    @property
    def is_behind(self) -> bool:
        """Whether the log has records that are not indexed, or was truncated or moved since the index last checked."""
        return not self._covers(None) or self._seen != self._log_state()

    async def reach(self, end: int | None, until_s: float) -> None:
        """Index the records below ``end``, or all if it is None. Raises ApiError if that is not done by ``until_s``."""
        clock, turns, is_admitted = self._context.clock, self._context.turns, False
        while True:
            if self._is_closed:
                raise ApiError(ErrorCode.OFFSET_NOT_AVAILABLE, f"the key index of {self.replica.name} is closed")
            self._follow_log()
            if self._covers(end):
                return
            if (left_s := until_s - clock.monotonic()) < WAIT_S_MIN:
                state = f"has reached offset {self.end} of {self.replica.log.log_end_offset}"
                cause = f" ({self.problem})" if self.problem else ""
                raise ApiError(ErrorCode.OFFSET_NOT_AVAILABLE, f"the key index of {self.replica.name} {state}{cause}")
            if self._serials is None:
                await asyncio.wait([self._begin("load", self._load)], timeout=left_s)
            elif self._tail_share() >= TAILS_MAX:
                await asyncio.wait([self._begin("flush", self._flush)], timeout=left_s)
            elif turns.is_reached and not is_admitted:  # it stays reached in the turn in which a task is admitted
                await turns.admit(lambda: 1 + BATCH_COST * max(0, self.replica.log.log_end_offset - self.end))
                is_admitted = True
            else:
                is_admitted = False
                await self._read_on()

    def _log_state(self) -> tuple[int, int, int]:
        own = self.replica.log
        return own.cuts, own.moves, own.config.key_partitions

    def _follow_log(self) -> None:
        """Drop the index entries that a truncation, a move of the log, or retention has made invalid."""
        own = self.replica.log
        if self._seen != (state := self._log_state()):
            has_moved, self._seen = self._seen[1] != own.moves, state
            self._keep([] if has_moved else self._matching(self._runs))
            self._wake(self._waiters)
        elif self.end < own.log_start_offset:
            self._keep([])

    def _matching(self, runs: Iterable[KeyRun]) -> list[KeyRun]:
        """Return the gapless sequence of valid runs that reaches furthest from the log's start.

        A run is valid if its end offset, leader epoch and partition count agree with the log.
        """
        own, chains = self.replica.log, dict[int, list[KeyRun]]()  # the best one from each offset on
        for run in sorted(runs, key=lambda run: run.extent.start, reverse=True):
            start, end, epoch = run.extent[:3]
            if run.extent.partitions != own.config.key_partitions:
                continue  # this node has missed that the index was off while the topic grew, so keys have moved
            if own.log_start_offset < end <= own.log_end_offset and own.epoch_of(Offset(end - 1)) == epoch:
                found, first = [run, *chains.get(end, ())], max(start, own.log_start_offset)
                chains[first] = max(chains.get(first, found), found, key=lambda each: (each[-1].extent.end, -len(each)))
        return chains.get(own.log_start_offset, [])

    def _keep(self, runs: list[KeyRun]) -> None:
        """Delete all runs except these, and the entries in memory. Indexing continues after the last kept run."""
        self._context.remove(run.path for run in self._runs if run not in runs)
        self._runs, self._version = runs, self._version + 1
        self.end = self._tail_start = runs[-1].extent.end if runs else self.replica.log.log_start_offset
        self._tail, self._tail_log_bytes, self._misplaced, self._unfinished = bytearray(), 0, -1, None
        self._flushed, self._flushed_start = b"", self.end

    def _discard(self, run: KeyRun, error: Exception) -> DamagedRun:
        if run in self._runs:
            self._context.damaged_runs += 1
            log.warning(
                "key_index.damaged", partition=str(self.replica.name), start=run.extent.start, problem=str(error)
            )
            self._keep(self._runs[: self._runs.index(run)])
        return DamagedRun(str(error))

    async def _read_on(self) -> None:
        try:
            await self.replica.loader.read(self._step)
        except (LogError, OSError) as error:
            self._unfinished, self.problem = None, str(error)
            if isinstance(error, CorruptBatch | CorruptLog):
                self.replica.on_suspicion(self.replica, self.end)
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"{self.replica.name} cannot be read: {error}") from error
        if self._tail_share() >= 1:
            self._begin("flush", self._flush)

    def _step(self) -> None:
        """Index the next records, up to about RECORDS_PER_TURN. Raises LogError, OSError and ReadPending."""
        self._follow_log()
        own, self._step_left = self.replica.log, RECORDS_PER_TURN
        if self._unfinished is not None:
            self._add_batch(self._unfinished)
            return
        if self._serials is None or self.end >= own.log_end_offset:
            return
        data = own.recent.read(self.end, READ_BYTES, own.log_end_offset)
        if not (data := data or own.read(self.end, READ_BYTES, own.log_end_offset)):
            raise CorruptLog(f"{own.directory} has no batch from offset {self.end} on")
        for batch in whole_batches_in(data):
            batch.verify_crc()
            self._tail_log_bytes += batch.size_bytes
            self._count(BATCH_COST)
            if batch.is_control:
                self.end = self.marker_end = batch.next_offset
                self._wake(self._waiters)
            else:
                self._add_batch(BatchKeys(batch))
            if self._step_left <= 0:
                return

    def _count(self, records: int) -> None:
        self._step_left -= records
        self._context.turns.count(records)

    def _add_batch(self, batch: BatchKeys) -> None:
        self._unfinished = None
        while not batch.is_done:
            self._count(1 + batch.step())
            self._add_keys(batch)
            if self._step_left <= 0 and not batch.is_done:
                self._unfinished = batch
                return

    def _add_keys(self, batch: BatchKeys) -> None:
        entries = batch.entries(self.end)
        self._tail += entries
        self.end = max(self.end, batch.next_offset)
        self._context.indexed_records += len(entries) // ENTRY.size
        partitions = self.replica.log.config.key_partitions
        if partitions > 1 and (wrong := misplaced_keys(batch.keys, self.replica.partition, partitions)):
            self._note_misplaced(max(at for key, at in zip(batch.keys, batch.offsets, strict=True) if key in wrong))
        if self._waiters:
            self._wake(self._waiters.keys() & {_ANY_KEY, *(each[:DIGEST_BYTES] for each in split_entries(entries))})

    def add_appended(self, digest: bytes, entry: IndexEntry, size: int) -> None:
        """Index a single-record batch that was just appended, so that the next conditional append need not read it."""
        if entry.offset == self.end and not self._waiters and self._tail_share() < 1:
            self._tail += ENTRY.pack(digest, *entry)
            self.end, self._tail_log_bytes = Offset(self.end + 1), self._tail_log_bytes + size
            self._context.indexed_records += 1

    def _note_misplaced(self, offset: int) -> None:
        if self.misplaced is None:
            log.error("key_index.misplaced", partition=str(self.replica.name), offset=offset)
        self._misplaced = offset

    def _wake(self, digests: Iterable[bytes]) -> None:
        for digest in sorted(digests):
            for event in self._waiters[digest]:
                event.set()

    # --- work in the executor ----------------------------------------------------------------------------------------

    def _begin(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> asyncio.Task[None]:
        async def run() -> None:
            try:
                await work()
                self.problem = ""
            except (OSError, DamagedRun, ApiError) as error:
                if not self.problem:
                    log.warning("key_index.failed", partition=str(self.replica.name), problem=str(error))
                self.problem = str(error)
                await asyncio.sleep(RETRY_S)
            finally:
                del self._work[name]

        if name not in self._work:
            self._work[name] = self._context.tasks.begin(run(), f"key-index-{name}-{self.replica.name}")
        return self._work[name]

    async def _load(self) -> None:
        storage, directory, prefix = self._context.storage, self.replica.log.directory, f"{self.replica.topic_id}."

        def read_all() -> tuple[list[Path], list[KeyRun]]:
            paths, runs = files_in(storage, directory), []
            for path in paths:
                with suppress(DamagedRun, OSError):
                    runs += [read_run(storage, path)] if path.name.startswith(prefix) else []
            return paths, runs

        paths, runs = await self._context.run_blocking(read_all)
        self._follow_log()
        self._keep(self._matching(runs) if directory == self.replica.log.directory else [])
        self._context.remove(sorted(set(paths) - {run.path for run in self._runs}))
        serials = (serial for path in paths if (serial := path.stem.rpartition(".")[2]).isdecimal())
        # The time keeps the names apart from those of an index that was just closed, and whose files are being deleted.
        self._serials = count(max([self._context.clock.now_ms() * 1000, *map(int, serials)]) + 1)

    def _tail_share(self) -> float:
        """Return how full the in-memory tail is, by entries or by log bytes. At 1 it is full."""
        indexes = self._context.count or 1
        entries_max = min(TAIL_ENTRIES, 1 + ALL_TAILS_ENTRIES // indexes)
        log_bytes_max = min(TAIL_LOG_BYTES, ALL_TAILS_LOG_BYTES // indexes)
        return max(len(self._tail) / ENTRY.size / entries_max, min(1, self._tail_log_bytes / log_bytes_max))

    async def _write(self, pieces: Iterable[bytes], extent: RunExtent) -> KeyRun | None:
        """Write a run and return it. If the index was invalidated meanwhile, delete the file and return None."""
        assert self._serials is not None
        path = self.replica.log.directory / f"{self.replica.topic_id}.{next(self._serials)}{SUFFIX}"
        version, is_used = self._version, False
        try:
            await self._context.run_steps(write_run(self._context.storage, path, pieces, extent))
            self._follow_log()
            is_used = version == self._version
        finally:
            self._context.remove([] if is_used else [path])
        return KeyRun(path, extent) if is_used else None

    async def _flush(self) -> None:
        self._follow_log()
        tail, known = bytes(self._tail), self.replica.log.epoch_of(Offset(self.end - 1))
        if self.end == self._tail_start:
            return
        entries, epoch = len(tail) // ENTRY.size, -1 if known is None else known
        summary = self._tail_log_bytes, self._misplaced, self._seen[2]
        extent = RunExtent(self._tail_start, self.end, epoch, entries, *summary)
        if (run := await self._write(map(sorted_entries, [tail]), extent)) is not None:
            self._runs = [*self._runs, run]
            del self._tail[: len(tail)]
            self._flushed, self._flushed_start = (tail, extent.start) if self._is_followed else (b"", extent.end)
            self._is_followed = False
            self._tail_start, self._tail_log_bytes = extent.end, self._tail_log_bytes - extent.log_bytes
            self.maintain()

    def maintain(self) -> None:
        """Begin a merge or a rebuild if one is due."""
        indexed_bytes = sum(run.extent.log_bytes for run in self._runs)
        if indexed_bytes > STALE_BYTES_MIN and indexed_bytes > 2 * self.replica.log.size_bytes:
            self._begin("merge", self._rebuild)
        elif self._mergeable():
            self._begin("merge", self._merge)

    def _mergeable(self) -> list[KeyRun]:
        """Return the newest runs if they should be merged now, or else an empty list.

        This is the longest suffix of at least MERGED_MIN runs in which the oldest run holds at most a third of all
        entries. So the number of runs, and of rewrites of an entry, grows logarithmically. Runs with uncommitted or
        unsynced records are left out, since a truncation or a power cut would invalidate the whole merged run.
        """
        end = min(self.replica.high_watermark, self.replica.log.recovery_point)
        runs = [run for run in self._runs if run.extent.end <= end]
        sizes = [run.extent.entries + 1 for run in runs]
        return next((runs[at:] for at in range(len(runs) - MERGED_MIN + 1) if 3 * sizes[at] <= sum(sizes[at:])), [])

    async def _merge(self) -> None:
        while runs := self._mergeable():
            try:
                merged = await self._write(merged_pieces(self._context.storage, runs), merged_extent(runs))
            except DamagedRun, OSError:
                await self.scrub()  # it discards the run that is the cause, if one is
                raise
            if merged is not None:
                first = self._runs.index(runs[0])
                self._runs = [*self._runs[:first], merged, *self._runs[first + len(runs) :]]
                self._context.remove(run.path for run in runs)

    async def _rebuild(self) -> None:
        fresh = KeyIndex(self.replica, self._context, self._serials)
        try:
            await fresh.reach(self.end, self._context.clock.monotonic() + LONG_S)
            while fresh._work:
                await asyncio.wait(list(fresh._work.values()))
            await fresh._flush()
            self._follow_log()
            fresh._follow_log()
            self._keep(fresh._runs)
            fresh._runs = []
        finally:
            fresh.close(removes=True)

    async def scrub(self) -> None:
        """Verify the files of all runs. A damaged run and all later ones are dropped, to be indexed again."""
        for run in self._runs:
            try:
                await self._context.run_blocking(partial(read_run, self._context.storage, run.path))
                await self._context.run_steps(map(len, read_pieces(self._context.storage, run)))
            except (DamagedRun, OSError) as error:
                self._discard(run, error)
