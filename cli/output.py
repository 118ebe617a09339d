"""Prints results to standard output, as a table, JSON or YAML."""

import sys
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

from ottla.common.figures import Figure
from ottla.common.messages import show_bytes, visible

Row = Mapping[str, Any]
GAP = 2
"""Spaces between two columns of a table."""
LONG_TABLE_ROWS = 200
"""Longer tables are aligned without rich, which needs half a millisecond for each row."""


class Output(StrEnum):
    """The output formats of the option ``-o``."""

    table = "table"
    json = "json"
    yaml = "yaml"


def show_rows(rows: Sequence[Row], columns: Sequence[str], output: Output, spare: Sequence[str] = ()) -> None:
    """Print rows. A table has only ``columns``, in this order; JSON and YAML have all fields of each row.

    The ``spare`` columns may be dropped on a narrow terminal.
    """
    if output is Output.table:
        show_table(rows, columns, spare)
    else:
        show_document(list(rows), output)


def show_document(document: Any, output: Output) -> None:
    """Print a document as JSON or YAML."""
    if output is Output.yaml:
        from .yaml_text import yaml_text

        sys.stdout.write(yaml_text(document))
        return
    import msgspec

    sys.stdout.write(msgspec.json.format(msgspec.json.encode(document), indent=2).decode() + "\n")


def fitting(rows: Sequence[Row], columns: Sequence[str], spare: Sequence[str], width: int) -> list[str]:
    """Return the columns to show in a table that is ``width`` characters wide.

    Columns in ``spare`` are dropped until it fits: first the empty ones, then in their order. It may stay too wide.
    """
    widths = {column: max(len(column), *(len(plain(row[column])) for row in rows), 0) for column in columns}
    left = list(columns)
    empty = [column for column in spare if all(plain(row[column]) == "-" for row in rows)]
    for column in dict.fromkeys((*empty, *spare)):
        if sum(widths[name] for name in left) + GAP * (len(left) - 1) <= width:
            break
        left.remove(column)
    return left


def show_table(rows: Sequence[Row], columns: Sequence[str], spare: Sequence[str] = ()) -> None:
    """Print an aligned table. On a narrow terminal, ``spare`` columns are dropped, and then long cells wrap."""
    from rich.console import Console
    from rich.table import Table

    if sys.stdout.isatty():
        columns = fitting(rows, columns, spare, Console().width)
    console = Console(width=None if sys.stdout.isatty() else 10_000, markup=False, highlight=False, emoji=False)
    titles = [column.replace("_", " ").upper() for column in columns]
    numeric = [all(type(row[column]) in (int, float, type(None)) for row in rows) for column in columns]
    cells = [[plain(row[column]) for column in columns] for row in rows]
    if len(rows) >= LONG_TABLE_ROWS and (lines := _aligned([titles, *cells], numeric, console.width)):
        console.print(lines[0], style="bold")
        sys.stdout.write("".join(line + "\n" for line in lines[1:]))
        return
    table = Table(box=None, pad_edge=False, header_style="bold")
    for title, is_numeric in zip(titles, numeric, strict=True):
        table.add_column(title, justify="right" if is_numeric else "left", overflow="fold")
    for row_cells in cells:
        table.add_row(*row_cells)
    with console.capture() as capture:
        console.print(table)
    sys.stdout.write("".join(line.rstrip() + "\n" for line in capture.get().splitlines()))


def _aligned(cells: list[list[str]], numeric: list[bool], width: int) -> list[str]:
    """Return the lines of a table, or an empty list if it is wider than ``width`` or has non-ASCII characters."""
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    if sum(widths) + GAP * (len(widths) - 1) > width or not all("".join(row).isascii() for row in cells):
        return []
    layout = (" " * GAP).join(
        f"{{:{'>' if right else '<'}{each}}}" for each, right in zip(widths, numeric, strict=True)
    )
    return [layout.format(*row).rstrip() for row in cells]


def figure_cell(figure: Figure) -> int | str:
    """Return a figure for a table. An exact one stays a number, so that it is aligned and scripts can read it."""
    return figure.text() if figure.exact_value is None else figure.exact_value


def size_cell(size: float | None) -> str | None:
    """Format a number of bytes for a table, such as ``1.5 KiB``. An unknown size stays None."""
    return None if size is None else show_bytes(size)


def time_cell(time_ms: int) -> str:
    """Format a time in ms since 1970 for a table, such as ``2026-11-01T00:00:00Z``."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def plain(value: Any) -> str:
    """Return a cell's text: a dash for None and for an empty list, and commas between the items of a list.

    Clients choose many names, so control characters are escaped.
    """
    if value is None or value == []:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list | tuple):
        return visible(",".join(map(str, value)))
    return visible(str(value))
