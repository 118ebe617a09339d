"""Checks work queues and their dead letters."""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from shlex import quote
from typing import TYPE_CHECKING

from ottla.client.errors import NotAuthorized, OttlaError
from ottla.common.dead_letters import PER_TOPIC, configured_topic
from ottla.common.messages import counted, some_of, visible
from ottla.protocol.message import SHARE

from ...sdk import advise

if TYPE_CHECKING:
    from ottla.client.administration.queues import QueueDescription
    from ottla.client.client import Client


GROUPS_MAX = 100
"""Further groups are not examined."""
DYING_PAUSES_S = (0.1,) * 20
"""For all queues together: the pauses in which dead letters that are being written may arrive."""
IDLE_S = 3_600
QueueProblem = tuple[bool, str, str]
"""A problem of a queue: whether it is urgent, what is wrong, and the remedy."""


async def queue_problems(client: "Client", mirrored: Collection[str] = ()) -> list[QueueProblem]:
    """Return the problems of all reachable queues. ``mirrored`` topics are skipped for groups without members."""
    try:
        listed = await client.admin.list_groups()
        groups = [group.group_id for group in listed.groups if group.group_type == SHARE]
        described = await asyncio.gather(*map(client.admin.describe_group, groups[:GROUPS_MAX]))
    except NotAuthorized as error:
        return [_not_examined("Queues were", error)]
    except OttlaError:
        return []  # the findings about nodes have the reason
    now_ms = client.cluster.time.now_ms()
    problems: list[QueueProblem] = []
    pauses_s = list(DYING_PAUSES_S)
    if len(groups) > GROUPS_MAX:
        what = f"Only the queues of {GROUPS_MAX} of {len(groups):,} groups were examined."
        problems.append((False, what, "List all: ottla queue ls"))
    for group in described:
        topics = list(dict.fromkeys(partition.topic for partition in group.partitions))
        problems += await _mixed_dead_letters(client, group.group_id, topics)
        for topic in topics:
            if topic in mirrored and not group.members:
                continue  # its workers run in the source
            try:
                queue = await client.admin.describe_queue(topic, group.group_id)
                while queue.dying and pauses_s:
                    await asyncio.sleep(pauses_s.pop())
                    queue = await client.admin.describe_queue(topic, group.group_id)
            except NotAuthorized as error:
                problems.append(_not_examined(f"{visible(topic)} for {visible(group.group_id)} was", error))
                continue
            except OttlaError:
                continue
            problems += _problems(queue, now_ms)
    return problems


async def _mixed_dead_letters(client: "Client", group: str, topics: Sequence[str]) -> list[QueueProblem]:
    """Return a problem if a group sends the dead letters of several topics to one topic, whose readers see them all."""
    if len(topics) < 2:
        return []
    try:
        configs = {entry.name: entry.value for entry in await client.admin.group_config(group)}
    except NotAuthorized as error:
        return [_not_examined(f"The dead letters of {visible(group)} were", error)]
    except OttlaError:
        return []
    if len(targets := {configured_topic(configs, topic) for topic in topics}) > 1 or "" in targets:
        return []
    what = (
        f"{visible(group)} sends the dead letters of {some_of(topics)} to {targets.pop()}, whose readers see them all."
    )
    change = f"ottla queue set -g {visible(quote(group))} --dead-letters {quote(PER_TOPIC)}"
    return [(False, what, f"Retry its dead jobs, and then give each topic its own: {change}")]


def _not_examined(subject: str, error: NotAuthorized) -> QueueProblem:
    return True, f"{subject} not examined: {visible(str(error.args[0])).rstrip('.')}.", advise(error, "") or ""


def _problems(queue: "QueueDescription", now_ms: int) -> Iterator[QueueProblem]:
    name = f"{visible(queue.topic)} for {visible(queue.group)}"
    show = f"ottla queue show {visible(quote(queue.topic))} -g {visible(quote(queue.group))}"
    age_s = 0.0 if queue.oldest_ms is None else (now_ms - queue.oldest_ms) / 1000
    stalled = [each for each in queue.partitions if each.is_stalled]
    if stalled:
        what = f"{name} has so many keys with unfinished jobs, or delayed jobs, that later ones wait behind them."
        yield (
            True,
            what,
            f"If jobs wait for retries, find out why they fail. Otherwise use more partitions. See: {show}",
        )
    if queue.dying:
        what = f"{counted(queue.dying, 'dead job')} of {name} cannot be written to the dead-letter topic."
        yield True, what, f"Find out if that topic can be written: {show}"
    if queue.waiting > queue.blocked and not (queue.held or stalled) and age_s > IDLE_S:
        what = f"No worker consumes {name}: {counted(queue.waiting, 'job')} wait, one for {age_s / 3600:.0f} hours."
        # Deleting the group would let its other topics deliver their finished jobs again.
        skip = f"ottla group seek {visible(quote(queue.group))} -t {visible(quote(queue.topic))} --to end"
        yield False, what, f"Start a worker. If nobody needs the jobs, stop the group's workers, and skip them: {skip}"
