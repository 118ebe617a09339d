"""`ottla backup create`: copies a running cluster, up to one consistent cut of all its logs.

Kafka has no counterpart. The closest one is PostgreSQL's online base backup: clients continue while the data is copied.
A backup has these steps:

1. Read a snapshot of the metadata. It decides which topics are copied.
2. Choose the cut (``RetentionHold.choose``). All nodes postpone transaction commits, while the leaders report the
   extent of each log: first of the topics with group offsets and queue state, then of the others. The attempt is
   repeated if a node's hold had a gap, or a transaction coordinator has moved. The time limits are ``COMMITS_MS``.
   If partitions were created since step 1, a transaction may have written to them. Then another cut is chosen, for
   which step 1 is repeated while commits wait. That lengthens the pause, so it is not done at first.
3. Copy the internal topics, and those that compaction may have left gaps in. Meanwhile the nodes start no compaction,
   and delete no queue state. This hold is a lease that is renewed, so it expires if the command dies. If a node has
   lost it, the backup starts again from step 1, up to ``ATTEMPTS`` times in all.
4. Release the hold, and copy the other topics. Unchanged parts of earlier backups are reused (log_copier.py).
5. Make all files durable, and then write the manifest.

A backup into the cluster's own remote store (in_store.py) omits the records that tiered storage had uploaded by step 1.
These are from before the cut, and uploaded parts have no open transaction, so the invariants still hold.

Invariants:

* A transaction is committed in all of its partitions in the backup, or in none. One whose markers were still being
  written at the cut counts as committed (``ending``).
* Group offsets are from just before the cut, so no group has consumed more than the backup contains.
* A backup exists only once its manifest does, and all files that the manifest names are durable before it.
* The hold does not stop retention or the deletion of topics. Records and topics lost that way are reported.
"""

import asyncio
import hashlib
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from ottla.client.errors import OttlaError
from ottla.client.version import VERSION
from ottla.common.command_errors import SUPER_USER_HINT, NotFound
from ottla.common.messages import counted, eprint, show_bytes, some_of
from ottla.common.progress import progress
from ottla.common.tasks import bounded_gather
from ottla.log.model import Offset, ProducerId, TopicId, TopicIdPartition
from ottla.log.remote.deletion_notes import set_diverged
from ottla.log.remote.part import topic_folder
from ottla.protocol.backups import BackupMadeRequest, DescribedLog, HeldForBackup, HoldForBackupRequest, MadeNoted
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import INTERNAL_TOPICS, SCHEMA_TOPIC
from ottla.protocol.topic_patterns import matching_with_positions
from ottla.raft.metadata.image import NO_REMOTE_STORAGE, MetadataImage, RemoteStorage, Topic

from .contents import (
    BACKUPS,
    DATA,
    FORMAT,
    FORMAT_WITH_POINTERS,
    OFFSETS,
    QUEUES,
    SUFFIX,
    Backup,
    BackupDamaged,
    LogManifest,
    StoredFile,
    TopicCopy,
    encode_backup,
)
from .in_store import StoreLocation
from .locations import BackupLocation, marked_files, marker_of, names_of, newest_backups, read_backup
from .log_copier import LogCopier, ReadThrottle, TopicGone
from .nodes import Nodes

if TYPE_CHECKING:
    from ottla.client.client import Client


# --- The consistent cut -----------------------------------------------------------------------------------------------

COMMITS_MS = (1_000, 2_000, 4_000, 8_000, 8_000, 8_000)
"""For how long commits may be postponed, in each successive attempt. A small cluster needs some milliseconds."""
KEEP_MS = 120_000
RENEW_S = 30.0
PAUSE_S = 0.5

DescribedLogs = dict[TopicIdPartition, DescribedLog]
CutPartitions = tuple[Collection[TopicIdPartition], Collection[TopicIdPartition]]


class ConsistentCut(NamedTuple):
    """The extent of all logs at one point in time.

    ``ending`` has the producers whose transactions are committed, although some logs do not have their markers yet.
    """

    logs: DescribedLogs
    ending: frozenset[ProducerId]


