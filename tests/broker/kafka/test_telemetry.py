"""Clients report their own metrics (KIP-714), as librdkafka does. Any other content is refused or ignored."""

import math
import struct
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

from ottla.broker.kafka.apis import push_telemetry
from ottla.broker.kafka.apis.push_telemetry import read_metrics
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.metrics import clients
from ottla.broker.metrics.clients import ClientTelemetry, DataPoint, Reporter
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.primitives import Malformed
from tests.broker.http.rest.requests import ask
from tests.connect.workers.running import until_answered
from tests.fuzz.messages import uvarint

from .kio_bytes import request_class
from .node import Raw

pytestmark = pytest.mark.slow


def sized(number: int, *parts: bytes) -> bytes:
    """Return a field of protobuf with bytes."""
    body = b"".join(parts)
    return uvarint(number << 3 | 2) + uvarint(len(body)) + body


def metric(name: str, value: float | int, **attributes: str) -> bytes:
    """Return OpenTelemetry's MetricsData with one number."""
    kind, number = (
        (b"\x21", struct.pack("<d", value)) if isinstance(value, float) else (b"\x31", struct.pack("<q", value))
    )
    pairs = [sized(7, sized(1, key.encode()), sized(2, sized(1, text.encode()))) for key, text in attributes.items()]
    return sized(1, sized(2, sized(2, sized(1, name.encode()), sized(5, sized(1, *pairs, kind, number)))))


def test_numbers_are_read_with_their_attributes() -> None:
    data = metric("wait.avg", 2.5, topic="orders") + metric("sent", -7) + metric("none", math.nan)
    assert read_metrics(memoryview(data), 10) == [
        DataPoint("wait.avg", (("topic", "orders"),), 2.5),
        DataPoint("sent", (), -7.0),
    ]
    assert len(read_metrics(memoryview(metric("x", 1) * 9), 5)) == 5


@pytest.mark.parametrize(
    "data", [b"\x0a\xff", b"\x0a\x05ab", b"\x0b", b"\x80" * 20, sized(1, b"\x10" + b"\xff" * 11), b"\x08\x01"]
)
def test_other_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(Malformed):
        read_metrics(memoryview(data), 10)


@pytest.mark.parametrize("number", [-1, 0, 7, -(1 << 63), (1 << 63) - 1])
def test_whole_numbers_in_attributes_have_a_sign(number: int) -> None:
    attribute = sized(7, sized(1, b"code"), sized(2, b"\x18", uvarint(number & (1 << 64) - 1)))
    point = sized(1, b"\x21", struct.pack("<d", 1.0), attribute)
    (read,) = read_metrics(memoryview(sized(1, sized(2, sized(2, sized(1, b"m"), sized(5, point))))), 10)
    assert read.attributes == (("code", str(number)),)


def test_many_small_fields_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(push_telemetry, "FIELDS_MAX", 100)
    with pytest.raises(Malformed, match="more than 100 fields"):
        read_metrics(memoryview(b"\x10\x01" * 101), 10)


def test_a_node_keeps_few_reports_and_shows_text_as_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "CLIENTS_MAX", 2)
    monkeypatch.setattr(clients, "LINES_MAX", 1)
    now_s = 0.0
    kept = ClientTelemetry(lambda: now_s)
    for name in "abc":
        kept.put(Reporter(name, f'{name}"\n}}', "x/1", "User:shop"), [DataPoint("0 sent", (("a b", "\\"),), 1234567.0)])
    assert [each.instance for each in kept.reports("")] == ["b", "c"]
    lines = kept.page().decode().splitlines()
    assert lines[1].startswith('_0_sent{a_b="\\\\",client_id="b\\"\\n}",client_instance_id="b"')
    assert lines[1].endswith("} 1234567")
    assert lines[-1] == "ottla_series_dropped 1"
    now_s = clients.KEPT_S + 1
    assert kept.reports("") == ()


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=2, kafka=True) as running:
        yield running


def advertised(servers: LocalCluster) -> set[int]:
    with Raw(servers.kafka_servers[0]) as raw:
        return {each.api_key for each in raw.ask(request_class(ApiKey.API_VERSIONS, 0)()).api_keys}


def test_a_client_of_librdkafka_reports_once_it_is_asked(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka")
    monkeypatch.setattr(push_telemetry, "PUSH_MS", 200)
    monkeypatch.setattr("ottla.broker.http.rest.context.TIMEOUT_S", 60.0)  # a busy node would be left out
    assert advertised(servers).isdisjoint({71, 72})
    with sync.connect(servers) as client:
        client.admin.create_topic("orders", partitions=2)
        client.admin.alter_broker_config(None, {"telemetry.clients": "on"})
    until_answered(lambda: {71, 72} <= advertised(servers))
    producer = confluent_kafka.Producer({"bootstrap.servers": ",".join(servers.kafka_servers), "client.id": "billing"})

    def reported() -> Any:
        producer.produce("orders", b"tea")
        producer.poll(0.05)
        rows = ask(servers, "/v1/client-metrics?match=billing")["clients"]
        return [row for row in rows if row["count"]]

    (row,) = until_answered(reported)
    assert row["software"].startswith(("librdkafka", "confluent-kafka"))
    found = ask(servers, f"/v1/client-metrics/{row['instance']}")
    names = {each["name"] for each in found["metrics"]}
    assert any("producer" in name for name in names), names
    pages = [urllib.request.urlopen(f"http://{server}/metrics/clients").read().decode() for server in servers]
    assert sum('client_id="billing"' in page for page in pages) == 1
    producer.flush()

    with sync.connect(servers) as client:
        client.admin.alter_broker_config(None, {"telemetry.clients": None})
    until_answered(lambda: advertised(servers).isdisjoint({71, 72}))


def test_reports_that_nobody_wants_are_refused(servers: LocalCluster) -> None:
    with Raw(servers.kafka_servers[0]) as raw:
        given = raw.ask(request_class(ApiKey.GET_TELEMETRY_SUBSCRIPTIONS, 0)(client_instance_id=None))
        assert (given.error_code, given.requested_metrics, given.subscription_id) == (0, (), 0)
        push = request_class(ApiKey.PUSH_TELEMETRY, 0)
        about = {"client_instance_id": given.client_instance_id, "subscription_id": 1, "terminating": False}
        assert raw.ask(push(**about, compression_type=0, metrics=metric("a", 1))).error_code == 117
