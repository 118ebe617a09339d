"""The SDK and the command line over TLS: their errors, and the files that `ottla login` stores."""

import asyncio
import socket
import ssl
import struct
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPSConnection
from pathlib import Path

import aiohttp
import pytest

from ottla.broker.node import Node
from ottla.broker.security import access, remembered_mode
from ottla.broker.tls.authority import authority_of, client_certificate, node_certificate
from ottla.broker.tls.issue import NotIssued
from ottla.cli.main import run
from ottla.cli.security.certificates import fingerprints, shown_by
from ottla.cli.security.login import _trusted
from ottla.client import AuthenticationFailed, ConfigError, ConnectFailed, NotAuthorized, OttlaError, connect, sync
from ottla.client.administration.security_admin import id_of_token
from ottla.client.cluster.connect_options import parse_servers, reach
from ottla.client.cluster.connection import program
from ottla.client.cluster.login import SavedLogin, read_logins, save_login
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.security.scram import SECRET_OWNER, password_of_secret
from tests.helpers.certificates import SECRET, node_files

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def logins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("OTTLA_LOGINS", str(tmp_path / "kept" / "logins.json"))
    return tmp_path / "kept" / "logins.json"


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("secured")
    (made / "cluster.key").write_bytes(SECRET)
    (made / "password").write_text("password\n")
    node_files(made)
    (made / "other.pem").write_bytes(authority_of(SECRET * 2).pem)
    return made


@pytest.fixture(scope="module")
def servers(directory: Path) -> Iterator[LocalCluster]:
    """Start a cluster in mode on, with a super user and an ordinary one."""
    with cluster(secret_file=str(directory / "cluster.key")) as running:
        with sync.connect(running) as client:
            client.admin.add_user("admin", "password", is_super=True)
            client.admin.add_user("shop", "password")
            client.admin.create_topic("orders", partitions=1)
            client.admin.grant("shop", "consume", "orders")
            client.admin.set_security_mode("on")
        yield running


