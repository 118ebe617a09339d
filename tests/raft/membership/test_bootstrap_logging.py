"""The log lines of a node that waits for its cluster."""

from pathlib import Path

import pytest

from ottla.common.randomness import SystemRandomSource
from ottla.log.environment.storage import SystemStorage
from ottla.raft.membership.bootstrap import BootstrapHandler, _absence
from ottla.raft.membership.identity import open_directory


@pytest.mark.parametrize(
    ("host", "port", "found", "is_absent"),
    [
        ("a", 7080, False, False),
        ("A", 7080, False, False),
        ("a", 7081, False, True),
        ("c", 7080, False, True),
        ("c", 7080, True, False),
    ],
)
def test_a_node_that_its_list_does_not_name_logs_it_until_it_finds_itself(
    tmp_path: Path, host: str, port: int, found: bool, is_absent: bool
) -> None:
    with open_directory(tmp_path, SystemStorage(), SystemRandomSource()) as directory:
        handler = BootstrapHandler(directory, ["a:7080", "b:7080"], None, SystemRandomSource())
        handler.found_itself = found
        output = _absence(handler, host, port)
    assert (f"this node listens on {host}:{port}, which --join does not name" in output) is is_absent
