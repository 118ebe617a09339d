"""Clients with the token of another issuer, at each port of a cluster in mode on."""

import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import nullcontext
from http.client import IncompleteRead
from pathlib import Path
from typing import NamedTuple
from unittest.mock import ANY

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.cli.main import run
from ottla.client import AuthenticationFailed, ConnectFailed, NotAuthorized, sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw
from tests.helpers.certificates import node_files

from .issuer import Issuer

pytestmark = pytest.mark.slow


class Company(NamedTuple):
    issuer: Issuer
    servers: LocalCluster

    def get(self, path: str, token: str) -> tuple[int, bytes]:
        url = f"http://{self.servers.servers[0]}{path}"
        try:
            asked = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
            with urllib.request.urlopen(asked, timeout=30) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as refused:
            with refused:
                return refused.code, refused.read()


@pytest.fixture(scope="module")
def company(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Company]:
    directory = tmp_path_factory.mktemp("company")
    file = directory / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with pytest.MonkeyPatch.context() as patch, Issuer(node_files(directory)) as issuer:
        patch.setenv("SSL_CERT_FILE", issuer.ca)
        settings = {**issuer.settings, "oauth_roles_claim": "realm_access.roles"}
        with cluster(kafka=True, secret_file=str(file), **settings) as servers:
            with sync.connect(servers) as client:
                client.admin.create_topic("orders", partitions=1)
                with client.producer() as producer:
                    producer.send("orders", b"first")
                client.admin.add_user("admin", "secret", is_super=True)
                client.admin.grant("alice", "produce", "orders")
                client.admin.grant("alice", "consume", "orders", groups="billing")
                client.admin.grant("Role:readers", "consume", "orders", groups="billing")
                client.admin.grant("Role:strangers", "read", "topic:orders", deny=True)
                client.admin.set_security_mode("on")
            found = Company(issuer, servers)
            # The first login imports PyJWT and reads the keys, which can outlast a token that is about to expire.
            assert found.get("/v1/session", issuer.token())[0] == 200
            yield found


def with_roles(issuer: Issuer, *roles: str) -> str:
    """Return a token of a user who has only the permissions of the roles."""
    return issuer.token(sub="bob", realm_access={"roles": roles})


@pytest.mark.parametrize(("roles", "may"), [((), False), (("readers", "x"), True), (("readers", "strangers"), False)])
def test_entries_for_roles_count_at_each_port(company: Company, roles: tuple[str, ...], may: bool) -> None:
    token = with_roles(company.issuer, *roles)
    status, body = company.get("/v1/session?operation=read&resource=topic:orders", token)
    assert (status, json.loads(body)) == (
        200,
        {"user": "bob", "roles": sorted(roles), "mode": "on", "cluster": ANY, "tls_required": True, "allowed": may},
    )
    assert company.get("/v1/topics/orders/records", token)[0] == (200 if may else 403)
    with sync.connect(company.servers, token=token) as client:
        reader = client.consumer("orders", start="earliest", partitions=[0])
        with nullcontext() if may else pytest.raises(NotAuthorized), reader:
            assert next(iter(reader)).value == b"first"
    with Raw(company.servers.kafka_servers[0]) as raw:
        log_in(raw, token)
        schema = request_class(ApiKey.METADATA, 4)
        asked = (inner(schema, "topics")(name="orders"),)
        [topic] = raw.ask(schema(topics=asked, allow_auto_topic_creation=False)).topics
        assert topic.error_code == (0 if "readers" in roles else 29)  # a denial to read leaves describe


def test_a_token_may_have_many_roles(company: Company) -> None:
    token = with_roles(company.issuer, *(f"{number:036d}" for number in range(200)), "readers")
    assert len(token) > 10_000
    assert company.get("/v1/topics/orders/records", token)[0] == 200
    with sync.connect(company.servers, token=token) as client:
        assert [topic.name for topic in client.admin.list_topics()] == ["orders"]


