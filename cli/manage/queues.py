"""`ottla queue`: shows, configures and pauses queues, and lists and retries their dead letters."""

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import typer

from ottla.client.cluster.grants import Need, to_produce
from ottla.client.errors import OttlaError
from ottla.common.command_errors import NotFound, UsageProblem, check_complete, incomplete
from ottla.common.dead_letters import PER_TOPIC, configured_topic
from ottla.common.figures import UNKNOWN, at_most, figure_of
from ottla.common.messages import counted, eprint, print_warnings, some_of
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import SHARE, pieces

from ..cluster.status import updates
from ..incomplete import check_partitions, leaderless_partitions
from ..options import confirm, seconds
from ..output import Output, figure_cell, plain, show_document, show_rows, show_table
from ..problems import as_not_found
from ..progress import progress_json
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.administration.queues import DeadLetterDescription
    from ottla.client.client import Client
    from ottla.client.reports.dead_letter_counts import WaitingLetters


LIST_COLUMNS = ("topic", "group", "unfinished", "members", "dead_letters")
WORKER_COLUMNS = ("worker", "client", "host")
COLUMNS = ("partition", "waiting", "held", "delayed", "dying", "blocked", "oldest_s", "problem")
KEY_COLUMNS = ("key", "waiting", "running", "oldest_s", "dead_letters", "reason", "partition", "offset")
JOB_COLUMNS = ("partition", "offset", "attempt", "lock_s", "worker")
PROGRESS_TIMEOUT_S = 5.0
LIST_HINT = "List all queues: ottla queue ls"


def list_all(servers: str, output: Output) -> None:
    """Print a row for each queue. Raises OttlaError afterwards if unavailable nodes leave the list incomplete."""
    from ottla.client.administration.share_groups import AT_ONCE, describe_share_groups

    async def find(client: "Client") -> tuple[list[dict[str, Any]], Mapping[BrokerId, str], list[str]]:
        listed = await client.admin.list_groups()
        groups = [group.group_id for group in listed.groups if group.group_type == SHARE]
        measured = {(it.topic, it.group): it for it in (await client.admin.list_progress()).progress}
        rows: list[dict[str, Any]] = []
        for found in await describe_share_groups(client.cluster, groups):
            by_topic: dict[str, list[int | None]] = {}
            for partition in found.partitions:
                by_topic.setdefault(partition.topic, []).append(partition.lag)
            for topic, lags in by_topic.items():
                known = [lag for lag in lags if lag is not None]
                jobs = at_most(sum(known)) if len(known) == len(lags) else UNKNOWN
                if (progress := measured.get((topic, found.group_id))) is not None and not progress.unknown:
                    jobs = progress.whole_lag  # it leaves out transaction markers
                rows.append(
                    {
                        "topic": topic,
                        "group": found.group_id,
                        **jobs.fields("unfinished"),
                        "members": len(found.members),
                    }
                )
        rows.sort(key=lambda row: (row["topic"], row["group"]))
        for some in pieces(rows, AT_ONCE):
            counts = await asyncio.gather(*(count_dead_letters(client, row["topic"], row["group"]) for row in some))
            for row, waiting in zip(some, counts, strict=True):
                row |= waiting.figure.fields("dead_letters")
        return rows, listed.unanswered, await leaderless_partitions(client, "__consumer_offsets")

    rows, unanswered, leaderless = with_client(servers, find)
    if output is Output.table:
        rows = [{**row, **{name: _cell(row, name) for name in ("unfinished", "dead_letters")}} for row in rows]
    show_rows(rows, LIST_COLUMNS, output)
    check_complete(unanswered, "queues", leaderless)


def show(servers: str, topic: str, group: str, watch: bool, output: Output) -> None:
    """Print a queue's job counts, partitions and workers. With ``watch``, repeat this every second."""

    def fetch() -> dict[str, Any]:
        needs = [Need("describe", "topic", topic), Need("describe", "group", group)]
        with as_not_found(ErrorCode.GROUP_ID_NOT_FOUND, LIST_HINT):
            return with_client(servers, lambda client: _describe(client, topic, group), needs=needs)

    for document in updates(fetch, watch):
        if output is Output.table:
            _show_table(document)
        else:
            show_document(document, output)
        if not watch:
            check_partitions(topic, [row["partition"] for row in document["partitions"] if row["problem"]], "jobs")


