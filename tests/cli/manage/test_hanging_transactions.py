"""`ottla txn` and `ottla doctor` with a transaction that no coordinator knows."""

import json

import pytest

from ottla.broker.coordinator.transaction import hanging
from ottla.cli.main import run
from ottla.client import sync
from tests.helpers.inside_node import one_node

pytestmark = pytest.mark.slow


def test_a_hanging_transaction_is_shown_and_aborted(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hanging, "CHECK_INTERVAL_S", 1e6)  # the node leaves it to the command
    with one_node() as one, sync.connect(one.servers) as client:
        servers = ("--servers", *one.servers)
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send("t", b"before")
        assert run(["txn", "ls", "--hanging", "-o", "json", *servers]) == 0
        assert json.loads(capfd.readouterr().out) == []
        one.send("t", 900, 0, b"hanging")
        assert run(["txn", "ls", "--hanging", "-o", "json", *servers]) == 0
        row = {"topic": "t", "partition": 0, "producer": 900, "epoch": 0, "offset": 1}
        assert json.loads(capfd.readouterr().out) == [row]
        assert run(["doctor", *servers]) == 1
        [remedy] = [line for line in capfd.readouterr().out.splitlines() if "ottla txn abort" in line]
        abort = remedy.partition("ottla ")[2].split()
        assert run([*abort, "--dry-run", "-o", "json", *servers]) == 0
        assert json.loads(capfd.readouterr().out) == [row]
        assert run([*abort, "-y", *servers]) == 0
        assert run([*abort, "-y", *servers]) == 3
        assert "no open transaction in t-0" in capfd.readouterr().err
        assert run(["doctor", *servers]) == 0
        for place, code in {"t": 2, "t:x": 2, "t:1": 3, "u:0": 3}.items():
            assert run(["txn", "abort", place, "--producer", "900", "-y", *servers]) == code
