"""The test kit for sources."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any

from ottla.client import ConfigError
from ottla.client.spi.origins import Descent, TopicOrigin

from ..connector import Source, recovery_of
from ..model import Bad, Record, Records
from ..tasks.encoding import encoded, position_of, position_value, unit_key
from ..tasks.record_lists import RecordLists
from ..tasks.source.annotations import STOP, AnnotationChanges, Annotations, Stop, annotation_unit
from ..tasks.source.cluster_topics import TopicLookup
from ..tasks.source.decision import TopicState
from ..tasks.source.offset_store import SourceOutputs, Written
from ..tasks.source.resolution import PositionStop
from ..tasks.source.task import SILENT, SourceTask
from ..tasks.transforms import UNCHANGED, Transform

DEAD = "dead"
IDLE_TURNS = 20
STEP_S = 0.001
INTERRUPTIONS_MAX = 2_000
REREADS_MAX = 300
"""A source ignores its position if this many calls of ``read`` yield records, but no new position."""

Seen = tuple[str, bytes | None, bytes | None]
"""The topic, key and value of a record."""


class _MemoryTopics:
    """The ``TopicLookup`` of a ``MemoryOffsetStore``. Each topic exists, and has one partition."""

    def __init__(self) -> None:
        self.replaced: dict[str, TopicState] = {}
        self.lengths: Counter[str] = Counter()

    def state(self, name: str) -> TopicState:
        return self.replaced.get(name, TopicState(f"id of {name}", 1))

    async def states(self, names: Collection[str], *, refreshes: bool = True) -> dict[str, TopicState]:
        return {name: self.state(name) for name in names}

    async def ends(self, name: str) -> tuple[int, ...]:
        return (self.lengths[name],)

    async def epoch_ends(self, topic_id: str, epochs: Mapping[int, int]) -> Mapping[int, int]:
        return {}


class MemoryOffsetStore:
    """An ``OffsetStore`` that keeps the records and positions of a source in memory."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.stored: dict[bytes, bytes] = {}
        self.is_cut = False  # set once the process that uses it is considered killed
        self.offsets = "connect-offsets"
        self.annotations: Annotations = {}
        self._topics = _MemoryTopics()
        self.lookup: TopicLookup = self._topics

    async def store_stop(self, text: str, changes: list[tuple[Any, Any]] | None) -> None:
        self.annotations[STOP] = Stop(text, 0, changes)

    async def resolve(self) -> None:
        """Do what `ottla connect resolve` does."""
        if not isinstance(stop := self.annotations.pop(STOP, None), Stop):
            return
        if stop.changes is None:
            self.stored, self.annotations = {}, {}
        async with self.begin() as outputs:
            for unit, position in stop.changes or ():
                if position is None:
                    outputs.delete(unit)
                else:
                    outputs.store(unit, position)

    def replace_topic(self, topic: str, restored: int | None = None) -> None:
        """Delete a topic and create it again, or restore it from a backup of its first ``restored`` records."""
        old, numbers, kept = self._topics.state(topic), count(), restored or 0
        self.records = [each for each in self.records if each.topic != topic or next(numbers) < kept]
        origin = TopicOrigin("memory", old.topic_id, (kept,), descent=Descent(old.ancestry, "restore"))
        self._topics.replaced[topic] = TopicState(f"{old.topic_id}'", 1, None if restored is None else origin)
        self._topics.lengths[topic] = kept

    async def positions(self) -> Mapping[bytes, Any]:
        return {key: position_of(value) for key, value in self.stored.items()}

    @asynccontextmanager
    async def begin(self) -> "AsyncIterator[MemorySourceOutputs]":
        outputs = MemorySourceOutputs(self._topics)
        yield outputs
        await asyncio.sleep(0)
        if not self.is_cut:
            self.records += outputs.records
            for key in outputs.deleted:
                self.stored.pop(key, None)
            self.stored |= outputs.positions
            self._topics.lengths.update(record.topic for record in outputs.records)
            self.annotations = {
                key: each
                for key, each in {**self.annotations, **outputs.annotations}.items()
                if each is not None and unit_key("", annotation_unit(key)) not in outputs.deleted
            }

    @property
    def seen(self) -> list[Seen]:
        """The topic, key and value of each stored record, with keys and values as the bytes that a consumer gets."""
        return [(record.topic, encoded(record.key), encoded(record.value)) for record in self.records]


