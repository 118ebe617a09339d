"""The trash of one data directory: logs and segments that were removed, and can still be undeleted.

Each has a directory whose name has all that is known of it, so one rename stores it, even on a full disk::

    topic.<topic id>.<partition>.<kind>.<log start offset>.<high watermark>.<log end offset>[.<recovery point>]-trash

The log end offset is -1 if the log was not open. Files are opened only during a read, and are never changed. An
undelete may rename a whole log back (``LogManager.undelete``), and recovers it from its recovery point.
"""

import re
import threading
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from enum import StrEnum, auto
from pathlib import Path
from typing import NamedTuple

from ..batch.batch_format import HEADER_SIZE
from ..batch.records import RecordBatch, whole_batches_in
from ..environment.storage import File, Storage
from ..errors import CorruptBatch
from ..model import Offset, TopicId, TopicIdPartition, TopicPartition
from ..segment.index import OFFSET_ENTRY, EntryFile
from ..segment.segment import Segment
from ..segment.segment_names import DELETED, INDEX_SUFFIX, LOG_SUFFIX, segment_name

READ_BYTES = 512 << 10
UNKNOWN = -1
_NAME = re.compile(
    r".*\.([\w-]{22})\.(\d+)\.(leader|whole|unsynced|part)\.(\d+)\.(\d+)\.(-1|\d+)(?:\.(\d+))?(?:_\d+)?-trash"
)


class Kind(StrEnum):
    """What a directory in the trash has. The first three are logs of deleted topics."""

    LEADER = auto()  # its offsets are those that clients saw
    WHOLE = auto()  # it has all that its replica has acknowledged
    UNSYNCED = auto()  # it may have lost its last records in a power failure
    PART = auto()  # segments that were removed from a log, or the log of a replica that has moved


class Extent(NamedTuple):
    """The offsets of a log or of segments at their removal."""

    kind: Kind
    log_start: int = UNKNOWN
    high_watermark: int = UNKNOWN
    log_end: int = UNKNOWN
    recovery_point: int = 0


Trashed = Mapping[TopicIdPartition, Extent]
"""The logs that go into the trash when they are removed. Unknown offsets are taken from the checkpoints."""
NOT_TRASHED: Trashed = {}


class Content(NamedTuple):
    """The offsets and the bytes that a directory really has."""

    first: int
    end: int
    size_bytes: int
    inodes: int = 1
    is_contiguous: bool = False


class TrashedLog(NamedTuple):
    """A directory in the trash."""

    path: Path
    key: TopicIdPartition
    extent: Extent


class TrashDirectory:
    """The trash in the data directory ``path``. Methods block, raise OSError, and may be called from any thread."""

    def __init__(self, storage: Storage, path: Path, names: Sequence[str]) -> None:
        self._storage, self._path = storage, path
        self._lock = threading.Lock()  # so that no deletion continues in a directory that is a log again
        self.logs: dict[str, TrashedLog] = {}  # by the name of the directory
        self.contents: dict[str, Content] = {}  # of those that ``measure`` has read
        for name in names:
            self._add(name)

    def _add(self, name: str) -> None:
        if (found := _NAME.fullmatch(name)) is not None:
            extent = Extent(Kind(found[3]), int(found[4]), int(found[5]), int(found[6]), int(found[7] or 0))
            self.logs[name] = TrashedLog(self._path / name, TopicIdPartition(TopicId(found[1]), int(found[2])), extent)

    def _free_path(self, name: TopicPartition, topic_id: TopicId, extent: Extent) -> Path:
        known = extent if extent.recovery_point else extent[:-1]
        stem, number = ".".join(map(str, (name.topic[:100], topic_id, name.partition, *known))), 0
        while self._storage.exists(path := self._path / f"{stem}{f'_{number}' if number else ''}-trash"):
            number += 1
        return path

    def add_log(self, name: TopicPartition, topic_id: TopicId, extent: Extent) -> Path:
        """Rename the directory of a closed log, and return its new path."""
        self._storage.replace(self._path / str(name), path := self._free_path(name, topic_id, extent))
        self._add(path.name)
        return path

    def add_segments(self, name: TopicPartition, topic_id: TopicId, segments: Sequence[Segment]) -> None:
        """Move the batches and offset indexes of consecutive detached segments here. It waits for no sync."""
        end = segments[-1].next_offset
        self._storage.mkdir(
            path := self._free_path(name, topic_id, Extent(Kind.PART, segments[0].base_offset, end, end))
        )
        try:
            for source in (each for segment in segments for each in segment.paths[:2]):
                with suppress(FileNotFoundError):  # an index that was never written
                    self._storage.replace(source, path / source.name.removesuffix(DELETED))
        finally:
            self._add(path.name)

    def measure(self, log: TrashedLog) -> None:
        """Make a directory durable, and store its ``Content``. After an error it counts as empty."""
        storage, content = self._storage, Content(0, 0, 0)
        try:
            sizes = self._sizes(log)
            inodes = 1 + len(storage.listdir(log.path))
            content = Content(min(sizes, default=0), max(sizes, default=0), sum(sizes.values()), inodes)
            written, ends = [base for base, size in sizes.items() if size], list[int]()
            for base in written:
                with closing(storage.open(log.path / segment_name(base))) as file:
                    if base in written[-2:]:  # earlier ones were synced at their roll
                        file.sync()
                    position = _indexed(storage, file, log.path, base, 2**63)
                    ends.append(max((it.next_offset for _, it in _headers(file, position)), default=base))
            is_contiguous = bool(sizes) and ends[: len(sizes) - 1] == list(sizes)[1:]
            content = content._replace(end=ends[-1] if ends else content.end, is_contiguous=is_contiguous)
            if content.size_bytes:
                storage.sync_directory(log.path)
                storage.sync_directory(self._path)
        finally:
            self.contents[log.path.name] = content

    def forget_changed(self, topic_ids: Container[TopicId]) -> None:
        """Drop the ``Content`` of these topics' directories whose segments no longer have the measured size."""
        for name, log in self.logs.copy().items():
            if log.key.topic_id in topic_ids and (content := self.contents.get(name)) is not None:
                with suppress(FileNotFoundError):  # it is leaving the trash
                    if sum(self._sizes(log).values()) != content.size_bytes:
                        self.contents.pop(name, None)

    def _sizes(self, log: TrashedLog) -> dict[Offset, int]:
        storage = self._storage
        return {base: storage.file_size(log.path / segment_name(base)) or 0 for base in _bases(storage, log.path)}

    def delete(self, log: TrashedLog) -> None:
        with self._lock:
            self._storage.remove_tree(log.path)
            self._forget(log)

    def whole_log(self, key: TopicIdPartition) -> TrashedLog | None:
        """Return the log that this node had of a partition when its topic was deleted."""
        return next((it for it in self.logs.copy().values() if it.key == key and it.extent.kind is not Kind.PART), None)

    def take(self, log: TrashedLog, target: Path) -> None:
        """Rename a directory out of the trash, durably."""
        with self._lock:
            self._storage.replace(log.path, target)
            self._forget(log)
        self._storage.sync_directory(self._path)

    def _forget(self, log: TrashedLog) -> None:
        self.logs.pop(log.path.name, None), self.contents.pop(log.path.name, None)


