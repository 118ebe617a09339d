"""Detects the layout of a CSV file (its separator and its header row), and splits its lines into rows."""

import csv
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from copy import copy
from itertools import chain, islice, tee
from typing import NamedTuple

from .text import Unreadable

SEPARATORS = ",;\t|"
SAMPLE_LINES = 200
TITLE_ROWS_MAX = 10
ROWS_AHEAD, QUOTED_LINES_AHEAD = 20, 200
"""The search for the closing quote of a damaged cell ends after this many complete rows, or lines with a quote."""
DECIMAL_COMMA = re.compile(r"[+-]?(\d+|[1-9]\d{0,2}([. \u00a0\u202f]\d{3})+)(,\d+)?([eE][+-]?\d+)?")
NUMBER = re.compile(r"\s*[+-]?\d[\d.,:/T -]*\s*")
"""A number, a date or a time."""
SEP_LINE = re.compile(r"sep=(.)\s*", re.IGNORECASE)
"""The first line of some files for Excel."""
SPACED_QUOTE = re.compile(r' +"')
SPACED_QUOTE_HINT = "A quote after a space does not begin a quoted cell. Set trim = true"

END = "\x1e\x1e\x1e"
"""A sentinel after the last line. If it becomes part of a cell, a quote is not closed."""
csv.field_size_limit(1 << 20)


class CsvLayout(NamedTuple):
    """The layout of a CSV file. It is stored in the file's position, so that rows parse alike after a restart."""

    separator: str
    columns: list[str]
    is_spaced: bool = False  # whether spaces after a separator belong to it

    def row(self, cells: list[str]) -> dict[str, str]:
        """Map column names to ``cells``. Raises ValueError if a cell beyond the last column is not empty."""
        if len(cells) > len(self.columns):
            if any(cells[len(self.columns) :]):
                hint = f". {SPACED_QUOTE_HINT}" if any(map(SPACED_QUOTE.match, cells)) else ""
                raise ValueError(f"the row has {len(cells)} cells, but there are {len(self.columns)} columns{hint}")
            cells = cells[: len(self.columns)]
        cells += [""] * (len(self.columns) - len(cells))
        return dict(zip(self.columns, cells, strict=True))


def with_decimal_point(cell: str) -> str:
    """Return ``1250.50`` for ``1.250,50``. Raises ValueError for text that is no such number."""
    number = cell.strip()
    if number and not DECIMAL_COMMA.fullmatch(number):
        raise ValueError(f"{cell[:40]!r} is not a number with a decimal comma")
    return re.sub(r"[.\s]", "", number).replace(",", ".")


class Dialect(NamedTuple):
    """The settings of a FileSource that control CSV parsing. They are documented there."""

    separator: str
    header_line: int | None
    columns: list[str]
    trim: bool
    infers_types: bool


class SampleRow(NamedTuple):
    """One of a file's first rows, used to detect its layout. ``end`` is the sample's line on which the row ends."""

    end: int
    cells: list[str]

    @property
    def filled(self) -> int:
        return sum(map(bool, self.cells))


def find_layout(sample: Iterable[str], dialect: Dialect) -> tuple[CsvLayout, int] | None:
    """Detect a CSV file's layout from its first lines. Returns it with the number of lines before the data.

    Returns None if there is no data yet. Raises Unreadable if the lines allow several layouts.
    """
    skipped = max((dialect.header_line or 0) - 1, 0)
    lines = list(islice(sample, skipped, skipped + SAMPLE_LINES))
    separators = dialect.separator or SEPARATORS
    if lines and not skipped and (declared := SEP_LINE.fullmatch(lines[0])):
        separators, lines, skipped = dialect.separator or declared[1], lines[1:], 1
    spaced = {separator for separator in separators if dialect.infers_types and _is_spaced(lines, separator)}
    tables = {separator: _rows(lines, separator, dialect.trim or separator in spaced) for separator in separators}
    return _choose_layout(tables, dialect, skipped, spaced)


def _is_spaced(lines: list[str], separator: str) -> bool:
    """Return whether a space follows each separator of the first line, or precedes the opening quote of a cell."""
    unquoted = re.sub(r'"[^"]*"', '"', "".join(lines))
    names = unquoted.lstrip().partition("\n")[0].split(separator)[1:]
    has_spaced_names = bool(names) and all(name.startswith(" ") for name in names)
    return separator != " " and (has_spaced_names or re.search(re.escape(separator) + ' +"', unquoted) is not None)


