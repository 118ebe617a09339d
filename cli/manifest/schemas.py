"""The section ``[schemas]`` of a manifest.

A subject declares its newest schema, and as ``earlier`` those that others still reference. Version numbers differ
between clusters, so a reference names a declared schema, whose number is known once it is found or registered.
"""

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import msgspec

from ottla.client.administration.schemas import (
    SchemaIncompatible,
    SchemaInvalid,
    SchemaNotFound,
    SchemaRefused,
    ask_registry,
)
from ottla.client.client import Client
from ottla.client.errors import ConfigError, OttlaError
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import eprint, visible
from ottla.common.text_files import one_line_end
from ottla.protocol.schemas import context_of, in_context
from ottla.schemas.compatibility import DEFAULT, CompatibilityResult
from ottla.schemas.formats import KINDS
from ottla.schemas.jobs import Compare, Normalize, RegisteredSchema
from ottla.schemas.model import InvalidSchema, ReferencedSchema, SchemaText, StoredSchema
from ottla.schemas.subprocess_runner import run_here_or_in_subprocess

from ..schemas import schema_files
from .document import Table, Tables
from .plan import Plan, difference

SETTINGS: dict[str, Any] = {"compatibility": DEFAULT, "compatibilityPolicy": "STRICT", "normalize": False}
"""The settings of a subject, with the defaults of a new registry."""
STILL_REFERENCED = 42206
_ENDINGS = {"AVRO": "avsc", "JSON": "json", "PROTOBUF": "proto"}


@dataclass(eq=False, slots=True)
class Schema:
    """A schema of the file or of the registry. ``version`` is None until it is registered."""

    subject: str
    kind: str
    text: str
    version: int | None = None
    id: int | None = None
    references: dict[str, tuple[str, "Schema"]] = field(default_factory=dict)  # with the subject as it was written
    has_rules: bool = False

    def body(self) -> dict[str, Any]:
        """Return the registry's form. All references must be registered."""
        references = [
            {"name": name, "subject": to, "version": it.version} for name, (to, it) in self.references.items()
        ]
        return {"schema": self.text, "schemaType": self.kind, "references": references}

    def whole(self) -> RegisteredSchema:
        """Return the schema with the texts of all that it references."""
        others: list[ReferencedSchema] = []
        for name, (_, other) in self.references.items():
            others += [*other.whole().text.others, ReferencedSchema(name, other.text)]
        return RegisteredSchema(self.kind, SchemaText(self.text, tuple(dict.fromkeys(others))))


class Subject(NamedTuple):
    """A declared subject. Its ``schemas`` have the newest last."""

    table: Table
    settings: dict[str, Any]
    schemas: list[tuple[Table, Schema]]


def read(table: Table) -> Subject:
    """Read a subject's table, and its files."""

    def read_schema(part: Table) -> tuple[Table, Schema]:
        part.allow_only(("file", "text", "type", "references", *(("earlier", *SETTINGS) if part is table else ())))
        file, text, kind = (part.get(key, str) or "" for key in ("file", "text", "type"))
        part.get("references", dict[str, str])
        if bool(file) == bool(text):
            raise UsageProblem("a schema needs either file or text")
        if kind and kind.upper() not in KINDS:
            raise UsageProblem(f"the type is one of {', '.join(KINDS)}, not {kind!r}")
        if file:  # an absolute path is never taken for a Python class, whose import would run code
            kind, (text, _) = schema_files.read(table.manifest.path.parent.absolute() / file, kind)
        return part, Schema(table.name, kind.upper() or "AVRO", one_line_end(text) if file else text)

    given = {key: table.get(key, type(default)) for key, default in SETTINGS.items() if key in table.values}
    settings = {key: value.upper() if isinstance(value, str) else value for key, value in given.items()}
    return Subject(table, settings, [*table.listed("earlier", read_schema), read_schema(table)])


