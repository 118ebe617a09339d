"""The files of history in a node's data directory: its own, and the copies of other nodes' files.

Files only grow, and a node never continues a file of an earlier run. So a copy is always a prefix of its original, or
the other way round after a power cut. Nothing is synced. Bytes that the disk does not take stay in memory, where
queries and copies find them, until it does.

Retention does not trust the clock: the age of a file is the time that has been *recorded* after it. A jump of the clock
counts as one file at most.

All methods block, and must be called in one thread.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

import structlog

from ottla.log.environment.storage import Storage
from ottla.log.model import BrokerId
from ottla.protocol.history import FileName, FilePiece

from .frames import DamagedFrame, Frame, read_frames
from .tiers import NODE, TIERS, WEEK_S, budget_of, end_of, tier_of

log = structlog.get_logger(__name__)

DIRECTORY = "history"
UNWRITTEN_BYTES_MAX = 16 << 20
SMALL_BYTES = 4 << 10
"""Larger pieces get only half of UNWRITTEN_BYTES_MAX, which leaves the rest to events and the nodes' series."""
FILES_MAX = 200
"""Of one origin, kind and step. Each start of a node begins new files."""
_NAME = re.compile(r"([a-z_]+)\.(\d+)s\.n(\d+)\.(\d+)\.(\d+)", re.ASCII)


@dataclass(slots=True)
class _File:
    written: int = 0
    unwritten: bytearray = field(default_factory=bytearray)  # what follows the written bytes
    is_damaged: bool = False

    @property
    def size(self) -> int:
        return self.written + len(self.unwritten)


def _recorded_s(names: Sequence[FileName]) -> list[int]:
    """Return the time that each but the last of one stream's consecutive files spans."""
    return [
        (min(after.start_s, end_of(name)) if after.start_s >= name.start_s else end_of(name)) - name.start_s
        for name, after in pairwise(names)
    ]


