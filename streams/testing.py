"""Runs an application without a cluster, for its tests: the same engine, topics in memory, and virtual time.

    with app.test(partitions=3, seed=7) as world:
        world.send("orders", Order(5), key="ann")
        world.crash()
        world.advance("1m")
        assert world.read("bills") == [("ann", Bill(5))]

Asynchronous functions run, too. Where they sleep, virtual time passes at once; so mock their network calls.
"""

import asyncio
import logging
import random
import re
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping, Sequence
from datetime import UTC, datetime
from types import TracebackType
from typing import Any, Self, TypeVar

from ottla.client import ConfigError, RequestFailed
from ottla.common.durations import Duration, seconds_of
from ottla.common.reasons import Reason

from .dsl.topic_codecs import codec_of_topic, encoded_for_test, without_schema
from .queries.in_process import QueryTime, query_time_ms
from .rows import Headers, InputRecordOrigin, Record, synthetic_rows
from .runtime.app_definition import AppDefinition
from .simulation.group import SimulatedGroup, VirtualLoop
from .simulation.memory import DEFAULTS, MemoryTopics
from .state.storage import Storages, in_memory
from .state.timers import WaitingTimer
from .steps.send import encode
from .windows.step import WindowResult

log = logging.getLogger("ottla.streams")

T = TypeVar("T")

BEGAN_MS = 1_767_225_600_000
"""The default time of a world's start: 1 January 2026."""
LATENCY_S = 0.15
"""The longest time of a read or a commit if there are several workers."""
SETTINGS = {
    "cleanup.policy": "delete|compact|compact, ?delete|delete, ?compact",
    "max.message.bytes": "[0-9]+",
    "message.timestamp.after.max.ms": "[0-9]+",
    "message.timestamp.before.max.ms": "[0-9]+",
    "message.timestamp.type": "CreateTime|LogAppendTime",
}
"""The settings of topics that a world applies, with the patterns of their values."""


