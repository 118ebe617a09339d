"""The slow part of registry requests: validates schemas and checks compatibility before any state changes."""

from collections.abc import Callable, Iterable
from shlex import quote
from typing import Any

import structlog

from ottla.common.scheduling import RunBlocking
from ottla.protocol.schemas import context_of, in_context, without_context
from ottla.schemas.compatibility import CompatibilityResult
from ottla.schemas.jobs import Compare, FindEquivalent, Normalize, RegisteredSchema, Render, SchemaJob, may_overlap
from ottla.schemas.model import CheckTimedOut, InvalidSchema, ReferencedSchema, SchemaText, StoredSchema
from ottla.schemas.subprocess_runner import run_here_or_in_subprocess

from . import changes
from .changes import CheckedSchema, RequestedVersion
from .reads import RegistryResult, shown, version_at
from .records import TIMED_OUT, RegistryError, SchemaReference, digest, identity, metadata_in, rules_in
from .requests import TEXT_MAX, RegistryRequest, SchemaBody, given_in, version_number
from .table import AnyVersion, CompressedVersion, SchemaTable, others_of

log = structlog.get_logger(__name__)

DecideSchemaRequest = Callable[[SchemaTable], RegistryResult]
READS_ALL = "BACKWARD_TRANSITIVE"
WHOLE_MAX = 4 * TEXT_MAX
"""The limit of the total characters of all schemas that one schema refers to, directly or indirectly."""


