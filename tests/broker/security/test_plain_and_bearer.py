"""Logins that send a password or a token."""

import hashlib
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from ottla.broker.security import plain
from ottla.broker.security.accounts import LoginFailed
from ottla.broker.security.plain import REMEMBERED_S, Hashing, Password, Passwords, TooManyLogins, read_plain
from ottla.broker.security.tokens import INVALID_TOKEN, BearerExchange, Tokens
from ottla.raft.metadata.image import Credential, Token

from .accounts import KEY, Cluster, checked_at_once, user


@pytest.fixture
def hashing() -> Iterator[Hashing]:
    made = Hashing()
    yield made
    made.close()


RAW = bytes(range(32))
TOKEN = urlsafe_b64encode(RAW).rstrip(b"=")


def test_a_password_is_read() -> None:
    assert read_plain(b"\0a\0p,=w") == read_plain(b"a\0a\0p,=w") == Password("a", b"p,=w")
    assert "p,=w" not in repr(read_plain(b"\0a\0p,=w"))


@pytest.mark.parametrize("message", [b"", b"a\0b", b"\0a\0b\0", b"b\0a\0x", b"\0\0x", b"\0a\0", b"\0\xff\0x"])
def test_a_password_of_nobody_or_for_another_user_is_refused(message: bytes) -> None:
    with pytest.raises(LoginFailed):
        read_plain(message)


@dataclass
class Checks:
    """Counts the slow checks of passwords."""

    count: int = 0

    def __call__(self, credential: Credential, password: bytes) -> bool:
        self.count += 1
        return _matches(credential, password)


_matches = plain.matches


async def test_a_good_password_is_remembered_until_the_user_changes(
    hashing: Hashing, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks, now_s = Checks(), [0.0]
    monkeypatch.setattr(plain, "matches", checks)
    cluster = Cluster(a=user("secret"))
    passwords = Passwords(cluster.accounts, KEY, lambda: now_s[0], lambda: hashing)
    for _ in range(3):
        assert (await passwords.check(Password("a", b"secret"))).principal == "User:a"
    assert checks.count == 1
    now_s[0] = REMEMBERED_S
    await passwords.check(Password("a", b"secret"))
    assert checks.count == 2
    cluster.change(a=user("another", version=2))
    with pytest.raises(LoginFailed):
        await passwords.check(Password("a", b"secret"))
    assert (await passwords.check(Password("a", b"another"))).version == 2


@pytest.mark.parametrize("name", ["a", "nobody"])
async def test_a_wrong_password_is_checked_each_time_also_for_unknown_users(
    name: str, hashing: Hashing, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks = Checks()
    monkeypatch.setattr(plain, "matches", checks)
    passwords = Passwords(Cluster(a=user("secret")).accounts, KEY, lambda: 0.0, lambda: hashing)
    for _ in range(2):
        with pytest.raises(LoginFailed, match="wrong user or password"):
            await passwords.check(Password(name, b"wrong"))
    assert checks.count == 2


async def test_only_so_many_passwords_wait(hashing: Hashing, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain, "WAITING_MAX", 2)
    passwords = Passwords(Cluster(a=user("secret")).accounts, KEY, lambda: 0.0, lambda: hashing)
    checks = [passwords.check(Password("a", b"secret")) for _ in range(3)]
    results = await checked_at_once(hashing, checks)
    assert [type(result) for result in results].count(TooManyLogins) == 1
    assert (await passwords.check(Password("a", b"secret"))).user == "a"


def bearer(cluster: Cluster, now_ms: int = 0) -> BearerExchange:
    return BearerExchange(Tokens(cluster.accounts, lambda: now_ms).login)


def with_token(user_name: str = "a") -> Cluster:
    return Cluster({hashlib.sha256(RAW).digest(): Token(user_name, 1_000)}, a=user("secret"))


@pytest.mark.parametrize("header", [b"n,,", b"n,a=a,"])
@pytest.mark.parametrize("more", [b"", b"host=h\x01port=1\x01"])
async def test_a_token_logs_its_user_in_until_it_expires(header: bytes, more: bytes) -> None:
    step = await bearer(with_token()).respond(header + b"\x01" + more + b"auth=Bearer " + TOKEN + b"\x01\x01")
    assert step.response == b""
    assert step.login is not None
    assert (step.login.principal, step.login.expires_at_ms) == ("User:a", 1_000)


@pytest.mark.parametrize(
    ("token", "owner", "now_ms"),
    [(TOKEN, "a", 1_000), (TOKEN, "removed", 0), (TOKEN[:-1] + b"A", "a", 0), (b"x", "a", 0)],
)
async def test_a_token_that_is_not_valid_gets_a_response_and_then_an_error(
    token: bytes, owner: str, now_ms: int
) -> None:
    exchange = bearer(with_token(owner), now_ms)
    assert await exchange.respond(b"n,,\x01auth=Bearer " + token + b"\x01\x01") == (INVALID_TOKEN, None)
    with pytest.raises(LoginFailed):
        await exchange.respond(b"n,,\x01auth=Bearer " + TOKEN + b"\x01\x01")


@pytest.mark.parametrize(
    "message",
    [
        b"",
        b"\x01",
        b"n,,\x01\x01",
        b"n,,\x01auth=Basic %b\x01\x01",
        b"n,,\x01auth=Bearer %b\x01",
        b"n,a=b,\x01auth=Bearer %b\x01\x01",
        b"p,,\x01auth=Bearer %b\x01\x01",
        b"n,,\x01auth=Bearer %b\x01auth=Bearer %b\x01\x01",
    ],
)
async def test_a_message_of_another_form_or_for_another_user_is_refused(message: bytes) -> None:
    with pytest.raises(LoginFailed):
        await bearer(with_token()).respond(message.replace(b"%b", TOKEN))
