"""The ports of workers answer TLS with the cluster's CA, and their certificates are good for nothing else."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import Mock

import aiohttp
import pytest
from aiohttp import web
from cryptography import x509

import ottla.client as ottla
from ottla.broker.http import worker_certificates
from ottla.broker.http.worker_certificates import NodeNames, WorkerCertificates, canonical, name_error
from ottla.broker.tls.authority import authority_of, client_certificate, node_certificate
from ottla.broker.tls.between_nodes import NodesContext
from ottla.broker.tls.certificates import names_of_this_machine
from ottla.client import ConfigError, ConnectFailed, OttlaError, sync
from ottla.client.administration.security_admin import id_of_user
from ottla.client.cluster import worker_port
from ottla.client.cluster.worker_authentication import HttpAuthenticator
from ottla.client.cluster.worker_port import TlsOptions, WorkerTls, serving
from ottla.client.testing import LocalCluster, cluster
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.start import run_worker
from ottla.protocol.nodes import DescribeNodeResponse
from ottla.protocol.security.scram import SECRET_OWNER, password_of_secret
from ottla.streams import App
from ottla.streams.queries.service import OtherWorkers
from ottla.streams.registry.reader import read_registry
from tests.streams.queries.serving import until_registered, working

pytestmark = pytest.mark.slow

SECRET = b"0123456789abcdef0123456789abcdef"
PASSWORD = "long secret"


class Secured(NamedTuple):
    servers: LocalCluster
    tokens: dict[str, str]
    ca: Path

    @property
    def trusting(self) -> ssl.SSLContext:
        """The context of any client of the cluster, such as curl."""
        return ssl.create_default_context(cafile=self.ca)

    def connect(self, user: str) -> Any:
        return ottla.connect(self.servers, token=self.tokens[user], ca=self.ca)


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    directory = tmp_path_factory.mktemp("secret")
    (directory / "cluster.key").write_bytes(SECRET)
    (directory / "ca.pem").write_bytes(authority_of(SECRET).pem)
    settings = {"tls_names": "balancer.test,*.nodes.test", "tls_client_auth": "optional"}
    with cluster(secret_file=str(directory / "cluster.key"), offsets_topic_num_partitions=1, **settings) as servers:
        with sync.connect(servers) as client:
            for name in ("admin", "worker"):
                client.admin.add_user(name, PASSWORD, is_super=name == "admin")
            client.admin.grant("worker", "read", ["group:counts", "group:other"])
            tokens = {name: client.admin.add_token(name, expires_s=600) for name in ("admin", "worker")}
            client.admin.set_security_mode("on")
        yield Secured(servers, tokens, directory / "ca.pem")


@pytest.fixture(autouse=True)
def names(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the nodes' look-ups, so that none leaves this machine."""

    async def addresses_of(name: str) -> set[str]:
        known = {"here.test": "127.0.0.1", "balancer.test": "127.0.0.1", "w1.test": "10.0.0.8", "n2.test": "10.0.0.2"}
        return {known.get(name, name)}

    monkeypatch.setattr(worker_certificates, "addresses_of", addresses_of)


