"""Tokens of another issuer, which has its keys at a URL or in a file."""

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla.broker.config import load_settings
from ottla.broker.security.accounts import Authentication, LoginFailed
from ottla.broker.security.issuer.keys import FRESH_S, KEPT_S, RETRY_S, UNKNOWN_S
from ottla.broker.security.issuer.tokens import issued_tokens
from ottla.broker.security.issuer.verification import ALGORITHMS
from ottla.broker.security.tokens import Tokens
from ottla.broker.tls.contexts import CertificateFiles
from ottla.common.errors import ConfigError
from tests.helpers.certificates import node_files
from tests.log.builders import HandClock

from .accounts import Cluster, user
from .issuer import Issuer, private_key, public_jwk


class RealClock(HandClock):
    """A clock that begins at the present time, because PyJWT uses the machine's clock."""

    def now_ms(self) -> int:
        return int((time.time() + self.seconds) * 1000)


class Node:
    """Checks tokens, and counts how often it verifies one."""

    def __init__(self, **settings: Any) -> None:
        self.clock, self.verified = RealClock(), 0
        self.cluster = Cluster(admin=user("secret", is_super=True), bob=user("secret"))
        self.issued = issued_tokens(load_settings(settings), self.clock, self._run)
        self.tokens = Tokens(self.cluster.accounts, self.clock.now_ms, self.issued)

    async def _run(self, check: Callable[[], Any]) -> Any:
        self.verified += 1
        return check()

    async def login(self, token: str) -> Authentication:
        return await self.tokens.login(token.encode())

    async def refuses(self, token: str, reason: str = ".") -> None:
        with pytest.raises(LoginFailed, match=reason):
            await self.login(token)


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> CertificateFiles:
    return node_files(tmp_path_factory.mktemp("issuer"))


@pytest.fixture
def issuer(files: CertificateFiles, monkeypatch: pytest.MonkeyPatch) -> Iterator[Issuer]:
    with Issuer(files) as running:
        monkeypatch.setenv("SSL_CERT_FILE", running.ca)
        yield running


@pytest.fixture
def node(issuer: Issuer) -> Node:
    return Node(**issuer.settings)


async def test_a_token_logs_its_user_in_until_it_expires(issuer: Issuer, node: Node) -> None:
    expires_s = int(time.time()) + 600
    login = await node.login(issuer.token(exp=expires_s))
    assert login.principal == "User:alice"
    assert login.expires_at_ms == (expires_s + 30) * 1000
    assert issuer.paths == ["/keys"]


@pytest.mark.parametrize("algorithm", ALGORITHMS)
async def test_each_algorithm_needs_its_own_kind_of_key(issuer: Issuer, node: Node, algorithm: str) -> None:
    issuer.keys = [public_jwk("one", algorithm)]
    assert (await node.login(issuer.token("one", algorithm))).user == "alice"
    other = "ES256" if algorithm != "ES256" else "RS256"
    await node.refuses(issuer.token("one", other), "has no key 'one'")


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (Issuer.unsigned, "signed with 'none'"),
        (Issuer.with_public_secret, "signed with 'HS256'"),
        (lambda issuer: issuer.token(aud="account"), "another audience"),
        (lambda issuer: issuer.token(aud=None), "aud"),
        (lambda issuer: issuer.token(iss="https://example.com"), "another issuer"),
        (lambda issuer: issuer.token(iss=None), "iss"),
        (lambda issuer: issuer.token(nbf=int(time.time()) + 60), "not valid yet"),
        (lambda issuer: issuer.token(exp=int(time.time()) - 60), "has expired"),
        (lambda issuer: issuer.token(exp=None), "exp"),
        (lambda issuer: issuer.token("two"), "has no key 'two'"),
        (lambda issuer: issuer.token("two", header={"kid": "one"}), "signature of the token is wrong"),
        (lambda issuer: issuer.token(header={"crit": ["new"], "new": 1}), "new"),
        (lambda issuer: issuer.token(sub="admin"), "no super user"),
        (lambda issuer: issuer.token(sub="*"), "no name of a user"),
        (lambda issuer: issuer.token(sub="ANONYMOUS"), "no name of a user"),
        (lambda issuer: issuer.token(sub=None), "no name of a user"),
        (lambda issuer: issuer.token(sub="a\nb"), "no name of a user"),
        (lambda issuer: issuer.token()[:-4] + "AAAA", "signature of the token is wrong"),
        (lambda issuer: "a.b.c", "not valid"),
        (lambda issuer: "é.é.é", "not valid"),
    ],
)
async def test_a_token_is_refused(issuer: Issuer, node: Node, make: Callable[[Issuer], str], why: str) -> None:
    await node.refuses(make(issuer), why)
    assert (await node.login(issuer.token())).user == "alice"


async def test_clocks_may_differ_by_half_a_minute(issuer: Issuer, node: Node) -> None:
    now_s = int(time.time())
    assert (await node.login(issuer.token(exp=now_s - 20, nbf=now_s + 20))).user == "alice"


async def test_a_super_user_needs_a_setting(issuer: Issuer) -> None:
    lenient = Node(**issuer.settings, oauth_super=True)
    assert (await lenient.login(issuer.token(sub="admin"))).user == "admin"


async def test_a_login_ends_if_the_user_becomes_a_super_user(issuer: Issuer, node: Node) -> None:
    login = await node.login(issuer.token(sub="bob"))
    node.cluster.change(bob=user("another", version=2))
    assert node.cluster.accounts.is_valid(login)
    node.cluster.change(bob=user("secret", version=3, is_super=True))
    assert not node.cluster.accounts.is_valid(login)


