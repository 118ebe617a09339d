"""Transactions over HTTP: one request writes one, over any topics. Others list, show and abort them."""

import json
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import confluent_kafka
import pytest

from ottla.broker.coordinator.transaction import hanging
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.transaction_markers import wait_for_markers
from tests.helpers.inside_node import one_node
from tests.helpers.polling import wait_until

from .record_requests import JSON, ask

pytestmark = pytest.mark.slow

PATH = "/v1/transactions"


def send(servers: LocalCluster, *records: dict[str, Any]) -> Any:
    return json.loads(ask(servers, PATH, json.dumps({"records": records}).encode()))


def refusal(
    servers: LocalCluster, path: str, body: bytes, headers: dict[str, str] = JSON
) -> tuple[int, dict[str, Any]]:
    with pytest.raises(urllib.error.HTTPError) as refused:
        ask(servers, path, body, headers)
    return refused.value.code, json.loads(refused.value.read())


def values(client: sync.Client, topic: str) -> list[bytes | None]:
    wait_for_markers(client, topic)
    with client.consumer(topic) as consumer:
        return [record.value for record in consumer.read_to_end()]


def test_a_request_is_one_transaction_over_any_topics(ottla_cluster: LocalCluster) -> None:
    with sync.connect(ottla_cluster) as client:
        client.admin.create_topic("a", partitions=2)
        stored = send(
            ottla_cluster,
            {"topic": "a", "partition": 1, "value": {"data": 1}, "timestamp": 5},
            {"topic": "b", "value": {"data": "x"}, "key": {"type": "STRING", "data": "k"}},
        )
        assert stored[0] == {"topic": "a", "partition": 1, "offset": 0, "timestamp": 5}
        assert (stored[1]["topic"], stored[1]["offset"]) == ("b", 0)
        assert values(client, "a") == [b"1"]
        assert values(client, "b") == [b'"x"']
        wait_until(
            lambda: [each["state"] for each in json.loads(ask(ottla_cluster, PATH))["transactions"]],
            accept=lambda states: states == ["CompleteCommit"],
        )


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"", "it must be one object"),
        (b'{"records": [{"topic": "t", "value": {"data": 1}}]} {}', "it must be one object"),
        (b'{"records": []}', "length >= 1 - at `$.records`"),
        (b'{"record": []}', "unknown field `record`"),
        (b'{"records": [{"topic": "t"}, {"value": {"data": 1}}]}', "records[1]: topic is missing"),
        (b'{"records": [{"topic": "t"}, {"topic": "a b"}]}', "records[1]: a topic name consists of"),
        (b'{"records": [{"topic": "t"}, {"topic": "__consumer_offsets"}]}', "records[1]: __consumer_offsets is"),
        (
            b'{"records": [{"topic": "t"}, {"topic": "t", "value": 1}]}',
            "records[1].value is a whole number, not an object",
        ),
        (b'{"records": [{"topic": "t"}, {"topic": "t", "timestamp": "soon"}]}', "records[1]: timestamp is soon"),
        (b'{"records": [{"topic": "t", "value": {"type": "BINARY", "data": "?"}}]}', "records[0]: '?' is not base64"),
        (
            b'{"records": [{"topic": "t"}, {"topic": "t", "partition": 7}]}',
            "records[1]: t has partitions 0 to 0, not 7",
        ),
        (b'{"records": [{"topic": "t", "value": {"data": NaN}}]}', "line 1: not JSON"),
    ],
)
def test_a_mistake_is_named_before_anything_is_sent(ottla_cluster: LocalCluster, body: bytes, message: str) -> None:
    with sync.connect(ottla_cluster) as client:
        client.admin.create_topic("t", partitions=1)
        status, problem = refusal(ottla_cluster, PATH, body)
        assert status == (404 if "partitions" in message else 400)
        assert message in problem["detail"]
        with client.consumer("t", isolation="read_uncommitted") as consumer:
            assert consumer.end_offsets() == {0: 0}


