"""Repeats a finished restore with ``--latest``: its topics get the parts that were uploaded after the backup.

A partition with such parts gets a new pointer, and its replicas drop their logs and begin at the pointer's end. That is
safe only if nothing was written since the restore. So the topic is paused as during any restore, and the leader then
confirms that the log still ends where the earlier restore left it. Groups, settings and users are not changed.

Invariants:

* No record that was written after the earlier restore is dropped, and no offset gets another record.
* If a partition with later parts was written to after the earlier restore, no partition gets its later parts.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client.client import Client
from ottla.client.errors import OttlaError, TopicExists
from ottla.common.command_errors import incomplete
from ottla.common.messages import counted, eprint, some_of
from ottla.common.progress import progress
from ottla.common.tasks import bounded_gather
from ottla.log.batch.batch_format import CRC_START
from ottla.log.batch.records import batches_in
from ottla.log.model import Offset, TopicId, TopicIdPartition
from ottla.log.remote.part import partition_folder
from ottla.protocol.backups import DescribedLog, LogRead, ReadLogRequest
from ottla.protocol.config_tables import RESTORE_BACKUP
from ottla.protocol.mirrors import TopicOrigin
from ottla.raft.metadata.image import MetadataImage

from .contents import LogManifest
from .create import BackupSelection, backup_with_retries
from .in_store import RetryingStore, StoreLocation, own_location
from .locations import BackupLocation, names_of, read_stored
from .nodes import Nodes
from .restored_ancestors import store_ancestors
from .restored_parts import restore_pointers
from .restored_topics import (
    CONCURRENCY,
    REPEATED,
    LogRestorer,
    RestoreTarget,
    chunks,
    configure_topics,
    finish_topics,
    pause_topics,
)

BESIDE = "Restore beside the existing topics with --as PREFIX and without --take-over."


class _Partition(NamedTuple):
    """A partition to extend. ``log`` is its backup plus later uploads, and ``present`` its log in this cluster."""

    topic: str
    key: TopicIdPartition
    log: LogManifest
    present: DescribedLog
    restored_end: Offset | None  # of the parts that it has from the backup's partition

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.log.partition}"

    @property
    def gain(self) -> int:
        """How many offsets this restore adds: those uploaded after the backup that no earlier restore has added."""
        return max(0, self.log.log_end - max(self.log.end, self.restored_end or 0))


async def add_later_parts(
    client: Client,
    nodes: Nodes,
    location: BackupLocation,
    backup: str,
    image: MetadataImage,
    topics: Sequence[RestoreTarget],
    configs: Mapping[str, str],
) -> bool:
    """Extend the topics of an earlier restore with the parts uploaded after the backup, and apply ``configs``.

    Returns False, and changes nothing, if the topics do not come from a finished restore.
    Raises TopicExists if a partition with later parts was written to since that restore, and OttlaError.
    """
    _, cluster = await nodes.read_metadata()
    partitions = await _partitions(nodes, cluster, image, backup, topics)
    gaining = [each for each in partitions if each.gain]
    unchanged = await bounded_gather(CONCURRENCY, (partial(_is_unchanged, nodes, location, each) for each in gaining))
    if not any(unchanged) and all(each.restored_end is None for each in partitions):
        return False
    if short := [each.name for each in partitions if each.present.log_end < each.log.end]:
        raise TopicExists(
            f"nothing was restored, because {some_of(short)} came from another backup than {backup}.",
            hint=f"Name that one with --backup NAME. Or: {BESIDE}",
        )
    names = [each.name for each in topics]
    try:
        _refuse_written(gaining, unchanged)
        await pause_topics(client, backup + REPEATED, sorted({each.topic for each in gaining}))
        await _advance(nodes, location, image, topics, gaining)
    except OttlaError:
        with suppress(OttlaError):  # the first error is the one to report
            await finish_topics(client, backup + REPEATED, names)
        raise
    await store_ancestors(client, _advanced_origins(cluster, topics, partitions))
    await configure_topics(client, names, configs)
    await finish_topics(client, backup + REPEATED, names)
    if gaining:
        count = counted(sum(each.gain for each in gaining), "record")
        eprint(
            f"Added up to {count} to {some_of([each.name for each in gaining])}, uploaded after the backup {backup}."
        )
    else:
        eprint(f"The store has no later records for the topics that were restored from {backup}.")
    eprint("All other partitions, and groups, schemas and users, stay as they are in this cluster.")
    return True


async def renew_backup(client: Client, store: RetryingStore) -> None:
    """Back the cluster up into its store, if it has backups there. Raises OttlaError.

    The earlier ones lack the added parts, and may point to parts that these have replaced, which will be deleted.
    """
    assert client.cluster.latest is not None
    if not await names_of(StoreLocation(store, client.cluster.latest.cluster_id)):
        return
    try:
        name, _, _ = await backup_with_retries(client, await own_location(client, store), BackupSelection())
    except OttlaError as error:
        raise incomplete(
            f"the records are restored, but this cluster's backups lack them, and a new one failed: {error.args[0]}",
            f"Create one: ottla backup create {store}",
        ) from error
    eprint(f"Created the backup {name}, which supersedes this cluster's earlier ones in the store.")


async def _partitions(
    nodes: Nodes, cluster: MetadataImage, image: MetadataImage, backup: str, topics: Sequence[RestoreTarget]
) -> list[_Partition]:
    """Pair the backup's partitions with the cluster's. Returns [] if any topic cannot be from an earlier restore."""
    logs: dict[TopicIdPartition, tuple[RestoreTarget, LogManifest]] = {}
    for each in topics:
        found = cluster.topics.get(each.name)
        if found is None or found.topic_id == each.topic.topic_id or len(found.partitions) < len(each.logs):
            return []
        if found.configs.get(RESTORE_BACKUP, "").partition(":")[2] not in ("", backup + REPEATED):
            return []
        logs |= {TopicIdPartition(found.topic_id, log.partition): (each, log) for log in each.logs}
    await nodes.refresh()
    described = await nodes.describe_logs(logs.keys())
    if len(described) < len(logs):
        raise OttlaError("a topic was deleted while it was restored.")
    partitions = []
    for key, (each, log) in logs.items():
        pointer = cluster.remote.pointer(*key)
        source = partition_folder(image.cluster_id or "", each.topic.topic_id, log.partition)
        end = pointer.restored_end if pointer.origins and pointer.origins[-1].folder == source else None
        partitions.append(_Partition(each.name, key, log, described[key], end))
    return partitions


def _advanced_origins(
    cluster: MetadataImage, topics: Sequence[RestoreTarget], partitions: Sequence[_Partition]
) -> dict[TopicId, TopicOrigin]:
    """Return the updated TopicOrigin of each topic that this restore, or an interrupted one, has extended.

    A partition's fork offset, below which it equals its original, rises to the end of the added parts.
    """
    ends = {each.key: each.log.log_end if each.gain else each.restored_end or 0 for each in partitions}
    changed = {}
    for each in topics:
        topic_id = cluster.topics[each.name].topic_id
        if (origin := cluster.origins.get(topic_id)) is None or origin.topic_id != each.topic.topic_id:
            continue  # it was restored below level 5, so its sinks have started again
        forks = tuple(max(fork, ends.get(TopicIdPartition(topic_id, n), 0)) for n, fork in enumerate(origin.forks))
        if forks != origin.forks:
            higher = tuple(max(fork, origin.end(number)) for number, fork in enumerate(forks))
            changed[topic_id] = replace(origin, forks=forks, ends=() if higher == forks else higher)
    return changed


async def _is_unchanged(nodes: Nodes, location: BackupLocation, partition: _Partition) -> bool:
    """Return whether a partition's log still ends with the last record that the earlier restore gave it."""
    log, present = partition.log, partition.present
    if present.log_end == partition.restored_end:
        return True
    if present.log_end != log.end:
        return False
    if present.start >= log.end:  # it has no record
        return True
    leader = nodes.leader(partition.key)
    if not log.parts or leader is None:
        return False
    # The end alone proves nothing: another topic of this name may have as many records.
    last = Offset(log.end - 1)
    expected = b"".join(chunks(await read_stored(location, log.parts[-1]), log, last))
    _, data = await nodes.ask(leader, ReadLogRequest(*partition.key, last, log.end, len(expected)), LogRead)
    return [bytes(batch.buffer[CRC_START:]) for batch in batches_in(data)] == [expected[CRC_START:]]


