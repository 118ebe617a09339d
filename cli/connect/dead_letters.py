"""`ottla connect dead`: records that a connector could not write."""

from pathlib import Path

from ottla.client import Client, ConfigError
from ottla.common.command_errors import incomplete
from ottla.common.messages import counted, eprint, visible
from ottla.connect.configuration import read_file
from ottla.connect.dead_letters import (
    DROPPED,
    NOT_KEPT,
    REFUSED_AGAIN,
    SUPERSEDED,
    DeadLetter,
    check_may_list,
    expired_dead_letters,
    retry,
    waiting_dead_letters,
)
from ottla.connect.tasks.dead_letters import dead_letter_topic

from ..options import confirm
from ..output import Output, show_rows
from ..sdk import with_client

VALUE_MAX = 60
KEYS_MAX = 5


def show_dead(name: str, servers: str, output: Output) -> None:
    """Print the dead letters of a connector that were not retried yet."""
    dead_letters = with_client(servers, lambda client: _waiting(client, name, for_retry=False))
    rows = [
        {"topic": each.topic, "key": _text(each.record.key), "value": _text(each.record.value), "error": each.error}
        for each in dead_letters
    ]
    if output is Output.table:
        rows = [{**row, "value": (row["value"] or "")[:VALUE_MAX]} for row in rows]
    show_rows(rows, ("topic", "key", "value", "error"), output)
    _report_expired(name, servers)


async def _waiting(client: Client, name: str, *, for_retry: bool) -> list[DeadLetter]:
    await check_may_list(client, name, for_retry=for_retry)
    return await waiting_dead_letters(client, name)


def _report_expired(name: str, servers: str) -> None:
    if count := with_client(servers, lambda client: expired_dead_letters(client, name)):
        eprint(
            f"Up to {counted(count, 'dead letter')} expired without a retry. To keep them longer, run: "
            f"ottla topic set {dead_letter_topic(name)} retention.ms=-1"
        )


def _text(given: bytes | None) -> str | None:
    return None if given is None else given.decode("utf-8", "backslashreplace")


def retry_dead(name: str, servers: str, *, yes: bool, file: str | None = None) -> None:
    """Write a connector's dead letters into their topics again. ``file`` has its settings, if it is a source."""
    source = None if file is None else next((each for each in read_file(Path(file)) if each.name == name), None)
    if file is not None and source is None:
        raise ConfigError(f"{file} has no connector {name}.")
    dead_letters = with_client(servers, lambda client: _waiting(client, name, for_retry=True))
    _report_expired(name, servers)
    if not dead_letters:
        eprint(f"{name} has no dead letters.")
        return
    topics = ", ".join(sorted({each.topic for each in dead_letters}))
    confirm(f"Write {counted(len(dead_letters), 'record')} into {topics} again, for all readers?", yes)
    written, skipped = with_client(servers, lambda client: retry(client, name, dead_letters, source))
    eprint(f"Wrote {counted(written, 'record')}.")
    for reason in dict.fromkeys(reason for _, reason in skipped):
        keys = [(_text(each.record.key) or "-")[:VALUE_MAX] for each, cause in skipped if cause == reason]
        shown = ", ".join(keys[:KEYS_MAX]) + (", ..." if len(keys) > KEYS_MAX else "")
        eprint(visible(f"Skipped {counted(len(keys), 'record')}, because {reason}. Keys: {shown}"))
    if lost := sum(reason not in (*SUPERSEDED, DROPPED) for _, reason in skipped):
        hint = f"Send them again from the source system. The topic {dead_letters[0].record.topic} still has them."
        if any(reason == NOT_KEPT for _, reason in skipped):
            hint = "Send them again from the source system."
        if lost == sum(reason == REFUSED_AGAIN for _, reason in skipped):
            hint = "Correct the transforms or the schema, and retry again."
        raise incomplete(f"{lost} of them are left out, and may still be missing.", hint)
