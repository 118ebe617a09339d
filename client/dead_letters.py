"""Reads the dead letters of queues, Streams applications and connectors, and retries those of queues.

A dead letter is a record in a dead-letter topic, whose headers say where it came from and why it failed. A retry
deletes none. It commits offsets of a *retry group* in that topic instead: dead letters below them count as retried. A
queue needs a retry group too, since a share partition cannot tell done jobs from dead ones below its start offset.
A retry for one key or for chosen jobs cannot pass the other dead letters, so it leaves a ``RetryMark`` in the
offset's metadata.

An application's dead letters are retried by its own steps, and a connector's by the rules of ``connect.dead_letters``.
"""

import asyncio
import re
import shlex
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing
from hashlib import blake2b
from itertools import groupby
from typing import Any, NamedTuple

from ottla.common.dead_letters import (
    CONNECT_HEADER,
    STREAMS_HEADERS,
    application_topic,
    configured_topic,
    connector_topic,
    queue_retry_group,
    queue_topic,
    retry_group,
)
from ottla.log.model import TopicPartitionKey
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import ACQUISITION_HEADER, DEAD_LETTER_HEADER, INCOMPLETE_HEADER, REASON_LOST, DeadJob
from ottla.protocol.message import pieces
from ottla.protocol.security.requests import Operation

from .administration.configs import describe_configs
from .administration.group_admin import GroupAdmin, set_commits
from .administration.group_requests import fetch_offsets
from .administration.permissions import Need, require_all
from .administration.queues import (
    RETENTION_GROUPS,
    DeadLetterDescription,
    RetriedJobs,
    describe_queue,
    key_bytes,
    revive_jobs,
)
from .cluster.grants import advising_grants
from .cluster.metadata import Cluster
from .consume.arguments import check_limit
from .consume.options import ConsumerOptions
from .consumer import Consumer
from .errors import ConfigError, NotAuthorized, TopicNotFound
from .group.missed_records import is_compacted
from .produce.options import ProducerOptions
from .producer import Producer
from .records import ConsumerRecord

StoredDeadLetter = ConsumerRecord[bytes, bytes]
Warn = Callable[[str], object]
RECORDS_PER_TURN = 500
MARKED_KEYS_MAX = 128
"""The keys of a ``RetryMark``, which fit into the 4,096 bytes that a node allows for metadata by default."""
SPARE_MARKS = 16
"""Further room for retries of the oldest dead letter, which let the offset pass other keys."""
_MARK = re.compile(r"([0-9a-f]{16}):([0-9]{1,19})")


# --- all owners -------------------------------------------------------------------------------------------------------


class RetryMark(NamedTuple):
    """How far one partition's dead letters were retried: all below ``offset``, and those of some ``keys`` further.

    ``keys`` has these further offsets, by a hash of the key. They are stored as ``HASH:OFFSET``, separated by blanks.
    A single dead letter that was retried has its own offset in place of a hash.
    """

    offset: int
    keys: Mapping[str, int]

    def covers(self, offset: int, key: bytes | None) -> bool:
        if offset < self.offset or not self.keys:
            return offset < self.offset
        return _single(offset) in self.keys or (key is not None and offset < self.keys.get(_hash(key), 0))

    def committed_at(self, offset: int) -> tuple[int, str]:
        """Return the offset and the metadata to commit if all dead letters below ``offset`` are retried."""
        return offset, " ".join(f"{name}:{end}" for name, end in self.keys.items() if end > offset)


def _hash(key: bytes) -> str:
    return blake2b(key, digest_size=8).hexdigest()


def _single(offset: int) -> str:
    return f"{offset:016x}"


async def retry_marks(cluster: Cluster, topic: str, group: str) -> dict[int, RetryMark]:
    """Return how far a retry group has retried each partition of a dead-letter topic. Raises OttlaError."""
    partitions = (await fetch_offsets(cluster, group)).partitions
    return {
        each.partition: RetryMark(each.offset or 0, {name: int(end) for name, end in _MARK.findall(each.metadata)})
        for each in partitions
        if each.topic == topic
    }


