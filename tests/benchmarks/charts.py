"""Draws the charts of the pages with measurements: ``python -m tests.benchmarks.charts``.

Each chart shows the table below it, so a figure is written only once. Each row has its own scale, which begins at zero.
"""

import re
from html import escape
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = ROOT / "docs/reference/performance.md", ROOT / "docs/internals/measurements.md"
WIDTH, LABEL_WIDTH, BAR_WIDTH, BAR_HEIGHT, ROW_HEIGHT = 680, 230, 320, 17, 46
UNKNOWN = "?"
COLOURS = "#2a6fb8", "#b4bac4"


def chart(table):
    (title, *systems), _, *rows = (list(map(escape, map(str.strip, row.split("|")[1:4]))) for row in table.splitlines())
    height = ROW_HEIGHT * (len(rows) + 1)
    size = f'viewBox="0 0 {WIDTH} {height}" width="{WIDTH}"'
    yield f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" role="img">'
    yield f'<title>{title}</title><rect width="{WIDTH}" height="{height}" fill="#fff"/>'
    yield f'<text x="10" y="24" font-weight="bold">{title[0].upper()}{title[1:]}</text>'
    yield f'<text x="{WIDTH - 10}" y="24" text-anchor="end" fill="#556">each row has its own scale</text>'
    for number, (label, *cells) in enumerate(rows, 1):
        values, top = [float(cell.replace(",", "")) for cell in cells if cell != UNKNOWN], number * ROW_HEIGHT
        yield f'<text x="{LABEL_WIDTH - 10}" y="{top + 21}" text-anchor="end">{label}</text>'
        for index, value in enumerate(values):
            y, width = top + index * BAR_HEIGHT, round(BAR_WIDTH * value / max(values))
            yield f'<rect x="{LABEL_WIDTH}" y="{y}" width="{width}" height="{BAR_HEIGHT - 2}" fill="{COLOURS[index]}"/>'
            yield f'<text x="{LABEL_WIDTH + width + 6}" y="{y + 12}">{systems[index]} {cells[index]}</text>'
    yield "</svg>\n"


def charts():
    """Return the text of each chart, by its path."""
    return {
        page.parent / name: "\n".join(chart(table))
        for page in PAGES
        for name, table in re.findall(r"!\[.*\]\((.*)\)\n\n((?:\|.*\n)+)", page.read_text())
    }


def draw() -> None:
    for path, text in charts().items():
        path.write_text(text)


if __name__ == "__main__":
    draw()
