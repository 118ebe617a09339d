"""Records in the worker registry that an application has stopped with an error, and removes that record."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import msgspec

from ottla.client import Client, OttlaError
from ottla.client.spi.cluster import group_if_any

from ..dsl.topology import Topology
from .announcer import create_registry
from .entries import FAILURE, PROGRAM, SUFFIX, WorkerFailure
from .reader import read_snapshot
from .topologies import program_of

log = logging.getLogger("ottla.streams")

RECORD_S = 10.0
ERROR_CHARS_MAX = 2_000


@asynccontextmanager
async def failure_recorded(
    client: Client, graph: Topology, worker: Callable[[], str], has_started: Callable[[], bool]
) -> AsyncIterator[None]:
    """Record an error that ends the block, unless other workers still run the application."""
    try:
        yield
    except Exception as error:
        code, text = (error.code, str(error)) if isinstance(error, OttlaError) else ("", repr(error))
        text = text[:ERROR_CHARS_MAX].encode(errors="replace").decode()
        failure = WorkerFailure(text, code, worker(), client.cluster.time.now_ms())
        try:
            async with asyncio.timeout(RECORD_S):
                await _record(client, graph, failure, has_started=has_started())
        except (OttlaError, TimeoutError) as problem:  # the worker must stop with its own error
            log.info("The worker registry of %s lacks the error: %r", graph.app, problem)
        raise


async def _record(client: Client, graph: Topology, failure: WorkerFailure, *, has_started: bool) -> None:
    topic, registry = graph.app + SUFFIX, await read_snapshot(client, graph.app)
    if not registry.program and not has_started:  # a first start that is refused leaves nothing behind
        return
    # Each worker removes its entry before it looks, so of several that fail together, the last one sees no other.
    if any(each.worker != failure.worker for each in registry.running(await group_if_any(client.admin, graph.app))):
        return
    await create_registry(client, topic)
    async with client.producer(linger_ms=0) as producer:
        if has_started:  # the first record may have failed before the announcer has written the topology
            await producer.send(topic, msgspec.json.encode(program_of(graph)), key=PROGRAM)
        await producer.send(topic, msgspec.json.encode(failure), key=FAILURE)


async def clear_failure(client: Client, app: str) -> None:
    """Remove the record of an application's failure. Raises OttlaError."""
    async with client.producer(linger_ms=0) as producer:
        await producer.send(app + SUFFIX, None, key=FAILURE)
