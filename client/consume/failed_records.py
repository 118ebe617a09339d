"""Decides what follows a failed call of a consumer's handler: a retry, a dead letter, or the end of ``run``.

A record that waits for its retry is back in the fetch buffer, and its partition is deferred there. So the partition
keeps its order, the other partitions continue, and neither a rebalance nor a stop waits for the delay. The attempts are
counted in memory, for the first unfinished record of each partition.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Any, Protocol

from ottla.common.dead_letters import PER_TOPIC, queue_topic
from ottla.log.model import Offset, TopicPartition
from ottla.protocol.jobs import DEAD_LETTER_HEADER, INCOMPLETE_HEADER

from ..cluster.metadata import Cluster
from ..errors import ConfigError, RecordTooLarge
from ..runtime.retries import Reject, Retry, RetryPolicy, counts, reason_of
from ..serializers import UndecodableRecord
from .fetcher import Fetcher
from .unfinished_records import Delivery, Key, Record, UnfinishedRecords, first_offsets

log = logging.getLogger("ottla.client")

REASON_CHARS_MAX = 1_000

Item = Record | list[Record]
"""The argument of a handler."""


def name_of(item: Item) -> str:
    """Return how the log names a record, or a list by its first record."""
    if not item:  # its handler has emptied it
        return "A list"
    first = item[0] if isinstance(item, list) else item
    where = f"{first.topic}-{first.partition} at offset {first.offset}"
    return f"The list that begins in {where}" if isinstance(item, list) and len(item) > 1 else f"The record {where}"


def check_dead_letters(given: object) -> None:
    """Raise ConfigError unless ``given`` is valid as the argument ``dead_letters``."""
    if given is not None and not (isinstance(given, str) and given and (given == PER_TOPIC or "*" not in given)):
        raise ConfigError(
            f"dead_letters is {given!r:.100}.", hint=f'Name a topic, or give "{PER_TOPIC}" for dlq.TOPIC.'
        )


class DeadLetterProducer(Protocol):
    """The part of a producer that writes dead letters."""

    async def send(self, topic: str, value: bytes | None, key: bytes | None, headers: Any) -> object: ...

    async def _close(self, timeout_s: float) -> None: ...


class FailingConsumer(Protocol):
    """The part of a consumer's interface that FailedRecords uses."""

    _group: str | None
    _cluster: Cluster
    _fetcher: Fetcher
    _unfinished: UnfinishedRecords
    _new_producer: Callable[[], DeadLetterProducer]

    def _read_topics(self) -> Iterable[str]: ...

    def _would_read(self, topic: str) -> bool: ...

    async def _require_writing(self, topics: Collection[str]) -> None: ...


