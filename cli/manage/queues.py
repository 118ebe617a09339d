"""`ottla queue`: shows queues, and changes how their jobs are delivered."""

import shlex
import sys
import time
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client.errors import ConfigError, NotAuthorized, OttlaError
from ottla.common.command_errors import NotFound, UsageProblem, check_complete, incomplete
from ottla.common.dead_letters import queue_retry_group
from ottla.common.messages import counted, eprint, some_of
from ottla.common.units import DURATION, amount
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import ACQUISITION_HEADER, DEAD_LETTER_HEADER, REASON_LOST, DeadJob
from ottla.protocol.message import SHARE

from ..cluster.status import CLEAR, REDRAW_S
from ..incomplete import check_partitions, leaderless_partitions
from ..options import confirm
from ..output import Output, plain, show_document, show_rows, show_table
from ..sdk import require_permission, with_client

if TYPE_CHECKING:
    from ottla.client.administration.queues import QueueDescription
    from ottla.client.client import Client
    from ottla.client.records import ConsumerRecord, TopicPartitionKey


LIST_COLUMNS = ("topic", "group", "unfinished", "members")
COLUMNS = ("partition", "waiting", "held", "delayed", "dying", "blocked", "oldest_s", "problem")
KEY_COLUMNS = ("key", "blocked", "partition", "offset")
JOB_COLUMNS = ("partition", "offset", "attempt", "lock_s", "worker")


def list_all(servers: str, output: Output) -> None:
    """Print a row for each queue. If a node did not respond, OttlaError is raised last."""
    from ottla.client.administration.share_groups import describe_share_groups

    async def find(client: "Client") -> tuple[list[dict[str, Any]], Mapping[BrokerId, str], list[str]]:
        listed = await client.admin.list_groups()
        groups = [group.group_id for group in listed.groups if group.group_type == SHARE]
        rows = []
        for found in await describe_share_groups(client.cluster, groups):
            by_topic: dict[str, list[int | None]] = {}
            for partition in found.partitions:
                by_topic.setdefault(partition.topic, []).append(partition.lag)
            for topic, lags in by_topic.items():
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
        found = with_client(servers, lambda client: _describe(client, topic, group))
        from ottla.client.administration.queues import queue_document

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


async def _describe(client: "Client", topic: str, group: str) -> "QueueDescription":
    """Return a queue. Raises NotFound."""
    try:
        return await client.admin.describe_queue(topic, group)
    except OttlaError as error:
        if error.code == ErrorCode.GROUP_ID_NOT_FOUND.stable_code:
            raise NotFound(str(error.args[0]), hint="List all queues: ottla queue ls") from error
        raise


def _show_table(document: dict[str, Any]) -> None:
    for field in ("waiting", "held", "delayed", "oldest_s"):
        print(f"{field:<8} {plain(document[field])}")
    print()
    columns = [
        name
        for name in COLUMNS
        if name not in ("blocked", "problem") or any(row[name] for row in document["partitions"])
    ]
    show_table(document["partitions"], columns)
    if document["jobs"]:
        print()
        show_table(document["jobs"], JOB_COLUMNS)
    if document["keys"]:
        print()
        show_table(document["keys"], KEY_COLUMNS)
    if stalled := [str(row["partition"]) for row in document["partitions"] if row["stalled"]]:
        eprint(f"So many jobs are blocked that those of other keys wait behind them. Partitions: {some_of(stalled)}")


def change(servers: str, group: str, retry: str | None, **settings: Any) -> None:
    """Change how the jobs of a group are delivered. ``settings`` are those of ``set_queue``. Raises UsageProblem."""
    if all(option is None for option in (retry, *settings.values())):
        raise UsageProblem("there is nothing to change", hint="See the options: ottla queue set --help")
    pauses = None if retry is None else _pauses(retry)

    async def apply(client: "Client") -> None:
        await client.admin.set_queue(group, retry_s=pauses, **settings)
        await _warn_if_unknown(client, group)

    with_client(servers, apply)
    eprint(f"Changed {group}.")


async def _warn_if_unknown(client: "Client", group: str) -> None:
    """Warn of what may be a typing error. It is no failure: a group can be configured before it has workers."""
    try:
        listed = await client.admin.list_groups()
    except OttlaError as error:
        eprint(f"Warning: it is unknown whether the group {group} exists: {error}")
        return
    if not listed.unanswered and all(each.group_id != group for each in listed.groups):
        eprint(f"Warning: found no group {group}. The change applies once it exists. List all queues: ottla queue ls")


