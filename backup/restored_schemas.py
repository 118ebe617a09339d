"""Decides whether the schema registry of a backup is restored, and compares it with that of the cluster.

Records name their schema by id, so they are decoded correctly only if each id has the same schema as in the backup.
"""

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence

from ottla.broker.coordinator.schemas.records import (
    HighestIds,
    RegistryRecord,
    SchemaVersion,
    decode_record,
    encode_key,
    encode_value,
)
from ottla.client.errors import OttlaError
from ottla.common.command_errors import incomplete
from ottla.common.messages import eprint, some_of
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import Record
from ottla.log.batch.records import batches_in
from ottla.log.environment.storage import Buffer
from ottla.log.errors import CorruptBatch
from ottla.log.model import TopicId, TopicIdPartition
from ottla.protocol.backups import LogRead, ReadLogRequest
from ottla.protocol.config_tables import BY_BOTH, BY_RECORD, RESTORE_BACKUP
from ottla.protocol.message import SCHEMA_TOPIC
from ottla.protocol.primitives import Malformed
from ottla.protocol.schemas import context_of, id_in, in_context
from ottla.protocol.sites import last_reserved_id
from ottla.raft.metadata.image import MetadataImage

from .contents import Backup, LogManifest
from .locations import BackupLocation, read_stored
from .log_copier import READ_BYTES
from .nodes import Nodes
from .restored_topics import RESTORING, RestoreTarget

VersionsBySubject = Mapping[tuple[str, int], SchemaVersion]
"""The content of a registry, by subject and version."""


def registry_in(backup: Backup, image: MetadataImage) -> RestoreTarget | None:
    """Return the backup's schema registry topic as a restore target under its original name, or None if absent."""
    copy = next((topic for topic in backup.topics if topic.name == SCHEMA_TOPIC), None)
    return None if copy is None else RestoreTarget(image.topics[SCHEMA_TOPIC], SCHEMA_TOPIC, copy.logs)


async def reserving_batch(location: BackupLocation, log: LogManifest, now_ms: int) -> bytes:
    """Return a batch for the end of a restored registry's log, after which it skips ids. Raises BackupDamaged.

    The original may have assigned further ids since the backup, and running producers keep writing them into records.
    """
    highest: dict[str, int] = {}
    async for each in _stored_records(location, [log]):
        match _decoded(each):
            case RegistryRecord(value=SchemaVersion(subject=subject, id=number)):
                found = {context_of(subject): number}
            case RegistryRecord(value=HighestIds(highest_ids=found)):
                pass
            case _:
                continue
        highest |= {context: max(number, highest.get(context, 0)) for context, number in found.items()}
    default = context_of("")
    highest[default] = max([highest.get(default, 0), *map(last_reserved_id, (0, *highest.values()))])
    record, builder = RegistryRecord("NOOP", "", value=HighestIds(highest)), BatchBuilder()
    builder.append(encode_key(record), encode_value(record), timestamp_ms=now_ms)
    return bytes(builder.build(base_offset=log.end))


def has_registry(nodes: Nodes) -> bool:
    """Return whether the cluster has a registry, other than one whose restore is unfinished."""
    found = (topic for topic in nodes.topics.values() if topic.name == SCHEMA_TOPIC)
    return any(not topic.configs.get(RESTORE_BACKUP, "").startswith(RESTORING) for topic in found)


async def check_without_registry(location: BackupLocation, topics: Sequence[RestoreTarget]) -> OttlaError | None:
    """Return an error if records have schema ids although the backup has no registry, or None. Raises BackupDamaged."""
    names = [each.name for each in topics if await _ids_in(location, each.logs)]
    if not names:
        return None
    return incomplete(
        f"records of {some_of(names)} have schema ids, but this backup has no schemas.",
        "They may be decoded with the wrong schema. Restore a backup of all topics, or use: ottla schema copy",
    )


async def compare_registries(
    nodes: Nodes, location: BackupLocation, registry: RestoreTarget, topics: Sequence[RestoreTarget] | None
) -> OttlaError | None:
    """Return an error if backed-up schemas are missing in the cluster or have other ids, else None. Raises OttlaError.

    Only schemas in the subjects of ``topics`` or used by their records are compared; all if ``topics`` is None.
    """
    stored = _versions([record async for record in _stored_records(location, registry.logs)])
    present = _versions([record async for record in _present_records(nodes)])
    meanings = {(context_of(each.subject), each.id): _meaning(each, present) for each in present.values()}
    differing = [
        each for each in stored.values() if meanings.get((context_of(each.subject), each.id)) != _meaning(each, stored)
    ]
    # The ids in remote records are not known, so all of them may be used.
    if differing and topics is not None and not any(log.remote for each in topics for log in each.logs):
        subjects = {f"{each.topic.name}-{part}" for each in topics for part in ("key", "value")}
        ids = await _ids_in(location, [log for each in topics for log in each.logs])
        differing = [each for each in differing if each.subject in subjects or each.id in ids]
    if not differing:
        return None
    names = some_of(sorted({f"{each.id} ({each.subject})" for each in differing}))
    return incomplete(
        "the schemas were not restored, because this cluster has schemas of its own. "
        f"These ids are missing here or have another schema: {names}.",
        "Records with these ids cannot be decoded, or are decoded wrongly. Restore into a cluster without schemas.",
    )


