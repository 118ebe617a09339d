"""The bytes of a TCP connection, as the system counts them. So nothing has to be counted for each request."""

import asyncio
import socket
import struct
from typing import NamedTuple

_ACKED_AND_RECEIVED = struct.Struct("=QQ")
_AT = 120
"""Where these two fields of Linux' ``struct tcp_info`` begin."""


class SocketTraffic(NamedTuple):
    """The bytes that this side has received, and those that the other one has confirmed to have received."""

    received: int
    sent: int


def traffic_of(transport: asyncio.BaseTransport) -> SocketTraffic | None:
    """Return the traffic since the connection was opened. None: it is closed, or the system does not count."""
    connection = transport.get_extra_info("socket")
    if connection is None or transport.is_closing():
        return None
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _AT + _ACKED_AND_RECEIVED.size)
    except OSError:
        return None
    if len(info) < _AT + _ACKED_AND_RECEIVED.size:
        return None
    sent, received = _ACKED_AND_RECEIVED.unpack_from(info, _AT)
    return SocketTraffic(received, sent)


def sent_bytes(transport: asyncio.BaseTransport | None) -> int:
    """Return how many bytes the other side has confirmed, or 0 if this is not known."""
    traffic = None if transport is None else traffic_of(transport)
    return 0 if traffic is None else traffic.sent
