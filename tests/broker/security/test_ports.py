"""A cluster in mode on: the answers of each port to strangers, to users without permissions, and to users with some."""

import asyncio
import json
import re
import struct
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import ANY

import pytest

from ottla.broker.http.route_table import ROUTES, RouteProtection
from ottla.broker.http_server import HttpServer
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.security.http_logins import HttpLogins
from ottla.broker.security.remembered_mode import RememberedMode
from ottla.broker.settings import Settings
from ottla.cli.main import run
from ottla.client import AuthenticationFailed, NotAuthorized, sync
from ottla.client.administration.reassignment import _save
from ottla.client.testing import LocalCluster, cluster
from ottla.common.clock import SystemClock
from ottla.common.randomness import SystemRandomSource
from ottla.log.environment.storage import SystemStorage
from ottla.raft.membership.joining import JoinHandler
from ottla.raft.membership.unsafe_recovery import RecoveryHandler
from ottla.raft.metadata.image import NO_SECURITY, Security
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.helpers.budgets import budgets


class Secured(NamedTuple):
    """A cluster in mode on, with the file of its secret and a token of each user."""

    servers: LocalCluster
    secret_file: Path
    tokens: dict[str, str]

    def http(self, path: str, user: str = "", method: str = "GET", body: Any = None) -> tuple[int, Any]:
        headers = {"content-type": "application/json"}
        if user:
            headers["Authorization"] = f"Bearer {self.tokens.get(user, user)}"
        data = None if body is None else json.dumps(body).encode()
        url = f"http://{self.servers.servers[0]}{path}"
        request = urllib.request.Request(url, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as refused:
            with refused:
                return refused.code, refused.read()


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, secret_file=str(file)) as servers:
        with sync.connect(servers) as client:
            client.admin.create_topic("orders", partitions=1)
            client.admin.create_topic("secret", partitions=1)
            users = ("shop", "nobody", "guest")
            for name in users:
                client.admin.add_user(name, "password")
            client.admin.add_user("admin", "password", is_super=True)
            client.admin.grant("shop", "produce", "orders")
            client.admin.grant("shop", "consume", "orders", groups="billing")
            tokens = {name: client.admin.add_token(name, expires_s=3600) for name in (*users, "admin")}
            client.admin.set_security_mode("on")
        yield Secured(servers, file, tokens)


# --- the SDK ---------------------------------------------------------------------------------------------------------


def test_the_sdk_must_log_in(secured: Secured) -> None:
    for login in ({}, {"user": "shop", "password": "wrong"}, {"user": "unknown", "password": "x"}, {"token": "x"}):
        with pytest.raises(AuthenticationFailed) as refused, sync.connect(secured.servers, **login):
            pass
        assert not refused.value.retriable


def test_a_user_may_do_what_the_entries_allow(secured: Secured) -> None:
    with sync.connect(secured.servers, user="shop", password="password") as client, client.producer() as producer:
        producer.send("orders", b"sdk")
        for topic in ("secret", "never"):
            with pytest.raises(NotAuthorized) as refused:
                producer.send(topic, b"x")
            assert (refused.value.operation, refused.value.resource) == ("describe", f"topic:{topic}")
            assert not refused.value.retriable
        with client.consumer("orders", group="billing") as consumer:
            assert next(iter(consumer)).topic == "orders"
        with pytest.raises(NotAuthorized), client.consumer("orders", group="other") as consumer:
            next(iter(consumer))
        assert [topic.name for topic in client.admin.list_topics()] == ["orders"]


def test_who_may_only_read_learns_at_once_that_a_record_is_refused(secured: Secured) -> None:
    with sync.connect(secured.servers, token=secured.tokens["admin"]) as admin:
        admin.admin.add_user("reader", "password")
        admin.admin.grant("reader", "read", "topic:orders")
    reader = sync.connect(secured.servers, user="reader", password="password")
    with reader as client, client.producer() as producer, pytest.raises(NotAuthorized):
        producer.send("orders", b"x")


def ask_for_ever(client: sync.Client) -> None:
    while True:
        client.admin.list_topics()


@pytest.mark.slow
def test_a_changed_user_is_cut_off_and_others_are_not(secured: Secured) -> None:
    with (
        sync.connect(secured.servers, token=secured.tokens["admin"]) as admin,
        sync.connect(secured.servers, user="shop", password="password") as other,
    ):
        admin.admin.add_user("gone", "password")
        with sync.connect(secured.servers, user="gone", password="password") as client:
            admin.admin.remove_user("gone")
            with pytest.raises(AuthenticationFailed):
                ask_for_ever(client)
        assert other.admin.list_topics()