async def retried_offsets(cluster: Cluster, topic: str, group: str) -> dict[int, int]:
    """Return a retry group's offsets by partition, below which all dead letters were retried. Raises OttlaError."""
    return {number: mark.offset for number, mark in (await retry_marks(cluster, topic, group)).items()}


async def read_from(cluster: Cluster, topic: str, retried: Mapping[int, int]) -> AsyncGenerator[StoredDeadLetter]:
    """Yield the dead letters from the offsets ``retried`` on. Raises OttlaError."""
    consumer: Consumer[bytes, bytes] = Consumer(cluster, topic, "earliest", None, ConsumerOptions())
    try:
        async with consumer:
            if retried:
                ends = await consumer.end_offsets()
                for partition, start in (await consumer.beginning_offsets()).items():
                    if retried.get(partition, 0) > start:
                        await consumer.seek(topic, partition, min(retried[partition], ends[partition]))
            async for record in consumer.read_to_end():
                if record.offset >= retried.get(record.partition, 0):
                    yield record
                if record.offset % RECORDS_PER_TURN == 0:  # a node runs this for its console
                    await asyncio.sleep(0)
    except TopicNotFound:  # the first dead letter creates it
        return


async def waiting_records(cluster: Cluster, topic: str, group: str) -> list[StoredDeadLetter]:
    """Return the dead letters that were not retried yet, in order within each partition. Raises OttlaError."""
    return [record async for record in read_from(cluster, topic, await retried_offsets(cluster, topic, group))]


def error_headers(record: ConsumerRecord[Any, Any], *prefixes: str) -> dict[str, str]:
    """Return the headers that describe a failure, without their prefixes. If a name repeats, the last counts."""
    return {
        name.removeprefix(prefix): (value or b"").decode(errors="replace")
        for name, value in record.headers
        for prefix in prefixes
        if name.startswith(prefix)
    }


def _number(text: str | None) -> int | None:
    return int(text) if text and text.isascii() and text.isdigit() and len(text) < 20 else None


def describe_dead_letter(record: StoredDeadLetter) -> DeadLetterDescription:
    """Parse the headers of a Streams application's or a connector's dead letter."""
    if record.topic.startswith(connector_topic("")):
        about = error_headers(record, CONNECT_HEADER)
        reason = about.get("exception.message", "")
    else:
        about = error_headers(record, *STREAMS_HEADERS)
        reason = f"{about.get('exception', '?')}: {about.get('message', '')}".rstrip(": ")
    partition, offset, attempts = (_number(about.get(name)) for name in ("partition", "offset", "attempts"))
    return DeadLetterDescription(about.get("topic", ""), partition, offset, reason, attempts, record)


def _shortened(letter: DeadLetterDescription, bytes_max: int | None) -> DeadLetterDescription:
    if bytes_max is None:
        return letter
    key, value = (part and part[:bytes_max] for part in (letter.key, letter.value))
    return letter._replace(record=letter.record._replace(key=key, value=value, headers=()))


async def _collect(
    records: AsyncGenerator[StoredDeadLetter],
    describe: Callable[[StoredDeadLetter], DeadLetterDescription | None],
    limit: int | None,
    bytes_max: int | None,
) -> list[DeadLetterDescription]:
    found = []
    async with aclosing(records):
        async for record in records:
            if (letter := describe(record)) is not None:
                found.append(_shortened(letter, bytes_max))
                if len(found) == limit:
                    break
    return found


