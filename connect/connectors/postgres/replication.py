"""A replication connection: it creates slots, streams committed changes from an LSN, and confirms LSNs."""

import asyncio
import struct
import time
from contextlib import suppress
from typing import Any, NamedTuple

import psycopg

from ...secrets import Secret
from ...tasks.source.resolution import PositionStop
from .connection import OPTIONS, SourceConnection, abort, connected
from .messages import EPOCH_US, as_lsn, position_of
from .position import NEW_COPY
from .retained_wal import RetainedWal

_KEEPALIVE, _STATUS = struct.Struct(">cqqb"), struct.Struct(">cqqqqb")
DATA_AT = 25
"""The offset of the payload in XLogData, after the type byte and three 64-bit fields."""
STATUS_S = 5.0
BYTES_MAX = 4 << 20
"""``receive`` returns no more messages once it has this many bytes."""


class Server(NamedTuple):
    """A server's system id, timeline and flushed LSN. LSNs of another system or an abandoned timeline do not apply."""

    system: str
    timeline: int
    flushed: int


class ReceivedMessages(NamedTuple):
    """Messages of pgoutput, and the keepalive that follows them."""

    messages: list[bytes]
    reached: int = 0  # all that was committed before this LSN has been sent; 0 without a keepalive
    wants_reply: bool = False
    starts: tuple[bytes, ...] = ()  # the LSN of each message, big-endian


class Replication:
    """A logical replication connection. It fails if the server is silent for ``timeout_s``."""

    def __init__(self, connection: psycopg.AsyncConnection[Any], timeout_s: float) -> None:
        self._session = SourceConnection(connection, timeout_s)
        self._connection = connection.pgconn
        self._timeout_s = timeout_s
        self._retained: RetainedWal | None = None  # None before the start
        self._stored = 0  # the LSN of the last committed position
        self._status_s = self._silent_s = 0.0

    @classmethod
    async def open(cls, url: Secret, timeout_s: float) -> "Replication":
        # A busy WAL sender replies after half of its own timeout.
        options = f"{OPTIONS} -c lock_timeout=0 -c statement_timeout=0 -c wal_sender_timeout={int(timeout_s * 1000)}"
        return cls(await connected(url, options, replication="database"), timeout_s)

    async def close(self) -> None:
        self._retained = None
        await self._session.aclose()

    def abort(self) -> None:
        """Break the connection at once. A pending ``receive`` fails."""
        abort(self._session.connection)

    async def identify(self) -> Server:
        system, timeline, flushed, _ = await self._session.row("IDENTIFY_SYSTEM")
        return Server(system, int(timeline), position_of(flushed))

    async def end_of_timeline(self, timeline: int, current: int) -> int | None:
        """Return the LSN at which the server left an earlier timeline, or None if that is not in its history."""
        result = (await self._session.execute(f"TIMELINE_HISTORY {current}")).pgresult
        assert result is not None
        lines = (line.split() for line in (result.get_value(0, 1) or b"").decode(errors="replace").splitlines())
        return next((position_of(line[1]) for line in lines if line[:1] == [str(timeline)]), None)

    async def enable_failover(self, slot: str) -> None:
        """Let standbys synchronize a slot. It needs PostgreSQL 17."""
        await self._session.execute(f'ALTER_REPLICATION_SLOT "{slot}" (FAILOVER true)')

    async def create_slot(self, name: str) -> None:
        """Create a logical replication slot. The server first waits for all open write transactions to end."""
        command = f'CREATE_REPLICATION_SLOT "{name}" LOGICAL pgoutput NOEXPORT_SNAPSHOT'
        await self._session.connection.execute(command.encode())

    async def start(self, slot: str, publication: str, position: int, retained: RetainedWal) -> None:
        """Start streaming the changes committed from an LSN on. Raises psycopg.Error, and TimeoutError."""
        connection, name = self._connection, publication.replace('"', '""').replace("'", "''")
        options = f"proto_version '1', publication_names '\"{name}\"'"
        connection.send_query(f'START_REPLICATION SLOT "{slot}" LOGICAL {as_lsn(position)} ({options})'.encode())
        while connection.is_busy():
            await self._wait(STATUS_S)
            connection.consume_input()
        result = connection.get_result()
        if result is not None and result.status != psycopg.pq.ExecStatus.COPY_BOTH:
            raise _error_of(result)
        self._stored, self._retained = position, retained
        retained.add(position)

    async def receive(self, count: int, wait_s: float) -> ReceivedMessages:
        """Return up to ``count`` messages, or none after ``wait_s``.

        Raises psycopg.Error, or TimeoutError once the server has been silent for ``timeout_s`` over several calls.
        """
        received = _arrived(self._connection, count)
        if not received.messages and not received.reached:
            await self._wait(wait_s)
            received = _arrived(self._connection, count)
        else:
            self._silent_s = 0.0
        if received.wants_reply or time.monotonic() - self._status_s > min(STATUS_S, self._timeout_s / 4):
            self.send_status(request_reply=not received.wants_reply)
        return received

    def confirm(self, position: int) -> None:
        """Confirm a stored LSN, so that the server may recycle the WAL before it once the standby has it too."""
        if self._retained is not None and position > self._stored:
            self._stored = position
            self._retained.add(position)
            with suppress(psycopg.OperationalError):  # ``receive`` raises it, too
                self.send_status(request_reply=False)

    def send_status(self, *, request_reply: bool) -> None:
        """Report the confirmed position. With ``request_reply``, the server replies with a keepalive."""
        if self._retained is not None:
            flushed = self._retained.confirmable()
            self._status_s = time.monotonic()
            now_us = time.time_ns() // 1000 - EPOCH_US
            self._connection.put_copy_data(_STATUS.pack(b"r", self._stored, flushed, flushed, now_us, request_reply))
            self._connection.flush()

    async def _wait(self, wait_s: float) -> None:
        """Wait up to ``wait_s`` for data. Raises TimeoutError once successive silent waits total ``timeout_s``."""
        loop, ready, socket = asyncio.get_running_loop(), asyncio.Event(), self._connection.socket
        wait_s = min(wait_s, self._timeout_s / 4)
        loop.add_reader(socket, ready.set)
        try:
            async with asyncio.timeout(wait_s):
                await ready.wait()
            self._silent_s = 0.0
        except TimeoutError:
            self._silent_s += wait_s
            if self._silent_s >= self._timeout_s:
                raise TimeoutError(f"PostgreSQL has sent no keepalive for {self._timeout_s:g} s") from None
        finally:
            loop.remove_reader(socket)