class _Registry:
    """Reads the registry, and each version only once."""

    def __init__(self, client: Client) -> None:
        self.ask = partial(ask_registry, client.cluster)
        self.fetched: dict[tuple[str, int], Schema] = {}

    async def subjects(self, prefixes: tuple[str, ...], owned: Collection[str]) -> list[str]:
        names = await self.ask("GET", "subjects") if prefixes else []
        return sorted(name for name in names if name.startswith(prefixes) and name.rpartition("-")[0] not in owned)

    async def settings(self, subject: str) -> dict[str, Any]:
        found = await self.ask("GET", "config", subject, query={"defaultToGlobal": "true"})
        found["compatibility"] = found["compatibilityLevel"]
        return {key: found.get(key, default) for key, default in SETTINGS.items()}

    async def numbers(self, subject: str) -> list[int]:
        with suppress(SchemaNotFound):
            return list(await self.ask("GET", "subjects", subject, "versions"))
        return []

    async def versions(self, subject: str) -> list[Schema]:
        return [await self.version(subject, number) for number in await self.numbers(subject)]

    async def version(self, subject: str, number: int = -1) -> Schema:
        if (subject, number) in self.fetched:
            return self.fetched[subject, number]
        found = await self.ask("GET", "subjects", subject, "versions", str(number))
        schema = Schema(subject, found.get("schemaType", "AVRO"), found["schema"], found["version"], found["id"])
        schema.has_rules = "metadata" in found or "ruleSet" in found
        for each in found.get("references", ()):
            other = await self.version(in_context(context_of(subject), each["subject"]), each["version"])
            schema.references[each["name"]] = each["subject"], other
        return self.fetched.setdefault((subject, found["version"]), schema)


# --- export -----------------------------------------------------------------------------------------------------------


async def export(
    client: Client, prefixes: tuple[str, ...], owned: Collection[str], directory: Path | None, missing: list[str]
) -> Tables:
    """Return the tables of subjects, except those of ``owned`` topics. Adds to ``missing`` what it cannot export."""
    registry = _Registry(client)
    subjects: dict[str, list[Schema]] = {name: [] for name in await registry.subjects(prefixes, owned)}
    for name in subjects:
        await registry.version(name)
    for (name, _), schema in sorted(registry.fetched.items()):
        subjects.get(name, []).append(schema)

    def suffix(schema: Schema) -> str:
        if (declared := subjects.get(schema.subject)) is None:
            return f":{schema.version}"
        return "" if schema is declared[-1] else f"#{declared.index(schema) + 1}"

    def values(schema: Schema) -> dict[str, Any]:
        if schema.has_rules:
            missing.append(f"the metadata and rules of {schema.subject}")
        references = {name: to + suffix(other) for name, (to, other) in schema.references.items()} or None
        text = schema.text if schema.kind == "PROTOBUF" else _indented(schema.text)
        if directory is None:
            return {"type": schema.kind, "references": references, "text": text}
        path = directory / f"{quote(schema.subject, safe='')}{suffix(schema)}.{_ENDINGS[schema.kind]}"
        try:
            directory.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
        except OSError as error:
            raise OttlaError(f"{path} cannot be written: {error.strerror}.", code="OTTLA-UNREADABLE") from error
        return {"file": path.as_posix(), "references": references}

    tables: Tables = []
    for name, (*earlier, newest) in subjects.items():
        settings = {key: value for key, value in (await registry.settings(name)).items() if value != SETTINGS[key]}
        tables.append((("schemas", name), settings | values(newest)))
        tables += [(("schemas", name, "earlier", 0), values(each)) for each in earlier]
    return tables


def _indented(text: str) -> str:
    with suppress(msgspec.DecodeError):  # Avro allows NaN
        return msgspec.json.format(text, indent=2) + "\n"
    return text


# --- plan -------------------------------------------------------------------------------------------------------------


async def plan(plan: Plan, declared: Mapping[str, Subject], owned: Collection[str]) -> None:
    """Add the changes of subjects: settings, then each schema after those that it references, then deletions."""
    planner = _Planner(plan, declared)
    for name, subject in declared.items():
        with subject.table.checking():
            await planner.plan_settings(name, subject)
    if len(planner.before) < len(declared):
        return
    for name, subject in declared.items():
        await planner.plan_schema(name, len(subject.schemas) - 1, ())
    await planner.plan_deletions([it for it in await planner.subjects(plan.prefixes, owned) if it not in declared])


