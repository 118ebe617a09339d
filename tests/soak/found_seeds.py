"""The seeds that have failed in a search. Each is a line of found_seeds.txt, and a case of test_found_seeds.py."""

import os
import sys
from pathlib import Path
from typing import NamedTuple

FILE = Path(__file__).with_suffix(".txt")


class Case(NamedTuple):
    test: str
    seed: int

    def command(self) -> list[str]:
        return [sys.executable, "-m", "pytest", self.test, f"--seed={self.seed}"]


def environment() -> dict[str, str]:
    """Without the variables that would change what a seed does."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("TESTS_NIGHTLY", "PYTEST_"))}


def read(file: Path = FILE) -> list[Case]:
    rows = [line.split(" ", 1) for line in file.read_text("utf-8").splitlines() if line and not line.startswith("#")]
    return [Case(test, int(seed)) for seed, test in rows]


def append(case: Case, file: Path) -> None:
    with file.open("a", encoding="utf-8") as lines:
        print(case.seed, case.test, file=lines)
