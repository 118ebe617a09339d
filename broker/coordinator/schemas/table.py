"""The schema registry's in-memory state: subjects, versions, ids and settings, built by replaying records."""

from collections import defaultdict
from collections.abc import Iterable
from compression import zstd
from dataclasses import dataclass, field
from sys import intern

import msgspec
from msgspec import structs

from ottla.protocol.schemas import DEFAULT_CONTEXT, SchemaOwner, context_of, in_context
from ottla.schemas.compatibility import DEFAULT
from ottla.schemas.model import ReferencedSchema

from ..state_machine import CoordinatorResult, Timers
from .records import (
    HighestIds,
    RegistryConfig,
    RegistryMode,
    RegistryRecord,
    RuleSet,
    SchemaMetadata,
    SchemaReference,
    SchemaVersion,
    identity,
)

# --- compressed versions ----------------------------------------------------------------------------------------------
# Versions are compressed in memory, since most schemas resemble each other.

FIRST_BYTES = 64 << 10
"""The texts of the first schemas, up to this size, are the samples for a dictionary that helps with all later ones."""
DICTIONARY_BYTES = 16 << 10
SAMPLES_MIN = 8
"""zstd needs at least this many texts to train a dictionary."""
ZSTD_LEVEL = 3


class SchemaCompressor:
    """Compresses schema texts with a zstd dictionary. The first texts train it, and are compressed without it."""

    def __init__(self) -> None:
        self._first: list[bytes] = []
        self._sample_bytes_left = FIRST_BYTES
        self._dictionary: zstd.ZstdDict | None = None
        self._compressor = zstd.ZstdCompressor(ZSTD_LEVEL)

    def pack(self, text: str) -> bytes:
        """Compress a schema text. The result's first byte is 1 if the shared dictionary was used, otherwise 0."""
        data = text.encode()
        if self._dictionary is None:
            if self._sample_bytes_left > 0 or len(self._first) < SAMPLES_MIN:
                self._first.append(data)
                self._sample_bytes_left -= len(data)
                return b"\0" + self._compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)
            self._dictionary = _dictionary(self._first)
            self._first = []
            self._compressor = zstd.ZstdCompressor(ZSTD_LEVEL, zstd_dict=self._dictionary.as_digested_dict)
        return b"\1" + self._compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)

    def unpack(self, packed: bytes) -> str:
        return zstd.decompress(memoryview(packed)[1:], self._dictionary if packed[0] else None).decode()


def _dictionary(texts: list[bytes]) -> zstd.ZstdDict:
    """Train a zstd dictionary on ``texts``. If that fails, use the raw texts, which makes compression slower."""
    try:
        return zstd.train_dict(texts, DICTIONARY_BYTES)
    except zstd.ZstdError:  # they have too little in common
        return zstd.ZstdDict(b"".join(texts)[-FIRST_BYTES:], is_raw=True)


