"""`ottla schema copy`: imports another registry, with ids, versions, deleted versions and settings."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from ottla.client.administration.schemas import SchemaRefused, ask_registry
from ottla.client.client import Client
from ottla.client.cluster.metadata import Cluster
from ottla.client.errors import OttlaError
from ottla.client.reports.mirrors import mirror_names, read_state
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import eprint
from ottla.mirror.registries import (
    RegistryContent,
    SubjectVersion,
    differences,
    differing_modes,
    import_versions,
    read,
    references,
    set_config,
    set_mode,
)
from ottla.protocol.schemas import context_of, in_context

from ..sdk import with_client

REPAIRED = (
    " The registry was in mode IMPORT, in which an interrupted copy leaves it. It is in mode READWRITE now, so that "
    "programs can register schemas again."
)


def copy(servers: str, url: str, *, dry_run: bool) -> None:
    """Import the schemas of the registry at ``url`` that this cluster lacks. Raises OttlaError if an id conflicts."""
    if not url.startswith(("http://", "https://")):
        raise UsageProblem(f"{url!r} is not a registry URL", hint="For example: http://old:8081")

    async def run(client: Client) -> str:
        theirs = await read(url)
        return await _take_over(client, theirs, dry_run=dry_run) + _omitted_modes(theirs.modes)

    eprint(with_client(servers, run))


def _omitted_modes(modes: Mapping[str, str] | None) -> str:
    """Return a message that lists the source registry's modes for the user to set by hand, or "" if there are none.

    Modes are not copied, since they would block a repeated copy.
    """
    if modes is None:
        return "\nModes are not copied, and the other registry refused to show them."
    lines = [f"  {each}" for each in differing_modes(modes)]
    title = "Modes are not copied. Set these after the last copy, with `ottla schema set [SUBJECT] mode=MODE`:"
    return "\n".join(["", title, *lines]) if lines else ""


async def _take_over(client: Client, theirs: RegistryContent, *, dry_run: bool) -> str:
    cluster = client.cluster
    mode = (await ask_registry(cluster, "GET", "mode"))["mode"]
    if was_interrupted := mode == "IMPORT":
        await _check_no_mirror(client)
    lacking = await differences(cluster, theirs)
    missing, outdated = lacking.missing, lacking.outdated
    count = f"{len(missing)} of {len(theirs.versions)} versions"
    if dry_run:
        await _check_modes(cluster, missing, outdated)
        await _validate(cluster, theirs, missing, outdated)
        return f"Would copy {count}, and delete {len(outdated)} softly as they are there."
    if missing or outdated or was_interrupted:
        async with _importing(cluster, "READWRITE" if was_interrupted else mode):
            await import_versions(cluster, lacking)
    for subject, settings in theirs.settings.items():
        await set_config(cluster, subject, settings)
    return f"Copied {count}. The others were here already.{REPAIRED if was_interrupted else ''}"


async def _check_no_mirror(client: Client) -> None:
    """Raise OttlaError if the mode IMPORT is a mirror's. Without it, programs could take ids of the mirror's source."""
    for name in await mirror_names(client):
        if (await read_state(client, name)).state.has_schemas:
            raise OttlaError(
                f"the mirror {name} copies schemas into this registry, so ids from another registry could conflict.",
                hint="Run this command after the mirror's last topic is promoted.",
            )


async def _validate(
    cluster: Cluster, theirs: RegistryContent, missing: list[dict[str, Any]], outdated: list[SubjectVersion]
) -> None:
    """Check in a dry run that this cluster's registry would accept the copy, and raise its error if not.

    A schema that references another of the ``missing`` schemas is skipped, because the registry cannot check it yet.
    """
    if missing or outdated:
        body = {"mode": "IMPORT"}
        await ask_registry(cluster, "PUT", "mode", query={"force": "true"}, body=body, validate_only=True)
    absent = {(version["subject"], version["version"]) for version in missing}
    for version in missing:
        if absent.isdisjoint(references(version)):
            path = ("subjects", version["subject"], "versions")
            await ask_registry(cluster, "POST", *path, body=version, validate_only=True)
    for subject, settings in theirs.settings.items():
        await set_config(cluster, subject, settings, validate_only=True)


async def _check_modes(cluster: Cluster, missing: list[dict[str, Any]], outdated: list[SubjectVersion]) -> None:
    """Raise OttlaError if a subject or its context has its own mode, and that mode forbids the copy.

    The copy sets only the registry's global mode to IMPORT.
    """
    imported = {version["subject"] for version in missing}
    for subject in sorted(imported | {subject for subject, _ in outdated}):
        scope, mode = await _own_mode(cluster, subject)
        if mode == "READONLY" or (mode != "IMPORT" and subject in imported):
            raise OttlaError(
                f"{subject} cannot be copied, because it is in mode {mode}.",
                hint=f"Change the mode with: ottla schema set {scope} mode=IMPORT",
            )


async def _own_mode(cluster: Cluster, subject: str) -> tuple[str, str]:
    """Return (scope, mode) for the mode set on ``subject``, or else on its context.

    If neither has one, the result is ``("", "IMPORT")``: the global mode during the copy.
    """
    for scope in filter(None, (subject, in_context(context_of(subject), ""))):
        try:
            return scope, (await ask_registry(cluster, "GET", "mode", scope))["mode"]
        except SchemaRefused as refused:
            if refused.status != 404:
                raise
    return "", "IMPORT"


@asynccontextmanager
async def _importing(cluster: Cluster, mode: str) -> AsyncIterator[None]:
    """Keep the registry in mode IMPORT, which accepts explicit schema ids, during the block. Then set ``mode``.

    Other programs can register no new schemas meanwhile.
    """
    await set_mode(cluster, "IMPORT")
    try:
        yield
    finally:
        await set_mode(cluster, mode)
