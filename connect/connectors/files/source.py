"""The source connector that reads text, JSON and CSV files."""

import codecs
import gc
import logging
import os
import re
import time
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from typing import Any, BinaryIO, Literal

from ottla.client import ConfigError
from ottla.common.clock import Clock, SystemClock
from ottla.common.system import memory_trimmer

from ...connector import TransientSource
from ...model import Bad, Position, Records, Waiting, up_to
from ...tasks.source.resolution import PositionStop
from . import text
from .cell_types import CellTypes
from .finder import (
    FORMER_MAX,
    TIMESTAMP_S,
    DuplicateFile,
    FileFinder,
    FileOffset,
    PendingFile,
    Version,
    content_of,
    directory_identity,
    identity_of,
    inode_generation,
    size_of,
    unrotated,
    version_of,
)
from .formats import FileParser, FilePlace, NoColumn, ParsedRecords
from .layout import Dialect
from .positions import StoredPosition
from .text import Unreadable, checked_encoding, has_writer

log = logging.getLogger("ottla.connect")

SUFFIXES = {".csv": "csv", ".tsv": "csv", ".jsonl": "json", ".ndjson": "json", ".json": "json"}
STATE = ("separator", "columns", "is_spaced", "types", "elements")
"""The fields of a position that belong to the format."""
BACKLOG_FILES, SCAN_SHARE = 5_000, 0.05
"""While more files than this wait to be read, scans take at most this share of the time."""
REFUSED_S = 30.0
"""A file is reported in the task's status once it is unreadable for this long. Before, it may just be incomplete."""
TYPES_UNIT = "types"
"""A dummy unit, whose position keeps the column types of expired positions. Its empty digest matches no file."""
GAP_ADVICE = (
    "If the log was rotated into another directory, put a symbolic link to that directory beside it. If the rotated "
    "file is compressed with LZ4, decompress it. Then start the source again. If such gaps are expected, set "
    "skip_deleted = true."
)
UNTYPED_HINT = (
    "Set infer_types = true, and name the columns that must stay text in text_columns. A file that was begun without "
    "inference stays without it: convert its fields with the transform Cast$Value."
)


