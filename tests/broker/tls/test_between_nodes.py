"""Nodes use TLS with each other, and a cluster is secured while clients work."""

import ssl
import threading
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientSession, ClientSSLError, web
from aiohttp.test_utils import TestServer

from ottla.broker.config import load_settings
from ottla.broker.security import access
from ottla.broker.security.remembered_mode import NAME
from ottla.broker.tls.authority import authority_of, client_certificate
from ottla.broker.tls.between_nodes import nodes_context
from ottla.broker.tls.contexts import load
from ottla.client import sync
from ottla.client.test_cluster.node_thread import NodeThread
from ottla.client.testing import LocalCluster, cluster
from ottla.raft.peers import session as module
from ottla.raft.peers.session import NONCE_HEADER, TLS_HEADER, PeerSession, is_relayed
from ottla.wire.stream import WebSocketStream
from tests.helpers.certificates import SECRET, node_files
from tests.helpers.ports import free_ports

pytestmark = pytest.mark.slow


class Policy:
    """The rules of a node that uses TLS with others."""

    secret = SECRET

    def __init__(self, context: ssl.SSLContext | None, *, may_fall_back: bool = False) -> None:
        self.now = context
        self.may_fall_back = may_fall_back
        self.later = context

    def context(self) -> ssl.SSLContext | None:
        return self.now

    async def demanded(self) -> bool:
        self.now = self.later
        return self.now is not None


async def tell(request: web.Request) -> web.Response:
    """Return how the request came."""
    if request.path == "/demands" and not request.secure:
        return web.Response(status=403, headers={"Ottla-Problem": "this cluster accepts only TLS from other machines"})
    nonce, shown = request.headers.get(NONCE_HEADER, ""), request.headers.get(TLS_HEADER, "")
    return web.json_response([request.secure, is_relayed(SECRET, nonce, shown, has_tls=request.secure)])


class Node:
    """A server that answers either TLS or plain text."""

    def __init__(self, context: ssl.SSLContext | None) -> None:
        app = web.Application()
        app.router.add_get("/{tail:.*}", tell)
        self._server = TestServer(app)
        self._context = context

    async def __aenter__(self) -> str:
        await self._server.start_server(ssl=self._context)
        return f"http://127.0.0.1:{self._server.port}"

    async def __aexit__(self, *_: object) -> None:
        await self._server.close()