@pytest.fixture
def as_admin(secured: Secured, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "token").write_text(secured.tokens["admin"])
    monkeypatch.setenv("OTTLA_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("OTTLA_CA", str(secured.ca))


async def get(url: str, tls: Any = True, **more: Any) -> tuple[int, bytes]:
    async with aiohttp.ClientSession() as session, session.get(url, ssl=tls, **more) as response:
        return response.status, await response.read()


@asynccontextmanager
async def port_of(tls: WorkerTls) -> AsyncIterator[str]:
    async with serving(web.AppRunner(web.Application()), tls) as port:
        yield f"127.0.0.1:{await port.open('127.0.0.1', 0)}"


# --- the ports -------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("as_admin")
async def test_a_connect_worker_serves_tls(secured: Secured, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "ottla.connect")
    running = asyncio.create_task(run_worker(",".join(secured.servers), group_of(), "127.0.0.1:0"))
    try:
        while "REST: http://" not in caplog.text:
            assert not running.done(), running.exception()
            await asyncio.sleep(0.01)
        address = caplog.text.partition("REST: http://")[2].split()[0]
        login = {"authorization": "Basic YWRtaW46bG9uZyBzZWNyZXQ="}  # the admin's password
        assert (await get(f"https://{address}/", secured.trusting, headers=login))[0] == 200
        assert (await get(f"https://{address}/", secured.trusting))[0] == 401
        assert (await get(f"http://{address}/", headers=login))[0] == 200, "this machine may use plain text"
    finally:
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running


@pytest.mark.usefixtures("as_admin")
async def test_workers_of_an_application_ask_each_other_over_tls(
    secured: Secured, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, peer = set(), OtherWorkers._peer

    async def noted(self: OtherWorkers, address: str) -> Any:
        found = await peer(self, address)
        asked.add(found.url.partition(":")[0])
        return found

    monkeypatch.setattr(OtherWorkers, "_peer", noted)
    app = App("counts")
    app.stream("words", key=str, value=int).count("counts")
    everything = [{"key": f"k{number}", "value": 1} for number in range(10)]
    async with secured.connect("admin") as client, client.producer(key=str, value=int) as producer:
        await client.admin.create_topic("words", partitions=2)
        for entry in everything:
            await producer.send("words", 1, key=entry["key"])
        async with working(app, secured.servers, tmp_path) as first, working(app, secured.servers, tmp_path):
            await until_registered(client, app, 2, 2)
            assert all(entry.has_tls for entry in await read_registry(client, "counts"))
            url, login = first.replace("http", "https"), {"authorization": f"Bearer {secured.tokens['worker']}"}
            async with asyncio.timeout(40):
                while (
                    json.loads((await get(f"{url}/v1/stores/counts", secured.trusting, headers=login))[1]) != everything
                ):
                    await asyncio.sleep(0.05)  # the last records may be under way
    assert asked == {"https"}
    files = list((tmp_path / "counts").rglob("*"))
    assert any(path.suffix == ".sqlite" for path in files)
    assert [path for path in (tmp_path / "counts", *files) if path.stat().st_mode & 0o077] == []


async def test_logins_from_other_machines_need_tls(secured: Secured) -> None:
    token, password = f"Bearer {secured.tokens['admin']}", "Basic YWRtaW46bG9uZyBzZWNyZXQ="
    async with secured.connect("worker") as client:
        authenticator = HttpAuthenticator(client.cluster)
        for login in (token, password):
            assert (await authenticator.check(login, "10.0.0.8", "alter", "cluster", has_tls=True)).user == "admin"
        with pytest.raises(OttlaError, match="only over TLS"):
            await authenticator.check(token, "10.0.0.8", "alter", "cluster")
        with pytest.raises(ConnectionError, match="that worker has none"):
            await WorkerTls(authenticator, "counts", "127.0.0.1").peer("10.0.0.8:8088", has_tls=False)


async def test_the_workers_client_certificate_is_not_its_callers(secured: Secured, tmp_path: Path) -> None:
    file = tmp_path / "admin.pem"
    async with ottla.connect(secured.servers, user=SECRET_OWNER, password=password_of_secret(SECRET)) as owner:
        user_id = await id_of_user(owner.cluster, "admin")
    file.write_bytes(client_certificate(authority_of(SECRET), "admin", datetime.now(UTC), timedelta(days=1), user_id))
    async with ottla.connect(secured.servers, ca=secured.ca, cert=file) as client:
        with pytest.raises(ottla.AuthenticationFailed):
            await HttpAuthenticator(client.cluster).check(None, "127.0.0.1", "alter", "cluster")


async def test_a_running_worker_gets_its_certificate_when_the_cluster_is_secured(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_port, "CHECK_INTERVAL_S", 0.05)
    async with ottla.connect(secured.servers, token=secured.tokens["admin"]) as client:
        await client.admin.set_security_mode("open")
        try:
            tls = WorkerTls(HttpAuthenticator(client.cluster), "counts", "127.0.0.1")
            async with port_of(tls) as address:
                assert tls.context is None
                await client.admin.set_security_mode("trial")
                async with asyncio.timeout(40):
                    while tls.context is None:
                        await asyncio.sleep(0.05)
                assert (await get(f"https://{address}/", secured.trusting))[0] == 404
        finally:
            await client.admin.set_security_mode("on")


async def test_a_certificate_of_ones_own_is_read_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_port, "CHECK_INTERVAL_S", 0.0)
    file, authority = tmp_path / "worker.pem", authority_of(SECRET)
    authenticator: Any = SimpleNamespace(tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), is_secured=False)
    tls = WorkerTls(authenticator, "counts", "127.0.0.1", TlsOptions(str(file)))
    with pytest.raises(ConfigError, match="No such file"):
        await tls.refresh()
    contexts = []
    for content in (
        *(node_certificate(authority, "w", [name], "urn:w", datetime.now(UTC)) for name in ("a", "a" * 20)),
        b"x",
    ):
        file.write_bytes(content)
        await tls.refresh()
        contexts.append(tls.context)
    assert contexts[0] is not contexts[1]
    assert contexts[2] is contexts[1], "a bad file leaves the old certificate"


