"""`ottla group`: shows consumer groups with their lag, and changes or deletes their committed offsets."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from ottla.client.cluster.grants import Need, to_consume
from ottla.client.errors import RequestFailed
from ottla.common.command_errors import NotFound, UsageProblem, check_complete, incomplete
from ottla.common.figures import Figure
from ottla.common.messages import counted, eprint, print_warnings, some_of, visible
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import SHARE

from ..cluster.status import updates
from ..incomplete import leaderless_partitions
from ..options import confirm
from ..output import Output, figure_cell, show_document, show_rows, show_table, time_cell
from ..progress import age_cell, lag_fields, lag_text, now_ms, print_progress, progress_json
from ..records.positions import parse_targets
from ..sdk import with_client
from .queues import count_dead_letters

if TYPE_CHECKING:
    from ottla.client.administration.group_descriptions import GroupDescription, GroupList, OffsetChange, ProgressList
    from ottla.client.client import Client
    from ottla.log.model import TopicPartitionKey
    from ottla.protocol.group_admin import ListedGroup
    from ottla.protocol.progress import Progress

T = TypeVar("T")

LIST_COLUMNS = ("group", "type", "state", "members", "lag", "behind")
PARTITION_COLUMNS = ("topic", "partition", "committed", "end", "lag", "member")
OPTIONAL_COLUMNS = ("pending", "behind", "expired", "status")
"""Shown only if a partition has a value."""
MEMBER_COLUMNS = ("member", "client", "host", "partitions")
SPARE_COLUMNS = ("committed", "end")
NO_OFFSETS = "Its next consumers then skip or repeat records."
SEEK_COLUMNS = ("topic", "partition", "committed", "new", "lag")
FORGET_COLUMNS = ("topic", "partition", "committed")
_WHAT = re.compile(r"(?P<topic>[a-zA-Z0-9._-]{1,249})(:(?P<partition>[0-9]{1,9}))?")


def list_all(servers: str, output: Output) -> None:
    """Print a row for each group. Then raise OttlaError if a coordinator was unavailable, so the list is incomplete."""
    from ottla.client.administration.group_descriptions import listed_document
    from ottla.protocol.progress import totals_by_group

    async def find(client: "Client") -> "tuple[GroupList, ProgressList, list[str]]":
        groups, progress = await asyncio.gather(client.admin.list_groups(), client.admin.list_progress())
        return groups, progress, await leaderless_partitions(client, "__consumer_offsets")

    def row(group: "ListedGroup") -> dict[str, Any]:
        progress = totals.get(group.group_id)
        if output is not Output.table:
            return {**listed_document(group), **lag_fields(progress), "progress": progress_json(progress)}
        if progress is None:
            return {**listed_document(group), "lag": None if measured.has_all_groups else "unknown", "behind": None}
        lag_cell = figure_cell(progress.lag_figure)
        return {**listed_document(group), "lag": lag_cell, "behind": age_cell(progress)}

    found, measured, leaderless = with_client(servers, find)
    totals = {each.group: each for each in totals_by_group(measured.progress)}
    show_rows([row(group) for group in found.groups], LIST_COLUMNS, output)
    if lost := [visible(each.group) for each in totals.values() if each.expired]:
        eprint(f"Warning: records were deleted before these groups read them: {some_of(lost)}")
    check_complete(found.unanswered, "groups", leaderless)


def show(servers: str, name: str, watch: bool, output: Output) -> None:
    """Print a group's total lag, and a row for each partition. With ``watch``, repeat this every second."""

    async def describe(client: "Client") -> "tuple[GroupDescription, dict[str, Figure] | None]":
        group = await client.admin.describe_group(name)
        if group.group_type != SHARE:
            return group, None
        topics = dict.fromkeys(each.topic for each in group.partitions)
        return group, {topic: (await count_dead_letters(client, topic, name)).figure for topic in topics}

    for described, dead_letters in updates(lambda: _of_group(servers, name, describe), watch):
        show_description(described, output, dead_letters)
        unknown = [f"{each.topic}-{each.partition}" for each in described.partitions if each.end is None]
        if unknown and not watch:
            raise incomplete(f"the lag lacks that of {some_of(unknown)}, whose end offset is unknown.")


