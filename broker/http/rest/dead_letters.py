"""Counts and lists the waiting dead letters of connectors, applications and queues, and retries those of queues."""

from collections import Counter
from typing import Annotated, NamedTuple

import msgspec

from ottla.client.administration.queues import key_text
from ottla.client.dead_letters import QueueDeadJobs, list_dead_letters, retry_marks
from ottla.client.records import ConsumerRecord
from ottla.common.dead_letters import configured_topic, queue_retry_group
from ottla.protocol.jobs import DEAD_LETTER_HEADER

from .cluster import Nothing
from .cluster_metrics import ClusterSample
from .context import RestContext

EXACT_MAX = 1_000
EXACT_BYTES_MAX = 20 << 20
"""Above this size, dead letters are not read to be counted. Their offsets give an upper bound."""


class _DeadLetter(NamedTuple):
    """Where a dead letter is stored. ``job`` has the topic, group, partition and offset of a queue's dead job."""

    partition: int
    offset: int
    job: tuple[bytes | None, ...]
    key: bytes | None


class QueueDeadLetters(msgspec.Struct, kw_only=True):
    """How many of a queue's dead jobs were not retried. ``topic`` is its dead-letter topic, or null if it has none.

    Unless ``exact``, ``count`` is an upper bound, because the topic is large or the caller lacks a permission.
    ``keys`` has the count for each key, by its first 100 bytes, and is null unless the count is exact.
    """

    topic: str | None
    count: int
    exact: bool = True
    keys: dict[str, int] | None = None


async def count_dead_jobs(context: RestContext, query: Nothing, *, topic: str, group: str) -> QueueDeadLetters:
    """Count the dead letters of a queue."""
    configs = {entry.name: entry.value for entry in await (await context.admin()).group_config(group)}
    stored_in, retried = configured_topic(configs, topic), queue_retry_group(topic, group)
    if not stored_in:
        return QueueDeadLetters(topic=None, count=0)
    found = (await context.around.metrics.now()).topics.get(stored_in)
    if found is not None and context.may_see("topic", stored_in):
        is_large = found.records > EXACT_MAX or found.bytes > EXACT_BYTES_MAX
        if is_large or not context.may_see("topic", stored_in, "read"):
            return QueueDeadLetters(topic=stored_in, count=found.records, exact=False)
    knows_retries = context.may_see("group", retried)
    waiting = await _not_retried(context, stored_in, retried if knows_retries else None)
    jobs = {each.job: each.key for each in waiting if each.job[:2] == (topic.encode(), group.encode())}
    is_exact, keys = knows_retries or not jobs, Counter(key_text(key) for key in jobs.values() if key is not None)
    return QueueDeadLetters(topic=stored_in, count=len(jobs), exact=is_exact, keys=dict(keys) if is_exact else None)


async def waiting_dead_letters(context: RestContext, now: ClusterSample, topic: str, retried: str) -> int:
    """Count the dead letters in ``topic`` that are not retried yet: those beyond the group ``retried``'s offsets.

    For a large or unreadable topic this is an upper bound: a difference of offsets, which includes transaction markers.
    """
    found = now.topics.get(topic)
    most = 0 if found is None else found.records
    if found is not None and retried in found.groups and not found.groups[retried].unknown:
        most = found.groups[retried].lag
    if found is None or not most or not context.may_see("topic", topic):
        return 0
    if most > EXACT_MAX or found.bytes > EXACT_BYTES_MAX or not context.may_see("topic", topic, "read"):
        return most
    return len(await _not_retried(context, topic, retried if retried in found.groups else None))


async def _not_retried(context: RestContext, topic: str, retried: str | None) -> list[_DeadLetter]:
    dead_letters: list[_DeadLetter] = await context.follow(topic, list, _note)
    done = await retry_marks((await context.client()).cluster, topic, retried) if dead_letters and retried else {}
    return [
        each
        for each in dead_letters
        if each.partition not in done or not done[each.partition].covers(each.offset, each.key)
    ]


def _note(dead_letters: list[_DeadLetter], record: ConsumerRecord[bytes, bytes]) -> None:
    headers = dict(record.headers)
    job = tuple(headers.get(DEAD_LETTER_HEADER + name) for name in ("topic", "group", "partition", "offset"))
    dead_letters.append(_DeadLetter(record.partition, record.offset, job, record.key))


# --- lists and retries ------------------------------------------------------------------------------------------------

SHOWN_BYTES = 200
RETRIED_MAX = 5_000


class DeadLetterQuery(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """How many of the dead letters are listed."""

    limit: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 100


class RetryQuery(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The key whose dead jobs are retried. Without one, all are."""

    key: str | None = None


class DeadLetterRow(msgspec.Struct):
    """A job or record that has failed. ``key`` and ``value`` have its first 200 bytes, as text."""

    topic: str
    partition: int | None
    offset: int | None
    reason: str
    attempts: int | None
    key: str | None
    value: str | None


class DeadLetterList(msgspec.Struct):
    """The first dead letters that were not retried."""

    dead_letters: list[DeadLetterRow]


class DeadJobsRetried(msgspec.Struct):
    """How many dead jobs were ``retried``, were ``not_dead`` any more, or had been ``deleted`` from their topic.

    ``failed`` counts the others by error. ``more`` means that dead jobs remain for another request.
    """

    retried: int
    not_dead: int
    deleted: int
    failed: dict[str, int]
    more: bool


async def _listed(context: RestContext, query: DeadLetterQuery, **owner: str) -> DeadLetterList:
    def text(data: bytes | None) -> str | None:
        return None if data is None else data.decode(errors="replace")

    found = await list_dead_letters((await context.client()).cluster, **owner, limit=query.limit, bytes_max=SHOWN_BYTES)
    return DeadLetterList([DeadLetterRow(*each[:5], text(each.key), text(each.value)) for each in found])


async def list_dead_jobs(context: RestContext, query: DeadLetterQuery, *, topic: str, group: str) -> DeadLetterList:
    """List the dead letters of a queue."""
    return await _listed(context, query, topic=topic, group=group)


async def list_application_dead_letters(
    context: RestContext, query: DeadLetterQuery, *, application: str
) -> DeadLetterList:
    """List the dead letters of a streams application."""
    return await _listed(context, query, application=application)


async def list_connector_dead_letters(
    context: RestContext, query: DeadLetterQuery, *, connector: str
) -> DeadLetterList:
    """List the dead letters of a connector."""
    return await _listed(context, query, connector=connector)


async def retry_dead_jobs(context: RestContext, query: RetryQuery, *, topic: str, group: str) -> DeadJobsRetried:
    """Deliver up to 5,000 dead jobs of a queue to its group again."""
    jobs = QueueDeadJobs((await context.client()).cluster, topic, group, key=query.key)
    letters = await jobs.read(RETRIED_MAX, bytes_max=0)
    done = await jobs.retry(letters)
    return DeadJobsRetried(done.retried, done.not_dead, done.deleted, dict(done.failed), len(letters) == RETRIED_MAX)