class Preparation:
    """Does the slow part of registry requests, parsing and comparing schemas, off the event loop.

    A result is valid only until the SchemaTable changes. ``is_indexed`` returns whether a topic has a key index.
    """

    def __init__(
        self,
        run_blocking: RunBlocking,
        is_indexed: Callable[[str], bool] = lambda topic: False,
    ) -> None:
        self._is_indexed = is_indexed
        self._run_blocking = run_blocking

    async def prepare(self, table: SchemaTable, request: RegistryRequest) -> DecideSchemaRequest:
        """Do a request's slow work, and return a function that computes its outcome. Raises RegistryError."""
        decide = await self._decision(table, request)
        form = request.query.get("format")
        if not form or (version := decide(table).shown) is None:
            return decide
        text: str = await self._do(Render(_known(table, version), form), str)
        return lambda table: _with_text(decide(table), text)

    async def _decision(self, table: SchemaTable, request: RegistryRequest) -> DecideSchemaRequest:
        match request.method, *request.path:
            case "POST", "subjects", subject:
                return await self._look_up(table, subject, request)
            case "POST", "subjects", subject, "versions":
                given = given_in(request)
                decide = await self._register(table, subject, request, given)
                # Python's serializer keeps the text of this response, and can only read the descriptor that it has
                # sent.
                is_protobuf = (given.schema_type or "").upper() == "PROTOBUF"
                return (lambda table: _with_text(decide(table), given.schema)) if is_protobuf else decide
            case "POST", "compatibility", "subjects", subject, "versions", *rest if len(rest) < 2:
                document = await self._compare(table, subject, rest[0] if rest else "", request)
                return lambda table: RegistryResult(document)
        return lambda table: changes.handle(table, request)

    async def _do(self, job: SchemaJob, response: Any) -> Any:
        try:
            return await self._run_blocking(lambda: run_here_or_in_subprocess(job, response))
        except CheckTimedOut as error:
            hint = "The node may be overloaded: try again. If that fails too, simplify the schema."
            raise RegistryError(TIMED_OUT, f"the check of the schema has timed out: {error}", hint) from error
        except InvalidSchema as error:
            raise RegistryError(42201, f"the schema is not valid: {error}") from error

    # --- requests with a schema --------------------------------------------------------------------------------------

    async def _look_up(self, table: SchemaTable, subject: str, request: RegistryRequest) -> DecideSchemaRequest:
        deleted = request.flag("deleted")
        schema, others = await self._valid_or_known(table, subject, request, given_in(request), deleted=deleted)
        found = await self._find(table, subject, schema, others, request, deleted=deleted)
        return lambda table: changes.look_up(table, subject, found, deleted=deleted)

    async def _register(
        self, table: SchemaTable, subject: str, request: RegistryRequest, given: SchemaBody
    ) -> DecideSchemaRequest:
        wanted = RequestedVersion(given.id if given.id != -1 else None, given.version if given.version != -1 else None)
        if wanted.id is not None:
            schema, _ = await self._checked(table, subject, request, given, strict=False)
            return lambda table: changes.register(
                table, subject, schema, wanted, [], validate_only=request.validate_only
            )
        schema, others = await self._valid_or_known(table, subject, request, given, deleted=False)
        known = await self._find(table, subject, schema, others, request, deleted=False)
        if known is not None:
            return lambda table: RegistryResult(shown(known))
        schema = changes.merged(table, subject, schema)
        versions = table.versions(subject)
        found = await self._verdicts(table, subject, schema, others, versions)
        warning = {} if found else await self._warning(table, subject, schema, others, versions)
        if warning and not request.validate_only:  # other clients do not show the response's warning
            log.warning("schemas.history_unreadable", subject=subject, problem=warning["warning"])

        def decide(table: SchemaTable) -> RegistryResult:
            result = changes.register(table, subject, schema, wanted, found, level=self._level(table, subject))
            return result._replace(document={**result.document, **warning})

        return decide

    async def _compare(
        self, table: SchemaTable, subject: str, version: str, request: RegistryRequest
    ) -> dict[str, Any]:
        verbose = request.flag("verbose")
        versions = table.versions(subject)
        if version and (versions or version_number(version) is not None):
            versions = [version_at(table, subject, version)]
        try:
            schema, others = await self._checked(table, subject, request, given_in(request))
        except RegistryError as refusal:
            if not verbose or refusal.code != 42201:
                raise
            return {"is_compatible": False, "messages": [str(refusal)]}
        found = await self._verdicts(table, subject, schema, others, versions)
        messages = {"messages": [str(each) for verdict in found for each in verdict.breaks]} if verbose else {}
        warning = {} if found or not verbose else await self._warning(table, subject, schema, others, versions)
        return {"is_compatible": not found, **messages, **warning}

    # --- steps -------------------------------------------------------------------------------------------------------

    async def _valid_or_known(
        self, table: SchemaTable, subject: str, request: RegistryRequest, given: SchemaBody, *, deleted: bool
    ) -> tuple[CheckedSchema, tuple[ReferencedSchema, ...]]:
        """Like ``_checked``, but accept a schema that breaks the rules for new ones if the subject already has it."""
        try:
            return await self._checked(table, subject, request, given)
        except RegistryError as refusal:
            if refusal.code != 42201 or not table.versions(subject, deleted=deleted):
                raise
            schema, others = await self._checked(table, subject, request, given, strict=False)
            if await self._find(table, subject, schema, others, request, deleted=deleted) is None:
                raise
            return schema, others

    async def _checked(
        self, table: SchemaTable, subject: str, request: RegistryRequest, given: SchemaBody, *, strict: bool = True
    ) -> tuple[CheckedSchema, tuple[ReferencedSchema, ...]]:
        """Validate a schema. Returns its stored form, and the schemas that it refers to. Raises RegistryError."""
        references = tuple(_pinned(table, context_of(subject), given.references or (), deleted=not strict))
        others = others_of(table, context_of(subject), references)
        if (size := sum(len(each.schema) for each in others)) > WHOLE_MAX:
            raise RegistryError(42209, f"the schemas that it refers to have {size} characters, more than {WHOLE_MAX}")
        kind = (given.schema_type or "AVRO").upper()
        normalize = _normalizes(table, subject, request)
        known = RegisteredSchema(kind, SchemaText(given.schema, others))
        stored = await self._do(Normalize(known, normalize, strict), StoredSchema)
        more = metadata_in(given.metadata), rules_in(given.rule_set)
        if normalize and kind == "AVRO":  # a schema that was normalized at feature level 2 keeps its id
            old = await self._do(Normalize(known, normalize, strict, is_legacy=True), StoredSchema)
            if context_of(subject) in table.ids_of(identity(digest(kind, old.identity, references), *more)):
                stored = old
        md5 = digest(kind, stored.identity, references)
        return CheckedSchema(kind, stored.schema, references, md5, *more), others

    async def _find(
        self,
        table: SchemaTable,
        subject: str,
        schema: CheckedSchema,
        others: tuple[ReferencedSchema, ...],
        request: RegistryRequest,
        *,
        deleted: bool,
    ) -> CompressedVersion | None:
        """Return the subject's newest version with this schema or an equivalent one, or None."""
        found = changes.find(table, subject, schema, deleted=deleted)
        if found is not None or schema.has_more:
            return found
        normalize = _normalizes(table, subject, request)
        versions = table.versions(subject, deleted=deleted)
        may_equal = [each for each in versions if normalize or (each.references and not schema.references)]
        if not may_equal:
            return None
        known = tuple((each.version, _known(table, each)) for each in may_equal)
        number = await self._do(
            FindEquivalent(RegisteredSchema(schema.kind, SchemaText(schema.text, others)), normalize, known), int | None
        )
        return None if number is None else table.at((subject, number))

    async def _warning(
        self,
        table: SchemaTable,
        subject: str,
        schema: CheckedSchema,
        others: tuple[ReferencedSchema, ...],
        versions: Iterable[CompressedVersion],
    ) -> dict[str, str]:
        """Return a response's field ``warning`` if a schema that is compatible with ``versions`` refuses old data."""
        lines = []
        try:
            if may_overlap(RegisteredSchema(schema.kind, SchemaText(schema.text, others))):
                found = await self._verdicts(table, subject, schema, others, versions, overlaps=True)
                lines += [f"Compared with version {it.version} of {subject}: {it.breaks[0]}" for it in found[:1]]
            lines += await self._history_warning(table, subject, schema, others)
        except RegistryError as problem:  # the subject's own level has accepted the schema
            lines.append(f"This schema could not be compared with all older versions of {subject}: {problem}")
        return {"warning": "\n".join(lines)} if lines else {}

    async def _history_warning(
        self, table: SchemaTable, subject: str, schema: CheckedSchema, others: tuple[ReferencedSchema, ...]
    ) -> list[str]:
        """Return a warning if the schema cannot read older records of an indexed topic.

        Lookups return records of any age, also those of soft-deleted versions.
        """
        if not self._is_indexed(topic := _topic_of(subject)):
            return []
        is_enforced = self._level(table, subject) in (READS_ALL, "FULL_TRANSITIVE")
        versions = [each for each in table.versions(subject, deleted=True) if each.deleted or not is_enforced]
        found = await self._verdicts(table, subject, schema, others, versions, READS_ALL)
        if not found:
            return []
        warning = (
            f"This schema cannot read what version {found[0].version} of {subject} wrote, so `get` and `history` "
            f"fail for such older records of the indexed topic {topic}. {found[0].breaks[0]}"
        )
        remedy = f"\nTo refuse such schemas: ottla schema set {quote(subject)} compatibility={READS_ALL}"
        return [warning if is_enforced else warning + remedy]

    def _level(self, table: SchemaTable, subject: str) -> str:
        """Return a subject's compatibility level. Lookups read records of any age, so their default is stricter."""
        if not table.has_chosen_level(subject) and self._is_indexed(_topic_of(subject)):
            return READS_ALL
        return table.config(subject).compatibility_level or ""

    async def _verdicts(
        self,
        table: SchemaTable,
        subject: str,
        schema: CheckedSchema,
        others: tuple[ReferencedSchema, ...],
        versions: Iterable[CompressedVersion],
        level: str = "",
        *,
        overlaps: bool = False,
    ) -> list[CompatibilityResult]:
        """Return the incompatibilities of a schema with those ``versions`` that ``level``, or the subject's, covers."""
        config = table.config(subject)
        level = level or self._level(table, subject)
        group = config.compatibility_group
        versions = [each for each in versions if not group or _group(each, group) == _group(schema, group)]
        if not level.endswith("_TRANSITIVE"):
            versions = versions[-1:]
        if not versions or level == "NONE":
            return []
        known = tuple((each.version, _known(table, each)) for each in versions)
        new = RegisteredSchema(schema.kind, SchemaText(schema.text, others))
        found: list[CompatibilityResult] = await self._do(
            Compare(level, config.compatibility_policy == "LENIENT", new, known, overlaps), list[CompatibilityResult]
        )
        return found


