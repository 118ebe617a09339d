"""The pytest plugin of one process of the search. It repeats its share of the random tests until it is interrupted.

A workload is a test function, or one value of its parameter ``workload``. Its other parameters take turns. Each run
has its own fixtures, as in the command that repeats it. The worker reports to __main__.py in lines of JSON.
"""

import json
import os
import time
from collections import defaultdict
from collections.abc import Generator
from dataclasses import dataclass
from random import SystemRandom

import pytest
from _pytest.runner import runtestprotocol

from .inconclusive import Inconclusive
from .seeds import is_random, parameters_of

SEED_MAX = 10**9
RANDOM = SystemRandom()  # tests seed the global generator


@dataclass(eq=False)
class Workload:
    name: str
    cases: list[pytest.Function]
    runs: int = 0
    spent_s: float = 0

    @property
    def usage(self) -> float:
        """The lowest runs next. So each runs once at first, and then its time grows with the square root of its cost.

        With equal times the many small tests would displace the simulators, and with equal runs the reverse.
        """
        return self.runs * self.spent_s


def workloads_of(items: list[pytest.Function]) -> list[Workload]:
    """Of the cases that differ only in their fixed seed, the first stands for all."""
    found = defaultdict(dict)
    for item in filter(is_random, items):
        others = {name: value for name, value in parameters_of(item).items() if name != "seed"}
        name = item.nodeid.partition("[")[0] + (f"[{others['workload']}]" if "workload" in others else "")
        found[name].setdefault(tuple(map(id, others.values())), item)
    return [Workload(name, RANDOM.sample(list(cases.values()), len(cases))) for name, cases in sorted(found.items())]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--soak-worker", metavar="INDEX,COUNT,PIPE", required=True)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if call.excinfo is not None and call.excinfo.errisinstance(Inconclusive):
        report.outcome = "inconclusive"
    return report


def run(item: pytest.Function, seed: int) -> tuple[str, str]:
    """Return the outcome, and its explanation."""
    item.config.option.seed = seed
    reports = item.ihook.pytest_runtest_protocol(item=item, nextitem=None)  # its wrappers set timeouts and warnings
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
    index, count, descriptor = map(int, session.config.getoption("soak_worker").split(","))
    os.set_inheritable(descriptor, False)
    workloads = workloads_of(session.items)[index::count]
    RANDOM.shuffle(workloads)
    with open(descriptor, "w", buffering=1) as pipe:
        print(json.dumps({"workloads": [each.name for each in workloads]}), file=pipe)
        while workloads:
            workload = min(workloads, key=lambda each: each.usage)
            item, seed = workload.cases[workload.runs % len(workload.cases)], RANDOM.randrange(SEED_MAX)
            print(json.dumps({"workload": workload.name, "test": item.nodeid, "seed": seed}), file=pipe)
            began = time.monotonic()
            outcome, explanation = run(item, seed)
            workload.runs += 1
            workload.spent_s += time.monotonic() - began
            print(json.dumps({"outcome": outcome, "explanation": explanation}), file=pipe)
            if outcome == "skipped":
                workload.cases.remove(item)
            if outcome == "failed" or not workload.cases:  # further seeds would mostly show the same fault
                workloads.remove(workload)
    return True
