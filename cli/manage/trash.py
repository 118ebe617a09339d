"""`ottla topic undelete`, `purge` and `ls --deleted`."""

import sys
import time
from typing import TYPE_CHECKING

from msgspec.structs import asdict

from ottla.client.administration.permissions import require_all
from ottla.client.administration.trash import chosen, list_trash
from ottla.client.cluster.grants import Need
from ottla.client.errors import TopicExists
from ottla.common.command_errors import SERVERS_OPTION, NotFound, UsageProblem, incomplete
from ottla.common.messages import counted, eprint, some_of
from ottla.common.progress import progress
from ottla.protocol.trash import TrashItem, UndeleteProgress

from ..options import confirm
from ..output import Output, figure_cell, show_rows, size_cell, time_cell
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.client import Client

COLUMNS = ("name", "id", "reason", "partitions", "records", "size", "since", "until")
REPORT_S = 5.0


def _show(items: list[TrashItem], output: Output) -> None:
    rows = [asdict(it) | {"records_bound": it.records_figure.bound, "size_bound": it.size_figure.bound} for it in items]
    for row, each in zip(rows, items, strict=True) if output is Output.table else ():
        row |= {"id": each.topic_id, "size": size_cell(each.size_bytes), "problem": each.problem or None}
        if each.silent_nodes:
            row["size"] = f"at least {row['size']}" if each.size_bytes else "unknown"
        row |= {"records": figure_cell(each.records_figure)}
        row |= {"since": time_cell(each.time_ms), "until": time_cell(each.expires_ms)}
    show_rows(rows, COLUMNS + ("problem",) * any(each.problem for each in items), output)
    if silent := sorted({node for each in items for node in each.silent_nodes}):
        eprint(f"The figures lack the replicas on nodes that do not respond: {some_of([f'n{it}' for it in silent])}.")


def list_deleted(servers: str, output: Output) -> None:
    """Print the trash, the newest item first."""
    listed = with_client(servers, lambda client: list_trash(client.cluster))
    _show(list(listed.items), output)
    if not listed.retention_ms:
        eprint("The trash is off. To turn it on: ottla config set trash.retention.ms=1d")


async def undelete(client: "Client", topic: str, new_name: str | None, *, trimmed: bool, skip_missing: bool) -> None:
    """Undelete the newest item with this name or id. Raises OttlaError, also after a result that lacks records."""
    listed = await list_trash(client.cluster, topic)
    if not listed.items:  # the listing omits what the user may not see
        await require_all(client.cluster, "this command", [Need("read", "topic", topic)])
    item = chosen(listed, topic, trimmed=trimmed)
    option = SERVERS_OPTION.get()
    trimmed, beside = item.reason != "deleted", f"ottla topic undelete {topic} --as {item.name}-old{option}"
    for other in [each for each in listed.items if each is not item and each.records][:3]:
        flag = "" if other.reason == "deleted" else " --trimmed"
        command = f"ottla topic undelete --as NEW{flag}{option} -- {other.topic_id}"
        what = f"{other.records_figure.text('record')} of {other.name} ({other.reason}, {time_cell(other.time_ms)})"
        eprint(f"The trash also has {what}: {command}")
    if trimmed and new_name is None:
        raise UsageProblem(
            f"the records that were removed from {item.name} need a new topic.", hint=f"Name it: {beside}"
        )
    with progress("Undeleting", item.records) as bar:
        report_s = time.monotonic() + REPORT_S

        def report(state: UndeleteProgress) -> None:
            nonlocal report_s
            bar.to(state.copied, state.total or None)
            if not sys.stderr.isatty() and state.total and time.monotonic() >= report_s:
                eprint(f"Undeleting {state.name}: {state.copied / state.total:.0%}")
                report_s = time.monotonic() + REPORT_S

        try:
            done = await client.admin.undelete_topic(
                item.topic_id, new_name, trimmed=trimmed, skip_missing=skip_missing, on_progress=report
            )
        except TopicExists as error:
            error.hint = "Choose another name." if new_name else f"A producer may have created it again. Use: {beside}"
            raise
    _report(item, done)


def _report(item: TrashItem, done: UndeleteProgress) -> None:
    records = f"up to {counted(done.total or item.records, 'record')}"
    if item.reason == "deleted":
        eprint(
            f"Undeleted {done.name} with {records}, its settings and the positions of {counted(done.groups, 'group')}."
        )
    else:
        eprint(f"Copied {records} that were removed from {item.name} into {done.name}, which has no retention limit.")
    for line in (*done.warnings, *done.missing):
        eprint(f"Warning: {line}.")
    if done.missing:
        raise incomplete(f"{done.name} is incomplete.", "A backup may have the missing records.")


def purge(servers: str, topic: str, output: Output, *, dry_run: bool, yes: bool) -> None:
    """Delete all that the trash has of the topics with this name or id, after a confirmation."""

    async def find(client: "Client") -> list[TrashItem]:
        found = [each for each in await client.admin.list_trash(topic) if topic in (each.name, each.topic_id)]
        await require_all(client.cluster, "this command", [Need("delete", "topic", found[0].name if found else topic)])
        return found

    if not (items := with_client(servers, find)):
        raise NotFound(f"the trash has nothing of {topic}.", hint="To list it: ottla topic ls --deleted")
    if not dry_run:
        records = counted(sum(each.records for each in items), "record")
        unknown = "Who had not read these records is unknown. They cannot be undeleted afterwards."
        confirm(f"Delete up to {records} of {items[0].name} from the trash for good?", yes, [unknown])
        items = with_client(servers, lambda client: client.admin.purge_trash(topic))
    _show(items, output)