def _choose_layout(
    tables: dict[str, list[SampleRow]], dialect: Dialect, skipped: int, spaced: set[str]
) -> tuple[CsvLayout, int] | None:
    """Choose separator and header for ``find_layout``. ``tables`` is the sample as split by each separator."""
    has_header = bool(dialect.header_line) or (dialect.header_line is None and not dialect.columns)
    if not has_header:
        tables = {each: [SampleRow(0, dialect.columns), *rows] for each, rows in tables.items()}
    tables = {each: rows for each, rows in tables.items() if rows}
    if all(len(rows) < 2 for rows in tables.values()):
        return None
    is_guess = has_header and dialect.header_line is None
    if is_guess:
        tables = {each: rows[_title_rows(rows) :] for each, rows in tables.items()}
    separator = _separator(tables)
    header, *rows = tables[separator]
    if is_guess:
        _check_header(header, rows, skipped)
    return CsvLayout(separator, dialect.columns or _names(header.cells), separator in spaced), skipped + header.end


def _title_rows(rows: list[SampleRow]) -> int:
    """Return the number of title rows above a CSV file's header row, or 0 if in doubt.

    A title row has only its first cell filled. The row after the title counts as the header only if none of its cells
    is empty or numeric, and one of its columns has only numbers below it.
    """
    for count, row in enumerate(rows[:TITLE_ROWS_MAX]):
        if row.filled > 1 or (row.filled and not row.cells[0]):
            below = [each.cells for each in rows[count + 1 :] if each.filled]
            if row.filled < len(row.cells) or any(map(NUMBER.fullmatch, row.cells)):
                return 0
            columns = ([cells[at] for cells in below if at < len(cells) and cells[at]] for at in range(row.filled))
            return count if any(column and all(map(NUMBER.fullmatch, column)) for column in columns) else 0
    return 0


def _separator(tables: dict[str, list[SampleRow]]) -> str:
    if len(tables) == 1:
        return next(iter(tables))
    in_header = [each for each, rows in tables.items() if len(rows[0].cells) > 1]
    in_data = [each for each, rows in tables.items() if any(len(row.cells) > 1 for row in rows[1:])]
    if not in_header and not in_data:
        return next(iter(tables))
    candidates = [each for each in in_header if each in in_data or not in_data]
    if len(candidates) > 1:
        candidates = [each for each in candidates if len({len(row.cells) for row in tables[each]}) == 1]
    if len(candidates) == 1:
        return candidates[0]
    if not in_header:
        raise Unreadable(
            f"its first row has one cell, but later rows contain {in_data[0]!r}. Set header_line if the first row is "
            "a title, or separator if the table has one column"
        )
    names = " or ".join(map(repr, dict.fromkeys(in_header + in_data)))
    raise Unreadable(f"its separator may be {names}. Set separator")


def _check_header(header: SampleRow, rows: list[SampleRow], skipped: int) -> None:
    width = len(header.cells)
    if number := next(filter(NUMBER.fullmatch, header.cells), None):
        doubt = f"has the number {number[:40]}, so it may be data"
    elif not header.filled:
        doubt = "has only empty cells"
    elif header.filled == 1 and header.cells[0] and any(row.filled > 1 for row in rows):
        doubt = "has only one name, so it may be a title"
    elif 2 * sum(any(row.cells[width:]) for row in rows) > len(rows):
        if any(cell.startswith('"') for row in rows for cell in row.cells):
            raise Unreadable(f"line {skipped + header.end} has fewer cells than most rows. {SPACED_QUOTE_HINT}")
        doubt = "has fewer cells than most rows, so it may be a title"
    else:
        return
    raise Unreadable(
        f"line {skipped + header.end} {doubt}. Set header_line to the line with the names of the columns, or set "
        "columns if there is none"
    )


def _rows(lines: list[str], separator: str, trim: bool) -> list[SampleRow]:
    """Return the complete rows of the sample, without empty lines."""
    reader = csv.reader(chain(lines, (END,)), delimiter=separator, skipinitialspace=trim)
    found, begin = [], 0
    try:
        for cells in reader:
            if cells and not cells[-1].endswith(END):
                with suppress(csv.Error):  # the separator may be the wrong one
                    _restore_quotes(cells, "".join(lines[begin : reader.line_num]), separator, trim)
                found.append(SampleRow(reader.line_num, [cell.strip() for cell in cells]))
            begin = reader.line_num
    except csv.Error:  # the row becomes a dead letter, and shows that there is data
        found.append(SampleRow(reader.line_num, [""]))
    return found


