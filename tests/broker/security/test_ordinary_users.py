"""What a user can do who may only consume a topic: see it, keep a token in the console, and change the password."""

import json
import socket
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from ottla.broker.security import tokens as session_tokens
from ottla.broker.security.accounts import Authentication
from ottla.cli.main import run
from ottla.client import AuthenticationFailed, NotAuthorized, sync
from ottla.client.testing import LocalCluster, cluster

from .accounts import KEY, Cluster, user

pytestmark = pytest.mark.slow

OLD, NEW = "old", "a new password"
numbers = count()


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(secret_file=str(file)) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("orders", partitions=2)
            client.admin.add_user("admin", OLD, is_super=True)
            client.admin.set_security_mode("on")
        yield running


def basic(name: str, password: str) -> str:
    return "Basic " + b64encode(f"{name}:{password}".encode()).decode()


class User(NamedTuple):
    servers: LocalCluster
    name: str
    token: str

    def http(self, login: str, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        headers = {"authorization": login if " " in login else f"Bearer {login}", "content-type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.servers.servers[0]}{path}", data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                return error.code, json.load(error)

    def has_password(self, password: str) -> bool:
        try:
            with sync.connect(self.servers, user=self.name, password=password):
                return True
        except AuthenticationFailed:
            return False

    def console_token(self) -> str:
        return str(self.http(basic(self.name, OLD), "POST", "/v1/session")[1]["token"])


@pytest.fixture
def ann(servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> User:
    """Add a user, as whom commands log in. The SDK accepts a short password, as it always did."""
    name = f"ann{next(numbers)}"
    with sync.connect(servers, user="admin", password=OLD) as client:
        client.admin.add_user(name, OLD)
        client.admin.grant(name, "consume", "orders")
        token = client.admin.add_token(name, expires_s=600)
    for file, content in (("token", token), ("old", OLD), ("new", NEW)):
        (tmp_path / file).write_text(content)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OTTLA_TOKEN_FILE", "token")
    monkeypatch.setenv("OTTLA_SERVERS", servers.servers[0])
    return User(servers, name, token)


ADMIN = basic("admin", OLD)


def test_a_consumer_sees_its_topic_without_the_settings(ann: User, capsys: pytest.CaptureFixture[str]) -> None:
    _, topic = ann.http(ann.token, "GET", "/v1/topics/orders")
    assert (len(topic["partitions"]), topic["settings"], topic["settings_hidden"]) == (2, [], True)
    _, topic = ann.http(ADMIN, "GET", "/v1/topics/orders")
    assert (bool(topic["settings"]), topic["settings_hidden"]) == (True, False)
    assert run(["topic", "show", "orders", "-o", "json"]) == 0
    out, err = capsys.readouterr()
    assert len(json.loads(out)["partitions"]) == 2
    assert "may not describe-configs topic:orders" in err
    assert run(["topic", "show", "orders", "--all"]) != 0


def test_the_id_of_a_new_token_removes_it(ann: User) -> None:
    _, made = ann.http(ADMIN, "POST", "/v1/tokens", {"user": ann.name})
    assert ann.http(made["secret"], "GET", "/v1/session")[1]["user"] == ann.name
    request = urllib.request.Request(f"http://{ann.servers.servers[0]}/metrics", headers={"authorization": ADMIN})
    with urllib.request.urlopen(request, timeout=30) as metrics:
        assert f'ottla_token_expires_seconds{{token="{made["token"]}",user="{ann.name}"}}' in metrics.read().decode()
    assert ann.http(ADMIN, "DELETE", f"/v1/tokens/{made['token']}")[0] == 200
    assert ann.http(made["secret"], "GET", "/v1/session")[0] == 401


@pytest.mark.parametrize(("password", "is_accepted"), [("1234567", False), ("12345678", True)])
def test_new_passwords_have_a_minimum_length(
    ann: User, monkeypatch: pytest.MonkeyPatch, password: str, is_accepted: bool
) -> None:
    Path("new").write_text(password)
    monkeypatch.setenv("OTTLA_USER", "admin")
    monkeypatch.setenv("OTTLA_PASSWORD_FILE", "old")
    accepted = [
        ann.http(ADMIN, "POST", "/v1/users", {"user": f"{ann.name}-http", "password": password})[0] == 200,
        ann.http(ADMIN, "PATCH", f"/v1/users/{ann.name}", {"password": password})[0] == 200,
        run(["user", "add", f"{ann.name}-command", "--password-file", "new"]) == 0,
        run(["user", "passwd", ann.name, "--password-file", "new"]) == 0,
    ]
    assert accepted == [is_accepted] * 4
    assert ann.has_password(password if is_accepted else OLD)


def test_the_old_password_changes_the_password_over_http(ann: User) -> None:
    path, console = f"/v1/users/{ann.name}", ann.console_token()
    for token in (ann.token, console):
        assert ann.http(token, "PATCH", path, {"password": NEW})[0] == 403
    for other, body in ((path, {"password": NEW, "super": True}), ("/v1/users/admin", {"password": NEW})):
        assert ann.http(basic(ann.name, OLD), "PATCH", other, body)[0] == 403
    assert ann.http(basic(ann.name, OLD), "PATCH", path, {"password": NEW})[0] == 200
    assert ann.has_password(NEW)
    assert ann.http(console, "GET", "/v1/session")[0] == 401


def test_a_slow_body_does_not_outlive_its_login(ann: User) -> None:
    body = json.dumps({"password": NEW}).encode()
    head = f"PATCH /v1/users/{ann.name} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {basic(ann.name, OLD)}\r\n"
    head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    host, _, port = ann.servers.servers[0].rpartition(":")
    with (
        socket.create_connection((host, int(port)), timeout=30) as slow,
        sync.connect(ann.servers, user="admin", password=OLD) as admin,
    ):
        slow.sendall(head.encode())
        while not any(row["user"] == ann.name for row in ann.http(ADMIN, "GET", "/v1/clients")[1]["clients"]):
            pass
        admin.admin.change_user(ann.name, password="reset by the admin")
        with suppress(ConnectionError):
            slow.sendall(body)
            assert slow.recv(100) == b""
    assert ann.has_password("reset by the admin")


def test_the_old_password_changes_the_password_by_command(ann: User, capsys: pytest.CaptureFixture[str]) -> None:
    command = ["user", "passwd", ann.name, "--password-file", "new"]
    assert run(command) != 0
    assert "--old-password-file" in capsys.readouterr().err
    assert run([*command, "--old-password-file", "old"]) == 0
    assert ann.has_password(NEW)


def test_the_consoles_token_proves_less_than_the_password(ann: User) -> None:
    token = ann.console_token()
    assert ann.http(token, "GET", "/v1/topics/orders")[0] == 200
    for login in (token, ann.token, basic(ann.name, "wrong"), token.replace("c1.", "s1.")):
        assert ann.http(login, "POST", "/v1/session")[0] == 401
    with sync.connect(ann.servers, token=token) as client:
        with pytest.raises(NotAuthorized):
            client.admin.add_token(ann.name, expires_s=600)
        with pytest.raises(NotAuthorized):
            client.admin.change_user(ann.name, password=NEW)


def test_the_consoles_token_lasts_twelve_hours() -> None:
    tokens = session_tokens.SessionTokens(Cluster(a=user("secret")).accounts, KEY, of_console=True)
    token, end_ms = tokens.make(Authentication("a", 1), 0), 12 * 3_600_000
    assert tokens.login(token, end_ms - 1) == Authentication("a", 1, None, end_ms, is_console=True)
    assert tokens.login(token, end_ms) is None


def test_a_transaction_without_a_grant_is_not_retriable_and_its_retries_are_logged(ann: User, caplog: Any) -> None:
    with sync.connect(ann.servers, user="admin", password=OLD) as client:
        client.admin.grant(ann.name, "write", f"transactional-id:{ann.name}")
    with sync.connect(ann.servers, user=ann.name, password=OLD) as client:
        for _ in range(3):
            with pytest.raises(sync.TransactionAborted) as raised, client.transaction(ann.name) as transaction:
                transaction.send("orders", b"v")
            assert not raised.value.retriable
            assert isinstance(raised.value.__cause__, NotAuthorized)
    assert caplog.text.count("a retry does not help") == 1
