"""Raft messages to one peer: sent at once while the connection accepts them, otherwise from a bounded queue."""

import asyncio
import logging
import struct
from collections import deque

from ottla.wire.stream import StreamEnded, WebSocketStream

from .codec import AppendEntries, RaftMessage, encode

log = logging.getLogger(__name__)

QUEUE_MESSAGES_MAX = 10_000
QUEUE_BYTES_MAX = 16 << 20
SEQUENCE = struct.Struct(">Q")
"""Start of each frame: its number on the connection, from 0."""


class Outbound:
    """The queue and connection to one peer.

    A connection exists between ``open`` and ``close``. Messages that it did not send are dropped when it ends.
    """

    def __init__(self) -> None:
        self.met = asyncio.Event()  # set when the peer connects to this node, which shows that it can be dialed
        self._stream: WebSocketStream | None = None
        self._over: asyncio.Event | None = None  # set when this connection is of no more use
        self._sequence = 0
        self._heartbeat: bytes | None = None
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._draining: asyncio.Task[None] | None = None

    @property
    def up(self) -> bool:
        """Whether there is a connection that accepts messages."""
        return self._stream is not None and self._over is not None and not self._over.is_set()

    def open(self, stream: WebSocketStream) -> asyncio.Event:
        """Send over ``stream`` from now on. The returned event is set when the stream is of no more use."""
        self._stream, self._over = stream, asyncio.Event()
        stream.deliver(lambda _: None, self._over.set)  # the peer sends only pongs and a close frame on this stream
        return self._over

    def close(self) -> None:
        """Drop the connection and all queued messages."""
        if self._draining is not None:
            self._draining.cancel()
        self._draining = self._stream = self._over = None
        self._sequence = 0
        self._heartbeat = None
        self._queue.clear()
        self._queued_bytes = 0

    def put(self, message: RaftMessage) -> None:
        """Send a message now or queue it. If too much is queued, the connection is closed."""
        data = encode(message)
        if isinstance(message, AppendEntries) and not message.entries:
            self._heartbeat = data  # overtakes bulk data; only the newest heartbeat matters
        else:
            self._queue.append(data)
            self._queued_bytes += len(data)
        self._flush()
        if len(self._queue) > QUEUE_MESSAGES_MAX or self._queued_bytes > QUEUE_BYTES_MAX:
            self._give_up()

    def _flush(self) -> None:
        stream = self._stream
        try:
            while stream is not None and self._draining is None and (data := self._take()) is not None:
                stream.send(SEQUENCE.pack(self._sequence) + data)
                self._sequence += 1
                if not stream.writable:
                    self._draining = asyncio.create_task(self._drain(stream))
        except StreamEnded:
            self._give_up()

    def _take(self) -> bytes | None:
        if self._heartbeat is not None:
            data, self._heartbeat = self._heartbeat, None
            return data
        if not self._queue:
            return None
        data = self._queue.popleft()
        self._queued_bytes -= len(data)
        return data

    async def _drain(self, stream: WebSocketStream) -> None:
        try:
            await stream.drain()
            self._draining = None
            self._flush()
        except StreamEnded:
            self._give_up()
        except Exception:  # a bug; without this, messages would be queued and never sent
            log.exception("sending to a voter failed, so the connection ends")
            self._give_up()

    def _give_up(self) -> None:
        if self._over is not None:
            self._over.set()