def _pauses(text: str) -> tuple[float, float]:
    """Parse the initial and maximum retry backoff. Raises UsageProblem."""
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
    """Pause or resume the delivery of a queue's jobs."""

    async def apply(client: "Client") -> bool:
        changed = await client.admin.pause_queue(topic, group, paused=paused)
        await _warn_if_unknown(client, group)
        return changed

    changed = with_client(servers, apply)
    state = "paused" if paused else "delivered again"
    eprint(
        f"The jobs of {topic} are {state} for {group}." if changed else f"Nothing changed: they were {state} before."
    )


# --- Dead letters -----------------------------------------------------------------------------------------------------
# `ottla queue dead`: lists the dead letters of a queue, and redelivers them.
#
# Below its start offset, a share partition cannot tell a job that is done from a dead one. So the retried dead letters
# are recorded, or the next retry would run their jobs again.

DEAD_LETTER_COLUMNS = ("partition", "offset", "attempts", "died", "reason", "value")
VALUE_MAX = 60
JOBS_PER_REQUEST = 200
RETRIED = ErrorCode.NONE, ErrorCode.INVALID_RECORD_STATE
DEAD_LETTERS = "errors.deadletterqueue.topic.name"


class QueueDeadLetter(NamedTuple):
    """A dead letter of one queue."""

    partition: int
    offset: int
    attempts: int
    acquisition: int
    died_ms: int
    reason: str
    value: bytes | None
    stored_in: "TopicPartitionKey"
    stored_offset: int


async def _retried_offsets(client: "Client", topic: str, group: str) -> "dict[TopicPartitionKey, int]":
    try:
        partitions = (await client.admin.describe_group(queue_retry_group(topic, group))).partitions
    except (NotAuthorized, ConfigError) as error:  # a user needs only the permissions for the queue itself
        eprint(f"warning: jobs that were retried before are included: {error.args[0]}")
        if isinstance(error, NotAuthorized):  # the refusal names `describe`, which does not suffice to record a retry
            resource = shlex.quote(f"group:{queue_retry_group(topic, group)}")
            eprint(f"A super user can prevent that: ottla acl grant USER read {resource}")
        return {}
    except OttlaError as error:
        if error.code != ErrorCode.GROUP_ID_NOT_FOUND.stable_code:
            raise
        return {}
    return {(each.topic, each.partition): each.committed or 0 for each in partitions}


async def _read_dead_letters(client: "Client", topic: str, group: str) -> list[QueueDeadLetter]:
    """Return the dead letters of a queue that were not retried, each partition in order. Raises NotFound."""
    configs = {entry.name: entry.value for entry in await client.admin.group_config(group)}
    dead_letter_topic = configs.get(DEAD_LETTERS)
    if not dead_letter_topic:
        await _describe(client, topic, group)  # a mistyped group has no settings either
        raise NotFound(
            f"{group} has no dead-letter topic, so its failed jobs are dropped",
            hint=f"Name one: ottla queue set -g {group} --dead-letters dlq.{topic}",
        )
    found = []
    if not await _is_missing(client, dead_letter_topic):
        retried = await _retried_offsets(client, topic, group)
        async with client.consumer(dead_letter_topic) as consumer:
            async for record in consumer.read_to_end():
                dead_letter = _parse_dead_letter(record, topic, group)
                if dead_letter is not None and record.offset >= retried.get(dead_letter.stored_in, 0):
                    found.append(dead_letter)
    if not found:  # the topic may be mistyped. The dead letters of a deleted topic are still listed
        await client.cluster.topic(topic)
    return found


def _newest_of_each_job(dead_letters: list[QueueDeadLetter]) -> list[QueueDeadLetter]:
    # After a failover, both leaders may have written the dead letter, but only the first knew its reason.
    ordered = sorted(dead_letters, key=lambda each: (each.acquisition, each.reason != REASON_LOST))
    newest = {(each.partition, each.offset): each for each in ordered}
    return sorted(newest.values(), key=lambda dead_letter: dead_letter.died_ms)


async def _is_missing(client: "Client", topic: str) -> bool:
    if any(known.name == topic for known in await client.admin.list_topics(current=True)):
        return False
    await require_permission(client, "describe", "topic", topic)
    return True


