"""`ottla backup restore`: restores a backup into a new cluster, or beside the topics of the present one."""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from ottla.client.errors import NotAuthorized
from ottla.log.model import TopicId, TopicIdPartition
from ottla.protocol.group_fields import INTERNAL_TOPICS, SCHEMA_TOPIC
from ottla.protocol.topic_patterns import matching
from ottla.raft.metadata.image import MetadataImage

from ..incomplete import incomplete, some_of
from ..output import counted, show_bytes, talk
from ..problems import NotFound
from ..progress import progress
from ..sdk import require_permission
from .contents import DATA, Backup, BackupDamaged, LogCopy
from .inherited_settings import keep_inherited, warn_of_retention
from .metadata import image_in
from .nodes import Nodes
from .places import Place
from .restored_groups import read_progress, restore_offsets, restore_queues
from .restored_logs import LogRestorer
from .restored_settings import restore_cluster_settings, restore_group_settings, restore_security
from .restored_topics import Restoring, begin_topics, count_machines, finish_topics, has_other_schemas
from .stored import newest_with_records, read_backup, read_stored
from .together import together

if TYPE_CHECKING:
    from ottla.client.client import Client

AT_ONCE = 4
"""Logs that are written at the same time."""


class Selection(NamedTuple):
    """The part to restore: the newest backup or the one with this ``name``, and all topics or those like ``pattern``.

    Topics and groups get ``prefix`` before their names, and the topics ``configs`` besides their own.
    """

    name: str | None = None
    pattern: str | None = None
    prefix: str = ""
    configs: Mapping[str, str] = {}

    @property
    def is_whole(self) -> bool:
        """Whether the cluster gets the settings and users of the other one, too."""
        return self.pattern is None and not self.prefix


async def restore(client: "Client", place: Place, wanted: Selection) -> None:
    """Restore a backup. If an attempt before was interrupted, go on from there. Raises OttlaError."""
    started_s = client.cluster.clock.monotonic()
    name, backup = await read_backup(place, wanted.name)
    image = image_in(await read_stored(place, backup.metadata), backup.cluster_id)
    topics = _chosen(backup, image, wanted)
    await _check_files(place, backup, topics)
    if not backup.has_records:
        other = await newest_with_records(place)
        hint = f" The newest one with records is chosen by --backup {other}" if other else ""
        talk(f"Warning: the backup {name} has only metadata, so its topics are restored without records.{hint}")
    nodes = Nodes(client)
    await require_permission(client, "cluster-action", "cluster")  # before the first topic is created
    skips_schemas = any(each.name == SCHEMA_TOPIC for each in topics) and await has_other_schemas(client, name)
    if skips_schemas:
        topics = [each for each in topics if each.name != SCHEMA_TOPIC]
    ids = await begin_topics(client, name, topics, wanted.configs, wanted.prefix)
    if ids is not None:
        if wanted.is_whole:
            await restore_cluster_settings(client, image)
        effective = await keep_inherited(client, image, topics, is_whole=wanted.is_whole)
        await nodes.refresh()
        logs = [(TopicIdPartition(ids[each.name], log.partition), log) for each in topics for log in each.logs]
        restorer = await _restore_records(nodes, place, logs)
        await warn_of_retention(restorer, topics, effective, client.cluster.clock.now_ms())
        if backup.has_records:
            await _restore_groups(client, nodes, place, backup, image, topics, ids, wanted.prefix)
        if wanted.is_whole:
            await restore_security(client, image)
    await finish_topics(client, name, [each.name for each in topics])
    seconds = client.cluster.clock.monotonic() - started_s
    size = show_bytes(sum(part.size for each in topics for log in each.logs for part in log.parts))
    talk(f"Restored {counted(len(topics), 'topic')} with {size} from {name} in {seconds:.1f} s.")
    machines = count_machines(client)
    if fewer := [each.name for each in topics if each.topic.replication_factor > machines]:
        talk(f"The replication factor of {some_of(fewer)} is now {machines}: one replica for each machine.")
    if image.security.shown_mode == "on" and (mode := await _security_mode(client)) != "on":
        talk(
            f"Warning: this cluster is open (mode {mode}): every client may read and change everything. The backup is "
            "of a cluster in mode on, and the mode is not restored. To set it: ottla secure trial, then ottla secure on"
        )
    if skips_schemas:
        message = "the schemas were not restored, because this cluster has schemas of its own."
        raise incomplete(message, "Records that need them cannot be decoded. Restore into a cluster without schemas.")


async def _security_mode(client: "Client") -> str:
    try:
        return await client.admin.security_mode()
    except NotAuthorized:  # only this mode refuses
        return "on"


def _chosen(backup: Backup, image: MetadataImage, wanted: Selection) -> list[Restoring]:
    """Return the topics to restore. Raises NotFound if none matches."""
    copies = {topic.name: topic.logs for topic in backup.topics}
    left_out = INTERNAL_TOPICS - {SCHEMA_TOPIC} if wanted.is_whole else INTERNAL_TOPICS
    names = [name for name in (copies if backup.has_records else image.topics) if name not in left_out]
    chosen = sorted(names) if wanted.pattern is None else matching(wanted.pattern, names)
    if wanted.pattern is not None and not chosen:
        raise NotFound(f"the backup has no topic that matches {wanted.pattern}.")
    return [Restoring(image.topics[name], wanted.prefix + name, copies.get(name, ())) for name in chosen]


async def _check_files(place: Place, backup: Backup, topics: Iterable[Restoring]) -> None:
    """Raise BackupDamaged if a file is missing or has another size. Its content is checked when it is read."""
    sizes = await place.sizes(DATA)
    progress_logs = (log for topic in backup.topics if topic.name in INTERNAL_TOPICS for log in topic.logs)
    for log in (*progress_logs, *(log for each in topics for log in each.logs)):
        for part in log.parts:
            if part.name not in sizes:
                raise BackupDamaged(f"{place}/{part.name} is missing, so nothing was restored.")
            if sizes[part.name] != part.size:
                raise BackupDamaged(f"{place}/{part.name} is damaged, so nothing was restored.")


async def _restore_records(nodes: Nodes, place: Place, logs: list[tuple[TopicIdPartition, LogCopy]]) -> LogRestorer:
    size = sum(part.size for _, log in logs for part in log.parts)
    with progress("Restoring", size, in_bytes=True) as bar:
        restorer = LogRestorer(nodes, place, bar)
        await together(AT_ONCE, (partial(restorer.restore, *each) for each in logs))
    await restorer.until_whole(logs)
    return restorer


async def _restore_groups(
    client: "Client",
    nodes: Nodes,
    place: Place,
    backup: Backup,
    image: MetadataImage,
    topics: Iterable[Restoring],
    ids: Mapping[str, TopicId],
    prefix: str,
) -> None:
    stored = await read_progress(place, backup)
    names = {(each.topic.name, each.topic.topic_id): each.name for each in topics}
    new = {topic_id: (name, ids[name]) for (_, topic_id), name in names.items()}
    groups = await restore_offsets(client, stored, names, prefix)
    groups |= await restore_queues(client, nodes, stored, new, prefix)
    await restore_group_settings(client, image, groups, prefix)
