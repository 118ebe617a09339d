"""The positions of a sink task: it loads checkpoints, applies ``decision``, and passes new ones with each write.

A commit is deleted with its topic, and loses its metadata in a seek. So where a destination stores bare offsets or
record ids, the offsets topic has a checkpoint that says to which timeline they belong. Its own offset has no meaning.

Invariant: a task stores a changed checkpoint, and then commits, before it writes the first record of a partition.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from ottla.client import ConfigError
from ottla.client.spi.origins import Position
from ottla.client.spi.records import TopicPartitionKey

from ...checkpoints import LOST, Checkpoint, CheckpointUpdate, Strategy
from ...connector import Sink, strategy_of
from ...model import Batch, Record, blaming
from ...settings import settings_of
from ..calls import call
from . import legacy
from .checkpoints import choose, digest, free_slot, next_checkpoint, with_record_ids
from .decision import STOPS, Commit, Decision, Facts, Log, Rule, Traits, decide
from .resolution import explained, warnings

log = logging.getLogger("ottla.connect")

CAUSES_MAX = 4


class InputTopic(NamedTuple):
    """A topic with the logs of the partitions that begin, and the group's commits in all its partitions."""

    topic_id: str
    partitions: int
    logs: Mapping[int, Log]
    commits: Mapping[int, Commit]
    growths: Sequence[Sequence[int]] = ()  # see ``Ancestry``


class SinkCluster(Protocol):
    """What the positions of a task need from the cluster."""

    async def commit(self, commits: Mapping[TopicPartitionKey, tuple[int, str]]) -> None:
        """Commit offsets with their metadata, for those partitions that the task still has."""

    async def commit_of(self, name: str, key: TopicPartitionKey) -> Commit:
        """Return the commit of another sink, if it has one that the task may see."""

    async def log_end(self, key: TopicPartitionKey) -> int:
        """Fetch the end offset of a partition again."""

    def leader_epoch(self, key: TopicPartitionKey, offset: int) -> int | None:
        """Return the leader epoch of the record before an offset, if the task has read it."""

    async def is_replaced(self, key: TopicPartitionKey, position: Position, end: int) -> bool:
        """Whether the record before ``end`` is not the one that a reader has seen on its way to ``position``."""

    async def check_is_final(self, topic: str) -> None:
        """Raise ConfigError while a topic is mirrored or restored, since its fork offsets may still change."""

    async def remembered(self, topic: str) -> Sequence[Checkpoint]:
        """Return what sinks have in the offsets topic. The entries of earlier releases have the partition -1."""

    async def remember(self, checkpoints: Sequence[Checkpoint]) -> None:
        """Store checkpoints in the offsets topic."""

    async def dead_letter(self, key: TopicPartitionKey, offsets: range) -> None:
        """Make dead letters of records that an interrupted task has passed without writing them."""


Floors = Callable[[str, InputTopic, Mapping[int, Decision]], Awaitable[Mapping[int, int]]]
"""Returns ``Log.floor`` for the partitions of a topic that have one, if they were to begin as decided."""


class _Loaded(NamedTuple):
    """The facts of a partition, with its checkpoint as the destination has it, or else as the sink has noted it."""

    facts: Facts
    checkpoint: Checkpoint | None
    noted: Checkpoint | None  # of a sink with record ids
    free_slot: int


@dataclass(slots=True)
class _Position:
    decision: Decision
    current: Checkpoint
    stored: Checkpoint | None  # as the destination has it
    warnings: list[str]
    committed: int = -1
    ordered: int = 0  # in that commit


def ordered_count(topic: InputTopic, offsets: Mapping[int, int]) -> int:
    """Return ``Commit.ordered`` for a topic in which partitions begin at ``offsets``. A rewind makes it unknown."""
    counts = (
        (it.partitions if it.is_released else it.ordered) if offsets.get(number, it.offset) >= it.offset else 0
        for number, it in topic.commits.items()
        if it.offset is not None
    )
    return 1 if topic.partitions == 1 else min((each or 0 for each in counts), default=0)


