"""`ottla produce --transaction` sends all of its input, or nothing that a reader of committed records would get."""

import io
import subprocess
import sys

import pytest

from ottla.client import sync
from ottla.client.testing import cluster


@pytest.fixture(scope="module")
def servers():
    with cluster() as running:
        yield ",".join(running)


def produce(servers: str, topic: str, *options: str, text: bytes) -> subprocess.CompletedProcess[bytes]:
    command = (sys.executable, "-m", "ottla.cli.main", "produce", topic, "--transaction", "import", *options)
    return subprocess.run((*command, "--servers", servers), input=text, capture_output=True, check=False)


def values(servers: str, topic: str) -> list[bytes | None]:
    with sync.connect(servers) as client, client.consumer(topic) as consumer:
        return [record.value for record in consumer.read_to_end()]


def test_all_lines_are_committed_together(servers: str) -> None:
    done = produce(servers, "whole", "--key", "k", text=b"one\ntwo\nthree\n")
    assert done.returncode == 0, done.stderr
    assert done.stderr.startswith(b"3 records in")
    assert values(servers, "whole") == [b"one", b"two", b"three"]


@pytest.mark.long
def test_a_bad_line_leaves_nothing(servers: str) -> None:
    text = io.BytesIO()
    text.writelines(b'{"value": "%d", "partition": 0}\n' % number for number in range(50_000))
    text.write(b'{"value": "bad", "partition": 99}\n')
    done = produce(servers, "none", "--json", text=text.getvalue())
    assert done.returncode != 0
    assert b"line 50001" in done.stderr
    assert done.stderr.count(b"0 records in") == 1
    assert values(servers, "none") == []


def test_fewer_acknowledgements_are_refused(servers: str) -> None:
    done = produce(servers, "acks", "--acks", "1", text=b"one\n")
    assert done.returncode == 2
    assert b"Leave --acks out" in done.stderr


def test_a_shorter_limit_of_the_nodes_is_respected() -> None:
    with cluster(transaction_max_timeout_ms=5_000) as running:
        done = produce(",".join(running), "short", text=b"one\n")
        assert done.returncode == 0, done.stderr
        assert values(",".join(running), "short") == [b"one"]