class _Planner(_Registry):
    def __init__(self, plan: Plan, declared: Mapping[str, Subject]) -> None:
        super().__init__(plan.client)
        self._plan = plan
        self._declared = declared
        self._is_valid: dict[Schema, bool] = {}
        self.before: dict[str, dict[str, Any]] = {}

    async def plan_settings(self, name: str, subject: Subject) -> None:
        before = await self.settings(name)
        if text := difference(before, before | subject.settings):
            put = partial(self.ask, "PUT", "config", name, body=subject.settings)
            self._plan.add(subject.table, f"~ schema {name}: {text}", put)
            await put(validate_only=True)
        self.before[name] = before

    async def plan_schema(self, subject: str, position: int, referrers: tuple[Schema, ...]) -> Schema:
        table, schema = self._declared[subject].schemas[position]
        if schema in referrers:
            raise UsageProblem(f"the references of {subject} form a cycle")
        if schema not in self._is_valid:
            self._is_valid[schema], referrers = False, (*referrers, schema)
            with table.checking():
                earlier = [await self.plan_schema(subject, each, referrers) for each in range(position)]
                for name, target in table.values.get("references", {}).items():
                    schema.references[name] = await self._resolve(target, referrers)
                if all(
                    self._is_valid.get(it, True) for it in (*earlier, *(it for _, it in schema.references.values()))
                ):
                    await self._plan_registration(table, schema, [it for it in earlier if it.version is None])
                    self._is_valid[schema] = True
        return schema

    async def _resolve(self, target: str, referrers: tuple[Schema, ...]) -> tuple[str, Schema]:
        found = re.fullmatch(r"(.+)([:#])([0-9]{1,9})", target)
        written, mark, number = (found[1], found[2], int(found[3])) if found else (target, "", -1)
        subject = in_context(context_of(referrers[-1].subject), written)
        count = len(self._declared[subject].schemas) if subject in self._declared else 0
        if mark == "#" and not 0 < number < count:
            raise UsageProblem(f"the file has no earlier schema {target}")
        if mark == ":" or not count:
            return written, await self.version(subject, number)
        return written, await self.plan_schema(subject, (number if mark else count) - 1, referrers)

    async def _plan_registration(self, table: Table, schema: Schema, pending: list[Schema]) -> None:
        subject, before = schema.subject, self.before[schema.subject]
        settings, numbers = before | self._declared[subject].settings, await self.numbers(subject)
        post = partial(self.ask, "POST", "subjects", subject)
        is_resolved = all(other.version for _, other in schema.references.values())
        if is_resolved and numbers:
            with suppress(SchemaNotFound):
                schema.version = (await post(body=schema.body()))["version"]
                if schema.version != numbers[-1] and table is self._declared[subject].table:
                    eprint(visible(f"Warning: the file has version {schema.version} of {subject}, not the newest."))
                return

        async def register() -> None:
            schema.version = (await post("versions", body=schema.body()))["version"]

        self._plan.add(
            table, f"~ schema {subject}: new version" if numbers or pending else f"+ schema {subject}", register
        )
        if is_resolved and not pending and settings == before:
            await post("versions", body=schema.body(), validate_only=True)
            return
        # The registry cannot judge what depends on earlier steps. With any schema, it checks permission, name and mode.
        with suppress(SchemaIncompatible):
            await post("versions", body={"schema": '"null"'}, validate_only=True)
        _check_compatibility(schema, [*await self.versions(subject), *pending], settings)

    async def plan_deletions(self, names: list[str]) -> None:
        """Soft-delete subjects, each before those that it references. Their records can still be decoded."""

        def referenced(schemas: Collection[Schema]) -> set[str]:
            return {other.subject for each in schemas for _, other in each.references.values()}

        uses = {name: referenced(await self.versions(name)) - {name} for name in names}
        while uses:
            used = referenced(self._is_valid).union(*uses.values())
            if not (unused := [name for name in uses if name not in used]):
                raise ConfigError(f"{min(uses)} cannot be pruned while a schema references it", hint="Declare it.")
            for name in unused:
                del uses[name]
                delete = partial(self.ask, "DELETE", "subjects", name)
                self._plan.add(self._plan.root, f"- schema {name}", delete)
                await self._validate_deletion(name, names)

    async def _validate_deletion(self, name: str, pruned: list[str]) -> None:
        try:
            await self.ask("DELETE", "subjects", name, validate_only=True)
        except SchemaRefused as refused:
            if refused.number != STILL_REFERENCED:
                raise
            ids = {each.id for subject in pruned if subject != name for each in await self.versions(subject)}
            for number in await self.numbers(name):
                if not ids.issuperset(await self.ask("GET", "subjects", name, "versions", str(number), "referencedby")):
                    raise


def _check_compatibility(schema: Schema, earlier: list[Schema], settings: Mapping[str, Any]) -> None:
    versions = tuple(enumerate(each.whole() for each in earlier))
    job = Compare(settings["compatibility"], settings["compatibilityPolicy"] == "LENIENT", schema.whole(), versions)
    try:
        run_here_or_in_subprocess(Normalize(job.new), StoredSchema)
        verdicts: list[CompatibilityResult] = run_here_or_in_subprocess(job, list[CompatibilityResult])
    except InvalidSchema as error:
        raise OttlaError(f"the schema is not valid: {error}", code=SchemaInvalid.code) from error
    if breaks := " ".join(str(each) for verdict in verdicts for each in verdict.breaks):
        raise OttlaError(f"the schema is not compatible ({job.level}): {breaks}", code=SchemaIncompatible.code)
