"""Parses one file into records. The formats are single lines, multi-line records, JSON and CSV."""

import csv
import os
import re
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice, takewhile
from typing import Any, BinaryIO, NamedTuple

import msgspec

from ottla.client.capture.number_types import exact_fraction

from ...model import Bad, Headers, Record, Records
from .cell_types import CellTypes
from .finder import size_of
from .layout import (
    CsvLayout,
    Dialect,
    OpenQuote,
    StrayQuoteRow,
    continuation,
    csv_rows,
    find_layout,
    with_decimal_point,
)
from .text import LINE_BYTES_MAX, UNDECODED, FileEncoding, TextLines, Unreadable, chunks, lines

RECORDS_AT_ONCE = 500
AHEAD_BYTES = 2048
DOCUMENT_BYTES_MAX = 256 << 20
INFERRED_BYTES = 32 << 20
"""The types of a table's columns are inferred from this much of it."""

ParsedRecords = tuple[Records | list[Record | Bad], int]
"""Records, and the byte after them."""


class NoColumn(Unreadable):
    """A table lacks a column that the setting ``key`` or ``decimal_comma`` names."""


class FilePlace(NamedTuple):
    """Where a bad record ends: ``lines_after`` lines after the one that has the offset ``byte``."""

    name: str
    byte: int
    lines_after: int = 0

    def __str__(self) -> str:
        return f"{self.name} near byte {self.byte}"

    def line_number(self, file: BinaryIO, encoding: FileEncoding) -> int:
        """Count the lines up to this place, which reads all of them. Raises Unreadable and OSError."""
        text = TextLines(file, encoding, 0, lambda: True)
        return 1 + sum(1 for _ in takewhile(lambda _: text.end <= self.byte, text)) + self.lines_after


class Lines(Records):
    """Records without keys, whose values are any bytes."""

    @staticmethod
    def as_fields(items: list[bytes]) -> list[bytes]:
        return items