def test_tokens_of_one_user_do_not_share_cached_metadata(company: Company) -> None:
    request = request_class(ApiKey.METADATA, 4)(topics=None, allow_auto_topic_creation=False)
    for roles, visible in [(["readers"], ["orders"]), ([], [])] * 3:
        with Raw(company.servers.kafka_servers[0]) as raw:
            log_in(raw, with_roles(company.issuer, *roles))
            assert [topic.name for topic in raw.ask(request).topics] == visible


def test_http(company: Company) -> None:
    status, body = company.get("/v1/session", company.issuer.token())
    assert (status, json.loads(body)["user"]) == (200, "alice")
    assert company.get("/v1/topics/orders/records", company.issuer.token())[0] == 200
    assert company.get("/v1/topics/orders/records", company.issuer.token(sub="bob"))[0] == 403
    status, body = company.get("/v1/session", company.issuer.token(aud="others"))
    assert (status, "another audience" in json.loads(body)["detail"]) == (401, True)


def test_the_sdk(company: Company) -> None:
    with sync.connect(company.servers, token=company.issuer.token()) as client, client.producer() as producer:
        producer.send("orders", b"1")
        with pytest.raises(NotAuthorized):
            client.admin.create_topic("others", partitions=1)
        with pytest.raises(NotAuthorized):  # a token makes no other token
            client.admin.add_token("alice", expires_s=600)
    with (
        pytest.raises(AuthenticationFailed, match="no super user"),
        sync.connect(company.servers, token=company.issuer.token(sub="admin")),
    ):
        pass


def expiring(issuer: Issuer) -> str:
    """Return a token that nodes accept for a few more seconds, because clocks may differ."""
    return issuer.token(exp=int(time.time()) - 27)


def test_the_sdk_gets_another_token_when_one_has_expired(company: Company) -> None:
    made: list[str] = []

    def new_token() -> str:
        made.append(company.issuer.token() if made else expiring(company.issuer))
        return made[-1]

    with sync.connect(company.servers, token=new_token) as client, client.producer() as producer:
        while len(made) < 2:
            producer.send("orders", b"1")
    with (
        pytest.raises(ConnectFailed, match="no token: ZeroDivisionError"),
        sync.connect(company.servers, token=lambda: str(1 / 0)),
    ):
        pass


def test_a_request_that_follows_a_topic_ends_with_the_token(company: Company) -> None:
    url = f"http://{company.servers.servers[0]}/v1/topics/orders/records?from=end"
    headers = {"Authorization": f"Bearer {expiring(company.issuer)}", "Accept": "text/event-stream"}
    asked = urllib.request.Request(url, headers=headers)
    with urllib.request.urlopen(asked, timeout=30) as response, pytest.raises((ConnectionError, IncompleteRead)):
        response.read()


def test_commands(company: Company, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "token"
    file.write_text(company.issuer.token() + "\n")
    assert run(["topic", "ls", "--servers", ",".join(company.servers), "--token-file", str(file)]) == 0
    assert "orders" in capsys.readouterr().out


def log_in(raw: Raw, token: str) -> tuple[int, bytes, float]:
    """Log in with OAUTHBEARER. Returns the error, the answer, and the allowed length of the session."""
    assert raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="OAUTHBEARER")).error_code == 0
    message = b"n,,\x01auth=Bearer " + token.encode() + b"\x01\x01"
    response = raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=message))
    return response.error_code, response.auth_bytes, response.session_lifetime.total_seconds()


def test_kafka_clients(company: Company) -> None:
    with Raw(company.servers.kafka_servers[0]) as raw:
        error, message, lifetime_s = log_in(raw, company.issuer.token(exp=int(time.time()) + 600))
        assert (error, message) == (0, b"")
        assert 620 < lifetime_s <= 630
    with Raw(company.servers.kafka_servers[0]) as raw:
        assert log_in(raw, company.issuer.unsigned())[:2] == (0, b'{"status":"invalid_token"}')
        assert raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=b"\x01")).error_code == 58
