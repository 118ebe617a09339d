"""Decides how requests change the registry's subjects, settings and modes. No I/O."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec import structs

from ottla.protocol.schemas import context_of, in_context
from ottla.schemas.compatibility import LEVELS, CompatibilityResult

from .reads import RegistryResult, existing, read, shown, version_at
from .records import (
    HighestIds,
    RegistryConfig,
    RegistryError,
    RegistryMode,
    RegistryRecord,
    RuleSet,
    SchemaMetadata,
    SchemaReference,
    SchemaVersion,
    identity,
    merged_metadata,
    merged_rules,
    metadata_in,
    rules_in,
)
from .requests import RegistryRequest, body_of, check_subject, version_number
from .table import CompressedVersion, SchemaTable

ID_MAX = (1 << 31) - 1


class CheckedSchema(NamedTuple):
    """The schema of a request after validation, in the form in which it is stored."""

    kind: str
    text: str
    references: tuple[SchemaReference, ...]
    md5: str
    metadata: SchemaMetadata | None = None
    rule_set: RuleSet | None = None

    @property
    def has_more(self) -> bool:
        return self.metadata is not None or self.rule_set is not None


class RequestedVersion(NamedTuple):
    """The schema id and the version number that a registration requests. None lets the registry choose."""

    id: int | None = None
    version: int | None = None


def find(table: SchemaTable, subject: str, schema: CheckedSchema, *, deleted: bool = False) -> CompressedVersion | None:
    """Return the newest version with this schema, or None. Metadata and rules must match if ``schema`` has any."""
    for version in reversed(table.versions(subject, deleted=deleted)):
        more = (schema.metadata, schema.rule_set)
        if version.md5 == schema.md5 and (not schema.has_more or more == (version.metadata, version.rule_set)):
            return version
    return None


def look_up(table: SchemaTable, subject: str, found: CompressedVersion | None, *, deleted: bool) -> RegistryResult:
    """Build the response to a lookup of a schema within a subject. Raises RegistryError if ``found`` is None."""
    existing(table, subject, deleted=deleted)
    if found is None:
        raise RegistryError(40403, f"{subject[:200]} has no version with this schema")
    return RegistryResult(shown(found), shown=found)


def merged(table: SchemaTable, subject: str, schema: CheckedSchema) -> CheckedSchema:
    """Return the schema merged with the default and override metadata and rules of the subject's settings.

    A schema without metadata or rules of its own inherits those of the previous version.
    """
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
    level: str = "",
    validate_only: bool = False,
) -> RegistryResult:
    """Return the response and the records that add a version to a subject.

    ``found`` lists the schema's incompatibilities at ``level``. Raises RegistryError if there are any, or if the
    subject's name, its mode or ``wanted`` is not acceptable. With ``wanted.id`` the schema is imported, and ``found``
    is ignored.
    """
    check_subject(subject)
    mode, before = table.mode(subject), table.versions(subject, deleted=True)
    if wanted.id is not None:
        # A dry run cannot have set the mode.
        return _import(table, subject, schema, wanted, "IMPORT" if validate_only else mode)
    if mode != "READWRITE":
        hint = (
            "Schemas need ids here. While a mirror runs, add them in its source. If no schemas are being "
            "copied: ottla schema set mode=READWRITE"
        )
        raise RegistryError(42205, f"{subject[:200]} is in mode {mode}", hint if mode == "IMPORT" else "")
    if found:
        raise RegistryError(409, explained(subject, level, found))
    number = before[-1].version + 1 if before else 1
    if wanted.version not in (None, number):
        raise RegistryError(42201, f"the next version of {subject[:200]} is {number}, not {wanted.version}")
    known = table.ids_of(identity(schema.md5, schema.metadata, schema.rule_set)).get(context_of(subject))
    schema_id = _new_id(table, context_of(subject)) if known is None else known
    version = _version(table, subject, schema, number, schema_id)
    replaced = [
        RegistryRecord("SCHEMA", subject, old.version)
        for old in before
        if old.deleted and old.identity == version.identity and not table.is_referenced(subject, old.version)
    ]
    return RegistryResult(shown(version), [RegistryRecord("SCHEMA", subject, version.version, version), *replaced])


def _new_id(table: SchemaTable, context: str) -> int:
    """Return a schema id that is new in all schema contexts, because the id in a record does not name its context.

    The ids of another context are ignored if an import there has used the highest possible id.
    """
    highest = table.highest_ids
    others = (each for each in (*highest.values(), table.reserved_id) if each < ID_MAX)
    return max([highest.get(context, 0), *others]) + 1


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
    """Build a subject's new version. An id in use keeps its stored text, even if the new one has other comments."""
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
    """Explain a new schema's incompatibilities, and how to resolve them."""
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
    """Soft-delete the versions ``found``, or with ``for_good`` permanently delete soft-deleted ones.

    ``whole`` means that the request is for the whole subject, whose settings are deleted too. Raises RegistryError.
    """
    if not found:
        raise RegistryError(40401, f"there is no subject {subject[:200]!r}")
    _check_writable(table, subject)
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
        _check_no_soft_deleted_users(table, subject, {version.version for version in found})
        gone = [RegistryRecord("SCHEMA", subject, version.version) for version in found]
        highest = RegistryRecord("NOOP", "", value=HighestIds(table.highest_ids))
        return RegistryResult([version.version for version in found], [highest, *gone, *settings])
    left = [version.whole(deleted=True) for version in found if not version.deleted]
    if not left:
        what = subject if whole else f"this version of {subject}"
        raise RegistryError(40404 if whole else 40406, f"{what} is deleted already", "Use permanent=true.")
    records = [RegistryRecord("SCHEMA", subject, version.version, version) for version in left]
    return RegistryResult([version.version for version in left], [*records, *settings])


