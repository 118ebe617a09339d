"""The position of a sink: where it begins in each partition, and whether that position still belongs to the topic.

A sink has its group's committed offset, which names the topic's id, and perhaps a second offset in its destination. The
committed offset may be ahead, since it also passes transaction markers, dead letters and dropped records. Its
``CommitMetadata`` relates the two offsets. A commit is deleted with its topic, so a sink that depends on offsets also
stores its topics' ids in the offsets topic. A restored or promoted topic has a new id, but continues the positions of
its origin: see ``inherited_positions``.

Invariant: a sink never begins after a record that is neither written nor a dead letter, unless its group was moved.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import NamedTuple

import msgspec

from ottla.client import Client, ConfigError, GroupConsumer, OttlaError, Producer, TopicNotFound
from ottla.client.spi.cluster import (
    commit_with_metadata,
    fetch_commits,
    fetch_topic_commits,
    finished_offsets,
    topic_id_of,
)
from ottla.client.spi.origins import TopicOrigin, final_origin, origin_of
from ottla.client.spi.records import TopicPartitionKey

from ...connector import Sink
from ...model import Bad, Record
from ...typed_sink import TypedSink
from ..calls import call
from ..encoding import position_value, unit_key
from ..offsets_topic import move_positions, read_positions, topic_to_write
from ..source.offset_store import OFFSETS, prepare_offsets
from .destination_names import omits_topic
from .inherited_positions import (
    AdoptsPositions,
    ForkConflict,
    SinkCommit,
    adopted_offsets,
    find_conflict,
    find_replaced,
    former_id,
    refusal,
    replaced_conflict,
)
from .task import stops_at_recreated_topic, stores_offsets

OTHER_DESTINATION = (
    "Give the sink another destination. Or remove the sink's offsets from the destination: it then writes the topic "
    "from its start, which may overwrite what is there."
)

log = logging.getLogger("ottla.connect")

PASSED = "the sink could not write it, but wrote later records, and was interrupted before it stored the cause"


class CommitMetadata(msgspec.Struct, frozen=True, omit_defaults=True):
    """The metadata of a sink's commit."""

    written: int | None = None
    """The offset that the destination had stored at this commit. While it has at least that, it lacks no record
    before the committed offset.
    """
    suspects_end: int | None = None
    """The records from the committed offset up to this offset have failed, and are not dead letters yet. If a task
    finds after a crash that the destination is past them, they were skipped, and it makes them dead letters.
    """
    partitions: int | None = None
    """The topic's partition count. The sink must read partitions that were added later from offset 0."""


class PartitionOffsets(NamedTuple):
    """The known offsets of a partition when it is assigned to a sink."""

    start: int
    end: int
    committed: int | None = None
    stored: int | None = None  # in the destination
    note: CommitMetadata = CommitMetadata()


def first_offset(
    name: str, topic_partition: TopicPartitionKey, known: PartitionOffsets, *, refills: bool = False
) -> int:
    """Return the offset at which a sink begins in a partition.

    The destination's offset takes precedence, unless the group's offset is ahead of it only by records that need no
    write. Raises ConfigError if the log lacks the chosen offset. ``refills`` is ``Sink.refills_destination``.
    """
    start, end, committed, stored, note = known
    topic, number = topic_partition
    partition, group = f"{topic}-{number}", f"connect-{name}"
    if stored is not None and stored > end:
        raise ConfigError(
            f"the destination is at offset {stored} of {partition}, which ends at {end}. The topic was created again, "
            "or has lost records.",
            hint=OTHER_DESTINATION,
        )
    offset = committed if stored is None else stored
    if stored is not None and committed is not None and committed > stored:
        if note.written is not None and stored >= note.written:
            offset = committed
        elif note.written is None and stored < start <= committed:
            log.warning("%s skips the deleted offsets %d to %d of %s.", name, stored, start - 1, partition)
            offset = start
    if stored is None and note.written is not None:
        lost = f"{name}: the destination is new, or has lost its position in {partition}"
        if refills:
            log.warning("%s. The partition is written from its beginning, offset %d.", lost, start)
            return start
        log.warning("%s. The sink goes on at %s, the offset of its group.", lost, committed)
    if offset is None:
        return start
    if offset > end:
        raise ConfigError(
            f"the sink is at offset {offset} of {partition}, which ends at {end}. The topic has lost records.",
            hint=f"To write all that it has now again, run: ottla group seek {group} --to start -t {topic}",
        )
    if offset < start:
        raise ConfigError(
            f"the offsets {offset} to {start - 1} of {partition} were deleted before the sink had written them.",
            hint=f"To continue without them, run: ottla group seek {group} --to {topic}:{number}:{start}",
        )
    if committed is not None and offset == stored != committed and note == CommitMetadata():
        log.warning(
            "%s ignores the offset %d of its group in %s, because the destination is at %d. To move the sink, stop it, "
            "remove its position from the destination, and then skip or repeat records with: ottla group seek %s",
            *(name, committed, partition, offset, group),
        )
    return offset