def test_a_record_that_is_refused_later_aborts_all(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.http.produce.TIMEOUT_S", 600.0)  # or it would abort while `values` waits
    with cluster() as servers, sync.connect(servers) as client:
        client.admin.create_topic("t", partitions=1)
        client.admin.create_topic("small", partitions=1, config={"max.message.bytes": 1000})
        large = {"topic": "small", "value": {"type": "STRING", "data": "x" * 5000}}
        body = json.dumps({"records": [{"topic": "t", "value": {"data": 1}}, large]}).encode()
        status, problem = refusal(servers, PATH, body)
        assert (status, problem["code"]) == (413, "OTTLA-MESSAGE-TOO-LARGE")
        assert problem["detail"].startswith("records[1]: ")
        send(servers, {"topic": "t", "value": {"data": 2}})
        assert values(client, "t") == [b"2"]


def test_more_concurrent_requests_than_a_node_has_capacity_for(ottla_cluster: LocalCluster) -> None:
    with sync.connect(ottla_cluster) as client, ThreadPoolExecutor(40) as threads:
        client.admin.create_topic("t", partitions=1)
        sent = [{"topic": "t", "value": {"data": number}} for number in range(40)]
        list(threads.map(lambda record: send(ottla_cluster, record, record), sent))
        found = values(client, "t")
        assert sorted(found) == sorted(str(number).encode() for number in range(40) for _ in range(2))
        assert len(client.admin.list_transactions().transactions) <= 16


def test_transactions_are_shown_and_aborted_as_on_the_command_line(capfd: pytest.CaptureFixture[str]) -> None:
    with cluster(kafka=True) as running:
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": running.kafka_servers[0], "transactional.id": "bill/1", "log_level": 0}
        )
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("t", b"abandoned")
        producer.flush(30)
        shown = json.loads(ask(running, f"{PATH}/bill%2F1"))
        assert run(["txn", "show", "bill/1", "-o", "json", "--servers", *running]) == 0
        expected = json.loads(capfd.readouterr().out)
        assert shown | {"open_s": 0} == expected | {"open_s": 0}
        assert (shown["state"], shown["partitions"]) == ("Ongoing", expected["partitions"])
        assert refusal(running, f"{PATH}/bill%2F1/abort", b"", {"content-type": "text/plain"})[0] == 415
        assert json.loads(ask(running, f"{PATH}/bill%2F1/abort", b"")) == {"id": "bill/1"}
        assert json.loads(ask(running, f"{PATH}/bill%2F1"))["state"] == "Empty"
        assert refusal(running, f"{PATH}/bill%2F1/abort", b"")[0] == 409
        assert refusal(running, f"{PATH}/bill-2/abort", b"")[0] == 404


def test_an_id_whose_transaction_was_aborted_by_hand_is_replaced(ottla_cluster: LocalCluster) -> None:
    with sync.connect(ottla_cluster) as client:
        client.admin.create_topic("t", partitions=1)
        send(ottla_cluster, {"topic": "t", "value": {"data": 1}})
        [known] = client.admin.list_transactions().transactions
        with client.transaction(known.transactional_id) as taken:
            taken.send("t", b"2")
        refusal(ottla_cluster, PATH, b'{"records": [{"topic": "t", "value": {"data": 3}}]}')
        send(ottla_cluster, {"topic": "t", "value": {"data": 4}})
        assert values(client, "t") == [b"1", b"2", b"4"]


def test_a_hanging_transaction_is_listed_and_aborted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hanging, "CHECK_INTERVAL_S", 1e6)  # the node leaves it to the request
    with one_node() as one, sync.connect(one.servers) as client:
        client.admin.create_topic("t", partitions=1)
        with client.consumer("t") as consumer:
            assert consumer.end_offsets() == {0: 0}
        one.send("t", 900, 0, b"hanging")
        path = "/v1/hanging-transactions"
        row = {"topic": "t", "partition": 0, "producer": 900, "epoch": 0, "offset": 0}
        assert json.loads(ask(one.servers, path)) == {"transactions": [row], "unanswered": []}
        assert json.loads(ask(one.servers, f"{path}/t/0/900/abort", b"")) == row
        assert refusal(one.servers, f"{path}/t/0/900/abort", b"")[0] == 404
        assert json.loads(ask(one.servers, path))["transactions"] == []
