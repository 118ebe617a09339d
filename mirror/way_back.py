"""`ottla mirror return`: sends the records since a promotion back to Apache Kafka, and moves the groups there.

Kafka assigns offsets itself. So the records after the fork offset, where the promotion ended the copy, get the next
offsets there, without the gaps that transactions and compaction have left here. The groups' offsets are translated.
A group that is further in Kafka, because it has stayed there, keeps its offsets, and may keep running.

The topics here become read-only first, which also stops their compaction. So every attempt finds the same records,
and skips as many as Kafka has appended since the first attempt. All attempts share one idempotent producer id, whose
sequence numbers count these records. So a delayed batch of an earlier attempt cannot cause duplicates.
"""

from bisect import bisect_left
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from ottla.client.errors import OttlaError
from ottla.common.messages import each_of, some_of
from ottla.common.tasks import bounded_gather
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import SEQUENCE_COUNT, Record
from ottla.log.batch.compression import Compression
from ottla.log.model import ProducerEpoch, ProducerId, TopicIdPartition
from ottla.protocol.backups import DescribedLog
from ottla.protocol.message import SHARE
from ottla.protocol.mirror_state import GroupPosition, KafkaReturn, MirrorState
from ottla.protocol.mirrors import STATE_PREFIX, TopicOrigin
from ottla.protocol.topic_patterns import matching

from .destination import Destination, StateStore, described_ancestors, id_of, partitions_of, writer_of
from .groups import local_progress
from .implicit_access import GRANT_WARNING
from .kafka_client import SourceUnavailable, refusal
from .promotion import NotReady
from .removal import AbortedBatches, is_saved, read_batches
from .source import TOPIC, Key, ResourceConfigs, SourceCluster, SourceGroup
from .system_topics import CONNECT_TOPICS

BATCH_BYTES = 256 << 10
RECORD_OVERHEAD, BATCH_OVERHEAD = 32, 128
CONCURRENCY = 8
PRODUCE_TIMEOUT = timedelta(seconds=10)
GRANTS = "In Kafka, allow Write on the topics and Read on the groups"
FINISH = f"{GRANTS}, or change the config that refuses this. Then repeat this command, which repeats no record."
_ALREADY_SENT = frozenset({"out_of_order_sequence_number", "duplicate_sequence_number"})


class Plan(NamedTuple):
    """The topics to send back to Kafka, each with its origin, and those that stay here because Kafka lacks them.

    ``ends`` has Kafka's end offsets for topics not yet begun. ``foreign`` names the offset ranges that only Kafka has.
    """

    topics: dict[str, TopicOrigin]
    staying: list[str]
    ends: dict[Key, int]
    foreign: list[str]


class Returned(NamedTuple):
    """How many records and groups were sent back to Kafka. ``deleted`` lists offset ranges that were already gone."""

    records: int
    groups: int
    deleted: list[str]
    further: list[str]  # the groups that keep higher offsets in Kafka


