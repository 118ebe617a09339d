"""`ottla schema copy`: imports another registry, with ids, versions, deleted versions and settings."""

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, NamedTuple
from urllib.parse import quote, unquote_to_bytes

import aiohttp
from yarl import URL

from ottla.client.administration.schemas import SchemaRefused, ask_registry
from ottla.client.client import Client
from ottla.client.cluster.metadata import Cluster
from ottla.client.errors import ConnectFailed, OttlaError
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import eprint
from ottla.protocol.message import pieces
from ottla.protocol.schemas import context_of, in_context

from ..sdk import validating, with_client

# --- The source registry ----------------------------------------------------------------------------------------------
# Reads another schema registry over HTTP, with the requests that all of them know.

AT_ONCE = 8
TIMEOUT_S = 30.0


class RegistryContent(NamedTuple):
    """A registry's content: documents of all versions, and settings by subject or context.

    The empty subject stands for all. ``modes`` is None if the registry refuses to show them.
    """

    versions: list[dict[str, Any]]
    deleted: set[tuple[str, int]]
    settings: dict[str, dict[str, Any]]
    modes: Mapping[str, str] | None = {}


async def read(url: str) -> RegistryContent:
    """Return what the registry at an address has. Raises ConnectFailed or SchemaRefused.

    The address may have a user and a password, which no error repeats.
    """
    address = URL(url.rstrip("/"))
    headers = {}
    if address.user is not None:
        login = b64encode(unquote_to_bytes(f"{address.raw_user}:{address.raw_password or ''}")).decode()
        headers["Authorization"] = f"Basic {login}"
    url = str(address.with_user(None))
    timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
    connector = aiohttp.TCPConnector(limit=AT_ONCE)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector, headers=headers) as session:
        other = _Other(session, url)
        try:
            return await other.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise ConnectFailed([(url, str(error) or type(error).__name__)]) from error


class _Other:
    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self._session = session
        self._url = url

    async def read(self) -> RegistryContent:
        subjects = await self._get("subjects", deleted=True) or []
        found = [each for subject in await self._all(map(self._subject, subjects)) for each in subject]
        contexts = sorted({in_context(context_of(subject), "") for subject in subjects} - {""})
        scopes = [*contexts, *subjects]
        settings = await self._all(self._get("config", scope) for scope in scopes)
        own = {scope: each for scope, each in zip(scopes, settings, strict=True) if each is not None}
        own[""] = await self._get("config") or {}
        deleted = {(each["subject"], each["version"]) for each, is_deleted in found if is_deleted}
        return RegistryContent([each for each, _ in found], deleted, own, await self._modes(["", *scopes]))

    async def _modes(self, scopes: list[str]) -> dict[str, str] | None:
        """Return the modes that are set, or None if the registry refuses to show them."""
        try:
            found = [await self._get("mode"), *await self._all(self._get("mode", scope) for scope in scopes[1:])]
        except SchemaRefused:
            return None
        return {scope: each["mode"] for scope, each in zip(scopes, found, strict=True) if each and "mode" in each}

    async def _subject(self, subject: str) -> list[tuple[dict[str, Any], bool]]:
        """Return all versions of a subject, and whether each is deleted."""
        path = ("subjects", subject, "versions")
        numbers = await self._get(*path, deleted=True) or []
        existing = await self._get(*path) or []
        versions = [await self._get(*path, str(number), deleted=True) for number in numbers]
        return [(each, each["version"] not in existing) for each in versions if each is not None]

    async def _all(self, coroutines: Iterable[Any]) -> list[Any]:
        """Await a few at a time: the wait for a connection counts against the timeout of a request."""
        return [result for some in pieces(coroutines, AT_ONCE) for result in await asyncio.gather(*some)]

    async def _get(self, *path: str, deleted: bool = False) -> Any:
        """Return a document, or None if it does not exist."""
        address = "/".join([self._url, *(quote(part, safe="") for part in path)]) + "?deleted=true" * deleted
        async with self._session.get(URL(address, encoded=True)) as response:
            if response.status == 404:
                return None
            if response.status != 200:
                text = (await response.text())[:300]
                raise SchemaRefused(f"{address} answered {response.status}: {text}", "", response.status, 0)
            return await response.json(content_type=None)


