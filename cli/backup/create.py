"""`ottla backup create`: copies a running cluster."""

import hashlib
import sys
from collections.abc import Collection, Iterable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from ottla.client.errors import OttlaError
from ottla.client.version import VERSION
from ottla.log.model import ProducerId, TopicId, TopicIdPartition
from ottla.protocol.backup.requests import (
    BackupMadeRequest,
    MadeNoted,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import INTERNAL_TOPICS, SCHEMA_TOPIC
from ottla.protocol.topic_patterns import matching
from ottla.raft.metadata.image import MetadataImage, Topic

from ..incomplete import some_of
from ..output import counted, show_bytes, talk
from ..problems import NotFound
from ..progress import progress
from ..sdk import SUPER_USER_HINT
from .contents import BACKUPS, DATA, SUFFIX, Backup, LogManifest, StoredFile, TopicCopy, encode_backup
from .log_copier import LogCopier, ReadThrottle, TopicGone
from .moment import DescribedLogs, Interrupted, keeping
from .nodes import Nodes
from .places import BackupLocation
from .stored import marked_files, marker_of, newest_backups
from .together import together

if TYPE_CHECKING:
    from ottla.client.client import Client

PROGRESS_TOPICS = ("__consumer_offsets", "__share_group_state")
"""The internal topics that have the progress of groups."""
AT_ONCE = 4
"""Logs that are copied at the same time."""
ATTEMPTS = 3
EARLIER = 10
"""Backups in which an earlier copy of a log is looked for."""


class BackupSelection(NamedTuple):
    """The part to copy: all topics, or those that match ``pattern``; at most ``rate`` bytes a second."""

    pattern: str | None = None
    has_records: bool = True
    rate: int | None = None


async def create(client: "Client", place: BackupLocation, wanted: BackupSelection) -> None:
    """Make a backup, and print its name."""
    clock = client.cluster.clock
    started_s = clock.monotonic()
    for attempt in range(1, ATTEMPTS + 1):
        try:
            name, backup, copied = await make_backup(client, place, wanted)
            break
        except Interrupted as error:
            if attempt == ATTEMPTS:
                raise
            talk(f"{error} The backup begins again.")
    sys.stdout.write(f"{name}\n")
    topics = counted(len([topic for topic in backup.topics if topic.name not in INTERNAL_TOPICS]), "topic")
    what = topics if wanted.has_records else "the metadata"
    talk(f"Backed up {what} in {clock.monotonic() - started_s:.1f} s. {show_bytes(copied)} were new.")


async def make_backup(client: "Client", place: BackupLocation, wanted: BackupSelection) -> tuple[str, Backup, int]:
    """Make a backup. Returns its name, its manifest, and the bytes that were new. Raises OttlaError."""
    nodes, clock = Nodes(client), client.cluster.clock
    await nodes.refresh()
    damaged = await marked_files(place)
    sizes = {file: size for file, size in (await place.sizes(DATA)).items() if file not in damaged}
    snapshot, image = await nodes.read_metadata()
    metadata = StoredFile(hashlib.sha256(snapshot).hexdigest(), len(snapshot))
    assert client.cluster.latest is not None
    cluster_id = client.cluster.latest.cluster_id
    made_ms, topics, ending, copied = clock.now_ms(), list[TopicCopy](), tuple[ProducerId, ...](), 0
    if wanted.has_records:
        chosen = image.topics if wanted.pattern is None else matching(wanted.pattern, image.topics)
        earlier: dict[TopicIdPartition, LogManifest] = {}
        for backup in reversed(await newest_backups(place, EARLIER)):
            earlier |= {
                TopicIdPartition(topic.topic_id, log.partition): log for topic in backup.topics for log in topic.logs
            }
        with progress("Copying", 0, in_bytes=True) as bar:
            copier = LogCopier(nodes, place, sizes, clock, ReadThrottle(clock, wanted.rate), bar)
            names = matching(".*", chosen)
            if wanted.pattern is not None and not names:
                raise NotFound(f"no topic has a name that matches {wanted.pattern}.", hint="List all: ottla topic ls")
            if SCHEMA_TOPIC in image.topics:
                names = (*names, SCHEMA_TOPIC)
            topics, ending = await _copy_topics(nodes, copier, image, names, earlier)
            copied = copier.copied
    if sizes.get(metadata.name) != metadata.size:
        await place.write(metadata.name, [snapshot])
        copied += metadata.size
    made = Backup(1, made_ms, cluster_id, VERSION, metadata, tuple(topics), wanted.pattern, wanted.has_records, ending)
    name, data = encode_backup(made)
    await place.settle()  # everything that the manifest names must be there before it
    await place.write(f"{BACKUPS}{name}{SUFFIX}", [data])
    await place.settle()
    for file in sorted(damaged & made.files().keys()):
        await place.remove(marker_of(file))
        talk(f"Replaced the damaged file {place}/{file}.")
    if wanted.has_records and wanted.pattern is None:
        await _tell(nodes)
    return name, made, copied


async def _copy_topics(
    nodes: Nodes,
    copier: LogCopier,
    image: MetadataImage,
    names: Iterable[str],
    earlier: dict[TopicIdPartition, LogManifest],
) -> tuple[list[TopicCopy], tuple[ProducerId, ...]]:
    """Copy the records of these topics and the progress of all groups, as they are at one moment.

    Also returns ``Backup.ending``.
    """
    internal = [image.topics[name] for name in PROGRESS_TOPICS if name in image.topics]
    chosen = [image.topics[name] for name in names]
    await nodes.refresh()
    await _check_deleted(nodes, [topic for topic in (*chosen, *internal) if topic.topic_id not in nodes.topics])
    async with keeping(nodes) as keeper:
        logs, ending = await keeper.choose(_places(internal), _places(chosen))
        copier.expect(logs.values())
        # Compaction goes on when these are copied, so they come first.
        gapped = {place.topic_id for place, log in logs.items() if log.has_gaps}
        first = [topic for topic in chosen if topic.topic_id in gapped]
        copies = await _copy(copier, [*internal, *first], logs, earlier)
        await keeper.check()
    copies += await _copy(copier, [topic for topic in chosen if topic.topic_id not in gapped], logs, earlier)
    copied = {copy.topic_id for copy in copies}
    missing = [topic for topic in (*chosen, *internal) if topic.topic_id not in copied]
    await _check_deleted(nodes, missing)
    for topic in missing:
        talk(f"{topic.name} was deleted meanwhile, so the backup lacks it.")
    return copies, tuple(sorted(ending))


async def _check_deleted(nodes: Nodes, missing: Collection[Topic]) -> None:
    """Raise OttlaError unless the newest metadata confirms that these topics were deleted.

    A topic that the user may not describe is missing from the list of topics, too.
    """
    if not missing:
        return
    _, image = await nodes.read_metadata()
    if existing := [topic.name for topic in missing if image.topic_by_id(topic.topic_id) is not None]:
        message = f"no backup was made, because this user may not describe the topics {some_of(existing)}."
        raise OttlaError(message, code=ErrorCode.TOPIC_AUTHORIZATION_FAILED.stable_code, hint=SUPER_USER_HINT)


def _places(topics: Iterable[Topic]) -> list[TopicIdPartition]:
    return [TopicIdPartition(topic.topic_id, number) for topic in topics for number in range(len(topic.partitions))]


async def _copy(
    copier: LogCopier, topics: Collection[Topic], logs: DescribedLogs, earlier: dict[TopicIdPartition, LogManifest]
) -> list[TopicCopy]:
    gone: set[TopicId] = set()

    async def copy(place: TopicIdPartition) -> LogManifest | None:
        log = logs.get(place)
        if log is not None and place.topic_id not in gone:
            try:
                return await copier.copy(log, earlier.get(place))
            except TopicGone:
                pass
        gone.add(place.topic_id)
        return None

    copied = iter(await together(AT_ONCE, (partial(copy, place) for place in _places(topics))))
    found = [(topic, [next(copied) for _ in topic.partitions]) for topic in topics]
    return [
        TopicCopy(topic.name, topic.topic_id, tuple(log for log in copies if log is not None))
        for topic, copies in found
        if topic.topic_id not in gone
    ]


async def _tell(nodes: Nodes) -> None:
    """Let the nodes know that there is a new backup, so that no alert says otherwise."""
    try:
        await nodes.ask_all(BackupMadeRequest(), MadeNoted)
    except OttlaError as error:
        talk(f"Not all nodes know of the backup: {error}")
