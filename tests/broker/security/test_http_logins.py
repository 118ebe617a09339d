"""Logins at the HTTP port, and the tokens that the SDK gets for them."""

import asyncio
from base64 import b64encode
from collections.abc import Callable, Iterator

import pytest
from msgspec.structs import replace

from ottla.broker.http.route_table import ROUTES, RouteProtection
from ottla.broker.network.sdk_quotas import ClientQuota
from ottla.broker.security import plain
from ottla.broker.security.accounts import LoginFailed
from ottla.broker.security.http_logins import CHALLENGE_MS, HttpLogins
from ottla.broker.security.tokens import LIFE_MS
from ottla.common.randomness import SystemRandomSource
from tests.log.builders import HandClock

from .accounts import Cluster, ScramClient, user

BASIC = "Basic " + b64encode(b"a:secret").decode()


class Node:
    def __init__(self) -> None:
        self.cluster, self.clock = Cluster(a=user("secret")), HandClock()
        self.cluster.security = replace(self.cluster.security, mode="on")
        self.logins = HttpLogins(lambda: self.cluster.security, b"s" * 32, self.clock, SystemRandomSource())

    def caller(self, authorization: str, host: str = "10.0.0.8") -> str:
        return asyncio.run(self.logins.caller(authorization, host)).principal

    def token(self, late_s: float = 0.0) -> str:
        client = ScramClient("a", "secret")
        challenge = self.logins.challenge(client.first.decode())
        last = client.respond(challenge.text.encode()).decode()
        self.clock.seconds += late_s
        return asyncio.run(self.logins.prove(client.first.decode(), challenge.made_ms, last, "10.0.0.8")).token


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setattr(plain, "FIRST_DELAY_S", 0.0)
    made = Node()
    yield made
    made.logins.close()


def test_only_these_paths_are_public() -> None:
    public = {path for path, rule in ROUTES.items() if rule.protection is RouteProtection.PUBLIC}
    health = {("GET", f"/health/{name}") for name in ("live", "ready", "settled")}
    console = {("GET", "/"), ("GET", "/console/{version}/{name}")}
    assert public == {*health, *console, ("GET", "/v1/ca"), ("POST", "/v1/login")}


def test_a_password_itself_is_accepted_only_from_this_machine(node: Node) -> None:
    assert node.caller(BASIC, "127.0.0.1") == "User:a"
    with pytest.raises(LoginFailed, match="only from this machine"):
        node.caller(BASIC)


def test_a_client_cannot_escape_its_quotas_by_the_name_of_its_program(node: Node) -> None:
    for_client = node.logins.node("User:a", "10.0.0.8")
    posing = asyncio.run(node.logins.caller(BASIC, "127.0.0.1", for_client.program))
    assert [ClientQuota(None, caller)._is_exempt for caller in (for_client, posing)] == [True, False]


def test_a_challenge_needs_its_response_in_time(node: Node) -> None:
    assert node.caller(f"Bearer {node.token(CHALLENGE_MS / 1000 - 1)}") == "User:a"
    with pytest.raises(LoginFailed, match="too long"):
        node.token(CHALLENGE_MS / 1000 + 1)


def expire(node: Node) -> None:
    node.clock.seconds += LIFE_MS / 1000


def change_password(node: Node) -> None:
    node.cluster.change(a=user("new", version=2))


@pytest.mark.parametrize("happens", [expire, change_password])
def test_a_token_for_a_login_ends(node: Node, happens: Callable[[Node], None]) -> None:
    token = node.token()
    assert node.caller(f"Bearer {token}") == "User:a"
    happens(node)
    with pytest.raises(LoginFailed, match="unknown or has expired"):
        node.caller(f"Bearer {token}")


def test_a_token_cannot_be_changed(node: Node) -> None:
    token = node.token()
    for at in range(3, len(token)):
        wrong = token[:at] + ("A" if token[at] != "A" else "B") + token[at + 1 :]
        with pytest.raises(LoginFailed):
            node.caller(f"Bearer {wrong}")
