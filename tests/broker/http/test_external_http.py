"""A second HTTP port for clients of another network, which get the external address of every node."""

from collections.abc import Iterator
from typing import Any

import aiohttp
import msgspec
import pytest

from ottla.broker.config import load_settings
from ottla.broker.http.route_table import ROUTES
from ottla.broker.server.node_certificate import NodeCertificate
from ottla.broker.tls.certificates import Certificates
from ottla.cli.cluster.machine_settings import settings_of
from ottla.client import connect
from ottla.client.testing import LocalCluster, cluster
from ottla.common.clock import SystemClock
from ottla.common.errors import ConfigError
from ottla.protocol.group_admin import FindCoordinatorRequest
from ottla.protocol.metadata import MetadataRequest
from ottla.protocol.nodes import DescribeNodeRequest
from tests.helpers.ports import free_ports

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    with cluster(3, http_external_listen="127.0.0.1:0", http_external_advertise="localhost") as running:
        yield running


@pytest.fixture
async def external(nodes: LocalCluster) -> str:
    async with connect(nodes.servers) as client:
        endpoints = [node.endpoint for node in (await client.admin.describe_cluster()).nodes]
    assert [f"{endpoint.host}:{endpoint.port}" for endpoint in endpoints] == nodes.servers
    return "{}:{}".format(*endpoints[0].http_external)


@pytest.mark.parametrize(
    "message",
    [
        MetadataRequest(()),
        DescribeNodeRequest(),
        FindCoordinatorRequest(("g",)),
        FindCoordinatorRequest(("t",), transactions=True),
    ],
)
async def test_the_sdk_gets_only_external_addresses(external: str, message: Any) -> None:
    async with connect(external) as client:
        response = (await client.cluster.ask_any(message)).response
    if isinstance(message, MetadataRequest):
        assert {broker.internal_address[0] for broker in response.brokers} == {"127.0.0.1"}
        response = [broker.host for broker in response.brokers]
    text = msgspec.json.encode(response)
    assert b"localhost" in text
    assert b"127.0.0.1" not in text


@pytest.mark.parametrize("path", ["/v1/node", "/v1/cluster"])
async def test_http_clients_get_the_addresses_of_their_listener(nodes: LocalCluster, external: str, path: str) -> None:
    for address, other in ((external, "127.0.0.1"), (nodes.servers[0], "localhost")):
        async with aiohttp.request("GET", f"http://{address}{path}") as response:
            assert address.partition(":")[0] in await response.text()
            assert other not in await response.text()


async def test_the_routes_of_nodes_are_not_served(external: str) -> None:
    for method, path in ROUTES:
        if path.startswith("/internal/"):
            async with aiohttp.request(method, f"http://{external}{path}") as response:
                assert response.status == 404


async def test_browsers_may_use_the_external_name() -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    async with cluster(http_external_listen=address, http_external_advertise="Log.example.com:1"):
        for host, status in (("log.example.com", 200), ("other.example.com", 421)):
            headers = {"Host": host, "User-Agent": "Mozilla/5.0"}
            async with aiohttp.request("GET", f"http://{address}/v1/node", headers=headers) as response:
                assert response.status == status


def test_certificates_and_further_processes_have_the_external_address() -> None:
    first = load_settings({"http.external.listen": "127.0.0.1:7180", "http.external.advertise": "log.example:80"})
    second = settings_of(first, 2)
    assert (second.http_external_listen, second.http_external_advertise) == ("127.0.0.1:7181", "log.example:81")
    assert "log.example" in NodeCertificate(Certificates(), second, None, SystemClock())._names()


@pytest.mark.parametrize(
    ("listen", "advertise", "problem"),
    [
        ("off", "a", "http.external.listen is off"),
        ("0.0.0.0:7180", None, "must know one"),
        ("0.0.0.0:7180", "a", "no secret protects"),
        ("127.0.0.1:7080", None, "are both"),
        ("127.0.0.1:9092", None, "are both"),
        ("127.0.0.1:7180", "a:0", "port 0"),
        ("127.0.0.1:7180", "http://a:1", "not HOST:PORT"),
    ],
)
def test_wrong_settings_are_refused(listen: str, advertise: str | None, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        load_settings({"http.external.listen": listen, "http.external.advertise": advertise})
