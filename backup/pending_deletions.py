"""Lists, purges and withdraws the pending deletions of uploaded objects (parts) in the remote store."""

from collections import defaultdict
from collections.abc import Collection, Sequence

from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.common.command_errors import SERVERS_OPTION, NotFound, UsageProblem
from ottla.common.messages import eprint, some_of
from ottla.log.remote_note import DeletionNote
from ottla.protocol.backups import (
    BackupRequest,
    DeletionsListed,
    ListDeletionsRequest,
    PendingDeletion,
    Purged,
    PurgeRequest,
    Resumed,
    ResumeRequest,
)

from .nodes import Nodes, ResponseT

STORE_S = 3600.0


async def _ask(client: Client, request: BackupRequest, kind: type[ResponseT]) -> ResponseT:
    """Send a request to one node after another until one can serve it, with a long timeout for large topics."""
    nodes = Nodes(client)
    await client.cluster.refresh()
    if not nodes.all:
        return await nodes.send_to_any(request, kind)
    *others, last = nodes.all
    for node in others:
        try:
            return (await nodes.ask(node, request, kind, throttle_s=STORE_S))[0]
        except OttlaError as error:
            if not error.retriable:
                raise
    return (await nodes.ask(last, request, kind, throttle_s=STORE_S))[0]


async def pending_deletions(client: Client) -> list[PendingDeletion]:
    """Return the pending deletions of uploaded parts, the oldest first. Raises OttlaError."""
    listed = await _ask(client, ListDeletionsRequest(), DeletionsListed)
    return sorted(listed.deletions, key=lambda each: each.note.noted_ms)


def topic_id_of(note: DeletionNote) -> str:
    """Return the id of the topic that had the parts."""
    return note.folder.split("/")[1]


def grouped(deletions: Sequence[PendingDeletion]) -> list[list[PendingDeletion]]:
    """Group pending deletions by topic and reason, since each leader records its own."""
    groups = defaultdict(list)
    for each in deletions:
        groups[each.note.folder, each.note.reason].append(each)
    # A clone of the cluster, or an interrupted node, may have noted the deletion of a topic, too.
    return [each[-1:] if reason == "deleted" else each for (_, reason), each in groups.items()]


def state_of(group: Sequence[PendingDeletion]) -> str:
    """Return whether these deletions only wait for their time, or what holds them."""
    if user := next((each.user for each in group if each.user), ""):
        return f"held: the topic {user} uses these parts"
    return next((f"held: {each.doubt}" for each in group if each.doubt), "waiting")


def chosen(deletions: Sequence[PendingDeletion], topic: str) -> list[PendingDeletion]:
    """Return the pending deletions of the topic with this name or id. Raises NotFound and UsageProblem."""
    found = [each for each in deletions if topic in (each.note.topic, topic_id_of(each.note))]
    if len(ids := {topic_id_of(each.note) for each in found}) > 1:
        hint = f"Name one by its id. To list them with their dates: ottla remote deleted{SERVERS_OPTION.get()}"
        raise UsageProblem(f"{len(ids)} topics had the name {topic}.", hint=hint)
    if found:
        return found
    raise NotFound(
        f"no parts of {topic} wait for their deletion.",
        hint="It had no uploaded records, its grace period is over, or it was deleted in a cluster that this one was "
        f"restored from. To list all of this cluster: ottla remote deleted{SERVERS_OPTION.get()}",
    )


async def purge(client: Client, deletions: Sequence[PendingDeletion], *, is_forced: bool) -> None:
    """Delete the remote parts of these pending deletions now.

    Raises OttlaError first if a topic uses any of them, or if another cluster might and ``is_forced`` is not set.
    """
    for each in deletions:
        if each.user or (each.doubt and not is_forced):
            hint = "" if each.user else "If no other cluster needs them, --force deletes them for good."
            problem = f"nothing was deleted, because the parts of {each.note.topic or topic_id_of(each.note)} are"
            raise OttlaError(f"{problem} {state_of([each])}.", code="OTTLA-POLICY-VIOLATION", hint=hint)
    for each in deletions:
        await _ask(client, PurgeRequest(each.name, is_forced), Purged)
    eprint("Deleted the parts. Backups keep the records that were not uploaded at their time.")


async def resume(client: Client, topics: Collection[str]) -> None:
    """Resume uploads and deletions of topics that have diverged from the remote store. Raises OttlaError."""
    nodes = Nodes(client)
    _, image = await nodes.read_metadata()
    if unknown := [name for name in topics if name not in image.topics]:
        raise NotFound(f"there is no topic {unknown[0]}.")
    for name in topics:
        await nodes.send_to_all(ResumeRequest(image.topics[name].topic_id), Resumed)
    command = f"ottla remote deleted{SERVERS_OPTION.get()}"
    eprint(f"Uploads and deletions of {some_of(list(topics))} go on. To list the parts given up: {command}")
