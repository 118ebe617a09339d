"""Finds out whether the cluster is far away. If so, the client spends connections and memory to save round trips."""

import asyncio
from collections.abc import Callable
from typing import Any

import aiohttp
from aiohttp.connector import Connection

from ottla.wire.traffic import DISTANT_S, round_trip_s


class MeasuringConnector(aiohttp.TCPConnector):
    """Sets ``is_distant`` and calls ``on_distant`` once a connection has a round-trip time of DISTANT_S or more."""

    def __init__(self, on_distant: Callable[[], None], **options: Any) -> None:
        super().__init__(**options)
        self.is_distant = False
        self._on_distant = on_distant

    async def connect(self, *arguments: Any, **options: Any) -> Connection:
        """Return a connection. If the kernel reports no round-trip time, the handshakes count as two round trips."""
        time = asyncio.get_running_loop().time
        began_s = time()
        connection = await super().connect(*arguments, **options)
        measured_s = round_trip_s(connection.transport)
        if not self.is_distant and ((time() - began_s) / 2 if measured_s is None else measured_s) >= DISTANT_S:
            self.is_distant = True
            self._on_distant()
        return connection
