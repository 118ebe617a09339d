"""The pytest plugin that starts the longest tests first. At the end of a run, they would leave other workers idle."""

from collections.abc import Generator

import pytest

LONGEST = (
    "test_connectors_continue_from_a_recording",
    "test_ottla_responds_as_apache_kafka_does",
    "test_each_view_equals_the_ledger",
    "test_no_view_is_wrong_while_nodes_fail",
    "test_the_image_runs_unprivileged_with_a_read_only_root",
    "test_the_procedures_lose_no_acknowledged_record",
    "test_connectors_continue_from_what_a_release_has_left_in_servers",
)
"""These take minutes. None has a costly fixture in common with the other tests of its file."""


@pytest.hookimpl(wrapper=True)  # after all selections
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> Generator[None]:
    """With ``--dist worksteal``, each worker begins with an equal, consecutive part of the tests."""
    yield
    if (workers := getattr(config, "workerinput", {}).get("workercount", 1)) == 1:
        return
    longest, part = [item for item in items if item.originalname in LONGEST], len(items) // workers
    items[:] = [item for item in items if item.originalname not in LONGEST]
    for worker in range(workers):
        start = worker * (part + 1)  # some parts have one more test
        items[start:start] = longest[worker::workers]
