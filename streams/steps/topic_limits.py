"""The limits of the topics that an application writes to, so that it sends no record that a broker refuses.

A refused batch would end the worker again after each restart, without showing which record is at fault. So steps check
their records first. A record fails in its step if it is too large, or has no key for a compacted topic. If the topic
does not accept a record's time, the record gets the wall clock as its timestamp, and its event time in a header.
Readers of repartition topics restore the event time from that header.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, NamedTuple

from ottla.client import Client, OttlaError, RecordTooLarge, TopicNotFound, TransactionAborted
from ottla.client.spi.records import (
    MAX_MESSAGE_BYTES,
    TEN_DIGITS,
    Unframed,
    content_size,
    header_list,
    header_size,
    smallest_batch_bytes,
    timestamp_error,
)

from ..rows import Headers, InputBatch, Rows
from .output_formats import OutputFormats

log = logging.getLogger("ottla.streams")

TIMESTAMP = "ottla.streams.timestamp"
"""The header with the event time of a record that has another timestamp, in milliseconds as decimal text."""
REPARTITION_TIMESTAMP = "ottla.streams.repartition.timestamp"
"""The same in a repartition topic. It is the last header, and no step sees it."""
NO_LIMIT_MS = (1 << 63) - 1
LAST_MS = 253_402_300_799_999
"""The end of the year 9999."""
MARGIN_MS = 60_000
"""The allowance for the difference to the broker's clock, and for the time until a record arrives there."""
SCHEMA_ID_BYTES = 16
"""The allowance for the id of a schema that the producer adds later."""
REFRESH_S = 30.0
REFUSALS = ("OTTLA-INVALID-TIMESTAMP", "OTTLA-INVALID-RECORD", RecordTooLarge.code)
BROKER_DEFAULTS = {
    "log.message.timestamp.after.max.ms": "message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms": "message.timestamp.before.max.ms",
    "log.message.timestamp.type": "message.timestamp.type",
    "log.cleanup.policy": "cleanup.policy",
    "message.max.bytes": "max.message.bytes",
}
"""The settings of a broker that are the defaults of the topic settings in ``RecordLimits``."""


