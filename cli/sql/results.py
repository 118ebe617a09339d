"""Writes the result of a query as a table, CSV, JSON or Parquet.

A query can fail after its first rows. A table and Parquet are written only after it has ended. CSV and JSON are
streamed, and after a failure they end with INCOMPLETE, which their parsers refuse.
"""

import json
import re
import sys
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, suppress
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
from rich.cells import cell_len

from ottla.common.command_errors import UsageProblem
from ottla.common.messages import counted, visible

from ..output import GAP
from .cells import Render, for_parquet, for_text, is_number, json_object, text_of, unique_names
from .formats import ResultFormat

FETCH_ROWS = 512
CELL_MAX = 80
"""The number of characters of a text that a table shows on a terminal."""
INCOMPLETE = '"OTTLA-INCOMPLETE: the query failed, and rows are missing\n'
_FORMULA = re.compile(r"[\t\r\n]|\s*[-=+@\uff1d\uff0b\uff0d\uff20]")
_NUMBER = re.compile(r"[-+]?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_NEEDS_QUOTES = re.compile(r'[",;\t\r\n]|^\s|\s$|^$')
Rows = list[tuple[Any, ...]]


class ResultOptions(NamedTuple):
    """The output options of `ottla sql`."""

    format: ResultFormat
    max_rows: int
    raw_csv: bool

    def check(self) -> None:
        if self.format is ResultFormat.parquet and sys.stdout.isatty():
            raise UsageProblem("Parquet is not written to a terminal", hint="Redirect the output: > FILE.parquet")
        if self.raw_csv and self.format is not ResultFormat.csv:
            raise UsageProblem("--raw-csv needs -o csv")


