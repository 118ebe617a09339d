"""`kafka-transactions.sh` finds a transaction that no coordinator knows, and aborts it."""

import confluent_kafka
import pytest

from ottla.broker.coordinator.transaction import hanging
from ottla.client import sync
from tests.helpers.inside_node import one_node

from .kafka_tools import run_tool
from .registry import TOOLS

pytestmark = [
    pytest.mark.processes,
    pytest.mark.nightly,
    pytest.mark.skipif(TOOLS is None, reason="Kafka's command line tools are not installed"),
]


def test_a_hanging_transaction_is_found_and_aborted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hanging, "CHECK_INTERVAL_S", 1e6)  # the node leaves it to the tool
    with one_node(kafka=True) as one, sync.connect(one.servers) as client:
        client.admin.create_topic("t", partitions=1)
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": one.servers.kafka_servers[0], "transactional.id": "bill-1", "log_level": 0}
        )
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("t", b"known", timestamp=1_700_000_000_000)
        producer.flush(30)
        one.send("t", 900, 0, b"hanging")

        def tool(*arguments: str, succeeds: bool = True) -> str:
            return run_tool(one.servers, "kafka-transactions", *arguments, succeeds=succeeds)

        place = ("--topic", "t", "--partition", "0")
        header, *found = tool("find-hanging", "--topic", "t").splitlines()
        assert header.split()[:5] == ["Topic", "Partition", "ProducerId", "ProducerEpoch", "CoordinatorEpoch"]
        [row] = found
        assert row.split()[:4] == ["t", "0", "900", "0"]
        refused = tool("abort", *place, "--start-offset", "0", succeeds=False)
        assert "invalid state" in refused, "the coordinator knows it"
        tool("abort", *place, "--start-offset", "1")
        assert len(tool("find-hanging", "--topic", "t").splitlines()) == 1
        producer.commit_transaction(30)
        with client.consumer("t") as consumer:
            assert [record.value for record in consumer.read_to_end()] == [b"known"]