def test_the_secret_lets_its_owner_in(secured: Secured, capsys: pytest.CaptureFixture[str]) -> None:
    servers = ",".join(secured.servers)
    assert run(["user", "passwd", "admin", "--generate", "--servers", servers]) == 1
    assert "--token-file" in capsys.readouterr().err
    owner = ["--secret-file", str(secured.secret_file), "--servers", servers]
    assert run(["user", "passwd", "admin", "--generate", "--keep-tokens", *owner]) == 0
    password = capsys.readouterr().out.strip()
    with sync.connect(secured.servers, user="admin", password=password) as client:
        assert client.admin.security_mode() == "on"
    wrong = secured.secret_file.with_name("wrong")
    wrong.write_text("another secret of 16 bytes")
    assert run(["secure", "off", "--secret-file", str(wrong), "--servers", servers]) == 1


def test_a_node_that_starts_lets_nobody_in_before_it_knows_the_users(tmp_path: Path) -> None:
    known: list[Security | None] = [Security("on")]
    mode = RememberedMode(SystemStorage(), tmp_path, lambda: known[0])
    assert not mode.is_on
    mode.follow()
    known[0] = None
    again = RememberedMode(SystemStorage(), tmp_path, lambda: known[0])
    assert again.security().mode == "on"
    known[0] = NO_SECURITY
    again.follow()
    known[0] = None
    assert RememberedMode(SystemStorage(), tmp_path, lambda: known[0]).security().mode == "open"


# --- HTTP ------------------------------------------------------------------------------------------------------------


def test_every_path_has_a_row() -> None:
    async def routes() -> set[tuple[str, str]]:
        handler: Any = JoinHandler(None)
        logins = HttpLogins(lambda: NO_SECURITY, None, SystemClock(), SystemRandomSource())
        http_server = HttpServer(
            SimpleNamespace(),
            Settings(),
            Metrics(),
            budgets(),
            handler,
            JoinHandler(None),
            RecoveryHandler(None, SystemRandomSource()),
            logins,
        )  # type: ignore[arg-type]
        named = ((route.method, route.resource) for route in http_server._app.router.routes())
        return {(method, resource.canonical) for method, resource in named if resource and method != "HEAD"}

    assert asyncio.run(routes()) == set(ROUTES)


CLOSED = [
    route
    for route, rule in ROUTES.items()
    if rule.protection not in (RouteProtection.PUBLIC, RouteProtection.BOOTSTRAP, RouteProtection.PROOF)
    and route[1] != "/v1/stream"
]
QUERIES = {
    ("GET", "/v1/topics/{topic}/search"): "?find=x",
    ("GET", "/v1/acls/test"): "?user=x&operation=read&resource=topic:secret",
    ("DELETE", "/v1/acls"): "?user=x",
}
LISTS = {"/v1/groups", "/v1/group-lags", "/v1/streams", "/v1/topics", "/v1/transactions", "/v1/hanging-transactions"}
LISTS |= {"/v1/mirrors", "/v1/trash", "/v1/history/events"}
BODIES = {
    "/v1/security": {"mode": "trial"},
    "/v1/worker-certificates": {"group": "g", "public_key": ""},
    "/v1/users": {"user": "x", "password": "y"},
    "/v1/users/{user}": {"super": True},
    "/v1/tokens": {"user": "x"},
    "/v1/acls": {"user": "x", "operations": "read", "resources": ["topic:secret"]},
    "/v1/quotas": {"user": "x", "produce": 1},
    "/v1/topics": {"topic": "secret"},
    "/v1/topics/{topic}/configs": {"configs": {"retention.ms": "60000"}},
    "/v1/topics/{topic}/partitions": {"total": 9},
    "/v1/groups/{group}/offsets": {"to": "start", "topic": "secret"},
    "/v1/transactions": {"records": [{"topic": "secret", "value": {"data": 1}}]},
    "/v1/queues/{topic}": {"value": {"data": 1}},
    "/v1/queues/{topic}/groups/{group}/leases/settle": {"ack": ["0.0.1.19b4c0f1e2a"]},
    "/v1/queues/{topic}/groups/{group}/leases": {},
    "/v1/queues/{topic}/groups/{group}/dead-letters/records/retry": {"jobs": [{"partition": 0, "offset": 0}]},
    "/v1/trash/{topic_id}/undelete": {},
}


