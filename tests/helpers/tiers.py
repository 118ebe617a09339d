"""Assigns each test to one tier, which becomes its marker. docs/internals/contributing.md has the command of each tier.

The first rule that fits decides:

nightly       marked ``slow``, or a case beyond those that ``quick_cases`` or QUICK_SEEDS allow. Needs TESTS_NIGHTLY=1.
integration   listed in SMOKE_TESTS.
real_system   needs a program that pip does not install: marked so, or in a directory of REAL_SYSTEM_DIRECTORIES.
long          marked so, because it takes more than a second of CPU, or needs the compiled data path.
extended      its recorded duration (durations.py) is above the limits of ``make test``.
unit          tests one package with fixed examples, and its module imports nothing that starts nodes or processes.
integration   all others, including property tests and random histories.
"""

import sys
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from types import ModuleType

import pytest

from tests import durations

TESTS = Path(__file__).parents[1]
TIERS = ("unit", "integration", "extended", "long", "real_system", "nightly")
REAL_SYSTEM_DIRECTORIES = tuple(
    TESTS / name for name in ("console", "compatibility/differential", "kubernetes", "upgrade", "web")
)
QUICK_SEEDS = 5
"""The values of a parameter ``seed`` that run for each change, unless the test is marked ``quick_cases`` or needs a
real system.
"""
CASE_S_MAX = 0.2
"""``make test`` has the functions whose cases take at most this long on average..."""
FUNCTION_S_MAX = 1.75
"""...and at most this long together."""
BUDGET_S = 290
"""For the recorded durations of all that ``make test`` runs. If they exceed it, lower the limits above."""
SMOKE_TESTS = {
    "failover of three processes": "tests/processes/test_failover.py::test_kill_nine_of_each_node_in_turn",
    "simulator": "tests/simulation/test_simulated_cluster.py::test_what_was_acknowledged_survives_whatever_happens[0]",
    "Kafka client": (
        "tests/compatibility/test_groups.py::test_a_group_reads_commits_and_continues_where_it_was"
        "[confluent-kafka-consumer-uniform]"
    ),
    "transaction": "tests/client/test_transaction.py::test_leaving_the_block_commits_all_topics_and_partitions",
    "queue": "tests/client/queue/test_queue.py::test_a_failing_job_is_retried_and_then_dead_lettered_with_its_reason",
    "Streams": "tests/streams/runtime/test_workers.py::test_a_worker_that_starts_again_has_its_stores",
    "connector": "tests/cli/connect/test_connect.py::test_files_are_copied_through_a_topic_though_the_process_dies",
    "restore": "tests/backup/test_restore.py::test_records_offsets_and_groups_are_as_before",
    "other systems": "tests/portability/test_other_systems.py::test_the_sdk_works_without_what_windows_lacks",
}
"""A real case of each promise. ``make test`` runs these although they are slow, and CI repeats them compiled."""
PACKAGES = {path.parent.name for path in TESTS.parent.glob("*/__init__.py")} - {TESTS.name}
INTEGRATION_MODULES = {"subprocess", "ottla.client.testing", "tests.simulation.world", "tests.connect.lake"}
"""Modules that start processes, nodes in threads, simulated nodes, or a catalog of Iceberg."""


def tiers_of(items: Iterable[pytest.Item]) -> Iterator[tuple[pytest.Item, str]]:
    """Yield each test with its tier. A case that is named on the command line is the first of its test here."""
    seen: dict[tuple[object, ...], list[object]] = {}
    recorded = durations.read()
    for item in items:
        assert isinstance(item, pytest.Function)
        if item.get_closest_marker("nightly") or _is_beyond_quick_cases(item, seen):
            yield item, "nightly"
        elif is_smoke_test(item):
            yield item, "integration"
        elif _needs_real_system(item):
            yield item, "real_system"
        elif item.get_closest_marker("long") or "_compiled_form" in item.fixturenames:
            yield item, "long"
        elif is_too_slow(recorded.get(durations.function_of(item.nodeid))):
            yield item, "extended"
        else:
            yield item, "unit" if _is_unit_test(item) else "integration"


def is_too_slow(duration: durations.Duration | None) -> bool:
    """A new test has no duration. It runs in ``make test``, which records one."""
    return duration is not None and duration.seconds > min(FUNCTION_S_MAX, duration.cases * CASE_S_MAX)


def is_smoke_test(item: pytest.Item) -> bool:
    return item.nodeid in SMOKE_TESTS.values()


def area_of(path: Path) -> str:
    """Return the directory of ``tests`` that has this file."""
    return path.relative_to(TESTS).parts[0]


def _parameters(item: pytest.Function) -> dict[str, object]:
    return item.callspec.params if hasattr(item, "callspec") else {}


def _needs_real_system(item: pytest.Function) -> bool:
    return bool(item.get_closest_marker("real_system")) or any(map(item.path.is_relative_to, REAL_SYSTEM_DIRECTORIES))


def _is_beyond_quick_cases(item: pytest.Function, seen: dict[tuple[object, ...], list[object]]) -> bool:
    """``seen`` has the values of each parameter so far, by test."""
    if (chosen := item.get_closest_marker("quick_cases")) is not None:
        counts = chosen.kwargs
    else:
        counts = {"seed": QUICK_SEEDS} if "seed" in _parameters(item) and not _needs_real_system(item) else {}
    too_many = False
    for name, count in counts.items():
        value, values = _parameters(item)[name], seen.setdefault((item.parent, item.originalname, name), [])
        if value not in values:
            values.append(value)
        too_many |= values.index(value) >= count
    return too_many


def _is_unit_test(item: pytest.Function) -> bool:
    if any(map(item.get_closest_marker, ("processes", "integration", "quick_cases"))) or "seed" in _parameters(item):
        return False
    if getattr(item.obj, "is_hypothesis_test", False) or "ottla_cluster" in item.fixturenames:
        return False
    return _is_unit_module(item.module)


@cache
def _is_unit_module(module: ModuleType) -> bool:
    return area_of(Path(str(module.__file__))) in PACKAGES and INTEGRATION_MODULES.isdisjoint(_imports(module))


def _imports(module: ModuleType) -> set[str]:
    """Return the names of the modules that a test module uses, also through the helper modules of the tests."""
    found: set[str] = set()
    unvisited = [module]
    while unvisited:
        for value in vars(unvisited.pop()).values():
            name = value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", None)
            if isinstance(name, str) and name not in found:
                found.add(name)
                if name.startswith("tests.") and name in sys.modules:
                    unvisited.append(sys.modules[name])
    return found