class WayBack:
    """Sends one mirror's promoted topics back to Kafka. Methods raise OttlaError."""

    def __init__(self, destination: Destination, store: StateStore, kafka: SourceCluster) -> None:
        self._destination = destination
        self._store = store
        self._kafka = kafka
        self._writer = f"{store.state.name}/returned"

    async def plan(self, pattern: str | None, *, appends: bool) -> Plan:
        """Choose the promoted topics to copy back to Kafka. Raises NotReady if they cannot be copied now.

        If Kafka has received records of its own since the promotion, this is refused unless ``appends`` is true.
        """
        state = await self._store.refresh()
        await self._kafka.refresh()
        if self._kafka.cluster_id != state.source_id:
            raise NotReady(
                f"the topics were promoted from the cluster {state.source_id}, not {self._kafka.cluster_id}."
            )
        plan = await self._choose(state, pattern)
        plan.ends.update(await self._check({n: origin for n, origin in plan.topics.items() if n not in state.returns}))
        for (name, number), end in sorted(plan.ends.items()):
            if end > (fork := plan.topics[name].fork(number)):
                plan.foreign.append(f"{fork} to {end - 1} of {name}-{number}")
        if plan.foreign and not appends:
            hint = "Stop their producers. With --append, the records here follow those, which some groups then skip."
            raise NotReady(f"only Kafka has the offsets {some_of(plan.foreign)}.", hint=hint)
        await self._progress(plan.topics)
        return plan

    async def _choose(self, state: MirrorState, pattern: str | None) -> Plan:
        here = self._destination.topics
        names = [name for name in matching(pattern or ".*", here) if self._is_candidate(state, name)]
        origins = await described_ancestors(self._destination.client, (id_of(here[name]) for name in names))
        plan = Plan({}, [], {}, [])
        for name in names:
            theirs, (origin, ancestry) = self._kafka.topics.get(name), origins[id_of(here[name])]
            if theirs is None:
                plan.staying.append(name)
            elif timeline := ancestry.last_of(theirs.topic_id):
                numbers = range(len(here[name].partitions))
                forks = (ancestry.valid_until([(timeline, 0)], number) or 0 for number in numbers)
                plan.topics[name] = TopicOrigin(state.source_id, theirs.topic_id, tuple(forks))
            elif origin is not None and origin.cluster_id != state.source_id and name in state.promoted:
                problem = (
                    f"{name} was copied again since its promotion, as by a switch, so its fork from Kafka is unknown."
                )
                raise NotReady(
                    problem, hint="Choose other topics with --topic, and copy its newer records with a program."
                )
            elif name not in CONNECT_TOPICS or name in state.returns:  # each cluster's Connect has its own
                plan.topics[name] = TopicOrigin(state.source_id, theirs.topic_id)
        return plan

    def _is_candidate(self, state: MirrorState, name: str) -> bool:
        if name in state.returns:
            return not state.returns[name].is_done
        return (
            not writer_of(self._destination.topics[name]) and not name.startswith(STATE_PREFIX) and not is_saved(name)
        )

    async def _check(self, topics: Mapping[str, TopicOrigin]) -> dict[Key, int]:
        """Check that the topics can be sent back to Kafka, and return their end offsets there. Raises NotReady."""
        here = self._destination.topics
        if fewer := [name for name in topics if len(self._kafka.topics[name].leaders) != len(here[name].partitions)]:
            raise NotReady(f"{each_of(fewer)} has another number of partitions in Kafka.", hint="Add the missing ones.")
        if denied := await self._kafka.unwritable(topics):
            hint = f"{GRANTS}. Remove ACLs that deny this, such as those that lock the clients out. {GRANT_WARNING}"
            raise NotReady(f"Kafka does not let the mirror's user write to {some_of(denied)}.", hint=hint)
        keys = [(name, number) for name in topics for number in range(len(here[name].partitions))]
        ends = await self._kafka.offsets(keys, "end")
        if missing := [f"{name}-{number}" for name, number in keys if (name, number) not in ends]:
            raise SourceUnavailable(f"Kafka does not give the ends of {some_of(missing)}.")
        if other := [f"{name}-{number}" for (name, number), end in ends.items() if end < topics[name].fork(number)]:
            hint = "To send all that is here, create these topics again in Kafka. Records that only it has are lost."
            raise NotReady(f"in Kafka, {each_of(other)} has lost records since the promotion.", hint=hint)
        logs = await self._destination.nodes.describe_logs(
            [each for name in topics for each in partitions_of(here[name])]
        )
        self._refuse_open(
            target for target, log in logs.items() if any(last >= log.end for *_, last in log.uncommitted)
        )
        return ends

    def _refuse_open(self, targets: Iterable[TopicIdPartition]) -> None:
        if names := sorted({self._destination.nodes.topics[each.topic_id].name for each in targets}):
            raise NotReady(f"{each_of(names)} has an open transaction here.", hint="Stop its producers, and try again.")

    async def _progress(self, topics: Mapping[str, TopicOrigin]) -> dict[tuple[str, str], list[GroupPosition]]:
        """Return the groups' offsets in these topics, by (group, type).

        Raises NotReady if such a group has members here, or has members in Kafka and needs other offsets there.
        """
        found, active = {}, []
        for group, progress in await local_progress(self._destination):
            if kept := [each for each in progress if each.topic in topics]:
                found[group.group_id, group.group_type] = kept
                active += [group.group_id] * bool(group.members)
        running = {each.group_id for each in await self._kafka.groups() if each.has_members}
        for (name, group_type), kept in found.items():
            if name in running:
                theirs = await self._destination.retrying(partial(_positions, self._kafka, name, group_type))
                if any(e.offset > topics[e.topic].fork(e.partition) or _advances(e, theirs) for e in kept):
                    active.append(name)
        if active:
            raise NotReady(
                f"these groups have members here or in Kafka: {some_of(sorted({*active}))}.", hint="Stop them."
            )
        return found

    async def execute(self, plan: Plan) -> Returned:
        """Make the topics read-only, copy their new records to Kafka, and commit the groups' offsets there."""
        destination, topics = self._destination, plan.topics
        await self._begin(topics, plan.ends)
        targets = destination.partitions(topics)
        progress = await self._progress(topics)
        described = await destination.nodes.describe_logs(list(targets.values()))
        offsets: dict[Key, set[int]] = {key: set() for key in targets}
        for each in (each for some in progress.values() for each in some):
            offsets[each.key].add(each.offset)
        senders = {
            key: _Sender(destination, self._kafka, key, self._store.state.returns[key[0]], topics[key[0]].fork(key[1]))
            for key in targets
        }
        limits = await destination.retrying(partial(self._batch_limits, list(topics)))
        sends = (
            partial(each.send, described[targets[key]], sorted(offsets[key]), limits.get(key[0], BATCH_BYTES))
            for key, each in senders.items()
        )
        await bounded_gather(CONCURRENCY, sends)
        further = []
        for (group, group_type), some in progress.items():
            translated = [replace(e, offset=senders[e.key].translated[e.offset]) for e in some]
            if await _with_kafka(destination, self._kafka, partial(_move, self._kafka, group, group_type, translated)):
                further.append(group)
        done = {name: replace(self._store.state.returns[name], is_done=True) for name in topics}
        await self._store.update(lambda state: replace(state, returns=state.returns | done))
        deleted = [
            f"{fork} to {start - 1} of {name}-{number}"
            for (name, number), target in sorted(targets.items())
            if (start := described[target].start) > (fork := topics[name].fork(number))
        ]
        return Returned(sum(each.count for each in senders.values()), len(progress), deleted, sorted(further))

    async def _batch_limits(self, topics: list[str]) -> dict[str, int]:
        """Return the maximum record bytes per batch for each topic whose configs can be read from Kafka."""
        return {
            name: min(BATCH_BYTES, int(each.values["max.message.bytes"]) - BATCH_OVERHEAD)
            for name, each in (await self._kafka.configs(TOPIC, topics)).items()
            if isinstance(each, ResourceConfigs) and "max.message.bytes" in each.values
        }

    async def _begin(self, topics: Collection[str], ends: Mapping[Key, int]) -> None:
        destination = self._destination
        new = [name for name in topics if name not in self._store.state.returns]
        given = await destination.retrying(self._producer_id)  # a broker refuses the first request after its start
        returns = {}
        for name in new:
            offsets = tuple(ends[name, number] for number in range(len(self._kafka.topics[name].leaders)))
            returns[name] = KafkaReturn(given.producer_id, given.producer_epoch, offsets)
        await self._store.update(lambda state: replace(state, returns=returns | state.returns))
        await destination.fence(topics, self._writer)
        logs = await destination.logs(self._writer, destination.partitions(topics).values())
        if unfinished := [target for target, log in logs.items() if log.open_from is not None]:
            await destination.fence(new, "")  # nothing of these was sent
            await self._store.update(lambda s: replace(s, returns={n: h for n, h in s.returns.items() if n not in new}))
            self._refuse_open(unfinished)

    async def _producer_id(self) -> Any:
        given = await self._kafka.kafka.ask_any(
            "init_producer_id", 1, transactional_id=None, transaction_timeout=timedelta(0)
        )
        if given.error_code:
            raise refusal(given.error_code, "a producer id", hint=f"{GRANTS}, and repeat this command.")
        return given