@pytest.mark.slow
@pytest.mark.parametrize(("method", "path"), CLOSED)
def test_a_path_is_closed_to_strangers_and_to_users_without_permissions(
    secured: Secured, method: str, path: str
) -> None:
    names = {"topic": "secret", "group": "g", "id": "t", "partition": "0", "producer": "1", "cluster": "-"}
    names |= {"connector": "c", "application": "a", "instance": "i", "mirror": "m", "key": "k", "topic_id": "secret"}
    names |= {"fact": "id", "node": "1", "offset": "0", "rest": "/secret-value", "user": "x", "token": "t"}
    body = None if method == "GET" else BODIES.get(path, {"value": {"data": 1}})
    there = path.format(**names) + QUERIES.get((method, path), "")
    assert secured.http(there, "", method, body)[0] == 401
    assert secured.http(there, "no-token", method, body)[0] == 401
    # A refused transaction is aborted, and its user would see it in the list.
    user = "guest" if (method, path) == ("POST", "/v1/transactions") else "nobody"
    status, response = 503, b""
    while status == 503:  # a coordinator is still loading
        status, response = secured.http(there, user, method, body)
    if (method, path) == ("POST", "/v1/session"):
        assert status == 401, "it takes only a password"
    elif path == "/v1/session":
        session = {"user": "nobody", "roles": [], "mode": "on", "tls_required": True, "cluster": ANY}
        assert json.loads(response) == session
    elif path == "/openapi.json":
        assert status == 200
    elif method == "GET" and path in LISTS:
        assert (status, next(iter(json.loads(response).values()))) == (200, [])
    elif path == "/associations{rest}" and method in ("GET", "POST"):
        assert status == (200 if method == "GET" else 404), "serializers ask here first, and there is nothing"
    elif path in ("/v1/transactions/{id}", "/v1/trash/{topic_id}/undelete"):
        assert status == 404, "it looks like one that never was"
    else:
        assert status == 403, response


def test_who_may_only_write_reads_nothing_from_the_logs_of_the_node(secured: Secured) -> None:
    with sync.connect(secured.servers, token=secured.tokens["admin"]) as admin:
        admin.admin.add_user("writer", "password")
        admin.admin.grant("writer", "produce", "orders")
        token = admin.admin.add_token("writer", expires_s=3600)
    assert secured.http("/v1/topics/orders/records", token, "POST", {"value": {"data": 1}})[0] == 200
    for path in ("records", "records?from=-1", "records?page=first", "records/0/0/value", "search?find=1"):
        assert secured.http(f"/v1/topics/orders/{path}", token)[0] == 403, path
    for start in ("start", "end"):
        url = f"http://{secured.servers.servers[0]}/v1/topics/orders/records?from={start}&limit=1"
        request = urllib.request.Request(
            url, headers={"Authorization": f"Bearer {token}", "accept": "text/event-stream"}
        )
        with urllib.request.urlopen(request, timeout=30) as response:
            assert b'event: error\ndata: {"code":"OTTLA-TOPIC-AUTHORIZATION-FAILED"' in response.read()


def test_http_acts_with_the_rights_of_the_caller(secured: Secured) -> None:
    record = {"value": {"data": 1}}
    assert secured.http("/v1/topics/orders/records", "shop", "POST", record)[0] == 200
    assert secured.http("/v1/topics/orders/records", "shop")[0] == 200
    hidden, never = (secured.http(f"/v1/topics/{name}/records", "shop") for name in ("secret", "never"))
    assert hidden[0] == 403
    assert hidden[1].replace(b"secret", b"never") == never[1]
    written = {"records": [{"topic": "orders", **record}]}
    assert secured.http("/v1/transactions", "shop", "POST", written)[0] == 200
    assert secured.http("/metrics", "admin")[0] == 200
    assert secured.http("/health/ready")[0] == 200


# --- Kafka -----------------------------------------------------------------------------------------------------------


def test_kafka_clients_must_log_in_and_need_permissions(secured: Secured) -> None:
    ask_metadata = request_class(ApiKey.METADATA, 1)
    with Raw(secured.servers.kafka_servers[0]) as stranger:
        stranger.send(struct.pack(">hhihi", ApiKey.METADATA, 1, 2, 0, 0))
        assert stranger.receive() is None
    for user, seen in (("nobody", []), ("shop", ["orders"])):
        with Raw(secured.servers.kafka_servers[0]) as raw:
            assert raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN")).error_code == 0
            login = request_class(ApiKey.SASL_AUTHENTICATE, 2)(auth_bytes=f"\0{user}\0password".encode())
            assert raw.ask(login).error_code == 0
            assert [topic.name for topic in raw.ask(ask_metadata(topics=None)).topics] == seen