def _names(cells: list[str]) -> list[str]:
    """Return a name for each column. Empty and duplicate names get a number."""
    names: list[str] = []
    for number, cell in enumerate(cells, 1):
        name = cell or f"column {number}"
        while name in names:
            name = f"{name} {number}"
        names.append(name)
    return names


class OpenQuote(csv.Error):
    """The input ends inside a quoted cell."""


class StrayQuoteRow(list[str]):
    """A row with text after the closing quote of a cell. That cell may continue in the next lines."""

    def __init__(self, cells: Iterable[str], quotes: int) -> None:
        super().__init__(cells)
        self.has_paired_quotes = quotes % 2 == 0


def csv_rows(lines: Iterable[str], separator: str, trim: bool = False) -> Iterator[list[str]]:
    """Yield the rows of a table. Raises OpenQuote, and csv.Error for a cell that is ambiguous or too long."""
    row: list[str] = []  # the lines of the current row

    def recorded() -> Iterator[str]:
        for line in chain(lines, (END,)):
            row.append(line)
            yield line

    rest = recorded()
    reader = csv.reader(rest, delimiter=separator, skipinitialspace=trim, strict=True)
    while True:
        try:
            for cells in reader:
                if cells == [END]:
                    return
                row.clear()
                yield cells
            return
        except csv.Error:  # the lenient reader finds the end of the row, and drops quotes
            cells = next(csv.reader(chain(row.copy(), rest), delimiter=separator, skipinitialspace=trim))
        if cells[-1].endswith(END):
            raise OpenQuote("a quote has no end")
        text = "".join(row)
        row.clear()
        yield StrayQuoteRow(cells, text.count('"')) if _restore_quotes(cells, text, separator, trim) else cells


def continuation(
    lines: Iterator[str], separator: str, trim: bool, widths: Collection[int], damaged: StrayQuoteRow | None
) -> tuple[int, bool]:
    """Count the lines that may belong to the damaged row before them. Also returns whether more lines could add to it.

    They reach to a closing quote without an opening one. An unreadable row (None) also has the lines up to the next
    complete row, which is one whose number of cells is in ``widths``. A complete row with paired quotes has none if
    another complete row follows, since a later quote is then rather an inch mark.
    """
    edge = re.escape(separator)
    quoted = re.compile(rf'(?:^|(?<={edge})) *"(?:[^"]|"")*+"(?= *(?:{edge}|[\r\n]|$))')
    closing = re.compile(rf'" *(?:{edge}|[\r\n]|$)')
    count = seen = rows = quoted_lines = 0
    is_closed = False
    (rest,) = tee(lines, 1)
    is_whole = damaged is not None and damaged.has_paired_quotes and len(damaged) in widths
    if is_whole and _complete_row(copy(rest), separator, trim, widths):
        return 0, False
    while rows < ROWS_AHEAD and quoted_lines < QUOTED_LINES_AHEAD:
        length = _complete_row(copy(rest), separator, trim, widths)
        if not (text := "".join(islice(rest, length or 1))):
            return count, not is_closed
        if length and is_closed:
            break
        seen += length or 1
        quoted_lines += '"' in text
        bare = quoted.sub("", text)
        if closing.search(bare) and (not length or bare.count('"') % 2):
            count, is_closed = seen, True
        elif length:
            rows += 1
        elif damaged is None and not (rows or is_closed):
            count = seen
    return count, False


def _complete_row(lines: Iterator[str], separator: str, trim: bool, widths: Collection[int]) -> int:
    """Return the number of lines of the next row if its number of cells is in ``widths``, and otherwise 0."""
    first = next(lines, "")
    reader = csv.reader(chain((first,), lines), delimiter=separator, skipinitialspace=trim, strict=True)
    try:
        cells = next(reader)
    except csv.Error:
        return int(first.count(separator) + 1 in widths)
    return reader.line_num if cells and len(cells) in widths else 0


def _restore_quotes(cells: list[str], row: str, separator: str, trim: bool) -> bool:
    """Put back the quotes of cells with text after the closing one, such as ``"5" screen``. ``row`` is their text.

    Returns whether there are any. Raises csv.Error if they enclose a separator or a line end, since the end of the cell
    is unknown then.
    """
    pattern = re.compile(rf'{" *" if trim else ""}("(?:[^"]|"")*+")?([^{re.escape(separator)}\r\n]*).?')
    has_any = False
    for index, cell in zip(range(len(cells)), pattern.finditer(row), strict=False):
        if cell[1] and cell[2].strip():
            if not {separator, "\r", "\n"}.isdisjoint(cell[1]):
                raise csv.Error("text follows a quoted separator or line end")
            cells[index], has_any = cell[1] + cell[2], True
    return has_any