def _arrived(connection: Any, count: int) -> ReceivedMessages:
    messages: list[bytes] = []
    starts: list[bytes] = []
    has_read, total = False, 0
    while len(messages) < count and total < BYTES_MAX:
        size, data = connection.get_copy_data(1)
        if size > 0:
            raw = bytes(data)
            if raw[:1] != b"w":
                _, reached, _, wants_reply = _KEEPALIVE.unpack_from(raw)
                return ReceivedMessages(messages, reached, bool(wants_reply), tuple(starts))
            messages.append(raw[DATA_AT:])
            starts.append(raw[1:9])
            has_read, total = False, total + size
        elif size < 0:
            raise _error_of(connection.get_result())
        elif has_read:
            break
        else:
            connection.consume_input()  # does not wait
            has_read = True
    return ReceivedMessages(messages, starts=tuple(starts))


def _error_of(result: Any) -> Exception:
    """Return the exception for the result with which the server has refused or ended replication."""
    message = "" if result is None else result.error_message.decode(errors="replace").strip()
    state = None if result is None else result.error_field(psycopg.pq.DiagnosticField.SQLSTATE)
    if state == b"42704" and "publication" in message:
        return PositionStop(
            f"the server's WAL has changes from a time without the publication: {message.splitlines()[0]}",
            NEW_COPY,
        )
    if state == b"22021":  # character_not_in_repertoire, which the server would report at each attempt
        cause = f"the server's WAL has text that is not UTF-8: {' '.join(message.split()):.500}."
        return PositionStop(cause, NEW_COPY, advice="Correct that text in the table first.")
    return psycopg.OperationalError(message or "PostgreSQL has ended the replication")