# --- Copying ----------------------------------------------------------------------------------------------------------

PAGE = 1_000
REPAIRED = (
    " The registry was in mode IMPORT, in which an interrupted copy leaves it. It is in mode READWRITE now, so that "
    "programs can register schemas again."
)
SubjectVersion = tuple[str, int]


def copy(servers: str, url: str, *, dry_run: bool) -> None:
    """Copy what is not here yet. Raises UsageProblem, or OttlaError if an id has another schema here."""
    if not url.startswith(("http://", "https://")):
        raise UsageProblem(f"{url!r} is not a registry URL", hint="For example: http://old:8081")

    async def run(client: Client) -> str:
        theirs = await read(url)
        return await _take_over(client.cluster, theirs, dry_run=dry_run) + _omitted_modes(theirs.modes)

    eprint(with_client(servers, run))


def _omitted_modes(modes: Mapping[str, str] | None) -> str:
    """Name the modes of the other registry. They are not copied, because they would refuse the next copy."""
    if modes is None:
        return "\nModes are not copied, and the other registry refused to show them."

    def inherited(scope: str) -> str:
        parents = (each for each in (in_context(context_of(scope), ""), "") if each != scope and each in modes)
        return next((modes[each] for each in parents), "READWRITE")

    lines = [f"  {scope or '(the registry)'}: {mode}" for scope, mode in modes.items() if mode != inherited(scope)]
    title = "Modes are not copied. Set these after the last copy, with `ottla schema set [SUBJECT] mode=MODE`:"
    return "\n".join(["", title, *lines]) if lines else ""


async def _take_over(cluster: Cluster, theirs: RegistryContent, *, dry_run: bool) -> str:
    ours = await _ours(cluster)
    versions = list(_in_order({(each["subject"], each["version"]): each for each in theirs.versions}))
    missing = [
        version
        for subject_version, version in versions
        if (
            subject_version not in ours
            if subject_version in theirs.deleted
            else ours.get(subject_version) != (version["id"], False)
        )
    ]
    outdated = [
        subject_version
        for subject_version, _ in reversed(versions)
        if subject_version in theirs.deleted and not ours.get(subject_version, (0, False))[1]
    ]
    count = f"{len(missing)} of {len(versions)} versions"
    if dry_run:
        await _check_modes(cluster, missing, outdated)
        with validating():
            await _validate(cluster, theirs, missing, outdated)
        return f"Would copy {count}, and delete {len(outdated)} softly as they are there."
    mode = (await ask_registry(cluster, "GET", "mode"))["mode"]
    was_interrupted = mode == "IMPORT"
    if missing or outdated or was_interrupted:
        async with _importing(cluster, "READWRITE" if was_interrupted else mode):
            for version in missing:
                path = ("subjects", version["subject"], "versions")
                await ask_registry(cluster, "POST", *path, body=version)
            for subject, number in outdated:
                await ask_registry(cluster, "DELETE", "subjects", subject, "versions", str(number))
    for subject, settings in theirs.settings.items():
        await _set(cluster, subject, settings)
    return f"Copied {count}. The others were here already.{REPAIRED if was_interrupted else ''}"


async def _validate(
    cluster: Cluster, theirs: RegistryContent, missing: list[dict[str, Any]], outdated: list[SubjectVersion]
) -> None:
    """Raise the error with which the registry would refuse the copy.

    A schema that refers to another missing one cannot be checked before that is copied.
    """
    if missing or outdated:
        body = {"mode": "IMPORT"}
        await ask_registry(cluster, "PUT", "mode", query={"force": "true"}, body=body, validate_only=True)
    absent = {(version["subject"], version["version"]) for version in missing}
    for version in missing:
        if absent.isdisjoint(_references(version)):
            path = ("subjects", version["subject"], "versions")
            await ask_registry(cluster, "POST", *path, body=version, validate_only=True)
    for subject, settings in theirs.settings.items():
        await _set(cluster, subject, settings, validate_only=True)


