"""The server's end of a WebSocket on a fake transport."""

from ottla.common.randomness import SystemRandomSource
from ottla.wire.frames import FrameReader, Payload
from ottla.wire.stream import WebSocketStream

from .fake_transport import FakeHttp, FakeTransport, give
from .reference_frames import encode


class End:
    """A server's end, and the bytes that its peer would get."""

    def __init__(self, *, ping_interval_s: float | None = None, client: bool = False) -> None:
        self.transport, self.http = FakeTransport(), FakeHttp()
        self.lost = 0
        self.stream = WebSocketStream(
            self.transport,  # type: ignore[arg-type]
            self.http,
            message_bytes_max=8 << 20,
            mask=SystemRandomSource() if client else None,
            ping_interval_s=ping_interval_s,
            on_lost=self._on_lost,
        )
        self.transport.protocol = self.stream
        self.client = client
        self.messages: list[bytes] = []
        self.ends = 0

    def _on_lost(self) -> None:
        self.lost += 1

    def deliver(self) -> None:
        self.stream.deliver(self._take, self._end)

    def _take(self, message: Payload) -> None:
        self.messages.append(bytes(message))

    def _end(self) -> None:
        self.ends += 1

    def hear(self, *frames: tuple[int, bytes]) -> None:
        give(self.stream, b"".join(encode(o, p, None if self.client else b"\1\2\3\4") for o, p in frames))

    def sent_frames(self) -> list[tuple[int, bytes]]:
        found: list[tuple[int, bytes]] = []
        reader = FrameReader(
            lambda o, p: found.append((o, bytes(p))), bytearray(1 << 18), masked=self.client, message_bytes_max=1 << 30
        )
        reader.feed(bytes(self.transport.written))
        return found
