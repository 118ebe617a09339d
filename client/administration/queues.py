"""Administration of queues: describes their jobs, changes their settings, and revives dead jobs."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from ottla.common.dead_letters import PER_TOPIC, PER_TOPIC_CONFIG, TOPIC_CONFIG
from ottla.common.durations import Duration, seconds_from_zero
from ottla.common.figures import at_least, exact
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import (
    JOBS_MAX,
    KEY_BYTES_SHOWN,
    NO_JOB,
    PAUSED_KEYS,
    BlockingKey,
    DeadJob,
    DescribedJobs,
    DescribeJobsRequest,
    DescribeJobsResponse,
    HeldJob,
    ResumeKeyRequest,
    ResumeKeyResponse,
    ReviveJobsRequest,
    ReviveJobsResponse,
    key_name,
    paused_entry,
    shown_keys,
)
from ottla.protocol.message import pieces
from ottla.protocol.offsets import AT_TIME, LATEST
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.share_groups import duration_ms

from ..cluster.connection import ConnectionLost
from ..cluster.metadata import Cluster
from ..consume.offsets import list_offsets, send_to_leaders
from ..consume.starts import Start, share_group_start
from ..errors import ConfigError, OttlaError, RequestFailed, error_for
from ..records import ConsumerRecord
from .configs import alter_group_configs, alter_group_list, describe_configs
from .group_descriptions import GroupMember
from .requests import ask_broker, topic_id_with
from .share_groups import queue_workers

TIMEOUT_S = 10.0
WORKERS_TIMEOUT_S = 3.0
PAUSED, ORDERED = "share.paused.topics", "share.key.ordering.enable"
KEY_CONCURRENCY, KEY_RATE = "share.key.concurrency.limit", "share.key.rate.limit"
RETENTION_GROUPS = "retention.groups"


class QueuePartition(NamedTuple):
    """The jobs of one partition for one group.

    ``waiting`` jobs can be acquired, ``held`` ones are locked, ``delayed`` ones are not due, and ``dying`` ones were
    given up but have no dead letter yet. ``oldest_ms`` is the timestamp of the first unfinished job (ms since 1970).
    ``error`` is the reason if the other fields are unknown.

    ``blocked`` counts the waiting and delayed jobs that are known to wait for their key, and not for a worker.
    ``is_stalled`` means that the leader has stopped looking for deliverable jobs, because it has too many keys.
    """

    partition: int
    waiting: int = 0
    held: int = 0
    delayed: int = 0
    dying: int = 0
    oldest_ms: int | None = None
    jobs: tuple[HeldJob, ...] = ()
    error: OttlaError | None = None
    blocked: int = 0
    is_stalled: bool = False


class _QueueElements(NamedTuple):
    topic: str
    group: str
    partitions: tuple[QueuePartition, ...]


class QueueDescription(_QueueElements):
    """The jobs of one topic for one group.

    ``keys`` has the ten record keys with the most waiting jobs, and all paused ones, if the user may read them. Each
    has the ``key``, the numbers of its ``waiting`` and ``running`` jobs, the ``oldest_ms`` of its first job, and the
    ``reason`` if it gets no deliveries. A postponed key has the end of that as ``postponed_ms`` (ms since 1970).

    ``workers`` is None if the group's coordinator did not respond.
    """

    # These are attributes and not tuple fields, so that programs which unpack the three fields keep working.
    keys: tuple[BlockingKey, ...] = ()
    workers: tuple[GroupMember, ...] | None = None

    @property
    def waiting(self) -> int:
        """The number of jobs that workers can acquire now."""
        return sum(each.waiting for each in self.partitions)

    @property
    def held(self) -> int:
        """The number of jobs that are locked by workers."""
        return sum(each.held for each in self.partitions)

    @property
    def delayed(self) -> int:
        """The number of jobs whose delay has not passed yet."""
        return sum(each.delayed for each in self.partitions)

    @property
    def dying(self) -> int:
        """The number of jobs that were given up, but have no dead letter yet."""
        return sum(each.dying for each in self.partitions)

    @property
    def blocked(self) -> int:
        """The number of jobs that are known to wait for their key, and not for a worker."""
        return sum(each.blocked for each in self.partitions)

    @property
    def oldest_ms(self) -> int | None:
        """The timestamp of the oldest unfinished job in milliseconds since 1970, or None if none is known."""
        return min((each.oldest_ms for each in self.partitions if each.oldest_ms is not None), default=None)


class DeadLetterDescription(NamedTuple):
    """A job or record that has failed: where it came from, the ``reason``, and the number of ``attempts``.

    ``record`` is its copy in the dead-letter topic. A record of a source connector has no ``offset``, and connectors
    count no attempts. ``acquisition`` is how often a job was delivered.
    """

    topic: str
    partition: int | None
    offset: int | None
    reason: str
    attempts: int | None
    record: ConsumerRecord[bytes, bytes]
    acquisition: int = 0

    @property
    def key(self) -> bytes | None:
        """The key of the record."""
        return self.record.key

    @property
    def value(self) -> bytes | None:
        """The value of the record."""
        return self.record.value


class RetriedJobs(NamedTuple):
    """How many dead jobs were ``retried``, were ``not_dead`` any more, and had been ``deleted`` from their topic.

    ``failed`` counts the other jobs by error name. Failed jobs remain dead letters, and deleted jobs may too.
    """

    retried: int
    not_dead: int
    deleted: int
    failed: Mapping[str, int]


async def describe_queue(cluster: Cluster, topic: str, group: str, key: str | None = None) -> QueueDescription:
    """Describe a queue's jobs and workers. With ``key``, no other key is listed.

    Raises TopicNotFound, and RequestFailed if the group never used the topic.
    """
    known = await cluster.current_topic(topic)
    assert known.topic_id is not None
    topic_id, name = known.topic_id, None if key is None else key_name(key_bytes(key))
    keys: list[BlockingKey] = []

    async def send(broker: BrokerId, numbers: list[int]) -> dict[int, DescribedJobs | OttlaError]:
        return await _describe(cluster, broker, DescribeJobsRequest(group, topic_id, tuple(numbers), name), keys)

    numbers = [state.partition for state in known.partitions]
    responses = await send_to_leaders(cluster, topic_id, numbers, send, timeout_s=TIMEOUT_S)
    missing = ErrorCode.GROUP_ID_NOT_FOUND.stable_code
    if all(isinstance(response, OttlaError) and response.code == missing for response in responses.values()):
        raise RequestFailed(ErrorCode.GROUP_ID_NOT_FOUND, f"no workers of {group} have used {topic} as a queue")
    workers = None
    with suppress(OttlaError, TimeoutError):
        async with asyncio.timeout(WORKERS_TIMEOUT_S):
            workers = await queue_workers(cluster, topic, group)
    partitions = tuple(_partition(number, responses[number]) for number in numbers)
    queue = QueueDescription(topic, group, partitions)
    queue.keys, queue.workers = shown_keys(keys), workers
    return queue


async def describe_unstarted_queue(cluster: Cluster, topic: str, group: str, start: str) -> QueueDescription:
    """Count the jobs that a group's first worker will find if it begins at ``start``. Raises OttlaError."""
    known = await cluster.current_topic(topic)
    assert known.topic_id is not None
    numbers = [state.partition for state in known.partitions]
    look_up = partial(list_offsets, cluster, known.topic_id, numbers, timeout_s=TIMEOUT_S)
    ends = await look_up(LATEST)
    if (age_ms := duration_ms(start)) is None:
        firsts = await look_up(start)
    else:
        firsts = await look_up(AT_TIME, timestamp_ms=max(0, cluster.clock.now_ms() - age_ms))

    def counted(number: int) -> QueuePartition:
        if isinstance(first := firsts[number], OttlaError):
            return QueuePartition(number, error=first)
        if isinstance(end := ends[number], OttlaError):
            return QueuePartition(number, error=end)
        return QueuePartition(number, 0 if first.offset is None else max(0, (end.offset or 0) - first.offset))

    queue = QueueDescription(topic, group, tuple(map(counted, numbers)))
    queue.workers = ()
    return queue


