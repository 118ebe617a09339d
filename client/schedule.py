"""A schedule: any number of processes run it, and each period puts exactly one job into a queue.

The schedule's *position* is the time up to which all periods have been sent or skipped. It is the newest record of the
schedule's name in a compacted topic with a key index. To send jobs, a process

1. initializes the schedule's transactional id, which fences all other processes, and ends their transaction;
2. reads the position, which is therefore final;
3. commits the jobs of the periods after it, together with the new position.

If another process takes step 1 meanwhile, step 3 fails. So no period gets two jobs, whatever the timing and the clocks,
and after any error the position tells what was sent.

Timing only keeps processes from fencing each other. The one that has sent the last job sends the next at once. The
others read the position TAKEOVER_S later, and take over if it has not moved.

In a rolling deploy, a process with another definition may move the position past a period of this one. So the position
also lists the last periods that were sent, and a process sends those of its own that the list lacks.
"""

import asyncio
import logging
import re
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import takewhile
from types import TracebackType
from typing import Any, NamedTuple, Self

import msgspec

from ottla.common.backoff import exponential_s
from ottla.common.durations import Duration, seconds_from_zero
from ottla.common.tasks import cancel_and_wait, is_async

from .admin import create_missing
from .administration.permissions import require_all
from .cluster.grants import Need, advising_grants, to_consume, to_produce
from .cluster.metadata import Cluster
from .consume.reader import Decoding
from .errors import ConfigError, Conflict, Fenced, OttlaError, TopicNotFound
from .keys import NEW, After, KeyCalls, conditional_batch
from .produce.encoding import OutgoingColumns, RecordEncoding, encode_columns
from .produce.options import ProducerOptions
from .produce.transactional_id import AbortedEarly, TransactionalId
from .queue.periods import COUNTED_MAX, DUE_MAX, Periods, due_periods
from .runtime.cleanup import despite_cancellation
from .transaction import Transaction

log = logging.getLogger("ottla.client")

NAME = re.compile(r"[A-Za-z0-9._-]{1,48}")
"""With the time of a period, a name must fit into the 64 characters of a task's id in Django."""
NAME_HEADER, PERIOD_HEADER = "ottla-schedule", "ottla-period"
POSITIONS_CONFIG = {"key.index": True, "cleanup.policy": "compact", "segment.bytes": 1 << 20}
TAKEOVER_S = 1.0
BACKOFF_S_MAX = 8.0
CHECK_S = 30.0
"""The longest sleep. Timers notice neither a corrected clock nor the sleep of a machine."""
RECENT_MAX, OVERTAKEN_MS = 50, 60_000
"""How many periods the position lists, and how far behind the position a period is still sent."""
TIMEOUT_S = 20.0
"""Of requests and transactions. If the last process dies in a transaction, it holds back later jobs for this long."""


class Position(msgspec.Struct):
    """The stored state of a schedule. ``periods`` is its definition, and ``skipped`` counts since its creation."""

    last_ms: int
    periods: str
    skipped: int = 0
    recent_ms: tuple[int, ...] = ()  # the last periods that were sent since any was skipped, in order


class ScheduleOptions(NamedTuple):
    """The arguments of ``Client.schedule``. ``positions`` is the topic of the position."""

    name: str
    topic: str
    positions: str
    job: Any
    key: Any
    periods: Periods
    catch_up: Duration

    def check(self) -> None:
        """Raise ConfigError if an option is invalid."""
        if not isinstance(self.name, str) or not NAME.fullmatch(self.name):
            hint = "Give up to 48 letters, digits, dots, hyphens and underscores."
            raise ConfigError(f"the name of a schedule is {self.name!r:.100}.", hint=hint)
        if callable(self.job) and is_async(self.job):
            raise ConfigError("job is a coroutine function.", hint="Give the job's value. A handler does the work.")
        seconds_from_zero("catch_up", self.catch_up)

    @property
    def transactional_id(self) -> str:
        return f"{self.positions}.{self.name}"

    def needs(self) -> list[Need]:
        """Return the permissions of a process that runs the schedule."""
        transactions = Need("write", "transactional-id", self.transactional_id, f"{self.positions}.*")
        return [*to_produce(self.topic), *to_produce(self.positions), *to_consume([self.positions]), transactions]


