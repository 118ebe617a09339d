"""The files of a backup. Its manifest is written last, so without one there is no backup.

backups/NAME.json   a manifest: a ``Backup`` as JSON. Its name has the time, and the start of its SHA-256
data/SHA256         a part of a log, or the metadata. Backups share files with equal content
damaged/SHA256      an empty marker: ``verify`` found that file damaged, so ``create`` does not reuse it
"""

import hashlib
import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Annotated

import msgspec

from ottla.client.errors import OttlaError
from ottla.log.model import LeaderEpoch, Offset, ProducerId, TopicId
from ottla.log.remote_pointer import RemotePointer
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.image_codec import UnreadableImage, decode_image

FORMAT, FORMAT_WITH_POINTERS = 1, 2
"""A manifest whose logs begin in the remote store has the second format, so that earlier releases refuse it."""
BACKUPS, DATA, DAMAGED = "backups/", "data/", "damaged/"
SUFFIX = ".json"
_TIME = "%Y%m%d-%H%M%S-%f"
_DIGITS = 16
"""Characters of the manifest's SHA-256 in its name."""
_NAME = re.compile(rf"[0-9]{{8}}-[0-9]{{6}}-[0-9]{{3}}-[0-9a-f]{{{_DIGITS}}}")
"""A backup's name: the date, the time in UTC with milliseconds, and the start of the SHA-256. Names sort by age."""

_Sha256 = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]
OFFSETS, QUEUES = "__consumer_offsets", "__share_group_state"
"""The internal topics that have the progress of groups."""
_Number = Annotated[int, msgspec.Meta(ge=0)]
_Offset = Annotated[Offset, msgspec.Meta(ge=0)]


class BackupDamaged(OttlaError):
    """A file of a backup is missing or damaged, or its format is unknown."""

    code = "OTTLA-BACKUP-DAMAGED"


class StoredFile(msgspec.Struct, frozen=True):
    """A file in the ``data/`` folder of a backup location, named by the SHA-256 of its content."""

    sha256: _Sha256
    size: _Number

    @property
    def name(self) -> str:
        return DATA + self.sha256


class LogPart(StoredFile, frozen=True):
    """A file with batches of one log, as nodes store them. ``epoch`` is the leader epoch of the last batch."""

    start: _Offset
    end: _Offset
    epoch: Annotated[LeaderEpoch, msgspec.Meta(ge=0)]


class LogManifest(msgspec.Struct, frozen=True, omit_defaults=True):
    """A partition's records from the offset ``start`` up to, but not including, ``end``.

    The first part may begin earlier, with the batch that contains ``start``. ``uncommitted`` has the producers of
    transactions that were aborted or open, with the first and last offset of each. ``has_gaps`` means that compaction
    may have removed records. In a backup within the remote store, ``remote`` points to the records below ``start``.
    """

    partition: _Number
    start: _Offset
    end: _Offset
    has_gaps: bool
    uncommitted: tuple[tuple[ProducerId, Offset, Offset], ...]
    parts: tuple[LogPart, ...]
    remote: RemotePointer | None = None

    @property
    def size_bytes(self) -> int:
        return sum(part.size for part in self.parts) + (0 if self.remote is None else self.remote.size_bytes)

    @property
    def log_start(self) -> Offset:
        """The log start offset, including the records in the remote store."""
        return self.start if self.remote is None else self.remote.start_offset

    @property
    def log_end(self) -> Offset:
        """The log end offset. It is above ``end`` if ``remote`` includes parts uploaded after the backup."""
        return self.end if self.remote is None else max(self.end, self.remote.end_offset)


class TopicCopy(msgspec.Struct, frozen=True):
    """A topic's entry in a backup's manifest. Its configs are in the backup's metadata file."""

    name: str
    topic_id: TopicId
    logs: tuple[LogManifest, ...]


