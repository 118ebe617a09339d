"""`ottla schema`: lists, registers, compares and deletes schemas, and changes the registry's settings."""

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress
from difflib import unified_diff
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Any

import typer

from ottla.client.administration.schemas import SchemaIncompatible, SchemaNotFound, SchemaRefused, ask_registry
from ottla.client.client import Client
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import eprint
from ottla.protocol.message import pieces

from ..options import confirm
from ..output import Output, show_document, show_rows
from ..sdk import with_client
from . import schema_files
from .schema_files import as_python

COLUMNS = ("subject", "type", "versions", "latest_id", "compatibility")
AT_ONCE = 16
"""The subjects that are looked up at the same time."""
SETTINGS = ("compatibility", "compatibilityPolicy", "mode", "normalize")


def _request(servers: str, method: str, *path: str, **more: Any) -> Any:
    try:
        return with_client(servers, lambda client: ask_registry(client.cluster, method, *path, **more))
    except SchemaRefused as refused:
        if refused.status == 404:
            raise NotFound(str(refused.args[0]).rstrip("."), hint="List all: ottla schema ls") from refused
        raise


def list_all(servers: str, pattern: str, output: Output, *, deleted: bool) -> None:
    """Print a row for each subject whose name matches the glob ``pattern``."""

    async def describe(client: Client, subject: str) -> dict[str, Any] | None:
        get = partial(ask_registry, client.cluster, "GET")
        query = {"deleted": str(deleted)}
        try:
            versions = await get("subjects", subject, "versions", query=query)
            latest = await get("subjects", subject, "versions", str(versions[-1]), query=query)
        except SchemaNotFound:  # it was deleted meanwhile
            return None
        level = await get("config", subject, query={"defaultToGlobal": "true"})
        return {
            "subject": subject,
            "versions": versions,
            "type": latest.get("schemaType", "AVRO"),
            "latest_id": latest["id"],
            "compatibility": level["compatibilityLevel"],
        }

    async def find(client: Client) -> list[dict[str, Any]]:
        # The list of subjects is complete. That of schemas has pages, which shift when a version is deleted.
        subjects = await ask_registry(client.cluster, "GET", "subjects", query={"deleted": str(deleted)})
        rows: list[dict[str, Any]] = []
        for some in pieces((subject for subject in subjects if fnmatchcase(subject, pattern)), AT_ONCE):
            rows += filter(None, await asyncio.gather(*(describe(client, subject) for subject in some)))
        return rows

    show_rows(with_client(servers, find), COLUMNS, output)


def show(servers: str, subject: str, version: str, output: Output) -> None:
    """Print one schema. Raises NotFound."""
    found = _request(servers, "GET", "subjects", subject, "versions", version)
    if output is Output.table:
        print(found["schema"])
    else:
        show_document(found, output)


def show_changes(servers: str, subject: str, since: str, version: str) -> None:
    """Print the lines that differ between two versions. Raises NotFound."""
    old, new = (_request(servers, "GET", "subjects", subject, "versions", each) for each in (since, version))
    names = [f"version {each['version']}" for each in (old, new)]
    found = unified_diff(_lines(old["schema"]), _lines(new["schema"]), names[0], names[1], lineterm="")
    print("\n".join(found))


def _lines(schema: str) -> list[str]:
    try:
        return json.dumps(json.loads(schema), indent=2, ensure_ascii=False).splitlines()
    except ValueError:
        return schema.splitlines()


def show_python(servers: str, subject: str, version: str) -> None:
    """Print an Avro schema as classes. Raises NotFound and UsageProblem."""
    query = {"format": "resolved"}
    found = _request(servers, "GET", "subjects", subject, "versions", version, query=query)
    if found.get("schemaType", "AVRO") != "AVRO":
        raise UsageProblem(f"{subject} has schemas of the type {found['schemaType']}, and only Avro becomes classes")
    print(as_python(found["schema"]), end="")


def add(servers: str, subject: str, file: Path, kind: str, references: Sequence[str], *, dry_run: bool) -> None:
    """Register the schema in a file. Raises UsageProblem if it is invalid, and OttlaError if it is incompatible."""
    body = _body(file, kind, references)
    if dry_run:
        # The comparison below prints what the schema breaks, line by line.
        with suppress(SchemaIncompatible):
            _request(servers, "POST", "subjects", subject, "versions", body=body, validate_only=True)
            eprint(f"{file} is compatible with {subject}.")
            return
        _compare(servers, subject, file, body)
        return
    found = _request(servers, "POST", "subjects", subject, "versions", body=body)
    eprint(f"{subject} has this schema as version {found['version']}, with the id {found['id']}.")


def _body(file: Path, kind: str, references: Sequence[str]) -> dict[str, Any]:
    schema = schema_files.read(file, kind)
    if not references:
        schema_files.check(file, schema)
    return {
        "schema": schema.text.schema,
        "schemaType": schema.kind,
        "references": [_reference(each) for each in references],
    }