@pytest.fixture
def far(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the nodes treat their clients as if they were on other machines."""
    monkeypatch.setattr(access, "is_loopback", lambda host: False)


@pytest.mark.usefixtures("far")
def test_records_travel_by_tls(servers: LocalCluster, directory: Path) -> None:
    login = {"user": "admin", "password": "password"}
    with (
        sync.connect(servers, **login, ca=directory / "ca.pem") as client,
        client.producer() as producer,
        client.consumer("orders") as consumer,
    ):
        producer.send("orders", b"x" * 900_000)
        assert len(next(iter(consumer)).value or b"") == 900_000
    with (
        pytest.raises(ConnectFailed, match="accepts only TLS from other machines") as refused,
        sync.connect(servers, **login),
    ):
        pass
    assert "ca" in str(refused.value.hint)


def test_users_need_permissions_for_each_request(servers: LocalCluster) -> None:
    with sync.connect(servers, user="shop", password="password") as client:
        assert [topic.name for topic in client.admin.list_topics()] == ["orders"]
        with pytest.raises(NotAuthorized):
            client.admin.list_acls()
        with pytest.raises(NotAuthorized), client.producer() as producer:
            producer.send("orders", b"1")


def test_a_certificate_that_nodes_refuse_is_suspected(
    directory: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    ca, shown = tmp_path / "ca.pem", tmp_path / "foreign.pem"
    ca.write_bytes(authority_of(SECRET).pem)
    shown.write_bytes(client_certificate(authority_of(SECRET * 2), "admin", datetime.now(UTC), timedelta(days=1)))
    with cluster(secret_file=str(directory / "cluster.key"), tls_client_auth="optional") as servers:
        with sync.connect(servers) as client:
            client.admin.add_user("admin", "password", is_super=True)
            client.admin.set_security_mode("on")  # returns when the nodes answer TLS
        with pytest.raises(ConnectFailed, match="may refuse the client certificate"):
            sync.connect(servers, ca=ca, cert=shown).__enter__()
        assert run(["topic", "ls", "--ca", str(ca), "--cert", str(shown), "--servers", *servers]) == 1
        assert "ottla cert client" in capsys.readouterr().err
        assert run(["topic", "ls", "--ca", str(directory / "other.pem"), "--servers", *servers]) == 1
        assert f"ottla login {next(iter(servers))}" in capsys.readouterr().err


def test_all_nodes_accept_tls_once_mode_trial_is_set(directory: Path) -> None:
    with cluster(3, secret_file=str(directory / "cluster.key")) as servers, sync.connect(servers) as client:
        client.admin.set_security_mode("trial")
        assert [shown_by(address).has_tls for address in parse_servers(servers)] == [True] * 3


def test_mode_trial_is_set_although_a_node_gets_no_certificate(directory, monkeypatch, caplog) -> None:
    def issue(order, mark):
        raise NotIssued("no space left")

    monkeypatch.setattr("ottla.broker.tls.certificates.issue", issue)
    with cluster(secret_file=str(directory / "cluster.key")) as servers, sync.connect(servers) as client:
        client.admin.set_security_mode("trial")
        assert client.admin.security_mode() == "trial"
        assert "tls.not_ready" in caplog.text
        client.admin.add_user("admin", "password", is_super=True)
        with pytest.raises(OttlaError, match=r"cannot answer TLS.*no space left"):
            client.admin.set_security_mode("on")


def test_a_required_certificate_is_required_of_http_clients(directory, tmp_path, capsys, monkeypatch) -> None:
    ca, shown = tmp_path / "ca.pem", tmp_path / "shop.pem"
    ca.write_bytes(authority_of(SECRET).pem)
    password = {"user": "admin", "password": "password"}
    with cluster(secret_file=str(directory / "cluster.key"), tls_client_auth="required") as servers:
        with sync.connect(servers) as client:
            client.admin.add_user(*password.values(), is_super=True)
            client.admin.add_user("shop", "password")
            token = client.admin.add_token("admin", expires_s=3600)
            client.admin.set_security_mode("on")
        [address] = servers
        assert (
            run(["cert", "client", "shop", "--secret-file", str(directory / "cluster.key"), "--servers", address]) == 0
        )
        shown.write_text(capsys.readouterr().out)

        def status_of(path):
            headers = {"Authorization": "Basic " + b64encode(b"admin:password").decode()}
            with closing(HTTPSConnection(address, context=ssl.create_default_context(cafile=ca))) as connection:
                connection.request("GET", path, headers=headers)
                return connection.getresponse().status

        def command(*words):
            login = ["--user", "admin", "--password-file", str(directory / "password")]
            run([*words, *login, "--ca", str(ca), "--servers", address])
            return "".join(capsys.readouterr())

        for login in (password, {"token": token}):
            with pytest.raises(AuthenticationFailed, match=r"requires a client certificate.*OTTLA_CERT"):
                sync.connect(servers, ca=ca, **login).__enter__()
        paths = ["/v1/topics", "/metrics", "/v1/session", "/health/ready", "/v1/ca"]
        assert [*map(status_of, paths)] == [401, 401, 401, 200, 200]
        assert "--cert FILE" in command("topic", "ls")
        assert "tls.client.auth" not in command("doctor", "--cert", str(shown))
        log_in = ["login", address, "--user", "admin", "--password-file", str(directory / "password"), "-y"]
        assert (run(log_in), "Name its file in OTTLA_CERT" in capsys.readouterr().err) == (1, True)
        with monkeypatch.context() as patch:
            patch.setenv("OTTLA_CERT", str(shown))
            assert run(log_in) == run(["topic", "ls", "--servers", address]) == 0
        # The hourly backup logs in like this.
        with sync.connect(servers, ca=ca, user=SECRET_OWNER, password=password_of_secret(SECRET)) as client:
            client.admin.remove_user("shop")
        assert "client certificate was removed" in command("topic", "ls", "--cert", str(shown))


async def test_a_reset_after_the_handshake_is_a_refusal_too(directory: Path) -> None:
    """A node that refuses a certificate closes its socket. If it has an unread request, the client sees a reset."""

    def reset(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        at_once = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, at_once)
        writer.transport.abort()

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(directory / "node.pem")
    async with await asyncio.start_server(reset, "127.0.0.1", 0, ssl=context) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(ConnectFailed, match="may refuse the client certificate"):
            await connect(f"127.0.0.1:{port}", ca=directory / "ca.pem").__aenter__()


def test_errors_name_the_cause(servers: LocalCluster, directory: Path, tmp_path: Path) -> None:
    def why(ca: str, to: LocalCluster) -> str:
        with pytest.raises(ConnectFailed) as refused, sync.connect(to, ca=directory / ca):
            pass
        return str(refused.value)

    assert "comes from another CA" in why("other.pem", servers)
    with cluster() as open_one:
        assert "answers no TLS" in why("ca.pem", open_one)
    certificate, _, ca = node_files(tmp_path, SECRET, "a.example")
    with cluster(tls_cert=str(certificate), tls_ca=str(ca)) as named:
        assert "for other names" in why("ca.pem", named)


def test_an_expired_certificate_is_called_so(tmp_path: Path) -> None:
    from ottla.client.cluster.tls import tls_failure

    authority = authority_of(SECRET)
    old = tmp_path / "old.pem"
    made = datetime.now(UTC) - timedelta(days=100)
    old.write_bytes(node_certificate(authority, "n", ["localhost"], "urn:x", made))
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    server.load_cert_chain(old)
    client.load_verify_locations(cadata=authority.pem.decode())
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking, answering = client.wrap_bio(back, there, server_hostname="localhost"), server.wrap_bio(there, back, True)
    with pytest.raises(ssl.SSLWantReadError):
        asking.do_handshake()
    with pytest.raises(ssl.SSLWantReadError):
        answering.do_handshake()
    with pytest.raises(ssl.SSLCertVerificationError) as refused:
        asking.do_handshake()
    assert str(tls_failure(refused.value)) == "its certificate has expired"


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ({"ca": "missing.pem"}, "cannot be read"),
        ({"ca": "password"}, "no certificate of a CA"),
        ({"cert": "node.pem"}, "needs TLS"),
        ({"ca": "ca.pem", "key": "node.pem"}, "no certificate"),
        ({"ca": "ca.pem", "cert": "ca.pem"}, "no certificate with its key"),
    ],
)
def test_files_that_cannot_be_used_are_refused(directory: Path, arguments: dict[str, str], why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        sync.connect("localhost", **{name: directory / file for name, file in arguments.items()})


@pytest.mark.usefixtures("far")
def test_commands_use_tls(servers: LocalCluster, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    to = ["--servers", *servers, "--user", "admin", "--password-file", str(directory / "password")]
    private = [*to, "--ca", str(directory / "ca.pem")]
    assert run(["health", *to]) == 1
    assert "only TLS" in capsys.readouterr().err
    assert run(["health", *to, "--ca", str(directory / "other.pem")]) == 1
    assert "another CA" in capsys.readouterr().err
    assert run(["health", *private]) == 0
    assert run(["top", "-n", "1", "-o", "json", *private]) == 0
    assert '"orders"' in capsys.readouterr().out
    assert run(["cert", "show", "-o", "json", *private]) == 0
    assert '"localhost"' in capsys.readouterr().out
    assert run(["cert", "ca", "--servers", *servers]) == 0
    assert capsys.readouterr().out == (directory / "ca.pem").read_text()
    assert run(["cert", "ca", "--secret-file", str(directory / "cluster.key")]) == 0
    assert capsys.readouterr().out == (directory / "ca.pem").read_text()


@pytest.mark.usefixtures("far")
def test_a_login_is_kept_for_commands_and_programs(
    servers: LocalCluster, directory: Path, logins: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    [server] = servers
    who = ["--user", "shop", "--password-file", str(directory / "password")]
    assert run(["login", server, *who, "--fingerprint", "AB:CD"]) == 1
    assert "OTTLA-WRONG-CA" in capsys.readouterr().err
    assert run(["login", server, *who, "-y"]) == 0
    assert "fingerprint" in capsys.readouterr().err
    assert logins.stat().st_mode & 0o777 == 0o600
    assert "password" not in logins.read_text()
    assert run(["topic", "ls", "--servers", server]) == 0
    assert "orders" in capsys.readouterr().out
    with sync.connect(server) as client:
        assert [topic.name for topic in client.admin.list_topics()] == ["orders"]


def test_a_login_trusts_only_the_ca_that_was_compared(capsys: pytest.CaptureFixture[str]) -> None:
    right, other = (authority_of(secret).pem.decode() for secret in (SECRET, SECRET * 2))
    (known,), (unknown,) = fingerprints(right), fingerprints(other)
    for shown in (right + other, other + right):
        assert _trusted(fingerprints(shown), known.lower(), yes=False) == right
        assert _trusted(fingerprints(shown), None, yes=True) == shown
        reported = capsys.readouterr().err
        assert known in reported
        assert unknown in reported
    with pytest.raises(OttlaError, match="another fingerprint"):
        _trusted(fingerprints(other), known, yes=True)


def test_a_failed_login_explains_what_to_correct(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(secret_file=str(directory / "cluster.key"), kafka=True) as servers:
        with sync.connect(servers) as client:
            client.admin.add_user("admin", "password", is_super=True)
            client.admin.set_security_mode("on")
        (http,), (kafka,) = servers, servers.kafka_servers
        who = ["--user", "admin", "--password-file", str(directory / "cluster.key"), "-y"]
        assert run(["login", kafka, *who]) == 1
        assert f"this is the Kafka port; use the HTTP port, {http.rpartition(':')[2]}" in capsys.readouterr().err
        assert run(["login", http, *who]) == 1
        assert "Check the user's name and the password." in capsys.readouterr().err


def test_a_login_replaces_the_one_for_the_same_servers(logins: Path) -> None:
    for servers, token in ((("a:1", "b:1"), "1"), (("c:1",), "2"), (("b:1",), "3")):
        save_login(SavedLogin(servers, None, token))
    assert [login.token for login in read_logins(logins)] == ["3", "2"]
    logins.chmod(0o644)
    with pytest.raises(ConfigError, match="others can read it"):
        read_logins(logins)


def test_secure_on_names_clients_that_would_be_cut_off(
    directory: Path, far: None, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster(secret_file=str(directory / "cluster.key")) as servers:
        to = ["--servers", *servers]
        assert run(["secure", "--password-file", str(directory / "password"), *to]) == 0
        with sync.connect(servers):
            monkeypatch.setattr("ottla.client.cluster.connection.PROGRAM", program(["ottla", "secure", "on"]))
            assert run(["secure", "forget", *to]) == 0
            assert run(["secure", "on", *to]) == 1
            assert "ANONYMOUS at 127.0.0.1" in capsys.readouterr().err
            assert run(["secure", "forget", *to]) == 0
            assert run(["secure", "on", "--plain-text", *to]) == 0
        assert (
            run(["secure", "on", *to, "--force", "--user", "admin", "--password-file", str(directory / "password")])
            == 0
        )
        with pytest.raises(ConnectFailed, match="only TLS"), sync.connect(servers, user="admin", password="password"):
            pass


def test_a_saved_login_that_does_not_fit_is_named_and_can_be_removed(
    servers: LocalCluster, logins: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    other_ca, token = authority_of(SECRET * 2).pem.decode(), "A" * 43
    save_login(SavedLogin(tuple(servers), other_ca, token))
    assert run(["topic", "ls", "--servers", *servers]) == 1
    assert f"in {logins} has another CA" in capsys.readouterr().err
    with cluster() as (server,):
        save_login(SavedLogin((server, "b:1"), other_ca, token))
        assert run(["topic", "ls", "--servers", server]) == 1
        reported = capsys.readouterr().err
        assert f"in {logins} requires TLS. If this is a new cluster, remove it: ottla logout {server}" in reported
        assert "--ca" not in reported
        with pytest.raises(ConnectFailed, match="ottla logout"), sync.connect(server) as client:
            client.admin.list_topics()
        monkeypatch.setenv("OTTLA_SERVERS", server)
        assert run(["logout"]) == 0
        assert "ottla token rm " in capsys.readouterr().err
        assert run(["topic", "ls"]) == 0
    assert run(["logout", "b:1"]) == 3
    assert f"There are logins for {next(iter(servers))}." in capsys.readouterr().err
    assert logins.stat().st_mode & 0o777 == 0o600


def test_a_lost_password_is_recovered_with_the_secret_and_ends_the_tokens(
    servers: LocalCluster, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with sync.connect(servers, user="admin", password="password") as client:
        client.admin.add_user("leaked", "password")
        own, other = (id_of_token(client.admin.add_token(name, expires_s=600)) for name in ("leaked", "shop"))
    passwd = ["user", "passwd", "leaked", "--password-file", str(directory / "password"), "--servers", *servers]

    def tokens():
        with sync.connect(servers, user="admin", password="password") as client:
            return {own, other} & {each.token_id for each in client.admin.list_tokens()}

    assert run([*passwd, "--old-password-file", str(directory / "password"), "--keep-tokens"]) == 0
    assert tokens() == {own, other}
    assert run([*passwd, "--secret-file", str(directory / "cluster.key")]) == 0
    assert "The tokens of leaked have ended" in capsys.readouterr().err
    assert tokens() == {other}


@pytest.mark.parametrize("is_saved", [False, True])
async def test_a_running_client_reads_a_new_ca(servers: LocalCluster, tmp_path: Path, is_saved: bool) -> None:
    def distribute(pem: bytes) -> None:
        if is_saved:
            save_login(SavedLogin(tuple(servers), pem.decode(), "token"))
        else:
            (tmp_path / "ca.pem").write_bytes(pem)

    old, new = authority_of(SECRET * 2).pem, authority_of(SECRET).pem
    distribute(old)
    addresses = parse_servers(servers)
    context = reach(addresses, ca=None if is_saved else tmp_path / "ca.pem").tls
    for pem in (old, b"", old + new):
        distribute(pem)
        with pytest.raises(ssl.SSLCertVerificationError):
            await asyncio.open_connection(*addresses[0], ssl=context)
    _, writer = await asyncio.open_connection(*addresses[0], ssl=context)
    writer.close()
    await writer.wait_closed()


async def test_a_starting_node_calls_no_login_wrong(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    is_starting, loaded = False, Node._security
    monkeypatch.setattr(Node, "_security", lambda node: None if is_starting else loaded(node))
    monkeypatch.setattr(remembered_mode, "NO_SECURITY", remembered_mode.Security(mode="on"))
    with cluster(secret_file=str(directory / "cluster.key")) as servers:
        is_starting = True
        async with aiohttp.ClientSession(f"http://{next(iter(servers))}") as session:
            for login in ("Bearer token", "Basic YTpi"):
                async with session.get("/v1/node", headers={"Authorization": login}) as response:
                    assert (response.status, (await response.json())["code"]) == (503, "OTTLA-NOT-READY")
            for user, status in (("shop", 503), (SECRET_OWNER, 200)):
                async with session.post("/v1/login", json={"first": f"n,,n={user},r=nonce"}) as response:
                    assert response.status == status


def test_a_producer_that_may_write_nothing_is_told_the_grant(servers: LocalCluster) -> None:
    with (
        sync.connect(servers, user="shop", password="password") as client,
        client.producer() as producer,
        pytest.raises(sync.NotAuthorized, match=r"ottla acl grant shop produce orders$"),
    ):
        producer.send("orders", b"tea")