@pytest.mark.parametrize("name", ["jku", "x5u"])
async def test_what_a_token_points_to_is_never_read(issuer: Issuer, node: Node, name: str) -> None:
    header = {name: f"{issuer.url}/forged", "jwk": public_jwk("two")}
    await node.refuses(issuer.token("two", header=header), "has no key 'two'")
    assert set(issuer.paths) == {"/keys"}


async def test_a_new_key_is_read_at_once_and_a_withdrawn_one_is_refused_soon(issuer: Issuer, node: Node) -> None:
    old = issuer.token()
    await node.login(old)
    issuer.keys = [public_jwk("two")]
    assert (await node.login(issuer.token("two"))).user == "alice"
    await node.refuses(old, "has no key 'one'")
    issuer.keys = [public_jwk("three")]
    node.clock.seconds += FRESH_S
    await node.refuses(issuer.token("two"), "has no key 'two'")


async def test_unknown_keys_ask_the_issuer_rarely(issuer: Issuer, node: Node) -> None:
    await node.login(issuer.token())
    for _ in range(3):
        await node.refuses(issuer.token("two"))
    assert len(issuer.paths) == 2
    node.clock.seconds += UNKNOWN_S
    await node.refuses(issuer.token("two"))
    assert len(issuer.paths) == 3


@pytest.mark.parametrize("status", [302, 503])
async def test_old_keys_serve_for_a_day_while_the_issuer_is_down(issuer: Issuer, node: Node, status: int) -> None:
    await node.login(issuer.token())
    issuer.status = status
    node.clock.seconds += KEPT_S - 1
    assert (await node.login(issuer.token(sub="bob"))).user == "bob"
    node.clock.seconds += 1
    await node.refuses(issuer.token(), "cannot be read")
    assert set(issuer.paths) == {"/keys"}
    issuer.status = 200
    node.clock.seconds += RETRY_S
    await node.refuses(issuer.token(), "cannot be read")  # the node does not wait again for an issuer without answers
    assert node.issued is not None
    await node.issued._keys.renewed()
    assert (await node.login(issuer.token())).user == "alice"


async def test_a_server_that_others_could_run_is_not_believed(
    issuer: Issuer, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")
    monkeypatch.setenv("SSL_CERT_DIR", "/dev/null")
    await node.refuses(issuer.token(), "cannot be read")
    assert issuer.paths == []


async def test_a_good_token_is_remembered_until_it_expires(issuer: Issuer, node: Node) -> None:
    token = issuer.token()
    first = [await node.login(token) for _ in range(3)]
    assert (first[0], node.verified) == (first[2], 1)
    node.clock.seconds += 631
    await node.login(token)  # PyJWT uses the real clock, so that the token is valid for it
    assert node.verified == 2


async def test_the_keys_may_be_in_a_file(tmp_path: Path, issuer: Issuer) -> None:
    file = tmp_path / "keys.json"
    file.write_text(json.dumps({"keys": [public_jwk("one"), public_jwk("enc", use="enc"), {"kty": "oct", "k": "AA"}]}))
    node = Node(**{**issuer.settings, "oauth_jwks": str(file)})
    assert (await node.login(issuer.token())).user == "alice"
    assert (await node.login(issuer.token(header={"kid": None}))).user == "alice"  # there is no other key
    await node.refuses(issuer.token("enc"), "has no key 'enc'")
    node.clock.seconds += UNKNOWN_S
    file.write_text(json.dumps({"keys": [public_jwk("two")]}))
    assert (await node.login(issuer.token("two"))).user == "alice"
    assert issuer.paths == []


@pytest.mark.parametrize("claim", ["preferred_username", "https://example.com/name", "user.name"])
async def test_another_claim_may_name_the_user(issuer: Issuer, claim: str) -> None:
    node = Node(**issuer.settings, oauth_principal_claim=claim)
    claims = {"user": {"name": "bob"}} if claim == "user.name" else {claim: "bob"}
    assert (await node.login(issuer.token(**claims))).user == "bob"
    await node.refuses(issuer.token(), "no name of a user")


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"oauth_issuer": "https://a"}, "oauth.audience and oauth.jwks is not"),
        ({"oauth_jwks": "http://a/keys"}, "not a file or an https URL"),
        ({"oauth_jwks": "https://a:secret@b/keys"}, "without a password"),
        ({"oauth_jwks": "missing.json"}, "cannot be read"),
        ({"oauth_jwks": __file__}, "no JSON Web Key Set"),
    ],
)
def test_settings_that_cannot_work_are_refused(settings: dict[str, str], why: str) -> None:
    complete = settings if "oauth_issuer" in settings else {"oauth_issuer": "a", "oauth_audience": "b", **settings}
    with pytest.raises(ConfigError, match=why) as refused:
        Node(**complete)
    assert "secret" not in str(refused.value)


async def test_a_node_without_an_issuer_reports_it(issuer: Issuer) -> None:
    await Node().refuses(issuer.token(), "no setting oauth.issuer")


def test_the_keys_of_the_tests_differ() -> None:
    assert private_key("one") != private_key("two")


def test_a_node_with_an_issuer_needs_pyjwt(issuer: Issuer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("importlib.util.find_spec", lambda name: None)
    with pytest.raises(ConfigError, match="needs the package PyJWT"):
        Node(**issuer.settings)
    assert Node().issued is None