async def _describe(client: "Client", topic: str, group: str) -> dict[str, Any]:
    from ottla.client.administration.group_requests import measured_progress
    from ottla.client.administration.queues import queue_document
    from ottla.protocol.progress import total

    document = queue_document(await client.admin.describe_queue(topic, group), int(time.time() * 1000))
    progress = None
    with suppress(OttlaError, TimeoutError):  # the leaders' figures do not need the coordinator
        async with asyncio.timeout(PROGRESS_TIMEOUT_S):
            parts = [each for key, each in (await measured_progress(client.cluster, group)).items() if key[0] == topic]
        progress = total(parts) if parts else None
    waiting = await count_dead_letters(client, topic, group)
    for row in document["keys"]:
        row["dead_letters"] = None if waiting.keys is None else waiting.keys.get(row["key"], 0)
    return {**document, "progress": progress_json(progress), **waiting.figure.fields("dead_letters")}


def _show_table(document: dict[str, Any]) -> None:
    for field in ("waiting", "held", "delayed"):
        print(f"{field:<8} {_cell(document, field)}")
    age_s = document["oldest_s"]
    print(f"oldest_s {(f'at least {age_s}' if age_s else 'unknown') if document['unknown'] else plain(age_s)}")
    print(f"{'dead':<8} {_cell(document, 'dead_letters')}")
    print(f"{'workers':<8} {plain(None if document['workers'] is None else len(document['workers']))}")
    for warning in (document["progress"] or {}).get("warnings", ()):
        print(f"Warning: {warning}")
    print()
    columns = [
        name
        for name in COLUMNS
        if name not in ("blocked", "problem") or any(row[name] for row in document["partitions"])
    ]
    show_table(document["partitions"], columns)
    for row in document["keys"]:
        if row["reason"] == "postponed":
            row["reason"] = f"postponed until {_time_text(row['postponed_ms'])}"
    for name, own_columns in (("workers", WORKER_COLUMNS), ("jobs", JOB_COLUMNS), ("keys", KEY_COLUMNS)):
        if document[name]:
            print()
            show_table(document[name], own_columns)
    if stalled := [str(row["partition"]) for row in document["partitions"] if row["stalled"]]:
        eprint(f"So many keys have unfinished jobs that later ones wait behind them. Partitions: {some_of(stalled)}")


def change(servers: str, group: str, retry: str | None, **settings: Any) -> None:
    """Change how the jobs of a group are delivered. ``settings`` are those of ``set_queue``. Raises UsageProblem."""
    from ottla.client.administration.change_warnings import of_queue_change

    if all(option is None for option in (retry, *settings.values())):
        raise UsageProblem("there is nothing to change", hint="See the options: ottla queue set --help")
    pauses = None if retry is None else _pauses(retry)

    async def apply(client: "Client") -> None:
        await client.admin.set_queue(group, retry_s=pauses, **settings)
        print_warnings(await of_queue_change(client.admin, group))

    needs = [Need("alter-configs", "group", group), Need("describe", "group", group, is_optional=True)]
    if (dead_letters := settings.get("dead_letters")) and dead_letters != PER_TOPIC:
        needs += to_produce(dead_letters)
    with_client(servers, apply, needs=needs)
    eprint(f"Changed {group}.")
    if dead_letters is not None:
        effect = "`ottla queue dead` reads only the new topic" if dead_letters else "Dead jobs are now dropped"
        eprint(f"{effect}. To list or retry dead jobs in a former topic, set that again.")


def _pauses(text: str) -> tuple[float, float]:
    with suppress(typer.BadParameter):
        if len(pauses := [seconds(part) for part in text.split(",")]) <= 2:
            return pauses[0], pauses[-1]
    raise UsageProblem(f"--retry is {text!r}", hint="Give one or two durations, such as 5s or 1s,10m.")


def pause(servers: str, topic: str, group: str, key: str | None, *, paused: bool) -> None:
    """Pause or resume the delivery of a queue's jobs, or of those with one key."""
    from ottla.client.administration.change_warnings import of_pause

    async def apply(client: "Client") -> bool:
        changed = await client.admin.pause_queue(topic, group, paused=paused, key=key)
        print_warnings(await of_pause(client.cluster, topic, group, key, paused=paused))
        return changed

    needs = [Need("describe", "topic", topic), Need("alter-configs", "group", group)]
    changed = with_client(servers, apply, needs=[*needs, Need("describe", "group", group, is_optional=True)])
    state = "paused" if paused else "delivered again"
    jobs = f"The jobs of {topic}" if key is None else f"The jobs of {topic} with the key {key!r}"
    before = "paused before" if paused else "not paused" if key is None else "neither paused nor postponed"
    eprint(f"{jobs} are {state} for {group}." if changed else f"Nothing changed: they were {before}.")