class HistoryStore:
    """The history on one node. It leaves ``free_bytes_min`` of the disk free, and never raises OSError."""

    def __init__(self, storage: Storage, data: Path, local: BrokerId, free_bytes_min: int = 0) -> None:
        self._storage, self._data, self._path, self._local = storage, data, data / DIRECTORY, local
        self._free_bytes_min = free_bytes_min
        self._files: dict[FileName, _File] = {}
        self._by_tier: defaultdict[tuple[str, int], set[FileName]] = defaultdict(set)
        self._unwritten: dict[FileName, _File] = {}
        self._is_failing = False
        self.bytes = self.errors = self.dropped = 0  # any thread may read these, and the next
        self.known_origins = frozenset[BrokerId]()

    def _file_path(self, name: FileName) -> Path:
        return self._path / f"{name.kind}.{name.step_s}s.n{name.origin}.{name.sequence}.{name.start_s}"

    def open(self) -> None:
        """Find the files of earlier runs."""
        try:
            for text in self._storage.listdir(self._path) if self._storage.exists(self._path) else ():
                if (found := _NAME.fullmatch(text)) and (size := self._storage.file_size(self._path / text)):
                    step_s, origin, sequence, start_s = map(int, found.groups()[1:])
                    self._add(FileName(sequence, BrokerId(origin), found[1], step_s, start_s)).written = size
                    self.bytes += size
        except OSError as error:
            self._failed(error)

    def _add(self, name: FileName) -> _File:
        self._by_tier[name.kind, name.step_s].add(name)
        self.known_origins |= {name.origin}
        return self._files.setdefault(name, _File())

    def _failed(self, problem: object) -> None:
        self.errors += 1
        if not self._is_failing:
            self._is_failing = True
            hint = "The node keeps new metrics and events in memory, and other nodes store them too. Check its disk."
            log.warning("history.not_stored", problem=str(problem), hint=hint)

    # --- writing -----------------------------------------------------------------------------------------------------

    def append(self, pieces: Iterable[FilePiece]) -> list[int]:
        """Append each piece that begins at the end of its file, and return the size of each piece's file."""
        names, grown, has_new_file = [], dict[tuple[str, int], None](), False
        waiting = sum(len(file.unwritten) for file in self._unwritten.values())
        for piece in pieces:
            name, size = piece.name, self.size_of(piece.name)
            if piece.data and piece.position == size:
                if waiting + len(piece.data) > UNWRITTEN_BYTES_MAX // (1 if len(piece.data) <= SMALL_BYTES else 2):
                    self.dropped += 1
                else:
                    file = self._unwritten[name] = self._add(name)
                    file.unwritten += piece.data
                    self.bytes, waiting = self.bytes + len(piece.data), waiting + len(piece.data)
                    grown[name.kind, name.step_s], has_new_file = None, has_new_file or not size
            names.append(name)
        sizes = list(map(self.size_of, names))  # before retention, or a deleted copy would be sent again
        if has_new_file:
            self._expire()
        for tier in grown:
            self._enforce_budget(*tier)
        self._write()
        return sizes

    def _write(self) -> None:
        if not self._unwritten:
            return
        try:
            if self._storage.free_bytes(self._data) < self._free_bytes_min:
                self._failed("the disk is nearly full")
                return
            for name, file in list(self._unwritten.items()):
                self._write_file(name, file)
                self._unwritten.pop(name, None)
        except OSError as error:
            self._failed(error)
        else:
            if self._is_failing:
                self._is_failing = False
                log.info("history.stored_again")

    def _write_file(self, name: FileName, file: _File) -> None:
        if not file.written:
            self._storage.mkdir(self._path)
        path = self._file_path(name)
        if file.written and not self._storage.exists(path):
            self._note_damage(name, "it was deleted")
            self._forget(name)
            return
        with closing(self._storage.open(path, create=True)) as opened:
            if opened.size() > file.written:  # a part of a failed write
                opened.truncate(file.written)
            opened.append(bytes(file.unwritten))
        file.written, file.unwritten = file.size, bytearray()

    # --- retention ---------------------------------------------------------------------------------------------------

    def _expire(self) -> None:
        for kind, step_s in list(self._by_tier):
            for origin in self.origins(kind, step_s):
                names, after_s = self.names(kind, step_s, origin), 0
                for count, (name, span_s) in enumerate(reversed([*zip(names, _recorded_s(names), strict=False)]), 2):
                    if after_s >= tier_of(name).keep_s or count > FILES_MAX:
                        self._delete(name)
                    after_s += span_s
        # Rare events and the files of absent nodes have no successors, so this node's own series measure their age.
        own, after_s = self.names(NODE.name, TIERS[-1].step_s, self._local), 0
        spans = sorted(zip((name.start_s for name in own), _recorded_s(own), strict=False), reverse=True)
        for start_s, span_s in spans:
            if (after_s := after_s + span_s) >= WEEK_S:
                for name in [name for name in self._files if end_of(name) <= start_s]:
                    self._delete(name)
                break

    def _enforce_budget(self, kind: str, step_s: int) -> None:
        """While a tier exceeds its budget, delete the oldest file of the node that has the most bytes in it."""
        names = self._by_tier[kind, step_s]
        while sum(self._files[name].size for name in names) > budget_of(kind, step_s):
            streams = [self.names(kind, step_s, origin) for origin in self.origins(kind, step_s)]
            self._delete(max(streams, key=lambda stream: sum(map(self.size_of, stream)))[0])

    def _delete(self, name: FileName) -> None:
        self._forget(name)
        try:
            self._storage.remove(self._file_path(name))
        except OSError as error:
            self._failed(error)

    def _forget(self, name: FileName) -> None:
        self.bytes -= self._files.pop(name).size
        self._by_tier[name.kind, name.step_s].remove(name)
        self._unwritten.pop(name, None)

    # --- reading -----------------------------------------------------------------------------------------------------

    def size_of(self, name: FileName) -> int:
        return file.size if (file := self._files.get(name)) else 0

    def sizes(self) -> dict[FileName, int]:
        return {name: file.size for name, file in self._files.items()}

    def origins(self, kind: str, step_s: int) -> list[BrokerId]:
        return sorted({name.origin for name in self._by_tier.get((kind, step_s), ())})

    def names(self, kind: str, step_s: int, origin: BrokerId) -> list[FileName]:
        """Return the files of one stream, in the order in which they were written."""
        return sorted(name for name in self._by_tier.get((kind, step_s), ()) if name.origin == origin)

    def read(self, name: FileName, position: int, size: int) -> bytes:
        """Return a part of a file. It is shorter at the file's end, and if the disk fails."""
        file, data = self._files[name], b""
        if position < file.written:
            wanted = min(size, file.written - position)
            try:
                data = self._storage.read_range(self._file_path(name), position, wanted)
            except OSError as error:
                self._note_damage(name, error)
            if len(data) < wanted:
                return data
        begin = max(0, position - file.written)
        return data + file.unwritten[begin : begin + size - len(data)]

    def frames(self, name: FileName, key: bytes | None = None) -> Iterator[Frame]:
        """Yield the frames of a file, up to any damage. See ``read_frames``."""
        try:
            yield from read_frames(lambda position, size: self.read(name, position, size), self.size_of(name), key)
        except DamagedFrame as damage:
            self._note_damage(name, damage)

    def _note_damage(self, name: FileName, problem: object) -> None:
        if not self._files[name].is_damaged:
            self._files[name].is_damaged = True
            self.errors += 1
            hint = "Queries use its replicas on other nodes."
            log.warning("history.damaged", path=str(self._file_path(name)), problem=str(problem), hint=hint)