# --- the command line ------------------------------------------------------------------------------------------------


def test_commands_log_in(secured: Secured, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    servers = ["--servers", ",".join(secured.servers)]
    token, password = tmp_path / "token", tmp_path / "password"
    token.write_text(secured.tokens["admin"] + "\n")
    password.write_text("password\n")
    assert run(["health", *servers, "--token-file", str(token)]) == 0
    assert run(["secure", "status", "-o", "json", *servers, "--token-file", str(token)]) == 0
    assert '"mode":"on"' in capsys.readouterr().out.replace(" ", "")
    assert run(["topic", "ls", *servers, "--user", "shop", "--password-file", str(password)]) == 0
    out = capsys.readouterr().out
    assert "orders" in out
    assert "secret" not in out
    assert run(["topic", "rm", "orders", "-y", *servers, "--user", "shop", "--password-file", str(password)]) == 1
    assert "ottla acl grant shop delete topic:orders" in capsys.readouterr().err
    assert run(["token", "add", "shop", "--expires", "1d", *servers, "--token-file", str(token)]) == 0
    made = capsys.readouterr().out.strip()
    with sync.connect(secured.servers, token=made) as client:
        assert client.admin.list_topics()
    assert run(["token", "ls", "-o", "json", *servers, "--token-file", str(token)]) == 0
    rows = json.loads(capsys.readouterr().out)
    last = max((row for row in rows if row["user"] == "shop"), key=lambda row: row["expires"])["token"]
    assert run(["token", "rm", last, *servers, "--token-file", str(token)]) == 0
    with pytest.raises(AuthenticationFailed), sync.connect(secured.servers, token=made):
        pass


@pytest.mark.slow
def test_a_cluster_is_secured_step_by_step(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with cluster() as open_one:
        assert run(["secure", "--generate", "--servers", *open_one]) == 1
        assert "--secret-file" in capsys.readouterr().err
    file = tmp_path / "key"
    file.write_text("0123456789abcdef0123456789abcdef")
    with cluster(secret_file=str(file)) as servers:
        for more in ([], ["--force"]):
            assert run(["secure", "on", *more, "--servers", *servers]) == 1
            assert "Add one: ottla secure" in capsys.readouterr().err
        wrong = tmp_path / "wrong"
        wrong.write_text("\ufeff" + file.read_text())
        assert run(["user", "passwd", "admin", "--generate", "--secret-file", str(wrong), "--servers", *servers]) == 1
        assert "wrong does not have the secret of this cluster" in capsys.readouterr().err
        with sync.connect(servers) as client:
            assert client.admin.security_mode() == "open", "a refused command changes nothing"
        assert run(["secure", "--generate", "--servers", *servers]) == 0
        password = capsys.readouterr().out.strip()
        with sync.connect(servers) as client:
            assert client.admin.security_mode() == "trial"
            path = client._background.run(
                lambda: _save(client._inner.cluster, next(iter(client._inner.cluster.brokers)))
            )
            assert Path(path).stat().st_mode & 0o777 == 0o600
        assert run(["secure", "status", "--servers", *servers]) == 0
        # The name is that of the running program, if a user can have it.
        assert re.search(r"ottla user add (\S+); ottla acl grant \1 alter", capsys.readouterr().out)
        assert run(["secure", "on", "--servers", *servers]) == 1
        assert "1 client would be refused" in capsys.readouterr().err
        assert run(["secure", "forget", "--servers", *servers]) == 0
        assert run(["secure", "on", "--servers", *servers]) == 0
        with pytest.raises(AuthenticationFailed), sync.connect(servers):
            pass
        with sync.connect(servers, user="admin", password=password) as client:
            client.admin.set_security_mode("open")
        with sync.connect(servers) as client:
            assert client.admin.security_mode() == "open"
            assert [user.name for user in client.admin.list_users()] == ["admin"]
        assert run(["secure", "on", "--servers", *servers]) == 1
        assert "ottla secure trial" in capsys.readouterr().err
        assert run(["secure", "--generate", "--servers", *servers]) == 1
        assert "ottla user passwd admin" in capsys.readouterr().err
        with sync.connect(servers) as client:
            assert client.admin.security_mode() == "open"