def finished_offset(stored: int | None, commit: tuple[int, str] | None) -> int:
    """Return the offset up to which a destination is complete, from its ``stored`` offset and the group's commit."""
    if commit is None:
        return stored or 0
    written = _note(commit[1]).written
    is_valid = stored is None if written is None else (stored or 0) >= written
    return max(stored or 0, commit[0] if is_valid else 0)


class TopicIds:
    """Stores the ids of a sink's topics, to detect that its destination has offsets of a replaced topic."""

    def __init__(
        self, client: Client, name: str, sink: Sink, offsets: str = OFFSETS, *, may_route: bool = False
    ) -> None:
        self._client = client
        self._name = name
        self._sink = sink
        self._offsets = offsets
        self._may_route = may_route
        self._is_needed = stops_at_recreated_topic(sink)
        self._known: dict[str, str] = {}
        self._accepted: dict[str, object] = {}  # the ``_replacement`` of each topic that has passed the check

    async def load(self) -> None:
        if not self._is_needed:
            return
        try:
            try:
                found = await read_positions(self._client, self._name, self._offsets)
            except TopicNotFound:
                await prepare_offsets(self._client, self._name, self._offsets)
                found = []
        except OttlaError as error:
            self._ignore_denial(error)
            return
        stored = {unit["topic"]: at for unit, at in found if isinstance(at, dict) and "topic_id" in at}
        self._known = {topic: at["topic_id"] for topic, at in stored.items()}
        self._accepted = {topic: at.get("replaced") for topic, at in stored.items()}

    def _ignore_denial(self, error: OttlaError) -> None:
        if "AUTHORIZATION" not in error.code:
            raise error
        self._is_needed = False
        problem = "may not use its offsets topic, so it may not notice a recreated topic or a failback"
        log.warning("%s %s: %s", self._name, problem, error)

    async def check(self, consumer: GroupConsumer[bytes, bytes], ids: Mapping[str, str]) -> None:
        """Store the topics' current ids, after checking that the destination's offsets are valid for them.

        Raises ConfigError if a recreation, restore or failback would make new records count as written.
        """
        if any(self._known.get(topic, topic_id) != topic_id for topic, topic_id in ids.items()):
            await self.load()  # another task may have accepted the new id
            await self._check_others(ids)
        if omits_topic(self._sink):
            for topic in sorted(ids.keys() - self._known.keys()):
                await self._check_first_use(consumer, topic)
        replacements = await self._check_replacements(consumer, ids)
        for topic, topic_id in ids.items():
            replacement = replacements.get(topic)
            if not self._is_needed or (self._known.get(topic) == topic_id and replacement is None):
                continue
            value = {"topic_id": topic_id, **({} if replacement is None else {"replaced": replacement})}
            try:
                async with self._client.producer() as producer:
                    key = unit_key(self._name, {"topic": topic})
                    await producer.send(await self._prepared(producer), position_value(value), key)
            except OttlaError as error:
                self._ignore_denial(error)
            self._known[topic], self._accepted[topic] = topic_id, replacement

    async def _check_first_use(self, consumer: GroupConsumer[bytes, bytes], topic: str) -> None:
        """Raise ConfigError if the destination has a position, although this connector has never read the topic."""
        count = len((await self._client.cluster.topic(topic)).partitions)
        stored = await call(self._sink.offsets, [(topic, number) for number in range(count)])
        if not any(stored.values()) or await fetch_topic_commits(consumer, topic, count):
            return
        await self.load()  # another task may have stored the topic's id meanwhile, and written those records
        if topic not in self._known:
            raise ConfigError(
                f"{self._name} has not read {topic} yet, but the destination has records. If they are another topic's, "
                f"the first records of {topic} would count as written.",
                hint="Give the destination a name with {topic}. If they are this topic's, as after renaming the sink, "
                "confirm that, and the sink skips what the destination has: "
                f"ottla group seek connect-{self._name} --to start -t {topic}",
            )

    async def _check_replacements(
        self, consumer: GroupConsumer[bytes, bytes], ids: Mapping[str, str]
    ) -> dict[str, list[int]]:
        """Check the topics that have had a failback or resync since the last check.

        Returns the id of that event (see ``_replacement``) by topic. Raises ConfigError if the destination may have
        records that were replaced, so that the sink would skip new ones.
        """
        if not self._is_needed or stores_offsets(self._sink):  # for which see ``SinkPositions._check_replaced``
            return {}
        new, conflicts = dict[str, list[int]](), dict[str, ForkConflict]()
        for topic, topic_id in sorted(ids.items()):
            origin = await origin_of(self._client.cluster, topic_id)
            if origin is None or not origin.replaced or self._accepted.get(topic) == _replacement(origin):
                continue
            new[topic] = _replacement(origin)
            # With another id, the sink has run in the other cluster meanwhile, and was checked there.
            if self._known.get(topic, topic_id) == topic_id and (found := await self._find(consumer, topic, origin)):
                conflicts[topic] = found
        if conflicts:
            await self.load()  # another task may have accepted a replacement meanwhile, and written new records
        if left := [conflict for topic, conflict in conflicts.items() if self._accepted.get(topic) != new[topic]]:
            raise refusal(left)
        return new

    async def _find(
        self, consumer: GroupConsumer[bytes, bytes], topic: str, origin: TopicOrigin
    ) -> ForkConflict | None:
        """Return a conflict if the destination may have records that a failback or resync has replaced, else None."""
        commits = await fetch_topic_commits(consumer, topic, len(origin.replaced))
        # The mirror has moved later commits back, so one beyond the first replaced offset is that of new records.
        reached = {number: offset for number, (offset, metadata) in commits.items() if metadata}
        ranges = {
            number: range(first, end)
            for number, (first, end) in enumerate(origin.replaced)
            if reached.get(number, 0) <= first < end
        }
        offsets, has_run = {number: offset for number, (offset, _) in commits.items()}, topic in self._known
        return await find_replaced(
            self._client, self._sink, self._name, topic, ranges, offsets, may_route=self._may_route, has_run=has_run
        )

    async def _prepared(self, producer: Producer[bytes, bytes]) -> str:
        """Return the offsets topic in which to store the topic ids.

        If the connector needs an offsets topic of its own, this creates it and moves the connector's positions there.
        """
        if await topic_to_write(self._client, self._name, self._offsets) == self._offsets:
            return self._offsets
        topic = await prepare_offsets(self._client, self._name, self._offsets)
        await move_positions(self._client, self._name, producer)
        return topic

    async def _check_others(self, ids: Mapping[str, str]) -> None:
        """Raise ConfigError if a topic has a new id, and the destination's offsets are not valid in the new topic."""
        conflicts = {}
        for topic, topic_id in sorted(ids.items()):
            if not self._is_needed or (known := self._known.get(topic, topic_id)) == topic_id:
                continue
            origin = await final_origin(self._client.cluster, topic, topic_id)
            if origin is None or origin.topic_id != known:
                await self._check_unused(topic)
                continue
            count = len((await self._client.cluster.topic(topic)).partitions)
            if conflict := await find_conflict(self._sink, self._name, topic, count, origin, may_route=self._may_route):
                conflicts[topic] = conflict
        if conflicts:
            await self.load()  # another task may have accepted a new id meanwhile, and written new records
        if left := [conflict for topic, conflict in conflicts.items() if self._known.get(topic) != ids[topic]]:
            raise refusal(left)

    async def _check_unused(self, topic: str) -> None:
        """Raise ConfigError if the destination may still have offsets of a deleted topic with this name."""
        if self._sink.identifies_by_offset:
            hint = (
                "Give the sink another destination, or move the old records out of this one: they may be the last "
                f"copy. Then let it write the topic again: ottla connect offsets {self._name} --reset"
            )
        else:
            topic_partitions = [
                (topic, each.partition) for each in (await self._client.cluster.topic(topic)).partitions
            ]
            stored = await call(self._sink.offsets, topic_partitions)
            if not any(stored.get(topic_partition) for topic_partition in topic_partitions):
                return
            hint = OTHER_DESTINATION
        raise ConfigError(
            f"the topic {topic} was deleted and created again, and the destination has offsets of the old one, so new "
            "records would count as written.",
            hint=hint,
        )


