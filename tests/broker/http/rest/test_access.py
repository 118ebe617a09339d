"""Users, permissions, tokens, quotas and the mode over HTTP: the same as on the command line, in the caller's name."""

import base64
import json
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest

from ottla.cli.cluster.dev_nodes import write_secret
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.errors import AuthenticationFailed
from ottla.client.testing import LocalCluster, cluster

pytestmark = pytest.mark.slow


class Rest:
    """Sends requests to the first node. ``login`` is a user with its password, or a token."""

    def __init__(self, servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
        self._address = next(iter(servers))
        self._capsys = capsys
        self.login: tuple[str, str] | str | None = None

    def __call__(self, method: str, path: str, body: object = None) -> Any:
        request = urllib.request.Request(
            f"http://{self._address}{path}", data=None if body is None else json.dumps(body).encode(), method=method
        )
        if isinstance(self.login, str):
            request.add_header("Authorization", f"Bearer {self.login}")
        elif self.login is not None:
            request.add_header("Authorization", "Basic " + base64.b64encode(":".join(self.login).encode()).decode())
        with urllib.request.urlopen(request) as response:
            return json.load(response)

    def refused(self, *asked: Any) -> tuple[int, str]:
        """Return the status and the text of an error."""
        with pytest.raises(HTTPError) as error:
            self(*asked)
        return error.value.code, json.load(error.value)["detail"]

    def shown(self, words: str) -> Any:
        """Return the JSON that a command prints."""
        self._capsys.readouterr()
        run([*words.split(), "-o", "json", "--servers", self._address])
        return json.loads(self._capsys.readouterr().out)


@pytest.fixture
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    directory: Path = tmp_path_factory.mktemp("secret")
    write_secret(directory)
    with cluster(secret_file=str(next(directory.iterdir()))) as running:
        yield running


@pytest.fixture
def ask(servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> Rest:
    return Rest(servers, capsys)


def test_users_are_added_changed_and_removed(ask: Rest, servers: LocalCluster) -> None:
    added = ask("POST", "/v1/users", {"user": "etl/night", "password": "first and long", "super": True})
    assert added == {"done": True}
    ask("POST", "/v1/users", {"user": "shop", "password": "secret and long"})
    found = ask("GET", "/v1/users?limit=1")
    assert ([row["user"] for row in found["users"]], found["total"], found["next"]) == (["etl/night"], 2, "etl/night")
    assert ask("GET", "/v1/users")["users"] == ask.shown("user ls")
    assert ask.refused("POST", "/v1/users", {"user": "shop", "password": "long enough"})[0] == 409
    assert ask.refused("DELETE", "/v1/users/etl%2Fnight")[0] == 400, "the only super user"
    ask("POST", "/v1/users", {"user": "root", "password": "secret and long", "super": True})
    ask("PATCH", "/v1/users/etl%2Fnight", {"password": "second and long", "super": False})
    assert [row["user"] for row in ask("GET", "/v1/users")["users"] if row["super"]] == ["root"]
    ask("DELETE", "/v1/users/etl%2Fnight")
    assert ask.refused("DELETE", "/v1/users/etl%2Fnight")[0] == 404
    ask("DELETE", "/v1/users/shop")


def test_permissions_are_granted_tried_and_revoked(ask: Rest) -> None:
    granted = ask("POST", "/v1/acls", {"user": "shop", "operations": "consume", "resources": ["t"], "groups": ["g"]})
    assert granted["warnings"][0].startswith("there is no user shop.")
    assert [(row["operation"], row["resource"]) for row in granted["acls"]] == [
        ("read", "topic:t"),
        ("read", "group:g"),
    ]
    denied = {"user": "shop", "operations": "read,write", "resources": ["topic:t"], "host": "10.0.0.1", "deny": True}
    ask("POST", "/v1/acls", denied)
    ask("POST", "/v1/acls", {"user": "null", "operations": "describe", "resources": ["cluster"]})
    listed = ask("GET", "/v1/acls?user=shop")["acls"]
    assert sorted(listed, key=str) == sorted(ask.shown("acl ls --for shop"), key=str)
    assert ask("GET", "/v1/acls?match=10.0.0")["total"] == 2
    question = "/v1/acls/test?user=shop&operation=read&resource=topic:t"
    assert ask("GET", question) == ask.shown("acl test shop read topic:t")
    assert ask("GET", f"{question}&host=10.0.0.1")["entry"]["permission"] == "deny"
    place = "/v1/acls?user=shop&operations=read,write&resource=topic:t"
    assert len(ask("DELETE", f"{place}&host=10.0.0.1&deny=true")["acls"]) == 2
    assert ask("DELETE", place)["acls"] == [granted["acls"][0]]
    assert ask.refused("DELETE", place)[0] == 404
    assert ask.refused("DELETE", "/v1/acls?user=shop&resource=group:g")[0] == 400  # it does not remove everything
    assert ask("DELETE", "/v1/acls?user=shop")["acls"] == [granted["acls"][1]]
    assert len(ask("DELETE", "/v1/acls?user=null")["acls"]) == 1
    assert ask("GET", "/v1/acls")["total"] == 0


def test_quotas_are_set_and_removed(ask: Rest) -> None:
    ask("POST", "/v1/quotas", {"user": "ci", "produce": 1e7, "requests": 50})
    ask("POST", "/v1/quotas", {"user": "ci", "requests": None})
    ask("POST", "/v1/quotas", {"ip": "*", "connections": 20})
    found = ask("GET", "/v1/quotas")["quotas"]
    assert sorted(found, key=str) == sorted(ask.shown("quota ls"), key=str)
    assert [(row["produce"], row["requests"]) for row in found if row["user"] == "ci"] == [(1e7, None)]
    for body in ({"user": "ci"}, {"produce": 1}, {"user": "ci", "produce": 0}):
        assert ask.refused("POST", "/v1/quotas", body)[0] == 400
    ask("DELETE", "/v1/quotas?user=ci")
    ask("DELETE", "/v1/quotas?ip=*")
    assert ask.refused("DELETE", "/v1/quotas?user=ci")[0] == 404


def test_a_password_does_not_cross_the_network_in_plain_text(ask: Rest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.http.rest.security.is_private", lambda host, *, has_tls: has_tls)
    for method, path, body in (
        ("POST", "/v1/users", {"user": "far", "password": "x"}),
        ("PATCH", "/v1/users/far", {"password": "x"}),
        ("POST", "/v1/tokens", {"user": "far"}),
    ):
        status, reason = ask.refused(method, path, body)
        assert (status, "only with TLS" in reason) == (403, True)


def test_the_mode_is_changed_when_no_client_would_be_refused(ask: Rest, servers: LocalCluster) -> None:
    ask("POST", "/v1/users", {"user": "root", "password": "secret and long", "super": True})
    ask("POST", "/v1/users", {"user": "shop", "password": "secret and long"})
    assert ask.refused("POST", "/v1/security", {"mode": "on"})[0] == 409  # the clients are not known yet
    ask("POST", "/v1/security", {"mode": "trial"})
    (state,) = ask.shown("secure status")
    would_refuse = state.pop("would_refuse")
    assert ask("GET", "/v1/security") == state
    assert ask.refused("POST", "/v1/security", {"mode": "on"})[0] == 409
    assert {row["user"] for row in ask("GET", "/v1/refusals")["refusals"]} >= {row["user"] for row in would_refuse}

    ask.login = "root", "secret and long"
    ask("DELETE", "/v1/refusals")
    assert ask("GET", "/v1/refusals") == {"refusals": [], "left_out": 0, "unanswered": []}
    assert ask("POST", "/v1/security", {"mode": "on", "plain_text": True}) == {"done": True}

    ask.login = None
    assert ask.refused("GET", "/v1/users")[0] == 401
    ask.login = "shop", "secret and long"
    for asked in (
        ("GET", "/v1/security"),
        ("GET", "/v1/users"),
        ("GET", "/v1/acls"),
        ("GET", "/v1/tokens"),
        ("GET", "/v1/quotas"),
        ("GET", "/v1/refusals"),
        ("POST", "/v1/users", {"user": "new", "password": "x", "super": True}),
        ("POST", "/v1/acls", {"user": "shop", "operations": "all", "resources": ["cluster"]}),
        ("POST", "/v1/tokens", {"user": "root"}),
        ("POST", "/v1/security", {"mode": "open"}),
    ):
        status, reason = ask.refused(*asked)
        assert (status, "User:shop may not" in reason) == (403, True), asked

    ask.login = "root", "secret and long"
    secret = ask("POST", "/v1/tokens", {"user": "shop", "expires_s": 600})["secret"]
    (token,) = ask("GET", "/v1/tokens")["tokens"]
    assert (token["user"], secret in str(token)) == ("shop", False)
    with sync.connect(servers, token=secret) as client:
        client.admin.list_topics()
    assert ask("DELETE", f"/v1/tokens/{token['token']}") == {"done": True}
    with pytest.raises(AuthenticationFailed), sync.connect(servers, token=secret) as client:
        client.admin.list_topics()
    # The caller who makes a change gets the answer, though the change ends its own login.
    assert ask("PATCH", "/v1/users/root", {"password": "new and long"}) == {"done": True}
    assert ask.refused("GET", "/v1/users")[0] == 401
    ask.login = "root", "new and long"
    assert ask("POST", "/v1/security", {"mode": "open"}) == {"done": True}
