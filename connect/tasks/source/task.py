"""The task that runs a source, like Kafka Connect's ``ExactlyOnceWorkerSourceTask``.

A *unit* is a source partition, such as a file or a table, and a *position* is its source offset. ``run`` opens the
source, loads the positions from the offset store (which fences earlier tasks), and then has three activities:

* Discovery calls ``Source.units`` periodically, and starts a reader for each new unit. It also passes on the
  positions that a ``TransientSource`` changes or deletes.
* Each reader calls ``Source.read`` from the unit's last position, and appends the items to one shared buffer. It
  pauses while the buffer is full. When ``read`` returns, it is called again after a pause. The reader ends
  once its unit is no longer listed and yields no records.
* The writer moves the buffered items into a transaction. It commits after COMMIT_S, or after QUIET_COMMIT_S if the
  buffer is empty. Then it calls ``Source.confirm`` for each unit whose position the transaction has stored.

So a position is first *read* (``_positions``), then *reached* in the open transaction, then *stored* (``_stored``).

Invariants:

* Records, their dead letters and their positions are committed in one transaction. After a crash the source resumes
  from the last committed position, so it loses no record, and repeats none up to that position.
* That transaction also names their topics (``output_topics``) and their source system (``source_systems``).
* ``confirm`` gets only committed positions, so the source system never discards data that is not in a topic.
* The items of a unit are written in the order in which they were yielded.
* The error of a reader is raised only after the items that it has yielded before are committed.
* With ``errors.tolerance = none``, a bad record rolls the transaction back to the last position before it. The task
  commits up to there and fails, so that its next start reads the bad record again. So does a bad record whose dead
  letter could reveal masked fields (see ``masking``), and by default a change of a captured table.

The task does not restart itself: see ``supervisor``.
"""

import asyncio
import math
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, suppress
from itertools import islice
from typing import Any

from ottla.client import ConfigError, ConnectFailed, TransactionAborted
from ottla.common.tasks import cancel_and_wait

from ...connector import RelaySource, Source, TransientSource
from ...model import Bad, CaughtUp, Item, Position, Record, Records, SplitPosition, Waiting
from ...secrets import hide
from ..calls import call, iterate
from ..encoding import Form, NoSchema, size_of, unit_key
from ..masking import Unmaskable, masked_dead_letters
from ..progress import SLOW_S, BaseTask, TaskProgress, not_tolerated, origin_of
from ..transforms import UNCHANGED, Chain, Transform, as_bad
from .annotations import STOP
from .offset_store import OffsetStore, Oversized, SourceOutputs
from .output_topics import OutputTopics
from .resolution import PositionStop, combined
from .source_systems import SourceSystems
from .transformed import Derived, DerivedRun, transformed

COMMIT_S, QUIET_COMMIT_S = 1.0, 0.1
"""A transaction is committed after COMMIT_S, or already after QUIET_COMMIT_S if no items are buffered."""
POLL_INTERVAL_S = 1.0
"""The pause before ``read`` is called again after it has returned, and between calls of ``units``."""
BUFFER_ITEMS, BUFFER_BYTES = 20_000, 16 << 20
"""Backpressure: readers pause while this many items, or bytes, are buffered."""
CHECK_INTERVAL_S = 5.0
"""The pause between two comparisons of the output topics with the cluster."""
FURTHER_STOPS_S = 1.0
"""After one unit has raised PositionStop, the others get this long to raise theirs."""
THREADS = 8
STARTING_MAX = 1_000
"""At most this many units of a TransientSource are in their first ``read``. The others wait without a reader."""
DELETED = object()
"""The position that stands for a tombstone."""
SINGLE = (Record, Records, Bad, Position)
"""The item types that are not lists."""
SILENT = "the source to yield a record or CaughtUp"
NO_RESPONSE = "its source system to respond"

WriteDeadLetter = Callable[[SourceOutputs, Bad], None]