class Interrupted(OttlaError):
    """The backup must start again, for example because a restarted node may have compacted records that it needs."""

    code = "OTTLA-BACKUP-INTERRUPTED"
    retriable = True


class RetentionHold:
    """A hold on all nodes, which keeps the records that the backup has yet to copy from being compacted."""

    def __init__(self, nodes: Nodes, holder: str = "") -> None:
        self._nodes = nodes
        self.holder = holder
        self._is_broken = False

    async def choose(
        self,
        first: Collection[TopicIdPartition],
        then: Collection[TopicIdPartition],
        renewed: Callable[[], Awaitable[CutPartitions]] | None = None,
    ) -> ConsistentCut:
        """Return a consistent cut of the partitions in ``first`` and ``then``. Offsets of ``first`` are read first.

        ``renewed`` is called while commits wait, and replaces both.
        Raises Interrupted if every attempt fails, and other OttlaErrors if they are not retriable.
        """
        problem = ""
        for commits_ms in COMMITS_MS:
            try:
                found = await self._try_to_choose(commits_ms, (first, then), renewed)
            except OttlaError as error:
                if not error.retriable:
                    raise
                found, problem = None, f" {error}"
            if found is not None:
                return found
            with suppress(OttlaError):
                await self._hold()
            await asyncio.sleep(PAUSE_S)
        raise Interrupted(
            f"the nodes found no consistent cut between transaction commits.{problem}", hint="See: ottla doctor"
        )

    async def _try_to_choose(
        self, commits_ms: int, partitions: CutPartitions, renewed: Callable[[], Awaitable[CutPartitions]] | None
    ) -> ConsistentCut | None:
        await self._nodes.refresh()
        before = self._nodes.transaction_coordinators()
        held = await self._hold(commits_ms)
        if not all(each.knows_all for each in held):
            return None
        ending = _ending(held)
        first, then = partitions if renewed is None else await renewed()
        logs = await self._nodes.describe_logs(first)
        logs |= await self._nodes.describe_logs(then)
        held = await self._hold()
        await self._nodes.refresh()
        is_whole = all(each.kept and each.commits_waited and each.knows_all for each in held)
        # A producer that has begun another transaction meanwhile would have that one in some logs.
        is_whole &= ending <= _ending(held)
        if not is_whole or self._nodes.transaction_coordinators() != before:
            return None
        return ConsistentCut(
            {topic_partition: _committed(log, ending) for topic_partition, log in logs.items()}, ending
        )

    async def _hold(self, commits_ms: int = 0) -> list[HeldForBackup]:
        request = HoldForBackupRequest(KEEP_MS, commits_ms, self.holder)
        return list((await self._nodes.send_to_all(request, HeldForBackup)).values())

    async def check(self) -> None:
        """Raise Interrupted if a node has lost the hold since ``choose``, and so may have compacted records."""
        self._is_broken |= not all(each.kept for each in await self._hold())
        if self._is_broken:
            raise Interrupted("a node has restarted while compacted topics were copied.")

    async def renew(self) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            with suppress(OttlaError):  # a restarted node reports that it has lost the hold
                self._is_broken |= not all(each.kept for each in await self._hold())


def _ending(held: list[HeldForBackup]) -> frozenset[ProducerId]:
    return frozenset(producer for each in held for producer in each.ending)


def _committed(log: DescribedLog, ending: frozenset[ProducerId]) -> DescribedLog:
    """Return ``log`` without the open transactions of the ``ending`` producers, which count as committed."""
    left = tuple(each for each in log.uncommitted if each[0] not in ending or each[2] < log.end)
    return replace(log, uncommitted=left)


@asynccontextmanager
async def retention_hold(nodes: Nodes) -> AsyncIterator[RetentionHold]:
    """Yield a RetentionHold, which suspends compaction. It is renewed during the block, and then released."""
    hold = RetentionHold(nodes, nodes.new_id())
    renewing = asyncio.create_task(hold.renew(), name="keep-for-backup")
    try:
        yield hold
    finally:
        renewing.cancel()
        with suppress(OttlaError):
            await nodes.send_to_all(HoldForBackupRequest(0, 0, hold.holder), HeldForBackup)


