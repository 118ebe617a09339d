"""Streams store changes as server-sent events. They are read from changelogs, so any worker can serve any key."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web

from ottla.client import Client, OttlaError
from ottla.client.spi.http import write_while_read

from ..errors import StoreUnreadable
from ..state.changelog import ClusterChangelogs
from ..state.store import EntryChange, StoreSpec
from .service import QueryResult, Span
from .texts import shown, to_json

EVENTS = "text/event-stream"
HEADERS = {"content-type": EVENTS, "cache-control": "no-store", "x-accel-buffering": "no"}
"""Without ``x-accel-buffering``, nginx holds events back until its buffer is full."""
STREAMS_MAX = 200
KEEP_ALIVE_S = 15.0
"""How often an idle stream gets a comment, which shows proxies and the client that it is alive."""
STALL_S = 15.0
"""A client that accepts nothing for so long is disconnected."""
CHANGES_AT_ONCE = 2_000


def wants_events(request: web.Request) -> bool:
    """Whether the request's ``accept`` header asks for server-sent events."""
    return EVENTS in request.headers.get("accept", "")


class _Reader:
    """The unsent changes of one client's event stream. Only the newest value of each key is kept."""

    def __init__(self, spans: Sequence[Span]) -> None:
        self._spans = spans
        self._changed: dict[bytes, bytes | None] = {}
        self._has_changes = asyncio.Event()
        self.error: OttlaError | None = None

    def wants(self, key: bytes) -> bool:
        return any(begin <= key and (end is None or key < end) for begin, end in self._spans)

    def take(self, changes: Iterable[EntryChange]) -> None:
        """Queue the changes whose keys are in this reader's spans."""
        for key, value in changes:
            if key is not None and self.wants(key):
                self._changed.pop(key, None)  # the newest change comes last
                self._changed[key] = value
        if self._changed:
            self._has_changes.set()

    def take_present(self, entries: Iterable[EntryChange]) -> None:
        """Queue the entries of the initial query, except for keys with a queued change, which may be newer."""
        self.take([(key, value) for key, value in entries if key not in self._changed])

    def end(self, error: OttlaError) -> None:
        """End the event stream. ``error`` is reported to the client in the last event."""
        self.error = error
        self._has_changes.set()

    async def next_block(self, spec: StoreSpec) -> bytes:
        """Wait for changes, and encode them as events. After a timeout or a decoding error, return an SSE comment."""
        try:
            async with asyncio.timeout(KEEP_ALIVE_S):
                await self._has_changes.wait()
        except TimeoutError:
            return b": still here\n\n"
        self._has_changes.clear()
        changes, self._changed = self._changed, {}
        try:
            return b"".join(b"data: " + to_json(_document(spec, *change)) + b"\n\n" for change in changes.items())
        except StoreUnreadable as error:
            self.end(error)
            return b": the store is unreadable\n\n"

    def last_block(self) -> bytes:
        assert self.error is not None
        return b"event: error\ndata: " + to_json({"code": self.error.code, "detail": str(self.error)}) + b"\n\n"


def _document(spec: StoreSpec, encoded_key: bytes, data: bytes | None) -> dict[str, Any]:
    """Return the JSON document of the server-sent event for a changelog record. ``data`` is None for a deletion."""
    key, value = spec.read_key(encoded_key), None if data is None else spec.read_value(encoded_key, data)
    if spec.grouped is not None:
        return {name: shown(each) for name, each in spec.grouped.changed(key, value).items()}
    return {"key": shown(key), "value": shown(None if value is None else spec.result(value))}


class _Feed:
    """Reads a changelog from its current end on, for all readers of one store."""

    def __init__(self, client: Client, changelog: str) -> None:
        self.readers: set[_Reader] = set()
        self.positions: dict[int, int] = {}  # by partition: the readers get the records from here on
        self.has_begun: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.running = asyncio.create_task(self._run(client, changelog))

    async def _run(self, client: Client, changelog: str) -> None:
        try:
            async with client.consumer(changelog) as consumer:
                self.positions = await consumer.end_offsets()
                for number, end in self.positions.items():
                    await consumer.seek(changelog, number, end)
                self.has_begun.set_result(None)
                async for records in consumer.batches(CHANGES_AT_ONCE, max_wait=0):
                    changes = [(record.key, record.value) for record in records]
                    self.positions.update({record.partition: record.offset + 1 for record in records})
                    for reader in self.readers:
                        reader.take(changes)
        except OttlaError as error:
            for reader in self.readers:
                reader.end(error)
        finally:
            if not self.has_begun.done():
                self.has_begun.set_result(None)


class Events:
    """Serves a worker's server-sent event streams. All clients of one store share one reader of its changelog."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._feeds: dict[str, _Feed] = {}  # by changelog

    async def send(
        self,
        request: web.Request,
        spec: StoreSpec,
        spans: Sequence[Span],
        present: Callable[[], Awaitable[QueryResult]] | None = None,
    ) -> web.StreamResponse:
        """Stream the changes of the keys in ``spans`` as events. ``present`` returns the entries to send first."""
        if sum(len(feed.readers) for feed in self._feeds.values()) >= STREAMS_MAX:
            raise OttlaError("this worker has reached its limit of event streams.", code="OTTLA-TOO-MANY-STREAMS")
        response = web.StreamResponse(headers=HEADERS)
        async with self._reader(spec.changelog, spans) as reader:
            if present is not None:
                ends = dict(self._feeds[spec.changelog].positions)
                reader.take_present(await self._caught_up(spec.changelog, await present(), ends, reader))
            await response.prepare(request)
            try:
                while reader.error is None:
                    await write_while_read(request, response, await reader.next_block(spec), STALL_S)
                await write_while_read(request, response, reader.last_block(), STALL_S)
            except ConnectionError:
                pass  # the client has left
            except TimeoutError:  # it accepts nothing
                if request.transport is not None:
                    request.transport.abort()
        return response

    async def _caught_up(
        self, changelog: str, found: QueryResult, ends: Mapping[int, int], reader: _Reader
    ) -> list[EntryChange]:
        """Return the entries of a query with the changes up to ``ends``, where the reader's own changes begin.

        A standby may be behind that, and so may a worker that has not yet got the response to its commit.
        """
        entries: dict[bytes, bytes | None] = dict(found.entries)
        changelogs = ClusterChangelogs(self._client)
        for number, position in found.positions.items():
            async for _, changes in changelogs.read(changelog, number, position, ends.get(number, 0)):
                entries.update({key: value for key, value in changes if key is not None and reader.wants(key)})
        return [(key, value) for key, value in entries.items() if value is not None]

    @asynccontextmanager
    async def _reader(self, changelog: str, spans: Sequence[Span]) -> AsyncIterator[_Reader]:
        feed = self._feeds.get(changelog)
        if feed is None or feed.running.done():
            feed = self._feeds[changelog] = _Feed(self._client, changelog)
        reader = _Reader(spans)
        feed.readers.add(reader)
        try:
            await asyncio.shield(feed.has_begun)
            yield reader
        finally:
            feed.readers.discard(reader)
            if not feed.readers:
                feed.running.cancel()
