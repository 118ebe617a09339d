"""Transactions that are open in a partition, but that no coordinator knows."""

from collections.abc import Iterator
from typing import Any

import confluent_kafka
import pytest

from ottla.broker.api import transactions
from ottla.broker.coordinator.transaction import hanging
from ottla.broker.kafka.versions import ApiKey
from ottla.client import sync
from ottla.client.errors import OttlaError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import HangingTransaction
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw
from tests.broker.transaction_markers import wait_for_markers
from tests.helpers.inside_node import OneNode, append, one_node

pytestmark = pytest.mark.slow


@pytest.fixture
def one() -> Iterator[OneNode]:
    """Start a node that does not look for such transactions by itself."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(hanging, "CHECK_INTERVAL_S", 1e6)
        with one_node(kafka=True) as node:
            yield node


@pytest.fixture
def client(one: OneNode) -> Iterator[sync.Client]:
    with sync.connect(one.servers) as client:
        yield client


def make(client: sync.Client, topic: str) -> None:
    """Create a topic whose leader has opened its log."""
    client.admin.create_topic(topic, partitions=1)
    with client.consumer(topic) as consumer:
        assert consumer.end_offsets() == {0: 0}


def refused(code: str, call: Any, *arguments: Any) -> str:
    with pytest.raises(OttlaError) as caught:
        call(*arguments)
    assert caught.value.code == code
    return str(caught.value)


def test_a_hanging_transaction_is_listed_and_aborted(one: OneNode, client: sync.Client) -> None:
    client.admin.create_topic("t", partitions=1)
    with client.producer() as producer:
        producer.send("t", b"before")
        one.send("t", 900, 0, b"hanging")
        producer.send("t", b"behind")
    found = client.admin.list_hanging_transactions()
    assert found == ((HangingTransaction("t", 0, 900, 0, 1),), {})
    with client.consumer("t") as consumer:
        assert [record.value for record in consumer.read_to_end()] == [b"before"]
        abort = client.admin.abort_hanging_transaction
        assert abort("t", 0, 900, validate_only=True) == found.transactions[0]
        assert client.admin.list_hanging_transactions() == found, "it was only checked"
        refused("OTTLA-UNKNOWN-PRODUCER-ID", abort, "t", 0, 901)
        refused("OTTLA-UNKNOWN-TOPIC-OR-PARTITION", abort, "t", 1, 900)
        refused("OTTLA-UNKNOWN-TOPIC-OR-PARTITION", abort, "t", -1, 900)
        refused("OTTLA-UNKNOWN-TOPIC-OR-PARTITION", abort, "u", 0, 900)
        refused("OTTLA-CONFIG", abort, "t", 0, -1)
        assert abort("t", 0, 900) == found.transactions[0]
        assert next(consumer).value == b"behind"
    assert client.admin.list_hanging_transactions() == ((), {})
    refused("OTTLA-UNKNOWN-PRODUCER-ID", abort, "t", 0, 900)


def test_a_transaction_that_a_coordinator_knows_does_not_hang(one: OneNode, client: sync.Client) -> None:
    client.admin.create_topic("known", partitions=1)
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": one.servers.kafka_servers[0], "transactional.id": "bill-1", "log_level": 0}
    )
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("known", b"one")
    producer.flush(30)
    [listed] = client.admin.list_transactions().transactions
    assert client.admin.list_hanging_transactions() == ((), {})
    abort = client.admin.abort_hanging_transaction
    assert "bill-1" in refused("OTTLA-INVALID-TXN-STATE", abort, "known", 0, listed.producer_id)
    producer.commit_transaction(30)
    with client.consumer("known") as consumer:
        assert next(consumer).value == b"one"


def test_a_producer_that_sends_while_the_coordinators_respond_keeps_its_records(
    one: OneNode, client: sync.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its next transaction may have the same epoch, and no longer hangs when the answer arrives."""
    make(client, "late")
    with client.transaction("first") as first:  # until then, there is no coordinator to ask
        first.send("late", b"zero")
    wait_for_markers(client, "late")
    one.send("late", 900, 0, b"one")
    replica, find = one.on("late", lambda replica: replica), transactions.find_transactions

    async def find_late(*arguments: Any) -> Any:
        found = await find(*arguments)
        if found.error is ErrorCode.NONE:  # a coordinator that is loading is asked again
            append(replica, 900, 1, b"two")
        return found

    monkeypatch.setattr(transactions, "find_transactions", find_late)
    refused("OTTLA-CONCURRENT-TRANSACTIONS", client.admin.abort_hanging_transaction, "late", 0, 900)
    assert one.on("late", lambda replica: len(replica.log.open_transactions())) == 1
    one.end("late", 900, commits=True)


@pytest.mark.parametrize("version", [1, 2])
def test_kafkas_request_only_aborts_what_hangs(one: OneNode, client: sync.Client, version: int) -> None:
    name = f"kafka-{version}"
    make(client, name)
    one.send(name, 900, 0, b"one")
    schema = request_class(ApiKey.WRITE_TXN_MARKERS, version)
    topic = inner(schema, "markers", "topics")(name=name, partition_indexes=(0,))

    def write(**fields: Any) -> ErrorCode:
        given = {"producer_id": 900, "producer_epoch": 0, "coordinator_epoch": 0, "transaction_result": False, **fields}
        more = {"transaction_version": 0} if version >= 2 else {}
        with Raw(one.servers.kafka_servers[0]) as connection:
            response = connection.ask(schema(markers=(inner(schema, "markers")(topics=(topic,), **given, **more),)))
        [marker] = response.markers
        [[partition]] = [topic.partitions for topic in marker.topics]
        assert (marker.producer_id, partition.partition_index) == (given["producer_id"], 0)
        return ErrorCode(partition.error_code)

    assert write(transaction_result=True) is ErrorCode.INVALID_REQUEST
    assert write(producer_epoch=1) is ErrorCode.INVALID_PRODUCER_EPOCH
    assert write(producer_id=901) is ErrorCode.UNKNOWN_PRODUCER_ID
    assert write(producer_id=-1) is ErrorCode.INVALID_REQUEST
    assert len(client.admin.list_hanging_transactions().transactions) == 1
    assert write() is ErrorCode.NONE
    assert client.admin.list_hanging_transactions().transactions == ()
