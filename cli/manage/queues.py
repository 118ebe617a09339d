"""`ottla queue`: shows queues, and changes how their jobs are handed out."""

import asyncio
import sys
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ottla.client.errors import OttlaError
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import SHARE
from ottla.protocol.units import DURATION, amount

from ..cluster.status import CLEAR, REDRAW_S
from ..incomplete import check_complete, check_partitions, leaderless_partitions
from ..output import Output, plain, show_document, show_rows, show_table, talk
from ..problems import NotFound, UsageProblem
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.administration.queues import QueueDescription
    from ottla.client.client import Client

LIST_COLUMNS = ("topic", "group", "unfinished", "members")
COLUMNS = ("partition", "waiting", "held", "delayed", "dying", "oldest_s", "problem")
JOB_COLUMNS = ("partition", "offset", "attempt", "lock_s", "worker")


def list_all(servers: str, output: Output) -> None:
    """Print a row for each queue. If a node did not answer, OttlaError is raised last."""

    async def find(client: "Client") -> tuple[list[dict[str, Any]], Mapping[BrokerId, str], list[str]]:
        listed = await client.admin.list_groups()
        groups = [group.group_id for group in listed.groups if group.group_type == SHARE]
        rows = []
        for found in await asyncio.gather(*map(client.admin.describe_group, groups)):
            for topic in dict.fromkeys(partition.topic for partition in found.partitions):
                lags = [each.lag for each in found.partitions if each.topic == topic]
                known = [lag for lag in lags if lag is not None]
                jobs = sum(known) if len(known) == len(lags) else None
                rows.append(
                    {"topic": topic, "group": found.group_id, "unfinished": jobs, "members": len(found.members)}
                )
        rows.sort(key=lambda row: (row["topic"], row["group"]))
        return rows, listed.unanswered, await leaderless_partitions(client, "__consumer_offsets")

    rows, unanswered, leaderless = with_client(servers, find)
    show_rows(rows, LIST_COLUMNS, output)
    check_complete(unanswered, "queues", leaderless)


def show(servers: str, topic: str, group: str, watch: bool, output: Output) -> None:
    """Print the jobs of a queue. With ``watch``, repeat this every second."""
    while True:
        found = _find(servers, topic, group)
        from ottla.client.administration.queue_documents import queue_document

        document = queue_document(found, int(time.time() * 1000))
        if watch and sys.stdout.isatty():
            sys.stdout.write(CLEAR)
        if output is Output.table:
            _show_table(document)
        else:
            show_document(document, output)
        if not watch:
            check_partitions(topic, [row["partition"] for row in document["partitions"] if row["problem"]], "jobs")
            return
        sys.stdout.flush()
        time.sleep(REDRAW_S)


def _find(servers: str, topic: str, group: str) -> "QueueDescription":
    """Return a queue. Raises NotFound."""
    try:
        return with_client(servers, lambda client: client.admin.describe_queue(topic, group))
    except OttlaError as error:
        if error.code == ErrorCode.GROUP_ID_NOT_FOUND.stable_code:
            raise NotFound(str(error.args[0]), hint="List all queues: ottla queue ls") from error
        raise


def _show_table(document: dict[str, Any]) -> None:
    for field in ("waiting", "held", "delayed", "oldest_s"):
        print(f"{field:<8} {plain(document[field])}")
    print()
    columns = [name for name in COLUMNS if name != "problem" or any(row["problem"] for row in document["partitions"])]
    show_table(document["partitions"], columns)
    if document["jobs"]:
        print()
        show_table(document["jobs"], JOB_COLUMNS)


def change(
    servers: str,
    group: str,
    attempts: int | None,
    lock_s: float | None,
    retry: str | None,
    dead_letters: str | None,
    start: str | None,
) -> None:
    """Change how the jobs of a group are handed out. Raises UsageProblem."""
    if all(option is None for option in (attempts, lock_s, retry, dead_letters, start)):
        raise UsageProblem("there is nothing to change", hint="See the options: ottla queue set --help")
    pauses = None if retry is None else _pauses(retry)

    async def apply(client: "Client") -> None:
        await client.admin.set_queue(
            group, attempts=attempts, lock_s=lock_s, retry_s=pauses, dead_letters=dead_letters, start=start
        )
        await _warn_if_unknown(client, group)

    with_client(servers, apply)
    talk(f"Changed {group}.")


async def _warn_if_unknown(client: "Client", group: str) -> None:
    """Warn of what may be a typing error. It is no failure: a group can be configured before it has workers."""
    try:
        listed = await client.admin.list_groups()
    except OttlaError as error:
        talk(f"Warning: it is unknown whether the group {group} exists: {error}")
        return
    if not listed.unanswered and all(each.group_id != group for each in listed.groups):
        talk(f"Warning: found no group {group}. The change applies once it exists. List all queues: ottla queue ls")


def _pauses(text: str) -> tuple[float, float]:
    """Read the first and the longest pause. Raises UsageProblem."""
    parts = text.split(",")
    try:
        found = [amount(part.strip(), DURATION) for part in parts]
        pauses = [float(part) if ms is None else ms / 1000 for part, ms in zip(parts, found, strict=True)]
    except ValueError:
        pauses = []
    if len(pauses) not in (1, 2) or not all(0 <= pause < float("inf") for pause in pauses):
        raise UsageProblem(f"--retry is {text!r}", hint="Give one or two durations, such as 5s or 1s,10m.")
    return pauses[0], pauses[-1]


def pause(servers: str, topic: str, group: str, *, paused: bool) -> None:
    """Stop to hand out the jobs of a queue, or begin again."""

    async def apply(client: "Client") -> bool:
        changed = await client.admin.pause_queue(topic, group, paused=paused)
        await _warn_if_unknown(client, group)
        return changed

    changed = with_client(servers, apply)
    state = "paused" if paused else "handed out again"
    talk(f"The jobs of {topic} are {state} for {group}." if changed else f"Nothing changed: they were {state} before.")
