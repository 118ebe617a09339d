"""Writes the audit log: each line to the node's own log, and to the topic ``__audit`` as a client of the cluster."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import chain
from typing import TYPE_CHECKING

import msgspec
import structlog

from ottla.broker.errors import ApiError
from ottla.common.errors import OttlaError
from ottla.log.model import BrokerId
from ottla.protocol.message import AUDIT_TOPIC

from ..security.audit import WAITING_MAX, Audit, AuditLine

if TYPE_CHECKING:
    from ottla.client.producer import Producer

log = structlog.get_logger(__name__)

AT_ONCE = 100
PAUSE_S = 0.1
"""The pause after a full batch of AT_ONCE lines, so that a flood of lines leaves the node time for its clients."""
RETRY_S = 5.0
TEXT_MAX, VALUES_CHARACTERS = 2_000, 4_000
"""A longer name or value is cut, and further values continue in another line, so that each line fits into a record."""


def _cut(text: str) -> str:
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}..."


def _value_pieces(line: AuditLine) -> Iterator[tuple[dict[str, object], dict[str, object]]]:
    """Yield the old and new values of a line in at least one piece."""
    old, new, size = dict[str, object](), dict[str, object](), 0
    for key in chain(line.old, (key for key in line.new if key not in line.old)):
        if size > VALUES_CHARACTERS:
            yield old, new
            old, new, size = {}, {}, 0
        name = _cut(key) if isinstance(key, str) else f"{key[0]}-{key[1]}"
        for piece, values in ((old, line.old), (new, line.new)):
            if key in values:
                piece[name] = _cut(value) if isinstance(value := values[key], str) else value
                size += len(name) + len(str(piece[name]))
    yield old, new


class AuditWriter:
    """The writer of the audit log.

    ``create_topic`` creates the topic if it is missing, and ``producer`` returns the node's own producer.
    ``has_topic`` returns whether the lines are also written to the topic.
    """

    def __init__(
        self,
        audit: Audit,
        node_id: BrokerId,
        has_topic: Callable[[], bool],
        create_topic: Callable[[], Awaitable[object]],
        producer: "Callable[[], Awaitable[Producer]]",
    ) -> None:
        self._audit = audit
        self._node_id = node_id
        self._has_topic = has_topic
        self._create_topic = create_topic
        self._producer = producer
        self._is_created = False
        self._unstored: asyncio.Queue[dict[str, object]] = asyncio.Queue(WAITING_MAX)  # logged, but not in the topic

    async def run(self) -> None:
        """Write audit lines to the node's log and the audit topic. If the topic's queue is full, only log them."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._store_forever(), name="audit-topic")
            while True:
                lines = await self._audit.take(AT_ONCE)
                for number, document in enumerate(chain.from_iterable(map(self._documents, lines)), 1):
                    log.info("audit", **document)
                    if self._unstored.full():
                        self._audit.dropped += 1
                    else:
                        self._unstored.put_nowait(document)
                    if not number % AT_ONCE:
                        await asyncio.sleep(PAUSE_S)

    async def _store_forever(self) -> None:
        while True:
            documents = [await self._unstored.get()]
            documents += [self._unstored.get_nowait() for _ in range(min(AT_ONCE - 1, self._unstored.qsize()))]
            try:
                await self._store(documents)
            except asyncio.CancelledError:
                hint = "The node stops, so these last audit lines may be only in this log."
                log.info("audit.not_stored", lines=len(documents) + self._unstored.qsize(), hint=hint)
                raise

    async def _store(self, documents: Sequence[dict[str, object]]) -> None:
        while self._has_topic():
            if await self._is_stored(documents):
                return
            await asyncio.sleep(RETRY_S)

    def _documents(self, line: AuditLine) -> Iterator[dict[str, object]]:
        time = datetime.fromtimestamp(line.time_ms / 1000, UTC).isoformat(timespec="milliseconds")
        found = {"time": time.replace("+00:00", "Z"), "by_node": self._node_id, "user": line.principal}
        left_out = ("time_ms", "principal", "subject")
        found |= {name: value for name, value in line._asdict().items() if name not in left_out}
        for old, new in _value_pieces(line):
            found |= {"resource": _cut(line.resource), "old": old, "new": new}
            yield {name: value for name, value in found.items() if value not in ("", {})}

    async def _is_stored(self, documents: Iterable[dict[str, object]]) -> bool:
        try:
            if not self._is_created:
                await self._create_topic()
                self._is_created = True
            producer = await self._producer()
            values = map(msgspec.json.encode, documents)
            await asyncio.gather(*(producer.send(AUDIT_TOPIC, value) for value in values))
        except (OttlaError, ApiError) as error:
            log.warning("audit.not_stored", problem=str(error))
            return False
        return True

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield "ottla_audit_dropped", "Audit log lines dropped", float(self._audit.dropped)
