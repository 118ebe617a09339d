"""A node with a Kafka port in a thread of its own, and a raw connection to it."""

import socket
import ssl
import struct
from types import TracebackType
from typing import Any, Self

from ottla.broker.kafka.versions import ApiKey

from .kio_bytes import frame_of, on_the_wire, read_response, request_class, split_header

RESPONSE_TIMEOUT_S = 30.0
logins: list[bytes] = []
"""If there is any, each new connection logs in with the last one, which is a SASL message."""


class Raw:
    """One connection. ``send`` and ``receive`` use frames without their length."""

    def __init__(self, address: str, tls: ssl.SSLContext | None = None) -> None:
        self.address = address
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), timeout=RESPONSE_TIMEOUT_S)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname="localhost")
        if logins:
            self.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
            assert self.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=logins[-1])).error_code == 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._socket.close()

    def write(self, data: bytes) -> None:
        self._socket.sendall(data)

    def send(self, frame: bytes) -> None:
        self.write(on_the_wire(frame))

    def receive(self) -> bytes | None:
        """Return the next response, or None if the node has closed the connection."""
        start = self._read(4)
        return None if start is None else self._read(struct.unpack(">i", start)[0])

    def _read(self, size: int) -> bytes | None:
        data = b""
        while len(data) < size:
            try:
                more = self._socket.recv(size - len(data))
            except ConnectionResetError:
                return None
            if not more:
                return None
            data += more
        return data

    def is_served(self) -> bool:
        """Return whether the next request is answered."""
        self.send(frame_of(request_class(ApiKey.METADATA, 1)(topics=())))
        return self.receive() is not None

    def is_silent(self) -> bool:
        """Return whether nothing has arrived."""
        self._socket.setblocking(False)
        try:
            return not self._socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return True
        finally:
            self._socket.settimeout(RESPONSE_TIMEOUT_S)

    def ask(self, entity: Any, client: str = "test") -> Any:
        """Return the response to one of kio's requests, read by kio. ``client`` is the client id."""
        key, version = ApiKey(entity.__api_key__), entity.__version__
        self.send(frame_of(entity, client))
        response = self.receive()
        assert response is not None, f"hung up on {key.name} of version {version}"
        _, body = split_header(key, version, response)
        return read_response(key, version, body)