# --- Copying ----------------------------------------------------------------------------------------------------------

CONCURRENCY = 4
"""Logs that are copied at the same time."""
ATTEMPTS = 3
EARLIER = 10
"""The number of backups that are searched for an earlier copy of a log."""


class BackupSelection(NamedTuple):
    """What to back up: all topics, or those that match ``pattern``. ``rate`` limits the bytes read per second."""

    pattern: str | None = None
    has_records: bool = True
    rate: int | None = None

    def among(self, names: Iterable[str]) -> tuple[str, ...]:
        """Return the selected topics, sorted and without internal topics."""
        return matching_with_positions(".*" if self.pattern is None else self.pattern, names)


class _Contents:
    """The snapshot of the metadata that goes into a backup, and the topics that it selects for copying."""

    def __init__(self, nodes: Nodes, wanted: BackupSelection, snapshot: bytes, image: MetadataImage) -> None:
        self._nodes, self._wanted = nodes, wanted
        self.snapshot, self.image = snapshot, image

    @property
    def internal(self) -> list[Topic]:
        return [self.image.topics[name] for name in (OFFSETS, QUEUES) if name in self.image.topics]

    @property
    def chosen(self) -> list[Topic]:
        topics = self.image.topics
        return [topics[name] for name in (*self._wanted.among(topics), SCHEMA_TOPIC) if name in topics]

    @property
    def partitions(self) -> CutPartitions:
        return _partitions_of(self.internal), _partitions_of(self.chosen)

    async def renew(self) -> CutPartitions:
        """Read the metadata again, and return its partitions."""
        self.snapshot, self.image = await self._nodes.read_metadata()
        await self._nodes.refresh()
        return self.partitions

    def may_split_transactions(self) -> bool:
        """Return whether the cluster has transactions, and its last listing has partitions that are missing here."""
        grown = {
            topic.name
            for topic_id, topic in self._nodes.topics.items()
            if (old := self.image.topic_by_id(TopicId(topic_id))) is None or len(old.partitions) < len(topic.partitions)
        }
        return bool(self._nodes.transaction_coordinators() and (self._wanted.among(grown) or OFFSETS in grown))


async def create(client: "Client", location: BackupLocation, wanted: BackupSelection) -> None:
    """Create a backup, and print its name."""
    clock = client.cluster.clock
    started_s = clock.monotonic()
    name, backup, copied = await backup_with_retries(client, location, wanted)
    sys.stdout.write(f"{name}\n")
    topics = counted(len([topic for topic in backup.topics if topic.name not in INTERNAL_TOPICS]), "topic")
    what = topics if wanted.has_records else "the metadata"
    eprint(f"Backed up {what} in {clock.monotonic() - started_s:.1f} s. {show_bytes(copied)} were new.")
    if isinstance(location, StoreLocation):
        eprint("This is the cluster's remote store: uploaded records were not copied, and go with their topic.")


async def backup_with_retries(
    client: "Client", location: BackupLocation, wanted: BackupSelection
) -> tuple[str, Backup, int]:
    """Return the result of ``make_backup``, which is tried up to ATTEMPTS times while it raises Interrupted."""
    for _ in range(ATTEMPTS - 1):
        try:
            return await make_backup(client, location, wanted)
        except Interrupted as error:
            eprint(f"{error} The backup begins again.")
    return await make_backup(client, location, wanted)