def _check_no_soft_deleted_users(table: SchemaTable, subject: str, numbers: set[int]) -> None:
    """Refuse to delete versions permanently that the records of a remaining soft-deleted version need."""
    for number in sorted(numbers):
        for user in table.referring_to(subject, number, deleted=True):
            if user.subject != subject or user.version not in numbers:
                uses = f"the soft-deleted version {user.version} of {user.subject}"
                hint = "Its records could not be decoded any more. Delete that one for good first."
                raise RegistryError(42206, f"version {number} of {subject} is used by {uses}", hint)


def _settings(table: SchemaTable, subject: str) -> list[RegistryRecord]:
    """Return tombstones for the config and the mode that are set on a subject or a context."""
    owned = {"CONFIG": table.own_config(subject), "MODE": table.own_mode(subject)}
    return [RegistryRecord(kind, subject) for kind, value in owned.items() if value is not None]


# --- settings and modes -----------------------------------------------------------------------------------------------

MODES = ("READWRITE", "READONLY", "IMPORT")
POLICIES = ("STRICT", "LENIENT")


def config(table: SchemaTable, method: str, subject: str, request: RegistryRequest) -> RegistryResult:
    """Handle a request about a subject's settings, or the registry's if ``subject`` is empty. Raises RegistryError."""
    own = table.own_config(subject)
    if method == "PUT":
        _check_writable(table, subject)
        given = _given(request)
        changed = structs.replace(own or RegistryConfig(subject=subject), **given)
        document = {("compatibility" if name == "compatibilityLevel" else name): value for name, value in _json(given)}
        return RegistryResult(document, [RegistryRecord("CONFIG", subject, value=changed)])
    if method == "DELETE":
        _check_writable(table, subject)
        if subject and own is None:
            raise RegistryError(40401, f"{subject[:200]} has no settings of its own")
        return RegistryResult(_shown(own or table.config(subject)), [RegistryRecord("CONFIG", subject)])
    if method != "GET":
        raise RegistryError(405, "use GET, PUT or DELETE")
    if subject and own is None and not request.flag("defaultToGlobal"):
        raise RegistryError(40408, f"{subject[:200]} has no settings of its own", "Add ?defaultToGlobal=true.")
    return RegistryResult(_shown(table.config(subject)))


def _check_writable(table: SchemaTable, subject: str) -> None:
    if table.mode(subject) == "READONLY":
        raise RegistryError(42205, f"{subject[:200] or 'the registry'} is in mode READONLY")


def _shown(config: RegistryConfig) -> dict[str, Any]:
    return {name: value for name, value in _json(structs.asdict(config)) if name != "subject"}


def _json(fields: dict[str, Any]) -> list[tuple[str, Any]]:
    names = dict(zip(RegistryConfig.__struct_fields__, RegistryConfig.__struct_encode_fields__, strict=True))
    return [(names[name], msgspec.to_builtins(value)) for name, value in fields.items() if value is not None]


class _NewConfig(msgspec.Struct, rename="camel"):
    """The body of `PUT /config`. An omitted setting is left unchanged, and null removes a setting."""

    compatibility: str | msgspec.UnsetType | None = msgspec.UNSET
    compatibility_level: str | msgspec.UnsetType | None = msgspec.UNSET
    compatibility_policy: str | msgspec.UnsetType | None = msgspec.UNSET
    compatibility_group: str | msgspec.UnsetType | None = msgspec.UNSET
    normalize: bool | msgspec.UnsetType | None = msgspec.UNSET
    default_metadata: Any = msgspec.UNSET
    override_metadata: Any = msgspec.UNSET
    default_rule_set: Any = msgspec.UNSET
    override_rule_set: Any = msgspec.UNSET