async def _with_kafka[T](destination: Destination, kafka: SourceCluster, attempt: Callable[[], Awaitable[T]]) -> T:
    """Call ``attempt``. After a retriable error, refresh the metadata of the Kafka cluster and retry."""

    async def refreshing() -> T:
        try:
            return await attempt()
        except OttlaError as error:
            if error.retriable:
                kafka.kafka.try_another()
                await kafka.refresh()
            raise

    return await destination.retrying(refreshing)


class _Sender:
    """Copies one partition's records since the promotion back to Kafka. ``count`` is the number handled so far."""

    def __init__(
        self, destination: Destination, kafka: SourceCluster, key: Key, producer: KafkaReturn, fork: int
    ) -> None:
        self.count = 0
        self.translated: dict[int, int] = {}
        self._destination = destination
        self._kafka = kafka
        self._key = key
        self._producer = producer
        self._fork = fork
        self._base = producer.ends[key[1]]  # the offset in Kafka of the first record
        self._sent: int | None = None  # the records that Kafka has; None: unknown

    async def send(self, log: DescribedLog, offsets: list[int], batch_bytes: int) -> None:
        """Send a partition's records to Kafka, and fill ``translated`` with Kafka's offsets for sorted ``offsets``."""
        self.translated = {offset: offset for offset in offsets if offset <= self._fork}
        waiting = offsets[len(self.translated) :]
        async for records, codec in self._pieces(log, batch_bytes):
            numbers = [record.offset for record in records]
            while waiting and waiting[0] <= numbers[-1]:
                offset = waiting.pop(0)
                self.translated[offset] = self._base + self.count + bisect_left(numbers, offset)
            await _with_kafka(self._destination, self._kafka, partial(self._produce, records, codec))
            self.count += len(records)
        self.translated |= dict.fromkeys(waiting, self._base + self.count)

    async def _pieces(self, log: DescribedLog, batch_bytes: int) -> AsyncIterator[tuple[list[Record], Compression]]:
        """Yield the committed records written since the promotion, in batch-sized lists, each with its compression."""
        aborted, start = AbortedBatches(log), max(self._fork, log.start)
        records, size, codec = list[Record](), 0, Compression.NONE
        target = TopicIdPartition(log.topic_id, log.partition)
        async for batches in read_batches(self._destination, target, range(start, log.end)):
            for batch in (batch for batch in batches if aborted.has_records(batch)):
                for record in (record for record in batch.records() if record.offset >= start):
                    length = RECORD_OVERHEAD + len(record.key or b"") + len(record.value or b"")
                    length += sum(len(name) + len(value or b"") + 4 for name, value in record.headers)
                    if records and size + length > batch_bytes:
                        yield records, codec
                        records, size = [], 0
                    records.append(record)
                    size, codec = size + length, batch.compression
        if records:
            yield records, codec

    async def _produce(self, records: list[Record], codec: Compression) -> None:
        sent, self._sent = await self._count_sent() if self._sent is None else self._sent, None
        if missing := records[sent - self.count :]:
            builder, (name, number) = BatchBuilder(codec), self._key
            for record in missing:
                builder.append(record.key, record.value, record.headers, timestamp_ms=record.timestamp_ms)
            producer = ProducerId(self._producer.producer_id), ProducerEpoch(self._producer.producer_epoch)
            partitions = [{"index": number, "records": builder.build(*producer, sent % SEQUENCE_COUNT)}]
            response = await self._kafka.kafka.ask(
                self._kafka.leader(self._key),
                "produce",
                9,
                purpose=f"produce-{number % CONCURRENCY}",
                acks=-1,
                timeout=PRODUCE_TIMEOUT,
                topic_data=[{"name": name, "partition_data": partitions}],
            )
            result = response.responses[0].partition_responses[0]
            if result.error_code:
                error = refusal(result.error_code, f"the records of {name}-{number}", result.error_message, FINISH)
                error.retriable |= result.error_code.name in _ALREADY_SENT
                raise error
            if result.base_offset != self._base + sent:
                raise self._foreign_records()
        self._sent = sent + len(missing)

    async def _count_sent(self) -> int:
        name, number = self._key
        if (end := (await self._kafka.offsets([self._key], "end")).get(self._key)) is None:
            raise SourceUnavailable(f"Kafka does not give the end of {name}-{number}.")
        topics = [{"name": name, "partition_indexes": (number,)}]
        response = await self._kafka.kafka.ask(self._kafka.leader(self._key), "describe_producers", 0, topics=topics)
        if (found := response.topics[0].partitions[0]).error_code:
            raise refusal(found.error_code, f"the producers of {name}-{number}")
        own = (each for each in found.active_producers if each.producer_id == self._producer.producer_id)
        appended, sent = next((each.last_sequence + 1 for each in own), 0), end - self._base
        if appended % SEQUENCE_COUNT == sent % SEQUENCE_COUNT and sent >= self.count:
            return sent
        if appended > sent:
            raise SourceUnavailable(f"Kafka has not committed the last records of {name}-{number} yet.")
        raise self._foreign_records()

    def _foreign_records(self) -> OttlaError:
        problem = f"in Kafka, {self._key[0]}-{self._key[1]} has other records than those that were sent."
        return NotReady(problem, hint="Another producer has written there. The groups were not moved.")