# --- reading ----------------------------------------------------------------------------------------------------------


class Unreadable(Exception):
    """A directory lacks the requested offsets up to ``end``."""

    def __init__(self, problem: str, end: int) -> None:
        super().__init__(problem)
        self.end = end


def read_batches(storage: Storage, directory: Path, offset: int, end: int, hint: int) -> tuple[list[RecordBatch], int]:
    """Return verified batches from ``offset`` on that begin below ``end``, or else the first one after a gap.

    Also returns the position of the last one, as the ``hint`` for the next call. Raises Unreadable and OSError.
    """
    bases = _bases(storage, directory)
    next_base = min([end, *(each for each in bases if each > offset)])
    if (base := max((each for each in bases if each <= offset), default=None)) is None:
        raise Unreadable("a segment is missing", next_base)
    with closing(storage.open(directory / segment_name(base))) as file:
        start = hint if _ends_at(file, hint, offset) else _indexed(storage, file, directory, base, offset)
        position, first = next(((at, it) for at, it in _headers(file, start) if it.next_offset > offset), (0, None))
        if first is None:
            raise Unreadable("a segment is incomplete", next_base)
        data, batches = memoryview(file.read(position, max(READ_BYTES, first.size_bytes))), list[RecordBatch]()
    with suppress(CorruptBatch):
        for batch in whole_batches_in(data):
            if batches and not batches[-1].next_offset <= batch.base_offset < next_base:
                break
            batch.verify_crc()
            batches.append(batch)
    if not batches:
        raise Unreadable("a batch is damaged", min(first.next_offset, next_base))
    return batches, position + sum(each.size_bytes for each in batches[:-1])


def _bases(storage: Storage, directory: Path) -> list[Offset]:
    stems = (name.removesuffix(LOG_SUFFIX) for name in storage.listdir(directory))
    return sorted(Offset(int(stem)) for stem in stems if stem.isdecimal())


def _headers(file: File, position: int) -> Iterator[tuple[int, RecordBatch]]:
    """Yield the positions and headers of batches, up to the first damaged or incomplete one."""
    size = file.size()
    with suppress(CorruptBatch):
        while 0 <= position <= size - HEADER_SIZE:
            header = RecordBatch.parse_header(file.read(position, HEADER_SIZE))
            if position + header.size_bytes > size:
                return
            yield position, header
            position += header.size_bytes


def _ends_at(file: File, position: int, offset: int) -> bool:
    return next((header.next_offset == offset for _, header in _headers(file, position)), False)


def _indexed(storage: Storage, file: File, directory: Path, base: Offset, offset: int) -> int:
    """Return the position of a batch that ends at or below ``offset``, or 0."""
    _, entry = EntryFile(storage, directory / segment_name(base, INDEX_SUFFIX), OFFSET_ENTRY).search(offset - base)
    return entry[1] if entry is not None and _ends_at(file, entry[1], base + entry[0] + 1) else 0