def _topic_of(subject: str) -> str:
    return without_context(subject).rpartition("-")[0]


def _pinned(
    table: SchemaTable, context: str, references: Iterable[SchemaReference], *, deleted: bool
) -> Iterable[SchemaReference]:
    """Yield the references with "latest" resolved to a version number. Raises RegistryError if one is missing."""
    for each in references:
        try:
            version = version_at(table, in_context(context, each.subject), str(each.version), deleted=deleted)
        except RegistryError as refusal:
            raise RegistryError(42201, f"the reference {each.name[:100]!r}: {refusal}") from refusal
        yield SchemaReference(each.name, each.subject, version.version)


def _normalizes(table: SchemaTable, subject: str, request: RegistryRequest) -> bool:
    return request.flag("normalize") or bool("normalize" not in request.query and table.config(subject).normalize)


def _group(schema: CheckedSchema | CompressedVersion, name: str) -> str | None:
    properties = None if schema.metadata is None else schema.metadata.properties
    return (properties or {}).get(name)


def _known(table: SchemaTable, version: AnyVersion) -> RegisteredSchema:
    others = others_of(table, context_of(version.subject), version.references)
    return RegisteredSchema(version.schema_type, SchemaText(version.schema, others))


def _with_text(response: RegistryResult, text: str) -> RegistryResult:
    document = text if isinstance(response.document, str) else {**response.document, "schema": text}
    return response._replace(document=document)
