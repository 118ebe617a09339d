"""Reads the kernel's byte counters of a TCP connection, so that nothing has to be counted for each request."""

import asyncio
from typing import NamedTuple

from ottla.common.system import tcp_bytes, tcp_round_trip_s

DISTANT_S = 0.005
"""A peer with this round-trip time or more is distant: round trips to it cost more than the work of a request."""


class SocketTraffic(NamedTuple):
    """The bytes that this side of a TCP connection has received and sent. ``sent`` counts only acknowledged bytes."""

    received: int
    sent: int


def traffic_of(transport: asyncio.BaseTransport) -> SocketTraffic | None:
    """Return the bytes transferred since the connection opened, or None if it is closed or the OS has no counters."""
    connection = transport.get_extra_info("socket")
    if connection is None or transport.is_closing():
        return None
    counted = tcp_bytes(connection)
    return None if counted is None else SocketTraffic(received=counted[1], sent=counted[0])


def round_trip_s(transport: asyncio.BaseTransport | None) -> float | None:
    """Return the shortest round-trip time that the kernel has seen, or None if this is not known."""
    connection = None if transport is None or transport.is_closing() else transport.get_extra_info("socket")
    return None if connection is None else tcp_round_trip_s(connection)


def sent_bytes(transport: asyncio.BaseTransport | None) -> int:
    """Return how many bytes the peer has acknowledged in TCP, or 0 if this is not known."""
    traffic = None if transport is None else traffic_of(transport)
    return 0 if traffic is None else traffic.sent