async def _positions(kafka: SourceCluster, group: str, group_type: str) -> dict[Key, GroupPosition]:
    wanted = SourceGroup(group, group_type, has_members=False)
    if isinstance(found := (await kafka.progress([wanted], await kafka.coordinators([group])))[group], OttlaError):
        found.hint = FINISH
        raise found
    return {each.key: each for each in found}


def _advances(position: GroupPosition, theirs: Mapping[Key, GroupPosition]) -> bool:
    return position.key not in theirs or position.offset > theirs[position.key].offset


async def _move(kafka: SourceCluster, group: str, group_type: str, progress: list[GroupPosition]) -> bool:
    """Commit those of a group's offsets that are higher than Kafka's. Returns whether one of Kafka's is higher."""
    theirs = await _positions(kafka, group, group_type)
    if higher := [each for each in progress if _advances(each, theirs)]:
        await _commit(kafka, group, group_type, higher)
    return any(each.offset < theirs.get(each.key, each).offset for each in progress)


async def _commit(kafka: SourceCluster, group: str, group_type: str, progress: list[GroupPosition]) -> None:
    if isinstance(coordinator := (await kafka.coordinators([group]))[group], OttlaError):
        raise coordinator
    by_topic: dict[str, list[GroupPosition]] = {}
    for each in progress:
        by_topic.setdefault(each.topic, []).append(each)
    if group_type == SHARE:
        topics = [
            {
                "topic_name": name,
                "partitions": [{"partition_index": e.partition, "start_offset": e.offset} for e in some],
            }
            for name, some in by_topic.items()
        ]
        response = await kafka.kafka.ask(coordinator, "alter_share_group_offsets", 0, group_id=group, topics=topics)
        errors = [response.error_code, *(each.error_code for topic in response.responses for each in topic.partitions)]
    else:
        topics = [{"name": name, "partitions": list(map(_committed, some))} for name, some in by_topic.items()]
        response = await kafka.kafka.ask(coordinator, "offset_commit", 8, group_id=group, member_id="", topics=topics)
        errors = [each.error_code for topic in response.topics for each in topic.partitions]
    for error in filter(None, errors):
        raise refusal(error, f"the offsets of the group {group}", hint=FINISH)


def _committed(progress: GroupPosition) -> dict[str, Any]:
    return {
        "partition_index": progress.partition,
        "committed_offset": progress.offset,
        "committed_metadata": progress.metadata,
    }