def _given(request: RegistryRequest) -> dict[str, Any]:
    body = structs.asdict(body_of(request, _NewConfig, 42203))
    given = {name: value for name, value in body.items() if value is not msgspec.UNSET}
    if "compatibility" in given:
        given["compatibility_level"] = given.pop("compatibility")
    if not given:
        raise RegistryError(42203, "the body has no setting, such as compatibility")
    for name, values in {"compatibility_level": LEVELS, "compatibility_policy": POLICIES}.items():
        if given.get(name) is not None:
            given[name] = _one_of(given[name], values, 42203, name.replace("_level", "").replace("_p", "P"))
    for name in given.keys() & {"default_metadata", "override_metadata"}:
        given[name] = metadata_in(given[name])
    for name in given.keys() & {"default_rule_set", "override_rule_set"}:
        given[name] = rules_in(given[name])
    return given


def _one_of(text: str, values: tuple[str, ...], code: int, what: str) -> str:
    if text.upper() not in values:
        raise RegistryError(code, f"{what} must be {', '.join(values[:-1])} or {values[-1]}")
    return text.upper()


class _NewMode(msgspec.Struct):
    mode: str = ""


def mode(table: SchemaTable, method: str, subject: str, request: RegistryRequest) -> RegistryResult:
    """Handle a request about the mode of a subject, a context or the registry. Raises RegistryError."""
    own = table.own_mode(subject)
    if method == "PUT":
        new = _one_of(body_of(request, _NewMode, 42204).mode, MODES, 42204, "mode")
        if new == "IMPORT" and own != new and not request.flag("force") and (found := _subject_in(table, subject)):
            raise RegistryError(42205, f"there are schemas already, such as those of {found}", "Add ?force=true.")
        return RegistryResult({"mode": new}, [RegistryRecord("MODE", subject, value=RegistryMode(subject, new))])
    if method == "DELETE":
        if subject and own is None:
            raise RegistryError(40401, f"{subject[:200]} has no mode of its own")
        return RegistryResult({"mode": table.mode(subject)}, [RegistryRecord("MODE", subject)])
    if method != "GET":
        raise RegistryError(405, "use GET, PUT or DELETE")
    if subject and own is None and not request.flag("defaultToGlobal"):
        raise RegistryError(40409, f"{subject[:200]} has no mode of its own", "Add ?defaultToGlobal=true.")
    return RegistryResult({"mode": table.mode(subject)})


def _subject_in(table: SchemaTable, scope: str) -> str | None:
    """Return any subject in ``scope``, or None. The scope is a subject, a context, or "" for the whole registry."""
    subjects = table.subjects(deleted=True)
    is_context = scope.startswith(":.") and scope.endswith(":")
    return next(
        (each for each in subjects if each == scope or not scope or (is_context and each.startswith(scope))), None
    )


def delete_context(table: SchemaTable, name: str) -> RegistryResult:
    """Delete the settings of a context without subjects. Raises RegistryError."""
    scope = in_context(f".{name.strip(':').removeprefix('.')}", "")
    if not scope or (found := _subject_in(table, scope)):
        what = f"has subjects, such as {found}" if scope else "is the default one"
        hint = "Delete its subjects for good first. Records with their schemas cannot be decoded then."
        raise RegistryError(42211, f"the context {name[:100]} {what}", hint)
    return RegistryResult(None, _settings(table, scope))


# --- requests without a schema ----------------------------------------------------------------------------------------


def handle(table: SchemaTable, request: RegistryRequest) -> RegistryResult:
    """Handle a request that carries no schema: a read, a deletion, or a change of settings. Raises RegistryError."""
    if (found := read(table, request)) is not None:
        return found
    for_good = request.flag("permanent")
    match request.method, *request.path:
        case "DELETE", "subjects", subject:
            return delete(table, subject, table.versions(subject, deleted=True), for_good, whole=True)
        case "DELETE", "subjects", subject, "versions", number:
            version = version_at(table, subject, number, deleted=for_good or version_number(number) is not None)
            gone = delete(table, subject, [version], for_good, whole=False)
            return RegistryResult(version.version, gone.records)
        case "DELETE", "contexts", name:
            return delete_context(table, name)
        case method, "config", *rest if len(rest) < 2:
            return config(table, method, rest[0] if rest else "", request)
        case method, "mode", *rest if len(rest) < 2:
            return mode(table, method, rest[0] if rest else "", request)
    raise RegistryError(404, f"the registry has no request {request.method} /{'/'.join(request.path)[:200]}")
