"""Limits for clients that have not logged in."""

import contextlib
import socket
from collections.abc import Iterator
from http.client import HTTPResponse

import pytest

from ottla.broker.http.authentication import LOGIN_BYTES_MAX
from ottla.broker.network import http_listener
from ottla.broker.security import plain
from ottla.broker.security.plain import Hashing, TooManyLogins
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

from .accounts import KEY, Cluster, checked_at_once, user

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(handshake_timeout_ms=500) as running:
        yield running


def answer_to(servers: LocalCluster, length: int, body: bytes) -> bytes:
    """Return the answer to the beginning of a login."""
    host, _, port = servers.servers[0].rpartition(":")
    with socket.create_connection((host, int(port)), timeout=30) as connection:
        connection.sendall(f"POST /v1/login HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n".encode() + body)
        response = HTTPResponse(connection)
        response.begin()
        return response.read()  # not until the node closes the connection, for which it waits ten seconds


def test_the_body_of_a_login_is_small_and_comes_in_time(servers: LocalCluster) -> None:
    assert b"more than 65536 bytes" in answer_to(servers, 1 << 30, bytes(LOGIN_BYTES_MAX + 1))
    assert b"reading it timed out" in answer_to(servers, 100, b"{")


def test_nodes_reach_each_other_through_a_crowd_of_strangers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_listener, "RESERVED_FOR_NODES", 6)
    with (
        cluster(3, connections_max=6, handshake_timeout_ms=600_000) as running,
        contextlib.ExitStack() as strangers,
        sync.connect(running) as client,
    ):
        client.admin.create_topic("before", partitions=1, replication=3)
        for server in running.servers:
            host, _, port = server.rpartition(":")
            for _ in range(30):
                stranger = strangers.enter_context(socket.create_connection((host, int(port)), timeout=30))
                stranger.sendall(b"GET /internal/raft HTTP/1.1\r\nHost: x\r\n")
        running.kill(3)
        running.start(3)
        client.admin.create_topic("after", partitions=1, replication=3)


async def test_both_ports_check_passwords_in_one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain, "WAITING_MAX", 1)
    hashing, accounts = Hashing(), Cluster(a=user("secret")).accounts
    ports = [plain.Passwords(accounts, KEY, lambda: 0.0, lambda: hashing) for _ in range(2)]
    checks = (each.check(plain.Password("a", b"secret")) for each in ports)
    found = await checked_at_once(hashing, checks)
    assert [type(each) for each in found].count(TooManyLogins) == 1
    hashing.close()