async def test_requests_use_tls_and_fall_back_only_if_that_is_allowed(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    loaded = load(node_files(tmp_path))
    context, headers = nodes_context(loaded), {NONCE_HEADER: "n"}
    async with Node(loaded.server) as private, Node(None) as plain, ClientSession() as session:
        asking = PeerSession(session, Policy(context))
        async with await asking.get(f"{private}/", headers=headers) as response:
            assert await response.json() == [True, False]
        with pytest.raises(ClientSSLError):
            await asking.get(f"{plain}/")
        lenient = PeerSession(session, Policy(context, may_fall_back=True))
        for _ in range(2):
            async with await lenient.get(f"{plain}/") as response:
                assert await response.json() == [False, False]
        assert caplog.text.count("does not answer TLS") == 1
        assert await asking.tls_problem("127.0.0.1", int(private.rsplit(":", 1)[1])) == ""
        assert await asking.tls_problem("127.0.0.1", int(plain.rsplit(":", 1)[1]))
        async with session.get(private.replace("http", "https"), headers=headers, ssl=context) as response:
            assert await response.json() == [True, True], "a request that was not sent by TLS has no proof of it"


async def test_a_node_that_joins_learns_that_tls_is_demanded(tmp_path: Path) -> None:
    policy = Policy(None)
    policy.later = ssl.create_default_context()
    async with Node(None) as plain, ClientSession() as session:
        with pytest.raises(ClientSSLError):  # it continues with TLS, which this server does not answer
            await PeerSession(session, policy).get(f"{plain}/demands")
        policy.now = policy.later = None
        assert (await PeerSession(session, policy).get(f"{plain}/demands")).status == 403


async def test_only_certificates_of_nodes_of_this_cluster_are_accepted(tmp_path: Path) -> None:
    loaded = load(node_files(tmp_path))
    other = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority = authority_of(SECRET)
    (tmp_path / "client.pem").write_bytes(client_certificate(authority, "x", datetime.now(UTC), timedelta(days=1)))
    other.load_cert_chain(tmp_path / "client.pem")
    strict = nodes_context(loaded)
    elsewhere = nodes_context(loaded._replace(uri="urn:ottla:another:node:1"))
    async with ClientSession() as session:
        async with Node(other) as posing:
            with pytest.raises(ClientSSLError):
                await PeerSession(session, Policy(strict)).get(posing)
        async with Node(loaded.server) as node:
            assert (await PeerSession(session, Policy(strict)).get(node)).status == 200
            with pytest.raises(ClientSSLError, match="not that of a node of this cluster"):
                await PeerSession(session, Policy(elsewhere)).get(node)


# --- a whole cluster -------------------------------------------------------------------------------------------------


class Load:
    """Writes records without a pause, and stops at the first error."""

    def __init__(self, servers: LocalCluster, **login: Any) -> None:
        self._servers, self._login = servers, login
        self._over = threading.Event()
        self.count = 0
        self.error: Exception | None = None
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> "Load":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        try:
            with sync.connect(self._servers, **self._login) as client, client.producer() as producer:
                while not self._over.is_set():
                    producer.send("orders", b"x")
                    self.count += 1
        except Exception as error:
            self.error = error

    def goes_on(self) -> None:
        """Wait until more records are written."""
        before = self.count
        while self.error is None and self.count < before + 50:
            self._over.wait(0.01)
        assert self.error is None


@pytest.fixture
def streams(monkeypatch: pytest.MonkeyPatch) -> list[WebSocketStream]:
    """Return a list of all streams that nodes and clients open."""
    made: list[WebSocketStream] = []
    init = WebSocketStream.__init__

    def remember(stream: WebSocketStream, *arguments: Any, **options: Any) -> None:
        init(stream, *arguments, **options)
        made.append(stream)

    monkeypatch.setattr(WebSocketStream, "__init__", remember)
    return made


@pytest.mark.interpreted
def test_a_loaded_cluster_is_secured_without_a_restart_or_an_error(
    tmp_path: Path, streams: list[WebSocketStream], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "cluster.key").write_bytes(SECRET)
    (tmp_path / "cluster.key").chmod(0o600)
    ca = node_files(tmp_path).ca
    monkeypatch.setattr(module, "PLAIN_S", 0.1)
    with cluster(3, secret_file=str(tmp_path / "cluster.key")) as servers, ExitStack() as loads:
        with sync.connect(servers) as client:
            client.admin.create_topic("orders", partitions=6, replication=3)
            client.admin.add_user("admin", "password", is_super=True)
            first = loads.enter_context(Load(servers))
            first.goes_on()
            client.admin.set_security_mode("trial")
            first.goes_on()
        login = {"user": "admin", "password": "password", "ca": ca}
        while True:
            try:
                with sync.connect(servers, **login):
                    break
            except Exception:
                first.goes_on()
        second = loads.enter_context(Load(servers, **login))
        second.goes_on()
        first.__exit__()
        assert first.error is None
        monkeypatch.setattr(access, "is_loopback", lambda host: False)  # as if each node had a machine of its own
        with sync.connect(servers, **login) as client:
            client.admin.set_security_mode("on")
            second.goes_on()
            open_ones = [stream for stream in streams if not stream.closed]
            for _ in range(500):
                if all(stream.closed or stream.server_certificate for stream in open_ones):
                    break
                second.goes_on()
            assert len([stream for stream in streams if not stream.closed]) > 12
            servers.kill(2)
            second.goes_on()
            servers.start(2)
            second.goes_on()
            assert all(stream.server_certificate for stream in streams if not stream.closed)
        second.__exit__()
        assert second.error is None


@pytest.mark.interpreted
def test_a_cluster_in_mode_on_starts_again_and_takes_a_new_node_by_tls(
    tmp_path: Path, streams: list[WebSocketStream], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until they have read the metadata, the nodes know the mode from their disks, or from nodes that refuse them."""
    key = tmp_path / "cluster.key"
    key.write_bytes(SECRET)
    key.chmod(0o600)
    login = {"user": "admin", "password": "password", "ca": node_files(tmp_path).ca}
    with cluster(3, secret_file=str(key)) as servers:
        with sync.connect(servers) as client:
            client.admin.add_user("admin", "password", is_super=True)
            client.admin.set_security_mode("on")
        assert servers._directory is not None
        remembered = [servers._directory / f"n{number}" / NAME for number in (1, 2, 3)]
        while not all(path.exists() for path in remembered):  # a node writes it a moment later
            time.sleep(0.01)
        monkeypatch.setattr(access, "is_loopback", lambda host: False)
        nodes = [servers._node(number) for number in (1, 2, 3)]
        for number in (1, 2, 3):
            servers.kill(number)
        streams.clear()
        for node in nodes:
            node.begin()
        for node in nodes:
            node.until_ready()
        own = {"data": str(tmp_path / "n4"), "http": f"127.0.0.1:{free_ports(1)[0]}", "kafka": "off"}
        settings = load_settings({**own, "secret_file": str(key), "join": ",".join(servers)})
        fourth = NodeThread(4, settings, servers._nodes_own)
        fourth.begin()
        try:
            fourth.until_ready()
            with sync.connect(servers, **login) as client:
                assert len(client.admin.describe_cluster().nodes) == 4
        finally:
            fourth.request_stop()()
    assert streams
    assert all(stream.server_certificate for stream in streams)


@pytest.mark.parametrize("last_seen", ["open", "trial"])
def test_a_node_on_the_same_machine_returns_after_it_has_missed_mode_on(tmp_path: Path, last_seen: Any) -> None:
    key = tmp_path / "cluster.key"
    key.write_bytes(SECRET)
    key.chmod(0o600)
    with cluster(3, secret_file=str(key)) as servers:
        with sync.connect(servers) as client:
            client.admin.add_user("admin", "password", is_super=True)
            client.admin.set_security_mode(last_seen)
            servers.kill(3)
            client.admin.set_security_mode("on")
        servers.start(3)
        with sync.connect(servers.servers[2], user="admin", password="password") as client:
            assert client.admin.security_mode() == "on"
