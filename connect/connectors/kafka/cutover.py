"""Plans a cutover: the offsets at which the groups of a Kafka cluster resume in Ottla, and which groups cannot.

Kafka's clients are down during a cutover. To be fast, each partition is read once, whatever the number of groups, and
one consumer reads many partitions. A partition's result counts only if the connector has copied none of it meanwhile.
comparison.py defines how offsets are translated. Nothing is changed in either cluster.
"""

import asyncio
import warnings
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException
from confluent_kafka.admin import AdminClient

from ottla.client import Client, ConfigError, OttlaError

from ...capture.retention import is_compacted
from ...tasks.internal_topics import config_if_allowed
from ...tasks.source.offset_store import positions_if_any
from .comparison import LogTails, RecordHash
from .positions import COPY_ID, RECREATED, PartitionPositions, diverged, is_recreated, scan
from .source import MIRROR, KafkaSource
from .topics import (
    RESPONSE_TIMEOUT_S,
    KafkaPartition,
    KafkaTopic,
    assignments,
    configs_of,
    deferred,
    described,
    differences,
    exports,
    offsets_of,
    results_of,
)

TRIES = 5
COMPARED, COMPARED_MIN = 200_000, 100
"""The last offsets to compare: COMPARED in all partitions together, but at least COMPARED_MIN in each."""
OFFSETS_AT_ONCE, COPIES_AT_ONCE = 1_000_000, 16
"""Limits of the memory: the offsets of the partitions that are read together, and the consumers in Ottla."""
COORDINATOR_PAUSE_S, COORDINATOR_TRIES = 0.2, 150
_COORDINATOR_MOVES = frozenset(
    {KafkaError.COORDINATOR_LOAD_IN_PROGRESS, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError.NOT_COORDINATOR}
)
WAIT = "Stop all producers there, and run the source until the target topic has everything."
CommittedOffsets = dict[tuple[str, int], int]


@dataclass(slots=True)
class CutoverPlan:
    """The plan for moving consumer groups from Kafka to Ottla.

    ``offsets`` contains the new offsets of the groups that can move, and ``refusals`` an error for each that cannot.
    ``incomplete`` lists the reasons why the copy of the topics is not complete, and ``notes`` are warnings.
    """

    offsets: dict[str, CommittedOffsets] = field(default_factory=dict)
    refusals: dict[str, OttlaError] = field(default_factory=dict)
    incomplete: list[OttlaError] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


class _Log(NamedTuple):
    """The offsets of a partition in the Kafka cluster."""

    start: int
    stable: int
    end: int
    copied: int | None  # the position of the source

    @property
    def reached(self) -> int:
        return max(self.copied or 0, self.start)

    def nearest(self, offset: int) -> int:
        return min(max(offset, self.start), self.end)


def _errors_in(response: Any) -> list[KafkaError]:
    """Return all errors in an admin call's result, whether of the whole call, of single brokers or of partitions."""
    if isinstance(response, KafkaException):
        return [response.args[0]]
    of_brokers = [
        each.args[0] if isinstance(each, KafkaException) else each for each in getattr(response, "errors", ())
    ]
    return of_brokers + [each.error for each in getattr(response, "topic_partitions", ()) if each.error]


async def _from_coordinators(names: Iterable[str], ask: Callable[[list[str]], dict[str, Any]]) -> dict[str, Any]:
    """Call ``ask`` for these groups, and return each one's result or KafkaException.

    Requests are repeated while a coordinator is loading or moving, which librdkafka does not do itself.
    """
    results: dict[str, Any] = {}
    pending = list(names)
    for attempt in range(COORDINATOR_TRIES):
        if not pending:
            break
        await asyncio.sleep(COORDINATOR_PAUSE_S if attempt else 0)
        results |= await results_of(ask(pending))
        pending = [name for name in pending if any(e.code() in _COORDINATOR_MOVES for e in _errors_in(results[name]))]
    return results