class ResultWriter:
    """Writes a result to standard output. Create it before a progress bar, which replaces ``sys.stdout``."""

    def __init__(self, options: ResultOptions, directory: Path) -> None:
        self._options, self._directory = options, directory
        self._output, self._is_terminal = sys.stdout.buffer, sys.stdout.isatty()
        self._escaped_cells: Counter[str] = Counter()  # by column

    def write(self, result: duckdb.DuckDBPyRelation, check: Callable[[], None], end_bar: Callable[[], None]) -> None:
        """Run the query and write its rows. ``check`` raises the error of a scan, if there was one."""
        if self._options.format is ResultFormat.parquet:
            self._write_parquet(result, check)
            return
        with closing(_batches(for_text(result), check)) as batches:
            self._write_text(result, batches, end_bar)

    def warning(self) -> str | None:
        """Return a warning about the CSV cells that were escaped so that spreadsheets run no formulas, or None."""
        if not self._escaped_cells:
            return None
        columns = ", ".join(f"{name!r:.60} in {count}" for name, count in self._escaped_cells.most_common())
        return (
            f"Cells that got a leading ', since a spreadsheet would run them as formulas: "
            f"{self._escaped_cells.total()} ({columns}). --raw-csv writes them unchanged."
        )

    def _write_text(
        self, result: duckdb.DuckDBPyRelation, batches: Iterator[Rows], end_bar: Callable[[], None]
    ) -> None:
        batches = chain([next(batches, [])], batches)  # most failures come here, before any output
        if self._options.format is ResultFormat.table:
            text = self._table(result, chain.from_iterable(batches))
            end_bar()
            self._put(text.encode())
            return
        if self._is_terminal:
            end_bar()
        texts = self._csv(result, batches) if self._options.format is ResultFormat.csv else self._json(result, batches)
        try:
            for text in texts:
                self._put(text.encode())
        except Exception:
            with suppress(OSError):
                self._put(INCOMPLETE.encode())
            raise

    def _put(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:  # an unbuffered stream may take only a part
            rest = rest[self._output.write(rest) :]
        self._output.flush()

    def _write_parquet(self, result: duckdb.DuckDBPyRelation, check: Callable[[], None]) -> None:
        path = self._directory / "result.parquet"
        for_parquet(result).write_parquet(str(path), compression="zstd")
        check()
        with path.open("rb") as file:
            while data := file.read(1 << 20):
                self._put(data)

    def _csv(self, result: duckdb.DuckDBPyRelation, batches: Iterator[Rows]) -> Iterator[str]:
        names = unique_names(result.columns)
        cells = [
            text_of(kind) if is_number(kind) else self._csv_cell(name, text_of(kind))
            for name, kind in zip(names, result.types, strict=True)
        ]
        yield ",".join(self._csv_cell(name, str)(name) for name in names) + "\n"
        for rows in batches:
            yield "".join(",".join(_texts(cells, row, "")) + "\n" for row in rows)

    def _csv_cell(self, column: str, render: Render) -> Render:
        def cell(value: Any) -> str:
            text = render(value)
            if not self._options.raw_csv and _FORMULA.match(text) and not _NUMBER.fullmatch(text):
                text = f"'{text}"
                self._escaped_cells[column] += 1
            if self._is_terminal:
                text = visible(text)
            return '"' + text.replace('"', '""') + '"' if _NEEDS_QUOTES.search(text) else text

        return cell

    def _json(self, result: duckdb.DuckDBPyRelation, batches: Iterator[Rows]) -> Iterator[str]:
        render = json_object(unique_names(result.columns), result.types)
        is_array, before = self._options.format is ResultFormat.json, "[\n"
        for rows in filter(None, batches):
            lines = [_printable_json(render(row)) if self._is_terminal else render(row) for row in rows]
            yield before + ",\n".join(lines) if is_array else "\n".join(lines) + "\n"
            before = ",\n"
        if is_array:
            yield "\n]\n" if before == ",\n" else "[]\n"

    def _table(self, result: duckdb.DuckDBPyRelation, rows: Iterator[tuple[Any, ...]]) -> str:
        if result.columns == ["explain_key", "explain_value"]:
            return "".join(f"{visible(line)}\n" for _, plan in rows for line in str(plan).split("\n"))
        limit, renders = self._options.max_rows, [text_of(kind) for kind in result.types]
        shown = [list(map(visible, _texts(renders, row, "NULL"))) for row in islice(rows, limit or None)]
        notes = []
        if next(rows, None) is not None:
            notes.append(f"(The result has more than {counted(limit, 'row')}. Show all with --max-rows 0.)")
        if self._is_terminal and any(len(cell) > CELL_MAX for row in shown for cell in row):
            shown = [[cell if len(cell) <= CELL_MAX else f"{cell[: CELL_MAX - 1]}…" for cell in row] for row in shown]
            notes.append("(Values that end with … are cut short. See them with -o json.)")
        lines = _aligned([list(map(visible, result.columns)), *shown], [is_number(kind) for kind in result.types])
        return "".join(f"{line}\n" for line in (*lines, *notes))


def _batches(result: duckdb.DuckDBPyRelation, check: Callable[[], None]) -> Generator[Rows]:
    with result.to_arrow_reader(FETCH_ROWS) as reader:
        while True:
            try:
                batch = next(reader, None)
            except (OSError, pa.ArrowException) as error:  # Arrow's C interface has only the text of DuckDB's error
                raise duckdb.Error(str(error)) from error
            check()
            if batch is None:
                return
            yield list(zip(*(column.to_pylist() for column in batch.columns), strict=True))


def _texts(renders: Sequence[Render], row: Sequence[Any], null: str) -> list[str]:
    return [null if value is None else render(value) for render, value in zip(renders, row, strict=True)]


def _printable_json(text: str) -> str:
    """Escape the unprintable characters that JSON text may contain literally, so that they cannot affect a terminal."""
    return text if text.isprintable() else "".join(c if c.isprintable() else json.dumps(c)[1:-1] for c in text)


def _aligned(rows: list[list[str]], is_right: list[bool]) -> Iterator[str]:
    widths = [max(map(cell_len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        spaces = [" " * (width - cell_len(cell)) for width, cell in zip(widths, row, strict=True)]
        cells = (pad + cell if right else cell + pad for cell, pad, right in zip(row, spaces, is_right, strict=True))
        yield (" " * GAP).join(cells).rstrip()
