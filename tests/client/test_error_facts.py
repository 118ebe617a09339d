"""A node states the reason and the facts of an error, and the SDK, HTTP and the commands pass them on."""

import json
import pickle
import urllib.request
from collections.abc import Iterator
from urllib.error import HTTPError

import pytest

from ottla.cli.main import run
from ottla.client import ConnectFailed, OttlaError, Reason, sync
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol import legacy

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True) as running:
        yield running


@pytest.fixture(autouse=True)
def _without_sentences(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(legacy, "info_of", lambda message: None)


def test_all_interfaces_name_a_missing_topic(servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
    expected = "no_such_topic", {"topic": "absent"}
    with sync.connect(servers) as client, pytest.raises(OttlaError) as raised:
        client.admin.describe_topic("absent")
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.reason, error.facts) == expected
    with pytest.raises(HTTPError) as refused:
        urllib.request.urlopen(f"http://{servers.servers[0]}/v1/topics/absent/records")
    with refused.value:
        body = json.load(refused.value)
    assert (body["reason"], body["facts"]) == expected
    assert run(["topic", "show", "absent", "-o", "json"]) == 3
    assert "ottla topic create absent" in capsys.readouterr().err


def test_a_coordinator_states_its_limit(servers: LocalCluster) -> None:
    with sync.connect(servers) as client, pytest.raises(OttlaError) as raised, client.transaction("t", timeout_s=1e6):
        pass
    assert (raised.value.reason, raised.value.facts) == (Reason.TIMEOUT_TOO_LONG, {"limit_ms": 900_000})


def test_the_kafka_port_names_the_http_port(servers: LocalCluster) -> None:
    address = servers.kafka_servers[0]
    with pytest.raises(ConnectFailed) as raised, sync.connect(address) as client:
        client.admin.list_topics()
    facts = {"address": address, "http_port": int(servers.servers[0].rpartition(":")[2])}
    assert (raised.value.reason, raised.value.facts) == (Reason.WRONG_PORT, facts)
