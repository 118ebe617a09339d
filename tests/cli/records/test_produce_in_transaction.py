"""`ottla produce --transaction` sends all of its input, or nothing that a reader of committed records would get."""

import io
import subprocess
import sys
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow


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
    # Other clients see the records only after the markers, which the node writes after it has confirmed the commit.
    assert wait_until(lambda: values(servers, "whole")) == [b"one", b"two", b"three"]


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
    with cluster(transaction_max_timeout_ms=30_000) as running:
        done = produce(",".join(running), "short", text=b"one\n")
        assert done.returncode == 0, done.stderr
        assert wait_until(lambda: values(",".join(running), "short")) == [b"one"]


def test_the_permissions_of_the_topic_and_the_id_are_enough(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text("k" * 32)
    (tmp_path / "value").write_text("one")
    with cluster(secret_file=str(tmp_path / "key"), transaction_state_log_num_partitions=1) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("orders", partitions=1)
            for name in ("admin", "billing", "reader"):
                client.admin.add_user(name, "a-long-password", is_super=name == "admin")
                (tmp_path / name).write_text(client.admin.add_token(name, expires_s=3600))
            client.admin.grant("billing", "write", ["topic:orders", "transactional-id:billing-1"])
            client.admin.grant("reader", "read", "topic:orders")
            client.admin.set_security_mode("on")
        command = ["produce", "orders", "--file", str(tmp_path / "value"), "--servers", ",".join(running)]
        assert run([*command, "--transaction", "billing-1", "--token-file", str(tmp_path / "billing")]) == 0
        assert "1 record in" in capfd.readouterr().err
        assert run([*command, "--token-file", str(tmp_path / "reader")]) != 0
        assert "ottla acl grant reader produce orders" in capfd.readouterr().err