async def check_subjects(
    nodes: Nodes,
    location: BackupLocation,
    registry: RestoreTarget,
    topics: Sequence[RestoreTarget],
    configs: Mapping[str, str],
) -> OttlaError | None:
    """Check that the schemas of ``topics`` are registered under the subjects for the topics' new names.

    If some are missing, this prints a warning and returns None. It returns an error instead if schema validation, with
    the overrides in ``configs``, would then refuse producers. Raises OttlaError.
    """
    stored = _versions([record async for record in _stored_records(location, registry.logs)])
    present = _versions([record async for record in _present_records(nodes)]) if has_registry(nodes) else stored
    missing, refusing = _missing_subjects(stored, present, topics, configs)
    if not missing:
        return None
    problem = f"these subjects are missing here, or lack schemas of the backup: {some_of(missing)}."
    hint = "Register the schemas with: ottla schema add SUBJECT FILE"
    if refusing:
        return incomplete(f"{problem} Schema validation refuses the producers of {some_of(refusing)}.", hint)
    eprint(f"Warning: {problem} {hint}")
    return None


def _missing_subjects(
    stored: VersionsBySubject, present: VersionsBySubject, topics: Sequence[RestoreTarget], configs: Mapping[str, str]
) -> tuple[list[str], list[str]]:
    """Return two lists: the subjects that lack a backed-up schema, and the topics that validate against them."""
    registered = {(each.subject, each.id) for each in present.values() if not each.deleted}
    versions = [each for each in stored.values() if not each.deleted]
    missing, refusing = set(), set()
    for topic in topics:
        old, settings = topic.topic.name, {**topic.topic.configs, **configs}
        for what in ("key", "value"):
            strategy = settings.get(f"confluent.{what}.subject.name.strategy")
            validates = settings.get(f"confluent.{what}.schema.validation", "").lower() == "true"
            for each in versions:
                fits = each.subject.startswith(f"{old}-") if strategy == BY_BOTH else each.subject == f"{old}-{what}"
                if fits and (subject := topic.name + each.subject.removeprefix(old), each.id) not in registered:
                    missing.add(subject)
                    if validates and strategy != BY_RECORD:
                        refusing.add(topic.name)
    return sorted(missing), sorted(refusing)


def _meaning(
    version: SchemaVersion, versions: VersionsBySubject, path: tuple[SchemaVersion, ...] = ()
) -> tuple[object, ...]:
    """Return a value for comparing schemas: the version's type and text, and those of all schemas it refers to."""
    referred = []
    for each in version.references:
        other = versions.get((in_context(context_of(version.subject), each.subject), each.version))
        is_known = other is not None and other not in path
        referred.append((each.name, _meaning(other, versions, (*path, version)) if other and is_known else None))
    return version.schema_type, version.schema, tuple(referred)


def _decoded(record: Record) -> RegistryRecord | None:
    try:
        return decode_record(record.key or b"", record.value)
    except Malformed as error:
        raise OttlaError(f"the record at offset {record.offset} of {SCHEMA_TOPIC} is invalid: {error}.") from error


def _versions(records: Iterable[Record]) -> VersionsBySubject:
    versions: dict[tuple[str, int], SchemaVersion] = {}
    for each in records:
        record = _decoded(each)
        if record is not None and isinstance(record.value, SchemaVersion):
            versions[record.subject, record.version] = record.value
        elif record is not None and record.kind == "SCHEMA":
            versions.pop((record.subject, record.version), None)
    return versions


async def _ids_in(location: BackupLocation, logs: Iterable[LogManifest]) -> set[int]:
    ids = {id_in(data) async for each in _stored_records(location, logs) for data in (each.key, each.value) if data}
    return {each for each in ids if each is not None}


async def _stored_records(location: BackupLocation, logs: Iterable[LogManifest]) -> AsyncIterator[Record]:
    for log in logs:
        for part in log.parts:
            for record in _records(await read_stored(location, part)):
                if record.offset >= log.start:
                    yield record


async def _present_records(nodes: Nodes) -> AsyncIterator[Record]:
    """Yield the records that the cluster's schema registry topic holds now. Raises OttlaError."""
    topics = [(topic_id, topic) for topic_id, topic in nodes.topics.items() if topic.name == SCHEMA_TOPIC]
    topic_partitions = [
        TopicIdPartition(TopicId(topic_id), each.partition) for topic_id, topic in topics for each in topic.partitions
    ]
    for location, log in (await nodes.describe_logs(topic_partitions)).items():
        offset = log.start
        while offset < log.end:
            if (leader := nodes.leader(location)) is None:
                raise OttlaError(f"{SCHEMA_TOPIC} has no leader.", code="OTTLA-LEADER-NOT-AVAILABLE")
            _, data = await nodes.ask(leader, ReadLogRequest(*location, offset, log.end, READ_BYTES), LogRead)
            offset = max((batch.next_offset for batch in batches_in(data)), default=log.end)
            for record in _records(data):
                yield record


def _records(data: Buffer) -> Iterator[Record]:
    for batch in batches_in(data):
        try:
            yield from () if batch.is_control else batch.records()
        except CorruptBatch:  # a log may hold such a batch, and no consumer can decode it with any schema
            continue