def _reference(text: str) -> dict[str, Any]:
    name, _, target = text.partition("=")
    subject, _, version = target.rpartition(":")
    if not name or not subject or not version.isascii() or not version.isdecimal():
        raise UsageProblem(f"{text!r} is not a reference", hint="For example: --ref shop.Money=money-value:1")
    return {"name": name, "subject": subject, "version": int(version[:10])}


def check(servers: str, old: str, file: Path, kind: str, references: Sequence[str]) -> None:
    """Check that ``file`` is compatible with ``old``, a subject or a file. If not, print why and exit with 1."""
    if Path(old).is_file():
        if references:
            hint = "Two files are compared without the registry. Name the old schema's subject, or leave out --ref."
            raise UsageProblem(f"--ref needs a subject, but {old} is a file", hint=hint)
        _report(schema_files.breaks(Path(old), file, kind), old, file)
        return
    _compare(servers, old, file, _body(file, kind, references))


def _compare(servers: str, subject: str, file: Path, body: dict[str, Any]) -> None:
    path = ("compatibility", "subjects", subject, "versions")
    response = _request(servers, "POST", *path, query={"verbose": "true"}, body=body)
    problems = response["messages"]
    if "warning" in response and not _is_registered(servers, subject, body):  # nobody reads the output of a passed job
        problems = [f"Registration would only warn of this. To accept it, register {file} with `ottla schema add`."]
    if not problems and _is_missing(servers, subject):
        # Not an error, because CI also checks a schema before its first registration.
        subjects = _request(servers, "GET", "subjects")
        hint = f"Did you mean {subject}-value?" if f"{subject}-value" in subjects else "List all: ottla schema ls"
        eprint(f"Warning: there is no subject {subject}, so {file} was compared with nothing. {hint}")
        return
    _report(problems, subject, file)


def _is_registered(servers: str, subject: str, body: dict[str, Any]) -> bool:
    try:
        _request(servers, "POST", "subjects", subject, body=body)
    except NotFound:
        return False
    return True


def _is_missing(servers: str, subject: str) -> bool:
    try:
        _request(servers, "GET", "subjects", subject, "versions")
    except NotFound:
        return True
    return False


def _report(found: list[str], old: str, file: Path) -> None:
    for line in found:
        print(line)
    if found:
        raise typer.Exit(1)
    eprint(f"{file} is compatible with {old}.")


def set_one(servers: str, words: list[str]) -> None:
    """Change a subject's setting, or the global one. ``words`` are ``[SUBJECT] NAME=VALUE``. Raises UsageProblem."""
    name, is_set, value = words[-1].partition("=")
    if len(words) > 2 or not is_set or name not in SETTINGS:
        names = ", ".join(SETTINGS)
        raise UsageProblem(
            f"type a subject and one of these with a value: {names}",
            hint="For example: ottla schema set orders-value compatibility=FULL",
        )
    if name == "normalize" and value.lower() not in ("true", "false"):
        raise UsageProblem(f"normalize is {value!r:.100}, not true or false")
    document: dict[str, Any] = {name: value.lower() == "true" if name == "normalize" else value}
    if name == "compatibility" and value.lower() == "default":
        document[name] = None
    query = {"force": "true"} if name == "mode" else {}
    _request(servers, "PUT", "mode" if name == "mode" else "config", *words[:-1], query=query, body=document)
    what = "The compatibility" if name == "compatibility" else name
    now = "the default" if document[name] is None else value.upper()
    eprint(f"{what} of {words[0] if len(words) == 2 else 'all other subjects'} is {now} now.")


def remove(servers: str, subject: str, version: str, *, for_good: bool, yes: bool) -> None:
    """Soft-delete a subject or a version, and with ``for_good`` then delete it permanently. Raises NotFound."""
    if for_good and version.lower() in ("latest", "-1"):
        _check_latest_is_unambiguous(servers, subject)
    what = f"version {version} of {subject}" if version else f"all versions of {subject}"
    confirm(f"Delete {what}{' permanently, so that old records cannot be decoded' if for_good else ''}?", yes)
    path = ("subjects", subject, *(("versions", version) if version else ()))
    try:
        deleted = _request(servers, "DELETE", *path)
    except NotFound:  # also if it is soft-deleted already
        if not for_good:
            raise
    if for_good:
        deleted = _request(servers, "DELETE", *path, query={"permanent": "true"})
    what = f"version {deleted} of {subject}" if version else what  # the number of "latest"
    eprint(f"Deleted {what}{' permanently' if for_good else ''}.")


def _check_latest_is_unambiguous(servers: str, subject: str) -> None:
    """Raise UsageProblem if a soft and a permanent deletion of ``latest`` would delete different versions."""
    newest = max(_request(servers, "GET", "subjects", subject, "versions", query={"deleted": "true"}))
    with suppress(NotFound):  # all versions are soft-deleted
        if (live := max(_request(servers, "GET", "subjects", subject, "versions"))) != newest:
            raise UsageProblem(f"latest could be version {live}, or the soft-deleted {newest}", hint="Give the number.")