async def groups_of(source: KafkaSource) -> dict[str, bool]:
    """Return the groups that may have offsets, and whether each is a consumer group. Raises OttlaError."""
    admin = await source.admin()
    try:
        [listing] = (
            await _from_coordinators(
                [""], lambda _: {"": admin.list_consumer_groups(request_timeout=RESPONSE_TIMEOUT_S)}
            )
        ).values()
        if isinstance(listing, KafkaException):
            raise listing
        # Only this deprecated call lists share groups and streams groups. It shows neither their type nor members.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            every = await asyncio.to_thread(admin.list_groups, timeout=RESPONSE_TIMEOUT_S)
    except KafkaException as error:
        raise source.unreadable(error) from error
    if listing.errors:
        raise OttlaError(f"not all groups of {source.servers} can be listed: {listing.errors[0]}")
    others = {str(group.id): False for group in every if group.protocol_type in ("", "share", "streams")}
    return others | {group.group_id: True for group in listing.valid}


async def planned(
    source: KafkaSource, client: Client, name: str, groups: list[str], *, compares: bool, offsets_topic: str
) -> CutoverPlan:
    """Plan the cutover of ``groups`` and their topics. An empty list means all groups and topics. Raises OttlaError.

    ``name`` is the connector's name. With ``compares``, the records must be equal in both clusters.
    """
    planner = _Planner(source, await source.admin(), client, name, offsets_topic, compares)
    try:
        return await planner.plan(groups)
    except KafkaException as error:
        raise source.unreadable(error) from error


