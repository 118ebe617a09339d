"""Reads the records and offsets of a backup, as a reader of committed records would."""

import asyncio
from pathlib import Path

from ottla.backup.contents import Backup, LogManifest, TopicCopy
from ottla.backup.locations import DirectoryLocation, read_backup, read_stored
from ottla.broker.coordinator.group.coordinator import decode_batches
from ottla.broker.coordinator.group.offsets import OffsetMetadataManager
from ottla.broker.coordinator.group.records import OffsetCommitKey
from ottla.log.batch.batch_format import Record
from ottla.log.batch.markers import Marker
from ottla.log.batch.records import batches_in


def newest(directory: Path) -> Backup:
    return asyncio.run(read_backup(DirectoryLocation(directory)))[1]


def bytes_of(directory: Path, log: LogManifest) -> bytes:
    async def read() -> bytes:
        return b"".join([await read_stored(DirectoryLocation(directory), part) for part in log.parts])

    return asyncio.run(read())


def topic_of(backup: Backup, name: str) -> TopicCopy:
    return next(topic for topic in backup.topics if topic.name == name)


def committed(directory: Path, log: LogManifest) -> list[Record]:
    """Return all records of a log, except those of transactions that were not committed."""
    found = []
    for batch in batches_in(bytes_of(directory, log)):
        gone = any(
            producer == batch.producer_id and first <= batch.base_offset <= last
            for producer, first, last in log.uncommitted
        )
        if not batch.is_control and not (batch.is_transactional and gone):
            found += [record for record in batch.records() if record.offset >= log.start]
    return found


def committed_offsets(directory: Path, backup: Backup) -> dict[tuple[str, str, int], int]:
    """Return the committed offsets by group, topic and partition."""
    offsets = OffsetMetadataManager()
    for log in topic_of(backup, "__consumer_offsets").logs:
        for record, _ in decode_batches(bytes_of(directory, log))[0]:
            if isinstance(record, Marker):
                offsets.end_transaction(record)
            elif isinstance(record.key, OffsetCommitKey):
                offsets.replay(record)
    return {(group, *place): value.offset for group in offsets.groups() for place, value in offsets.of(group).items()}