class Backup(msgspec.Struct, frozen=True):
    """The manifest of one backup, which names all its files.

    ``metadata`` is a file with all metadata: topics, settings, users and permissions. ``pattern`` chose the topics, or
    is None for all. ``topics`` includes the internal topics with group offsets and queue state, and is empty if only
    metadata was wanted. ``ending`` has the producers whose transactions were committed, but still lacked markers.
    """

    format: int
    made_ms: _Number
    cluster_id: str
    release: str
    metadata: StoredFile
    topics: tuple[TopicCopy, ...]
    pattern: str | None = None
    has_records: bool = True
    ending: tuple[ProducerId, ...] = ()

    @property
    def is_complete(self) -> bool:
        return self.has_records and self.pattern is None

    def files(self) -> dict[str, StoredFile]:
        parts = (part for topic in self.topics for log in topic.logs for part in log.parts)
        return {file.name: file for file in (self.metadata, *parts)}


def encode_backup(backup: Backup, earlier: Iterable[str] = ()) -> tuple[str, bytes]:
    """Return the backup's name, made of its time and checksum, and its encoded manifest.

    The name sorts after the ``earlier`` ones, even if one of them is from a clock that was ahead.
    """
    data, millisecond = msgspec.json.encode(backup), timedelta(milliseconds=1)
    created = datetime.fromtimestamp(0, UTC) + backup.made_ms * millisecond
    with suppress(ValueError):  # there is no earlier one
        created = max(created, datetime.strptime(max(earlier)[:19], _TIME).replace(tzinfo=UTC) + millisecond)
    return f"{created.strftime(_TIME)[:19]}-{hashlib.sha256(data).hexdigest()[:_DIGITS]}", data


def decode_backup(name: str, data: bytes) -> Backup:
    """Check and decode the manifest ``data`` of the backup ``name``. Raises BackupDamaged."""
    where = f"{BACKUPS}{name}{SUFFIX}"
    if hashlib.sha256(data).hexdigest()[:_DIGITS] != name.rpartition("-")[2]:
        raise BackupDamaged(f"{where} is damaged: its content does not match its checksum.")
    try:
        backup = msgspec.json.decode(data, type=Backup)
    except msgspec.MsgspecError as error:
        raise BackupDamaged(f"{where} is not the manifest of a backup: {error}.") from error
    if backup.format not in (FORMAT, FORMAT_WITH_POINTERS):
        raise BackupDamaged(f"{where} has format {backup.format}, which this release does not know.")
    for topic in backup.topics:
        for log in topic.logs:
            if (problem := _completeness_error(log)) is not None:
                raise BackupDamaged(f"{where} describes an incomplete log of {topic.name}-{log.partition}: {problem}.")
    return backup


def _completeness_error(log: LogManifest) -> str | None:
    """Return an error message if the log's parts do not cover all its offsets, or None if they do."""
    if log.remote is not None and log.remote.end_offset != log.start:
        return f"its remote records end at {log.remote.end_offset}, not at {log.start}"
    if not log.parts:
        return None if log.start == log.end or log.has_gaps else "it has no records"
    if log.parts[0].start > log.start and not log.has_gaps:
        return f"its records begin at {log.parts[0].start}, not at {log.start}"
    for before, part in zip(log.parts, log.parts[1:], strict=False):
        if part.start != before.end:
            return f"offset {before.end} is followed by {part.start}"
    return None if log.parts[-1].end == log.end else f"its records end at {log.parts[-1].end}, not at {log.end}"


def name_in(file: str) -> str | None:
    """Return the name of the backup whose manifest is called ``file``, or None if it is not a manifest."""
    name = file.removeprefix(BACKUPS).removesuffix(SUFFIX)
    return name if _NAME.fullmatch(name) and file == f"{BACKUPS}{name}{SUFFIX}" else None


# --- The metadata in a backup -----------------------------------------------------------------------------------------


def image_in(snapshot: bytes, cluster_id: str) -> MetadataImage:
    """Decode the metadata image from a snapshot of the cluster ``cluster_id``. Raises BackupDamaged."""
    # Late, because it loads structlog, which `ottla backup ls` does not need.
    from ottla.raft.consensus.snapshot import SnapshotDamaged, decode_snapshot

    try:
        return decode_image(decode_snapshot(snapshot, cluster_id).state)
    except SnapshotDamaged as damage:
        raise BackupDamaged(f"the metadata cannot be read: {damage.message}.") from damage
    except UnreadableImage as error:
        raise BackupDamaged(
            f"the metadata cannot be read: {error}.", hint="Use the release that created it."
        ) from error
