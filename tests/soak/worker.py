"""The pytest plugin of one process of the search. It lists the workloads, and runs the cases that __main__.py requests.

Requests and responses are lines of JSON. Each run has its own fixtures, as in the command that repeats it.
"""

import json
import socket
from collections import defaultdict
from collections.abc import Generator

import pytest
from _pytest.runner import runtestprotocol

from .inconclusive import Inconclusive
from .seeds import is_random, parameters_of


def workloads_of(items: list[pytest.Function]) -> dict[str, list[str]]:
    """Return the tests of each workload. Of those that differ only in their fixed seed, the first stands for all."""
    found = defaultdict(dict)
    for item in filter(is_random, items):
        others = {name: value for name, value in parameters_of(item).items() if name != "seed"}
        name = item.nodeid.partition("[")[0] + (f"[{others['workload']}]" if "workload" in others else "")
        found[name].setdefault(tuple(map(id, others.values())), item.nodeid)
    return {name: list(tests.values()) for name, tests in found.items()}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--soak-worker", type=int, metavar="SOCKET", required=True)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if call.excinfo is not None and call.excinfo.errisinstance(Inconclusive):
        report.outcome = "inconclusive"
    return report


def run(item: pytest.Function, seed: int) -> tuple[str, str]:
    """Return the outcome, and its explanation."""
    item.config.option.seed = seed
    reports = item.ihook.pytest_runtest_protocol(item=item, nextitem=None)  # its wrappers make warnings errors
    item._report_sections.clear()  # the captured output of all runs would add up
    for outcome in ("failed", "skipped", "inconclusive"):
        for report in reports:
            if report.outcome == outcome:
                return outcome, report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longreprtext
    return "passed", ""


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Function) -> list[pytest.TestReport]:
    return runtestprotocol(item, log=False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool:
    if session.testsfailed:
        raise session.Interrupted("some tests cannot be collected")
    items = {item.nodeid: item for item in session.items}
    with socket.socket(fileno=session.config.getoption("soak_worker")) as peer, peer.makefile("rw") as lines:
        peer.set_inheritable(False)
        print(json.dumps(workloads_of(session.items)), file=lines, flush=True)
        while line := lines.readline():
            test, seed = json.loads(line)
            print(json.dumps(run(items[test], seed)), file=lines, flush=True)
    return True