async def _check_modes(cluster: Cluster, missing: list[dict[str, Any]], outdated: list[SubjectVersion]) -> None:
    """Raise OttlaError if the mode of a subject or its context prevents the copy, which sets only the global mode."""
    imported = {version["subject"] for version in missing}
    for subject in sorted(imported | {subject for subject, _ in outdated}):
        scope, mode = await _own_mode(cluster, subject)
        if mode == "READONLY" or (mode != "IMPORT" and subject in imported):
            raise OttlaError(
                f"{subject} cannot be copied, because it is in mode {mode}.",
                hint=f"Change the mode with: ottla schema set {scope} mode=IMPORT",
            )


async def _own_mode(cluster: Cluster, subject: str) -> tuple[str, str]:
    """Return the subject or context that decides the mode of a subject during a copy, and that mode."""
    for scope in filter(None, (subject, in_context(context_of(subject), ""))):
        try:
            return scope, (await ask_registry(cluster, "GET", "mode", scope))["mode"]
        except SchemaRefused as refused:
            if refused.status != 404:
                raise
    return "", "IMPORT"


def _references(version: dict[str, Any]) -> list[SubjectVersion]:
    context = context_of(version["subject"])
    return [(in_context(context, each["subject"]), each["version"]) for each in version.get("references") or ()]


async def _ours(cluster: Cluster) -> dict[SubjectVersion, tuple[int, bool]]:
    """Return the id of each version here, and whether it is deleted."""
    found: dict[SubjectVersion, tuple[int, bool]] = {}
    while True:
        query = {"deleted": "true", "offset": str(len(found)), "limit": str(PAGE)}
        page: list[dict[str, Any]] = await ask_registry(cluster, "GET", "schemas", query=query)
        found |= {(each["subject"], each["version"]): (each["id"], each.get("deleted", False)) for each in page}
        if not page:  # the registry may return fewer than requested
            return found


def _in_order(versions: dict[SubjectVersion, dict[str, Any]]) -> Iterator[tuple[SubjectVersion, dict[str, Any]]]:
    """Yield all versions, each after those that it refers to."""
    done: set[SubjectVersion] = set()
    pending = sorted(
        versions, key=lambda subject_version: (versions[subject_version]["id"], subject_version), reverse=True
    )
    opened: set[SubjectVersion] = set()
    while pending:
        subject_version = pending[-1]
        needed = _references(versions[subject_version])
        left = [each for each in needed if each in versions and each not in done and each not in opened]
        opened.add(subject_version)
        if left:
            pending += left
            continue
        pending.pop()
        if subject_version not in done:
            done.add(subject_version)
            yield subject_version, versions[subject_version]


@asynccontextmanager
async def _importing(cluster: Cluster, mode: str) -> AsyncIterator[None]:
    """Let the registry take ids as they are given, and then put it into ``mode``.

    Other programs can register no new schemas meanwhile.
    """
    await _set_mode(cluster, "IMPORT")
    try:
        yield
    finally:
        await _set_mode(cluster, mode)


async def _set_mode(cluster: Cluster, mode: str) -> None:
    await ask_registry(cluster, "PUT", "mode", query={"force": "true"}, body={"mode": mode})


async def _set(cluster: Cluster, subject: str, settings: dict[str, Any], *, validate_only: bool = False) -> None:
    """Give a subject the settings that it has in the other registry, unless it has them."""
    path = ("config", *filter(None, (subject,)))
    try:
        ours = await ask_registry(cluster, "GET", *path)
    except SchemaRefused as refused:
        if refused.status != 404:
            raise
        ours = {}
    if settings and settings != ours:
        new = {("compatibility" if name == "compatibilityLevel" else name): value for name, value in settings.items()}
        await ask_registry(cluster, "PUT", *path, body=new, validate_only=validate_only)
