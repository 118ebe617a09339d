"""Passes the bytes of a connection to aiohttp in small steps, and notices Kafka clients at the HTTP port."""

import asyncio
from collections.abc import Callable

READ_BYTES = 16 << 10
"""An event loop would read 256 KB at once, and a request that waits for memory would keep them."""


class ProtocolDetector(asyncio.BufferedProtocol):
    """Reads a connection for ``protocol``. All connections may share ``buffer``.

    ``on_kafka`` is called with the client's address if the first bytes are the length of a Kafka request, which begins
    with a zero byte. HTTP never does.
    """

    def __init__(self, protocol: asyncio.Protocol, buffer: bytearray, on_kafka: Callable[[str], None]) -> None:
        self._protocol = protocol
        self._buffer = memoryview(buffer)
        self._on_kafka = on_kafka
        self._host: str | None = None  # until the first bytes have come

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Pass the event on."""
        address = transport.get_extra_info("peername")
        self._host = str(address[0]) if isinstance(address, tuple) else ""
        self._protocol.connection_made(transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer for the next bytes."""
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Pass the bytes on."""
        host, self._host = self._host, None
        if host is not None and not self._buffer[0]:
            self._on_kafka(host)
        self._protocol.data_received(self._buffer[:nbytes].tobytes())

    def eof_received(self) -> bool | None:
        """Pass the event on."""
        return self._protocol.eof_received()

    def connection_lost(self, error: Exception | None) -> None:
        """Pass the event on."""
        self._protocol.connection_lost(error)

    def pause_writing(self) -> None:
        """Pass the event on."""
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Pass the event on."""
        self._protocol.resume_writing()