class World:
    """A test driver for an application, as Kafka Streams' TopologyTestDriver.

    Use it as a context manager. Where that is impossible, as across the cells of a notebook, call ``close`` at the end.
    ``seed`` decides in which order things happen.

    Each topic has ``partitions`` partitions, and ``workers`` share the tasks. One read returns up to ``batch`` records.
    The clock begins at ``start``. ``topics`` has configs by topic, which must be in SETTINGS; other configs have a
    cluster's defaults. ``storages`` returns the storage for the stores of the tasks. If a step fails, ``advance``
    and the methods that read results raise StepFailed.
    """

    def __init__(
        self,
        app: AppDefinition,
        *,
        partitions: int = 1,
        seed: int = 0,
        workers: int = 1,
        batch: int = 100,
        start: QueryTime | None = None,
        topics: Mapping[str, Mapping[str, object]] | None = None,
        storages: Storages = in_memory,
    ) -> None:
        _check_count("partitions", partitions, 1000)
        _check_count("workers", workers, 100)
        _check_count("batch", batch, 1_000_000)
        configs = _checked_configs(topics or {})
        self._began_ms = BEGAN_MS if start is None else query_time_ms(start, BEGAN_MS)
        self._app = app
        self._loop = VirtualLoop()
        latency_s = LATENCY_S if workers > 1 else 0.0
        self._topics = MemoryTopics(partitions, random.Random(seed), lambda: self.now_ms, batch, latency_s)
        self._group = SimulatedGroup(self._topics, workers, storages, configs)
        self._is_future_allowed = start is None and topics is None
        self._has_warned = False
        self._read: dict[str, int] = {}
        self._is_started = False

    def __enter__(self) -> Self:
        self._ensure_started()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop the workers, and close their resources."""
        if self._loop.is_closed():
            return
        try:
            self._loop.run_until_complete(self._stop())
        finally:
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())
            self._loop.close()

    # --- what a test does --------------------------------------------------------------------------------------------

    def send(
        self,
        topic: str,
        value: Any,
        key: Any = None,
        *,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        partition: int | None = None,
    ) -> None:
        """Write a record to a topic. The types of key and value choose their codecs. The default time is now.

        Raises what a producer on a cluster raises, with one exception: if the world was created without ``start`` and
        ``topics``, a time that is too far ahead of its clock only causes a warning.
        """
        time_ms = self.now_ms if timestamp_ms is None else timestamp_ms
        key = encode(encoded_for_test(self._app.graph.codecs, topic, "key", key))
        value = encode(encoded_for_test(self._app.graph.codecs, topic, "value", value))
        rows = synthetic_rows(topic, [key], [value], [time_ms], [headers])
        try:
            self._topics.check(topic, rows, partition, is_future_allowed=self._is_future_allowed)
        except RequestFailed as error:
            if error.reason is Reason.FUTURE_TIMESTAMP:
                error.hint = self._clock_hint(time_ms)
            raise
        if self._is_future_allowed and not self._has_warned and time_ms > self.now_ms + DEFAULTS.after_max_ms:
            self._has_warned = True
            text = "A cluster would refuse the timestamp %d for %s as too far in the future, and it ends no window. %s"
            log.warning(text, time_ms, topic, self._clock_hint(time_ms))
        self._topics.append(topic, key, value, headers, time_ms, partition)

    def _clock_hint(self, time_ms: int) -> str:
        now = datetime.fromtimestamp(self.now_ms // 1000, UTC)
        return f"The test's clock is at {now:%Y-%m-%dT%H:%M:%SZ}. Use world.now_ms, or app.test(start={time_ms})."

    def advance(self, duration: Duration) -> None:
        """Advance the virtual clock by ``duration``, and run the workers until they have handled all input."""
        self._ensure_started()
        self._loop.run_until_complete(asyncio.sleep(seconds_of("duration", duration)))
        self._run_until_idle()

    def crash(self) -> None:
        """Kill a worker in the middle of its work, and start another one. Tasks may then move between the workers."""
        self._ensure_started()
        self._loop.run_until_complete(self._group.crash(self._app))

    @property
    def now_ms(self) -> int:
        """The virtual time in milliseconds since 1970."""
        return self._began_ms + round(self._loop.time() * 1000)

    # --- what a test sees, once all input is handled -----------------------------------------------------------------

    def read(self, topic: str, *, key: Any = None, value: Any = None) -> list[tuple[Any, Any]]:
        """Return the keys and values that were written to a topic since the last call.

        The order is that of the partitions, and within each of them that of the records. ``key`` and ``value`` are
        types or codecs, as those of a consumer. The default is the type that the application has written.
        """
        self._run_until_idle()
        pairs = []
        for number in range(self._topics.partitions):
            partition_name = f"{topic}-{number}"
            records = self._topics.records(topic, number, self._read.get(partition_name, 0))
            pairs += [self._plain(record, key, value) for record in records]
            self._read[partition_name] = len(self._topics.logs[topic, number])
        return pairs

    def records(self, topic: str, *, key: Any = None, value: Any = None) -> list[Record[Any, Any]]:
        """Return all records of a topic so far, with their times, headers, partitions and offsets. See ``read``."""
        self._run_until_idle()
        return [
            Record(*self._plain(record, key, value), record.timestamp_ms, record.headers, topic, number, record.offset)
            for number in range(self._topics.partitions)
            for record in self._topics.records(topic, number, 0)
        ]

    @property
    def dropped(self) -> Counter[tuple[str, str]]:
        """The number of dropped records by step and reason. What a crash has undone is not counted."""
        self._run_until_idle()
        return self._group.dropped

    @property
    def unmatched(self) -> Counter[str]:
        """The number of records that found no row in a table, by the name of their ``join`` or ``left_join``."""
        self._run_until_idle()
        return self._group.unmatched

    def get(self, store: str, key: Any, default: Any = None) -> Any:
        """Return the value of a key in a store, or ``default`` if the key is absent. See ``App.get``."""
        return self._query(lambda: self._group.queries.get(store, key, default))

    def items(self, store: str) -> list[tuple[Any, Any]]:
        """Return all keys and values of a store without windows, in the order of the encoded keys."""
        return self._query(lambda: self._group.items(store))

    def windows(
        self,
        store: str,
        key: Any,
        *,
        at: QueryTime | None = None,
        begin: QueryTime | None = None,
        end: QueryTime | None = None,
    ) -> Sequence[WindowResult]:
        """Return the windows of a key. See ``App.windows``."""
        return self._query(lambda: self._group.queries.windows(store, key, at=at, begin=begin, end=end))

    def timers(self, store: str, key: Any) -> Sequence[WaitingTimer]:
        """Return the timers of a key that are not due yet. See ``App.timers``."""
        return self._query(lambda: self._group.queries.timers(store, key))

    # --- the workers -------------------------------------------------------------------------------------------------

    def _plain(self, record: InputRecordOrigin, key: Any = None, value: Any = None) -> tuple[Any, Any]:
        written = self._topics.kinds.get((record.topic, record.partition, record.offset), (bytes, bytes))
        return _decoded(record.key, key or written[0]), _decoded(record.value, value or written[1])

    def _ensure_started(self) -> None:
        if self._is_started:
            return
        self._is_started = True
        try:
            self._loop.run_until_complete(self._start())
        except BaseException:
            self.close()
            raise

    def _run_until_idle(self) -> None:
        self._ensure_started()
        self._loop.run_until_complete(self._group.until_idle())

    def _query(self, query: Callable[[], Coroutine[Any, Any, T]]) -> T:
        self._run_until_idle()
        result: T = self._loop.run_until_complete(query())
        return result

    async def _start(self) -> None:
        await self._group.start(self._app)

    async def _stop(self) -> None:
        await self._group.stop()

    @property
    def _engine(self) -> object:
        return self._group.members[0].engine

    @property
    def _inputs(self) -> object:
        return self._group.members[0].inputs


def _check_count(name: str, given: object, most: int) -> None:
    if type(given) is not int or not 1 <= given <= most:
        raise ConfigError(f"{name} is {given!r:.100}.", hint=f"Give a number from 1 to {most}.")


def _checked_configs(topics: Mapping[str, Mapping[str, object]]) -> Mapping[str, Mapping[str, object]]:
    for topic, config in topics.items():
        for name, value in config.items():
            if name not in SETTINGS:
                raise ConfigError(f"a test has no setting {name} of {topic}.", hint=f"It has {', '.join(SETTINGS)}.")
            if not re.fullmatch(SETTINGS[name], str(value)):
                raise ConfigError(f"{name} of {topic} is {value!r:.100}.", hint="See docs/reference/configuration.md.")
    return topics


def _decoded(data: bytes | None, kind: Any) -> Any:
    codec = None if data is None else without_schema(codec_of_topic(kind, "", "value"))
    return data if codec is None or data is None else codec.decode(data)
