"""Restores a topic from uploaded objects (parts) whose deletion is pending."""

import asyncio
import re
from collections.abc import Mapping, Sequence
from functools import partial

from ottla.client.client import Client
from ottla.client.errors import OttlaError, TopicExists
from ottla.common.command_errors import SERVERS_OPTION, NotFound, UsageProblem, incomplete
from ottla.common.messages import counted, eprint, show_bytes
from ottla.common.owners import OWNER
from ottla.common.tasks import bounded_gather
from ottla.log.model import TopicId, TopicIdPartition
from ottla.log.remote.part import PartName
from ottla.log.remote_note import DeletionNote
from ottla.log.remote_pointer import NO_POINTER, RemotePointer
from ottla.objects.store import RemoteStore, list_all
from ottla.protocol.backups import (
    PendingDeletion,
    PointersRestored,
    RestorePointersRequest,
    TakenOver,
    TakeOverRequest,
)
from ottla.protocol.config_tables import DELETE_ON_DISABLE, NOT_RESTORED, REMOTE_ENABLE, RESTORE_BACKUP
from ottla.protocol.message import pieces
from ottla.protocol.mirrors import TopicOrigin
from ottla.raft.metadata.commands import MAX_PARTITIONS_AT_ONCE
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.placement import inherited_factor

from .nodes import PAUSE_S, Nodes
from .pending_deletions import chosen, grouped, pending_deletions, topic_id_of
from .remote_parts import PartitionParts
from .restored_ancestors import new_ancestor, store_ancestors
from .restored_parts import CONCURRENCY, latest_parts
from .restored_settings import BY_AGE, BY_SIZE, POLICY
from .restored_topics import RESTORED, RESTORING, count_machines, finish_topics
from .store_through_nodes import StoreThroughNodes

_FOLDER = re.compile(r"[\w-]+/[\w-]+/?", re.ASCII)
RESTORABLE = ("deleted", "turned off", "replaced")
MARK = "dead-"
"""The prefix of an undelete's value in ``restore.backup``, a setting that takes only hexadecimal digits and hyphens."""


class _NotedParts(PartitionParts):
    """The parts of a partition up to ``known.newest``. Later parts belong to a diverged log, and are ignored."""

    def __init__(self, store: RemoteStore, folder: str, known: RemotePointer) -> None:
        super().__init__(store, folder, RemotePointer(known.start_offset, origins=known.origins))
        self._last = None if known.newest is None else PartName.of(known.newest)

    async def list_all(self) -> None:
        await super().list_all()
        if (last := self._last) is not None:
            self.sizes = {name: size for name, size in self.sizes.items() if name.number < last.number or name == last}


def _mark_of(note: DeletionNote) -> str:
    return MARK + topic_id_of(note).encode().hex()


