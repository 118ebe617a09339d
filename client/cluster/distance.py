"""Finds out whether the cluster is far away. If so, the client spends connections and memory to save round trips."""

import asyncio
from typing import Any

import aiohttp
from aiohttp.connector import Connection

from ottla.wire.traffic import DISTANT_S, round_trip_s


class MeasuringConnector(aiohttp.TCPConnector):
    """Sets ``is_distant`` once a connection has a round-trip time of DISTANT_S or more."""

    is_distant = False

    async def connect(self, *arguments: Any, **options: Any) -> Connection:
        """Return a connection. If the kernel reports no round-trip time, the handshakes count as two round trips."""
        time = asyncio.get_running_loop().time
        began_s = time()
        connection = await super().connect(*arguments, **options)
        measured_s = round_trip_s(connection.transport)
        self.is_distant |= ((time() - began_s) / 2 if measured_s is None else measured_s) >= DISTANT_S
        return connection