class SourceTask(BaseTask):
    """A task that reads all units (source partitions) of a source, and writes records and positions in transactions.

    ``write_dead_letter`` adds the dead letter of a bad record to the open transaction. ``form`` serializes records
    after ``transform``, and may fetch their schemas from the cluster. ``origin_settings`` is a
    ``settings_checksum``, and ``routing`` a ``routing_checksum``.
    """

    def __init__(
        self,
        source: Source,
        offset_store: OffsetStore,
        write_dead_letter: WriteDeadLetter,
        transform: Transform = UNCHANGED,
        poll_interval_s: float = POLL_INTERVAL_S,
        quiet_commit_s: float = QUIET_COMMIT_S,
        form: Form | None = None,
        progress: TaskProgress | None = None,
        origin_settings: int = 0,
        routing: int = 0,
    ) -> None:
        super().__init__(source, progress)
        self._source = source
        self._offset_store = offset_store
        self._write_dead_letter = write_dead_letter
        self._chain = Chain.of(transform)
        self._form = form
        self._routed_topics = None if transform is UNCHANGED else source.capture_topics
        self._poll_interval_s = poll_interval_s
        self._quiet_commit_s = 0.0 if source.commits_at_once else quiet_commit_s
        self._positions: dict[bytes, Any] = {}  # up to which each unit was read
        self._stored: dict[bytes, Any] = {}  # up to which it is committed. Invariant: never ahead of ``_positions``
        self._waiting: deque[tuple[Any, Any]] = deque()  # units with what they yielded
        self._wakeup = asyncio.Event()
        self._has_capacity = asyncio.Event()
        self._readers: dict[bytes, asyncio.Task[None]] = {}
        self._listed: dict[bytes, Any] = {}  # the last result of ``units``
        self._starting: set[bytes] = set()  # units whose first ``read`` has not returned
        self._ended: dict[bytes, Any] = {}  # the units of readers that have ended, until discovery removes them
        self._has_backlog = False  # whether listed units wait for a reader
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="ottla-connect")
        self._slots = asyncio.Semaphore(4 * THREADS)
        self._quiet: set[bytes] = set()  # units that had nothing new when they were read last
        self.has_begun = False  # whether the source has listed its units
        self._is_open = self._has_stopped = False
        self._waiting_bytes = 0
        self._caught_up_s: dict[bytes, float] = {}  # when each unit had last yielded everything
        self._requested_s: dict[bytes, float] = {}  # since when the next item of ``read`` is awaited
        self._valid_s: dict[bytes, float] = {}  # of each unit's last CaughtUp
        self._overdue: dict[bytes, float] = {}  # the units whose CaughtUp has expired, with their ``_requested_s``
        self._uncommitted_dead_letters: list[Bad] = []  # of the open transaction
        self._sent = 0  # records of the open transaction
        self._refused: Bad | None = None  # the bad record at which the task stops
        self._tolerates = source.errors_tolerance != "none"
        self._stops_at_changes = source.captures_tables and source.errors_tolerance == "auto"
        may_hide = self._chain is not None and self._chain.may_hide
        self._may_stop = self._stops_at_changes or not self._tolerates or may_hide
        self.rereads = 0  # calls of ``read`` that have yielded records, but no new position
        name = self.progress.name
        self._outputs = OutputTopics(
            source, offset_store, name, has_transforms=transform is not UNCHANGED, routing=routing
        )
        self._systems = SourceSystems(source, name, origin_settings, self._threads)
        self._writers: defaultdict[str, set[bytes]] = defaultdict(set)  # the units of each topic in the transaction

    @property
    def is_idle(self) -> bool:
        """Whether every unit has caught up, and all that was read has been committed."""
        is_reading = self.has_begun and not self._has_stopped and not self._has_backlog
        return is_reading and not self._has_work() and not self._is_open and self._quiet >= self._readers.keys()

    def _has_work(self) -> bool:
        return bool(self._waiting or self._outputs.changes or self._systems.changes)

    async def run(self) -> None:
        """Read from the source and produce its records until cancelled. Raises what the source raises."""
        self._has_stopped = False
        try:
            with self._watched(self._sample):
                await self._work()
        except PositionStop as stop:
            await self._offset_store.store_stop(hide(stop.text), stop.changes)
            raise
        finally:
            self._threads.shutdown(wait=False, cancel_futures=True)
            await call(self._source.close)

    async def _work(self) -> None:
        with self.progress.calling("the source to open"):
            await call(self._source.open)
        self._stored = await self._restore(await self._valid_positions())
        self._positions = dict(self._stored)
        self._source.stored_positions = list(self._stored.values())
        discovery = asyncio.create_task(self._discover_units())
        discovery.add_done_callback(lambda _: self._wakeup.set())
        loop = asyncio.get_running_loop()
        check_s = loop.time() + CHECK_INTERVAL_S
        try:
            while True:
                if loop.time() >= check_s:
                    with suppress(ConnectFailed):  # an idle source outlasts an outage of the cluster
                        await self._outputs.check()
                    check_s = loop.time() + CHECK_INTERVAL_S
                if self._has_work():
                    with self.progress.calling("a transaction to be stored and confirmed"):
                        await self._transact_or_return()
                self._check(discovery)
                await self._wait(check_s - loop.time())
        except PositionStop as stop:
            raise combined([stop, *await self._further_stops(stop)]) from stop.__cause__
        finally:
            await self._stop(discovery)

    async def _further_stops(self, first: PositionStop) -> list[PositionStop]:
        """Give the other units a moment to find their gaps, since one event often causes many."""
        if others := [reader for reader in self._readers.values() if not reader.done()]:
            await asyncio.wait(others, timeout=FURTHER_STOPS_S)
        # The resolution of a unit with uncommitted items would skip these.
        committed = (it for key, it in self._readers.items() if self._positions.get(key) == self._stored.get(key))
        errors = (reader.exception() for reader in committed if reader.done() and not reader.cancelled())
        return [error for error in errors if isinstance(error, PositionStop) and error is not first]

    async def _valid_positions(self) -> Mapping[bytes, Any]:
        """Load the positions, and delete those whose records must be written again. Raises PositionStop."""
        store = self._offset_store
        positions = await store.positions()
        outdated = await self._outputs.start(positions)
        if STOP in store.annotations:
            self._outputs.changes[STOP] = None
        if outdated or self._outputs.changes:
            async with store.begin() as outputs:
                for unit in outdated:
                    outputs.delete(unit)
                outputs.annotate(self._outputs.changes)
                await outputs.drain()
            self._outputs.committed({})
        if outdated:
            positions = await store.positions()
        self._systems.start(store.annotations)
        return positions

    async def _restore(self, positions: Mapping[bytes, Any]) -> dict[bytes, Any]:
        """Return the stored positions that the source does not keep itself."""
        source = self._source
        if not isinstance(source, TransientSource):
            return dict(positions)
        return dict(await call(lambda: [item for item in positions.items() if not source.adopt(item[1])]))

    def _sample(self) -> bool:
        """Report the task as waiting if a unit that is behind has yielded nothing for SLOW_S. Returns ``is_idle``."""
        self._expire()
        since_s = self.progress.now_s() - SLOW_S
        silent = (
            key for key, requested_s in self._requested_s.items() if requested_s <= since_s and key not in self._quiet
        )
        is_silent = any(not self.progress.is_waiting(key) and key not in self._overdue for key in silent)
        self.progress.wait_for("read", SILENT if is_silent else "")
        return self.is_idle

    def _expire(self) -> None:
        """Mark as overdue the source's units that have yielded nothing for longer than their ``CaughtUp.valid_s``.

        They no longer count as caught up, and the lag counts from their last CaughtUp.
        """
        self._overdue = {
            key: since_s for key, since_s in self._overdue.items() if self._requested_s.get(key) == since_s
        }
        for key in self._quiet & self._requested_s.keys():
            if self.progress.now_s() - self._requested_s[key] > self._valid_s.get(key, math.inf):
                self._quiet.discard(key)
                self._overdue[key] = self._requested_s[key]
                self.progress.behind_since(self._caught_up_s[key])
        self.progress.wait_for("origin", NO_RESPONSE if self._overdue else "")

    # --- reading -----------------------------------------------------------------------------------------------------

    async def _discover_units(self) -> None:
        while True:
            with self.progress.calling("the source to list its units"):
                units = list(await call(self._source.units))
                self._listed = await call(_by_key, units) if len(units) > STARTING_MAX else _by_key(units)
                ended = self._remove_ended_readers()
                new = {key: unit for key, unit in self._listed.items() if key not in self._readers}
                if isinstance(self._source, TransientSource):
                    self._has_backlog = bool(new)
                    admitted = dict(islice(new.items(), STARTING_MAX - len(self._starting)))
                    await self._exchange_positions(self._source, admitted, ended)
                    self._has_backlog, new = len(admitted) < len(new), admitted
            for key, unit in new.items():
                self._starting.add(key)
                self._readers[key] = asyncio.create_task(self._read(unit))
                self._readers[key].add_done_callback(lambda _: self._wakeup.set())
            self.has_begun = True
            await asyncio.sleep(self._poll_interval_s)

    def _remove_ended_readers(self) -> dict[bytes, Any]:
        """Drop the state of the readers that have ended, except for their positions. Returns their units by key."""
        ended, self._ended = self._ended, {}
        for key in ended:
            del self._readers[key]
            self._quiet.discard(key)
            self._caught_up_s.pop(key, None)
            self._valid_s.pop(key, None)
        return ended

    async def _exchange_positions(
        self, source: TransientSource, new: Mapping[bytes, Any], ended: Mapping[bytes, Any]
    ) -> None:
        """Leave the positions of ended readers to the source, get those of new ones, and queue its other changes."""
        units = {**ended, **new}

        def exchange() -> tuple[list[Any], list[tuple[Any, Any]]]:
            for unit in ended.values():
                source.release(unit)
            return source.positions_of(units.values()), source.changed_positions()

        positions, changes = await call(exchange)
        for key, position in zip(units, positions, strict=True):
            if position is not None and key in new:
                self._positions[key] = self._stored[key] = position
            elif position is not None:
                self._positions.pop(key, None)
                self._stored.pop(key, None)
        for unit, position in changes:
            self._waiting.append((unit, Position(DELETED if position is None else position)))
            self._wakeup.set()

    async def _read(self, unit: Any) -> None:
        """Call ``read`` for a unit in a loop, and buffer its items."""
        key = unit_key("", unit)
        progress = self.progress
        while True:
            has_records = has_waited = False
            self._requested_s[key] = progress.now_s()
            position = await self._resume_position(key, unit)
            async with aclosing(iterate(self._source.read, self._threads, unit, position, slots=self._slots)) as items:
                async for item in items:
                    if isinstance(item, CaughtUp):
                        self._valid_s[key] = math.inf if item.valid_s is None else item.valid_s
                        self._caught_up(key, is_quiet=True)
                    elif isinstance(item, Waiting):
                        has_waited = bool(item.reason)
                        progress.wait_for(key, item.reason)
                        if has_waited:
                            self._quiet.discard(key)
                    else:
                        has_records |= self._add(key, unit, item)
                        if len(self._waiting) >= BUFFER_ITEMS or self._waiting_bytes >= BUFFER_BYTES:
                            del self._requested_s[key]  # backpressure must not count as silence of the source
                            self._has_capacity.clear()
                            await self._has_capacity.wait()
                    self._requested_s[key] = progress.now_s()
            del self._requested_s[key]
            self.rereads += has_records and self._positions.get(key) == position
            if not (has_waited and progress.is_waiting(key)):
                self._caught_up(key, is_quiet=key in self._quiet or not has_records)
            self._starting.discard(key)
            await asyncio.sleep(self._poll_interval_s)
            if self._is_finished(key, has_records):
                self._caught_up(key, is_quiet=True)
                self._ended[key] = unit
                return

    async def _resume_position(self, key: bytes, unit: Any) -> Any:
        """Return the position for the next ``read``, which is None if the unit has another source system now."""
        position = self._positions.get(key)
        if position is not None and position == self._stored.get(key):
            if not await self._systems.continues(key, unit, position, is_first=key in self._starting):
                position = self._positions[key] = self._stored[key] = None
            if self._systems.changes:
                self._wakeup.set()
        if position is None:
            self._systems.begin(key)
        return position

    def _is_finished(self, key: bytes, has_records: bool) -> bool:
        """Return whether a reader can end. A TransientSource lists each unit that has more to read."""
        may_have_more = key in self._listed or (has_records and not isinstance(self._source, TransientSource))
        return not may_have_more and self._stored.get(key) == self._positions.get(key)

    def _add(self, key: bytes, unit: Any, item: Any) -> bool:
        """Queue an item for the next transaction. Returns whether it has records."""
        has_records = isinstance(item, (Record, Bad)) or (not isinstance(item, Position) and len(item) > 0)
        if has_records:
            self._quiet.discard(key)
            self._systems.observe(key, item)
        self._waiting.append((unit, item))
        self._waiting_bytes += size_of(item)
        self._positions[key] = _position_after(item, self._positions.get(key))
        self._wakeup.set()
        return has_records

    def _caught_up(self, key: bytes, is_quiet: bool) -> None:
        self._caught_up_s[key] = self.progress.now_s()
        self.progress.wait_for(key, "")
        if is_quiet:
            self._quiet.add(key)

    def _read_as_of_s(self) -> float:
        """Return the time up to which this task has read all of its source's data."""
        if self._has_backlog or not self._starting <= self._caught_up_s.keys():
            return -math.inf
        behind = self._readers.keys() - self._quiet
        return min((self._caught_up_s.get(key, -math.inf) for key in behind), default=self.progress.now_s())

    def _check(self, discovery: "asyncio.Task[None]") -> None:
        """Raise the error of a failed reader or of ``discovery``, but only once no items are left in the buffer."""
        if self._waiting:
            return
        for task in (discovery, *self._readers.values()):
            if task.done():
                task.result()

    async def _stop(self, discovery: "asyncio.Task[None]") -> None:
        self._has_stopped = True
        await cancel_and_wait(discovery, *self._readers.values())
        self._readers.clear()
        self._starting.clear()
        self._ended.clear()
        self._waiting.clear()
        self._waiting_bytes = 0

    async def _wait(self, timeout_s: float | None) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                await self._wakeup.wait()
        except TimeoutError:
            return
        self._wakeup.clear()

    # --- writing -----------------------------------------------------------------------------------------------------

    async def _transact_or_return(self) -> None:
        """Run a transaction. If it fails because of a relay's records, leave these to the relay."""
        try:
            await self._transact()
        except (TransactionAborted, NoSchema) as error:
            has_records = self._sent or self._uncommitted_dead_letters or isinstance(error, NoSchema)
            if not isinstance(self._source, RelaySource) or not has_records:
                raise
            self._positions, self._is_open = dict(self._stored), False
            self._source.aborted(error)

    async def _transact(self) -> None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        reached: dict[bytes, tuple[Any, Any]] = {}
        self._is_open = True
        self._sent, self._uncommitted_dead_letters = 0, []
        self._writers.clear()
        async with self._offset_store.begin() as outputs:
            while True:
                # Taken before the write, so that all that was yielded by then is in this transaction.
                as_of_s = self._read_as_of_s()
                await self._write(outputs, reached)
                await outputs.drain()
                self._has_capacity.set()
                until_s = began_s + (COMMIT_S if self._waiting else self._quiet_commit_s)
                if loop.time() >= until_s or self._refused is not None:
                    break
                await self._wait(until_s - loop.time())
            annotations = await self._outputs.annotate(await outputs.written(), self._writers)
            outputs.annotate(annotations | await self._systems.annotate(reached))
            self._store_positions(outputs, reached)
            await outputs.drain()
        # The transaction is committed. Only now may records be counted, and the source system discard them.
        self._outputs.committed(annotations)
        self.records += self._sent
        for bad in self._uncommitted_dead_letters:
            self.progress.dead_letter(bad)
        for key, (unit, position) in reached.items():
            if key in self._positions and position is not DELETED:  # otherwise it is one of ``changed_positions``
                self._stored[key] = position
                await call(self._source.confirm, unit, position)
        if self._refused is not None:
            self._refused.place = await call(self._source.locate_bad_record, self._refused)
            raise self._stop_at(self._refused)
        self.progress.complete(as_of_s)
        self._is_open = False

    def _stop_at(self, bad: Bad) -> ConfigError:
        if isinstance(bad, Unmaskable):
            return bad.stop()
        return _unwritten_change(bad) if self._tolerates else not_tolerated(bad)

    def _store_positions(self, outputs: SourceOutputs, reached: Mapping[bytes, tuple[Any, Any]]) -> None:
        for key, (unit, position) in reached.items():
            if position is DELETED:
                outputs.delete(unit)
                continue
            outputs.store(unit, position)
            # A source reuses the objects of unchanged parts, so only the others are stored again.
            before = getattr(self._stored.get(key), "parts", ())
            for number, part in enumerate(position.parts if isinstance(position, SplitPosition) else ()):
                if number >= len(before) or part is not before[number]:
                    outputs.store({"unit": unit, "part": number}, part)

    async def _write(self, outputs: SourceOutputs, reached: dict[bytes, tuple[Any, Any]]) -> None:
        """Write the buffered items, and note in ``reached`` each unit with its last position.

        If a bad record stops the task, the records since the last position are rolled back.
        """
        dead = self._uncommitted_dead_letters
        roll_back, sent, dead_count = outputs.savepoint(), self._sent, len(dead)
        self._waiting_bytes = 0
        entries = self._entries()
        for unit, entry, derived in entries if self._chain is None else transformed(self._chain, entries):
            if isinstance(entry, Records):
                await self._write_many(outputs, unit, entry, derived, reached)
            elif not isinstance(entry, Position):
                await self._write_one(outputs, unit, entry, derived, reached)
            if self._refused is not None:
                roll_back()
                self._sent = sent
                del dead[dead_count:]
                return
            position = _position_after(entry, None)
            if position is not None or isinstance(entry, Position):
                reached[unit_key("", unit)] = unit, position
                if self._may_stop:
                    roll_back, sent, dead_count = outputs.savepoint(), self._sent, len(dead)

    def _entries(self) -> Iterator[tuple[Any, Any, Any]]:
        """Take the buffered items, and yield each entry with its unit, and None for the result of the transforms."""
        # Readers append while these are written. A fixed count keeps them from delaying the commit for ever.
        for _ in range(len(self._waiting)):
            unit, item = self._waiting.popleft()
            key = unit_key("", unit)
            for topic in _topics_of(item) if self._outputs.tracks_units else ():
                self._writers[topic].add(key)
            for entry in (item,) if isinstance(item, SINGLE) else item:
                yield unit, entry, None

    async def _write_many(
        self,
        outputs: SourceOutputs,
        unit: Any,
        records: Records,
        run: DerivedRun | None,
        reached: dict[bytes, tuple[Any, Any]],
    ) -> None:
        if run is None and self._form is None and outputs.send_all(records):
            self._sent += len(records)
            return
        if run is not None and await self._write_in_bulk(outputs, run):
            return
        results = None if run is None else run.each()
        for index, record in enumerate(records):
            await self._write_one(outputs, unit, record, None if results is None else results[index], reached)
            if self._refused is not None:
                return

    async def _write_in_bulk(self, outputs: SourceOutputs, run: DerivedRun) -> bool:
        """Write transformed records. Returns False, and writes none, if each must be checked."""
        await asyncio.sleep(0)  # transforming a full buffer would block the event loop for too long
        if self._form is not None or (records := run.in_bulk()) is None:
            return run.is_dropped
        if self._routed_topics is not None:
            await self._routed_topics.route(*run.first())
            if self._routed_topics.is_compacted(records.topics[0]) and None in records.keys:
                return False
        if is_sent := outputs.send_lists(records):
            self._sent += records.size
        return is_sent

    async def _write_one(
        self,
        outputs: SourceOutputs,
        unit: Any,
        record: Record | Bad,
        derived: Derived | None,
        reached: dict[bytes, tuple[Any, Any]],
    ) -> None:
        last_step = "" if self._form is None else "schema"
        if isinstance(record, Bad):
            derived, record = record, record.record
        if isinstance(derived, Exception):
            for bad in self._dead_letters_of(record, derived, last_step):
                self._refuse(outputs, unit, record.topic, bad, reached)
            return
        for part in (record,) if derived is None else derived:
            serialized = None
            if self._routed_topics is not None:
                await self._routed_topics.route(record, part)
            try:
                self._check_key(part)
                serialized = part if self._form is None else await self._form(part)
                outputs.send(serialized)
                self._sent += 1
            except NoSchema:
                raise
            except Exception as error:
                bad = as_bad(serialized or part, error)
                bad.pending = last_step if serialized is None else ""
                self._refuse(outputs, unit, record.topic, bad, reached)
                if self._refused is not None:
                    return

    def _dead_letters_of(self, record: Record, error: Exception, last_step: str) -> list[Bad]:
        """Return the dead letters of a record that the source or the transforms have refused."""
        if self._chain is not None:
            return masked_dead_letters(self._chain, record, error)
        bad = as_bad(record, error)
        bad.pending = last_step
        return [bad]

    def _check_key(self, record: Record) -> None:
        """Raise Bad if a record for a compacted topic has no key. The broker would fail the whole transaction."""
        if record.key is None and (topics := self._source.capture_topics) and topics.is_compacted(record.topic):
            raise Bad(record, f"the record has no key, and {record.topic} is compacted")

    def _is_change(self, topic: str) -> bool:
        """Whether a record of this topic before transforms replaces a row in the destinations of its table."""
        if self._source.gap_recovery == "snapshot":  # all its tables have keys, also those that await a repair
            return True
        return (topics := self._source.capture_topics) is not None and topics.has_keyed_table(topic)

    def _refuse(
        self, outputs: SourceOutputs, unit: Any, topic: str, bad: Bad, reached: dict[bytes, tuple[Any, Any]]
    ) -> None:
        """Write a bad record's dead letter, or make the task stop at it. ``topic`` is the one before transforms."""
        key = unit_key("", unit)
        bad.unit, bad.position = unit, reached[key][1] if key in reached else self._stored.get(key)
        if isinstance(bad, Unmaskable) and self._source.errors_tolerance == "discard":
            bad = bad.discarded()
        if not self._tolerates or isinstance(bad, Unmaskable) or (self._stops_at_changes and self._is_change(topic)):
            self._refused = bad
            return
        self._write_dead_letter(outputs, bad)
        logged = Bad(Record(bad.record.topic), str(bad))  # without the value, which may be large
        logged.unit, logged.position = bad.unit, bad.position
        self._uncommitted_dead_letters.append(logged)