# --- the certificates ------------------------------------------------------------------------------------------------


async def test_a_worker_poses_neither_as_a_node_nor_as_a_worker_of_another_group(secured: Secured) -> None:
    async with secured.connect("worker") as client:
        authenticator = HttpAuthenticator(client.cluster)
        own, other = (WorkerTls(authenticator, group, "127.0.0.1") for group in ("counts", "other"))
        async with port_of(own) as address:
            peer = await own.peer(address, has_tls=True)
            assert (await get(peer.url, peer.tls))[0] == 404
            peer = await other.peer(address, has_tls=True)
            with pytest.raises(aiohttp.ClientSSLError, match="not that of a worker of this group"):
                await get(peer.url, peer.tls)
            with pytest.raises(ConnectFailed, match="that of a worker, not of a node"):
                async with ottla.connect(address, token=secured.tokens["admin"], ca=secured.ca):
                    pass
            of_nodes = NodesContext(ssl.PROTOCOL_TLS_CLIENT)
            of_nodes.check_hostname, of_nodes.uri = False, "urn:ottla:"
            of_nodes.load_verify_locations(secured.ca)
            with pytest.raises(aiohttp.ClientSSLError, match="not that of a node"):
                await get(f"https://{address}/", of_nodes)


async def issued(secured: Secured, user: str, **wanted: Any) -> tuple[int, dict[str, Any]]:
    async with secured.connect(user) as client:
        authenticator = HttpAuthenticator(client.cluster)
        body = {"group": "counts", "public_key": worker_port._new_key()[1], **wanted}
        headers = await authenticator.headers()
        return await authenticator.request(
            "POST", "/v1/worker-certificates", headers, json=body, timeout=worker_port.ISSUE
        )


@pytest.mark.parametrize(("user", "more"), [("worker", set()), ("admin", {"w1.test", "10.0.0.8"})])
async def test_which_names_a_certificate_gets(secured: Secured, user: str, more: set[str]) -> None:
    of_nodes = ["Balancer.test.", "n7.nodes.test", *sorted(names_of_this_machine())[:8]]
    status, found = await issued(secured, user, names=["here.test", "w1.test", "10.0.0.8", "*.test", *of_nodes])
    assert status == 200
    certificate = x509.load_pem_x509_certificate(found["certificate"].encode())
    alternatives = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {str(each.value) for each in alternatives} == {
        found["uri"],
        "localhost",
        "127.0.0.1",
        "::1",
        "here.test",
        *more,
    }
    assert found["refused"]["balancer.test"] == "it is the name of a node"
    assert list(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value) == [x509.OID_SERVER_AUTH]
    assert certificate.not_valid_after_utc - certificate.not_valid_before_utc == timedelta(days=400 + 1)


@pytest.mark.parametrize(
    ("wanted", "status"), [({"group": "foreign"}, 403), ({"public_key": "none"}, 400), ({"names": ["a"] * 17}, 400)]
)
async def test_refused_requests_for_a_certificate(secured: Secured, wanted: dict[str, Any], status: int) -> None:
    assert (await issued(secured, "worker", **wanted))[0] == status


async def test_the_names_of_other_nodes_count_also_while_they_are_down() -> None:
    response: Any = Mock(spec=DescribeNodeResponse)
    response.tls = SimpleNamespace(names=("10.0.0.2", "FD00:0:0:0:0:0:0:2"))
    broker = SimpleNamespace(broker_id=2, host="n2.test", fenced=False, listeners=[SimpleNamespace(host="out.test")])
    image: Any = SimpleNamespace(brokers={2: broker})
    responses, issuer = iter([None, response, None]), WorkerCertificates()

    async def ask(*arguments: Any) -> Any:
        return next(responses)

    async def refused(name: str, source: str, nodes: NodeNames) -> bool:
        return await name_error(canonical(name), source, nodes, is_admin=True) is not None

    never_seen = await issuer._node_names((), image, ask)
    assert await refused("10.0.0.2", "10.0.0.2", never_seen)
    assert not await refused("10.0.0.8", "10.0.0.8", never_seen)
    for _ in ("it answers", "it is down again"):
        nodes = await issuer._node_names((), image, ask)
        assert all([await refused(name, "10.0.0.8", nodes) for name in ("n2.test", "out.test", "10.0.0.2", "fd00::2")])
        assert not await refused("alias.test", "10.0.0.2", nodes)
