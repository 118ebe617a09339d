"""Selects the tests by their tiers (helpers/tiers.py), and sets up what all of them share.

Tests that need a system which is not installed are skipped. With OTTLA_REQUIRE_ALL=1 they fail instead.
"""

import gc
import logging
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
import structlog

from ottla.common import compiled
from tests.helpers import timeouts
from tests.helpers.examples import NIGHTLY
from tests.helpers.forms import select_form
from tests.helpers.tiers import TIERS, beyond_quick_cases, tier_of
from tests.processes import nursery

pytest_plugins = [
    "tests.helpers.delayed_metadata",
    "tests.helpers.log_capture",
    "tests.helpers.scheduling",
    "tests.soak.seeds",
]
select_form()  # before anything imports the data path
for _variable in (
    "REQUIRE_ALL",
    "REQUIRE_COMPILED",
    "KAFKA_JARS",
    "DEBEZIUM_JARS",
    "DEBEZIUM_MYSQL_JARS",
    "MYSQL",
    "ICEBERG_JARS",
    "OPENSEARCH",
    "AZURITE",
    "KUBERNETES",
    "PORCUPINE",
    "POSTGRES",
):  # nodes and commands refuse unknown variables that begin with OTTLA_
    if f"OTTLA_{_variable}" in os.environ:
        os.environ[f"TESTS_{_variable}"] = os.environ.pop(f"OTTLA_{_variable}")
# kio imports Hypothesis, which would build its Unicode tables again in the working directory of each node.
os.environ.setdefault("HYPOTHESIS_STORAGE_DIRECTORY", str(Path(__file__).parent.parent / ".hypothesis"))
# No test may reach the developer's current cluster, or use a saved login.
os.environ.pop("OTTLA_LOGINS", None)
if (Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "ottla").exists():
    os.environ["XDG_CONFIG_HOME"] = tempfile.mkdtemp(prefix="ottla-config-")
for _ignored in (signal.SIGHUP, signal.SIGINT):  # under nohup or in the background: the tested programs inherit it
    if signal.getsignal(_ignored) is signal.SIG_IGN:
        signal.signal(_ignored, signal.SIG_DFL if _ignored is signal.SIGHUP else signal.default_int_handler)
REQUIRE_ALL = os.environ.get("TESTS_REQUIRE_ALL", "0") not in ("", "0")
NOT_OFFERED = "not offered"
"""Begins the reason for a skipped test in which nothing is missing, because a client or server lacks the function."""
COMPATIBILITY = Path(__file__).parent / "compatibility"
"""The conftest.py of this directory selects its cases itself."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--failures-at-once", action="store_true", help="also print each failure as soon as it happens")
    parser.addoption("--reverse", action="store_true", help="run the tests in reverse order")
    parser.addoption("--tier", action="append", choices=TIERS, help="run only this tier; may be repeated")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("failures_at_once") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(FailurePrinter(config))


class FailurePrinter:
    """Prints failures before the summary, which may be an hour away, and which a run that is killed never reaches."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._config.get_terminal_writer().write(f"\nFAILED {report.nodeid}\n{report.longreprtext}\n", flush=True)


def pytest_sessionstart() -> None:
    """Send the nodes' logs to pytest. Otherwise the first test decides where those of all later ones appear."""
    from ottla.client.test_cluster.node_thread import hush_logs

    hush_logs()
    nursery.install()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    nursery.is_enabled = item.get_closest_marker("real_executable") is None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Stop the garbage collector while pytest collects tests, since nearly all objects stay."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Give each test its timeout. Leave out other tiers, and what needs TESTS_NIGHTLY or the interpreted form."""
    for item in beyond_quick_cases(items):
        item.add_marker("nightly")
    left, tiers = set(), config.getoption("tier") or TIERS
    runs_nightly = NIGHTLY or config.getoption("seed") is not None
    for item in items:
        tier, is_nightly = tier_of(item), item.get_closest_marker("nightly") is not None
        if config.getoption("timeout") is None and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(timeouts.TIMEOUTS_S["nightly" if NIGHTLY or is_nightly else tier]))
        if tier not in tiers or (is_nightly and not runs_nightly and COMPATIBILITY not in item.path.parents):
            left.add(item)
        if compiled.IS_COMPILED and item.get_closest_marker("interpreted"):
            left.add(item)
    items[:] = [item for item in items if item not in left]
    if config.getoption("reverse"):
        items.reverse()
    config.hook.pytest_deselected(items=list(left))