async def _describe(
    cluster: Cluster, broker: BrokerId, request: DescribeJobsRequest, keys: list[BlockingKey]
) -> dict[int, DescribedJobs | OttlaError]:
    try:
        response = await ask_broker(cluster, broker, request, TIMEOUT_S)
    except ConnectionLost as lost:
        return dict.fromkeys(request.partitions, lost)
    if isinstance(response, DescribeJobsResponse):
        keys += response.keys
        return {
            found.partition: error_for(found.error, found.message) if found.error else found
            for found in response.partitions
        }
    assert isinstance(response, ErrorResponse)
    return dict.fromkeys(request.partitions, error_for(response.error, response.message, response.info))


def _partition(number: int, found: DescribedJobs | OttlaError) -> QueuePartition:
    if isinstance(found, OttlaError):
        return QueuePartition(number, error=found)
    counts = found.waiting, found.held_count, found.delayed, found.dying
    return QueuePartition(number, *counts, found.oldest_ms, found.held, None, found.blocked, found.is_stalled)


async def revive_jobs(
    cluster: Cluster, topic: str, group: str, jobs: Iterable[DeadJob]
) -> dict[tuple[int, int], ErrorCode]:
    """Make dead jobs available again to their group.

    Returns the result for each partition and offset; see ReviveJobsResponse. Raises OttlaError.
    """
    topic_id = await topic_id_with(cluster, topic, ())
    by_partition: dict[int, list[DeadJob]] = {}
    for job in jobs:
        by_partition.setdefault(job.partition, []).append(job)

    async def send(broker: BrokerId, numbers: list[int]) -> dict[int, Sequence[ErrorCode] | OttlaError]:
        wanted = [job for number in numbers for job in by_partition[number]]
        results: list[ErrorCode] = []
        for some in pieces(wanted, JOBS_MAX):
            try:
                response = await ask_broker(cluster, broker, ReviveJobsRequest(group, topic_id, some), TIMEOUT_S)
            except ConnectionLost as lost:
                return dict.fromkeys(numbers, lost)
            if isinstance(response, ErrorResponse):
                return dict.fromkeys(numbers, error_for(response.error, response.message, response.info))
            assert isinstance(response, ReviveJobsResponse)
            results += response.errors
        errors = iter(results)
        found = {number: [next(errors) for _ in by_partition[number]] for number in numbers}
        return {number: _retriable(each) or each for number, each in found.items()}

    responses = await send_to_leaders(cluster, topic_id, sorted(by_partition), send, timeout_s=TIMEOUT_S)
    results: dict[tuple[int, int], ErrorCode] = {}
    for number, reply in responses.items():
        if isinstance(reply, OttlaError):
            raise reply
        results.update({(number, job.offset): error for job, error in zip(by_partition[number], reply, strict=True)})
    return results


