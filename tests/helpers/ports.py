"""Ports for the servers that tests start. No other test, worker or run on this machine gets them meanwhile."""

import atexit
from collections import deque

from ottla.common.ports import PortReservation

RESERVED_MAX = 100
"""Each port takes a file descriptor, so only the newest stay reserved. No test or fixture needs nearly as many."""

_reservations: deque[PortReservation] = deque()


def free_ports(count: int, *, consecutive: bool = False) -> list[int]:
    """Return ports that nobody listens on. They stay reserved while their server starts, is down and restarts."""
    reservation = PortReservation(count, consecutive=consecutive)
    _reservations.append(reservation)
    while sum(len(each.ports) for each in _reservations) > max(count, RESERVED_MAX):
        _reservations.popleft().release()
    return list(reservation.ports)


def dev_port_options(nodes: int) -> tuple[str, ...]:
    """Return options for a detached ``ottla dev`` that restarts. Its own reservation ends with the command."""
    ports = free_ports(2 * nodes, consecutive=True)
    return "--base-http", str(ports[0]), "--base-kafka", str(ports[nodes])


@atexit.register
def _release() -> None:
    while _reservations:
        _reservations.pop().release()
