"""Compares the differences from the last release with the list of the intended ones, ``intended_changes.txt``."""

import re
from pathlib import Path

LINES = Path(__file__).with_suffix(".txt").read_text().splitlines()


def assert_intended(section: str, differences: list[str]) -> None:
    """Require that the list has each difference of a section, and no line of that section that matches none."""
    found = [f"{section}: {difference}" for difference in differences]
    patterns = {line: re.escape(line).replace(r"\*", ".*") for line in LINES if line.startswith(f"{section}: ")}
    unlisted = [each for each in found if not any(re.fullmatch(pattern, each) for pattern in patterns.values())]
    assert not unlisted, "\n".join(["If these are intended, add them to intended_changes.txt:", *unlisted])
    unused = [line for line, pattern in patterns.items() if not any(re.fullmatch(pattern, each) for each in found)]
    assert not unused, "\n".join(["These lines of intended_changes.txt match no difference:", *unused])
