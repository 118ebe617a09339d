"""Copies the file of a task from the worker that has it, while that one works on."""

import asyncio
import logging
import os
from collections.abc import Callable, Mapping
from pathlib import Path

import aiohttp
from aiohttp import web

from ottla.client import OttlaError
from ottla.client.cluster.streamed_responses import write_while_read
from ottla.client.cluster.worker_port import Peer

from .task_file import TaskFile

log = logging.getLogger("ottla.streams")

PATH = "/internal/copies/"
CHUNK = 1 << 20
STALL_S = 15.0
"""A copy ends if nothing comes, or nothing is accepted, for so long."""
LIMITS = aiohttp.ClientTimeout(total=None, connect=5.0, sock_read=STALL_S)


def copy_route(file_of: Callable[[str, int], TaskFile | None]) -> web.RouteDef:
    """Return the route that sends the file of a task, which ``file_of`` returns if this worker has it."""

    async def send(request: web.Request) -> web.StreamResponse:
        unit, number = request.match_info["unit"], request.match_info["number"]
        file = file_of(unit, int(number))
        if file is not None:
            await file.catch_up()
            file = file_of(unit, int(number))  # unless the task has ended meanwhile
        if file is None:
            raise OttlaError(f"this worker does not have the stores of {unit}-{number}.", code="OTTLA-NOT-FOUND")
        response = web.StreamResponse()
        # Closing another handle of the file ends SQLite's lock on it. Nobody else uses this worker's directory.
        with file.at_rest() as is_at_rest, file.path.open("rb") as source:
            response.content_length = os.fstat(source.fileno()).st_size
            await response.prepare(request)
            while chunk := await asyncio.to_thread(source.read, CHUNK):
                if not is_at_rest():
                    raise ConnectionError("the task has ended")  # the other side notices that something is missing
                await write_while_read(request, response, chunk, STALL_S)
        return response

    return web.get(PATH + "{unit}/{number:[0-9]+}", send)


async def fetch_copy(
    session: aiohttp.ClientSession, peer: Peer, task: tuple[str, int], to: Path, headers: Mapping[str, str]
) -> bool:
    """Copy the file of a task from another worker. Returns whether that was possible.

    ``headers`` log this worker in.
    """
    try:
        async with session.get(
            f"{peer.url}{PATH}{task[0]}/{task[1]}", ssl=peer.tls, headers=headers, timeout=LIMITS, read_bufsize=CHUNK
        ) as response:
            if response.status != 200:
                return False
            to.parent.mkdir(0o700, exist_ok=True)
            to.touch(0o600)
            with to.open("wb") as target:
                async for chunk in response.content.iter_any():
                    await asyncio.to_thread(target.write, chunk)
        return True
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        log.info(
            "The stores of %s-%d were not copied from %s, but are read from the cluster: %s", *task, peer.url, error
        )
        return False