@dataclass(slots=True)
class ScheduleMetrics:
    """The jobs that this process has ``sent``, the periods that it has ``skipped``, and its ``failed`` attempts."""

    sent: int = 0
    skipped: int = 0
    failed: int = 0


class Schedule:
    """A periodic job, created by ``Client.schedule``. It runs in the background during its ``async with`` block.

    Entering checks the permissions and the job, and raises OttlaError. Later failures are logged and retried.
    """

    def __init__(self, cluster: Cluster, keys: KeyCalls, options: ScheduleOptions, encoding: RecordEncoding) -> None:
        options.check()
        self._cluster = cluster
        self._keys = keys
        self._options = options
        self._encoding = encoding
        self._job: Callable[[datetime], Any] = options.job if callable(options.job) else lambda _: options.job
        self._catch_up_ms = int(seconds_from_zero("catch_up", options.catch_up) * 1000)
        self._metrics = ScheduleMetrics()
        self._written_ms: int | None = None  # the last position that this process has stored
        self._begun_ms = 0  # the position when this process began
        self._task: asyncio.Task[None] | None = None

    @property
    def closed(self) -> bool:
        """Whether the schedule's block has ended."""
        return self._task is not None and self._task.done()

    def metrics(self) -> ScheduleMetrics:
        """Return the counters ``sent`` (jobs), ``skipped`` (periods) and ``failed`` (attempts) of this process."""
        return replace(self._metrics)

    async def __aenter__(self) -> Self:
        self._cluster.check_loop()
        if self._task is not None:
            raise OttlaError("the schedule has been started before.", code="OTTLA-CLOSED", hint="Make a new one.")
        name, topic, _, _, key, periods, _ = self._options
        first = self._time(next(periods.after(self._cluster.time.now_ms())))
        job = OutgoingColumns(topic, [self._job(first)], [key], None, None, None)
        encode_columns(self._encoding, job, self._cluster.clock.now_ms)  # now, and not only when it is due
        needs = self._options.needs()
        await require_all(self._cluster, f"the schedule {name}", needs)
        with advising_grants(needs):
            await self._cluster.topic(topic, auto_create=True)
            self._begun_ms = (await self._register()).last_ms
        self._task = asyncio.create_task(self._run(), name="ottla-schedule")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._task is not None:
            await despite_cancellation(cancel_and_wait(self._task))

    def _time(self, time_ms: int) -> datetime:
        return datetime.fromtimestamp(time_ms / 1000, self._options.periods.zone)

    # --- the position -------------------------------------------------------------------------------------------------

    async def _read(self) -> tuple[Position | None, After]:
        """Return the stored position, if any, and the condition under which it is still the newest."""
        name, topic = self._options.name, self._options.positions
        record = await self._keys.get(topic, name.encode(), Decoding(None, None), 0, TIMEOUT_S)
        if record is None:
            return None, NEW
        try:
            return msgspec.json.decode(record.value or b"", type=Position), record.offset
        except msgspec.DecodeError as error:
            raise ConfigError(f"the key {name} of {topic} is not the position of a schedule: {error}.") from None

    async def _register(self) -> Position:
        """Return the position. A new or changed schedule begins now, since it has missed none of its own periods."""
        name, topic, periods = self._options.name, self._options.positions, str(self._options.periods)
        await create_missing(self._cluster, topic, 1, POSITIONS_CONFIG)
        while True:
            stored, after = await self._read()
            if stored is not None and stored.periods == periods:
                return stored
            position = Position(now_ms := self._cluster.time.now_ms(), periods)
            if stored is not None:
                log.info("The schedule %s changes from `%s` to `%s`, and begins now.", name, stored.periods, periods)
                position = Position(max(now_ms, stored.last_ms), periods, stored.skipped, stored.recent_ms)
            with suppress(Conflict):
                batch = await conditional_batch([self._record(position)], after, "none", now_ms)
                await self._keys.append(batch, 2 * TIMEOUT_S)  # it waits for the transaction of a dead process
                self._written_ms = position.last_ms
                return position

    def _record(self, position: Position) -> tuple[str, bytes, bytes, None, None, int]:
        value, now_ms = msgspec.json.encode(position), self._cluster.time.now_ms()
        return self._options.positions, value, self._options.name.encode(), None, None, now_ms

    async def _position(self) -> Position:
        with suppress(TopicNotFound):
            if (position := (await self._read())[0]) is not None:
                return position
        log.warning("The position of the schedule %s was deleted, so it begins again now.", self._options.name)
        return await self._register()

    def _overtaken(self, position: Position) -> list[int]:
        """Return the periods of this process that one with another definition has passed."""
        if not position.recent_ms:
            return []
        periods = self._options.periods.after(
            max(self._begun_ms, position.recent_ms[0], position.last_ms - OVERTAKEN_MS)
        )
        passed = takewhile(lambda each: each <= position.last_ms, periods)
        return [each for each in passed if each not in position.recent_ms][:DUE_MAX]

    # --- sending ------------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        failures = 0
        while True:
            try:
                await self._step()
                failures = 0
            except Exception as error:
                if not isinstance(error, Fenced | AbortedEarly):  # another process has only taken over
                    self._report(error)
                # The backoff grows, or processes with slow connections would keep fencing each other.
                await asyncio.sleep(self._jittered(exponential_s(failures, TAKEOVER_S, BACKOFF_S_MAX)))
                failures += 1

    def _report(self, error: Exception) -> None:
        self._metrics.failed += 1
        trace = None if isinstance(error, OttlaError) else error
        try:
            log.warning("The schedule %s failed, and retries: %s", self._options.name, error, exc_info=trace)
        except Exception:  # a log handler's error must not end the schedule
            traceback.print_exc()

    def _jittered(self, seconds: float) -> float:
        return seconds * (1 + self._cluster.rng.random())

    async def _step(self) -> None:
        """Send the jobs that are due, or else sleep until it is time to read the position again."""
        await self._cluster.refresh_brokers()  # for the cluster time
        position = await self._position()
        last_ms, now_ms = position.last_ms, self._cluster.time.now_ms()
        if last_ms > now_ms + CHECK_S * 1000:
            log.warning("The schedule %s waits for %s: a clock was ahead.", self._options.name, self._time(last_ms))
        left_s = (next(self._options.periods.after(last_ms)) - now_ms) / 1000
        if self._written_ms is None or last_ms > self._written_ms:
            left_s += self._jittered(TAKEOVER_S)
        await (
            asyncio.sleep(min(left_s + 0.001, CHECK_S))
            if left_s > 0 and not self._overtaken(position)
            else self._send()
        )

    async def _send(self) -> None:
        name, topic, _, _, key, periods, _ = self._options
        fencing = TransactionalId(self._cluster, self._options.transactional_id)
        options = ProducerOptions(linger_ms=0, delivery_timeout_s=TIMEOUT_S)
        transaction: Transaction[Any, Any]
        async with Transaction(
            self._cluster, fencing, options, self._encoding, TIMEOUT_S, lambda _: None
        ) as transaction:
            position, now_ms = await self._position(), self._cluster.time.now_ms()
            due, skipped = self._overtaken(position), 0
            if not due:
                due, skipped = due_periods(periods, position.last_ms, now_ms, self._catch_up_ms)
            if not due:
                return
            if skipped:  # before the commit, whose outcome this process may never learn
                count = f"{'at least ' * (skipped == COUNTED_MAX)}{skipped:,}"
                message = "The schedule %s skips the periods between %s and %s, which are older than catch_up: %s."
                log.warning(message, name, self._time(position.last_ms), self._time(due[0]), count)
            for period in map(self._time, due):
                headers = {NAME_HEADER: name, PERIOD_HEADER: period.isoformat()}
                transaction.send_nowait(topic, self._job(period), key, headers, timestamp_ms=now_ms)
            recent_ms = tuple(sorted(due if skipped else [*position.recent_ms, *due])[-RECENT_MAX:])
            moved = Position(max(position.last_ms, due[-1]), str(periods), position.skipped + skipped, recent_ms)
            await transaction.send_encoded(*self._record(moved))
        self._written_ms = moved.last_ms
        self._metrics.sent += len(due)
        self._metrics.skipped += skipped
