"""Reads another schema registry, and imports its ids, versions, deleted versions and settings."""

import asyncio
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Literal, NamedTuple
from urllib.parse import quote, unquote_to_bytes

import aiohttp
from yarl import URL

from ottla.client.administration.schemas import SchemaRefused, ask_registry
from ottla.client.cluster.metadata import Cluster
from ottla.client.errors import ConnectFailed
from ottla.protocol.message import pieces
from ottla.protocol.schemas import context_of, in_context

# --- The source registry ----------------------------------------------------------------------------------------------
# Reads another schema registry over HTTP, with only the requests that every implementation supports.

AT_ONCE = 8
TIMEOUT_S = 30.0


class RegistryContent(NamedTuple):
    """A registry's content: documents of all versions, and settings by subject or context.

    The subject "" stands for the whole registry. ``modes`` is None if the registry refuses to show them.
    """

    versions: list[dict[str, Any]]
    deleted: set[tuple[str, int]]
    settings: dict[str, dict[str, Any]]
    modes: Mapping[str, str] | None = {}


async def read(url: str) -> RegistryContent:
    """Read all schemas and settings of the registry at ``url``. Raises ConnectFailed or SchemaRefused.

    The URL may contain a user and a password, which never appear in errors.
    """
    address = URL(url.rstrip("/"))
    headers = {}
    if address.user is not None:
        login = b64encode(unquote_to_bytes(f"{address.raw_user}:{address.raw_password or ''}")).decode()
        headers["Authorization"] = f"Basic {login}"
    url = str(address.with_user(None))
    timeout = aiohttp.ClientTimeout(total=None, sock_connect=TIMEOUT_S, sock_read=TIMEOUT_S)
    connector = aiohttp.TCPConnector(limit=AT_ONCE)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector, headers=headers) as session:
        try:
            return await _Other(partial(_get_over_http, session, url)).read()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise ConnectFailed([(url, str(error) or type(error).__name__)]) from error


async def read_cluster(cluster: Cluster) -> RegistryContent:
    """Read all schemas and settings of an Ottla cluster's registry. Raises OttlaError."""

    return await _Other(partial(_get_from_cluster, cluster)).read()


async def _get_from_cluster(cluster: Cluster, *path: str, deleted: bool = False) -> Any:
    try:
        return await ask_registry(cluster, "GET", *path, query={"deleted": "true"} if deleted else None)
    except SchemaRefused as refused:
        if refused.status != 404:
            raise
        return None


async def _get_over_http(session: aiohttp.ClientSession, url: str, *path: str, deleted: bool = False) -> Any:
    address = "/".join([url, *(quote(part, safe="") for part in path)]) + "?deleted=true" * deleted
    async with session.get(URL(address, encoded=True)) as response:
        if response.status == 404:
            return None
        if response.status != 200:
            text = (await response.text())[:300]
            raise SchemaRefused(f"{address} answered {response.status}: {text}", "", response.status, 0)
        return await response.json(content_type=None)


class _Other:
    """Reads a whole schema registry. ``get`` returns the JSON document at a REST path, or None if there is none."""

    def __init__(self, get: Callable[..., Awaitable[Any]]) -> None:
        self._get = get

    async def read(self) -> RegistryContent:
        subjects = await self._get("subjects", deleted=True) or []
        found = [each for subject in await _all(map(self._subject, subjects)) for each in subject]
        contexts = sorted({in_context(context_of(subject), "") for subject in subjects} - {""})
        scopes = [*contexts, *subjects]
        settings = await _all(self._get("config", scope) for scope in scopes)
        own = {scope: each for scope, each in zip(scopes, settings, strict=True) if each is not None}
        own[""] = await self._get("config") or {}
        deleted = {(each["subject"], each["version"]) for each, is_deleted in found if is_deleted}
        return RegistryContent([each for each, _ in found], deleted, own, await self._modes(["", *scopes]))

    async def _modes(self, scopes: list[str]) -> dict[str, str] | None:
        try:
            found = [await self._get("mode"), *await _all(self._get("mode", scope) for scope in scopes[1:])]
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


async def _all(coroutines: Iterable[Any]) -> list[Any]:
    """Await the requests AT_ONCE at a time, since waiting for a connection counts against a request's timeout."""
    return [result for some in pieces(coroutines, AT_ONCE) for result in await asyncio.gather(*some)]


# --- Copying ----------------------------------------------------------------------------------------------------------

PAGE = 1_000
SubjectVersion = tuple[str, int]


class Differences(NamedTuple):
    """The differences from another registry: ``missing`` versions in import order, ``outdated`` ones to soft-delete.

    ``own`` has this cluster's versions that the other registry lacks, or has with another id. ``reworded`` has the
    other registry's versions that have the same id here but another text, each with that text.
    """

    missing: list[dict[str, Any]]
    outdated: list[SubjectVersion]
    own: list[SubjectVersion]
    reworded: list[tuple[dict[str, Any], str]]
    highest_id: int  # here


async def differences(cluster: Cluster, theirs: RegistryContent) -> Differences:
    """Compare this cluster's registry with another one. Raises OttlaError."""
    documents = await own_versions(cluster)
    ours = {key: (each["id"], each.get("deleted", False)) for key, each in documents.items()}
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
    ids = {subject_version: version["id"] for subject_version, version in versions}
    own = sorted(key for key, (number, _) in ours.items() if ids.get(key) != number)
    highest_id = max((number for number, _ in ours.values()), default=0)
    return Differences(missing, outdated, own, _reworded(theirs.versions, documents), highest_id)


