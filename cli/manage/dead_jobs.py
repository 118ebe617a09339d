"""`ottla queue dead`: lists the dead letters of a queue, and gives them back to its workers."""

from collections import Counter
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import DEAD_LETTER_HEADER, TAKING_HEADER, DeadJob

from ..incomplete import incomplete
from ..options import confirm
from ..output import Output, counted, show_rows, talk
from ..problems import NotFound
from ..sdk import require_permission, with_client

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.records import ConsumerRecord

DEAD_LETTER_COLUMNS = ("partition", "offset", "attempts", "died", "reason", "value")
VALUE_MAX = 60
DEAD_LETTERS = "errors.deadletterqueue.topic.name"


class QueueDeadLetter(NamedTuple):
    """A dead letter of one queue."""

    partition: int
    offset: int
    attempts: int
    taking: int
    died_ms: int
    reason: str
    value: bytes | None


async def _letters(client: "Client", topic: str, group: str) -> list[QueueDeadLetter]:
    """Return the dead letters of a queue, the newest of each job. Raises NotFound."""
    configs = {entry.name: entry.value for entry in await client.admin.group_config(group)}
    place = configs.get(DEAD_LETTERS)
    if not place:
        raise NotFound(
            f"{group} has no topic for dead letters, so its failed jobs are dropped",
            hint=f"Name one: ottla queue set -g {group} --dead-letters dlq.{topic}",
        )
    if await _is_missing(client, place):
        return []
    found: dict[tuple[int, int], QueueDeadLetter] = {}
    async with client.consumer(place) as consumer:
        async for record in consumer.read_to_end():
            letter = _letter(record, topic, group)
            if letter is not None:
                found[letter.partition, letter.offset] = letter
    return sorted(found.values(), key=lambda letter: letter.died_ms)


async def _is_missing(client: "Client", topic: str) -> bool:
    if any(known.name == topic for known in await client.admin.list_topics(current=True)):
        return False
    await require_permission(client, "describe", "topic", topic)
    return True


def _letter(record: "ConsumerRecord[bytes, bytes]", topic: str, group: str) -> QueueDeadLetter | None:
    """Return a record as a dead letter of this queue, or None if it is another one."""
    headers = {name: value.decode(errors="replace") for name, value in record.headers if value is not None}
    about = {name.removeprefix(DEAD_LETTER_HEADER): value for name, value in headers.items()}
    if about.get("topic") != topic or about.get("group") != group:
        return None
    try:
        partition, offset, attempts = int(about["partition"]), int(about["offset"]), int(about["delivery.count"])
        taking = int(headers.get(TAKING_HEADER, attempts))
    except (KeyError, ValueError):
        return None
    return QueueDeadLetter(
        partition, offset, attempts, taking, record.timestamp_ms, about.get("message", ""), record.value
    )


def list_dead(servers: str, topic: str, group: str, output: Output) -> None:
    """Print the dead letters of a queue, the oldest first."""
    letters = with_client(servers, lambda client: _letters(client, topic, group))
    show_rows([_row(letter) for letter in letters], DEAD_LETTER_COLUMNS, output, ("died",))


def _row(letter: QueueDeadLetter) -> dict[str, Any]:
    from datetime import UTC, datetime

    value = None if letter.value is None else letter.value.decode(errors="replace")
    return {
        "partition": letter.partition,
        "offset": letter.offset,
        "attempts": letter.attempts,
        "died": datetime.fromtimestamp(letter.died_ms / 1000, UTC).isoformat(timespec="seconds"),
        "reason": letter.reason,
        "value": value if value is None or len(value) <= VALUE_MAX else value[: VALUE_MAX - 3] + "...",
    }


def retry_dead(servers: str, topic: str, group: str, *, yes: bool) -> None:
    """Give dead jobs back to the group's workers. Those that are not dead any more stay as they are."""

    async def revive(client: "Client", letters: list[QueueDeadLetter]) -> Counter[ErrorCode]:
        from ottla.client.administration.queues import revive_jobs

        jobs = [DeadJob(letter.partition, letter.offset, letter.taking) for letter in letters]
        return Counter((await revive_jobs(client.cluster, topic, group, jobs)).values())

    letters = with_client(servers, lambda client: _letters(client, topic, group))
    if not letters:
        talk(f"{topic} has no dead letters of {group}.")
        return
    confirm(f"Give {counted(len(letters), 'dead job')} back to the workers of {group}?", yes)
    results = with_client(servers, lambda client: revive(client, letters))
    talk(f"{counted(results[ErrorCode.NONE], 'job')} can be taken again.")
    if others := results[ErrorCode.INVALID_RECORD_STATE]:
        talk(f"{counted(others, 'job')} had been given back before.")
    if gone := results[ErrorCode.OFFSET_OUT_OF_RANGE]:
        message = f"{counted(gone, 'record')} of {topic} had been deleted, and cannot be taken again."
        raise incomplete(message, "Their dead letters still have the values.")
    if failed := sorted(code.name for code in results.keys() - {ErrorCode.NONE, ErrorCode.INVALID_RECORD_STATE}):
        raise incomplete(f"some jobs were not given back: {', '.join(failed)}.")