async def undelete(client: Client, topic: str, new_name: str | None = None) -> None:
    """Restore a topic from uploaded parts that await deletion, or resume an interrupted restore. Raises OttlaError.

    ``topic`` is the name or id of the topic that had the parts, or its folder CLUSTER/TOPIC-ID in the store.
    """
    nodes = Nodes(client)
    await nodes.refresh()
    _, image = await nodes.read_metadata()
    if _FOLDER.fullmatch(topic):  # of any cluster. Its topic may still exist there, so it keeps its parts
        notes, takes_over = [DeletionNote("deleted", f"{topic.rstrip('/')}/", 0, 0)], False
    elif await _finish_interrupted(client, image, topic, new_name or topic):
        return
    else:
        _require_noted(image, topic)
        pending = _to_restore(await pending_deletions(client), topic, image.cluster_id or "")
        notes = [each.note for each in pending]
        takes_over = notes[-1].reason == "deleted" and not pending[-1].doubt  # the original of a clone must go on
    note, name = notes[-1], new_name or notes[-1].topic
    if not name:
        raise UsageProblem("the name of this topic is not known.", hint="Give it one: --as NAME")
    mark, present = _mark_of(note), image.topics.get(name)
    if present is not None and not present.configs.get(RESTORE_BACKUP, "").endswith(mark):
        raise TopicExists(
            f"there is a topic {name} already, so nothing was brought back.",
            hint="A running client may have created it again, so it may have new records. Bring the old ones back "
            f"beside it: ottla remote undelete {topic} --as {name}-old{SERVERS_OPTION.get()}",
        )
    count, pointers, problems = await _plan(nodes, image, notes)
    if present is None:
        left_out = {*NOT_RESTORED, REMOTE_ENABLE, DELETE_ON_DISABLE, POLICY, *[OWNER] * (name != note.topic)}
        configs = {key: value for key, value in note.configs.items() if key not in left_out}
        configs |= {} if note.topic else dict.fromkeys((BY_AGE, BY_SIZE), "-1")
        await client.admin.create_topic(
            name,
            partitions=count,
            replication=inherited_factor(note.replication, count_machines(client)) if note.replication else None,
            config={**configs, POLICY: "delete", RESTORE_BACKUP: RESTORING + mark},
        )
    topic_id = (await nodes.read_metadata())[1].topics[name].topic_id
    await _attach(nodes, topic_id, pointers)
    if note.reason != "replaced":  # otherwise the topic with that id has had other records at these offsets, too
        await store_ancestors(client, {topic_id: _ancestor(image, note, count, pointers)})
    if takes_over:
        await nodes.send_to_any(TakeOverRequest(topic_id), TakenOver)
    await finish_topics(client, mark, [name])
    _report(name, note, pointers, takes_over=takes_over)
    if problems:
        raise incomplete(" ".join(problems[:3]))


def _ancestor(
    image: MetadataImage, note: DeletionNote, count: int, pointers: Mapping[int, RemotePointer]
) -> TopicOrigin:
    ends = [pointers[number].end_offset if number in pointers else 0 for number in range(count)]
    return new_ancestor(image, note.folder.partition("/")[0], topic_id_of(note), ends, ends, note.noted_ms)


async def _finish_interrupted(client: Client, image: MetadataImage, topic: str, name: str) -> bool:
    """Finish an undelete that was interrupted after adopting the remote parts. Returns False if there was none."""
    mark = image.topics[name].configs.get(RESTORE_BACKUP, "") if name in image.topics else ""
    mark = mark.removeprefix(RESTORING).removeprefix(RESTORED)
    if not mark.startswith(MARK) or any(mark == _mark_of(each.note) for each in await pending_deletions(client)):
        return False
    await Nodes(client).send_to_any(TakeOverRequest(image.topics[name].topic_id), TakenOver)
    await finish_topics(client, mark, [name])
    eprint(f"Finished bringing back {topic}.")
    return True


def _require_noted(image: MetadataImage, topic: str) -> None:
    """Raise OttlaError if tiering was turned off for a topic, but some parts are not yet scheduled for deletion."""
    found = image.topics.get(topic) or image.topic_by_id(TopicId(topic))
    if found is not None and found.configs.get(REMOTE_ENABLE) == "false":
        pointers = image.remote.pointers.get(found.topic_id, {}).values()
        if any(each.deleted_number < each.kept_number for each in pointers):
            raise OttlaError(
                f"not all partitions of {found.name} have given up their parts yet, so nothing was brought back.",
                code="OTTLA-POLICY-VIOLATION",
                hint=f"Try again in a few seconds. If that does not help, see: ottla doctor{SERVERS_OPTION.get()}",
            )


def _to_restore(deletions: Sequence[PendingDeletion], topic: str, cluster_id: str) -> list[PendingDeletion]:
    """Return the newest restorable deletions of the topic with this name or id. Raises NotFound and UsageProblem."""
    try:
        groups = grouped(chosen([each for each in deletions if each.note.reason in RESTORABLE], topic))
    except NotFound as error:
        error.hint = f"{error.hint}. {_from_backup(topic, cluster_id)}"
        raise
    # A deleted topic may have no parts of its own left, if its tiering was turned off before.
    groups = [group for group in groups if any(_has_parts(each.note) for each in group)] or groups
    return max(groups, key=lambda group: group[-1].note.noted_ms)


def _from_backup(topic: str, cluster_id: str) -> str:
    return (
        "Each of the last three hourly backups also has the records that were not uploaded at its time, and the "
        f"groups' offsets: ottla backup restore URL --cluster={cluster_id} --topic {topic} --as old"
        f"{SERVERS_OPTION.get()}. --backup NAME"
    )