class SinkPositions:
    """The positions of one task of a sink. ``transforms`` has the settings of its transforms."""

    def __init__(
        self, sink: Sink, cluster: SinkCluster, transforms: object = None, completed_hint: Callable[[str], str] = str
    ) -> None:
        self._sink, self._cluster = sink, cluster
        self._traits = Traits(strategy_of(sink), sink.follows_recreated_topics, sink.applies_events())
        self._has_ids = self._traits.strategy is Strategy.RECORD_IDS
        self.is_stored = self._traits.strategy is Strategy.STORED_CHECKPOINT
        self._completed_hint, identity = completed_hint, sink.destination_identity()
        self._names_outputs = identity is not None  # so that a second sink may start without a confirmation
        if identity is None:
            settings = {name: getattr(sink, name, None) for name in settings_of(type(sink))}
            plain = (str, int, float, list, tuple, dict)
            identity = type(sink).__name__, {name: it for name, it in settings.items() if isinstance(it, plain)}
        self._owner = sink.connector_name, digest(identity), digest(transforms) if transforms else ""
        self._positions: dict[TopicPartitionKey, _Position] = {}
        self.first_counts: dict[str, int] = {}  # the partitions that each topic had when the sink began to read it
        self.ordered: dict[str, int] = {}  # see ``Commit``

    async def begin(self, name: str, topic: InputTopic, floors: Floors | None = None) -> dict[int, int]:
        """Return the offset at which each partition of a topic begins. Raises ConfigError if the sink must stop."""
        self._note_topic(name, topic)
        found = await self._load([(name, number) for number in topic.logs]) if self.is_stored else {}
        remembers = self._has_ids or any(not each.topic_id for some in found.values() for each in some)
        known = await self._cluster.remembered(name) if remembers else ()
        loaded = {
            number: await self._with_checkpoint(self._facts(name, topic, number), found.get((name, number), ()), known)
            for number in sorted(topic.logs)
        }
        lowest = await floors(name, topic, {n: decide(it.facts) for n, it in loaded.items()}) if floors else {}
        begun = {(name, number): self._position(it, lowest.get(number, 0)) for number, it in loaded.items()}
        with blaming(name, ConfigError):
            await self._stop_if_needed(topic, begun)
        self._report(begun.values())
        self._positions |= begun
        self.ordered[name] = ordered_count(topic, {key[1]: it.decision.offset for key, it in begun.items()})
        await self._store_changes(topic, begun)
        if remembers and (new := {replace(it.current, offset=0) for it in begun.values()} - {*known}):
            await self._cluster.remember(sorted(new, key=str))
        await self.commit({key: position.decision.offset for key, position in begun.items()})
        return {number: position.decision.offset for (_, number), position in begun.items()}

    def _note_topic(self, name: str, topic: InputTopic) -> None:
        sink, origin = self._sink, next(iter(topic.logs.values())).origin
        if sink.topic_ids.get(name, topic.topic_id) != topic.topic_id and not (origin or self.is_stored):
            text = "%s: %s was created again. Records of the old one that it had not read are lost."
            log.warning(text, sink.connector_name, name)
        sink.topic_ids = {**sink.topic_ids, name: topic.topic_id}
        counts = (commit.partitions for commit in topic.commits.values() if commit.partitions)
        self.first_counts[name] = min([topic.partitions, *counts])

    def _facts(self, name: str, topic: InputTopic, number: int) -> Facts:
        partition = topic.logs[number]._replace(is_added=number >= self.first_counts[name])
        own = Checkpoint(name, number, 0, topic.topic_id, legacy.history_of(partition.origin), *self._owner)
        own = replace(own, drill_fork=partition.ancestry.current.fork(number)) if partition.is_in_drill else own
        return Facts(self._traits, own, partition, topic.commits.get(number, Commit()))

    def _report(self, begun: Collection[_Position]) -> None:
        for warning in dict.fromkeys(each for position in begun for each in position.warnings):
            log.warning("%s: %s", self._sink.connector_name, self._completed_hint(warning))
        skips = (it.decision for it in begun if it.decision.rule in (Rule.SKIPPED, Rule.DELETED))
        self._sink.skipped_records += sum(each.offset - each.reached for each in skips)

    async def _load(self, keys: Sequence[TopicPartitionKey]) -> dict[TopicPartitionKey, list[Checkpoint]]:
        found: dict[TopicPartitionKey, list[Checkpoint]] = {key: [] for key in keys}
        for each in await call(self._sink.load_checkpoints, keys):
            found.get((each.topic, each.partition), []).append(each)
        return found

    async def _with_checkpoint(self, facts: Facts, found: Sequence[Checkpoint], known: Sequence[Checkpoint]) -> _Loaded:
        """Complete the facts from the checkpoints of the destination (``found``) and the offsets topic (``known``)."""
        own, commit = facts.own, facts.commit
        loaded = choose(facts, found)
        stored = loaded and legacy.with_path(facts, legacy.with_topic_id(facts, loaded, known))
        noted = legacy.checkpoint_of_ids(facts, known) if self._has_ids else None
        if (earlier := stored or noted) is not None and earlier.topic_id != own.topic_id:
            with blaming(own.topic, ConfigError):
                await self._cluster.check_is_final(own.topic)
        partition = await self._with_end(facts._replace(stored=stored))
        truncation = await self._truncation(facts._replace(log=partition, stored=stored))
        if loaded is None and commit.is_released and any(each.owner for each in found):
            commit = replace(commit, written=None, partitions=1)  # two sinks shared a position, and the other has it
        elif commit.offset is None and loaded is not None and loaded.offset < partition.start:
            commit = await self._inherit(choose(facts, known) or loaded, loaded, commit)
        elif commit.offset is None and loaded is None and found and not self._names_outputs:
            stored = replace(own, offset=max(found[0].offset, 1), topic_id="")  # it may be this sink's
        facts = Facts(facts.traits, own, partition._replace(truncation=truncation), commit, stored)
        return _Loaded(facts, loaded, noted, free_slot(found))

    async def _with_end(self, facts: Facts) -> Log:
        """Fetch the log's end again if the sink is beyond it, since an old task may have written meanwhile."""
        _, own, partition, commit, stored = facts
        if max(commit.offset or 0, stored.offset if stored else 0) <= partition.end:
            return partition
        return partition._replace(end=max(partition.end, await self._cluster.log_end((own.topic, own.partition))))

    async def _truncation(self, facts: Facts) -> int | None:
        """Return ``Log.truncation``.

        The leader epoch of the commit reveals an unclean election. But a node that has gone back to a snapshot has the
        older commit too, and may use its epochs again. So a checkpoint that the commit lacks is compared with the log.
        """
        _, own, partition, commit, stored = facts
        committed, position = commit.offset or 0, stored.position if stored else None
        if partition.epoch_end is not None and partition.epoch_end < committed:
            return partition.epoch_end
        is_committed = partition.epoch_end is not None and commit.checkpoint and commit.checkpoint.position == position
        if position is None or position.timestamp_ms is None or is_committed:
            return None
        end, key = min(position.offset, facts.valid_until(stored) or 0), (own.topic, own.partition)
        if end < position.offset and end <= committed:  # the commit was copied with the records below the fork
            return None
        if end > partition.end or (end > partition.start and await self._cluster.is_replaced(key, position, end)):
            return 0 if commit.is_seek or committed >= end else committed
        return None

    def _position(self, loaded: _Loaded, floor: int) -> _Position:
        facts, checkpoint = loaded.facts._replace(log=loaded.facts.log._replace(floor=floor)), loaded.checkpoint
        decision = decide(facts)
        if decision.rule is Rule.UNKNOWN_OWNER and (checkpoint is None or (facts.stored and facts.stored.topic_id)):
            facts, checkpoint = facts._replace(stored=None), None  # it stays for its owner
        current = replace(next_checkpoint(facts, decision), slot=checkpoint.slot if checkpoint else loaded.free_slot)
        if self._has_ids:
            current = with_record_ids(facts, replace(current, offset=0, epoch=0, is_adopted=False), loaded.noted)
        said = warnings(facts._replace(own=current, stored=facts.stored or loaded.noted), decision)
        return _Position(decision, current, checkpoint, list(said))

    async def _inherit(self, former: Checkpoint, loaded: Checkpoint, commit: Commit) -> Commit:
        """Take over the commit of a renamed sink, which may have passed markers that are now deleted."""
        passed = await self._cluster.commit_of(former.owner, (loaded.topic, loaded.partition))
        return replace(passed, stop=commit.stop, adopt=commit.adopt) if passed.written == loaded.offset else commit

    async def _stop_if_needed(self, topic: InputTopic, begun: Mapping[TopicPartitionKey, _Position]) -> None:
        stops = {key: it.decision for key, it in begun.items() if it.decision.rule in STOPS}
        if stops := {key: stop for key, stop in stops.items() if not stop.is_accepted}:
            commits = {key: replace(topic.commits.get(key[1], Commit()), stop=stop) for key, stop in stops.items()}
            await self._cluster.commit({key: it.encoded(topic.logs[key[1]].start) for key, it in commits.items()})
            causes = " Also, ".join(explained(*each)[0] for each in list(stops.items())[:CAUSES_MAX])
            hint = "To see what would be repeated or skipped, and to continue, run: ottla connect resolve"
            raise ConfigError(causes, hint=f"{hint} {self._sink.connector_name}")

    async def _store_changes(self, topic: InputTopic, begun: Mapping[TopicPartitionKey, _Position]) -> None:
        """Store the checkpoints whose timeline, owner or offset has changed, even if no record follows."""
        changed, is_empty = {}, not any(each.end for each in topic.logs.values())
        for key, position in begun.items() if self.is_stored else ():
            commit, stored, current = topic.commits.get(key[1], Commit()), position.stored, position.current
            if stored and commit.suspects_end and commit.offset is not None and current.offset > commit.offset:
                first = max(commit.offset, topic.logs[key[1]].start)
                await self._cluster.dead_letter(key, range(first, min(commit.suspects_end, current.offset)))
            has_changed = replace(stored, partial_end=0, output_end=None) != current if stored else current.epoch > 0
            # An empty topic may only stand in for a deleted one until its restore, in which the checkpoint is valid.
            if has_changed and not (is_empty and position.decision.rule is Rule.RECREATED):
                changed[key] = current.offset
        if changed:
            await self.write(Batch(), changed)

    def first_offset(self, key: TopicPartitionKey) -> int:
        """Return the offset at which a partition has last begun."""
        return self._positions[key].decision.offset if key in self._positions else 0

    def has_passed(self, key: TopicPartitionKey, offset: int) -> bool:
        """Whether a partition has begun or was committed after an offset."""
        return max(self.first_offset(key), self._positions[key].committed) > offset

    async def write(self, batch: Batch, ends: Mapping[TopicPartitionKey, int]) -> Mapping[TopicPartitionKey, int]:
        """Write records with the checkpoints of ``ends``. Returns the offsets that ``Sink.write`` has returned."""
        positions = {key: self._positions[key] for key in ends}
        updates = {key: replace(it.current, offset=max(ends[key], it.current.offset)) for key, it in positions.items()}
        for each in (batch if batch.read is None else batch.read).columns if self.is_stored else ():
            key, end = (each.topic, each.partition), each.offsets[-1] + 1
            if (before := updates[key].position) is not None and end == updates[key].offset:
                last = Position(before.path, end, self._cluster.leader_epoch(key, end), each.timestamps_ms[-1])
                updates[key] = replace(updates[key], position=last)
        batch.checkpoints = [CheckpointUpdate(it.stored, updates[key]) for key, it in positions.items()]
        ahead: Mapping[TopicPartitionKey, int] = await call(self._sink.write, batch) or {}
        for key, it in positions.items() if self.is_stored else ():
            it.current = replace(updates[key], offset=max(updates[key].offset, ahead.get(key, 0)))
            it.stored = None if ahead.get(key) == LOST else it.current
        return ahead

    async def verify(self, keys: Collection[TopicPartitionKey]) -> None:
        """Raise CheckpointConflict if the destination no longer has the checkpoints of these partitions of a topic."""
        stored = {key: it for key in keys if (it := self._positions[key].stored)}
        for key, found in (await self._load(list(stored))).items() if stored else ():
            same = (each for each in found if (each.slot, each.topic_id) == (stored[key].slot, stored[key].topic_id))
            CheckpointUpdate(stored[key], stored[key]).check(next(same, None))

    async def commit(
        self, offsets: Mapping[TopicPartitionKey, int], suspects_ends: Mapping[TopicPartitionKey, int] | None = None
    ) -> None:
        commits, ordered = {}, dict(self.ordered)
        for key, offset in offsets.items():
            it, until = self._positions[key], (suspects_ends or {}).get(key)
            written = it.stored.offset if it.stored and it.stored.topic_id in ("", it.current.topic_id) else None
            commit = Commit(offset, written, until, self.first_counts[key[0]], it.current, ordered=ordered[key[0]])
            commits[key] = replace(commit, leader_epoch=self._cluster.leader_epoch(key, offset)).encoded()
        await self._cluster.commit(commits)
        for key, offset in offsets.items():
            self._positions[key].committed, self._positions[key].ordered = offset, ordered[key[0]]

    async def commit_ordered(self, keys: Collection[TopicPartitionKey]) -> None:
        """Commit again where ``ordered`` has changed, even in idle partitions. No write may be in progress."""
        if stale := [key for key in keys if self._positions[key].ordered != self.ordered[key[0]]]:
            await self.commit({key: self._positions[key].committed for key in stale})

    async def suspect(self, records: Sequence[Record]) -> None:
        """Commit up to failed records, and note them. If the task dies after passing them, they become dead letters."""
        firsts = {each.coordinates[:2]: each.coordinates.offset for each in reversed(records)}
        await self.commit(firsts, {each.coordinates[:2]: each.coordinates.offset + 1 for each in records})

    async def advance(self, finished: Mapping[TopicPartitionKey, int]) -> None:
        """Commit past the transaction markers that an idle sink has read, or their deletion would count as a loss."""
        if new := {key: offset for key, offset in finished.items() if offset > self._positions[key].committed}:
            await self.commit(new)