def _reworded(
    theirs: Iterable[dict[str, Any]], ours: Mapping[SubjectVersion, dict[str, Any]]
) -> list[tuple[dict[str, Any], str]]:
    pairs = ((each, ours.get(key_of(each), each)) for each in theirs)
    return [(each, own["schema"]) for each, own in pairs if each["id"] == own["id"] and each["schema"] != own["schema"]]


def key_of(version: Mapping[str, Any]) -> SubjectVersion:
    """Return the subject and the number of a schema version."""
    return version["subject"], version["version"]


async def is_same_schema(cluster: Cluster, version: dict[str, Any], text: str) -> bool:
    """Return whether another registry's version is the schema that its subject has here as ``text``."""
    body = {name: version[name] for name in ("schema", "schemaType", "references") if name in version}
    try:
        found = await ask_registry(
            cluster, "POST", "subjects", version["subject"], query={"deleted": "true"}, body=body
        )
    except SchemaRefused as refused:
        if refused.retriable:
            raise
        return False
    return bool(found["id"] == version["id"] or found["schema"] == text)


async def import_versions(
    cluster: Cluster, lacking: Differences, refused: dict[SubjectVersion, str] | None = None
) -> None:
    """Add and delete versions in a registry that is in mode IMPORT. Raises OttlaError.

    With ``refused``, a version that the registry refuses is added to it with the reason, and the import continues. The
    versions in it are left as they are, and so are those that reference them.
    """
    skipped = {} if refused is None else refused

    async def change(key: SubjectVersion, method: Literal["POST", "DELETE"], *path: str, body: Any = None) -> None:
        try:
            if key not in skipped:
                await ask_registry(cluster, method, "subjects", key[0], "versions", *path, body=body)
        except SchemaRefused as error:
            if refused is None or error.retriable:
                raise
            refused[key] = error.args[0]

    for version in lacking.missing:
        for subject, number in skipped.keys() & references(version):
            skipped[key_of(version)] = f"it references version {number} of {subject}"
        await change(key_of(version), "POST", body=version)
    for key in lacking.outdated:
        await change(key, "DELETE", str(key[1]))


async def purge_version(cluster: Cluster, version: Mapping[str, Any]) -> None:
    """Delete a version that ``own_versions`` has returned permanently. Raises OttlaError."""
    path = "subjects", version["subject"], "versions", str(version["version"])
    if not version.get("deleted"):
        await ask_registry(cluster, "DELETE", *path)
    await ask_registry(cluster, "DELETE", *path, query={"permanent": "true"})


def references(version: dict[str, Any]) -> list[SubjectVersion]:
    """Return the subjects and versions that a schema version references."""
    context = context_of(version["subject"])
    return [(in_context(context, each["subject"]), each["version"]) for each in version.get("references") or ()]


async def own_versions(cluster: Cluster) -> dict[SubjectVersion, dict[str, Any]]:
    """Return the documents of all versions in this cluster's registry, including soft-deleted ones."""
    found: dict[SubjectVersion, dict[str, Any]] = {}
    while True:
        query = {"deleted": "true", "offset": str(len(found)), "limit": str(PAGE)}
        page: list[dict[str, Any]] = await ask_registry(cluster, "GET", "schemas", query=query)
        found |= {key_of(each): each for each in page}
        if not page:  # the registry may return fewer than requested
            return found


def _in_order(versions: dict[SubjectVersion, dict[str, Any]]) -> Iterator[tuple[SubjectVersion, dict[str, Any]]]:
    """Yield the schema versions in dependency order: each comes after the schemas that it references."""
    done: set[SubjectVersion] = set()
    pending = sorted(
        versions, key=lambda subject_version: (versions[subject_version]["id"], subject_version), reverse=True
    )
    opened: set[SubjectVersion] = set()
    while pending:
        subject_version = pending[-1]
        needed = references(versions[subject_version])
        left = [each for each in needed if each in versions and each not in done and each not in opened]
        opened.add(subject_version)
        if left:
            pending += left
            continue
        pending.pop()
        if subject_version not in done:
            done.add(subject_version)
            yield subject_version, versions[subject_version]


def differing_modes(modes: Mapping[str, str]) -> list[str]:
    """Return SCOPE: MODE for each of a registry's ``modes`` that is neither inherited nor the default."""

    def inherited(scope: str) -> str:
        parents = (each for each in (in_context(context_of(scope), ""), "") if each != scope and each in modes)
        return next((modes[each] for each in parents), "READWRITE")

    return [f"{scope or '(the registry)'}: {mode}" for scope, mode in modes.items() if mode != inherited(scope)]


async def set_mode(cluster: Cluster, mode: str) -> None:
    """Set the mode of the whole registry. Raises OttlaError."""
    await ask_registry(cluster, "PUT", "mode", query={"force": "true"}, body={"mode": mode})


async def set_config(
    cluster: Cluster, subject: str, settings: dict[str, Any], *, validate_only: bool = False, replaces: bool = False
) -> None:
    """Set a subject's settings, unless they are empty or unchanged. The subject "" stands for the whole registry.

    With ``replaces``, its other settings are removed.
    """
    path = ("config", *filter(None, (subject,)))
    ours = await _get_from_cluster(cluster, *path)
    if settings and settings != ours:
        wanted: dict[str, Any] = dict.fromkeys(ours if ours and replaces else ()) | settings
        new = {("compatibility" if name == "compatibilityLevel" else name): value for name, value in wanted.items()}
        await ask_registry(cluster, "PUT", *path, body=new, validate_only=validate_only)


async def remove_configs(cluster: Cluster, subjects: list[str]) -> None:
    """Remove the own settings of those subjects that have any."""
    found = await _all(_get_from_cluster(cluster, "config", subject) for subject in subjects)
    for subject, settings in zip(subjects, found, strict=True):
        if settings is not None:
            await ask_registry(cluster, "DELETE", "config", subject)
