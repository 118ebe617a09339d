"""Presents the uploaded objects (parts) whose deletion is pending, for `ottla remote deleted` and `purge`."""

from collections.abc import Sequence

from ottla.backup.pending_deletions import grouped, state_of, topic_id_of
from ottla.common.command_errors import SERVERS_OPTION
from ottla.common.messages import counted, eprint, show_bytes, some_of
from ottla.protocol.backups import (
    PendingDeletion,
)

from ..output import Output, show_document, show_table, time_cell

COLUMNS = ("topic", "id", "reason", "parts", "size", "since", "until", "state")


def show_deletions(deletions: Sequence[PendingDeletion], output: Output) -> None:
    """Print the pending deletions of remote parts, grouped by topic and reason."""
    rows, is_table = [], output is Output.table
    for group in grouped(deletions):
        note, size = group[0].note, sum(each.size_bytes for each in group)
        rows.append(
            {
                "topic": note.topic or None,
                "id": topic_id_of(note),
                "reason": note.reason,
                "parts": sum(each.parts for each in group),
                **({"size": show_bytes(size)} if is_table else {"size_bytes": size}),
                "since": time_cell(note.noted_ms),
                "until": time_cell(min(each.note.due_ms for each in group)),
                "state": state_of(group),
            }
        )
    if not is_table:
        show_document(rows, output)
    elif not rows:
        eprint("No parts wait for their deletion.")
    else:
        show_table(rows, COLUMNS)
        eprint(f"To bring a topic's uploaded records back: ottla remote undelete TOPIC{SERVERS_OPTION.get()}")
        if any(each.note.reason == "taken over" for each in deletions):
            eprint("Parts that a restore has left out stay until you purge them.")
        if any(each.user == each.note.topic and each.user for each in deletions):
            resume = f"ottla remote resume TOPIC{SERVERS_OPTION.get()}"
            eprint(f"To withdraw what a clone of this cluster has noted for a topic: {resume}")


def purge_question(deletions: Sequence[PendingDeletion]) -> str:
    """Return the confirmation prompt of `ottla remote purge`, which says what is lost."""
    counted_once = [each for group in grouped(deletions) for each in group]
    names = sorted({each.note.topic or topic_id_of(each.note) for each in deletions})
    parts, size = sum(each.parts for each in counted_once), sum(each.size_bytes for each in counted_once)
    return (
        f"Delete {counted(parts, 'part')} of {some_of(names)} ({show_bytes(size)}) from the remote store now? Their "
        "records cannot be brought back, also not by a backup in the store. If this cluster is a clone that shares the "
        "store, its original loses them too."
    )