class _Planner:
    """Builds a CutoverPlan by comparing a Kafka cluster with the target topics in Ottla."""

    def __init__(
        self, source: KafkaSource, admin: AdminClient, client: Client, name: str, offsets_topic: str, compares: bool
    ) -> None:
        self._source, self._admin, self._client = source, admin, client
        self._name, self._offsets_topic, self._compares = name, offsets_topic, compares
        self._plan = CutoverPlan()
        self._readers: defaultdict[KafkaPartition, dict[str, int]] = defaultdict(dict)  # committed offsets by group
        self._pending: set[KafkaPartition] = set()  # neither checked nor failed
        self._compacted: set[str] = set()  # on either side
        self._trimmed: set[str] = set()
        self._partly_compared: set[str] = set()
        self._copy_readers = asyncio.Semaphore(COPIES_AT_ONCE)

    async def plan(self, groups: list[str]) -> CutoverPlan:
        plan, listed = self._plan, await groups_of(self._source)
        committed = await self._committed(groups or sorted(listed))
        for group, offsets in committed.items():
            for partition, offset in offsets.items():
                self._readers[partition][group] = offset
        positions = await self._positions()
        topics = await self._topics(positions, only_read=bool(groups))
        await self._check_topics(topics, positions)
        window = max(COMPARED_MIN, COMPARED // max(1, len(self._pending))) if self._compares else 0
        for _ in range(TRIES):
            if self._pending:
                await self._check_partitions(window)
        for partition in sorted(self._pending):
            self._fail([partition], ConfigError("{}-{} gets new records all the time.".format(*partition), hint=WAIT))
        await self._check_groups(committed, listed, topics, are_named=bool(groups))
        plan.offsets = {group: plan.offsets[group] for group in sorted(plan.offsets.keys() - plan.refusals.keys())}
        if self._trimmed:
            plan.notes.append(
                f"Kafka has deleted old records of {_some(self._trimmed)}. The source does not follow DeleteRecords, "
                "so the target topics may still have them. To delete them: ottla topic trim"
            )
        if self._partly_compared:
            plan.notes.append(
                f"Only the last {window} offsets of each partition of {_some(self._partly_compared)} were compared. "
                "If another producer has written to the target topic before these, the groups skip its records."
            )
        return plan

    def _fail(self, partitions: Iterable[KafkaPartition], error: OttlaError) -> None:
        self._plan.incomplete.append(error)
        for partition in partitions:
            self._pending.discard(partition)
            for group in self._readers.get(partition, ()):
                self._plan.refusals.setdefault(group, error)

    async def _positions(self) -> PartitionPositions:
        positions = await positions_if_any(self._client, self._name, self._offsets_topic)
        return dict(positions[0][1]) if positions else {}

    # --- groups ------------------------------------------------------------------------------------------------------

    async def _committed(self, groups: Iterable[str]) -> dict[str, CommittedOffsets]:
        """Return the groups' committed offsets in Kafka. Unreadable groups are added to the plan's refusals."""

        def ask(names: list[str]) -> dict[str, Any]:
            futures: dict[str, Any] = {}
            for group in names:  # librdkafka takes one group in a call
                request = [ConsumerGroupTopicPartitions(group)]
                futures |= self._admin.list_consumer_group_offsets(request, request_timeout=RESPONSE_TIMEOUT_S)
            return futures

        committed: dict[str, CommittedOffsets] = {}
        for group, response in (await _from_coordinators(groups, ask)).items():
            partitions = getattr(response, "topic_partitions", ())
            error = next(iter(_errors_in(response)), None)
            if error is None or error.code() == KafkaError.GROUP_ID_NOT_FOUND:  # as for a share group
                committed[group] = {
                    (each.topic, each.partition): each.offset for each in partitions if each.offset >= 0
                }
            else:
                self._plan.refusals[group] = self._source.unreadable(KafkaException(error), group)
        return committed

    async def _check_groups(
        self, committed: dict[str, CommittedOffsets], listed: dict[str, bool], topics: Collection[str], are_named: bool
    ) -> None:
        """Refuse to move share groups, and groups that are still active in Kafka.

        A streams group, whose members cannot be seen, is moved only if the user has named it (``are_named``).
        """
        plan = self._plan
        active = await self._active([group for group in plan.offsets if listed.get(group)], committed)
        for group, offsets in committed.items():
            is_other, reads_copy = not listed.get(group, True), any(topic in topics for topic, _ in offsets)
            if is_other and not offsets:
                plan.refusals[group] = ConfigError(
                    f"{group} is a share group, or a streams group without offsets. Its unfinished records would be "
                    "skipped here.",
                    hint=f"Let it finish them in Kafka, and delete it there. Or move it with a mirror: {MIRROR}",
                )
            elif is_other and reads_copy and not are_named:
                plan.refusals[group] = ConfigError(
                    f"{group} is a streams group, whose members cannot be seen.",
                    hint=f"Stop all its instances in Kafka, and repeat the command with --group {group}",
                )
            elif group in active:
                plan.refusals[group] = active[group]
            elif are_named and not reads_copy:
                plan.notes.append(f"{group} has no offset in a topic of {self._name}.")
        if not are_named and not await self._sees_all_groups():
            plan.notes.append(
                "The source's user may not describe the Kafka cluster, so groups that it may not describe are hidden, "
                "and stay behind. Allow it to Describe the cluster, and repeat the command."
            )

    async def _active(self, groups: list[str], committed: dict[str, CommittedOffsets]) -> dict[str, OttlaError]:
        """Return an error for each group that has members in Kafka, or whose offsets differ from ``committed``."""
        describe = partial(self._admin.describe_consumer_groups, request_timeout=RESPONSE_TIMEOUT_S)
        responses = await _from_coordinators(groups, describe)
        now, found = await self._committed(groups), {}
        for group, response in responses.items():
            if isinstance(response, KafkaException):
                found[group] = self._source.unreadable(response, group)
            elif response.members or now.get(group) != committed[group]:
                found[group] = ConfigError(
                    f"{group} still has consumers in Kafka, so both clusters would deliver its records.",
                    hint="Stop them, and repeat the command.",
                )
        return found

    async def _sees_all_groups(self) -> bool:
        request = self._admin.describe_cluster(include_authorized_operations=True, request_timeout=RESPONSE_TIMEOUT_S)
        [cluster] = (await results_of({"": request})).values()
        return exports.AclOperation.DESCRIBE in (getattr(cluster, "authorized_operations", None) or ())

    # --- topics ------------------------------------------------------------------------------------------------------

    async def _topics(self, positions: PartitionPositions, only_read: bool) -> dict[str, KafkaTopic]:
        """Return the Kafka topics that the connector copies. The plan gets a warning about those it does not copy.

        With ``only_read``, only topics in which a group has committed offsets are considered.
        """
        source = self._source
        names = set((await asyncio.to_thread(self._admin.list_topics, timeout=RESPONSE_TIMEOUT_S)).topics)
        if only_read:
            names &= {topic for topic, _ in self._readers}
        copied = {name for name in names if source.matches(name) or (name in positions and not source.excludes(name))}
        if others := {name for name in names - copied if not name.startswith("__")}:
            self._plan.notes.append(f"{self._name} does not copy {_some(others)}, nor moves offsets in them.")
        return await described(self._admin, sorted(copied))

    async def _check_topics(self, topics: dict[str, KafkaTopic], positions: PartitionPositions) -> None:
        """Check that each partition has a copy in Ottla, and compare the topics' settings.

        Partitions with a copy are queued for ``_check_partitions``, and the others are reported as failed.
        """
        every = {name: [(name, number) for number in range(topic.partitions)] for name, topic in topics.items()}
        if not positions:
            hint = "Run it first, or name the group of its workers with --workers."
            error = ConfigError(f"the source {self._name} has copied nothing yet.", hint=hint)
            self._fail((partition for partitions in every.values() for partition in partitions), error)
            return
        copies = {each.name: each for each in await self._client.admin.list_topics(current=True)}
        configs = await configs_of(self._admin, topics)
        for name, topic in topics.items():
            position, here = positions.get(name, {}), self._source.target_topic(name)
            copy = copies.get(here)
            if is_recreated(position, topic):
                problem = f"{name} was recreated in Kafka, and the target topic is of the old one."
            elif COPY_ID in position and (copy is None or position[COPY_ID] != str(copy.topic_id)):
                problem = f"the target topic {here} was deleted, or `topic` has changed."
            elif copy is None:
                problem = f"{name} is not copied yet."
            else:
                self._pending.update(every[name])
                for partition in every[name][len(copy.partitions) :]:
                    self._fail([partition], ConfigError("{}-{} is not copied yet.".format(*partition), hint=WAIT))
                await self._compare_settings(name, here, configs.get(name, {}))
                continue
            self._fail(every[name], ConfigError(problem, hint=WAIT))

    async def _compare_settings(self, name: str, here: str, config: dict[str, str]) -> None:
        found = await config_if_allowed(self._client, here, "compare the settings") or {}
        if is_compacted(config) or is_compacted(found):
            self._compacted.add(name)
        later = deferred(config)
        self._plan.notes += differences(here, {key: config[key] for key in config if key not in later}, found)
        if unset := {key: value for key, value in later.items() if found.get(key) != value}:
            self._plan.notes.append(f"When the source has stopped, run: ottla topic set {here} {assignments(unset)}")

    # --- partitions --------------------------------------------------------------------------------------------------

    async def _check_partitions(self, window: int) -> None:
        """Compare the unchecked partitions with their target topics, and translate the groups' offsets.

        A partition of which the connector copies more records meanwhile is left for the next attempt.
        """
        positions = await self._positions()
        logs = await self._logs(positions)
        begins = {
            at: max(log.start, min([log.reached - window, *self._readers.get(at, {}).values()]))
            for at, log in logs.items()
        }
        for partitions in _in_parts({at: log.reached - begins[at] for at, log in logs.items()}):
            tails_by_partition = await self._tails({at: logs[at] for at in partitions}, begins)
            now = await self._positions()
            for at, (tails, uncopied) in tails_by_partition.items():
                log, name = logs[at], at[0]
                if now.get(name, {}).get(str(at[1])) == log.copied:
                    self._pending.remove(at)
                    is_whole = begins[at] == 0 and not positions.get(name, {}).get(RECREATED)
                    self._check_ends(at, log, uncopied)
                    self._translate(at, log, tails, uncopied, self._compare(at, tails, is_whole))
                    if self._compares and begins[at] > log.start:
                        self._partly_compared.add(name)

    async def _logs(self, positions: PartitionPositions) -> dict[KafkaPartition, _Log]:
        """Look up the start, stable and end offsets in Kafka of the partitions that are still to be checked.

        A partition is reported as failed, and left out, if its leader does not respond, or its log was truncated or has
        diverged from the target topic.
        """
        partitions, logs = sorted(self._pending), {}
        starts, stables, ends = [
            await offsets_of(self._admin, partitions, which, RESPONSE_TIMEOUT_S) for which in ("start", "stable", "end")
        ]
        for at in partitions:
            name, number = at
            copied = positions.get(name, {}).get(str(number))
            if not (at in starts and at in stables and at in ends):
                self._fail([at], OttlaError(f"the leader of {name}-{number} in Kafka does not respond."))
            elif (copied or 0) > ends[at]:
                message = f"{name}-{number} ends at offset {ends[at]} in Kafka, but was copied up to {copied}."
                self._fail([at], ConfigError(message, hint=self._source.truncation_hint(name)))
            else:
                logs[at] = _Log(starts[at], stables[at], ends[at], copied)
        ranges = {at: range(log.start, log.end) for at, log in logs.items()}
        for at in await asyncio.to_thread(diverged, self._source.reader, positions, ranges, self._compacted):
            self._fail([at], self._source.divergence(at))
            del logs[at]
        return logs

    async def _tails(
        self, logs: dict[KafkaPartition, _Log], begins: dict[KafkaPartition, int]
    ) -> dict[KafkaPartition, tuple[LogTails, int | None]]:
        """Read the last records of each Kafka partition and of its target topic in Ottla.

        Returns them by partition, with the offset of the first Kafka record that was not copied, if there is one.
        """
        originals: dict[KafkaPartition, list[RecordHash]] = {at: [] for at in logs}
        uncopied: dict[KafkaPartition, int] = {}

        def note(at: KafkaPartition, message: Any) -> bool:
            if message.offset() >= logs[at].reached:
                uncopied[at] = message.offset()
                return False
            originals[at].append(RecordHash.of(message.offset(), message.key(), message.value()))
            return True

        async def with_copy(at: KafkaPartition) -> tuple[LogTails, int | None]:
            (name, number), reached = at, logs[at].reached
            count = reached - begins[at] if name in self._compacted else len(originals[at])
            async with self._copy_readers:  # one more record shows whether the target topic begins earlier
                copies, end = await _last_records(self._client, self._source.target_topic(name), number, count + 1)
            return LogTails(originals[at], reached, copies, end, name in self._compacted), uncopied.get(at)

        ranges = {at: range(begins[at], log.stable) for at, log in logs.items()}
        await asyncio.to_thread(scan, self._source.reader, ranges, note)
        return dict(zip(logs, await asyncio.gather(*map(with_copy, logs)), strict=True))

    def _check_ends(self, partition: KafkaPartition, log: _Log, uncopied: int | None) -> None:
        at = "{}-{}".format(*partition)
        if log.start:
            self._trimmed.add(partition[0])
        if log.copied is not None and log.copied < log.start:
            gap = f"Kafka has deleted the offsets {log.copied} to {log.start - 1} of {at} before they were copied."
            self._plan.notes.append(gap)
        if uncopied is not None or log.stable < log.end:
            self._fail([], ConfigError(f"{at} is copied only up to offset {log.reached} of {log.end}.", hint=WAIT))

    def _compare(self, partition: KafkaPartition, tails: LogTails, is_whole: bool) -> bool:
        """Warn in the plan if a target partition differs from Kafka. Returns whether it has extra records."""
        if not self._compares:
            return False
        at, lacking = "{}-{}".format(*partition), tails.lacking(is_whole)
        if lacking is None:
            self._plan.notes.append(
                f"The target partition {at} has records that Kafka does not have: those of another producer, or those "
                "that Kafka has lost by a truncation or deleted by a tombstone that the source missed."
            )
        elif lacking:
            self._plan.notes.append(
                f"The target partition {at} lacks at least {lacking} of Kafka's records. They are dead letters, or its "
                "retention has deleted them."
            )
        elif tails.copies and not tails.originals and self._readers.get(partition):
            self._plan.notes.append(
                f"Kafka has no record to compare with the target partition {at}. Its groups skip it all."
            )
        return lacking is None

    def _translate(
        self, partition: KafkaPartition, log: _Log, tails: LogTails, uncopied: int | None, has_others: bool
    ) -> None:
        """Translate each group's Kafka offset in a partition to the target topic's offset, and add that to the plan.

        A group is refused instead if it has read further than the target topic reaches, or might skip records in the
        target topic.
        """
        plan, (name, number) = self._plan, partition
        at, here = f"{name}-{number}", self._source.target_topic(name)
        for group, committed in self._readers.get(partition, {}).items():
            offset = log.nearest(committed)
            copy_offset, is_equal = tails.translated(offset)
            if committed < log.start:
                plan.notes.append(
                    f"{group} has not read the offsets {committed} to {log.start - 1} of {at}, now deleted."
                )
            if offset > log.stable:
                error = ConfigError(f"{group} has read an open transaction of {at}.", hint=WAIT)
            elif uncopied is not None and uncopied < offset:
                message = f"{group} is at offset {committed} of {at}, and the target topic at {log.reached}."
                error = ConfigError(message, hint=WAIT)
            elif self._compares and (has_others or not is_equal):
                error = ConfigError(
                    f"the target partition {at} differs from Kafka's records, so {group} may skip some at offset "
                    f"{copy_offset}.",
                    hint="It lacks records, or has those of another producer. Choose an offset that skips nothing "
                    "unread, and set it with: ottla group seek",
                )
            else:
                plan.offsets.setdefault(group, {})[here, number] = copy_offset
                continue
            plan.refusals.setdefault(group, error)


async def _last_records(client: Client, topic: str, partition: int, count: int) -> tuple[list[RecordHash], int]:
    """Return the hashes of the last ``count`` records of an Ottla partition, and the partition's end offset.

    This avoids ``Consumer.seek_to_last``, with which the records would be read twice.
    """
    async with client.consumer(topic, partitions=[partition]) as consumer:
        start, end = (await consumer.beginning_offsets())[partition], (await consumer.end_offsets())[partition]
        found: list[RecordHash] = []
        stop, span = end, count
        while len(found) < count and stop > start:  # markers and aborted records have offsets, too
            begin = max(start, stop - span)
            await consumer.seek(topic, partition, begin)
            records = consumer.read_to_end({partition: stop})
            found[:0] = [RecordHash.of(each.offset, each.key, each.value) async for each in records]
            stop, span = begin, max(count - len(found), (end - begin) // 4) + 16
    return found[-count:], end


def _in_parts(sizes: dict[KafkaPartition, int]) -> Iterator[list[KafkaPartition]]:
    part: list[KafkaPartition] = []
    total = 0
    for partition, size in sizes.items():
        if part and total + size > OFFSETS_AT_ONCE:
            yield part
            part, total = [], 0
        part.append(partition)
        total += size
    if part:
        yield part


def _some(names: Collection[str]) -> str:
    return ", ".join(sorted(names)[:20]) + (f" and {len(names) - 20} more topics" if len(names) > 20 else "")
