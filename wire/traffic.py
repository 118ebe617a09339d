"""Reads the kernel's byte counters of a TCP connection, so that nothing has to be counted for each request."""

import asyncio
from typing import NamedTuple

from ottla.common.system import tcp_bytes


class SocketTraffic(NamedTuple):
    """The bytes that this side has received, and those that the other one has confirmed to have received."""

    received: int
    sent: int


def traffic_of(transport: asyncio.BaseTransport) -> SocketTraffic | None:
    """Return the traffic since the connection was opened. None: it is closed, or the system does not count."""
    connection = transport.get_extra_info("socket")
    if connection is None or transport.is_closing():
        return None
    counted = tcp_bytes(connection)
    return None if counted is None else SocketTraffic(received=counted[1], sent=counted[0])


def sent_bytes(transport: asyncio.BaseTransport | None) -> int:
    """Return how many bytes the other side has confirmed, or 0 if this is not known."""
    traffic = None if transport is None else traffic_of(transport)
    return 0 if traffic is None else traffic.sent