def _unwritten_change(bad: Bad) -> ConfigError:
    remedy = "Remove the cause"
    if isinstance(bad, Oversized):
        remedy = (
            f"Raise the limit with `ottla topic set {bad.record.topic} max.message.bytes=BYTES`, and beyond 30 MiB "
            "also frame.bytes.max of the nodes, or leave the large column out"
        )
    return ConfigError(
        hide(f"{origin_of(bad)} cannot be written, and the sinks of its table need it: {str(bad).removesuffix('.')}."),
        hint=f"{remedy}. The source continues with this record when you start it again. To make a dead letter of it, "
        'so that sinks keep an outdated row, set errors.tolerance = "all".',
    )


def _by_key(units: list[Any]) -> dict[bytes, Any]:
    return {unit_key("", unit): unit for unit in units}


def _topics_of(item: Any) -> set[str]:
    entries = (item,) if isinstance(item, SINGLE) else item
    return {entry.topic for entry in entries if isinstance(entry, (Record, Records))}


def _position_after(item: Any, position: Any) -> Any:
    """Return the last position in an item, or ``position`` if it has none."""
    if type(item) is Record:  # the fast path
        return position if item.position is None else item.position
    if isinstance(item, Position):
        return item.value
    for entry in (item,) if isinstance(item, Item) else reversed(item):
        entry_position = (entry.record if isinstance(entry, Bad) else entry).position
        if entry_position is not None:
            return entry_position
    return position
