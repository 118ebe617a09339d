"""Reconciles the stores of a task with the group's offsets when the task starts, and commits their positions.

Each task does that for itself, since it may move between the workers of two versions. Its phases are:

1. **Catch-up.** Each table that is behind gets the records that it lacks, through only the steps that lead to it. This
   is committed like other work, but the group's offsets stay where they are.
2. **Gaps.** The other stores that are behind continue at the group's offset. Their steps learn the newest event time
   that they have missed, and so which results are incomplete. This is committed with the task's next transaction.
3. **Processing.** All stores move with the group's offsets.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client import ConfigError

from ..runtime.input_merge import Inbox
from ..runtime.task import Task
from ..runtime.watermarks import NEVER
from .lineage import Lineage
from .positions import Commit, InputPositions, StoreIdentity, StorePosition, positions_at
from .topic_reader import TopicReader

log = logging.getLogger("ottla.streams")

POLL_S = 0.005
BATCHES_AHEAD = 4


class Version(NamedTuple):
    """The stores of a program as a cluster has them.

    ``earlier`` names the stores of the program that ran last. ``timelines`` has digests of their topics and sources.
    """

    lineage: Lineage
    identities: Mapping[str, StoreIdentity]
    earlier: Sequence[str]
    timelines: Mapping[str, str]

    def positions(self, topic: str, commit: Commit | None) -> InputPositions:
        stores = {name: self.identities[name] for name in self.lineage.fed[topic]}
        earlier = [name for name in self.earlier if name not in self.identities]
        found, timeline = positions_at(commit or (0, ""), stores, earlier), self.timelines.get(topic, "")
        return found.updated({name: replace(found.stores[name], timeline=timeline) for name in stores})

    def catches_up(self, topic: str, name: str, positions: InputPositions) -> bool:
        """Whether a table must read an input before its task handles new records."""
        lineage, position = self.lineage, positions.stores[name]
        if not positions.offset or topic in lineage.graph.repartition_topics:
            return False
        if position.offset < positions.offset:
            return lineage.can_catch_up(name)
        return self.reads_again(name, positions)

    def reads_again(self, name: str, positions: InputPositions) -> bool:
        """Whether a table's rows must be replaced, because they may lack fields, or are newer than the offset."""
        lineage, position = self.lineage, positions.stores[name]
        if position.offset > positions.offset:
            return lineage.is_direct(name) and lineage.can_catch_up(name)
        return lineage.layout_of(name) not in ("", position.layout)

    def refusal(self, partition: tuple[str, int], name: str, positions: InputPositions) -> ConfigError | None:
        """Return the error if a store cannot continue at a committed offset."""
        position, (topic, number) = positions.stores[name], partition
        if position.is_partial:
            text = f"a rebuild of the store {name} is running, or was interrupted."
            return ConfigError(text, hint="To complete it, run ottla streams rebuild again.")
        if position.offset > positions.offset and name in self.lineage.stores and not self.lineage.is_table(name):
            return ConfigError(
                f"the store {name} has the records of {topic}-{number} before offset {position.offset}, but the group "
                f"is at {positions.offset}, so records would be applied twice.",
                hint="To handle them again, first take the store back with ottla streams rebuild. Or return: "
                f"ottla group seek {self.lineage.graph.app} --to {topic}:{number}:{position.offset}",
            )
        return None


class CatchUp:
    """Reads the records that one table lacks into ``inbox``. ``graph`` has the steps that lead to the table."""

    def __init__(
        self, lineage: Lineage, table: str, partition: tuple[str, int], begin: StorePosition, end: int
    ) -> None:
        self.graph = lineage.for_catch_up(table)
        self.table, self.partition, self.end = table, partition, end
        self.committed = self._read = begin.offset
        self.skips_failures = begin.is_passed  # or a record that the operator has dealt with would stop it for ever
        self.inbox = Inbox([partition[0]])
        self._reading: asyncio.Task[None] | None = None

    def start(self, topic_reader: TopicReader, now_ms: Callable[[], int], on_records: Callable[[], None]) -> None:
        """Begin to read at the last commit."""

        async def read() -> None:
            async with aclosing(topic_reader.read(*self.partition, self.committed, self.end)) as batches:
                async for batch in batches:
                    self.inbox.add(batch, now_ms())
                    self._read = batch.offsets[-1] + 1
                    on_records()
                    while len(self.inbox.queues[batch.topic]) > BATCHES_AHEAD:  # noqa: ASYNC110 - it has no event
                        await asyncio.sleep(POLL_S)
            self._read = self.end

        self.stop()
        self._reading = asyncio.create_task(read())
        self._reading.add_done_callback(lambda _: on_records())

    def stop(self) -> None:
        if self._reading is not None:
            self._reading.cancel()
        self._reading, self._read = None, self.committed
        self.inbox.clear()

    @property
    def position(self) -> int:
        """The offset of the first record that the table lacks. Raises the error with which reading has failed."""
        if self._reading is not None and self._reading.done():
            self._reading.result()
        return self.inbox.unhandled(self.partition[1]).get(self.partition, self._read)


