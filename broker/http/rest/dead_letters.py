"""Counts and lists the waiting dead letters of connectors, applications and queues, and retries those of queues."""

from typing import Annotated

import msgspec

from ottla.client.dead_letters import QueueDeadJobs, list_dead_letters
from ottla.client.reports.dead_letter_counts import DeadLetterCounter
from ottla.common.dead_letters import configured_topic
from ottla.common.figures import UNKNOWN, Bound, Figure, exact

from .cluster import Nothing
from .context import RestContext


class QueueDeadLetters(msgspec.Struct, kw_only=True):
    """How many of a queue's dead jobs were not retried. ``topic`` is its dead-letter topic, or null if it has none.

    Unless ``exact``, ``count_bound`` says whether ``count`` is an upper bound or unknown. ``keys`` has the count for
    each key, by its first 100 bytes, and ``newest_ms`` the time of the last dead letter. Both need an exact count.
    """

    topic: str | None
    count: int | None
    count_bound: Bound
    exact: bool
    keys: dict[str, int] | None
    newest_ms: int | None


async def count_dead_jobs(context: RestContext, query: Nothing, *, topic: str, group: str) -> QueueDeadLetters:
    """Count the dead letters of a queue."""
    client = await context.client()
    stored_in = configured_topic({it.name: it.value for it in await client.admin.group_config(group)}, topic)
    found = await _counter(context, stored_in).of_queue(client.cluster, topic, group, stored_in)
    return QueueDeadLetters(
        topic=stored_in or None,
        **found.figure.fields("count"),
        exact=found.figure.bound == "exact",
        keys=dict(found.keys) if stored_in and found.keys is not None else None,
        newest_ms=found.newest_ms,
    )


async def waiting_dead_letters(context: RestContext, topic: str, retry_group: str) -> Figure:
    """Count the dead letters of an application or a connector that are not retried yet."""
    if topic not in context.around.image().topics:  # most have none, and a list must not ask for each
        return exact(0) if context.may_see("topic", topic) else UNKNOWN
    return (await _counter(context, topic).count((await context.client()).cluster, topic, retry_group)).figure


def _counter(context: RestContext, topic: str) -> DeadLetterCounter:
    """A caller who has lost the permission to read a topic must not get what was read before."""
    return context.dead_letters if context.may_see("topic", topic, "read") else DeadLetterCounter()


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