async def make_backup(client: "Client", location: BackupLocation, wanted: BackupSelection) -> tuple[str, Backup, int]:
    """Create a backup. Returns its name, its manifest, and the number of newly stored bytes. Raises OttlaError."""
    nodes, clock = Nodes(client), client.cluster.time
    await nodes.refresh()
    damaged, before = await marked_files(location), await names_of(location)
    sizes = {file: size for file, size in (await location.sizes(DATA)).items() if file not in damaged}
    earlier = await _earlier_logs(location) if wanted.has_records else {}
    contents = _Contents(nodes, wanted, *await nodes.read_metadata())  # late, so that it seldom needs a renewal
    assert client.cluster.latest is not None
    cluster_id = client.cluster.latest.cluster_id
    made_ms, topics, ending, copied = clock.now_ms(), list[TopicCopy](), tuple[ProducerId, ...](), 0
    if wanted.has_records:
        with progress("Copying", 0, in_bytes=True) as bar:
            pointers = _pointers(location, contents.image)
            copier = LogCopier(nodes, location, sizes, clock, ReadThrottle(clock, wanted.rate), bar, pointers)
            if wanted.pattern is not None and not wanted.among(contents.image.topics):
                raise NotFound(f"no topic has a name that matches {wanted.pattern}.", hint="List all: ottla topic ls")
            topics, ending = await _copy_topics(nodes, copier, contents, earlier)
            copied = copier.copied
    metadata = StoredFile(hashlib.sha256(contents.snapshot).hexdigest(), len(contents.snapshot))
    if sizes.get(metadata.name) != metadata.size:
        await location.write(metadata.name, [contents.snapshot])
        copied += metadata.size
    has_pointers = any(log.remote for topic in topics for log in topic.logs)
    manifest = Backup(
        FORMAT_WITH_POINTERS if has_pointers else FORMAT,
        made_ms,
        cluster_id,
        VERSION,
        metadata,
        tuple(topics),
        wanted.pattern,
        wanted.has_records,
        ending,
    )
    if isinstance(location, StoreLocation):
        await _mark_rolled_back(location, before, topics)
    name, data = encode_backup(manifest, before)
    await location.sync()  # everything that the manifest names must be there before it
    await location.write(f"{BACKUPS}{name}{SUFFIX}", [data])
    await location.sync()
    for file in sorted(damaged & manifest.files().keys()):
        await location.remove(marker_of(file))
        eprint(f"Replaced the damaged file {location}/{file}.")
    await _check_not_pruned(location, name, manifest)
    if manifest.is_complete and not isinstance(location, StoreLocation):
        await _notify_nodes(nodes)
    return name, manifest, copied


async def _earlier_logs(location: BackupLocation) -> dict[TopicIdPartition, LogManifest]:
    """Return the newest copy of each log in the last EARLIER backups."""
    topics = [topic for backup in reversed(await newest_backups(location, EARLIER)) for topic in backup.topics]
    return {TopicIdPartition(topic.topic_id, log.partition): log for topic in topics for log in topic.logs}


def _pointers(location: BackupLocation, image: MetadataImage) -> RemoteStorage:
    """Return the pointers to tiered records that the backup can refer to instead of copying them.

    There are none unless ``location`` is the cluster's remote store. Raises Interrupted if a pointer has not been
    verified since an unsafe recovery of the quorum.
    """
    if not isinstance(location, StoreLocation):
        return NO_REMOTE_STORAGE
    if any(each.is_unverified for topic in image.remote.pointers.values() for each in topic.values()):
        raise Interrupted("some partitions have had no leader since the quorum was recovered.")
    return image.remote


async def _mark_rolled_back(location: StoreLocation, before: Sequence[str], topics: Sequence[TopicCopy]) -> None:
    """Mark the topics that have lost records since their last backup as diverged, so that no backup is pruned.

    A log's end offset falls only if records were lost. This check also covers topics that upload no parts, such as
    quiet and compacted ones. ``before`` has the names of the earlier backups, oldest first.
    """
    ends: dict[tuple[TopicId, int], Offset] = {}
    for name in reversed(before):
        with suppress(BackupDamaged, NotFound):  # it may have been pruned meanwhile
            _, older = await read_backup(location, name)
            ends = {(topic.topic_id, log.partition): log.end for topic in older.topics for log in topic.logs} | ends
            if older.is_complete:
                break
    for topic in topics:
        if any(log.end < ends.get((topic.topic_id, log.partition), 0) for log in topic.logs):
            await set_diverged(location.store, topic_folder(location.cluster_id, topic.topic_id), is_diverged=True)
            eprint(
                f"Warning: {topic.name} has lost records since its last backup. Earlier backups are kept: list them "
                "with `ottla backup ls`, and restore one with --backup NAME."
            )


