"""If a Kafka client connects to the HTTP port, the log names the right port."""

import struct
import urllib.request

import pytest
from structlog.testing import capture_logs

from ottla.client.testing import cluster
from tests.broker.kafka.node import Raw


@pytest.mark.parametrize("kafka", [True, False])
def test_the_log_names_the_right_port_once(kafka: bool) -> None:
    with capture_logs() as logs, cluster(kafka=kafka) as running:
        with urllib.request.urlopen(f"http://{running.servers[0]}/health/ready", timeout=10) as response:
            assert response.status == 200
        assert not [line for line in logs if line["event"] == "http.kafka_client"]
        for _ in range(2):
            with Raw(running.servers[0]) as client:
                client.send(struct.pack(">hhih", 18, 3, 1, 5) + b"rdkaf")
                assert client._read(8) == b"HTTP/1.0"
        port = running.kafka_servers[0].rpartition(":")[2] if kafka else "off"
    [line] = [line for line in logs if line["event"] == "http.kafka_client"]
    assert port in line["hint"]
    assert line["host"] == "127.0.0.1"