class RecordLimits(NamedTuple):
    """The limits that a topic puts on records."""

    after_max_ms: int = 3_600_000
    before_max_ms: int = NO_LIMIT_MS
    is_log_append_time: bool = False
    max_message_bytes: int = MAX_MESSAGE_BYTES
    is_compacted: bool = False

    @classmethod
    def of(cls, config: Mapping[str, Any]) -> "RecordLimits":
        """Return the limits of a topic with these settings. Raises ValueError."""
        default, policy = cls(), str(config.get("cleanup.policy", "delete"))
        return cls(
            int(config.get("message.timestamp.after.max.ms", default.after_max_ms)),
            int(config.get("message.timestamp.before.max.ms", default.before_max_ms)),
            config.get("message.timestamp.type") == "LogAppendTime",
            int(config.get("max.message.bytes", default.max_message_bytes)),
            "compact" in policy,
        )

    def safe_times(self, now_ms: int) -> tuple[int, int]:
        """Return the first and the last timestamp that the broker will accept, even with a slightly different clock."""
        if self.is_log_append_time:
            return 0, LAST_MS
        before_ms, after_ms = (most - min(MARGIN_MS, most // 2) for most in (self.before_max_ms, self.after_max_ms))
        return max(0, now_ms - before_ms), min(LAST_MS, now_ms + after_ms)

    def accepts_time(self, time_ms: int, now_ms: int) -> bool:
        first_ms, last_ms = self.safe_times(now_ms)
        return timestamp_error(time_ms) is None and first_ms <= time_ms <= last_ms

    def check_size(self, key: bytes | None, value: bytes | None, headers: Headers) -> None:
        """Check a record as the producer does. Raises RecordTooLarge, and TypeError for what is not bytes."""
        size = content_size(key, "key") + content_size(value, "value") + _headers_bytes(headers)
        size += SCHEMA_ID_BYTES * ((type(key) is Unframed) + (type(value) is Unframed))
        if smallest_batch_bytes(size) > self.max_message_bytes:
            raise RecordTooLarge(size, self.max_message_bytes)

    def accepts_all(self, rows: Rows, now_ms: int) -> bool:
        """Return True if the topic is certain to accept all encoded rows. Otherwise each row must be checked."""
        keys, values, times, headers = rows[:4]
        first_ms, last_ms = self.safe_times(now_ms)
        try:
            if type(sum(times)) is not int or min(times) < max(first_ms, TEN_DIGITS.stop) or max(times) > last_ms:
                return False
            size = _largest(keys) + _largest(values) + (_headers_bound(headers) if any(headers) else 0)
        except TypeError, ValueError:
            return False
        is_small = smallest_batch_bytes(size + 2 * SCHEMA_ID_BYTES) <= self.max_message_bytes
        return is_small and not (self.is_compacted and None in keys)


def _largest(column: Sequence[Any]) -> int:
    kinds = set(map(type, column))
    if not kinds <= {bytes, Unframed, type(None)}:
        raise TypeError("not bytes")
    return max(map(len, filter(None, column) if type(None) in kinds else column), default=0)


def _headers_bound(column: Sequence[Headers]) -> int:
    """Return an upper bound for the size of any one record's headers. Invalid headers raise TypeError or ValueError."""
    every = list(chain.from_iterable(column))
    name_bytes = max(header_size(name, None) for name in dict(every))
    return max(map(len, column)) * (name_bytes + _largest(list(map(itemgetter(1), every))))


def _headers_bytes(headers: Headers) -> int:
    return sum([header_size(name, content) for name, content in header_list(headers)])


class TopicLimits:
    """The limits of an application's topics by name. Timestamps are checked against the wall clock ``now_ms``.

    ``formats`` says how to encode the records of steps that write to these topics without a codec.
    """

    def __init__(
        self,
        known: Mapping[str, RecordLimits] | None = None,
        now_ms: Callable[[], int] | None = None,
        formats: OutputFormats | None = None,
    ) -> None:
        self.formats = formats or OutputFormats()
        self.now_ms = now_ms or (lambda: time.time_ns() // 1_000_000)
        self.known = {} if known is None else known

    def of(self, topic: str) -> RecordLimits:
        return self.known.get(topic) or RecordLimits()


def with_event_times(batch: InputBatch) -> InputBatch:
    """Restore the event times that a repartition topic's records carry in a header, and remove that header."""
    stamped = [at for at, some in enumerate(batch.headers) if some and some[-1][0] == REPARTITION_TIMESTAMP]
    if not stamped:
        return batch
    times, headers = list(batch.times), list(batch.headers)
    for at in stamped:
        times[at], headers[at] = int(headers[at][-1][1] or b""), headers[at][:-1]
    return batch._replace(times=times, headers=headers)


# --- reading the limits from the cluster ------------------------------------------------------------------------------


async def broker_settings(client: Client) -> dict[str, str]:
    """Return the config of one broker, or else the cluster-wide config. Returns {} if both requests are refused."""
    latest = client.cluster.latest
    for broker in (None,) if latest is None else (latest.node_id, None):
        try:
            return {entry.name: entry.value for entry in await client.admin.broker_config(broker)}
        except OttlaError as error:
            if error.retriable and broker is None:
                raise
    return {}


async def read_limits(client: Client, topics: Iterable[str]) -> dict[str, RecordLimits]:
    """Return the limits of these topics. Raises OttlaError.

    A topic that does not exist yet will have the broker's defaults. Without the permission to describe configs, only
    the topic's own settings are known.
    """
    own = {topic.name: topic.configs for topic in await client.admin.list_topics()}
    defaults: dict[str, str] | None = None
    by_topic = {}
    for topic in topics:
        config = await _effective_config(client, topic, own)
        if config is None:
            defaults = await broker_settings(client) if defaults is None else defaults
            config = {name: defaults[default] for default, name in BROKER_DEFAULTS.items() if default in defaults}
            config |= own.get(topic, {})
        limits = RecordLimits.of(config)
        if "max.message.bytes" not in own.get(topic, ()):  # the producer knows no larger default of the cluster
            limits = limits._replace(max_message_bytes=min(limits.max_message_bytes, MAX_MESSAGE_BYTES))
        by_topic[topic] = limits
    return by_topic


async def follow_limits(client: Client, limits: TopicLimits) -> None:
    """Periodically refresh ``limits`` from the topics' configs, until cancelled."""
    while True:
        await asyncio.sleep(REFRESH_S)
        try:
            limits.known = await read_limits(client, limits.known)
        except OttlaError as error:
            log.debug("The settings of the topics are not known: %s", error)


def is_refused_record(error: BaseException | None) -> bool:
    """Return whether an error, or the cause of an aborted transaction, is a topic's refusal of a record."""
    if isinstance(error, TransactionAborted):
        error = error.__cause__
    return isinstance(error, OttlaError) and error.code in REFUSALS


async def _effective_config(client: Client, topic: str, present: Collection[str]) -> dict[str, str] | None:
    if topic not in present:
        return None
    try:
        return {entry.name: entry.value for entry in await client.admin.topic_config(topic)}
    except OttlaError as error:
        if error.retriable and not isinstance(error, TopicNotFound):
            raise
        return None
