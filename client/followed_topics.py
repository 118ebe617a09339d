"""Keeps the state that is built from the records of small topics. Each read fetches only the new records."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

from ottla.log.model import TopicId

from .client import Client
from .errors import TopicNotFound
from .records import ConsumerRecord

KEPT_MAX = 200
KEPT_S = 600.0
"""A topic that was not read for this long is read from its beginning again."""
READING: dict[str, Any] = {"max_wait_ms": 20}


class _Seen[StateT]:
    """The state built from a topic's records so far. ``ends`` has the next offset to read in each partition."""

    def __init__(self, topic_id: TopicId | None, state: StateT) -> None:
        self.topic_id = topic_id
        self.state = state
        self.ends: dict[int, int] = {}
        self.at_s = 0.0
        self.reading = asyncio.Lock()


class FollowedTopics:
    """Caches the state built from each recently read topic, so that the next request reads only new records."""

    def __init__(self, kept_max: int = KEPT_MAX) -> None:
        self._kept_max = kept_max
        self._seen: OrderedDict[str, _Seen[Any]] = OrderedDict()

    async def read[StateT](
        self,
        client: Client,
        topic: str,
        begin: Callable[[], StateT],
        take: Callable[[StateT, ConsumerRecord[bytes, bytes]], None],
    ) -> StateT:
        """Read a topic's new records into its cached state, and return that state. Raises OttlaError.

        ``begin`` creates the empty state, and ``take`` applies one record to it. A missing topic counts as empty.
        """
        try:
            topic_id = (await client.cluster.current_topic(topic)).topic_id
        except TopicNotFound:
            self.forget(topic)
            return begin()
        seen, now_s = self._seen.get(topic), asyncio.get_running_loop().time()
        if seen is None or seen.topic_id != topic_id or now_s - seen.at_s > KEPT_S:
            seen = self._seen[topic] = _Seen(topic_id, begin())
        seen.at_s = now_s
        self._seen.move_to_end(topic)
        if len(self._seen) > self._kept_max:
            self._seen.popitem(last=False)
        async with seen.reading, client.consumer(topic, **READING) as consumer:
            for partition, offset in seen.ends.items():
                await consumer.seek(topic, partition, offset)
            async for record in consumer.read_to_end():
                take(seen.state, record)
                seen.ends[record.partition] = record.offset + 1
        state: StateT = seen.state
        return state

    def forget(self, topic: str) -> None:
        """Drop a topic's cached state, so that the next read starts from its beginning."""
        self._seen.pop(topic, None)
