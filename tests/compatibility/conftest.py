"""A cluster of three real nodes, and each client that is installed, for every case."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from .login import logged_out
from .registry import EVERYTHING, Known, installed
from .table import failed_with_kafka, name_of
from .target import Target, running
from .worker import ClientFailed, NoResponse, Worker

RESULTS = Path(os.environ["OTTLA_COMPATIBILITY_RESULTS"]) if "OTTLA_COMPATIBILITY_RESULTS" in os.environ else None
"""A file to which every case adds its outcome, for the table."""
ALWAYS = "confluent-kafka"
"""A plain pytest runs the cases of this client. For other clients it runs only those marked ``every_client``."""
KAFKA = Path(os.environ["OTTLA_COMPATIBILITY_KAFKA"]) if "OTTLA_COMPATIBILITY_KAFKA" in os.environ else None
"""The directory with Apache Kafka's jars. If it is set, Kafka is the target."""
_NAMES_OF_CASES: set[str] = set()


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave nightly cases, and most cases of the other Python clients, to ``python -m tests.compatibility``."""
    here, also_with_kafka = Path(__file__).parent, failed_with_kafka()
    for item in items:  # each client's cases in one process
        name = item.callspec.params.get("client") if hasattr(item, "callspec") else None
        if name and here in item.path.parents:
            item.add_marker(pytest.mark.xdist_group(name))
            if KAFKA is None and name_of(_case_of(item)) in also_with_kafka:
                reason = "the client fails with Apache Kafka too"
                item.add_marker(pytest.mark.xfail(reason=reason, raises=(ClientFailed, NoResponse), strict=False))
    if EVERYTHING:
        return
    left = [item for item in items if here in item.path.parents and _is_left_out(item)]
    items[:] = [item for item in items if item not in left]
    config.hook.pytest_deselected(items=left)


def _case_of(item: Any) -> dict[str, Any]:
    params = {name: str(value) for name, value in item.callspec.params.items()}
    return {"client": params.pop("client"), "case": item.originalname, "params": params}


def _is_left_out(item: pytest.Item) -> bool:
    name = item.callspec.params.get("client") if hasattr(item, "callspec") else None
    other = name is not None and name != ALWAYS and not item.get_closest_marker("every_client")
    return other or item.get_closest_marker("nightly") is not None


@pytest.fixture(scope="session")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with running(tmp_path_factory.mktemp("cluster"), KAFKA) as target:
        yield target


@pytest.fixture(scope="module", autouse=True)
def own_clusters(request: pytest.FixtureRequest) -> Iterator[None]:
    """Tests with clusters of their own do not log in there, although the shared cluster may have users."""
    items = [item for item in request.session.items if isinstance(item, pytest.Function)]
    if any("target" in item.fixturenames for item in items if item.module is request.module):
        yield
    else:
        with logged_out():
            yield


@pytest.fixture(scope="session", params=[client.name for client in installed()] or [None])
def client(
    request: pytest.FixtureRequest, target: Target, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Worker]:
    if request.param is None:
        pytest.skip("no Kafka client is installed")
    worker = start(request.param, target, tmp_path_factory.mktemp(request.param))
    yield worker
    worker.close()
    target.delete_topics(_NAMES_OF_CASES)
    _NAMES_OF_CASES.clear()


@pytest.fixture(autouse=True)
def _after_the_case(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep a client's case from affecting later ones.

    Its topics, but not those of wider fixtures, are deleted when the client has ended. A client is restarted after a
    node was killed, because some calls of older ones fail once on a connection that has broken meanwhile.
    """
    if "client" not in request.fixturenames:
        yield
        return
    target, worker = request.getfixturevalue("target"), request.getfixturevalue("client")
    names, kills = len(target.names), target.kills
    yield
    _NAMES_OF_CASES.update(target.names[names:])
    if target.kills != kills:
        worker.restart()
    target.check_nodes()


def start(name: str, target: Target, directory: Path) -> Worker:
    """Start another process of this client."""
    [known] = [each for each in installed() if each.name == name]
    return start_known(known, target, directory)


def start_known(known: Known, target: Target, directory: Path) -> Worker:
    assert known.command is not None
    return Worker(known.name, known.command, target.servers, directory / "client.log", directory, target.login)


def note(**row: Any) -> None:
    """Add a row for the table."""
    if RESULTS is not None:
        with RESULTS.open("a") as file:
            file.write(json.dumps(row) + "\n")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Iterator[None]:
    outcome = yield
    report = outcome.get_result()  # type: ignore[attr-defined]
    client = getattr(item, "callspec", None) and item.callspec.params.get("client")  # type: ignore[attr-defined]
    if client is None or not (report.when == "call" or report.outcome != "passed"):
        return
    worker = item.funcargs.get("client")  # type: ignore[attr-defined]
    expected_failure = report.skipped and hasattr(report, "wasxfail")
    note(
        **_case_of(item),
        version=getattr(worker, "version", ""),
        outcome="failed" if expected_failure else report.outcome,
        why=str(report.longrepr)[-500:] if report.outcome != "passed" else "",
    )