class MemorySourceOutputs:
    """The ``SourceOutputs`` of one transaction of a ``MemoryOffsetStore``."""

    def __init__(self, topics: _MemoryTopics | None = None) -> None:
        self._topics = topics or _MemoryTopics()
        self.annotations: AnnotationChanges = {}
        self.records: list[Record] = []
        self.positions: dict[bytes, bytes] = {}
        self.deleted: set[bytes] = set()

    def send(self, record: Record) -> None:
        encoded(record.key), encoded(record.value)
        self.records.append(record)

    def send_all(self, records: Records) -> bool:
        self.records += records
        return True

    def send_lists(self, records: RecordLists) -> bool:
        self.records += records.records()
        return True

    def store(self, unit: Any, position: Any) -> None:
        self.positions[unit_key("", unit)] = position_value(position)

    def delete(self, unit: Any) -> None:
        self.deleted.add(unit_key("", unit))

    def annotate(self, changes: AnnotationChanges) -> None:
        self.annotations |= changes

    async def written(self) -> dict[str, Written]:
        topics, counts = self._topics, Counter(record.topic for record in self.records if record.topic != DEAD)
        return {
            name: Written(topics.state(name).topic_id, (topics.lengths[name] + more,)) for name, more in counts.items()
        }

    def savepoint(self) -> Callable[[], None]:
        length = len(self.records)

        def roll_back() -> None:
            del self.records[length:]

        return roll_back

    async def drain(self) -> None: ...


async def read_source(source: Source, offset_store: MemoryOffsetStore | None = None) -> list[Seen]:
    """Run a source until it is idle, and return all records in its offset store. Raises what the source raises.

    The source resumes from the positions in ``offset_store``.
    """
    offset_store = offset_store or MemoryOffsetStore()
    await _until_idle(_source_task(source, offset_store))
    return offset_store.seen


def _source_task(source: Source, offset_store: MemoryOffsetStore, transform: Transform = UNCHANGED) -> SourceTask:
    def write_dead_letter(outputs: SourceOutputs, bad: Bad) -> None:
        outputs.send(Record(DEAD, str(bad)))

    return SourceTask(source, offset_store, write_dead_letter, transform, poll_interval_s=STEP_S, quiet_commit_s=0)


async def _until_idle(task: SourceTask, interrupt_at: int | None = None) -> bool:
    """Run a task until it is idle, or for ``interrupt_at`` loop iterations. Returns True if it was not idle yet."""
    running = asyncio.create_task(task.run())
    turns = quiet = 0
    while quiet < IDLE_TURNS:
        await asyncio.sleep(0 if turns % 5 else STEP_S)
        turns += 1
        quiet = quiet + 1 if task.is_idle else 0
        is_silent = SILENT in task.progress.waiting
        if running.done() or turns == interrupt_at or is_silent or task.rereads >= REREADS_MAX:
            break
    running.cancel()
    await asyncio.wait([running])
    if not running.cancelled() and (error := running.exception()) is not None:
        raise error
    assert not is_silent, "read neither ends nor yields CaughtUp, so the lag of this source would only grow"
    assert task.rereads < REREADS_MAX, "read yields records again and again: it must resume after its position"
    return quiet < IDLE_TURNS


