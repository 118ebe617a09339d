"""TLS at the ports of real nodes: the time from which they answer it, and refused clients without it."""

import base64
import http.client
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security import access
from ottla.client import RequestFailed, sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.helpers.certificates import SECRET, node_files, trusting

pytestmark = pytest.mark.slow


@pytest.fixture
def secret_file(tmp_path: Path) -> str:
    path = tmp_path / "cluster.key"
    path.write_bytes(SECRET)
    return str(path)


def shakes_hands(server: str, ca: Path) -> bool:
    host, port = server.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=30) as connection:
        try:
            with trusting(ca).wrap_socket(connection, server_hostname="localhost"):
                return True
        except ssl.SSLCertVerificationError:
            raise
        except ssl.SSLError, ConnectionError:
            return False


def get(server: str, path: str, ca: Path | None = None, user: str = "") -> int:
    host, port = server.rsplit(":", 1)
    headers = {"Authorization": f"Basic {base64.b64encode(user.encode()).decode()}"} if user else {}
    connection = (
        http.client.HTTPConnection(host, int(port), timeout=30)
        if ca is None
        else http.client.HTTPSConnection(host, int(port), timeout=30, context=trusting(ca))
    )
    with closing(connection):
        connection.request("GET", path, headers=headers)
        with connection.getresponse() as response:
            return response.status


def test_a_node_serves_tls_from_mode_trial_on(secret_file: str, tmp_path: Path) -> None:
    ca = node_files(tmp_path).ca
    assert ca is not None
    with cluster(kafka=True, secret_file=secret_file) as servers:
        ports = [*servers.servers, *servers.kafka_servers]
        assert not any(shakes_hands(port, ca) for port in ports)
        with sync.connect(servers) as client:
            client.admin.set_security_mode("trial")
            while not all(shakes_hands(port, ca) for port in ports):
                client.admin.list_topics()
            servers.kill(1)
            servers.start(1)
            assert all(shakes_hands(port, ca) for port in ports)


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LocalCluster, Path]]:
    directory = tmp_path_factory.mktemp("secured")
    (directory / "cluster.key").write_bytes(SECRET)
    ca = node_files(directory).ca
    assert ca is not None
    with cluster(kafka=True, secret_file=str(directory / "cluster.key")) as servers:
        with sync.connect(servers) as client:
            client.admin.add_user("admin", "password", is_super=True)
            client.admin.set_security_mode("on")
        yield servers, ca


def test_other_machines_need_tls_in_mode_on(
    secured: tuple[LocalCluster, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    servers, ca = secured
    [server], [kafka] = servers.servers, servers.kafka_servers
    with sync.connect(servers, user="admin", password="password") as client:
        assert client.admin.security_mode() == "on"
    assert get(server, "/v1/node", user="admin:password") == 200
    with Raw(kafka) as raw:
        assert raw.ask(request_class(ApiKey.API_VERSIONS, 2)()).error_code == 0
    monkeypatch.setattr(access, "is_loopback", lambda host: False)  # as if the tests ran on another machine
    assert get(server, "/v1/node", user="admin:password") == 403
    assert get(server, "/health/ready") == 200
    assert get(server, "/v1/node", ca, user="admin:password") == 200
    assert get(server, "/v1/node", ca) == 401
    with Raw(kafka) as raw:
        assert not raw.is_served()
    with Raw(kafka, trusting(ca)) as raw:
        handshake = raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
        assert (handshake.error_code, "PLAIN" in handshake.mechanisms) == (0, True)


def test_a_secret_that_is_too_short_for_a_ca_gives_no_mode_on(tmp_path: Path) -> None:
    path = tmp_path / "cluster.key"
    path.write_bytes(SECRET[:16])
    with cluster(secret_file=str(path)) as servers, sync.connect(servers) as client:
        client.admin.add_user("admin", "password", is_super=True)
        with pytest.raises(RequestFailed, match="16 bytes; a CA needs 32"):
            client.admin.set_security_mode("on")


def test_given_files_serve_tls_in_every_mode(tmp_path: Path) -> None:
    certificate, _, ca = node_files(tmp_path)
    assert ca is not None
    with cluster(kafka=True, tls_cert=str(certificate), tls_ca=str(ca)) as servers:
        assert all(shakes_hands(port, ca) for port in (*servers.servers, *servers.kafka_servers))
        assert get(servers.servers[0], "/v1/node", ca) == 200
