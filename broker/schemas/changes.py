"""Decides how requests change the subjects of the registry. No I/O."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ottla.protocol.schemas import context_of
from ottla.schemas.levels import CompatibilityResult

from .kept import CompressedVersion
from .reading import RegistryResult, existing, shown
from .records import HighestIds, RegistryRecord, SchemaReference, SchemaVersion, identity
from .refusals import RegistryError
from .requests import check_subject
from .rules import RuleSet, SchemaMetadata, merged_metadata, merged_rules
from .table import SchemaTable


class CheckedSchema(NamedTuple):
    """A valid schema that a request has, in its stored form."""

    kind: str
    text: str
    references: tuple[SchemaReference, ...]
    md5: str
    metadata: SchemaMetadata | None = None
    rule_set: RuleSet | None = None

    @property
    def has_more(self) -> bool:
        """Whether the request has metadata or rules."""
        return self.metadata is not None or self.rule_set is not None


class RequestedVersion(NamedTuple):
    """The id and the number that a registration asks for."""

    id: int | None = None
    version: int | None = None


def find(table: SchemaTable, subject: str, schema: CheckedSchema, *, deleted: bool = False) -> CompressedVersion | None:
    """Return the newest version that has this schema. If a request has no metadata and rules, any will do."""
    for version in reversed(table.versions(subject, deleted=deleted)):
        more = (schema.metadata, schema.rule_set)
        if version.md5 == schema.md5 and (not schema.has_more or more == (version.metadata, version.rule_set)):
            return version
    return None


def look_up(table: SchemaTable, subject: str, found: CompressedVersion | None, *, deleted: bool) -> RegistryResult:
    """Answer with the version that has a schema. Raises RegistryError if there is none."""
    existing(table, subject, deleted=deleted)
    if found is None:
        raise RegistryError(40403, f"{subject[:200]} has no version with this schema")
    return RegistryResult(shown(found), shown=found)


def merged(table: SchemaTable, subject: str, schema: CheckedSchema) -> CheckedSchema:
    """Return the schema with what the settings add to it. Without its own, it has those of the version before."""
    config = table.config(subject)
    metadata, rules = schema.metadata, schema.rule_set
    for before in table.versions(subject)[-1:]:
        metadata, rules = metadata or before.metadata, rules or before.rule_set
    return schema._replace(
        metadata=merged_metadata(merged_metadata(config.default_metadata, metadata), config.override_metadata),
        rule_set=merged_rules(merged_rules(config.default_rule_set, rules), config.override_rule_set),
    )


def register(
    table: SchemaTable,
    subject: str,
    schema: CheckedSchema,
    wanted: RequestedVersion,
    found: Sequence[CompatibilityResult],
    *,
    validate_only: bool = False,
) -> RegistryResult:
    """Add a version that the subject does not have. ``found`` has what it would break. Raises RegistryError."""
    check_subject(subject)
    mode, before = table.mode(subject), table.versions(subject, deleted=True)
    if wanted.id is not None:
        return _import(
            table, subject, schema, wanted, "IMPORT" if validate_only else mode
        )  # a dry run cannot set the mode
    if mode != "READWRITE":
        hint = "Schemas need ids here. If no copy runs: ottla schema set mode=READWRITE" if mode == "IMPORT" else ""
        raise RegistryError(42205, f"{subject[:200]} is in mode {mode}", hint)
    if found:
        raise RegistryError(409, explained(subject, table.config(subject).compatibility_level or "", found))
    number = before[-1].version + 1 if before else 1
    if wanted.version not in (None, number):
        raise RegistryError(42201, f"the next version of {subject[:200]} is {number}, not {wanted.version}")
    known = table.ids_of(identity(schema.md5, schema.metadata, schema.rule_set)).get(context_of(subject))
    schema_id = table.highest_ids.get(context_of(subject), 0) + 1 if known is None else known
    version = _version(table, subject, schema, number, schema_id)
    replaced = [
        RegistryRecord("SCHEMA", subject, old.version)
        for old in before
        if old.deleted and old.identity == version.identity and not table.is_referenced(subject, old.version)
    ]
    return RegistryResult(shown(version), [RegistryRecord("SCHEMA", subject, version.version, version), *replaced])


def _import(
    table: SchemaTable, subject: str, schema: CheckedSchema, wanted: RequestedVersion, mode: str
) -> RegistryResult:
    """Add a version with the id that it has in another registry."""
    assert wanted.id is not None
    if mode != "IMPORT":
        hint = f'PUT /mode/{subject} {{"mode": "IMPORT"}}'
        raise RegistryError(42205, f"{subject[:200]} takes ids only in mode IMPORT, and is in mode {mode}", hint)
    versions = table.versions(subject, deleted=True)
    number = wanted.version or (versions[-1].version + 1 if versions else 1)
    if not 0 < wanted.id < 1 << 31 or not 0 < number < 1 << 31:
        raise RegistryError(42201, "the id and the version must be numbers from 1")
    version = _version(table, subject, schema, number, wanted.id)
    if any(each.identity != version.identity for each in table.with_id(context_of(subject), wanted.id)):
        raise RegistryError(42205, f"another schema has the id {wanted.id} already")
    old = table.at((subject, number))
    if old is not None and (old.id, old.identity) != (version.id, version.identity):
        raise RegistryError(42205, f"version {number} of {subject[:200]} has another schema already")
    if old is not None and not old.deleted:
        return RegistryResult(shown(old))
    return RegistryResult(shown(version), [RegistryRecord("SCHEMA", subject, number, version)])


def _version(table: SchemaTable, subject: str, schema: CheckedSchema, number: int, schema_id: int) -> SchemaVersion:
    """Return a new version. A schema that has the id already keeps its text, which may have other comments."""
    known = table.with_id(context_of(subject), schema_id)
    return SchemaVersion(
        subject=subject,
        version=number,
        id=schema_id,
        md5=schema.md5,
        schema_type=schema.kind,
        references=schema.references,
        metadata=schema.metadata,
        rule_set=schema.rule_set,
        schema=known[0].schema if known else schema.text,
    )


def explained(subject: str, level: str, found: Iterable[CompatibilityResult]) -> str:
    """Say what a new schema would break, and what helps."""
    lines = []
    for verdict in found:
        begin = (
            f"The new schema could not read what version {verdict.version} of {subject} wrote"
            if verdict.reads_old
            else f"Version {verdict.version} of {subject} could not read what the new schema writes"
        )
        lines.append(f"{begin} ({level}):")
        lines += [f"  {each}" for each in verdict.breaks]
    return "\n".join(lines)


# --- deletions --------------------------------------------------------------------------------------------------------


def delete(
    table: SchemaTable, subject: str, found: Sequence[CompressedVersion], for_good: bool, *, whole: bool
) -> RegistryResult:
    """Delete versions softly, or for good those that are deleted softly. ``whole`` is a whole subject.

    Raises RegistryError.
    """
    if not found:
        raise RegistryError(40401, f"there is no subject {subject[:200]!r}")
    if table.mode(subject) == "READONLY":
        raise RegistryError(42205, f"{subject[:200]} is in mode READONLY")
    for version in found:
        if users := table.referring_to(subject, version.version):
            uses = f"version {users[0].version} of {users[0].subject}"
            raise RegistryError(
                42206, f"version {version.version} of {subject} is used by {uses}", "Delete that one first."
            )
    settings = _settings(table, subject) if whole else []
    if for_good:
        if any(not version.deleted for version in found):
            hint = "Delete it without permanent first."
            raise RegistryError(
                40405 if whole else 40407, f"{subject} must be deleted before it is deleted for good", hint
            )
        gone = [RegistryRecord("SCHEMA", subject, version.version) for version in found]
        highest = RegistryRecord("NOOP", "", value=HighestIds(table.highest_ids))
        return RegistryResult([version.version for version in found], [highest, *gone, *settings])
    left = [version.whole(deleted=True) for version in found if not version.deleted]
    if not left:
        raise RegistryError(40404 if whole else 40406, f"{subject} is deleted already", "Use permanent=true.")
    records = [RegistryRecord("SCHEMA", subject, version.version, version) for version in left]
    return RegistryResult([version.version for version in left], [*records, *settings])


def _settings(table: SchemaTable, subject: str) -> list[RegistryRecord]:
    """Return the records that delete the settings of a subject."""
    owned = {"CONFIG": table.own_config(subject), "MODE": table.own_mode(subject)}
    return [RegistryRecord(kind, subject) for kind, value in owned.items() if value is not None]
