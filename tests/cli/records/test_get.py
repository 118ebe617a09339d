"""`ottla get`, and what the other commands do to keep the promise of a key index."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic

from ottla.cli.main import run
from ottla.cli.records import get
from ottla.client import NEW, OttlaError, sync
from ottla.client.testing import LocalCluster, cluster

from .commands import ottla

pytestmark = pytest.mark.slow

INDEXED = {"key.index": "true"}
Command = Callable[[str], tuple[int, str, str]]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True) as running:
        yield running


@pytest.fixture(scope="module")
def client(servers: LocalCluster) -> Iterator[sync.Client]:
    with sync.connect(servers) as client:
        client.admin.create_topic("ledger", partitions=3, config=INDEXED)
        with client.producer(key=str) as producer:
            producer.send_all("ledger", [b"1", b"2", b"3"], "ann", after=NEW)
            producer.send_all("ledger", [b"4", None], "bob", after=NEW)
        yield client


@pytest.fixture
def command(servers: LocalCluster, client: sync.Client, capsys: pytest.CaptureFixture[str]) -> Command:
    return lambda words: (run([*words.split(), "--servers", ",".join(servers)]), *capsys.readouterr())


def findings(command: Command, topic: str) -> list[tuple[str, str]]:
    found = json.loads(command("doctor -o json")[1])
    return [(each["severity"], each["what"]) for each in found if topic in each["what"]]


def test_records_are_printed_as_consume_prints_them(command: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(get, "PAGE_RECORDS", 2)
    assert command("get ledger ann") == (0, "3\n", "")
    assert command("get ledger ann --history -o %k=%v") == (0, "ann=1\nann=2\nann=3\n", "")
    lines = command("get ledger bob --history -o json")[1].splitlines()
    assert [json.loads(line)["value"] for line in lines] == ["4", None]
    assert set(lines) < set(command("consume ledger -o json")[1].splitlines())


def test_what_is_missing_has_a_message_and_an_exit_code(command: Command, client: sync.Client) -> None:
    client.admin.create_topic("plain", partitions=1)
    for words, code, message in (
        ("ledger bob", 3, "the key 'bob' has no value in ledger"),
        ("ledger eve --history", 3, "has no records"),
        ("nothing ann", 3, "nothing"),
        ("plain ann", 1, "ottla topic set plain key.index=true"),
    ):
        found = command(f"get {words}")
        assert (found[0], found[1], message in found[2]) == (code, "", True), found


def test_an_indexed_topic_does_not_grow(command: Command) -> None:
    code, _, message = command("topic grow ledger -p 6")
    assert (code, "has key.index, and its keys would move" in message) == (1, True), message


def test_retention_is_named_by_a_change_and_by_the_doctor(
    servers: LocalCluster, command: Command, client: sync.Client, caplog: pytest.LogCaptureFixture
) -> None:
    client.admin.create_topic("week", partitions=1)
    client.admin.alter_broker_config(None, {"log.retention.ms": 604_800_000})
    assert ottla(servers, "topic", "set", "week", "key.index=true").stderr.count(b"topic set week retention.ms=-1") == 1
    assert [severity for severity, _ in findings(command, "week")] == ["warning"]
    client.admin.alter_topic_config("week", {"key.index": True, "retention.ms": 1 << 30})
    assert f"because of retention.ms={1 << 30}" in caplog.text
    assert [severity for severity, _ in findings(command, "week")] == ["advice"]
    caplog.clear()
    client.admin.alter_topic_config("week", {"key.index": True, "cleanup.policy": "compact"})
    assert "week has" not in caplog.text
    assert findings(command, "week") == findings(command, "ledger") == []
    client.admin.alter_broker_config(None, {"log.retention.ms": None})


def test_the_doctor_names_keys_in_the_wrong_partition(servers, command: Command, client: sync.Client, caplog) -> None:
    client.admin.create_topic("mixed", partitions=2, config={"retention.ms": -1})
    with client.producer(key=str) as producer:
        for partition in range(2):
            producer.send("mixed", b"x", key="ann", partition=partition)
    client.admin.alter_topic_config("mixed", INDEXED)
    assert "partitioner=murmur2_random" in caplog.text
    with pytest.raises(OttlaError, match="belongs to another partition"):
        client.get("mixed", "ann")
    [(severity, what)] = findings(command, "mixed")
    assert (severity, "keys in the wrong partitions" in what) == ("error", True)
    client.admin.create_topic("repaired", partitions=3, config=INDEXED)
    records = map(json.loads, command("consume mixed -o json --raw")[1].splitlines())
    lines = "\n".join(
        json.dumps({name: each[name] for name in each.keys() - {"partition"}}) for each in records
    ).encode()
    assert ottla(servers, "produce", "repaired", "--json", given=lines).returncode == 0
    assert len(client.history("repaired", "ann")) == 2
    assert command("topic set mixed key.index=false")[0] == 0
    assert findings(command, "mixed") == []


def test_a_restored_topic_has_its_index(command: Command, client: sync.Client, tmp_path: Path) -> None:
    assert command(f"backup create {tmp_path}")[0] == 0
    assert command(f"backup restore {tmp_path} --topic ledger --as old.")[0] == 0
    configs = [client.admin.describe_topic(name).configs for name in ("ledger", "old.ledger")]
    assert configs[0] == configs[1]
    history = client.history("old.ledger", "ann")
    assert [each[1:] for each in history] == [each[1:] for each in client.history("ledger", "ann")]
    with client.producer(key=str) as producer:
        producer.send("old.ledger", b"5", key="ann", after=history[-1].offset)
    assert command("get old.ledger ann")[1] == "5\n"


def test_kafka_clients_manage_the_setting_and_need_the_same_partitioner(
    servers: LocalCluster, client: sync.Client
) -> None:
    bootstrap = {"bootstrap.servers": servers.kafka_servers[0]}
    admin = AdminClient(bootstrap)
    admin.create_topics([NewTopic("foreign", 5, config=INDEXED)])["foreign"].result()
    [described] = admin.describe_configs([ConfigResource("topic", "foreign")]).values()
    assert [described.result()[name].value for name in ("key.index", "retention.ms")] == ["true", "-1"]
    with pytest.raises(confluent_kafka.KafkaException, match="keys would move"):
        admin.create_partitions([NewPartitions("foreign", 6)])["foreign"].result()

    def errors(partitioner: str) -> list[confluent_kafka.KafkaError]:
        producer, results = confluent_kafka.Producer({**bootstrap, "partitioner": partitioner}), []
        for number in range(20):
            producer.produce("foreign", partitioner, f"k{number}", on_delivery=lambda error, _: results.append(error))
        assert producer.flush(30) == 0
        return [error for error in results if error is not None]

    refused = errors("consistent_random")
    of_other_record = -138, False  # librdkafka's INVALID_DIFFERENT_RECORD, for the valid records of a batch (KIP-467)
    codes = {(each.code(), each.retriable()) for each in refused}
    assert codes - {of_other_record} == {(confluent_kafka.KafkaError.INVALID_RECORD, False)}
    assert errors("murmur2_random") == []
    assert {client.get("foreign", f"k{number}").value for number in range(20)} == {b"murmur2_random"}