def _has_parts(note: DeletionNote) -> bool:
    return note.reason != "deleted" or any(each.has_records for each in note.pointers.values())


async def _plan(
    nodes: Nodes, image: MetadataImage, notes: Sequence[DeletionNote]
) -> tuple[int, dict[int, RemotePointer], list[str]]:
    """Plan an undelete. Returns (partition count, pointers to restore, data loss warnings). Raises NotFound."""
    store, note = StoreThroughNodes(nodes, image), notes[-1]
    noted = await _noted_pointers(store, notes)
    calls = (
        partial(
            latest_parts,
            f"{note.topic or topic_id_of(note)}-{partition}",
            _NotedParts(store, f"{note.folder}{partition}/", pointer),
            note.configs,
            nodes.clock.now_ms(),
        )
        for partition, pointer in noted.items()
    )
    latest = dict(zip(noted, await bounded_gather(CONCURRENCY, calls), strict=True))
    pointers = {partition: parts.pointer for partition, parts in latest.items() if parts.pointer is not None}
    if not pointers:
        raise NotFound(f"no part of {note.topic or topic_id_of(note)} can be brought back.")
    problems = [line for parts in latest.values() for line in parts.problems]
    problems += [f"Partition {n} has no usable part." for n in sorted(noted.keys() - pointers.keys())]
    return note.partitions or max(noted) + 1, pointers, problems


async def _noted_pointers(store: StoreThroughNodes, notes: Sequence[DeletionNote]) -> dict[int, RemotePointer]:
    """Return the newest RemotePointer in the deletion notes for each partition that may have remote parts."""
    newest = notes[-1]
    if not newest.topic:  # only the listing tells the partitions
        folders = {stored.name.split("/")[2] async for stored in list_all(store, newest.folder)}
        return {int(folder): NO_POINTER for folder in folders if folder.isdecimal()}
    pointers = {partition: pointer for note in notes for partition, pointer in note.pointers.items()}
    if newest.reason == "deleted":
        return {partition: pointer for partition, pointer in pointers.items() if pointer.has_records}
    return pointers


async def _attach(nodes: Nodes, topic_id: TopicId, pointers: Mapping[int, RemotePointer]) -> None:
    """Restore the partitions' pointers to their remote parts, and wait until the leaders serve those records."""
    for some in pieces(pointers.items(), MAX_PARTITIONS_AT_ONCE):
        await nodes.send_to_any(RestorePointersRequest(topic_id, some, 0), PointersRestored)
    ends = {TopicIdPartition(topic_id, partition): each.end_offset for partition, each in pointers.items()}
    while True:
        await nodes.refresh()
        if all(log.end >= ends[key] for key, log in (await nodes.describe_logs(ends.keys())).items()):
            return
        await asyncio.sleep(PAUSE_S)


def _report(name: str, note: DeletionNote, pointers: Mapping[int, RemotePointer], *, takes_over: bool) -> None:
    offsets = sum(each.end_offset - each.start_offset for each in pointers.values())
    size = show_bytes(sum(each.size_bytes for each in pointers.values()))
    eprint(f"Brought back {name} with its uploaded records: up to {counted(offsets, 'record')}, {size}.")
    if note.reason == "deleted":
        eprint("It lacks the records that were not uploaded, whose offsets are used again, and the groups' offsets.")
    if note.reason == "deleted" and note.topic:
        eprint(_from_backup(note.topic, note.folder.partition("/")[0]))
    if takes_over:
        eprint(f"Do not wait for the next backup into the store: ottla backup create URL{SERVERS_OPTION.get()}")
    else:
        eprint(
            f"The parts still belong to {note.topic or note.folder}, so the retention of {name} deletes none of them."
        )
    if not takes_over and not note.topic:
        command = f"ottla remote take-over {name}{SERVERS_OPTION.get()}"
        eprint(f"If their topic is gone for good, let this one own and delete them: {command}")
    if not note.topic:
        eprint("Warning: its settings are not known. It keeps all records for ever, until you set its retention.")
