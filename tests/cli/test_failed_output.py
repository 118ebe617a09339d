"""Commands report a failure in one line: an output that cannot be written, refused records, and unknown names."""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster


@pytest.fixture(scope="module")
def servers() -> Iterator[str]:
    with cluster(1) as servers, sync.connect(servers) as client:
        client.admin.create_topic("t", partitions=1)
        client.admin.create_topic("compacted", partitions=1, config={"cleanup.policy": "compact"})
        client.admin.set_offsets("workers", {("t", 0): 0})
        with client.producer() as producer:
            producer.send("t", b"tea")
        yield ",".join(servers)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("consume t > /dev/full", "the output cannot be written: No space left"),
        ("topic ls -o json > /dev/full", "the output cannot be written: No space left"),
        ("consume t >&-", "the output cannot be written: it is not open"),
        ("bench produce -t compacted --count 10", "OTTLA-INVALID-RECORD"),
    ],
)
def test_a_failure_is_one_line(servers: str, words: str, problem: str) -> None:
    command = ["sh", "-c", f'"$0" -m ottla.cli.main {words} --servers {servers}', sys.executable]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, len(done.stderr.splitlines()), problem in done.stderr) == (1, 1, True), done.stderr


def test_a_node_that_does_not_exist(servers: str) -> None:
    assert run(["config", "set", "log.retention.ms=5d", "--node", "9", "--servers", servers]) == 3


@pytest.mark.parametrize("words", ["pause t", "set --attempts 3"])
def test_a_change_of_an_unknown_group_warns(servers: str, words: str, capsys: pytest.CaptureFixture[str]) -> None:
    for group in ("workers", "wrokers"):
        assert run(["queue", *words.split(), "-g", group, "--servers", servers]) == 0
        assert ("found no group" in capsys.readouterr().err) == (group == "wrokers")
