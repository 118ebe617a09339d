"""Records how long each test function takes, in durations.txt. tiers.py keeps the slow ones out of ``make test``.

    pytest --record-durations=new    # those without an entry; make test does this
    pytest --record-durations=all    # all that run; make durations does this

Fixtures may be shared, and the first case that runs pays for them. So the time of all setups and teardowns of a file is
divided equally among its cases.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

FILE = Path(__file__).with_name("durations.txt")
HEADER = "# Seconds, cases and name of each test function. tests/durations.py writes this file.\n"
RECORDED_TIERS = ("unit", "integration", "extended")
"""The other tiers do not depend on durations."""


class Duration(NamedTuple):
    seconds: float  # of all cases together
    cases: int


def function_of(node_id: str) -> str:
    """Return the id of a case without its parameters, and without the group that xdist appends."""
    return re.split(r"[\[@]", node_id, maxsplit=1)[0]


def read(file: Path = FILE) -> dict[str, Duration]:
    rows = (line.split() for line in file.read_text("utf-8").splitlines() if not line.startswith("#"))
    return {function: Duration(float(seconds), int(cases)) for seconds, cases, function in rows}


def write(durations: Mapping[str, Duration], file: Path = FILE) -> None:
    """Write the entries of the functions and classes that still exist. A class may inherit its methods."""

    @cache
    def names_in(path: str) -> set[str]:
        source = file.parents[1] / path
        return set(re.findall(r"\b[Tt]est\w+", source.read_text("utf-8"))) if source.exists() else set()

    lines = [
        f"{seconds:.2f} {cases} {function}\n"
        for function, (seconds, cases) in sorted(durations.items())
        if function.split("::")[1] in names_in(function.split("::")[0])
    ]
    file.write_text(HEADER + "".join(lines), "utf-8")


def measured(reports: Iterable[pytest.TestReport]) -> dict[str, Duration]:
    """Return the durations of the functions that have run. A failure may be faster or slower than a success."""
    calls, fixtures_s, cases_in, failed = defaultdict(list), defaultdict(float), defaultdict(int), set()
    for report in reports:
        if report.failed:
            failed.add(function_of(report.nodeid))
        if report.when != "call":
            fixtures_s[report.fspath] += report.duration
        elif report.passed or hasattr(report, "wasxfail"):
            calls[report.fspath, function_of(report.nodeid)].append(report.duration)
            cases_in[report.fspath] += 1
    return {
        function: Duration(sum(seconds) + len(seconds) * fixtures_s[path] / cases_in[path], len(seconds))
        for (path, function), seconds in calls.items()
        if function not in failed
    }


class Recorder:
    """The plugin of ``--record-durations``. Under xdist it runs in the controller, which gets all reports."""

    def __init__(self, *, replace: bool, file: Path = FILE) -> None:
        self._replace, self._file = replace, file
        self._reports: list[pytest.TestReport] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if any(tier in report.keywords for tier in RECORDED_TIERS):
            self._reports.append(report)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        known = read(self._file)
        new = {name: value for name, value in measured(self._reports).items() if self._replace or name not in known}
        if new:
            write(known | new, self._file)
            terminalreporter.line(
                f"Recorded the durations of {len(new)} test functions. Commit {self._file}.", bold=True
            )