async def _check_not_pruned(location: BackupLocation, name: str, backup: Backup) -> None:
    """If pruning has deleted files that the new backup needs, remove its manifest and raise Interrupted."""
    if backup.files().keys() - (await location.sizes(DATA)).keys():
        await location.remove(f"{BACKUPS}{name}{SUFFIX}")
        raise Interrupted("the removal of old backups has deleted files of this one.")


async def _copy_topics(
    nodes: Nodes, copier: LogCopier, contents: _Contents, earlier: dict[TopicIdPartition, LogManifest]
) -> tuple[list[TopicCopy], tuple[ProducerId, ...]]:
    """Copy the records of the chosen topics and the progress of all groups, up to one consistent cut.

    Also returns the producers whose transactions are committed, although some copied logs lack their markers.
    """
    internal, chosen = contents.internal, contents.chosen
    await nodes.refresh()
    await _check_deleted(nodes, [topic for topic in (*chosen, *internal) if topic.topic_id not in nodes.topics])
    async with retention_hold(nodes) as hold:
        logs, ending = await hold.choose(*contents.partitions)
        if contents.may_split_transactions():
            logs, ending = await hold.choose(*contents.partitions, contents.renew)
            internal, chosen = contents.internal, contents.chosen
            copier.remote = _pointers(copier.location, contents.image)
        copier.expect(logs.values())
        # Compaction resumes when these are copied, so they come first.
        gapped = {topic_partition.topic_id for topic_partition, log in logs.items() if log.has_gaps}
        first = [topic for topic in chosen if topic.topic_id in gapped]
        copies = await _copy(copier, [*internal, *first], logs, earlier)
        await hold.check()
    copies += await _copy(copier, [topic for topic in chosen if topic.topic_id not in gapped], logs, earlier)
    copied = {copy.topic_id for copy in copies}
    missing = [topic for topic in (*chosen, *internal) if topic.topic_id not in copied]
    await _check_deleted(nodes, missing)
    for topic in missing:
        eprint(f"{topic.name} was deleted meanwhile, so the backup lacks it.")
    return copies, tuple(sorted(ending))


async def _check_deleted(nodes: Nodes, missing: Collection[Topic]) -> None:
    """Raise OttlaError unless the newest metadata confirms that these topics were deleted.

    Their absence from a topic listing is no proof, because a listing also omits topics that the user may not describe.
    """
    if not missing:
        return
    _, image = await nodes.read_metadata()
    if existing := [topic.name for topic in missing if image.topic_by_id(topic.topic_id) is not None]:
        message = f"no backup was created, because this user may not describe the topics {some_of(existing)}."
        raise OttlaError(message, code=ErrorCode.TOPIC_AUTHORIZATION_FAILED.stable_code, hint=SUPER_USER_HINT)


def _partitions_of(topics: Iterable[Topic]) -> list[TopicIdPartition]:
    return [TopicIdPartition(topic.topic_id, number) for topic in topics for number in range(len(topic.partitions))]


async def _copy(
    copier: LogCopier, topics: Collection[Topic], logs: DescribedLogs, earlier: dict[TopicIdPartition, LogManifest]
) -> list[TopicCopy]:
    gone: set[TopicId] = set()

    async def copy(topic_partition: TopicIdPartition) -> LogManifest | None:
        log = logs.get(topic_partition)
        if log is not None and topic_partition.topic_id not in gone:
            try:
                return await copier.copy(log, earlier.get(topic_partition))
            except TopicGone:
                pass
        gone.add(topic_partition.topic_id)
        return None

    calls = (partial(copy, topic_partition) for topic_partition in _partitions_of(topics))
    copied = iter(await bounded_gather(CONCURRENCY, calls))
    found = [(topic, [next(copied) for _ in topic.partitions]) for topic in topics]
    return [
        TopicCopy(topic.name, topic.topic_id, tuple(log for log in copies if log is not None))
        for topic, copies in found
        if topic.topic_id not in gone
    ]


async def _notify_nodes(nodes: Nodes) -> None:
    try:
        await nodes.send_to_all(BackupMadeRequest(), MadeNoted)
    except OttlaError as error:
        eprint(f"Not all nodes know of the backup: {error}")
