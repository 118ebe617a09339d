"""`ottla txn` on a real node, with a transaction of a Kafka client."""

import json

import confluent_kafka
import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow


def test_an_open_transaction_is_shown(capfd: pytest.CaptureFixture[str]) -> None:
    with cluster(kafka=True) as running:
        servers = ("--servers", *running)
        with sync.connect(running) as client:
            client.admin.create_topic("t", partitions=2)
        assert run(["txn", "ls", "-o", "json", *servers]) == 0
        assert json.loads(capfd.readouterr().out) == []
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": running.kafka_servers[0], "transactional.id": "bill-1", "log_level": 0}
        )
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("t", b"one", partition=1)
        producer.flush(30)
        assert run(["txn", "ls", "--open", "-o", "json", *servers]) == 0
        [row] = json.loads(capfd.readouterr().out)
        assert (row["id"], row["state"], row["timeout_s"], row["partitions"]) == ("bill-1", "Ongoing", 60.0, 1)
        assert run(["txn", "show", "bill-1", *servers]) == 0
        shown = capfd.readouterr().out.splitlines()
        assert "state      Ongoing" in shown
        assert shown[-1].split() == ["t", "1"]
        producer.commit_transaction(30)
        assert run(["txn", "show", "bill-2", *servers]) == 3
        assert "there is no transactional id 'bill-2'" in capfd.readouterr().err


def test_an_abandoned_transaction_is_aborted(capfd: pytest.CaptureFixture[str]) -> None:
    with cluster(kafka=True) as running, sync.connect(running) as client:
        servers = ("--servers", *running)
        client.admin.create_topic("t", partitions=1)
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": running.kafka_servers[0], "transactional.id": "bill-1", "log_level": 0}
        )
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("t", b"abandoned")
        producer.flush(30)
        with client.producer() as other:
            other.send("t", b"behind it")
        assert run(["txn", "abort", "bill-1", "--dry-run", *servers]) == 0
        assert "Ongoing" in capfd.readouterr().out
        assert run(["txn", "abort", "bill-1", "-y", *servers]) == 0
        with client.consumer("t") as consumer:
            assert next(iter(consumer)).value == b"behind it"
        with pytest.raises(confluent_kafka.KafkaException):
            producer.commit_transaction(30)
        assert run(["txn", "abort", "bill-1", "-y", *servers]) == 1
        assert "is not open" in capfd.readouterr().err
        assert run(["txn", "abort", "bill-2", "-y", *servers]) == 3


def test_an_offset_that_waits_for_its_transaction_is_shown(capfd: pytest.CaptureFixture[str]) -> None:
    def shown() -> dict[int, tuple[int | None, int | None]]:
        assert run(["group", "show", "g", "-o", "json", "--servers", *running]) == 0
        partitions = json.loads(capfd.readouterr().out)["partitions"]
        return {each["partition"]: (each["committed"], each["pending"]) for each in partitions}

    with cluster() as running, sync.connect(running) as client:
        client.admin.create_topic("t", partitions=2)
        with client.producer() as producer:
            for number in (0, 0, 0, 1):
                producer.send("t", b"v", partition=number)
        client.admin.set_offsets("g", {("t", 0): 1})
        with client.transaction("bill-1") as transaction:
            transaction.commit_offsets({("t", 0): 2, ("t", 1): 1}, group="g")
            transaction.commit_offsets({("t", 0): 3}, group="g")
            assert shown() == {0: (1, 3), 1: (None, 1)}
            assert run(["group", "show", "g", "--servers", *running]) == 0
            assert "PENDING" in capfd.readouterr().out
        while (after := shown()) != {0: (3, None), 1: (1, None)}:
            assert after == {0: (1, 3), 1: (None, 1)}, "the marker comes a moment after the commit"
        assert run(["group", "show", "g", "--servers", *running]) == 0
        assert "PENDING" not in capfd.readouterr().out