async def check_source(
    make: Callable[[], Source], *, every: int = 1, recreate: Callable[[], Awaitable[object]] | None = None
) -> list[Seen]:
    """Check that a source loses and repeats nothing if it is killed at any await, or at every tenth with ``every=10``.

    The same must hold if one record is refused, with both values of ``errors.tolerance``. ``make`` creates a new
    instance of the source. The data must not change meanwhile, except by ``recreate``, which is called last and
    replaces the source system, such as a table, by another of the same name. The source must then read all of it, or
    raise an error. Unless its ``gap_recovery`` is ``none``, it must also refill topics that were deleted or restored.

    Returns the records; dead letters have the topic ``dead``. Raises AssertionError, which names the first difference.
    """
    expected = await read_source(make())
    for turn in range(1, INTERRUPTIONS_MAX, every):
        offset_store = MemoryOffsetStore()
        interrupted = await _until_idle(_source_task(make(), offset_store), turn)
        actual = await read_source(make(), offset_store=offset_store)
        is_same = sorted(actual, key=repr) == sorted(expected, key=repr)
        assert is_same, f"killed at loop iteration {turn}: {_difference(actual, expected)}"
        if not interrupted:
            break
    for tolerance in ("all", "none"):
        await _check_refusal(make, expected, tolerance)
    if recovery_of(source := make()) == "reread" and not source.tracks_topic_ids:
        await _check_lost_topics(make, [each for each in expected if each[0] != DEAD])
    if recreate is not None:
        await _check_recreated_origin(make, recreate)
    return expected


async def _check_refusal(make: Callable[[], Source], expected: list[Seen], tolerance: str) -> None:
    """Refuse the middle record once. It must become a dead letter, or be written when the source restarts."""
    numbers, refused = count(), list[Seen]()

    def refuse(record: Record) -> list[Record]:
        if next(numbers) == len(expected) // 2:
            refused.append((record.topic, encoded(record.key), encoded(record.value)))
            raise Bad(record, "refused")
        return [record]

    offset_store, source = MemoryOffsetStore(), make()
    before, source.errors_tolerance = source.errors_tolerance, tolerance
    task = _source_task(source, offset_store, refuse)
    source.errors_tolerance = before
    with suppress(ConfigError):  # any other cause recurs below
        await _until_idle(task)
    actual = await read_source(make(), offset_store=offset_store)
    if tolerance == "all" and refused:
        expected = [*expected, (DEAD, None, b"refused")]
        actual += refused
    is_same = sorted(actual, key=repr) == sorted(expected, key=repr)
    assert is_same, f"after a bad record with errors.tolerance={tolerance}: {_difference(actual, expected)}"


async def _check_lost_topics(make: Callable[[], Source], expected: list[Seen]) -> None:
    """Replace the topics by complete copies, by empty ones, and by copies of their first halves."""
    offset_store, lengths = MemoryOffsetStore(), Counter(topic for topic, *_ in expected)
    await read_source(make(), offset_store=offset_store)
    for event, divisor in (("promoted", 1), ("deleted", 0), ("restored", 2)):
        for topic, length in lengths.items():
            offset_store.replace_topic(topic, length // divisor if divisor else None)
        repeated = []
        try:
            await read_source(make(), offset_store=offset_store)
        except PositionStop:
            repeated = [each for each in offset_store.seen if each[0] != DEAD]
            await offset_store.resolve()
            await read_source(make(), offset_store=offset_store)
        actual, wanted = [each for each in offset_store.seen if each[0] != DEAD], expected + repeated
        assert Counter(actual) == Counter(wanted), f"after its topics were {event}: {_difference(actual, wanted)}"


async def _check_recreated_origin(make: Callable[[], Source], recreate: Callable[[], Awaitable[object]]) -> None:
    offset_store = MemoryOffsetStore()
    before = len(await read_source(make(), offset_store=offset_store))
    await recreate()
    try:
        found = (await read_source(make(), offset_store=offset_store))[before:]
    except AssertionError:
        raise
    except Exception:  # stopping with an error is allowed
        return
    missing = [each for each in await read_source(make()) if each not in found]
    assert not missing, (
        f"the source system was created again, and the source resumed from its position: missing {missing[:3]}"
    )


def _difference(found: Sequence[Any], expected: Sequence[Any]) -> str:
    missing = [each for each in expected if each not in found]
    more = [each for each in found if found.count(each) > expected.count(each)]
    return f"missing {missing[:3]}, repeated or new {more[:3]}"