def _refuse_written(partitions: Sequence[_Partition], unchanged: Sequence[bool]) -> None:
    if written := [each.name for each, is_same in zip(partitions, unchanged, strict=True) if not is_same]:
        raise TopicExists(
            f"nothing was restored, because records were written to {some_of(written)} after the earlier restore. "
            "They have the offsets of the later records in the store.",
            hint=f"{BESIDE} Or choose only other topics with --topic.",
        )


async def _advance(
    nodes: Nodes,
    location: BackupLocation,
    image: MetadataImage,
    topics: Sequence[RestoreTarget],
    gaining: Sequence[_Partition],
) -> None:
    """Extend the remote pointers of ``gaining`` to the later parts, and wait for the replicas. Raises OttlaError.

    Their topics must already refuse producers. Raises TopicExists if one was written to meanwhile.
    """
    logs: dict[str, list[LogManifest]] = {}
    for each in gaining:
        logs.setdefault(each.topic, []).append(each.log)
    advanced = [each._replace(logs=tuple(logs[each.name])) for each in topics if each.name in logs]
    with progress("Restoring", 0, in_bytes=True) as bar:
        restorer = LogRestorer(nodes, location, bar)
        calls = (partial(restorer.has_final_end, each.key, each.present.log_end) for each in gaining)
        _refuse_written(gaining, await bounded_gather(CONCURRENCY, calls))
        ids = {each.topic: each.key.topic_id for each in gaining}
        await restore_pointers(nodes, image, advanced, ids, advances=True)
        await restorer.until_whole([(each.key, each.log) for each in gaining])