async def list_dead_letters(
    cluster: Cluster,
    topic: str | None = None,
    group: str | None = None,
    application: str | None = None,
    connector: str | None = None,
    *,
    limit: int | None = None,
    bytes_max: int | None = None,
    key: str | bytes | None = None,
) -> list[DeadLetterDescription]:
    """Return the dead letters, not retried yet, of a queue (``topic`` and ``group``), application or connector.

    ``bytes_max`` truncates keys and values, and leaves out headers. ``key`` selects among a queue's dead letters.
    """
    check_limit(limit, "dead letters")
    match topic, group, application, connector:
        case str(topic), str(group), None, None:
            return newest_of_each_job(await QueueDeadJobs(cluster, topic, group, key=key).read(limit, bytes_max))
        case None, None, str(name), None if key is None:
            stored_in, retried = application_topic(name), retry_group(name)
        case None, None, None, str(name) if key is None:
            stored_in, retried = connector_topic(name), retry_group(connector_topic(name))
        case _:
            hint = "Give a topic and a group, or application=NAME, or connector=NAME. Only a queue takes a key."
            raise ConfigError("it is not clear whose dead letters are meant.", hint=hint)
    records = read_from(cluster, stored_in, await retried_offsets(cluster, stored_in, retried))
    return await _collect(records, describe_dead_letter, limit, bytes_max)


# --- queues -----------------------------------------------------------------------------------------------------------

JOBS_PER_REQUEST = 200
OFFSETS_PER_READ = 1_000
"""Jobs that are this close share one read of a compacted topic."""
RETRIED = ErrorCode.NONE, ErrorCode.INVALID_RECORD_STATE
JobResults = dict[tuple[int | None, int | None], ErrorCode]
"""The result of a retry for each partition and offset."""


class NoDeadLetterTopic(ConfigError):
    """The group has no dead-letter topic, so its failed jobs are dropped."""


