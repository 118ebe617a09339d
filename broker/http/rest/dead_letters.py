"""Counts the dead letters of connectors, applications and queues that were not retried yet."""

from typing import NamedTuple

import msgspec

from ottla.client.errors import OttlaError
from ottla.client.records import ConsumerRecord
from ottla.common.dead_letters import queue_retry_group
from ottla.protocol.error_codes import ErrorCode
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


class QueueDeadLetters(msgspec.Struct, kw_only=True):
    """The dead jobs of a queue that were not retried. ``topic`` has their dead letters; null: the group drops them.

    Unless ``exact``, ``count`` is an upper bound, because the topic is large or the caller lacks a permission.
    """

    topic: str | None
    count: int
    exact: bool = True


async def count_dead_jobs(context: RestContext, query: Nothing, *, topic: str, group: str) -> QueueDeadLetters:
    """Count the dead letters of a queue."""
    configs = {entry.name: entry.value for entry in await (await context.admin()).group_config(group)}
    stored_in, retried = configs.get("errors.deadletterqueue.topic.name"), queue_retry_group(topic, group)
    if not stored_in:
        return QueueDeadLetters(topic=None, count=0)
    found = (await context.around.metrics.now()).topics.get(stored_in)
    if found is not None and context.may_see("topic", stored_in):
        is_large = found.records > EXACT_MAX or found.bytes > EXACT_BYTES_MAX
        if is_large or not context.may_see("topic", stored_in, "read"):
            return QueueDeadLetters(topic=stored_in, count=found.records, exact=False)
    knows_retries = context.may_see("group", retried)
    waiting = await _not_retried(context, stored_in, retried if knows_retries else None)
    jobs = {each.job for each in waiting if each.job[:2] == (topic.encode(), group.encode())}
    return QueueDeadLetters(topic=stored_in, count=len(jobs), exact=knows_retries or not jobs)


async def waiting_dead_letters(context: RestContext, now: ClusterSample, topic: str, retried: str) -> int:
    """Return how many records of ``topic`` are left. The committed offsets of the group ``retried`` cover the others.

    Offsets alone also count transaction markers, so the dead letters are read unless there are many.
    """
    found = now.topics.get(topic)
    most = 0 if found is None else found.groups.get(retried, found.records)
    if found is None or not most:
        return 0
    if most > EXACT_MAX or found.bytes > EXACT_BYTES_MAX or not context.may_see("topic", topic, "read"):
        return most
    return len(await _not_retried(context, topic, retried if retried in found.groups else None))


async def _not_retried(context: RestContext, topic: str, retried: str | None) -> list[_DeadLetter]:
    dead_letters: list[_DeadLetter] = await context.follow(topic, list, _note)
    done: dict[int, int] = {}
    if dead_letters and retried is not None:
        try:
            group = await (await context.admin()).describe_group(retried)
            done = {each.partition: each.committed or 0 for each in group.partitions if each.topic == topic}
        except OttlaError as error:
            if error.code != ErrorCode.GROUP_ID_NOT_FOUND.stable_code:
                raise
    return [each for each in dead_letters if each.offset >= done.get(each.partition, 0)]


def _note(dead_letters: list[_DeadLetter], record: ConsumerRecord[bytes, bytes]) -> None:
    headers = dict(record.headers)
    job = tuple(headers.get(DEAD_LETTER_HEADER + name) for name in ("topic", "group", "partition", "offset"))
    dead_letters.append(_DeadLetter(record.partition, record.offset, job))
