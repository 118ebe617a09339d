"""Streams an HTTP response no faster than the client reads it. Used by the HTTP servers of nodes and workers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web

from ottla.wire.traffic import sent_bytes

CHUNK_BYTES = 64 << 10


async def write_while_read(request: web.Request, response: web.StreamResponse, data: bytes, stall_s: float) -> None:
    """Write in chunks. Raises TimeoutError if the client accepts nothing for ``stall_s``, and ConnectionError."""
    async with _while_read(request, stall_s):
        for start in range(0, len(data), CHUNK_BYTES):
            await response.write(data[start : start + CHUNK_BYTES])


async def drain_while_read(request: web.Request, stall_s: float) -> None:
    """Wait until the connection accepts more data. Raises as ``write_while_read`` does."""
    async with _while_read(request, stall_s):
        await request.writer.drain()


@asynccontextmanager
async def _while_read(request: web.Request, stall_s: float) -> AsyncIterator[None]:
    """Raise TimeoutError from the block if the client accepts nothing for ``stall_s``.

    Progress is measured in sent bytes. A socket becomes writable again only when a large part of its buffer is sent,
    which can take a slow reader longer than ``stall_s``.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def check(before: int | None) -> None:
        nonlocal timer
        sent = sent_bytes(request.transport)
        if sent == before:
            timeout.reschedule(0)
        else:
            timer = loop.call_later(stall_s, check, sent)

    async with asyncio.timeout(None) as timeout:
        timer = loop.call_later(min(1.0, stall_s), check, None)  # most writes end before
        try:
            yield
        finally:
            timer.cancel()
