"""SCRAM as in the examples of RFC 5802 and RFC 7677, without hints for people who guess."""

import hashlib
import hmac
from base64 import b64decode
from typing import Any

import pytest

from ottla.broker.security import accounts as accounts_module
from ottla.broker.security.accounts import LoginFailed
from ottla.broker.security.scram import ScramExchange
from ottla.raft.metadata.image import Credential, User

from .accounts import Cluster, ScramClient, user

SHA_1 = ("SCRAM-SHA-1", "sha1", "fyko+d2lbbFgONRv9qkxdawL", "3rfcNHYJY1ZVvWVs7j", "QSXCR+Q6sek8bf92")
SHA_256 = (
    *("SCRAM-SHA-256", "sha256", "rOprNGfwEbeRWgbNEkqO"),
    *("%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0", "W22ZaJ0SNY7soEsUEjb6gQ=="),
)


@pytest.mark.parametrize(
    ("example", "proof", "signature"),
    [
        (SHA_1, "v0X8v3Bz2T0CJGbJQyF0X+HI4Ts=", "rmF9pqV8S7suAoZWja4dJRkFsKQ="),
        (SHA_256, "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=", "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="),
    ],
)
def test_the_examples_of_the_standards(
    example: tuple[str, ...], proof: str, signature: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    mechanism: Any
    mechanism, name, nonce, more, salt = example
    monkeypatch.setitem(accounts_module.HASHES, mechanism, name)  # SHA-1 is not served, but has the same steps
    salted = hashlib.pbkdf2_hmac(name, b"pencil", b64decode(salt), 4096)
    stored = hashlib.new(name, hmac.digest(salted, b"Client Key", name)).digest()
    credential = Credential(mechanism, b64decode(salt), 4096, stored, hmac.digest(salted, b"Server Key", name))
    exchange = ScramExchange(mechanism, Cluster(user=User(7, False, (credential,))).accounts, more)
    assert exchange.respond(f"n,,n=user,r={nonce}".encode()).response == f"r={nonce}{more},s={salt},i=4096".encode()
    step = exchange.respond(f"c=biws,r={nonce}{more},p={proof}".encode())
    assert step.response == f"v={signature}".encode()
    assert step.login is not None
    assert (step.login.user, step.login.version) == ("user", 7)


def log_in(cluster: Cluster, client: ScramClient, mechanism: Any = "SCRAM-SHA-256", more: str = "xyz") -> str:
    exchange = ScramExchange(mechanism, cluster.accounts, more)
    challenge = exchange.respond(client.first)
    assert challenge.login is None
    step = exchange.respond(client.respond(challenge.response))
    assert step.response == client.expected
    assert step.login is not None
    return step.login.principal


@pytest.mark.parametrize("nonce", ["a=b", "a;b", "p=a", "=", "r=n=", "p=p="])
def test_a_nonce_may_have_signs_of_the_protocol(nonce: str) -> None:
    assert log_in(Cluster(a=user("secret")), ScramClient("a", "secret", nonce=nonce), more=nonce) == "User:a"


def test_old_clients_of_librdkafka_log_in() -> None:
    client = ScramClient("a", "secret")
    client.repeats = True
    assert log_in(Cluster(a=user("secret")), client) == "User:a"


@pytest.mark.parametrize("name", ["a,b", "a=b", "=2C", "=3D", "Zoë", "a b"])
def test_names_may_have_signs_of_the_protocol(name: str) -> None:
    assert log_in(Cluster(**{name: user("secret")}), ScramClient(name, "secret")) == f"User:{name}"


def test_each_mechanism_has_its_own_credential() -> None:
    cluster = Cluster(a=user("secret", "SCRAM-SHA-512"))
    assert log_in(cluster, ScramClient("a", "secret", "SCRAM-SHA-512"), "SCRAM-SHA-512") == "User:a"
    with pytest.raises(LoginFailed):
        log_in(cluster, ScramClient("a", "secret"))


@pytest.mark.parametrize("name", ["a", "nobody"])
def test_an_unknown_user_fails_as_late_as_a_wrong_password(name: str) -> None:
    cluster = Cluster(a=user("secret"))
    first, second = (ScramExchange("SCRAM-SHA-256", cluster.accounts, "xyz") for _ in range(2))
    client = ScramClient(name, "wrong")
    challenge = first.respond(client.first).response
    assert second.respond(client.first).response == challenge, "the salt stays the same"
    with pytest.raises(LoginFailed, match="wrong user or password") as failed:
        first.respond(client.respond(challenge))
    assert failed.value.user == name


def test_the_salts_of_unknown_users_differ() -> None:
    accounts = Cluster().accounts
    salts = {accounts.credential(name, each).salt for name in ("a", "b") for each in ("SCRAM-SHA-256", "SCRAM-SHA-512")}
    assert len(salts) == 4
    assert {len(salt) for salt in salts} == {16}


@pytest.mark.parametrize(
    "message",
    [
        *(b"", b"n,,", b"n,,n=a", b"n,,n=,r=b", b"n,,n=a,r=", b"p=tls-unique,,n=a,r=b", b"n,,m=x,n=a,r=b"),
        *(b"n,a=b,n=a,r=b", b"n,,n=a=b,r=b", b"n,,n=\xff,r=b", b"x" * 60_000),
    ],
)
def test_a_first_message_that_is_not_valid_or_names_another_user_is_refused(message: bytes) -> None:
    with pytest.raises(LoginFailed):
        ScramExchange("SCRAM-SHA-256", Cluster(a=user("secret")).accounts, "xyz").respond(message)


def test_the_own_name_is_no_other_user() -> None:
    exchange = ScramExchange("SCRAM-SHA-256", Cluster(a=user("secret")).accounts, "xyz")
    assert exchange.respond(b"n,a=a,n=a,r=b").response.startswith(b"r=bxyz,")


@pytest.mark.parametrize(
    ("old", "new"),
    [(b"c=biws", b"c=eSws"), (b"r=abc", b"r=abd"), (b"xyz", b"xy"), (b",p=", b",p=AA"), (b",p=", b",q="), (b"c=", b"")],
)
def test_a_last_message_that_was_changed_is_refused(old: bytes, new: bytes) -> None:
    exchange, client = (
        ScramExchange("SCRAM-SHA-256", Cluster(a=user("secret")).accounts, "xyz"),
        ScramClient("a", "secret"),
    )
    message = client.respond(exchange.respond(client.first).response)
    assert old in message
    with pytest.raises(LoginFailed):
        exchange.respond(message.replace(old, new))
