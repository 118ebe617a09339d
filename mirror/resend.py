"""`ottla mirror resend`: appends the records of a ``removed.*`` topic to the topic from which they were removed.

A record is left out if the topic has an equal one from the first removed offset on. So the command can be repeated, and
sends nothing that a producer, the outbox or the other cluster's ``removed.*`` topic has already delivered again.
"""

import hashlib
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass

import msgspec

from ottla.client.client import Client
from ottla.client.cluster.origins import origin_of
from ottla.client.errors import OttlaError
from ottla.client.records import ConsumerRecord
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import some_of
from ottla.common.owners import CONNECT, STREAMS, has_role
from ottla.protocol.keys import is_indexed

from .destination import id_of, writer_of
from .registries import own_versions
from .removal import REMOVED, is_saved, saved_name

RECORDS_MAX = 10_000_000
"""The digests of so many records take about 2 GB."""
SCHEMAS_MAX = 10_000
BATCH_RECORDS, BATCH_BYTES = 5_000, 4 << 20

Record = ConsumerRecord[bytes, bytes]


@dataclass
class Counts:
    """What becomes of the saved records. ``outdated`` ones would replace or follow a newer record of their key."""

    missing: int = 0
    present: int = 0
    outdated: int = 0


async def _records(client: Client, topic: str, starts: dict[int, int] | None = None) -> AsyncIterator[Record]:
    async with client.consumer(topic, start="earliest", partitions=None if starts is None else [*starts]) as consumer:
        for number, offset in (starts or {}).items():
            await consumer.seek(topic, number, offset)
        async for record in consumer.read_to_end():
            yield record


class Resend:
    """Compares the topic ``saved`` of ``holder`` with its original in ``primary``. Methods raise OttlaError."""

    def __init__(self, holder: Client, saved: str, primary: Client, *, with_outdated: bool) -> None:
        self.saved = saved
        self.topic = ""
        self.counts = Counts()
        self._holder, self._primary = holder, primary
        self._with_outdated = with_outdated
        self._keeps_times = self._has_same_partitions = True
        self._guards_keys = False
        self._present = Counter[bytes]()
        self._newer_keys: set[bytes | None] = set()

    def _digest(self, record: Record) -> bytes:
        fields = record.key, record.value, tuple(record.headers), self._keeps_times and record.timestamp_ms
        return hashlib.blake2b(msgspec.msgpack.encode(fields), digest_size=16).digest()

    async def plan(self) -> None:
        """Find the topic, and fill ``counts``. Nothing changes."""
        await self._find_topic()
        wanted, keys, starts = Counter[bytes](), set[bytes | None](), dict[int, int]()
        prefixes = set[bytes]()
        async for record in _records(self._holder, self.saved):
            if len(prefixes) < SCHEMAS_MAX:
                prefixes.update(it[:5] for it in (record.key, record.value) if it and len(it) >= 5 and not it[0])
            starts.setdefault(record.partition, record.offset)
            wanted[self._digest(record)] += 1
            if self._guards_keys:
                keys.add(record.key)
            if len(wanted) > RECORDS_MAX:
                raise OttlaError(f"{self.saved} has over {RECORDS_MAX:,} records.", hint="Copy them with a program.")
        if not wanted:
            return
        await self._check_schemas({int.from_bytes(each) for each in prefixes})
        async for record in _records(self._primary, self.topic, await self._within_log(starts)):
            if (digest := self._digest(record)) in wanted:
                self._present[digest] += 1
            elif record.key in keys:
                self._newer_keys.add(record.key)
        async for _ in self._missing(self.counts):
            pass

    async def _check_schemas(self, ids: set[int]) -> None:
        """Raise OttlaError if records name a schema that the failover has lost."""
        if not ids or self._holder is self._primary:
            return
        ours, theirs = [(await own_versions(each.cluster)).values() for each in (self._holder, self._primary)]
        known = {(each["id"], each["schema"]) for each in theirs}
        if lost := [each for each in ours if each["id"] in ids and (each["id"], each["schema"]) not in known]:
            names = some_of([f"{each['subject']} version {each['version']}" for each in lost])
            hint = "Register them there. Then read the records here with ottla consume, and produce them there."
            raise OttlaError(
                f"{self.saved} has records of schemas that the primary lacks under their ids: {names}.", hint=hint
            )

    async def _find_topic(self) -> None:
        if not (is_saved(self.saved) and self.saved.startswith(REMOVED)):
            raise UsageProblem(f"{self.saved} is not a topic with removed records.", hint="See: ottla mirror show")
        saved, stamp = await self._holder.cluster.current_topic(self.saved), self.saved.split(".")[1]
        topics = {each.name: each for each in await self._primary.admin.list_topics(current=True)}
        self.topic = name = next((each for each in topics if saved_name(REMOVED, stamp, each) == self.saved), "")
        if not name:
            raise NotFound(f"the primary has no topic {self.saved.split('.', 2)[2]}.", hint="Create it there.")
        if writer_of(saved) or writer_of(topics[name]):
            raise OttlaError(f"a mirror still writes {self.saved} or {name}.", hint="See: ottla mirror show")
        if has_role(name, topics, STREAMS) or has_role(name, topics, CONNECT):
            problem = f"{name} has the state of Streams or Connect, which old records would corrupt."
            raise UsageProblem(problem, hint="Send the records of the input topics instead.")
        configs = {each.name: each.value or "" for each in await self._primary.admin.topic_config(name)}
        self._keeps_times = configs["message.timestamp.type"] != "LogAppendTime"
        self._guards_keys = not self._with_outdated and ("compact" in configs["cleanup.policy"] or is_indexed(configs))
        self._has_same_partitions = len(saved.partitions) == len(topics[name].partitions)

    async def _within_log(self, starts: dict[int, int]) -> dict[int, int] | None:
        """Return the offsets from which the topic may have the saved records, or None if they can be anywhere."""
        described = await self._primary.admin.describe_topic(self.topic, current=True)
        origin = await origin_of(self._primary.cluster, id_of(await self._primary.cluster.current_topic(self.topic)))
        if origin is None or not self._has_same_partitions:
            return None
        # The first saved record may follow aborted ones, which the other history does not have.
        return {
            number: max(described.partitions[number].start_offset or 0, min(offset, origin.fork(number)))
            for number, offset in starts.items()
        }

    async def _missing(self, counts: Counts) -> AsyncIterator[Record]:
        present = self._present.copy()
        async for record in _records(self._holder, self.saved):
            if present[digest := self._digest(record)]:
                present[digest] -= 1
                counts.present += 1
            elif record.key in self._newer_keys:
                counts.outdated += 1
            else:
                counts.missing += 1
                yield record

    async def send(self) -> None:
        """Append the missing records in their order, with their keys, headers and timestamps."""
        batch, size = list[Record](), 0
        async with self._primary.producer() as producer:

            async def flush() -> None:
                await producer.send_columns(
                    self.topic,
                    [each.value for each in batch],
                    [each.key for each in batch],
                    [each.headers for each in batch],
                    batch[0].partition if self._has_same_partitions else None,
                    [each.timestamp_ms for each in batch],
                )

            async for record in self._missing(Counts()):
                if batch and (
                    len(batch) == BATCH_RECORDS or size > BATCH_BYTES or record.partition != batch[0].partition
                ):
                    await flush()
                    batch, size = [], 0
                batch.append(record)
                size += len(record.value or b"")
            if batch:
                await flush()
