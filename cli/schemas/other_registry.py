"""Reads another schema registry over HTTP, with the requests that all of them know."""

import asyncio
from base64 import b64encode
from collections.abc import Iterable
from typing import Any, NamedTuple
from urllib.parse import quote

import aiohttp
from yarl import URL

from ottla.client.administration.schemas import SchemaRefused
from ottla.client.errors import ConnectFailed

AT_ONCE = 8
TIMEOUT_S = 30.0


class RegistryContent(NamedTuple):
    """A registry's content: documents of all versions, and settings by subject. The empty subject stands for all."""

    versions: list[dict[str, Any]]
    deleted: set[tuple[str, int]]
    settings: dict[str, dict[str, Any]]


async def read(url: str) -> RegistryContent:
    """Return what the registry at an address has. Raises ConnectFailed or SchemaRefused.

    The address may have a user and a password, which no error repeats.
    """
    address = URL(url.rstrip("/"))
    headers = {}
    if address.user is not None:
        login = b64encode(f"{address.user}:{address.password or ''}".encode()).decode()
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
        settings = await self._all(self._get("config", subject) for subject in subjects)
        own = {subject: each for subject, each in zip(subjects, settings, strict=True) if each is not None}
        own[""] = await self._get("config") or {}
        deleted = {(each["subject"], each["version"]) for each, is_deleted in found if is_deleted}
        return RegistryContent([each for each, _ in found], deleted, own)

    async def _subject(self, subject: str) -> list[tuple[dict[str, Any], bool]]:
        """Return all versions of a subject, and whether each is deleted."""
        path = ("subjects", subject, "versions")
        numbers = await self._get(*path, deleted=True) or []
        existing = await self._get(*path) or []
        versions = [await self._get(*path, str(number), deleted=True) for number in numbers]
        return [(each, each["version"] not in existing) for each in versions if each is not None]

    async def _all(self, coroutines: Iterable[Any]) -> list[Any]:
        return list(await asyncio.gather(*coroutines))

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
