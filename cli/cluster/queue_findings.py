"""The findings of `ottla doctor` about work queues."""

import asyncio
from collections.abc import Iterator, Mapping
from shlex import quote
from typing import TYPE_CHECKING

from ottla.client.errors import NotAuthorized, OttlaError
from ottla.protocol.group_fields import SHARE

from ..output import counted, visible
from ..sdk import advise

if TYPE_CHECKING:
    from ottla.client.administration.queues import QueueDescription
    from ottla.client.client import Client

GROUPS_MAX = 100
"""More groups are not looked at."""
IDLE_S, DAY_S = 3_600, 86_400
DELAYED_MAX = 20_000
RETENTION, RETENTION_GROUPS = "retention.ms", "retention.groups"

QueueProblem = tuple[bool, str, str]
"""Whether it needs attention soon, what is wrong, and the remedy."""


async def queue_problems(client: "Client") -> list[QueueProblem]:
    """Return the problems of all queues whose nodes answer."""
    try:
        listed = await client.admin.list_groups()
        groups = [group.group_id for group in listed.groups if group.group_type == SHARE]
        described = await asyncio.gather(*map(client.admin.describe_group, groups[:GROUPS_MAX]))
    except NotAuthorized as error:
        return [_not_examined("Queues were", error)]
    except OttlaError:
        return []  # the findings about nodes have the reason
    now_ms = client.cluster.clock.now_ms()
    found: list[QueueProblem] = []
    if len(groups) > GROUPS_MAX:
        what = f"Only the queues of {GROUPS_MAX} of {len(groups):,} groups were examined."
        found.append((False, what, "List all: ottla queue ls"))
    for group in described:
        for topic in dict.fromkeys(partition.topic for partition in group.partitions):
            try:
                queue = await client.admin.describe_queue(topic, group.group_id)
                configs = {entry.name: entry.value for entry in await client.admin.topic_config(topic)}
            except NotAuthorized as error:
                found.append(_not_examined(f"{visible(topic)} for {visible(group.group_id)} was", error))
                continue
            except OttlaError:
                continue
            found += _problems(queue, configs, now_ms)
    return found


def _not_examined(subject: str, error: NotAuthorized) -> QueueProblem:
    return True, f"{subject} not examined: {visible(str(error.args[0])).rstrip('.')}.", advise(error, "") or ""


def _problems(queue: "QueueDescription", configs: Mapping[str, str], now_ms: int) -> Iterator[QueueProblem]:
    name = f"{visible(queue.topic)} for {visible(queue.group)}"
    show = f"ottla queue show {visible(quote(queue.topic))} -g {visible(quote(queue.group))}"
    age_s = 0.0 if queue.oldest_ms is None else (now_ms - queue.oldest_ms) / 1000
    if queue.dying:
        what = f"{counted(queue.dying, 'dead job')} of {name} cannot be written to the topic for dead letters."
        yield True, what, f"Find out if that topic can be written: {show}"
    keeps_s = int(configs.get(RETENTION, "-1")) / 1000
    if 0 < keeps_s < age_s + DAY_S and not configs.get(RETENTION_GROUPS) and queue.waiting + queue.delayed:
        what = f"Unfinished jobs of {name} are {age_s / 3600:.0f} hours old, and are deleted within a day."
        yield (
            True,
            what,
            f"Start more workers, or keep the jobs: ottla topic set {visible(queue.topic)} retention.ms=-1",
        )
    if queue.waiting and not queue.held and age_s > IDLE_S:
        what = f"Nobody works off {name}: {counted(queue.waiting, 'job')} wait, one for {age_s / 3600:.0f} hours."
        yield False, what, f"Start a worker, or remove the group: ottla group rm {visible(quote(queue.group))}"
    if any(each.delayed >= DELAYED_MAX for each in queue.partitions):
        yield True, f"{name} has so many delayed jobs that later ones wait behind them.", "Use more partitions."