@dataclass
class FileParser:
    """Parses a file into records from a byte offset. ``state`` is what a resumed read needs, such as CSV columns."""

    file: BinaryIO
    name: str
    encoding: FileEncoding
    is_complete: Callable[[], bool]
    topic: str
    key: str
    headers: Headers
    cell_types: CellTypes
    state: dict[str, Any] = field(default_factory=dict)
    guess: str = ""

    def _record(self, value: Any, key: Any = None) -> Record:
        return Record(self.topic, value, key, self.headers)

    def _bad(self, value: Any, reason: str, end: int) -> Bad:
        bad = Bad(self._record(value), f"{self.name}: {reason}")
        bad.place = FilePlace(self.name, end - 1)
        return bad

    def _placed(self, records: Sequence[Record | Bad | None], start: int) -> list[Record | Bad]:
        """Give the bad ones among the lines from the byte ``start`` on their places. None is an empty line."""
        for index, record in enumerate(records) if Bad in map(type, records) else ():
            if isinstance(record, Bad):
                record.place = FilePlace(self.name, start, index)
        return [record for record in records if record is not None]

    def _text(self, begin: int) -> TextLines:
        return TextLines(self.file, self.encoding, begin, self.is_complete)

    def _line(self, text: str, end: int) -> Record | Bad:
        if self.encoding.name == "utf-8":
            return self._record(self.encoding.encode(text))
        if UNDECODED.search(text):
            return self._bad(self.encoding.encode(text), f"the line {self.encoding.refusal(end)}", end)
        return self._record(text.encode())

    def rest_of_line(self, begin: int) -> ParsedRecords | None:
        """Return, as a bad record, the rest of a line that was emitted too early. None until the line is complete."""
        text = self._text(begin)
        line = next(text, None)
        if line is None:
            return None
        reason = f"the line that was read up to byte {begin} was incomplete, and this is its rest. Raise last_line_s"
        rest = line.rstrip("\r\n")
        return [self._bad(self.encoding.encode(rest), reason, text.end)] if rest else [], text.end

    def lines(self, begin: int, *, is_json: bool) -> Iterator[ParsedRecords]:
        for start, chunk in chunks(self.file, self.encoding, begin, self.is_complete):
            end = start + len(chunk)
            if self.encoding.name == "utf-8":
                values = lines(chunk)
            elif not UNDECODED.search(text := self.encoding.decode(chunk)):
                values = lines(text.encode())
            else:
                records = [self._line(each.removesuffix("\r"), end) for each in text.removesuffix("\n").split("\n")]
                parsed = [
                    self._json_line(each.value, end) if is_json and isinstance(each, Record) else each
                    for each in records
                ]
                yield self._placed(parsed, start), end
                continue
            if is_json:
                yield self._placed([self._json(value, end) if value.strip() else None for value in values], start), end
            else:
                keys: list[Any] = [None] * len(values)
                yield Lines(self.topic, keys, values, headers=self.headers), end

    def _json_line(self, line: bytes, end: int) -> Record | Bad | None:
        return self._json(line, end) if line.strip() else None

    def _json(self, line: bytes, end: int) -> Record | Bad:
        try:
            value = _decoded(line, self.key)
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            is_undecoded = UNDECODED.search(line.decode(errors="surrogateescape"))
            fault = self.encoding.refusal(end) if is_undecoded else f"is not JSON: {error}"
            return self._bad(line, f"the line {fault}", end)
        return self._record(line, value.get(self.key) if self.key and isinstance(value, dict) else None)

    def groups(self, begin: int, start: re.Pattern[str], is_quiet: Callable[[], bool]) -> Iterator[ParsedRecords]:
        """Yield multi-line records. Each begins at a line that matches ``start``, and ends before the next match."""
        text = self._text(begin)
        records: list[Record | Bad] = []
        group: list[str] = []
        begin = end = text.end
        for line in text:
            if group and (start.match(line) or end - begin > LINE_BYTES_MAX):
                records.append(self._line("".join(group).removesuffix("\n").removesuffix("\r"), end))
                group, begin = [], end
                if len(records) >= RECORDS_AT_ONCE:
                    yield records, begin
                    records = []
            group.append(line)
            end = text.end
        if group and end == size_of(self.file) and is_quiet():
            records.append(self._line("".join(group).removesuffix("\n").removesuffix("\r"), end))
            begin = end
        if records:
            yield records, begin

    def is_document(self) -> bool:
        """Return whether the file is one JSON array or indented object, and not JSON lines."""
        filled = (line.strip() for line in TextLines(self.file, self.encoding, 0, lambda: True) if line.strip())
        first = next(filled, "")
        if not first.startswith(("[", "{")):
            return False
        second = next(filled, "")
        if _is_json(first):
            return first[0] == "[" and not second
        return first in ("[", "{") or not (second.startswith(first[0]) and _is_json(second))

    def document(self) -> Iterator[ParsedRecords]:
        """Parse a whole-file JSON document, with one record per array element. The array may grow between reads."""
        size = size_of(self.file)
        if size > DOCUMENT_BYTES_MAX:
            raise Unreadable(f"it is one JSON document of more than {DOCUMENT_BYTES_MAX >> 20} MiB. Use JSON lines")
        end = self.encoding.start
        try:
            data = os.pread(self.file.fileno(), size, end).decode(self.encoding.name).encode()
            is_array = data.lstrip().startswith(b"[")
            elements = msgspec.json.decode(data if is_array else b"[%b]" % data, type=list[msgspec.Raw])
        except UnicodeDecodeError as error:
            raise Unreadable(f"it {self.encoding.refusal(end + error.end)}") from error
        except (msgspec.DecodeError, RecursionError) as error:
            raise Unreadable(f"it is not a complete JSON document: {error}") from error
        records: list[Record | Bad] = []
        done, offset = self.state.get("elements", 0), 0
        for count, element in enumerate(map(bytes, elements), 1):
            before, offset = offset, data.index(element, offset + (is_array and not offset and data.index(b"[") + 1))
            offset += len(element)
            end += len(self.encoding.encode(data[before:offset].decode()))
            if count > done:
                records.append(self._json(msgspec.json.format(element, indent=-1), end))
                if len(records) >= RECORDS_AT_ONCE or count == len(elements):
                    self.state["elements"] = count
                    yield records, end
                    records = []

    def _layout(self, dialect: Dialect) -> int | None:
        """Store a CSV file's detected layout in ``state``. Returns where the data begins, or None without data yet."""
        detected = find_layout(self._text(0), dialect)
        if detected is None:
            return None
        layout, count = detected
        text = self._text(0)
        for _ in range(count):
            next(text)
        if any(map(UNDECODED.search, layout.columns)) or any("\0" in name for name in layout.columns):
            raise Unreadable(f"its header {self.encoding.refusal(text.end)}")
        self.state |= layout._asdict()
        guesses = [] if dialect.separator else [f"the separator {layout.separator!r}"]
        if dialect.header_line is None and not dialect.columns:
            guesses.append(f"the header in line {count}, with the columns {', '.join(layout.columns)}"[:500])
        self.guess = " and ".join(guesses)
        return text.end

    def table(
        self, begin: int, dialect: Dialect, decimal_comma: list[str], *, is_quiet: bool
    ) -> Iterator[ParsedRecords]:
        is_begun = "columns" in self.state
        end = begin if is_begun else self._layout(dialect)
        if end is None:
            return
        layout = CsvLayout(self.state["separator"], self.state["columns"], self.state.get("is_spaced", False))
        self._check_columns(layout, decimal_comma)
        read_rows = partial(self._rows, end, layout, dialect.trim, decimal_comma, is_quiet=is_quiet)
        if dialect.infers_types and not is_begun:
            sample = takewhile(lambda parsed: parsed[1] <= INFERRED_BYTES, read_rows())
            self.state["types"] = self.cell_types.infer(self.name, (row for row, _ in sample if isinstance(row, dict)))
        rows = read_rows()
        while batch := list(islice(rows, RECORDS_AT_ONCE)):
            if "types" in self.state:  # a copy, since positions that were yielded refer to the old one
                self.state["types"] = dict(self.state["types"])
            begin = end = batch[-1][1]
            yield [self._row_record(row) for row, _ in batch if row is not None], end
        if end != begin:
            yield [], end

    def _check_columns(self, layout: CsvLayout, decimal_comma: list[str]) -> None:
        for setting, name in (("key", self.key), *(("decimal_comma", name) for name in decimal_comma)):
            if name and name not in layout.columns:
                columns = ", ".join(layout.columns)[:500]
                raise NoColumn(f"it has no column {name}, which is the setting {setting}. Its columns are {columns}")

    def _rows(
        self, end: int, layout: CsvLayout, trim: bool, decimal_comma: list[str], *, is_quiet: bool
    ) -> Iterator[tuple[dict[str, str] | Bad | None, int]]:
        """Yield each CSV row with its end position, starting at the byte ``end``. An empty line yields the row None."""
        text, cells = self._text(end), layout.columns
        further = partial(self._continuation, layout, trim, is_quiet=is_quiet)
        while True:
            try:
                for parsed in csv_rows(text, layout.separator, trim or layout.is_spaced):
                    if type(parsed) is StrayQuoteRow and (count := further(text.end, cells, parsed)) != 0:
                        break
                    cells, end = [cell.strip() for cell in parsed] if trim else parsed, text.end
                    is_row = any(cells) if trim else bool(cells)
                    yield self._row(layout, cells, decimal_comma, end) if is_row else None, end
                else:
                    return
                reason = "a cell with a stray quote may continue in the next lines"
            except csv.Error as error:
                if isinstance(error, OpenQuote) and not self.is_complete():  # the closing quote may still come
                    return
                text = self._text(end)
                if next(text, None) is None:
                    return
                count, reason = further(text.end, cells, None), str(error)
            if count is None:
                return
            deque(islice(text, count), 0)
            begin, end = max(end, self.encoding.start), text.end
            row = self.encoding.decode(os.pread(self.file.fileno(), end - begin, begin))
            yield self._bad(self.encoding.encode(row.rstrip()), f"the row cannot be read: {reason}", end), end

    def _continuation(
        self,
        layout: CsvLayout,
        trim: bool,
        begin: int,
        above: list[str],
        damaged: StrayQuoteRow | None,
        *,
        is_quiet: bool,
    ) -> int | None:
        """Return how many lines from the byte ``begin`` on belong to a damaged row, or None if more may be written."""
        ahead = TextLines(self.file, self.encoding, begin, self.is_complete, AHEAD_BYTES)
        widths = len(layout.columns), len(above)  # in some tables, all rows lack the last columns
        is_trimmed = trim or layout.is_spaced
        count, is_open = continuation(ahead, layout.separator, is_trimmed, widths, damaged)
        return None if is_open and not (is_quiet and ahead.end == size_of(self.file)) else count

    def _row(self, layout: CsvLayout, cells: list[str], decimal_comma: list[str], end: int) -> dict[str, str] | Bad:
        joined = layout.separator.join(cells)
        if not joined.isascii() and UNDECODED.search(joined):
            return self._bad(self.encoding.encode(joined), f"the row {self.encoding.refusal(end)}", end)
        try:
            row = layout.row(cells)
            for name in decimal_comma:
                if row[name].strip() not in self.cell_types.null_values:
                    row[name] = with_decimal_point(row[name])
        except ValueError as error:
            return self._bad(cells, str(error), end)
        return row

    def _row_record(self, row: dict[str, str] | Bad) -> Record | Bad:
        if isinstance(row, Bad):
            return row
        key = row[self.key] if self.key else None  # its text, so that the partition does not depend on types
        headers = self.cell_types.convert(self.name, row, self.state.get("types"))
        return Record(self.topic, row, key, (*self.headers, *headers))


def _decoded(line: bytes, key: str) -> Any:
    """Decode a JSON line. Uses the slow, exact decoder for huge numbers, or if a float may round the field ``key``."""
    with suppress(msgspec.ValidationError):  # a number is out of range
        value = msgspec.json.decode(line)
        if not (key and isinstance(value, dict) and isinstance(value.get(key), float | list | dict)):
            return value
    return _EXACT.decode(line)


_EXACT = msgspec.json.Decoder(float_hook=exact_fraction)


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return False
    return True