def seek(
    servers: str, name: str, to: Sequence[str], topics: Sequence[str], *, dry_run: bool, yes: bool, output: Output
) -> None:
    """Change the committed offsets of a group without members. Raises UsageProblem."""
    target = parse_targets(to)
    if topics and not isinstance(target, str):
        raise UsageProblem("-t does not work with TOPIC:PARTITION:OFFSET, which names its topic", hint="Leave -t out.")
    plan = _of_group(
        servers,
        name,
        lambda client: client.admin.set_offsets(name, target, topics=list(topics) or None, validate_only=True),
        hint="Name its topics with -t TOPIC, or use --to TOPIC:PARTITION:OFFSET.",
        needs=to_consume(topics if isinstance(target, str) else [topic for topic, _ in target], name),
    )
    if all(change.before is None for change in plan):
        from ottla.client.administration.change_warnings import of_reset

        print_warnings(with_client(servers, lambda client: of_reset(client.admin, name, plan)))
    if not dry_run:
        confirm(f"Change the offsets of {name} for {counted(len(plan), 'partition')}?{_effect(plan)}", yes)
        exact = {(change.topic, change.partition): change.after for change in plan}
        plan = _of_group(servers, name, lambda client: client.admin.set_offsets(name, exact))
    show_rows([_change(change) for change in plan], SEEK_COLUMNS, output)


def undo_seek(servers: str, name: str, *, dry_run: bool, yes: bool, output: Output) -> None:
    """Return a group to the offsets before its last reset or removal."""
    from ottla.client.administration.group_admin import apply_undo
    from ottla.client.administration.losses import deleted_since

    plan = _of_group(
        servers,
        name,
        lambda client: client.admin.undo_offsets(name, validate_only=True),
        hint="The removal of a group can be undone for 7 days, but not that of a queue.",
        needs=to_consume([], name),
    )
    what = f"the offsets that it had before {time_cell(plan.time_ms)} in {counted(len(plan.changes), 'partition')}"
    if plan.deleted_topics:
        eprint(f"Warning: the offsets in deleted topics are not restored: {some_of(plan.deleted_topics)}.")
    if plan.hidden_topics:
        eprint(f"Warning: the offsets in {counted(plan.hidden_topics, 'topic')} that you may not see are not restored.")
    positions = {(each.topic, each.partition): each.after for each in plan.changes if each.after is not None}
    for line in with_client(servers, lambda client: deleted_since(client.cluster, positions)):
        eprint(line)
    if not dry_run:
        confirm(f"Return {name} to {what}?", yes)
        _of_group(servers, name, lambda client: apply_undo(client.cluster, name, plan))
    eprint(f"{'Would return' if dry_run else 'Returned'} {name} to {what}.")
    changes = sorted(plan.changes, key=lambda each: (each.topic, each.partition))
    rows = [{"topic": it.topic, "partition": it.partition, "committed": it.before, "new": it.after} for it in changes]
    show_rows(rows, (*FORGET_COLUMNS, "new"), output)


def _effect(plan: "Sequence[OffsetChange]") -> str:
    moves = [each.after - min(max(each.before or 0, each.start), each.end) for each in plan]
    skipped, repeated = sum(move for move in moves if move > 0), -sum(move for move in moves if move < 0)
    skips = f" It skips {counted(skipped, 'unread record')}." if skipped else ""
    return skips + (f" It reads {counted(repeated, 'record')} again." if repeated else "")


def forget(servers: str, name: str, what: Sequence[str], *, dry_run: bool, yes: bool, output: Output) -> None:
    """Delete a group's committed offsets for some topics or partitions. Raises UsageProblem, NotFound."""
    requested = [_parse_what(text) for text in what]
    needs = [
        Need("delete", "group", name),
        *to_consume(each if isinstance(each, str) else each[0] for each in requested),
    ]
    found = _of_group(
        servers, name, lambda client: client.admin.delete_offsets(name, requested, validate_only=True), needs=needs
    )
    if not found:
        raise NotFound(
            f"group {name} has no committed offsets for {', '.join(what)}",
            hint=f"See its offsets: ottla group show {name}",
        )
    if not dry_run:
        confirm(f"Delete the committed offsets of {name} for {counted(len(found), 'partition')}? {NO_OFFSETS}", yes)
        exact = list(found)
        found = _of_group(servers, name, lambda client: client.admin.delete_offsets(name, exact))
    rows = [{"topic": topic, "partition": number, "committed": at} for (topic, number), at in found.items()]
    show_rows(rows, FORGET_COLUMNS, output)