def _retriable(errors: Sequence[ErrorCode]) -> OttlaError | None:
    return next((error_for(error, "") for error in errors if error.retriable), None)


async def _end_postponement(cluster: Cluster, topic: str, group: str, key: bytes) -> bool:
    """End a key's postponement, and return whether it had one. Senders choose its partition, so all are asked."""
    known = await cluster.current_topic(topic)
    assert known.topic_id is not None
    topic_id = known.topic_id

    async def send(broker: BrokerId, numbers: list[int]) -> dict[int, bool | OttlaError]:
        request = ResumeKeyRequest(group, topic_id, tuple(numbers), key_name(key))
        try:
            response = await ask_broker(cluster, broker, request, TIMEOUT_S)
        except ConnectionLost as lost:
            return dict.fromkeys(numbers, lost)
        if isinstance(response, ErrorResponse):
            return dict.fromkeys(numbers, error_for(response.error, response.message, response.info))
        assert isinstance(response, ResumeKeyResponse)
        results = {ErrorCode.NONE: True, ErrorCode.INVALID_RECORD_STATE: False, ErrorCode.GROUP_ID_NOT_FOUND: False}
        return {
            number: results[error] if error in results else error_for(error, f"{topic}-{number} may postpone the key")
            for number, error in zip(numbers, response.errors, strict=True)
        }

    numbers = [state.partition for state in known.partitions]
    ended = (await send_to_leaders(cluster, topic_id, numbers, send, timeout_s=TIMEOUT_S)).values()
    for each in ended:
        if isinstance(each, OttlaError):
            raise each
    return any(ended)


class QueueAdmin:
    """The part of ``Admin`` that changes how queues deliver their jobs."""

    _cluster: Cluster

    async def set_queue(
        self,
        group: str,
        *,
        attempts: int | None = None,
        lock_s: Duration | None = None,
        retry_s: tuple[Duration, Duration] | None = None,
        dead_letters: str | None = None,
        start: Start | None = None,
        ordered: bool | None = None,
        rate: float | None = None,
        key_concurrency: int | None = None,
        key_rate: float | None = None,
    ) -> None:
        """Change how jobs are delivered to a group's workers. None leaves a setting as it is.

        A job is tried up to ``attempts`` times. A worker's lock lasts ``lock_s``; the SDK renews it. After a failure
        the job is delayed: ``retry_s`` has the first and the longest delay. Jobs that are given up go to the topic
        ``dead_letters``; the caller needs the permission to write to it, and to create it if it is new. With "dlq.*" a
        job goes to ``dlq.TOPIC``, where TOPIC is its own topic, and with an empty name it is dropped. The group begins
        at ``start`` in topics that it has not read yet, as with ``Client.queue``.

        In an ``ordered`` queue, jobs with equal keys run one at a time, in the order in which they were sent. ``rate``
        limits the jobs per second of all workers together. ``key_concurrency`` limits the running jobs of each key,
        and ``key_rate`` its jobs per second. 0 removes a limit. Raises ConfigError.
        """
        changes: dict[str, object] = {}
        if attempts is not None:
            changes["share.delivery.count.limit"] = attempts
        if lock_s is not None:
            changes["share.record.lock.duration.ms"] = _ms("lock_s", lock_s)
        if retry_s is not None:
            if not isinstance(retry_s, tuple | list) or len(retry_s) != 2:
                raise ConfigError(
                    f"retry_s is {retry_s!r:.100}.", hint="Give the first and the longest pause: (1, 600)."
                )
            changes["share.retry.delay.ms"] = _ms("retry_s", retry_s[0])
            changes["share.retry.delay.max.ms"] = _ms("retry_s", retry_s[1])
        if dead_letters is not None:
            changes |= {PER_TOPIC_CONFIG: True} if dead_letters == PER_TOPIC else {TOPIC_CONFIG: dead_letters}
        if start is not None:
            changes["share.auto.offset.reset"] = share_group_start(start)
        limits = {
            ORDERED: ordered,
            "share.delivery.rate.limit": rate,
            KEY_CONCURRENCY: key_concurrency,
            KEY_RATE: key_rate,
        }
        changes |= {name: value for name, value in limits.items() if value is not None}
        if changes:
            await alter_group_configs(self._cluster, group, changes)

    async def pause_queue(self, topic: str, group: str, *, paused: bool = True, key: str | bytes | None = None) -> bool:
        """Pause or resume the delivery of a topic's jobs to a group, or only of those with ``key``.

        Resuming a key also ends its postponement. A key stays paused or postponed when its whole queue is resumed.
        Returns False if nothing changes.
        """
        await self._cluster.current_topic(topic)
        name, element = (PAUSED, topic) if key is None else (PAUSED_KEYS, paused_entry(topic, key_bytes(key)))
        configs = {entry.name: entry.value for entry in await describe_configs(self._cluster, group=group)}
        if is_changed := (element in configs.get(name, "").split(",")) != paused:
            await alter_group_list(self._cluster, group, name, element, is_present=paused)
        if key is not None and not paused:
            is_changed |= await _end_postponement(self._cluster, topic, group, key_bytes(key))
        return is_changed