class FailedRecords:
    """The retries and dead letters of one call of ``run``. Only ``list_size`` may be called outside the event loop."""

    def __init__(self, consumer: FailingConsumer, policy: RetryPolicy, dead_letters: str | None) -> None:
        self._consumer = consumer
        self._fetcher = consumer._fetcher
        self._policy = policy
        self._dead_letters = dead_letters
        self._producer: DeadLetterProducer | None = None
        self._attempts: dict[Key, tuple[int, int]] = {}  # the offset that has failed, and its used attempts
        self._alone_until: dict[Key, int] = {}  # the last offsets of a failed list
        self._delays: dict[TopicPartition, asyncio.TimerHandle] = {}

    def list_size(self, batch: int, records: list[Record], begin: int) -> int:
        """Return the length of the list that begins at ``records[begin]``. Those of a failed list come one by one."""
        if alone := self._alone_until:
            for count, record in enumerate(records[begin : begin + batch]):
                if record.offset <= alone.get(record[:2], -1):
                    return count or 1
        return batch

    async def recover(
        self, delivery: Delivery, item: Item | None, error: Exception, release: Callable[[], None]
    ) -> bool:
        """Treat the failure of a call, or without an ``item`` that of decoding. ``release`` ends the delivery.

        Returns False if the error must end the run. Raises OttlaError if a dead letter cannot be written.
        """
        if item is None:
            if not isinstance(error, UndecodableRecord) or self._dead_letters is None:
                return False
            return await self._give_up(delivery, (error.topic, error.partition, error.offset), error, 1)
        if self._policy.attempts is None and not isinstance(error, Retry):
            return False
        records = delivery.shown if isinstance(item, list) else [item]  # the handler may have changed its list
        name = name_of(records)
        if delivery.finished == delivery.delivered:
            log.error("%s was committed, and then its handler failed.", name, exc_info=error)
            return True
        firsts = first_offsets(records)
        attempt = 1 + max(self._used_attempts(key, offset) for key, offset in firsts.items())
        delay_s = self._policy.delay_s(error, attempt, self._consumer._cluster.rng.random())
        if len(records) > 1 and (delay_s is None or not isinstance(error, Retry)):
            log.warning("%s has failed, so its records are tried one by one: %s", name, reason_of(error))
            self._alone_until = self._alone_until | {record[:2]: record.offset for record in records}
            return True
        if delay_s is None:
            return self._dead_letters is not None and await self._give_up(delivery, records[0][:3], error, attempt)
        if not isinstance(error, Retry):
            log.error(
                "%s has failed in attempt %d, and is tried again in %.3g s.", name, attempt, delay_s, exc_info=error
            )
        release()
        for key, offset in firsts.items():
            self._attempts[key] = offset, attempt if counts(error) else attempt - 1
            self._delay(TopicPartition(*key), delay_s)
        return True

    def _used_attempts(self, key: Key, offset: int) -> int:
        failed, count = self._attempts.get(key, (offset, 0))
        return count if failed == offset else 0

    def _delay(self, key: TopicPartition, delay_s: float) -> None:
        if not self._fetcher.read_ahead.is_deferred(key):  # another worker has it if it was lost and assigned again
            self._fetcher.read_ahead.defer(key)
            self._delays[key] = asyncio.get_running_loop().call_later(delay_s, self._resume, key)

    def _resume(self, key: TopicPartition) -> None:
        self._delays.pop(key).cancel()
        self._fetcher.read_ahead.end_deferral(key)

    def resume_all(self) -> None:
        """End all delays, because the run ends."""
        for key in list(self._delays):
            self._resume(key)

    # --- dead letters -------------------------------------------------------------------------------------------------

    async def _give_up(self, delivery: Delivery, place: tuple[str, int, int], error: Exception, attempts: int) -> bool:
        """Write the dead letter of the record at ``place``, and then finish that record."""
        found = [(index, record) for index, record in enumerate(delivery.records) if record[:3] == place]
        if not found:
            return False
        [(index, stored)] = found
        partition = self._fetcher.partitions.get(TopicPartition(*stored[:2]))
        delivery.delivered = index + 1
        topic = await self._write(stored, reason_of(error), attempts)
        cause = None if isinstance(error, Reject | Retry) else error
        log.error("%s is a dead letter in %s: %s", name_of(stored), topic, reason_of(error), exc_info=cause)
        delivery.acknowledge()
        self._attempts.pop(stored[:2], None)
        if partition is not None and partition is self._fetcher.partitions.get(partition.key):
            # The abort of a transaction seeks back to ``restart_at``, and may have done so already.
            partition.restart_at = after = Offset(stored.offset + 1)
            if partition.position == stored.offset and not delivery.has(index):
                self._consumer._unfinished.seek(partition, after)
        return True

    async def check(self) -> None:
        """Raise ConfigError or NotAuthorized now, if the first dead letter of a present topic would cause them."""
        if self._dead_letters is not None:
            await self._consumer._require_writing({self._topic_for(topic) for topic in self._consumer._read_topics()})

    def _topic_for(self, origin: str) -> str:
        topic = queue_topic(origin) if self._dead_letters == PER_TOPIC else str(self._dead_letters)
        if self._consumer._would_read(topic):
            hint = "Give dead_letters a topic that this consumer does not read."
            raise ConfigError(f"the dead letters in {topic} would be read again for ever.", hint=hint)
        return topic

    async def _write(self, record: Record, reason: str, attempts: int) -> str:
        topic = self._topic_for(record.topic)
        about = {
            "topic": record.topic,
            "partition": record.partition,
            "offset": record.offset,
            "group": self._consumer._group or "",
            "delivery.count": attempts,
            "message": reason[:REASON_CHARS_MAX],
        }
        headers = [(DEAD_LETTER_HEADER + name, str(it).encode(errors="replace")) for name, it in about.items()]
        if self._producer is None:
            self._producer = self._consumer._new_producer()
        with suppress(RecordTooLarge):
            await self._producer.send(topic, record.value, record.key, [*record.headers, *headers])
            return topic
        await self._producer.send(topic, None, None, [*headers, (INCOMPLETE_HEADER, b"true")])
        return topic

    async def close(self) -> None:
        """Close the producer. A dead letter that is not acknowledged yet has not finished its record."""
        if self._producer is not None:
            await self._producer._close(0.0)