class FileSource(TransientSource):
    """Reads the lines of files, and follows appends and new files.

    A file is identified by its content, so it may be rotated or replaced. Each CSV or TSV row becomes a JSON object.
    """

    files: list[str]
    """Names or patterns, such as ``logs/*.log``; ``**`` also matches directories."""
    topic: str
    """The topic of all records."""
    format: Literal["auto", "lines", "json", "csv"] = "auto"
    """``auto`` uses the extension: .json, .jsonl, .ndjson, .csv and .tsv are read as such, others as lines.
    A rotation suffix, such as ``.1`` or ``.2.gz``, is ignored.
    """
    key: str = ""
    """The field or column that becomes the key of a record."""
    encoding: str = ""
    """The encoding of the files. By default UTF-8."""
    separator: str = ""
    """The character between the cells of a table. By default the comma, semicolon, tab or bar that the file uses."""
    header_line: int | None = None
    """The number of the line with the names of the columns, from 1. Earlier lines are skipped."""
    columns: list[str] = []  # noqa: RUF012
    """The names of the columns. The table has no header then, unless ``header_line`` is set."""
    trim: bool = False
    """Whether spaces around cells are removed, and rows of empty cells are skipped."""
    decimal_comma: list[str] = []  # noqa: RUF012
    """The columns in which ``1.250,50`` becomes ``1250.50``."""
    infer_types: bool | None = None
    """Whether numeric columns become numbers, and empty cells null. By default true for new connectors, unless they
    have ``use_schema``."""
    null_values: list[str] = []  # noqa: RUF012
    """Further cells that become null, such as ``NA``."""
    text_columns: list[str] = []  # noqa: RUF012
    """The columns whose cells never become numbers or null."""
    record_start: str = ""
    """A regular expression for the beginning of a record's first line. Other lines belong to the record above."""
    name_header: str = ""
    """The name of a header that gets the path of the file."""
    last_line_s: float | None = None
    """How long a file must be unchanged until a line without an end is read. By default 5, or 300 if it has grown."""
    skip_deleted: bool = False
    """Whether to continue if a log was truncated or replaced, and there is no rotated file with its unread lines."""

    origin_settings = ()  # a position has digests of its file
    _clock: Clock = SystemClock()

    def open(self) -> None:  # type: ignore[override]
        self._check_settings()
        self._finder = FileFinder(self.files, self._clock)
        self._cell_types = CellTypes(frozenset(self.null_values), frozenset(self.text_columns), self._warn)
        self._infers_types = not self.uses_schema if self.infer_types is None else self.infer_types
        self._changed: dict[str, Version] = {}  # the files of the last scan that are not finished
        self._scan_due_s = 0.0
        self._is_new = True  # no position was stored before this start
        self._zstd_after_ns = 0  # when a release that did not read zstd last stored a position
        self._stored_types: StoredPosition | None = None
        self._displaced: deque[StoredPosition] = deque()  # not stored yet; see ``_keep_displaced``
        self._count: int | None = None  # of the units
        self._count_max = 0  # since memory was last freed
        self._accepted_gaps: set[int] = set()  # the times of the positions after which lines may be lost
        self._warned: dict[str, str] = {}
        self._finished: dict[str, Version] = {}  # the files that are fully read until they change
        self._notes: list[str] | None = None  # only for a sample
        self._refused = 0
        self._unread: dict[str, tuple[float, str]] = {}  # the refused files: since when, and why

    def _check_settings(self) -> None:
        try:
            "".encode(codecs.lookup(self.encoding or "utf-8").name)
        except LookupError:
            raise ConfigError(
                f"there is no encoding {self.encoding}.", hint='Examples are "windows-1252" and "utf-16".'
            ) from None
        if directory := next(filter(os.path.isdir, self.files), None):
            raise ConfigError(f"{directory} is a directory.", hint=f"Name its files: {os.path.join(directory, '*')}")
        if len(self.separator) > 1 or self.separator in ('"', "\r", "\n"):
            raise ConfigError("separator must be one character, and no quote or line end.", hint='A tab is "\\t".')
        if self.header_line is not None and self.header_line < 1:
            raise ConfigError("header_line counts from 1.", hint="For a table without a header, set only columns.")
        if len(set(self.columns)) < len(self.columns):
            raise ConfigError("columns has a name twice.", hint="Give each column its own name.")
        if self.last_line_s is not None and self.last_line_s < 0:
            raise ConfigError("last_line_s is negative.", hint="Give a number of seconds.")
        try:
            self._start = re.compile(self.record_start)
        except re.error as error:
            raise ConfigError(f"record_start is not a regular expression: {error}.") from None

    def adopt(self, position: Any) -> bool:
        """Load a stored position.

        By default, a connector that has begun without inference keeps it off, so that its records do not change type.
        """
        self._is_new = False
        if isinstance(position, dict) and "gap_after" in position:
            self._accepted_gaps.add(position["gap_after"])
        if not isinstance(position, dict) or "head" not in position:
            return False
        if self.infer_types is None and not position.get("infers_types"):
            self._infers_types = False
        self._zstd_after_ns = max(self._zstd_after_ns, position.get("zstd_after", position.get("time")) or 0)
        self._cell_types.remember(position.get("types", {}))
        if "file" in position:
            self._finder.restore(position)
        else:
            self._finder.unnamed.append(position)
        return "file" in position

    def units(self) -> list[str]:  # type: ignore[override]
        """Return the files that have changed since they were read to their end, and the unreadable ones."""
        found = self._changed
        if len(found) <= BACKLOG_FILES or self._clock.monotonic() >= self._scan_due_s:
            found = self._scan()
        self._changed = {
            unit: it for unit, it in found.items() if self._finished.get(unit) != it or unit in self._unread
        }
        return list(self._changed)

    def _scan(self) -> dict[str, Version]:
        self._free_memory()
        began_s = self._clock.monotonic()
        found = self._finder.scan()
        self._scan_due_s = began_s + (self._clock.monotonic() - began_s) / SCAN_SHARE
        if not found and self._count is None:
            log.info("No file matches %s yet.", ", ".join(self.files))
        self._count = len(found)
        # An entry that a reader adds meanwhile may be lost, which costs one more read.
        # The new keys and values are those of this scan, so that the memory of earlier scans is freed as a whole.
        self._finished = {unit: version for unit, version in found.items() if self._finished.get(unit) == version}
        return found

    def _free_memory(self) -> None:
        """Give the memory of a large backlog back to the system, once most of its files are gone."""
        count = self._count or 0
        self._count_max = max(self._count_max, count)
        if self._count_max > 4 * count + BACKLOG_FILES:
            self._count_max = count
            gc.collect()  # it empties the interpreter's free lists, whose objects are scattered over all arenas
            if (trim := memory_trimmer()) is not None:
                trim(0)

    def positions_of(self, units: Iterable[Any]) -> list[Any]:
        return [self._finder.positions.of_unit(unit) for unit in units]

    def release(self, unit: Any) -> None:
        self._finder.note(unit, is_reading=False)
        self._warned.pop(unit, None)
        self._unread.pop(unit, None)

    def changed_positions(self) -> list[tuple[Any, Any]]:
        displaced = [self._displaced.popleft() for _ in range(len(self._displaced))]
        changes: list[tuple[Any, Any]] = [(position["file"], position) for position in displaced]
        expired = self._finder.expire()
        types = {"byte": 0, "head": "", "infers_types": self._infers_types, "types": self._cell_types.known}
        if expired and types != self._stored_types:
            self._stored_types = types
            changes.append((TYPES_UNIT, types))
        return changes + [(unit, None) for unit in expired]

    def sample(self, unit: str) -> Iterator[Any]:  # type: ignore[override]
        if self._notes is None:
            self.sample_notes = self._notes = []
        return self.read(unit, None)

    def read(self, unit: str, position: Any) -> Iterator[Any]:  # type: ignore[override]
        yield from self._read_file(unit, position)
        if unit in self._unread and time.monotonic() - self._unread[unit][0] >= REFUSED_S:
            yield Waiting(f"a readable file: {self._unread[unit][1]}")

    def locate_bad_record(self, bad: Bad) -> str:  # type: ignore[override]
        path = self._finder.path(bad.unit)
        if path is not None and isinstance(bad.place, FilePlace):
            with (
                suppress(Unreadable, UnicodeError, OSError),
                path.open("rb", buffering=0) as raw,
                content_of(raw) as file,
            ):
                return f"line {bad.place.line_number(file, checked_encoding(file, self.encoding))} of {path}"
        return str(bad.place or (f"{path} after byte {(bad.position or {}).get('byte', 0)}" if path else ""))

    def _read_file(self, unit: str, position: Any) -> Iterator[Any]:
        path = self._finder.path(unit)
        self._finder.note(unit, is_reading=path is not None)
        unread = self._unread.pop(unit, None)
        if path is None:
            return
        has_moved, version = False, None
        try:
            with path.open("rb", buffering=0) as file:
                stat = os.fstat(file.fileno())
                if time.time() - stat.st_ctime > TIMESTAMP_S:
                    version = version_of(stat)
                if identity_of(stat) != unit or (version and self._finished.get(unit) == version):
                    self._unread |= {unit: unread} if unread else {}
                    return
                with content_of(file) as content:
                    for item in self._read(unit, str(path), stat, content, position, is_packed=content is not file):
                        if isinstance(item, Position):
                            self._keep_displaced(position, item.value)
                            has_moved, position = True, item.value
                            self._finder.note(unit, position, is_reading=True)
                        yield item
                    if position is None:  # an empty file may be filled and rotated before the next read
                        position = {**self._new(unit, str(path), stat, content), **FileOffset.at(content, 0)._asdict()}
                        self._finder.note(unit, position, is_reading=True)
                        yield Position(position)
                    if version and position["byte"] == size_of(content):
                        self._finished[unit] = version
        except FileNotFoundError:
            pass  # it was renamed or removed since it was listed
        except PendingFile:
            yield Waiting(f"the original of {path} to be read")
        except DuplicateFile as original:
            self._warn(unit, f"{path} is not read while it is a duplicate of {original}.")
        except (Unreadable, UnicodeError, OSError) as error:
            message = f"{path} is not read: {error}."
            self._refuse(unit, message, error, is_new=position is None)
            self._unread[unit] = unread[0] if unread else time.monotonic(), message
            if version and not isinstance(error, OSError) and self._age_s(stat) > self._wait_s(has_grown=True):
                self._finished[unit] = version
        finally:
            self._finder.note(unit, is_reading=has_moved)

    def _refuse(self, unit: str, message: str, error: Exception, *, is_new: bool) -> None:
        """Warn about an unreadable file. Raises ConfigError if the settings seem wrong, or tolerate no errors."""
        self._refused += 1
        is_setting = isinstance(error, NoColumn) and is_new and self._count == 1 and self._is_new
        if is_setting or self.errors_tolerance == "none" or (self._notes is not None and self._refused == self._count):
            raise ConfigError(" ".join([*(self._notes or ()), message])) from error
        self._warn(unit, message)

    def _warn(self, unit: str, message: str) -> None:
        if self._notes is not None:
            self._notes.append(message)
        elif self._warned.get(unit) != message:
            log.warning("%s", message)
        self._warned[unit] = message

    def _age_s(self, stat: os.stat_result) -> float:
        return time.time() - stat.st_mtime

    def _wait_s(self, *, has_grown: bool) -> float:
        default_s = text.QUIET_S * (text.GROWING_FACTOR if has_grown else 1)
        return default_s if self.last_line_s is None else self.last_line_s

    def _new(self, unit: str, path: str, stat: os.stat_result, file: BinaryIO) -> StoredPosition:
        origin = self._finder.origin(path)
        return {
            "path": origin,
            "size": size_of(file),
            "modified": stat.st_mtime_ns,
            "file": unit,
            "directory": directory_identity(os.path.dirname(path)),
            "infers_types": self._infers_types,
            "zstd_after": self._zstd_after_ns,
            **self._finder.olddir(origin),
        }

    def _resume(
        self, unit: str, path: str, stat: os.stat_result, file: BinaryIO, own: StoredPosition | None, is_packed: bool
    ) -> StoredPosition | None:
        """Return where to start reading a file, or None if that is not yet known. ``own`` is its stored position."""
        new = self._new(unit, path, stat, file)
        generation = inode_generation(path, unit)
        inode = {"inode_generation": generation} if generation else {}
        if (
            own
            and own["byte"]
            and not self._finder.is_reused_inode(path, own, generation)
            and FileOffset.of(own).fits(file)
        ):
            return {**new, **own, **inode}
        self._finder.find_olddir(path, is_empty=not size_of(file))
        if not size_of(file):
            return None
        start = self._finder.inherited(unit, path, file, is_packed=is_packed)
        if start is None:
            if path.endswith(".zst") and stat.st_mtime_ns <= self._zstd_after_ns and self._finder.has_log(path):
                raise Unreadable(
                    "an earlier release, which left zstd out, may have sent its lines before the rotation. Move it "
                    "away, or touch it to have it read"
                )
            if self._age_s(stat) < text.QUIET_S and self._finder.is_rewritten(path, file):
                return None
            if lost := self._finder.lost(path):
                self._check_gap(path, lost)
            if new["path"] != path:
                log.info("%s is read as a rotation of %s.", path, new["path"])
            start = FileOffset.at(file, 0)._asdict()
        former = []
        if own is not None and "file" in own:
            former = [{name: value for name, value in own.items() if name != "former"}, *own.get("former", ())]
        place = {"file": unit, "directory": new["directory"], "inode_generation": generation}
        place |= self._finder.olddir(new["path"])
        return {**new, **start, **place, "former": former[:FORMER_MAX]}

    def _check_gap(self, path: str, lost: StoredPosition) -> None:
        """Raise PositionStop for a log whose content after ``lost`` is gone, unless the user has accepted that."""
        cause = (
            f"{path} was truncated or replaced, and neither its directory nor a subdirectory has a readable file with "
            f"the former content, which may have had lines after byte {lost['byte']}."
        )
        if self.skip_deleted:
            log.info("%s continues, although %s", self.connector_name, cause)
        elif lost["time"] not in self._accepted_gaps:
            # The acceptance has a unit of its own, since the log may be rotated again before the next start.
            accepted = f"gap-{lost['file']}", {"gap_after": lost["time"]}
            raise PositionStop(
                cause, "The source can read the new content without those lines.", [accepted], GAP_ADVICE
            )

    def _keep_displaced(self, before: StoredPosition | None, after: StoredPosition) -> None:
        """Give a unit of its own to a former position that an inode drops, if it is its last one with that name.

        A file that was moved to another file system may return, however often its inode was reused meanwhile.
        """
        names = {each["path"] for each in (after, *after.get("former", ()))}
        for each in (before or {}).get("former", ()):
            if each["byte"] and each["path"] not in names:
                position = {**each, "file": f"{each['file']}-{each['time']}"}
                self._finder.positions.put(position)
                self._displaced.append(position)

    def _read(
        self, unit: str, path: str, stat: os.stat_result, file: BinaryIO, own: StoredPosition | None, *, is_packed: bool
    ) -> Iterator[Any]:
        position = self._resume(unit, path, stat, file, own, is_packed)
        if position is None:
            return
        size, file_offset = size_of(file), FileOffset.of(position)
        wait_s = self._wait_s(has_grown=size != position["size"] and path == position["path"])

        @cache
        def is_complete() -> bool:
            if is_packed or (self._age_s(stat) > wait_s and not has_writer(file) and size_of(file) == size):
                return True
            if self._notes is not None or self._age_s(stat) > text.QUIET_S:
                self._warn(unit, f"{path} ends within a line or a quote, whose rest is awaited. See last_line_s.")
            return False

        headers = ((self.name_header, os.fsencode(position["path"])),) if self.name_header else ()
        state = {name: position[name] for name in STATE if name in position}
        name, encoding = os.path.basename(path), checked_encoding(file, self.encoding)
        reader = FileParser(file, name, encoding, is_complete, self.topic, self.key, headers, self._cell_types, state)
        if file_offset.byte and position != own:  # store the position under this unit, and in the current format
            file_offset = file_offset.moved(file, file_offset.byte)
            yield Position({**position, **file_offset._asdict(), "time": time.time_ns()})
        is_quiet = is_packed or self._age_s(stat) > self._wait_s(has_grown=False)
        for records, end in self._parse_records(reader, position, is_quiet=is_quiet):
            before, file_offset = file_offset, file_offset.moved(file, end)
            if not before.fits(file, 0) or size_of(file) < end:  # it was truncated during the read
                return
            if reader.guess and self._notes is not None:
                self._notes.append(f"{path}: guessed {reader.guess}")
            reader.guess = ""
            reached = {**position, **file_offset._asdict(), **reader.state, "time": time.time_ns()}
            if records:  # they carry the position too, because the task may commit between two items
                yield up_to([records] if isinstance(records, Records) else records, reached)
            yield Position(reached)

    def _parse_records(
        self, reader: FileParser, position: StoredPosition, *, is_quiet: bool
    ) -> Iterator[ParsedRecords]:
        begin, newline = position["byte"], reader.encoding.newline
        suffix = os.path.splitext(unrotated(position["path"]))[1].lower()
        kind = SUFFIXES.get(suffix, "lines") if self.format == "auto" else self.format
        if self.format == "auto" and begin and (kind == "csv") != ("columns" in position):
            kind = "csv" if "columns" in position else "lines"  # as it was begun, under another name
        may_be_document = kind == "json" and not begin and suffix not in (".jsonl", ".ndjson")
        if "elements" in position or (may_be_document and reader.is_document()):
            yield from reader.document()
            return
        if begin > reader.encoding.start and os.pread(reader.file.fileno(), len(newline), begin - len(newline)) not in (
            newline,
            reader.encoding.encode("\r") if kind == "csv" else newline,
        ):
            if (rest := reader.rest_of_line(begin)) is None:
                return
            yield rest
            begin = rest[1]
        if kind == "csv":
            if self.infer_types is None and not self._infers_types:
                self.untyped_values_hint = UNTYPED_HINT
            dialect = Dialect(self.separator, self.header_line, self.columns, self.trim, self._infers_types)
            yield from reader.table(begin, dialect, self.decimal_comma, is_quiet=is_quiet)
        elif kind == "lines" and self.record_start:
            yield from reader.groups(begin, self._start, lambda: is_quiet)
        else:
            yield from reader.lines(begin, is_json=kind == "json")