def key_bytes(key: str | bytes) -> bytes:
    """Return a key as it is stored. Text is encoded as UTF-8. Raises ConfigError."""
    if not isinstance(key, str | bytes):
        raise ConfigError(f"key is {key!r:.100}.", hint="Give the key as it is stored: as text or as bytes.")
    return key.encode(errors="surrogateescape") if isinstance(key, str) else key


def _ms(name: str, given: Duration) -> int:
    if (seconds := seconds_from_zero(name, given)) >= 2**31 / 1000:
        raise ConfigError(f"{name} is {given!r:.100}.", hint="The maximum is 24 days.")
    return int(seconds * 1000)


# --- JSON documents, for the command line and HTTP --------------------------------------------------------------------


def queue_document(found: QueueDescription, now_ms: int) -> dict[str, Any]:
    """Return a queue's description as a JSON document, with ages in seconds as of the Unix time ``now_ms``."""
    unknown = sum(each.error is not None for each in found.partitions)  # partitions that the sums lack
    sums = {name: getattr(found, name) for name in ("waiting", "held", "delayed", "dying", "blocked")}
    return {
        "topic": found.topic,
        "group": found.group,
        **sums,
        **{f"{name}_bound": (at_least if unknown else exact)(count).bound for name, count in sums.items()},
        "oldest_s": _age_s(found.oldest_ms, now_ms),
        "unknown": unknown,
        "workers": None if found.workers is None else [_worker_document(each) for each in found.workers],
        "partitions": [
            {
                "partition": each.partition,
                "waiting": each.waiting,
                "held": each.held,
                "delayed": each.delayed,
                "dying": each.dying,
                "blocked": each.blocked,
                "stalled": each.is_stalled,
                "oldest_s": _age_s(each.oldest_ms, now_ms),
                "problem": None if each.error is None else str(each.error),
            }
            for each in found.partitions
        ],
        "jobs": [
            {
                "partition": each.partition,
                "offset": job.offset,
                "attempt": job.attempt,
                "lock_s": job.left_ms / 1000,
                "worker": job.member_id or None,
            }
            for each in found.partitions
            for job in each.jobs
        ],
        "keys": [
            {
                "key": key_text(each.key),
                "partition": None if each.offset == NO_JOB else each.partition,
                "offset": None if each.offset == NO_JOB else each.offset,
                "blocked": each.blocked,
                "waiting": each.waiting,
                "running": each.running,
                "oldest_s": _age_s(each.oldest_ms, now_ms),
                "reason": each.reason or None,
                "postponed_ms": each.postponed_ms,
            }
            for each in found.keys
        ],
    }


def key_text(key: bytes) -> str:
    """Return a key as the description of a queue shows it."""
    return key[:KEY_BYTES_SHOWN].decode(errors="backslashreplace")


def _worker_document(worker: GroupMember) -> dict[str, Any]:
    return {"worker": worker.member_id, "client": worker.client_id, "host": worker.host}


def _age_s(time_ms: int | None, now_ms: int) -> float | None:
    return None if time_ms is None else max(0.0, round((now_ms - time_ms) / 1000, 1))
