"""REST handlers that undelete topics, pause and resume queues, and retry chosen dead letters."""

from typing import Annotated

import msgspec

from ottla.client.administration.change_warnings import of_pause
from ottla.client.dead_letters import QueueDeadJobs
from ottla.common.errors import end_sentence

from .cluster import Nothing
from .context import RestContext
from .dead_letters import DeadJobsRetried
from .documents import Done, Warned

CHOSEN_MAX = 100


class Undelete(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """An undelete into the topic ``name``, by default the former one.

    ``trimmed`` chooses the records that a trim or a lower retention has removed, which need a ``name``. An incomplete
    item is refused without ``skip_missing``.
    """

    name: str | None = None
    trimmed: bool = False
    skip_missing: bool = False


class Undeleted(Warned):
    """The new topic, and the number of groups whose positions were restored. Unless ``complete``, it lacks records."""

    topic: str
    groups: int
    complete: bool


async def undelete(context: RestContext, query: Nothing, body: Undelete, *, topic_id: str) -> Undeleted:
    """Copy an item of the trash into a new topic, and respond when that has ended."""
    if body.trimmed and body.name is None:
        raise ValueError("the records that were removed from a topic need a new topic; give its name")
    admin = await context.admin()
    done = await admin.undelete_topic(topic_id, body.name, trimmed=body.trimmed, skip_missing=body.skip_missing)
    warnings = [end_sentence(each) for each in (*done.warnings, *done.missing)]
    return Undeleted(done.name, done.groups, not done.missing, warnings=warnings)


class PauseQuery(msgspec.Struct, forbid_unknown_fields=True):
    """The key whose jobs are meant. Without one, the whole queue is."""

    key: str | None = None


class PauseChanged(Done):
    """``changed`` is false if the queue or the key had the requested state before."""

    changed: bool


async def _set_paused(context: RestContext, topic: str, group: str, key: str | None, *, paused: bool) -> PauseChanged:
    client = await context.client()
    changed = await client.admin.pause_queue(topic, group, paused=paused, key=key)
    warnings = await of_pause(client.cluster, topic, group, key, paused=paused)
    return PauseChanged(done=True, changed=changed, warnings=warnings)


async def pause_queue(context: RestContext, query: PauseQuery, *, topic: str, group: str) -> PauseChanged:
    """Pause the delivery of a queue's jobs."""
    return await _set_paused(context, topic, group, query.key, paused=True)


async def resume_queue(context: RestContext, query: PauseQuery, *, topic: str, group: str) -> PauseChanged:
    """Resume the delivery of a queue's jobs."""
    return await _set_paused(context, topic, group, query.key, paused=False)


class ChosenJob(msgspec.Struct, forbid_unknown_fields=True):
    """The position of a job in the queue's topic, as the list of dead letters shows it."""

    partition: int
    offset: int


class ChosenJobs(msgspec.Struct, forbid_unknown_fields=True):
    """The dead jobs to retry."""

    jobs: Annotated[list[ChosenJob], msgspec.Meta(min_length=1, max_length=CHOSEN_MAX)]


async def retry_chosen_jobs(
    context: RestContext, query: Nothing, body: ChosenJobs, *, topic: str, group: str
) -> DeadJobsRetried:
    """Deliver some dead jobs of a queue to its group again."""
    chosen = {(each.partition, each.offset) for each in body.jobs}
    jobs = QueueDeadJobs((await context.client()).cluster, topic, group, jobs=chosen)
    letters = await jobs.read(bytes_max=0)
    done = await jobs.retry(letters)
    unlisted = len(chosen - {(each.partition, each.offset) for each in letters})
    return DeadJobsRetried(done.retried, done.not_dead + unlisted, done.deleted, dict(done.failed), more=False)