class SinkPositions:
    """Finds and commits the positions of one member of a sink's group.

    ``write_dead_letters`` stores and counts dead letters.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        sink: Sink,
        ids: TopicIds,
        write_dead_letters: Callable[[list[Bad]], Awaitable[None]],
    ) -> None:
        self._client = client
        self._name = name
        self._sink = sink
        self._ids = ids
        self._write_dead_letters = write_dead_letters
        self._committed: dict[TopicPartitionKey, int] = {}  # by this member, since the partition was assigned to it
        self._written: dict[TopicPartitionKey, int] = {}
        self.first_offsets: dict[TopicPartitionKey, int] = {}  # at which each partition has last begun
        self._partitions: dict[str, int] = {}
        self._incomplete: set[str] = set()  # the topics that were reported

    async def begin(
        self,
        consumer: GroupConsumer[bytes, bytes],
        topic_partitions: Collection[TopicPartitionKey],
        *,
        again: bool = False,
    ) -> None:
        """Validate the sink's stored positions, and seek each partition to where the sink resumes.

        ``again`` means that the partitions were already assigned to this consumer. Raises ConfigError.
        """
        sink = self._sink
        ids = {topic: topic_id_of(consumer, topic, partition) for topic, partition in topic_partitions}
        for topic in sorted(topic for topic in ids if sink.topic_ids.get(topic, ids[topic]) != ids[topic]):
            log.warning(
                "%s: %s was created again. Records of the old one that it had not read are lost.", self._name, topic
            )
        sink.topic_ids = {**sink.topic_ids, **ids}
        await self._ids.check(consumer, ids)
        if isinstance(sink, AdoptsPositions):
            await self._adopt_all(consumer, sink, ids)
        if isinstance(sink, TypedSink):
            sink.reassigned()
        stored = await call(sink.offsets, list(topic_partitions))
        commits = await fetch_commits(consumer, topic_partitions)
        await self._check_replaced(ids, stored, commits)
        starts: Mapping[TopicPartitionKey, int] = {**await consumer.beginning_offsets()}  # type: ignore[dict-item]
        ends: Mapping[TopicPartitionKey, int] = {**await consumer.end_offsets()}  # type: ignore[dict-item]
        counts = {topic: len((await self._client.cluster.topic(topic)).partitions) for topic in ids}
        for topic, partition in topic_partitions:
            counts[topic] = max(counts[topic], partition + 1)
        for topic_partition in topic_partitions:
            committed, metadata = commits.get(topic_partition, (None, ""))
            known = PartitionOffsets(
                starts[topic_partition], ends[topic_partition], committed, stored.get(topic_partition), _note(metadata)
            )
            if committed is None and known.stored is None and known.start > 0:
                known = await self._without_commit(consumer, topic_partition, known, counts[topic_partition[0]])
            offset = first_offset(self._name, topic_partition, known, refills=sink.refills_destination)
            self._warn_if_incomplete(topic_partition[0], known, offset)
            until = known.note.suspects_end
            if until is not None and committed is not None and (known.stored or 0) > committed:
                await self._dead_letter_passed_suspects(
                    topic_partition, max(committed, known.start), min(until, offset)
                )
            if again or offset != committed:
                await consumer.seek(*topic_partition, offset)
            self.first_offsets[topic_partition] = offset
            self._committed.pop(topic_partition, None)
            self._written.pop(topic_partition, None)
            if known.stored is not None:
                self._written[topic_partition] = known.stored
        self._partitions.update(counts)

    async def _check_replaced(
        self,
        ids: Mapping[str, str],
        stored: Mapping[TopicPartitionKey, int],
        commits: Mapping[TopicPartitionKey, tuple[int, str]],
    ) -> None:
        """Raise ConfigError if the destination has records that a mirror has replaced by others."""
        written = {key: _note(metadata).written for key, (_, metadata) in commits.items()}
        unconfirmed = sorted(
            key for key, offset in stored.items() if key[0] in ids and offset != (written.get(key) or 0)
        )
        topics = {topic for topic, _ in unconfirmed}
        origins = {topic: await origin_of(self._client.cluster, ids[topic]) for topic in sorted(topics)}
        sink = self._sink
        outcomes = (
            replaced_conflict(origins[key[0]], *key, stored[key], written.get(key), sink) for key in unconfirmed
        )
        if conflicts := [each for each in outcomes if each is not None]:
            raise refusal(conflicts)

    async def _adopt_all(
        self, consumer: GroupConsumer[bytes, bytes], sink: AdoptsPositions, ids: Mapping[str, str]
    ) -> None:
        outcomes = [await self._adopt(consumer, sink, topic, ids[topic]) for topic in sorted(ids)]
        if conflicts := [each for each in outcomes if each is not None]:
            raise refusal(conflicts)

    async def _adopt(
        self, consumer: GroupConsumer[bytes, bytes], sink: AdoptsPositions, topic: str, topic_id: str
    ) -> ForkConflict | None:
        """Transfer the destination's offsets to a restored or promoted topic. Returns a conflict if that is unsafe."""
        client = self._client
        if not await call(sink.foreign_positions, topic):
            return None
        if (origin := await final_origin(client.cluster, topic, topic_id)) is None:
            return None
        stored_commits = await fetch_topic_commits(consumer, topic, len((await client.cluster.topic(topic)).partitions))
        commits = {
            number: SinkCommit(offset, not metadata, _note(metadata).written is not None)
            for number, (offset, metadata) in stored_commits.items()
        }
        # Again, since another task may have adopted them, and then replaced the commits that confirmed this.
        foreign = await call(sink.foreign_positions, topic)
        if (former := former_id(origin, foreign, commits)) is None:
            return None
        outcome = await adopted_offsets(client, self._name, topic, origin, (former, foreign[former]), commits)
        if isinstance(outcome, ForkConflict):
            return outcome
        await call(sink.adopt_positions, topic, former, outcome)
        log.info("%s continues in %s, which was restored or promoted.", self._name, topic)
        return None

    def _warn_if_incomplete(self, topic: str, known: PartitionOffsets, offset: int) -> None:
        """Warn, once per topic, if a sink starts to fill a new destination after the first records were deleted.

        Only captured tables need the warning, but every topic gets it: an empty topic cannot be recognised as a
        table's.
        """
        is_new = known.stored is None and (known.committed is None or known.note.written is not None)
        if is_new and offset == known.start > 0 and topic not in self._incomplete:
            self._incomplete.add(topic)
            log.warning(
                "%s begins to read %s, whose first records were deleted. If it has a captured table, the first copy is "
                "gone, and rows that were not written since are missing. For the remedy, run: ottla doctor",
                *(self._name, topic),
            )

    async def _without_commit(
        self,
        consumer: GroupConsumer[bytes, bytes],
        topic_partition: TopicPartitionKey,
        known: PartitionOffsets,
        count: int,
    ) -> PartitionOffsets:
        """Return the offsets of a partition that has no commit, and whose first records were deleted.

        If the partition was added after the sink had begun, the sink has missed those records. The partition then
        counts as committed at offset 0, so that ``first_offset`` reports the gap.
        """
        commits = await fetch_topic_commits(consumer, topic_partition[0], count)
        notes = [_note(metadata) for _, metadata in commits.values()]
        if any(note.partitions is not None and note.partitions <= topic_partition[1] for note in notes):
            return known._replace(committed=0)
        if notes:  # the records may have been deleted before the sink's first start
            message = "%s has no position in %s-%d, and begins at offset %d. Earlier records were deleted."
            log.warning(message, self._name, *topic_partition, known.start)
        return known

    async def _dead_letter_passed_suspects(self, topic_partition: TopicPartitionKey, begin: int, end: int) -> None:
        """Make dead letters of the records from ``begin`` up to ``end``, which an interrupted task failed to write."""
        bad = []
        async with self._client.consumer(topic_partition[0], partitions=[topic_partition[1]], start=begin) as consumer:
            async for found in consumer.read_to_end():
                if found.offset >= end:
                    break
                record = Record(found.topic, found.value, found.key, found.headers, found.timestamp_ms)
                record.partition, record.offset = found.partition, found.offset
                bad.append(Bad(record, PASSED))
                bad[-1].identity = self._sink.identity_fields(record)
        await self._write_dead_letters(bad)

    def wrote(self, ends: Mapping[TopicPartitionKey, int]) -> None:
        if stores_offsets(self._sink):
            self._written.update(ends)

    async def commit(
        self,
        consumer: GroupConsumer[bytes, bytes],
        offsets: Mapping[TopicPartitionKey, int],
        suspects_ends: Mapping[TopicPartitionKey, int] | None = None,
    ) -> None:
        """Commit the offsets of the partitions that are still assigned to the member."""
        commits = {}
        for topic_partition in offsets.keys() & consumer.assignment:
            note = CommitMetadata(
                self._written.get(topic_partition),
                (suspects_ends or {}).get(topic_partition),
                self._partitions.get(topic_partition[0]),
            )
            metadata = "" if note == CommitMetadata() else msgspec.json.encode(note).decode()
            commits[topic_partition] = offsets[topic_partition], metadata
        await commit_with_metadata(consumer, commits)
        self._committed.update({topic_partition: offset for topic_partition, (offset, _) in commits.items()})

    async def suspect(self, consumer: GroupConsumer[bytes, bytes], records: Sequence[Record]) -> None:
        firsts = {(each.topic, each.partition or 0): each.offset or 0 for each in reversed(records)}
        ends = {(each.topic, each.partition or 0): (each.offset or 0) + 1 for each in records}
        await self.commit(consumer, firsts, ends)

    async def claim(self, consumer: GroupConsumer[bytes, bytes], firsts: Mapping[TopicPartitionKey, int]) -> None:
        """Commit the offset at which the sink begins in each newly assigned partition, before its first write.

        This replaces the previous owner's commit metadata, and lets a later start notice that records were deleted
        before the sink wrote them.
        """
        if new := {
            topic_partition: offset
            for topic_partition, offset in firsts.items()
            if topic_partition not in self._committed
        }:
            await self.commit(consumer, new)

    async def advance(
        self, consumer: GroupConsumer[bytes, bytes], topic_partitions: Collection[TopicPartitionKey]
    ) -> None:
        """Commit the positions of an idle sink, which may have advanced past transaction markers.

        Otherwise, once retention deletes those markers, the next start would report them as lost records.
        """
        finished = finished_offsets(consumer, topic_partitions)
        if new := {
            topic_partition: offset
            for topic_partition, offset in finished.items()
            if offset > self._committed.get(topic_partition, -1)
        }:
            await self.commit(consumer, new)


def _replacement(origin: TopicOrigin) -> list[int]:
    """Return an id of a topic's last failback or resync: its generation and replaced offsets, as a JSON list."""
    return [origin.generation, *(offset for offsets in origin.replaced for offset in offsets)]


def _note(metadata: str) -> CommitMetadata:
    try:
        return msgspec.json.decode(metadata, type=CommitMetadata)
    except msgspec.DecodeError:  # it is empty, or that of another program
        return CommitMetadata()
