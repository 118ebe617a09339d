"""A port at 0.0.0.0 listens on IPv6 as soon as its name has such an address, and not before."""

import asyncio
import socket

import pytest

from ottla.wire import port as ports


async def test_a_name_that_resolves_later(monkeypatch: pytest.MonkeyPatch) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    answers = [[], ["10.0.0.5"], ["fe80::5"], ["10.0.0.5", "fd00::5"]]

    async def resolve(*_: object, **__: object) -> list[tuple[object, ...]]:
        if not (hosts := answers.pop(0)):
            raise socket.gaierror
        return [(0, 0, 0, "", (host, 0)) for host in hosts]

    port = ports.Port(asyncio.Protocol, name="pod")
    number = await port.open("0.0.0.0", 0)
    monkeypatch.setattr(ports, "LOOKUP_S", 0)
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", resolve)
    try:
        await port._awaiting_ipv6
        assert not answers
        for host in ("127.0.0.1", "::1"):
            socket.create_connection((host, number)).close()
    finally:
        port.close()
