"""Reads the values of the reference's worked examples, so that a test fails if either the page or the code changes.

A number becomes an int, and a time of day becomes milliseconds since 1970, on the day that begins at MIDNIGHT_MS.
"""

import re
from itertools import takewhile
from pathlib import Path

REFERENCE = Path(__file__).parents[2] / "docs" / "reference"
MIDNIGHT_MS = 1_766_966_400_000
"""Three days before the default start of a ``World``, so the times are history unless a test sets the clock."""


def _value(text):
    if re.fullmatch(r"[\d:]+(, [\d:]+)+", text):
        return [_value(each) for each in text.split(", ")]
    if time := re.fullmatch(r"(\d\d):(\d\d)(?::([\d.]+))?", text):
        hours, minutes, seconds = map(float, time.groups("0"))
        return MIDNIGHT_MS + round((hours * 3600 + minutes * 60 + seconds) * 1000)
    return int(text.replace(",", "")) if re.fullmatch(r"[\d,]+", text) else text


def example(page, template):
    """Return the values at each ``{}`` of the one passage that matches ``template``, in which ``...`` skips text."""
    pattern = re.escape(template).replace(r"\{\}", r"(\w+(?:[:.,]\d+)*)").replace(r"\.\.\.", ".{0,300}?")
    found = list(re.finditer(pattern, " ".join((REFERENCE / page).read_text().split())))
    assert len(found) == 1, f"{page} has {len(found)} passages like: {template}"
    return [_value(text) for text in found[0].groups()]


def table(page, heading):
    """Return the rows of the one table whose first line begins with ``heading``."""
    _, rest = (REFERENCE / page).read_text().split(f"\n{heading}")
    rows = [[_value(cell.strip()) for cell in line.split("|")[1:-1]] for line in takewhile(bool, rest.splitlines()[2:])]
    assert rows
    return rows