def _parse_dead_letter(record: "ConsumerRecord[bytes, bytes]", topic: str, group: str) -> QueueDeadLetter | None:
    """Return a record as a dead letter of this queue, or None if it is another one."""
    headers = {name: value.decode(errors="replace") for name, value in record.headers if value is not None}
    about = {name.removeprefix(DEAD_LETTER_HEADER): value for name, value in headers.items()}
    if about.get("topic") != topic or about.get("group") != group:
        return None
    try:
        partition, offset, attempts = int(about["partition"]), int(about["offset"]), int(about["delivery.count"])
        acquisition = int(headers.get(ACQUISITION_HEADER, attempts))
    except (KeyError, ValueError):
        return None
    reason, stored_in = about.get("message", ""), (record.topic, record.partition)
    return QueueDeadLetter(
        partition, offset, attempts, acquisition, record.timestamp_ms, reason, record.value, stored_in, record.offset
    )


def list_dead(servers: str, topic: str, group: str, output: Output) -> None:
    """Print the dead letters of a queue, the oldest first."""
    dead_letters = with_client(servers, lambda client: _read_dead_letters(client, topic, group))
    show_rows([_row(each) for each in _newest_of_each_job(dead_letters)], DEAD_LETTER_COLUMNS, output, ("died",))


def _row(dead_letter: QueueDeadLetter) -> dict[str, Any]:
    from datetime import UTC, datetime

    value = None if dead_letter.value is None else dead_letter.value.decode(errors="replace")
    return {
        "partition": dead_letter.partition,
        "offset": dead_letter.offset,
        "attempts": dead_letter.attempts,
        "died": datetime.fromtimestamp(dead_letter.died_ms / 1000, UTC).isoformat(timespec="seconds"),
        "reason": dead_letter.reason,
        "value": value if value is None or len(value) <= VALUE_MAX else value[: VALUE_MAX - 3] + "...",
    }


def offsets_after_retry(
    dead_letters: list[QueueDeadLetter], results: Mapping[tuple[int, int], ErrorCode]
) -> "dict[TopicPartitionKey, int]":
    """Return the offsets after the retried dead letters. They pass none whose retry can still succeed."""
    offsets, blocked = {}, set()
    for each in dead_letters:
        result = results[each.partition, each.offset]
        if result in RETRIED and each.stored_in not in blocked:
            offsets[each.stored_in] = each.stored_offset + 1
        elif result is not ErrorCode.OFFSET_OUT_OF_RANGE:
            blocked.add(each.stored_in)
    return offsets


async def _retry(client: "Client", topic: str, group: str, dead_letters: list[QueueDeadLetter]) -> Counter[ErrorCode]:
    from ottla.client.administration.queues import revive_jobs

    jobs = [DeadJob(each.partition, each.offset, each.acquisition) for each in _newest_of_each_job(dead_letters)]
    jobs.sort(key=lambda job: -job.offset)  # nodes of 0.2.0 refuse the dead jobs that follow a revived one
    results: dict[tuple[int, int], ErrorCode] = {}
    for start in range(0, len(jobs), JOBS_PER_REQUEST):
        results |= await revive_jobs(client.cluster, topic, group, jobs[start : start + JOBS_PER_REQUEST])
    try:
        if offsets := offsets_after_retry(dead_letters, results):
            await client.admin.set_offsets(queue_retry_group(topic, group), offsets)
    except OttlaError as error:
        eprint(f"warning: this retry was not recorded, so the next one runs these jobs again: {error.args[0]}")
    return Counter(results.values())


def retry_dead(servers: str, topic: str, group: str, *, yes: bool) -> None:
    """Redeliver dead jobs to the group's workers. Those that are waiting or held stay as they are."""
    dead_letters = with_client(servers, lambda client: _read_dead_letters(client, topic, group))
    if not dead_letters:
        eprint(f"{topic} has no dead letters of {group}.")
        return
    confirm(f"Give {counted(len(_newest_of_each_job(dead_letters)), 'dead job')} back to the workers of {group}?", yes)
    results = with_client(servers, lambda client: _retry(client, topic, group, dead_letters))
    eprint(f"{counted(results[ErrorCode.NONE], 'job')} can be taken again.")
    if others := results[ErrorCode.INVALID_RECORD_STATE]:
        eprint(f"{counted(others, 'job')} had been given back before.")
    if gone := results[ErrorCode.OFFSET_OUT_OF_RANGE]:
        message = f"{counted(gone, 'record')} of {topic} had been deleted, and cannot be taken again."
        hint = "Their dead letters still have the values. With retention.groups, dead jobs are deleted as finished."
        raise incomplete(message, hint)
    if failed := sorted(code.name for code in results.keys() - RETRIED):
        raise incomplete(f"some jobs were not given back: {', '.join(failed)}.")