class CompressedVersion(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A SchemaVersion as it is kept in memory, with its schema text compressed."""

    subject: str
    version: int
    id: int
    md5: str
    schema_type: str
    references: tuple[SchemaReference, ...]
    metadata: SchemaMetadata | None
    rule_set: RuleSet | None
    deleted: bool
    packed: bytes
    packing: SchemaCompressor

    @classmethod
    def of(cls, version: SchemaVersion, subject: str, packing: SchemaCompressor) -> "CompressedVersion":
        """Compress a version. ``subject`` is passed separately so that a subject's versions share one string."""
        return cls(
            subject=subject,
            version=version.version,
            id=version.id,
            md5=version.md5,
            schema_type=intern(version.schema_type),
            references=version.references,
            metadata=version.metadata,
            rule_set=version.rule_set,
            deleted=version.deleted,
            packed=packing.pack(version.schema),
            packing=packing,
        )

    @property
    def schema(self) -> str:
        """The text, which is decompressed at each access."""
        return self.packing.unpack(self.packed)

    @property
    def identity(self) -> str:
        return identity(self.md5, self.metadata, self.rule_set)

    def whole(self, *, deleted: bool) -> SchemaVersion:
        return SchemaVersion(
            subject=self.subject,
            version=self.version,
            id=self.id,
            md5=self.md5,
            schema_type=self.schema_type,
            references=self.references,
            metadata=self.metadata,
            rule_set=self.rule_set,
            schema=self.schema,
            deleted=deleted,
        )


AnyVersion = SchemaVersion | CompressedVersion


# --- table ------------------------------------------------------------------------------------------------------------

SubjectVersion = tuple[str, int]
"""A subject and the number of a version."""


@dataclass(slots=True)
class ContextIds:
    """The schema ids of one context. Only an import can reuse an id, after all versions with it are gone."""

    highest: int = 0
    by_identity: dict[str, int] = field(default_factory=dict)
    subject_versions: dict[int, tuple[SubjectVersion, ...]] = field(default_factory=dict)


class SchemaTable:
    """The schema registry's state. ``changes`` counts replayed records, to let callers detect concurrent changes."""

    def __init__(self) -> None:
        self.timers: Timers[str] = Timers()
        self.changes = 0
        self.reserved_id = 0  # new ids are higher. The coordinator sets it from the metadata before each decision
        self._packing = SchemaCompressor()
        self._subjects: dict[str, dict[int, CompressedVersion]] = {}
        self._ids: defaultdict[str, ContextIds] = defaultdict(ContextIds)  # by context
        self._users: defaultdict[SubjectVersion, set[SubjectVersion]] = defaultdict(set)  # the referring versions
        self._configs: dict[str, RegistryConfig] = {}
        self._modes: dict[str, str] = {}

    def replay(self, record: RegistryRecord, written_ms: int) -> None:
        self.changes += 1
        match record.value:
            case SchemaVersion():  # first, since nearly all records are versions
                versions = self._subjects.get(record.subject)
                if versions is None:
                    self._add(CompressedVersion.of(record.value, record.subject, self._packing))
                    return
                self._remove(record)
                beside = next(iter(versions.values()), record.value)
                self._add(CompressedVersion.of(record.value, beside.subject, self._packing))
            case HighestIds(highest_ids=ids):
                for context, highest in ids.items():
                    self._ids[context].highest = max(self._ids[context].highest, highest)
            case RegistryConfig():
                self._configs[record.subject] = record.value
            case RegistryMode(mode=mode):
                self._modes[record.subject] = mode
            case None if record.kind == "SCHEMA":
                self._remove(record)
            case None:
                (self._modes if record.kind == "MODE" else self._configs).pop(record.subject, None)

    def _add(self, version: CompressedVersion) -> None:
        subject, schema_id = version.subject, version.id
        ids, subject_version = self._ids[context_of(subject)], (subject, version.version)
        if schema_id > ids.highest:
            ids.highest = schema_id
        if ids.subject_versions.get(schema_id) == () and ids.by_identity.get(version.identity) != schema_id:
            ids.by_identity = {each: former for each, former in ids.by_identity.items() if former != schema_id}
        ids.by_identity[version.identity] = schema_id
        ids.subject_versions[schema_id] = (
            (*ids.subject_versions[schema_id], subject_version)
            if schema_id in ids.subject_versions
            else (subject_version,)
        )
        if subject in self._subjects:
            self._subjects[subject][version.version] = version
        else:
            self._subjects[subject] = {version.version: version}
        for reference in version.references:
            self._users[referenced_version(version, reference)].add(subject_version)

    def _remove(self, record: RegistryRecord) -> None:
        versions = self._subjects.get(record.subject, {})
        before = versions.pop(record.version, None)
        if before is None:
            return
        subject_version = (record.subject, record.version)
        subject_versions = self._ids[context_of(record.subject)].subject_versions
        subject_versions[before.id] = tuple(each for each in subject_versions[before.id] if each != subject_version)
        for reference in before.references:
            self._users[referenced_version(before, reference)].discard(subject_version)
        if not versions:
            del self._subjects[record.subject]

    def loaded(self, now_s: float, now_ms: int) -> None:
        """Do nothing: the registry has no timeouts."""

    def expire(self, key: str, now_s: float, now_ms: int) -> CoordinatorResult:  # type: ignore[type-arg]
        raise AssertionError("the registry has no timeouts")

    # --- schemas -----------------------------------------------------------------------------------------------------

    def subjects(self, *, deleted: bool) -> list[str]:
        """Return the sorted subject names. ``deleted`` includes subjects that have only soft-deleted versions."""
        return sorted(subject for subject in self._subjects if self.versions(subject, deleted=deleted))

    def contexts(self) -> list[str]:
        return sorted({DEFAULT_CONTEXT, *map(context_of, self._subjects)})

    def versions(self, subject: str, *, deleted: bool = False) -> list[CompressedVersion]:
        """Return a subject's versions, the oldest first."""
        found = sorted(self._subjects.get(subject, {}).items())
        return [version for _, version in found if deleted or not version.deleted]

    def at(self, subject_version: SubjectVersion) -> CompressedVersion | None:
        """Return the version with this subject and number, even if it is soft-deleted, or None."""
        return self._subjects.get(subject_version[0], {}).get(subject_version[1])

    def with_id(self, context: str, schema_id: int) -> list[CompressedVersion]:
        """Return all versions with this id, also deleted ones."""
        return self._all_at(self._ids[context].subject_versions.get(schema_id, ())) if context in self._ids else []

    def with_id_by_context(self, schema_id: int) -> dict[str, list[CompressedVersion]]:
        return {context: found for context in self._ids if (found := self.with_id(context, schema_id))}

    def ids_of(self, identity: str) -> dict[str, int]:
        """Return the ids that a schema has, or had, by context."""
        return {name: ids.by_identity[identity] for name, ids in self._ids.items() if identity in ids.by_identity}

    @property
    def highest_ids(self) -> dict[str, int]:
        """The highest id that each context ever had."""
        return {name: ids.highest for name, ids in self._ids.items()}

    def referring_to(self, subject: str, version: int, *, deleted: bool = False) -> list[CompressedVersion]:
        """Return the versions that have a reference to the given version. ``deleted`` includes soft-deleted ones."""
        return [each for each in self._all_at(self._users.get((subject, version), ())) if deleted or not each.deleted]

    def is_referenced(self, subject: str, version: int) -> bool:
        """Whether any schema references this version, even a soft-deleted one, which old records may still need."""
        return bool(self._users.get((subject, version)))

    def owners(self, versions: Iterable[CompressedVersion]) -> list[SchemaOwner]:
        """Return the subjects of these versions and of all that transitively reference them, even if soft-deleted."""
        own = {(version.subject, version.version) for version in versions}
        referring: set[SubjectVersion] = set()
        pending = list(own)
        while pending:
            new = self._users.get(pending.pop(), set()) - referring
            referring |= new
            pending += new
        owners = {
            SchemaOwner(subject, refers, self.is_referenced(subject, number))
            for refers, found in ((False, own), (True, referring))
            for subject, number in found
        }
        return sorted(owners)

    def _all_at(self, subject_versions: Iterable[SubjectVersion]) -> list[CompressedVersion]:
        return [self._subjects[subject][number] for subject, number in sorted(subject_versions)]

    # --- settings ----------------------------------------------------------------------------------------------------

    def own_config(self, subject: str) -> RegistryConfig | None:
        """Return the settings made directly on a subject, a context (``:.staging:``) or the registry (""), or None."""
        return self._configs.get(subject)

    def config(self, subject: str) -> RegistryConfig:
        """Return the settings that apply to a subject."""
        found = RegistryConfig(compatibility_level=DEFAULT)
        for each in reversed(_scopes(subject)):
            own = structs.asdict(self._configs.get(each, found))
            found = structs.replace(found, **{name: value for name, value in own.items() if value is not None})
        return found

    def has_chosen_level(self, subject: str) -> bool:
        """Return whether a compatibility level is set for a subject, its context or the registry."""
        return any(own.compatibility_level for each in _scopes(subject) if (own := self._configs.get(each)))

    def own_mode(self, subject: str) -> str | None:
        """Return the mode set directly on a subject, a context or the registry, ignoring inherited modes."""
        return self._modes.get(subject)

    def mode(self, subject: str) -> str:
        """Return the mode that applies to a subject."""
        return next((self._modes[each] for each in _scopes(subject) if each in self._modes), "READWRITE")


def _scopes(subject: str) -> list[str]:
    """Return the scopes whose settings apply to a subject: itself, its context, and "" for the whole registry."""
    return list(dict.fromkeys((subject, in_context(context_of(subject), ""), "")))


def referenced_version(version: AnyVersion, reference: SchemaReference) -> SubjectVersion:
    """Return the subject and version that ``reference`` names. The default context is that of ``version``."""
    return in_context(context_of(version.subject), reference.subject), reference.version


def others_of(table: SchemaTable, context: str, references: Iterable[SchemaReference]) -> tuple[ReferencedSchema, ...]:
    """Return the schemas that these references name, directly or indirectly, each after its own dependencies."""
    found: dict[tuple[SubjectVersion, str], ReferencedSchema] = {}
    opened = set()
    pending = _named(context, references)
    while pending:
        each = subject_version, name = pending[-1]
        other = table.at(subject_version)
        if other is None or each in found:
            pending.pop()
        elif each in opened:
            found[pending.pop()] = ReferencedSchema(name, other.schema)
        else:
            opened.add(each)
            pending += _named(context_of(other.subject), other.references)
    return tuple(found.values())


def _named(context: str, references: Iterable[SchemaReference]) -> list[tuple[SubjectVersion, str]]:
    return [((in_context(context, each.subject), each.version), each.name) for each in reversed(tuple(references))]