class TaskPositions:
    """The store positions of one task. ``last_commit`` returns what the group has for an assigned partition."""

    def __init__(
        self,
        version: Version,
        topic_reader: TopicReader,
        last_commit: Callable[[str, int], Commit | None],
        topics: Sequence[str],
        number: int,
    ) -> None:
        self._version = version
        self._lineage = version.lineage
        self.topic_reader = topic_reader
        self._last_commit = last_commit
        self._topics = topics
        self._number = number
        self._inputs: dict[str, InputPositions] = {}  # as of the start, and of the commits of catch-ups
        self._catch_ups: list[CatchUp] = []
        self._gaps: dict[str, tuple[int, frozenset[str]]] = {}  # until they are committed: arguments of ``Task.miss``
        self.new_ttls: dict[str, int] = {}  # likewise: the newest event time of each store that has gained a ttl
        self._encoded: dict[str, str] = {}  # the positions while the task processes records
        self._changed: set[str] = set()  # the topics in which these differ from the committed ones
        self._newest: dict[str, int] = {}  # the largest event times
        self._last: dict[str, InputPositions] = {}  # with the offsets that were last given to a transaction
        self._prepared: dict[str, Commit] | None = None  # for the open transaction of a catch-up
        self._reached = 0  # by the catch-up in that transaction

    @property
    def catch_up(self) -> CatchUp | None:
        """The table that is catching up now."""
        return self._catch_ups[0] if self._catch_ups else None

    # --- the start ---------------------------------------------------------------------------------------------------

    async def load(self) -> None:
        """Find out which stores are behind. Raises ConfigError, OttlaError."""
        self.drop()
        for topic in self._topics:
            commit, names = self._last_commit(topic, self._number), self._lineage.fed[topic]
            self._inputs[topic] = self._last[topic] = found = self._version.positions(topic, commit)
            self._newest[topic] = found.newest_ms
            for name in names:
                if error := self._version.refusal((topic, self._number), name, found):
                    raise error
            tables = [name for name in names if self._version.catches_up(topic, name, found)]
            caught_up = {table: await self._plan_catch_up(topic, table) for table in tables}
            await self._find_gaps(topic, [name for name in names if name not in tables])
            stores = {name: found.stores[name].skipped_to(found.offset) for name in names} | caught_up
            stores = {name: replace(each, layout=self._lineage.layout_of(name)) for name, each in stores.items()}
            self._note_ttls(stores, found.newest_ms)
            self._encoded[topic] = found.updated(stores).encoded(names)
            if commit is not None and not commit[1].endswith(self._encoded[topic]):
                self._changed.add(topic)

    def _note_ttls(self, stores: dict[str, StorePosition], newest_ms: int) -> None:
        """Find the stores that have gained a ttl, and mark the positions of those that have none."""
        specs = self._lineage.graph.stores
        for name in stores.keys() & specs.keys():
            if specs[name].ttl_ms and stores[name].no_ttl:
                self.new_ttls[name] = max(newest_ms, self.new_ttls.get(name, NEVER))
            stores[name] = replace(stores[name], no_ttl=not specs[name].ttl_ms)

    async def _plan_catch_up(self, topic: str, table: str) -> StorePosition:
        found = self._inputs[topic]
        start = min(found.offset, await self.topic_reader.offset(topic, self._number, "earliest"))
        position = found.stores[table]
        if position.offset and (found.is_moved or position.offset >= found.offset):
            position = replace(position, is_passed=True)
        if position.offset < start:
            text = "The table %s lacks the deleted records of %s-%d from offset %d to %d."
            log.warning(text, table, topic, self._number, position.offset, start - 1)
        if position.offset < start or self._version.reads_again(table, found):
            position = replace(position.skipped_to(start), written_ms=0)
        position = replace(position, layout=self._lineage.layout_of(table))
        self._inputs[topic] = found.updated({table: position})
        self._changed.add(topic)
        if position.offset < found.offset:
            text = "The table %s catches up with %s-%d, from offset %d to %d."
            log.info(text, table, topic, self._number, position.offset, found.offset - 1)
            self._catch_ups.append(CatchUp(self._lineage, table, (topic, self._number), position, found.offset))
        return replace(position, is_passed=False)

    async def _find_gaps(self, topic: str, names: Sequence[str]) -> None:
        found, lineage = self._inputs[topic], self._lineage
        behind = [name for name in names if found.stores[name].offset < found.offset]
        stores = [name for name in behind if name in lineage.stores]
        for name in stores:
            begin = found.stores[name].offset
            text = "The store %s %s: it lacks %s-%d from offset %d to %d. ottla streams rebuild adds these records."
            report, what = (log.warning, "has a gap") if begin else (log.info, "begins empty")
            report(text, name, what, topic, self._number, begin, found.offset - 1)
        if stores and lineage.graph.follows_time:
            # The last records of a repartition topic may all be from its slowest channel.
            if topic not in lineage.graph.repartition_topics or found.newest_ms == NEVER:
                self._newest[topic] = await self.topic_reader.newest_before(
                    topic, self._number, found.offset, lineage.event_times, lineage.graph.disorder_ms, found.newest_ms
                )
            self._gaps[topic] = self._newest[topic], frozenset(lineage.topics[name] for name in behind)
            self._changed.add(topic)

    def report_gaps(self, steps: Task) -> None:
        """Tell new steps what their stores have missed, unless that is committed."""
        for topic, (time_ms, topics) in self._gaps.items():
            steps.miss(topic, time_ms, topics)

    def drop(self) -> None:
        while self._catch_ups:
            self._catch_ups.pop().stop()
        self._gaps.clear()
        self.new_ttls.clear()

    # --- transactions ------------------------------------------------------------------------------------------------

    @property
    def has_changes(self) -> bool:
        catch_up = self.catch_up
        return bool(self._changed) if catch_up is None else catch_up.position != catch_up.committed

    def prepare(self, steps: Task, now_ms: int) -> None:
        """Fix the positions that go with the stores' changes of the open transaction."""
        if (catch_up := self.catch_up) is None:
            self._prepared = None
            self._newest = {topic: max(time_ms, steps.newest_ms(topic)) for topic, time_ms in self._newest.items()}
            return
        self._reached = catch_up.position
        self._prepared = {catch_up.partition[0]: self._with_progress(catch_up).commit(now_ms)}

    def _with_progress(self, catch_up: CatchUp) -> InputPositions:
        found = self._inputs[catch_up.partition[0]]
        return found.updated({catch_up.table: replace(found.stores[catch_up.table], offset=self._reached)})

    def to_commit(self, topic: str, offset: int, has_moved: bool, now_ms: int) -> Commit | None:
        """Return what the transaction commits for a partition that is processed up to ``offset``, if anything."""
        if self._prepared is not None and self._inputs[topic].offset:  # a new input needs its first offset
            return self._prepared.get(topic)
        if has_moved or topic in self._changed:
            self._last[topic] = last = self._last[topic].advanced(offset, self._newest[topic])
            return offset, last.metadata(now_ms, self._encoded[topic])
        return None

    def commit(self) -> bool:
        """Note that what ``prepare`` has fixed is committed. Returns whether a table has completed its catch-up."""
        if (catch_up := self.catch_up) is None:
            self._changed.clear()
            self._gaps.clear()
            self.new_ttls.clear()
            return False
        self._inputs[catch_up.partition[0]], catch_up.committed = self._with_progress(catch_up), self._reached
        if catch_up.committed < catch_up.end:
            return False
        log.info("The table %s has caught up with %s-%d.", catch_up.table, *catch_up.partition)
        self._catch_ups.pop(0).stop()
        return True
