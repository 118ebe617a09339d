"""Replays a topic from its beginning, and then follows it."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

import msgspec

from ottla.client import Client, OttlaError, TombstonesMissed

log = logging.getLogger("ottla.connect")

PAUSE_S = 1.0

Replay = Callable[[str, Any, int], None]
"""Gets the key of a record, its value from JSON, and its offset."""


class TopicReader:
    """Follows a topic, passing its JSON records to ``replay`` and skipping others. Calls ``changed`` per batch."""

    def __init__(self, client: Client, topic: str, replay: Replay, changed: Callable[[], None]) -> None:
        self._client = client
        self._topic = topic
        self._replay = replay
        self._changed = changed
        self._ends: dict[int, int] = {}  # the next offset of each partition
        self._moved = asyncio.Event()
        self.is_ready = False

    async def run(self) -> None:
        """Replay the topic to its end, set ``is_ready``, and then follow it until cancelled."""
        while True:
            try:
                async with self._client.consumer(self._topic) as consumer:
                    for partition, offset in self._ends.items():
                        await consumer.seek(self._topic, partition, offset)
                    async for record in consumer.read_to_end():
                        self._replay_record(record)
                    self.is_ready = True
                    self._notify()
                    async for batch in consumer.batches(1_000, 0):
                        for record in batch:
                            self._replay_record(record)
                        self._notify()
            except TombstonesMissed as error:
                error.hint = "Start the worker again, which then reads the topic from its beginning."
                raise
            except OttlaError as error:
                log.warning("%s cannot be read: %s", self._topic, error)
                if error.code == "OTTLA-OFFSET-OUT-OF-RANGE":  # the log was truncated: read it from its beginning
                    self._ends.clear()
            await asyncio.sleep(PAUSE_S)

    def _replay_record(self, record: Any) -> None:
        self._ends[record.partition] = record.offset + 1
        replay(self._replay, record)

    def _notify(self) -> None:
        self._moved.set()
        self._moved = asyncio.Event()
        self._changed()

    async def reached(self, partition: int, offset: int) -> None:
        """Wait until the record at ``offset`` of ``partition`` was replayed."""
        while self._ends.get(partition, 0) <= offset:
            await self._moved.wait()


def replay(into: Replay, record: Any) -> None:
    """Call ``into`` with a record's key, JSON value and offset. Keyless and invalid records are skipped."""
    if record.key is None:
        return
    try:
        value = None if record.value is None else msgspec.json.decode(record.value)
        into(record.key.decode(), value, record.offset)
    except (ValueError, KeyError, TypeError) as error:
        log.warning("%s:%d has an unknown record: %r", record.topic, record.offset, error)