# --- Dead letters -----------------------------------------------------------------------------------------------------

DEAD_LETTER_COLUMNS = ("partition", "offset", "attempts", "died", "reason", "key", "value")
VALUE_MAX = 60


async def count_dead_letters(client: "Client", topic: str, group: str) -> "WaitingLetters":
    """Count the dead letters of a queue that still wait."""
    from ottla.client.reports.dead_letter_counts import DeadLetterCounter, WaitingLetters

    try:
        configs = {entry.name: entry.value for entry in await client.admin.group_config(group)}
    except OttlaError:
        return WaitingLetters(UNKNOWN)
    return await DeadLetterCounter().of_queue(client.cluster, topic, group, configured_topic(configs, topic))


def _cell(row: Mapping[str, Any], name: str) -> int | str:
    return figure_cell(figure_of(row[name], row[f"{name}_bound"]))


def _read_dead_letters(
    servers: str, topic: str, group: str, key: str | None, bytes_max: int, *, retries: bool = False
) -> "list[DeadLetterDescription]":
    """Return the dead letters of a queue that were not retried. Raises NotFound."""
    from ottla.client.dead_letters import NoDeadLetterTopic, QueueDeadJobs

    async def read(client: "Client") -> "list[DeadLetterDescription]":
        jobs = QueueDeadJobs(client.cluster, topic, group, None if retries else eprint, key)
        await jobs.require_permissions(retries=retries)
        return await jobs.read(bytes_max=bytes_max)

    try:
        with as_not_found(ErrorCode.GROUP_ID_NOT_FOUND, LIST_HINT):
            return with_client(servers, read)
    except NoDeadLetterTopic as error:
        raise NotFound(str(error.args[0]), hint=error.hint) from error


def list_dead(servers: str, topic: str, group: str, key: str | None, output: Output) -> None:
    """Print the dead letters of a queue, the oldest first."""
    from ottla.client.dead_letters import newest_of_each_job

    dead_letters = _read_dead_letters(servers, topic, group, key, 4 * (VALUE_MAX + 1))  # a character has up to 4 bytes
    show_rows([_row(each) for each in newest_of_each_job(dead_letters)], DEAD_LETTER_COLUMNS, output, ("died",))


def _row(dead_letter: "DeadLetterDescription") -> dict[str, Any]:
    return {
        "partition": dead_letter.partition,
        "offset": dead_letter.offset,
        "attempts": dead_letter.attempts,
        "died": _time_text(dead_letter.record.timestamp_ms),
        "reason": dead_letter.reason,
        "key": _shortened(dead_letter.key),
        "value": _shortened(dead_letter.value),
    }


def _time_text(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="seconds")


def _shortened(content: bytes | None) -> str | None:
    text = None if content is None else content.decode(errors="replace")
    return text if text is None or len(text) <= VALUE_MAX else text[: VALUE_MAX - 3] + "..."


def retry_dead(servers: str, topic: str, group: str, key: str | None, *, yes: bool) -> None:
    """Redeliver dead jobs to the group's workers. Jobs that are no longer dead are left unchanged."""
    from ottla.client.dead_letters import QueueDeadJobs, newest_of_each_job

    dead_letters = _read_dead_letters(servers, topic, group, key, 0, retries=True)
    if not dead_letters:
        eprint(f"{topic} has no dead letters of {group}{'' if key is None else f' with the key {key!r}'}.")
        return
    confirm(f"Give {counted(len(newest_of_each_job(dead_letters)), 'dead job')} back to the workers of {group}?", yes)
    jobs = with_client(servers, lambda client: QueueDeadJobs(client.cluster, topic, group, key=key).retry(dead_letters))
    eprint(f"{counted(jobs.retried, 'job')} can be taken again.")
    if jobs.not_dead:
        eprint(f"{counted(jobs.not_dead, 'job')} had been given back before.")
    if jobs.deleted:
        message = f"{counted(jobs.deleted, 'record')} of {topic} had been deleted, and cannot be taken again."
        hint = "Their dead letters still have the values. A retry sends trimmed jobs only for the sole retention group."
        raise incomplete(message, hint)
    if jobs.failed:
        raise incomplete(f"some jobs were not given back: {', '.join(sorted(jobs.failed))}.")
