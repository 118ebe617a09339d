"""The ports of `ottla dev`: finds free ones, and refuses those that another process uses."""

import asyncio
from collections.abc import Sequence

from ottla.client.errors import OttlaError
from ottla.log.environment.chance import RandomSource, SystemRandomSource

from .dev_state import DevState
from .port_owner import port_owner

PORTS = range(12_000, 32_000)
"""Ports for nodes. Outgoing connections use higher ones, so that a killed node finds its port free again."""


def free_ports(count: int, chance: RandomSource | None = None) -> list[int]:
    """Return ports of the loopback interface that no process listens on now."""
    return asyncio.run(_find_free_ports(count, chance or SystemRandomSource()))


async def _find_free_ports(count: int, chance: RandomSource) -> list[int]:
    found: list[int] = []
    while len(found) < count:
        port = PORTS[chance.randbelow(len(PORTS))]
        if port not in found and await _is_free(port):
            found.append(port)
    return found


async def _is_free(port: int) -> bool:
    try:
        server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", port)
    except OSError:
        return False
    server.close()
    await server.wait_closed()
    return True


async def _first_taken(ports: Sequence[int]) -> int | None:
    for port in ports:
        if not await _is_free(port):
            return port
    return None


def check_ports(state: DevState, *, is_new: bool) -> None:
    """Check that no other process uses the cluster's ports. Raises OttlaError with options that help.

    Otherwise the nodes of another cluster could answer in place of these. A cluster that is not ``is_new`` keeps its
    ports, because its voters know each other by address.
    """
    doors = {
        "http": [node.port for node in state.nodes],
        "kafka": [node.kafka_port for node in state.nodes if node.kafka_port is not None],
    }
    taken = {door: port for door, ports in doors.items() if (port := asyncio.run(_first_taken(ports))) is not None}
    if not taken:
        return
    port = next(iter(taken.values()))
    owner = port_owner(port)
    free = " ".join(f"--base-{door} 0" for door in taken)
    instead = f"use free ports: {free}" if is_new else f"start another cluster: --data DIR {free}"
    raise OttlaError(
        f"127.0.0.1:{port} is taken by {f'pid {owner.pid} ({owner.name})' if owner else 'another process'}.",
        code="OTTLA-PORT-IN-USE",
        hint=f"Stop it, or {instead}",
    )