class QueueDeadJobs:
    """Lists and retries the dead jobs of one topic and group. The methods raise OttlaError.

    If ``warn`` is given, a missing permission on the retry group causes only a warning that retried jobs are listed.
    With a ``key``, or with the partitions and offsets of some ``jobs``, all other jobs are left out.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        group: str,
        warn: Warn | None = None,
        key: str | bytes | None = None,
        jobs: Collection[tuple[int, int]] | None = None,
    ) -> None:
        self._jobs = jobs
        self._key = None if key is None else key_bytes(key)
        self._cluster = cluster
        self._topic = topic
        self._group = group
        self._warn = warn
        self._retry_group = queue_retry_group(topic, group)

    async def _configs(self) -> dict[str, str]:
        return {entry.name: entry.value for entry in await describe_configs(self._cluster, group=self._group)}

    async def require_permissions(self, *, retries: bool) -> None:
        """Raise NotAuthorized unless the user may list the dead jobs and, if ``retries`` is true, retry them."""
        try:
            stored_in = configured_topic(await self._configs(), self._topic)
        except NotAuthorized:  # the advice then assumes the default
            stored_in = queue_topic(self._topic)
        operation: Operation = "read" if retries else "describe"
        needs = [
            Need("describe-configs", "group", self._group),
            Need(operation, "topic", self._topic, is_optional=True),
            Need(operation, "group", self._group, is_optional=not retries),
            Need(operation, "group", self._retry_group, is_optional=self._warn is not None),
            *([Need("read", "topic", stored_in)] if stored_in else []),
        ]
        await require_all(self._cluster, f"the dead letters of {self._topic}", needs)

    async def read(self, limit: int | None = None, bytes_max: int | None = None) -> list[DeadLetterDescription]:
        """Return the dead letters not retried yet, in order within each partition. One job may appear several times."""
        if not (stored_in := configured_topic(await self._configs(), self._topic)):
            await describe_queue(self._cluster, self._topic, self._group)  # a mistyped group has no settings either
            raise NoDeadLetterTopic(
                f"{self._group} has no dead-letter topic, so its failed jobs are dropped",
                hint=f"Name one: ottla queue set -g {self._group} --dead-letters dlq.{self._topic}",
            )
        found = []
        if await self._exists(stored_in):
            found = await self._unretried(stored_in, await self._retried(stored_in), limit, bytes_max)
        if not found:  # the topic may be mistyped. The dead letters of a deleted topic are still listed
            await self._cluster.topic(self._topic)
        return found

    async def _unretried(
        self,
        stored_in: str,
        marks: Mapping[int, RetryMark],
        limit: int | None,
        bytes_max: int | None,
        *,
        of_all_jobs: bool = False,
    ) -> list[DeadLetterDescription]:
        key, jobs = (None, None) if of_all_jobs else (self._key, self._jobs)

        def describe(record: StoredDeadLetter) -> DeadLetterDescription | None:
            is_retried = record.partition in marks and marks[record.partition].covers(record.offset, record.key)
            found = None if is_retried or key not in (None, record.key) else self._describe(record)
            return found if found is None or jobs is None or (found.partition, found.offset) in jobs else None

        records = read_from(self._cluster, stored_in, {number: mark.offset for number, mark in marks.items()})
        return await _collect(records, describe, limit, bytes_max)

    async def _exists(self, topic: str) -> bool:
        try:
            await self._cluster.current_topic(topic, timeout_s=0)
        except TopicNotFound:
            return False
        return True

    async def _retried(self, stored_in: str) -> dict[int, RetryMark]:
        try:
            return await retry_marks(self._cluster, stored_in, self._retry_group)
        except (NotAuthorized, ConfigError) as error:
            if self._warn is None:
                raise
            self._warn(f"warning: jobs that were retried before are included: {error.args[0]}")
            if isinstance(error, NotAuthorized):  # it names `describe`, which does not suffice to record a retry
                resource = shlex.quote(f"group:{self._retry_group}")
                self._warn(f"A super user can prevent that: ottla acl grant USER read {resource}")
            return {}

    def _describe(self, record: StoredDeadLetter) -> DeadLetterDescription | None:
        about = error_headers(record, DEAD_LETTER_HEADER)
        partition, offset, attempts = (_number(about.get(name)) for name in ("partition", "offset", "delivery.count"))
        if (about.get("topic"), about.get("group")) != (self._topic, self._group):
            return None
        if partition is None or offset is None or attempts is None:
            return None
        acquisition = _number(error_headers(record, ACQUISITION_HEADER).get("")) or attempts
        reason = about.get("message", "")
        return DeadLetterDescription(self._topic, partition, offset, reason, attempts, record, acquisition)

    async def retry(self, letters: Sequence[DeadLetterDescription]) -> RetriedJobs:
        """Deliver the jobs of these dead letters again, and record the retry. Jobs that are not dead are unchanged."""
        if letters:  # a retry that is not recorded would be repeated by the next one
            await self._check_recording(letters)
        jobs = [
            DeadJob(each.partition or 0, each.offset or 0, each.acquisition) for each in newest_of_each_job(letters)
        ]
        jobs.sort(key=lambda job: job.offset)
        results: JobResults = {}
        compacted = await _removed_by_compaction(self._cluster, self._topic, jobs)
        for some in pieces([it for it in jobs if (it.partition, it.offset) not in compacted], JOBS_PER_REQUEST):
            results.update((await revive_jobs(self._cluster, self._topic, self._group, some)).items())
        try:
            await self._resend_trimmed(newest_of_each_job(letters), results)
        finally:
            # Only now, since a job that was sent again would replace the newer record of its key.
            results.update(dict.fromkeys(compacted, ErrorCode.OFFSET_OUT_OF_RANGE).items())
            await self._record(letters, results)
        counts = Counter(results.values())
        retried, not_dead, deleted = (counts.pop(code, 0) for code in (*RETRIED, ErrorCode.OFFSET_OUT_OF_RANGE))
        return RetriedJobs(retried, not_dead, deleted, {code.name: count for code, count in counts.items()})

    async def _resend_trimmed(self, letters: Sequence[DeadLetterDescription], results: JobResults) -> None:
        """Send deleted jobs again from their dead letters, if the topic keeps its jobs for this group alone."""
        trimmed = {
            (each.record.partition, each.record.offset): each
            for each in letters
            if results.get((each.partition, each.offset)) is ErrorCode.OFFSET_OUT_OF_RANGE
        }
        if not trimmed:
            return
        if (await self._cluster.current_topic(self._topic)).configs.get(RETENTION_GROUPS, "").strip() != self._group:
            return
        # If a send fails, the retry group must not pass the remaining dead letters.
        results |= {(each.partition, each.offset): ErrorCode.OPERATION_NOT_ATTEMPTED for each in trimmed.values()}
        producer: Producer[bytes, bytes] = Producer(self._cluster, ProducerOptions(linger_ms=0))
        records = read_from(self._cluster, letters[0].record.topic, dict(sorted(trimmed, reverse=True)))
        with advising_grants([Need("write", "topic", self._topic)]):
            async with producer, aclosing(records):
                async for record in records:  # ``letters`` may be truncated
                    if (letter := trimmed.get((record.partition, record.offset))) is not None:
                        results[letter.partition, letter.offset] = await _resend(producer, letter, record)

    async def _check_recording(self, letters: Sequence[DeadLetterDescription]) -> None:
        last = letters[-1].record
        offsets = {(last.topic, last.partition): "latest"}
        await GroupAdmin(self._cluster).set_offsets(self._retry_group, offsets, validate_only=True)
        if self._jobs is not None:
            await self._check_room_for_singles(letters)
        if self._key is None:
            return
        marks = await retry_marks(self._cluster, last.topic, self._retry_group)
        for number in {each.record.partition for each in letters} & marks.keys():
            is_oldest = any(each.record[1:3] == (number, marks[number].offset) for each in letters)
            if len(marks[number].keys.keys() - {_hash(self._key)}) >= MARKED_KEYS_MAX + SPARE_MARKS * is_oldest:
                raise ConfigError(
                    f"{MARKED_KEYS_MAX} keys were retried singly while older dead letters of {self._topic} still wait.",
                    hint="Retry the keys of the oldest dead letters first, or retry all keys together.",
                )

    async def _check_room_for_singles(self, letters: Sequence[DeadLetterDescription]) -> None:
        commits = await self._commits_beside_others(letters[0].record.topic, _marks_of_singles(letters))
        if any(len(metadata.split()) > MARKED_KEYS_MAX for _, metadata in commits.values()):
            raise ConfigError(
                f"at most {MARKED_KEYS_MAX} jobs can be retried singly while older dead letters of {self._topic} wait.",
                hint="Retry the oldest dead letters first, or retry all together.",
            )

    async def _commits_beside_others(
        self, stored_in: str, added: Mapping[int, Mapping[str, int]]
    ) -> dict[TopicPartitionKey, tuple[int, str]]:
        """Return the commits that add these marks to their partitions, and pass no dead letter that still waits."""
        marks = dict.fromkeys(added, RetryMark(0, {})) | await retry_marks(self._cluster, stored_in, self._retry_group)
        for number, keys in added.items():
            marks[number] = RetryMark(marks[number].offset, {**marks[number].keys, **keys})
        others = await self._unretried(stored_in, marks, None, 0, of_all_jobs=True)
        firsts = {each.record.partition: each.record.offset for each in reversed(others)}
        return {
            (stored_in, number): marks[number].committed_at(firsts.get(number, max(marks[number].keys.values())))
            for number in added
        }

    async def _record(self, letters: Sequence[DeadLetterDescription], results: JobResults) -> None:
        if not (ends := {number: end for (_, number), end in offsets_after_retry(letters, results).items()}):
            return
        stored_in = letters[0].record.topic
        if self._jobs is not None:
            passed = [each for each in letters if each.record.offset < ends.get(each.record.partition, 0)]
            commits = await self._commits_beside_others(stored_in, _marks_of_singles(passed))
        elif self._key is not None:
            added = {number: {_hash(self._key): end} for number, end in ends.items()}
            commits = await self._commits_beside_others(stored_in, added)
        else:
            marks = await retry_marks(self._cluster, stored_in, self._retry_group)
            commits = {(stored_in, it): marks.get(it, RetryMark(0, {})).committed_at(end) for it, end in ends.items()}
        await set_commits(self._cluster, self._retry_group, commits)


def _marks_of_singles(letters: Iterable[DeadLetterDescription]) -> dict[int, dict[str, int]]:
    marks: dict[int, dict[str, int]] = {}
    for record in (each.record for each in letters):
        marks.setdefault(record.partition, {})[_single(record.offset)] = record.offset + 1
    return marks


async def _removed_by_compaction(cluster: Cluster, topic: str, jobs: Iterable[DeadJob]) -> set[tuple[int, int]]:
    """Return the partitions and offsets of the jobs that compaction has removed. A node revives them unchecked."""
    await cluster.current_topic(topic)
    if not is_compacted(cluster, topic):
        return set()
    options = ConsumerOptions(isolation="read_uncommitted")
    consumer: Consumer[bytes, bytes] = Consumer(cluster, topic, "latest", None, options)
    async with consumer:
        starts, ends = await consumer.beginning_offsets(), await consumer.end_offsets()
        missing = {
            (job.partition, int(job.offset))
            for job in jobs
            if starts.get(job.partition, 0) <= job.offset < ends.get(job.partition, 0)
        }
        for (partition, _), near in groupby(sorted(missing), lambda job: (job[0], job[1] // OFFSETS_PER_READ)):
            offsets = [offset for _, offset in near]
            await consumer.seek(topic, partition, offsets[0])
            async for record in consumer.read_to_end(dict.fromkeys(ends, 0) | {partition: offsets[-1] + 1}):
                missing.discard((record.partition, record.offset))
    return missing


async def _resend(producer: Producer[bytes, bytes], job: DeadLetterDescription, copy: StoredDeadLetter) -> ErrorCode:
    names = [name for name, _ in copy.headers]
    if (copy.key is None and copy.value is None) or INCOMPLETE_HEADER in names:
        return ErrorCode.OFFSET_OUT_OF_RANGE
    own = len(names) - 1 - names[::-1].index(DEAD_LETTER_HEADER + "topic")  # the node's headers begin with this one
    await producer.send(job.topic, copy.value, copy.key, list(copy.headers[:own]), job.partition)
    return ErrorCode.NONE


def newest_of_each_job(letters: Iterable[DeadLetterDescription]) -> list[DeadLetterDescription]:
    """Return the dead letter of each job's latest delivery, sorted by timestamp."""
    # After a failover, both leaders may have written the dead letter, and only the first may have known its reason.
    ordered = sorted(letters, key=lambda each: (each.acquisition, each.reason != REASON_LOST))
    newest = {(each.partition, each.offset): each for each in ordered}
    return sorted(newest.values(), key=lambda each: each.record.timestamp_ms)


def offsets_after_retry(letters: Iterable[DeadLetterDescription], results: JobResults) -> dict[TopicPartitionKey, int]:
    """Return the offsets that the retry group should commit after a retry.

    In each partition they stop before the first dead letter whose retry failed and may succeed later.
    """
    offsets, blocked = {}, set()
    for letter in letters:
        result, stored_in = results[letter.partition, letter.offset], (letter.record.topic, letter.record.partition)
        if result in RETRIED and stored_in not in blocked:
            offsets[stored_in] = letter.record.offset + 1
        elif result is not ErrorCode.OFFSET_OUT_OF_RANGE:
            blocked.add(stored_in)
    return offsets