def pytest_collection_finish() -> None:
    """Hide the collected tests and their modules from the garbage collector.

    They are half a million objects. The collector looks at them for a third of a second, several times in a simulation.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session")
def _compiled_form() -> None:
    """Skip a test unless the processes that it starts can run compiled. With OTTLA_REQUIRE_COMPILED=1 it fails."""
    question = "from ottla.common.compiled import WHY_INTERPRETED; print(WHY_INTERPRETED or '', end='')"
    if reason := subprocess.check_output([sys.executable, "-c", question], text=True):  # pytest itself is interpreted
        end = pytest.fail if compiled.is_set("TESTS_REQUIRE_COMPILED") else pytest.skip
        end(f"the data path is not compiled: {reason}")


@pytest.fixture(autouse=True)
def _log_levels() -> Iterator[None]:
    """Undo the levels that a command sets when it runs in this process. They decide what later tests capture."""
    levels = {logger: logger.level for logger in map(logging.getLogger, (None, "ottla.client"))}
    yield
    for logger, level in levels.items():
        logger.setLevel(level)


@pytest.fixture(autouse=True, scope="session")
def _uncached_loggers() -> Iterator[None]:
    """Keep a node that starts in this process from caching its loggers, which later simulations could not redirect."""
    configure = structlog.configure
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(structlog, "configure", lambda **given: configure(**given | {"cache_logger_on_first_use": False}))
        yield


@pytest.fixture(autouse=True)
def _masked_secrets() -> Iterator[None]:
    """Forget the secrets of a test's connectors. They may be ordinary words, which later tests expect in messages."""
    yield
    if (secrets := sys.modules.get("ottla.connect.secrets")) is not None:
        secrets._known.clear()


@pytest.fixture(autouse=True)
def _sigterm_handler() -> Iterator[None]:
    """Undo the handler that a command sets when it runs in this process. The SDK would take it for the user's."""
    handler = signal.getsignal(signal.SIGTERM)
    yield
    if signal.getsignal(signal.SIGTERM) != handler:
        signal.signal(signal.SIGTERM, handler)


@pytest.fixture(autouse=True)
def _import_path() -> Iterator[None]:
    """Undo that a command adds its application's directory, whose files could hide modules from later tests."""
    path = list(sys.path)
    yield
    sys.path[:] = path


@pytest.fixture(autouse=True)
def _garbage_of_the_test(request: pytest.FixtureRequest) -> Iterator[None]:
    """Collect garbage after each test, so that an unclosed resource fails the test that opened it, not a later one."""
    modules = len(sys.modules)
    yield
    (request.node.funcargs or {}).clear()  # None after Ctrl-C
    gc.collect()
    if len(sys.modules) > modules:  # or each later collection would look at what the test has imported
        gc.freeze()


@pytest.fixture(autouse=True)
def _default_cluster() -> Iterator[None]:
    """Undo that ``monkeypatch`` restores the address of a test cluster which has ended within the test."""
    from ottla.client.cluster.overrides import is_overridden

    servers = os.environ.get("OTTLA_SERVERS")
    yield
    if servers is None and not is_overridden():
        os.environ.pop("OTTLA_SERVERS", None)


@pytest.fixture(autouse=True, scope="module")
def _garbage_of_the_module() -> Iterator[None]:
    """Collect what the fixtures of a module leave, and freeze what it has imported."""
    yield
    pytest_collection_finish()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Show the tasks of a test that has timed out, and let a skipped test fail if every system is required."""
    report = yield
    if call.excinfo is not None and timeouts.is_timeout(call.excinfo.value):
        report.sections.append(("Stacks of asyncio tasks", timeouts.stacks_of_tasks()))
    if REQUIRE_ALL and report.skipped and not hasattr(report, "wasxfail") and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(NOT_OFFERED):
            report.outcome, report.longrepr = "failed", f"OTTLA_REQUIRE_ALL is set, but: {reason}"
    return report
