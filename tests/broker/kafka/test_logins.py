"""Logins over real connections: the answers to clients, and the moment at which the node ends a connection."""

import struct
from collections.abc import Iterator
from typing import Any

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.security.accounts import ScramClient

from .kio_bytes import on_the_wire, request_class
from .node import Raw


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True) as running:
        with sync.connect(running) as client:
            for name in ("a", "b"):
                client.admin.add_user(name, "secret")
        yield running


@pytest.fixture
def raw(servers: LocalCluster) -> Iterator[Raw]:
    with Raw(servers.kafka_servers[0]) as connection:
        yield connection


def begin(raw: Raw, mechanism: str, version: int = 1) -> Any:
    return raw.ask(request_class(ApiKey.SASL_HANDSHAKE, version)(mechanism=mechanism))


def send(raw: Raw, message: bytes) -> Any:
    return raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 2)(auth_bytes=message))


def log_in(raw: Raw, name: str = "a") -> None:
    assert begin(raw, "PLAIN").error_code == 0
    assert send(raw, f"\0{name}\0secret".encode()).error_code == 0


def topics(raw: Raw) -> Any:
    return raw.ask(request_class(ApiKey.METADATA, 1)(topics=())).topics


def test_a_client_is_served_before_and_after_its_login(raw: Raw) -> None:
    topics(raw)
    log_in(raw)
    topics(raw)
    log_in(raw)
    topics(raw)


def test_after_an_older_handshake_the_messages_have_no_headers(raw: Raw) -> None:
    client = ScramClient("a", "secret")
    assert begin(raw, "SCRAM-SHA-256", version=0).error_code == 0
    raw.send(client.first)
    challenge = raw.receive()
    assert challenge is not None
    raw.send(client.respond(challenge))
    assert raw.receive() == client.expected
    topics(raw)


def test_a_short_message_without_headers_is_read_too(raw: Raw) -> None:
    begin(raw, "PLAIN", version=0)
    raw.send(b"\0a\0x")
    assert raw.receive() is None, "a wrong password ends the connection"


@pytest.mark.parametrize("error", [33, 34, 58])
def test_an_error_is_the_last_response(raw: Raw, error: int) -> None:
    if error == 33:
        assert begin(raw, "GSSAPI").error_code == error
    else:
        if error == 58:
            begin(raw, "PLAIN")
        assert send(raw, b"\0a\0wrong").error_code == error
    assert raw.receive() is None


def test_requests_behind_an_error_are_not_served(raw: Raw) -> None:
    handshake = struct.pack(">hhih", ApiKey.SASL_HANDSHAKE, 1, 1, 0) + b"\x00\x01x"
    metadata = struct.pack(">hhihi", ApiKey.METADATA, 1, 2, 0, 0)
    raw.write(on_the_wire(handshake) + on_the_wire(metadata))
    assert raw.receive() is not None
    assert raw.receive() is None


def test_a_produce_in_the_middle_of_a_login_ends_the_connection(raw: Raw) -> None:
    begin(raw, "PLAIN")
    raw.send(struct.pack(">hhihhhii", ApiKey.PRODUCE, 3, 1, 0, -1, 1, 0, 0))
    assert raw.receive() is None


def test_a_message_of_a_login_has_a_limit(raw: Raw) -> None:
    begin(raw, "PLAIN")
    raw.write(struct.pack(">i", (64 << 10) + 1))
    assert raw.receive() is None
    with Raw(raw.address) as other:
        log_in(other)
        other.write(struct.pack(">i", (64 << 10) + 1) + struct.pack(">hhihi", ApiKey.METADATA, 1, 2, 0, 0))
        other.write(bytes((64 << 10) + 1 - 14))
        assert other.receive() is not None, "afterwards larger requests are possible"


def test_a_change_of_a_user_ends_its_connections_and_no_other(servers: LocalCluster) -> None:
    address = servers.kafka_servers[0]
    with Raw(address) as changed, Raw(address) as other, Raw(address) as anonymous, sync.connect(servers) as client:
        client.admin.add_user("c", "secret")
        log_in(changed, "c")
        log_in(other)
        topics(anonymous)
        client.admin.change_user("c", password="secret")
        assert changed.receive() is None
        topics(other)
        topics(anonymous)
        with Raw(address) as again:
            log_in(again, "c")
            client.admin.remove_user("c")
            assert again.receive() is None


def test_a_session_that_has_ended_is_closed_at_the_next_request() -> None:
    with cluster(kafka=True, connections_max_reauth_ms=1) as running, Raw(running.kafka_servers[0]) as raw:
        with sync.connect(running) as client:
            client.admin.add_user("a", "secret")
        begin(raw, "PLAIN")
        assert send(raw, b"\0a\0secret").session_lifetime.total_seconds() == 0.001
        while raw.is_served():
            pass