def remove(servers: str, name: str, *, dry_run: bool, yes: bool, output: Output) -> None:
    """Delete a group, which must have no members. With ``dry_run``, only show the group."""

    async def fetch(client: "Client") -> "GroupDescription":
        await client.admin.delete_group(name, validate_only=True)
        return await client.admin.describe_group(name)

    needs = [Need("delete", "group", name)]
    if dry_run:
        show_description(_of_group(servers, name, fetch, needs=needs), output)
        return
    confirm(f"Delete group {name} with all its committed offsets, or its progress in queues? {NO_OFFSETS}", yes)
    _of_group(servers, name, lambda client: client.admin.delete_group(name), needs=needs)
    eprint(f"Removed {name}.")


def _parse_what(text: str) -> "str | TopicPartitionKey":
    found = _WHAT.fullmatch(text)
    if found is None:
        raise UsageProblem(f"{text!r} is not TOPIC or TOPIC:PARTITION")
    return found["topic"] if found["partition"] is None else (found["topic"], int(found["partition"]))


def _change(change: "OffsetChange") -> dict[str, Any]:
    return {
        "topic": change.topic,
        "partition": change.partition,
        "committed": change.before,
        "new": change.after,
        "lag": change.lag,
        "start": change.start,
        "end": change.end,
    }


def show_description(group: "GroupDescription", output: Output, dead_letters: dict[str, Figure] | None = None) -> None:
    """Print a group's total lag, its partitions and its members. ``dead_letters`` has a queue's counts by topic."""
    from ottla.client.administration.group_descriptions import classic_members, group_document

    document = group_document(group, now_ms())
    if output is not Output.table:
        if dead_letters is not None:
            document["dead_letters"] = {topic: count.value for topic, count in dead_letters.items()}
            document["dead_letters_bound"] = {topic: count.bound for topic, count in dead_letters.items()}
        show_document(document, output)
        return
    mixed = classic_members(group)
    print(
        f"{visible(group.group_id)}  lag {lag_text(group.progress)}  {group.state}  "
        f"{counted(len(group.members), 'member')}"
        f"{f' ({mixed} classic)' if mixed else ''}  {group.group_type}  epoch {group.epoch}"
    )
    print_progress(group.progress)
    if document["partitions"]:
        rows = [
            row | _progress_cells(each.progress)
            for row, each in zip(document["partitions"], group.partitions, strict=True)
        ]
        optional = [name for name in OPTIONAL_COLUMNS if any(row[name] is not None for row in rows)]
        show_table(rows, (*PARTITION_COLUMNS, *optional), SPARE_COLUMNS)
    if dead_letters:
        print()
        rows = [{"topic": topic, "dead_letters": figure_cell(count)} for topic, count in dead_letters.items()]
        show_table(rows, ("topic", "dead_letters"))
    if group.members:
        print()
        counts = (None if member.partitions is None else len(member.partitions) for member in group.members)
        members = [{**row, "partitions": count} for row, count in zip(document["members"], counts, strict=True)]
        show_table(members, MEMBER_COLUMNS, ("host",))


def _progress_cells(progress: "Progress | None") -> dict[str, Any]:
    if progress is None:
        return dict.fromkeys(("behind", "expired", "status"))
    is_usual = progress.status in ("caught-up", "behind")
    return {
        "behind": age_cell(progress),
        "expired": progress.expired or None,
        "status": None if is_usual else progress.status,
    }


def _of_group(
    servers: str, name: str, work: "Callable[[Client], Awaitable[T]]", *, hint: str = "", needs: Sequence[Need] = ()
) -> T:
    try:
        return with_client(servers, work, needs=needs)
    except RequestFailed as error:
        if error.error is ErrorCode.GROUP_ID_NOT_FOUND:
            raise NotFound(str(error.args[0]), hint=hint or "List all groups: ottla group ls") from error
        if error.error in (ErrorCode.NON_EMPTY_GROUP, ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC):
            error.hint = (
                "Stop its members first. One that is killed, static or uses HTTP stays until its session times out. "
                f"To list them: ottla group show {name}"
            )
        raise
