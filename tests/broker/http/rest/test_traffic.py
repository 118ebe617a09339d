"""Who writes and reads a topic, and what makes a node hot. The figures are compared with librdkafka's own counts."""

import json
import struct
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.request import urlopen

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.administration import traffic
from ottla.client.keys import NEW
from ottla.client.reports import frequent_keys
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import wait_until

from .requests import ask, refused

kafka = pytest.importorskip("confluent_kafka")
pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True, offsets_topic_num_partitions=1) as running:
        yield running


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, a node would be left out, and a sample cut short."""
    monkeypatch.setattr(traffic, "TIMEOUT_S", 60.0)
    monkeypatch.setattr(frequent_keys, "SECONDS_MAX", 60.0)


def create(servers: LocalCluster, topic: str, partitions: int = 1, replicas: int = 3, **config: object) -> None:
    with sync.connect(servers) as client:
        client.admin.create_topic(topic, partitions, replicas, config)
    for node in range(len(servers.running())):
        ask(servers, "/v1/topics", node=node)  # which waits for the newest metadata


def write(servers: LocalCluster, topic: str, client_id: str, records: list[tuple[int, bytes | None, bytes]]) -> int:
    """Write with librdkafka, and return the bytes that it has sent, with the headers of its requests."""
    statistics: dict[str, Any] = {}

    def keep(text: str) -> None:
        statistics.update(json.loads(text, strict=False))

    settings = {"client.id": client_id, "statistics.interval.ms": 20, "enable.idempotence": True}
    producer = kafka.Producer({"bootstrap.servers": ",".join(servers.kafka_servers), "stats_cb": keep, **settings})
    for partition, key, value in records:
        producer.produce(topic, value, key, partition)
    assert producer.flush(120) == 0
    wait_until(lambda: [producer.poll(0), statistics.get("txmsgs") == len(records)][1])
    return statistics["tx_bytes"]


def read(servers: LocalCluster, topic: str, client_id: str, partitions: int, count: int) -> None:
    consumer = kafka.Consumer(
        {"bootstrap.servers": ",".join(servers.kafka_servers), "client.id": client_id, "group.id": client_id}
    )
    try:
        consumer.assign([kafka.TopicPartition(topic, number, 0) for number in range(partitions)])
        assert len(consumer.consume(count, 120)) == count
    finally:
        consumer.close()


def clients(servers: LocalCluster, topic: str, role: str) -> list[dict[str, Any]]:
    return ask(servers, f"/v1/topics/{topic}/clients")[role]


def command(capsys: pytest.CaptureFixture[str], servers: LocalCluster, *words: str, code: int = 0) -> str:
    capsys.readouterr()
    assert run([*words, "--servers", ",".join(servers)]) == code
    return "".join(capsys.readouterr())


def test_disconnected_kafka_clients_are_listed_with_their_own_counts(servers: LocalCluster) -> None:
    create(servers, "orders", 3)
    began_ms = time.time() * 1000
    sent = write(servers, "orders", "shop", [(number % 3, b"k", bytes(1000)) for number in range(900)])
    write(servers, "orders", "nightly", [(0, None, b"v")] * 7)
    read(servers, "orders", "billing", 3, 907)
    found = ask(servers, "/v1/topics/orders/clients")
    by_client = {row["client"]: row for row in found["producers"]}
    assert {name: row["records"] for name, row in by_client.items()} == {"shop": 900, "nightly": 7}
    shop = by_client["shop"]
    assert 900 * 1001 < shop["bytes"] < sent
    assert (shop["user"], shop["host"], shop["port"]) == ("ANONYMOUS", "127.0.0.1", "kafka")
    assert shop["software"].startswith("confluent-kafka-python/")
    assert began_ms - 1000 <= shop["first_ms"] <= shop["last_ms"] <= found["now_ms"] + 1000
    stored = sum(row["bytes"] for row in ask(servers, "/v1/topics/orders")["partitions"])
    assert sum(row["bytes"] for row in found["producers"]) == stored
    assert [(row["client"], row["bytes"]) for row in found["readers"]] == [("billing", stored)], "followers read none"
    assert found["unanswered"] == []
    assert bytes_out(servers, "orders") == stored, "replication is not included"


def bytes_out(servers: LocalCluster, topic: str) -> int:
    with urlopen(f"http://{next(iter(servers))}/metrics/kafka?scope=cluster") as response:
        lines = response.read().decode().splitlines()
    name = f'kafka_server_brokertopicmetrics_bytesout_total{{topic="{topic}"'
    return sum(int(line.rpartition(" ")[2]) for line in lines if line.startswith(name))


def test_a_hot_node_leads_to_its_partition_and_that_to_its_key(
    servers: LocalCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    create(servers, "clicks", 3)
    leader = ask(servers, "/v1/topics/clicks")["partitions"][1]["leader"]

    def after_a_burst(look: Any) -> Any:
        records = [(1, b"bot" if number % 4 else b"u%d" % number, bytes(2000)) for number in range(2000)]
        write(servers, "clicks", "tracker", [*records, (2, b"ann", b"v")])
        return look()

    def hottest() -> object:
        found = ask(servers, "/v1/nodes/all/traffic")
        node = max(found["nodes"], key=lambda each: each["bytes_in_per_s"])
        own = ask(servers, f"/v1/nodes/{node['node']}/traffic")["partitions"]
        rates = [row["records_in_per_s"] for row in ask(servers, "/v1/topics/clicks/traffic")["partitions"]]
        places = [(row["topic"], row["partition"], row["node"]) for row in own[:1]]
        return places == [("clicks", 1, leader)] and node["cpu_percent"] and rates[1] > rates[2] > rates[0] == 0

    def in_commands() -> object:
        top = json.loads(command(capsys, servers, "top", "-i", "0.1", "-o", "json"))
        shown = json.loads(command(capsys, servers, "topic", "show", "clicks", "-o", "json"))
        return (
            [(row["topic"], row["partition"]) for row in top["busiest_partitions"][:1]] == [("clicks", 1)]
            and [(row["role"], row["client"]) for row in top["clients"][:1]] == [("producer", "tracker")]
            and [bool(row["bytes_in_per_s"]) for row in shown["partitions"]] == [False, True, True]
            and [row["client"] for row in shown["producers"]] == ["tracker"]
        )

    wait_until(lambda: after_a_burst(hottest))  # on a busy machine, a rate may end before it is seen
    wait_until(lambda: after_a_burst(in_commands))
    sample = ask(servers, "/v1/topics/clicks/partitions/1/frequent-keys?records=1000")
    end = ask(servers, "/v1/topics/clicks")["partitions"][1]["end"]
    assert (sample["first_offset"], sample["last_offset"], sample["limited_by"]) == (end - 1000, end - 1, "records")
    assert (sample["records"], sample["distinct"], len(sample["keys"])) == (1000, 251, 20)
    assert (sample["keys"][0]["key"], sample["keys"][0]["records"], sample["keys"][0]["bytes"]) == ("bot", 750, 1502250)
    assert clients(servers, "clicks", "readers") == [], "a sample is no reader"
    assert "75.0 %" in command(capsys, servers, "topic", "show", "clicks", "--keys", "1").splitlines()[2]


def test_keys_are_shown_as_text_as_hex_or_by_their_schema(servers: LocalCluster) -> None:
    create(servers, "mixed", 2)
    schema = {"type": "record", "name": "Key", "fields": [{"name": "id", "type": "int"}]}
    schema_id = ask(servers, "/subjects/mixed-key/versions", "POST", {"schema": json.dumps(schema)})["id"]
    ledger = Counter({struct.pack(">bIb", 0, schema_id, 14): 5, struct.pack(">q", 1 << 56): 4, None: 3, b"k" * 999: 2})
    write(servers, "mixed", "any", [(0, key, b"v") for key in ledger.elements()])
    sample = ask(servers, "/v1/topics/mixed/partitions/0/frequent-keys")
    assert [(row["key"], row["format"], row["schema_id"], row["is_cut"], row["records"]) for row in sample["keys"]] == [
        ('{"id":7}', "schema", schema_id, False, 5),
        ("0100000000000000", "hex", None, False, 4),
        (None, "none", None, False, 3),
        ("k" * 200, "text", None, True, 2),
    ]
    assert (sample["records"], sample["distinct"], sample["limited_by"]) == (14, 3, None)
    empty = ask(servers, "/v1/topics/mixed/partitions/1/frequent-keys")
    assert (empty["records"], empty["keys"], empty["first_ms"]) == (0, [], None)


def test_a_sample_of_large_records_ends_at_the_newest(servers: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frequent_keys, "BYTES_MAX", 100_000)
    create(servers, "large")
    write(servers, "large", "any", [(0, b"old", bytes(997))] * 200 + [(0, b"new", bytes(997))] * 30)
    sample = ask(servers, "/v1/topics/large/partitions/0/frequent-keys")
    assert [(row["key"], row["records"]) for row in sample["keys"]] == [("old", 70), ("new", 30)]
    assert (sample["last_offset"], sample["limited_by"]) == (229, "bytes")


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/v1/topics/absent/clients", 404),
        ("/v1/topics/absent/flow", 404),
        ("/v1/topics/absent/traffic", 404),
        ("/v1/topics/absent/partitions/0/frequent-keys", 404),
        ("/v1/topics/small/partitions/1/frequent-keys", 404),
        ("/v1/topics/small/partitions/x/frequent-keys", 400),
        ("/v1/topics/small/partitions/0/frequent-keys?records=0", 400),
        ("/v1/nodes/9/traffic", 404),
        ("/v1/nodes/x/traffic", 400),
    ],
)
def test_wrong_requests_are_refused(servers: LocalCluster, path: str, status: int) -> None:
    with sync.connect(servers) as client:
        client.admin.create_topic("small", 1, exist_ok=True)
    assert refused(servers, path)[0] == status


def test_the_sdks_producers_queues_and_keys_are_counted(servers: LocalCluster) -> None:
    for topic in ("plain", "jobs"):
        create(servers, topic)
    create(servers, "accounts", **{"key.index": True})
    with sync.connect(servers) as client, client.producer() as producer:
        producer.send("plain", b"v")
        with client.consumer("plain", start="earliest") as consumer:
            next(consumer)
        producer.send("jobs", b"v")
        with client.queue("jobs", group="workers") as queue:
            next(iter(queue)).ack()
        producer.send("accounts", b"v", key=b"ann", after=NEW)
        client.get("accounts", b"ann")
    for topic in ("plain", "jobs", "accounts"):
        (writer,), (reader,) = clients(servers, topic, "producers"), clients(servers, topic, "readers")
        assert (writer["records"], writer["port"], reader["port"], reader["host"]) == (1, "sdk", "sdk", "127.0.0.1")
        assert writer["software"].startswith("Ottla/")
        assert 0 < reader["bytes"] == bytes_out(servers, topic)


def test_a_kafka_share_consumer_is_a_reader(servers: LocalCluster) -> None:
    if not hasattr(kafka, "ShareConsumer"):
        pytest.skip("this librdkafka has no share consumer")
    create(servers, "tasks")
    write(servers, "tasks", "any", [(0, None, b"v")])
    with sync.connect(servers) as client, client.queue("tasks", group="crew", start="earliest"):
        pass  # so that the group begins at the start
    settings = {"bootstrap.servers": ",".join(servers.kafka_servers), "group.id": "crew", "client.id": "worker"}
    consumer = kafka.ShareConsumer(settings)
    try:
        consumer.subscribe(["tasks"])
        wait_until(lambda: len(consumer.poll(0.2)))
    finally:
        consumer.close()
    (row,) = (each for each in clients(servers, "tasks", "readers") if each["port"] == "kafka")
    assert (row["client"], row["bytes"]) == ("worker", clients(servers, "tasks", "producers")[0]["bytes"])


def test_http_clients_are_listed_with_their_own_host(servers: LocalCluster) -> None:
    """They share the client of the node that serves them, which is no producer or reader itself."""
    create(servers, "web", **{"key.index": True})

    def send(host: str, method: str, path: str, body: object = None, **headers: str) -> None:
        address, _, port = next(iter(servers)).rpartition(":")
        with closing(HTTPConnection(address, int(port), source_address=(host, 0))) as connection:
            headers = {"Content-Type": "application/json", "User-Agent": "shop/1", **headers}
            connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            assert (response.status, bool(response.read())) == (200, True)

    record = {"key": {"type": "STRING", "data": "k"}, "value": {"type": "STRING", "data": "123456789"}}
    console = {"Ottla-Console": "1"}
    send("127.0.0.2", "POST", "topics/web/records", [record] * 3)
    send("127.0.0.3", "POST", "transactions", {"records": [{**record, "topic": "web"}] * 2})
    send("127.0.0.4", "POST", "queues/web", record)
    send("127.0.0.5", "PUT", "topics/web/keys/k", record)
    send("127.0.0.6", "POST", "topics/web/records", record, **console)
    wait_until(lambda: len(ask(servers, "/v1/topics/web/records")) == 8)  # after the transaction's marker
    send("127.0.0.2", "GET", "topics/web/records")
    send("127.0.0.3", "GET", "topics/web/records?limit=2", Accept="text/event-stream")
    send("127.0.0.4", "POST", "queues/web/groups/workers/leases", {"limit": 1, "wait_s": 60})
    send("127.0.0.5", "GET", "topics/web/keys/k")
    send("127.0.0.6", "GET", "topics/web/records", **console)
    producers, readers = clients(servers, "web", "producers"), clients(servers, "web", "readers")
    assert {row["port"] for row in producers + readers} == {"http"}
    assert {row["host"][-1]: (row["client"] or row["software"], row["records"], row["bytes"]) for row in producers} == {
        "2": ("shop/1", 3, 30),
        "3": ("shop/1", 2, 20),
        "4": ("shop/1", 1, 10),
        "5": ("shop/1", 1, 10),
        "6": ("console", 1, 10),
    }
    read_by_host = {row["host"][-1]: row["bytes"] for row in readers if row["host"] != "127.0.0.1"}
    assert read_by_host == {"2": 80, "3": 20, "4": 10, "5": 10}


def test_a_new_topic_with_an_old_name_has_no_clients(servers: LocalCluster) -> None:
    create(servers, "again")
    write(servers, "again", "old", [(0, None, b"v")])
    ask(servers, "/v1/topics/again", "DELETE")
    create(servers, "again")
    assert clients(servers, "again", "producers") == []


def test_names_stay_text_in_a_terminal(servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
    create(servers, "names")
    name = "\x1b[2J[red]" + "x" * 5000

    def shown() -> list[str]:
        write(servers, "names", name, [(0, b"\x1b[2J", b"v")])
        options = (["top", "-n", "1"], ["topic", "show", "names"], ["topic", "show", "names", "--flow"])
        return [command(capsys, servers, *words) for words in options]

    texts = wait_until(lambda: (found := shown()) and all(r"\x1b[2J[red]xxx" in each for each in found) and found)
    texts.append(command(capsys, servers, "topic", "show", "names", "--keys", "0"))
    assert not any("\x1b" in each or "x" * 100 in each for each in texts)


def test_without_a_node_figures_are_unknown_or_lower_bounds(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(nodes=3, kafka=True, offsets_topic_num_partitions=1) as servers:
        create(servers, "spread", 3, replicas=1)
        write(servers, "spread", "shop", [(number % 3, None, b"v") for number in range(30)])
        leaders = [row["leader"] for row in ask(servers, "/v1/topics/spread")["partitions"]]
        servers.kill(3)
        found = ask(servers, "/v1/topics/spread/clients")
        assert ([each["node"] for each in found["unanswered"]], found["bytes_in_per_s"]) == ([3], None)
        rows = ask(servers, "/v1/topics/spread/traffic")["partitions"]
        assert [row["bytes_in_per_s"] is None for row in rows] == [leader == 3 for leader in leaders]
        nodes = ask(servers, "/v1/nodes/all/traffic")["nodes"]
        assert [row["bytes_in_per_s"] is None for row in nodes] == [False, False, True]
        assert [each["node"] for each in ask(servers, "/v1/topics/spread/flow")["unanswered"]] == [3]
        top = json.loads(command(capsys, servers, "top", "-i", "0.1", "-o", "json"))
        assert (top["in_bytes_per_s"], top["records_per_s"], top["unanswered"]) == (None, None, [3])
        assert "in at least " in command(capsys, servers, "top", "-i", "0.1", "-n", "2")
        shown = command(capsys, servers, "topic", "show", "spread", code=1)
        assert "The traffic of n3 is unknown" in shown
        assert "at least" in next(line for line in shown.splitlines() if line.startswith("shop"))
