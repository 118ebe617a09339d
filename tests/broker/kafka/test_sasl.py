"""Logins at the Kafka port: the requests that are possible at each step, and the errors of all others."""

import base64
import hashlib
import math
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from structlog.testing import capture_logs

from ottla.broker.kafka import authentication as logins_module
from ottla.broker.kafka.authentication import SaslAuthenticator
from ottla.broker.kafka.codec.frames import read_header
from ottla.broker.kafka.connection import BARE_TOKEN
from ottla.broker.kafka.request_context import CloseConnection, FinalResponse, KafkaClient
from ottla.broker.kafka.versions import OF_LOGINS, SUPPORTED_VERSIONS, ApiKey
from ottla.broker.security import plain
from ottla.common.randomness import SystemRandomSource
from ottla.raft.metadata.image import Security, Token
from tests.broker.security.accounts import ScramClient, user
from tests.log.builders import HandClock

from .kio_bytes import frame_of, read_response, request_class, split_header

ALL = ["SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "PLAIN"]
RAW = bytes(32)
TOKEN = base64.urlsafe_b64encode(RAW).rstrip(b"=")
OTHERS = [key for key in SUPPORTED_VERSIONS if key not in OF_LOGINS and key is not ApiKey.API_VERSIONS]


class Logins:
    """Logins to a cluster with the users a and b, whose password is "secret"."""

    def __init__(self, session_ms_max: int = 0) -> None:
        self.clock = HandClock()
        expires_at_ms = self.clock.now_ms() + 5_000
        self.image: Any = SimpleNamespace(
            security=Security(
                users={"a": user("secret"), "b": user("secret")},
                tokens={hashlib.sha256(RAW).digest(): Token("a", expires_at_ms)},
            ),
        )
        self.authenticator = SaslAuthenticator(
            lambda: self.image, b"the cluster's", self.clock, SystemRandomSource(), session_ms_max
        )

    def change(self, **fields: Any) -> None:
        self.image.security = msgspec.structs.replace(self.image.security, **fields)

    def caller(self, host: str = "127.0.0.1") -> KafkaClient:
        caller = KafkaClient(host, "127.0.0.1")
        caller.access = self.authenticator.access
        return caller

    async def ask(self, caller: KafkaClient, entity: Any) -> Any:
        """Return the response, and whether the connection ends with it."""
        frame = memoryview(frame_of(entity))
        header, is_last = read_header(frame), False
        try:
            parts = await self.authenticator.handle(caller, header, frame)
        except FinalResponse as last:
            parts, is_last = last.parts, True
        _, body = split_header(header.key, header.version, b"".join(parts))
        return read_response(header.key, header.version, body), is_last

    async def begin(self, caller: KafkaClient, mechanism: str, version: int = 1) -> Any:
        return await self.ask(caller, request_class(ApiKey.SASL_HANDSHAKE, version)(mechanism=mechanism))

    async def send(self, caller: KafkaClient, message: bytes, version: int = 2) -> Any:
        return await self.ask(caller, request_class(ApiKey.SASL_AUTHENTICATE, version)(auth_bytes=message))

    async def log_in(self, caller: KafkaClient, name: str = "a", password: str = "secret") -> Any:
        response, is_last = await self.begin(caller, "PLAIN")
        assert (response.error_code, is_last) == (0, False)
        return await self.send(caller, f"\0{name}\0{password}".encode())


@pytest.fixture
async def logins(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Logins]:
    monkeypatch.setattr(plain, "FIRST_DELAY_S", 0.0)
    logins = Logins()
    yield logins
    logins.authenticator.access.log.hashing.close()


@pytest.mark.parametrize("version", [0, 1, 2])
async def test_a_password_logs_in(logins: Logins, version: int) -> None:
    caller = logins.caller()
    assert caller.principal == "User:ANONYMOUS"
    response, _ = await logins.begin(caller, "PLAIN")
    assert (response.error_code, list(response.mechanisms)) == (0, ALL)
    response, is_last = await logins.send(caller, b"\0a\0secret", version)
    assert (response.error_code, response.auth_bytes, is_last) == (0, b"", False)
    assert caller.principal == "User:a"


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
@pytest.mark.parametrize("is_bare", [False, True])
async def test_scram_logs_in_also_with_bare_tokens(logins: Logins, mechanism: str, is_bare: bool) -> None:
    logins.change(users={"a": user("secret", mechanism)})  # type: ignore[arg-type]
    caller, client = logins.caller(), ScramClient("a", "secret", mechanism)
    await logins.begin(caller, mechanism, version=0 if is_bare else 1)

    async def send(message: bytes) -> bytes:
        if is_bare:
            [reply] = await logins.authenticator.handle(caller, BARE_TOKEN, memoryview(message))
            return bytes(reply)
        response, _ = await logins.send(caller, message)
        assert response.error_code == 0
        return bytes(response.auth_bytes)

    assert await send(client.respond(await send(client.first))) == client.expected
    assert caller.principal == "User:a"
    assert caller.sasl is not None
    assert not caller.sasl.has_bare_tokens


async def test_a_token_logs_in_until_it_expires_or_is_removed(logins: Logins) -> None:
    caller = logins.caller()
    await logins.begin(caller, "OAUTHBEARER")
    response, _ = await logins.send(caller, b"n,,\x01auth=Bearer " + TOKEN + b"\x01\x01")
    assert (response.error_code, response.session_lifetime.total_seconds()) == (0, 5)
    logins.authenticator.check(caller, ApiKey.FETCH)
    assert not logins.authenticator.has_ended(caller)
    logins.change(tokens={})
    assert logins.authenticator.has_ended(caller)
    logins.clock.seconds += 5
    with pytest.raises(CloseConnection, match="session has ended"):
        logins.authenticator.check(caller, ApiKey.FETCH)


async def test_a_wrong_token_gets_a_response_and_then_an_error(logins: Logins) -> None:
    caller = logins.caller()
    await logins.begin(caller, "OAUTHBEARER")
    response, is_last = await logins.send(caller, b"n,,\x01auth=Bearer wrong\x01\x01")
    assert (response.error_code, response.auth_bytes, is_last) == (0, b'{"status":"invalid_token"}', False)
    response, is_last = await logins.send(caller, b"\x01")
    assert (response.error_code, is_last) == (58, True)


async def test_unknown_users_and_wrong_passwords_get_the_same_error(logins: Logins) -> None:
    (known, is_last), (unknown, _) = [
        await logins.log_in(logins.caller(), name, password)
        for name, password in (("a", "wrong"), ("nobody", "secret"))
    ]
    assert (known, known.error_code, is_last) == (unknown, 58, True)
    assert "PLAIN" in known.error_message


async def test_only_clients_of_this_machine_may_send_a_password(logins: Logins) -> None:
    response, is_last = await logins.begin(logins.caller("10.0.0.9"), "PLAIN")
    assert (response.error_code, list(response.mechanisms), is_last) == (33, ALL[:3], True)


@pytest.mark.parametrize("mechanism", ["GSSAPI", "", "plain", "SCRAM-SHA-1"])
async def test_an_unknown_mechanism_is_refused_with_those_that_are_known(logins: Logins, mechanism: str) -> None:
    response, is_last = await logins.begin(logins.caller(), mechanism)
    assert (response.error_code, list(response.mechanisms), is_last) == (33, ALL, True)


async def test_a_message_without_a_handshake_is_refused(logins: Logins) -> None:
    caller = logins.caller()
    response, is_last = await logins.send(caller, b"\0a\0secret")
    assert (response.error_code, is_last) == (34, True)
    caller = logins.caller()
    await logins.log_in(caller)
    response, is_last = await logins.send(caller, b"\0a\0secret")
    assert (response.error_code, is_last) == (34, True)


async def test_during_a_login_nothing_else_is_possible(logins: Logins) -> None:
    caller = logins.caller()
    await logins.begin(caller, "PLAIN")
    for key in (ApiKey.API_VERSIONS, *OTHERS):
        with pytest.raises(CloseConnection, match="during a login"):
            logins.authenticator.check(caller, key)
    with pytest.raises(CloseConnection, match="during a login"):
        await logins.begin(caller, "PLAIN")


@pytest.mark.parametrize("mode", ["open", "trial", "on"])
async def test_clients_must_log_in_only_in_mode_on(logins: Logins, mode: str) -> None:
    logins.change(mode=mode)
    anonymous, known = logins.caller(), logins.caller()
    await logins.log_in(known)
    for key in (ApiKey.API_VERSIONS, *OTHERS):
        logins.authenticator.check(known, key)
        if mode != "on" or key is ApiKey.API_VERSIONS:
            logins.authenticator.check(anonymous, key)
            continue
        with pytest.raises(CloseConnection, match="not logged in"):
            logins.authenticator.check(anonymous, key)


async def test_the_log_names_a_client_that_does_not_log_in_once_a_minute(logins: Logins) -> None:
    logins.change(mode="on")
    with capture_logs() as logs:
        for _ in range(3):
            with pytest.raises(CloseConnection):
                logins.authenticator.check(logins.caller("10.0.0.9"), ApiKey.FETCH)
        assert [(each["event"], each["host"]) for each in logs] == [("kafka.login.missing", "10.0.0.9")]
        logins.clock.seconds += logins_module.WARNING_S
        with pytest.raises(CloseConnection):
            logins.authenticator.check(logins.caller(), ApiKey.FETCH)
    assert len(logs) == 2


async def test_a_client_logs_in_again_as_the_same_user_only(logins: Logins) -> None:
    caller = logins.caller()
    for _ in range(2):
        response, _ = await logins.log_in(caller)
        assert response.error_code == 0
    response, is_last = await logins.log_in(caller, "b")
    assert (response.error_code, is_last) == (58, True)
    caller = logins.caller()
    await logins.log_in(caller)
    response, is_last = await logins.begin(caller, "SCRAM-SHA-256")
    assert (response.error_code, is_last) == (58, True)


async def test_a_session_has_an_end_and_a_new_login_moves_it() -> None:
    logins = Logins(session_ms_max=3_000)
    caller = logins.caller()
    response, _ = await logins.log_in(caller)
    assert response.session_lifetime.total_seconds() == 3
    logins.clock.seconds += 2
    logins.authenticator.check(caller, ApiKey.PRODUCE)
    await logins.log_in(caller)
    logins.clock.seconds += 2
    logins.authenticator.check(caller, ApiKey.PRODUCE)
    logins.clock.seconds += 1
    logins.authenticator.check(caller, ApiKey.API_VERSIONS)
    with pytest.raises(CloseConnection, match="session has ended"):
        logins.authenticator.check(caller, ApiKey.PRODUCE)
    response, _ = await logins.log_in(caller)
    assert response.error_code == 0
    logins.authenticator.check(caller, ApiKey.PRODUCE)
    logins.authenticator.access.log.hashing.close()


async def test_a_session_without_a_limit_has_no_end(logins: Logins) -> None:
    caller = logins.caller()
    response, _ = await logins.log_in(caller)
    assert response.session_lifetime.total_seconds() == 0
    assert caller.sasl is not None
    assert caller.sasl.ends_at_s == math.inf


async def test_a_login_ends_when_its_user_changes(logins: Logins) -> None:
    caller, anonymous, other = logins.caller(), logins.caller(), logins.caller()
    await logins.log_in(caller)
    await logins.log_in(other, "b")
    logins.change(users={"a": user("secret", version=2), "b": user("secret")})
    assert [logins.authenticator.has_ended(each) for each in (caller, anonymous, other)] == [True, False, False]
    logins.change(users={"a": user("secret")})
    assert logins.authenticator.has_ended(other)


async def test_a_user_who_changes_during_the_login_is_not_logged_in(logins: Logins) -> None:
    caller, client = logins.caller(), ScramClient("a", "secret")
    await logins.begin(caller, "SCRAM-SHA-256")
    challenge, _ = await logins.send(caller, client.first)
    logins.change(users={"a": user("secret", version=2)})
    response, is_last = await logins.send(caller, client.respond(challenge.auth_bytes))
    assert (response.error_code, is_last) == (58, True)


async def test_a_failed_login_is_logged_without_the_password(logins: Logins) -> None:
    with capture_logs() as logs:
        await logins.log_in(logins.caller(), "a", "hunter2")
    [event] = logs
    assert (event["event"], event["user"], event["mechanism"]) == ("kafka.login.failed", "a", "PLAIN")
    assert "hunter2" not in repr(logs)
