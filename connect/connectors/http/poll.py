"""The source that polls a URL."""

import asyncio
import hashlib
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import quote, unquote, urlsplit

from aiohttp import ClientResponse
from yarl import URL

from ottla.client import ConfigError

from ...connector import Source
from ...model import Bad, CaughtUp, Items, Position, Record, Waiting
from ...secrets import Secret, hide
from ...tasks.pauses import PAUSES, Pause
from ...tasks.progress import SLOW_S
from .fields import SURROGATE, decoded, find, is_missing, json_of, leniently_decoded, strict_json_error, text_at
from .session import (
    check_url,
    exact_url,
    failed,
    is_same_origin,
    next_link,
    plain_session,
    request,
    request_headers,
    resolved,
    retry_after_s,
)

log = logging.getLogger("ottla.connect")

CURSOR = "{cursor}"
EMPTY_PAGES_MAX = 20
"""The source pauses after this many successive pages without new items. Some APIs have a new cursor in each response.
"""
DIGESTS_MAX = 20_000
"""A position has the digests of at most this many items. A larger page is compared as a whole."""


class _Page(NamedTuple):
    items: list[Any]
    following: str | None  # the cursor or URL of the next page
    digest: str
    is_valid: bool = True  # otherwise items may have lone surrogates or NaN


class _ResumePoint(NamedTuple):
    """The decoded position from which polling resumes. ``HttpPollSource._pages`` explains the fields."""

    page: str
    seen: list[str]
    back: str | None


class HttpPollSource(Source):
    """Requests a URL repeatedly, and writes the items of its JSON response.

    With ``cursor``, ``next_url`` or ``link_header`` it reads page after page, and then polls the last page for new
    items. Without them, a response is written whenever it has changed.
    """

    url: str
    """Such as ``https://api.example.com/orders?after={cursor}``."""
    topic: str
    """The topic of all records."""
    items: str = ""
    """The path of the list of items in the response, such as ``data.orders``. By default the whole response."""
    cursor: str = ""
    """The path of the next cursor in the response, such as ``next`` or ``data.orders.-1.id``. -1 is the last item."""
    start: str = ""
    """The cursor of the first request."""
    next_url: str = ""
    """The path of the next page's URL in the response, such as ``links.next``."""
    link_header: bool = False
    """The next page's URL is in the header ``Link``, with ``rel="next"``."""
    key: str = ""
    """The path of the record's key in an item, such as ``id``."""
    every_s: float = 60.0
    """The pause in seconds after the last page, or the only one, was read."""
    authorization: Secret = Secret("")
    """The header ``Authorization``, such as ``Bearer ${env:TOKEN}``."""
    headers: list[str] = []  # noqa: RUF012
    """Further headers of each request, such as ``["X-Api-Key: ${env:KEY}"]``."""

    origin_settings = ("url",)

    async def open(self) -> None:
        self.compares_first_records = bool(self.cursor or self.next_url or self.link_header)
        check_url(self.url)
        if (CURSOR in self.url) != bool(self.cursor):
            raise ConfigError("cursor and {cursor} in url need each other.")
        if bool(self.cursor) + bool(self.next_url) + self.link_header > 1:
            raise ConfigError("cursor, next_url and link_header exclude each other.")
        self._headers = request_headers(self.authorization, self.headers)
        self._origin = exact_url(self.url)
        self._secret_query = [pair for pair in self._origin.raw_query_string.split("&") if _has_secret(pair)]
        self._logged: set[str] = set()
        self._session = plain_session()
        self._due_s = 0.0  # the time of the next request

    async def close(self) -> None:
        if hasattr(self, "_session"):
            await self._session.close()

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Items]:
        if (pause_s := PAUSES.get((self.connector_name, self.url), Pause()).until_s - time.monotonic()) > 0:
            yield Waiting("the end of the server's Retry-After")
            await asyncio.sleep(pause_s)
            yield Waiting("")
        if self._due_s:  # the last request has read everything
            yield CaughtUp(max(0.0, self._due_s - asyncio.get_running_loop().time()) + SLOW_S)
        await asyncio.sleep(self._due_s - asyncio.get_running_loop().time())
        if self.cursor or self.next_url or self.link_header:
            async for item in self._pages(position):
                yield item
        elif (page := await self._fetch(self._origin)).items and page.digest != position:
            yield self._records(page, page.items, page.digest)
        self._due_s = asyncio.get_running_loop().time() + self.every_s

    async def sample(self, unit: Any) -> AsyncIterator[Items]:
        async for item in self.read(unit, None):
            yield item
        self._due_s = 0.0  # a sample does not count as a poll

    async def _pages(self, position: Any) -> AsyncIterator[Items]:
        """Request page after page, and yield the new items, up to the last page.

        A position has ``page``, the cursor or URL to request next, and ``seen``, the digests of that page's items that
        are already written. If the page links to an earlier one, ``back`` has that link. A position that is a plain
        string is a cursor with nothing seen.
        """
        at, seen, back = self._resume_point(position)
        visited, empty = {at, back, None if self.cursor else self._stored(self._origin)}, 0
        while empty < EMPTY_PAGES_MAX:
            page = await self._fetch(self._url_of(at))
            if isinstance(position, str) and self.key and self._item_cursor() == self.key:
                seen = self._at_cursor(page.items, at)  # a key is unique, so the cursor comes from this item
            new = _unseen(page.items, seen)
            if page.following is None or page.following in visited:
                last = {"page": at, "seen": _digests(page.items)}
                if page.following not in (None, at):
                    self._log_once("a page leads back to an earlier one, so it counts as the last one")
                    last["back"] = page.following or ""
                if new or last.get("back", back) != back:
                    yield self._records(page, new, last) if new else Position(last)
                return
            at, seen = page.following, self._at_cursor(page.items, page.following)
            position = {"page": at, "seen": seen}
            visited.add(at)
            empty = 0 if new else empty + 1
            yield self._records(page, new, at if self._is_plain(seen) else position) if new else Position(position)

    def _resume_point(self, position: Any) -> _ResumePoint:
        if not isinstance(position, dict):
            position = {"page": position if self.cursor else None, "seen": []}
        first = self.start if self.cursor else ""
        page = first if position["page"] is None else position["page"]
        return _ResumePoint(page, position["seen"], position.get("back"))

    def _is_plain(self, seen: list[str]) -> bool:
        """Whether the position can be stored as a bare cursor string, which is easier for users to read and edit."""
        return bool(self.cursor) and not seen

    def _item_cursor(self) -> str | None:
        """If ``cursor`` points into the last item, such as ``orders.-1.id``, return the rest of its path: ``id``."""
        prefix = f"{self.items}.-1." if self.items else "-1."
        return self.cursor.removeprefix(prefix) if self.cursor.startswith(prefix) else None

    def _at_cursor(self, items: list[Any], cursor: str) -> list[str]:
        """Return the digests of the items whose cursor field equals ``cursor``. The next page may repeat them."""
        path = self._item_cursor()
        return [] if path is None else _digests([item for item in items if text_at(item, path) == cursor])

    def _url_of(self, at: str) -> URL:
        if self.cursor:
            if at in (".", "..") and CURSOR in urlsplit(self.url).path:
                raise RuntimeError(f"the cursor {at!r} would address another resource")
            return exact_url(self.url.replace(CURSOR, quote(at, safe="")))
        return self._with_secrets(URL(at, encoded=True), self._secret_query) if at else self._origin

    def _stored(self, url: URL) -> str:
        """Return a URL without its secret query parameters, so that it can be stored in a position."""
        return str(self._with_secrets(url, []))

    def _with_secrets(self, url: URL, secrets: list[str]) -> URL:
        """Replace a URL's secret query parameters by the ``name=value`` pairs ``secrets``. Ignores other origins."""
        if not self._secret_query or not is_same_origin(url, self._origin):
            return url
        names = {_name_of(pair) for pair in self._secret_query}
        pairs = [pair for pair in url.raw_query_string.split("&") if pair and _name_of(pair) not in names]
        return URL(f"{url.with_query(None)}?{'&'.join(pairs + secrets)}", encoded=True)

    async def _fetch(self, url: URL) -> _Page:
        async with request(self._session, "GET", url, self._origin, self._headers) as response:
            if response.status >= 300 or response.status == 206:  # no range was requested
                if pause_s := retry_after_s(response.headers):
                    PAUSES[self.connector_name, self.url] = Pause(time.monotonic() + pause_s)
                raise await failed(response)
            body = await response.read()
        if response.status == 204:
            return _Page([], None, "")
        try:
            document, is_valid = _document(body, response.charset)
        except ValueError as error:
            raise RuntimeError(f"{response.url.host} sent a response that is not JSON: {error}") from None
        items, following = self._items(document), self._following(response, document)
        if following and SURROGATE.search(following):
            raise RuntimeError(f"the cursor {following!r:.100} has a lone surrogate, which no URL can have")
        return _Page(items, following, hashlib.sha256(body).hexdigest(), is_valid)

    def _items(self, document: Any) -> list[Any]:
        """Return the items of a response. Raises RuntimeError if ``items`` is missing but another path has a list."""
        found = find(document, self.items)
        if found is None and is_missing(document, self.items):
            if (other := _first_list_path(document)) is not None:
                raise RuntimeError(f"items is {self.items!r}, which the response lacks. It has a list at {other!r}.")
            self._log_once(f"the response lacks {self.items!r}, the setting items, and counts as empty")
        is_paged = self.cursor or self.next_url or self.link_header
        if is_paged and not self.items and (path := _first_list_path(document)):
            self._log_once(
                f"each page is one record. For a record of each item in its list, set items = {path!r}", logging.INFO
            )
        return found if isinstance(found, list) else [] if found is None else [found]

    def _following(self, response: ClientResponse, document: Any) -> str | None:
        path = self.cursor or self.next_url
        if self.link_header:
            try:
                text = next_link(response.url, response.headers.getall("Link", ()))
            except ValueError as error:
                raise RuntimeError(f"{response.url.host}: {error}") from None
        elif not path or find(document, path) is False:
            return None
        elif (text := text_at(document, path)) is None and is_missing(document, path) and find(document, self.items):
            self._log_once(f"a response lacks {path!r}, so it counts as the last page")
        if not text or self.cursor:
            return text or None
        if self.next_url and not isinstance(find(document, path), str):
            raise RuntimeError(f"next_url is {path!r}, where the response has no text. Name the field with the URL.")
        if (self.next_url and SURROGATE.search(text)) or (url := resolved(response.url, text)) is None:
            raise RuntimeError(f"the link to the next page is no URL of HTTP: {text.partition('?')[0]!r:.100}")
        following = self._stored(url)
        return None if following == self._stored(response.url) else following

    def _records(self, page: _Page, items: list[Any], position: Any) -> list[Record | Bad]:
        records = [Record(self.topic, item, text_at(item, self.key) if self.key else None) for item in items]
        records[-1].position = position
        if self.key and any(record.key is None and record.value is not None for record in records):
            self._log_once(f"an item lacks {self.key!r}, so its record has no key")
        return [_checked(record, is_valid=page.is_valid) for record in records]

    def _log_once(self, text: str, level: int = logging.WARNING) -> None:
        if text not in self._logged:
            self._logged.add(text)
            log.log(level, "%s: %s.", self.connector_name, text)


def _checked(record: Record, *, is_valid: bool) -> Record | Bad:
    """Return ``record``, or a Bad if its value is null or no strict JSON. ``is_valid`` skips the JSON check."""
    if record.value is None:
        return Bad(record, "the item is null, and would be a tombstone")
    if is_valid or (reason := strict_json_error(record.value)) is None:
        return record
    record.value = json_of(record.value)
    record.key = None if record.key is None else record.key.encode("utf-8", "backslashreplace")
    return Bad(record, f"the item has {reason}")


def _digest(item: Any) -> str:
    return hashlib.blake2b(json_of([item]), digest_size=8).hexdigest()


def _digests(items: list[Any]) -> list[str]:
    return [_digest(item) for item in items] if len(items) <= DIGESTS_MAX else [f"{len(items)}:{_digest(items)}"]


def _unseen(items: list[Any], seen: list[str]) -> list[Any]:
    """Return the items of a page that are not written yet. ``seen`` is what ``_digests`` gave for the written ones."""
    if not seen:
        return items
    if ":" in seen[0]:
        count = int(seen[0].partition(":")[0])
        return items[count:] if _digests(items[:count]) == seen else items
    left, new = Counter(seen), []
    for item in items:
        digest = _digest(item)
        left[digest] -= 1
        if left[digest] < 0:
            new.append(item)
    return new


def _name_of(pair: str) -> str:
    return unquote(pair.partition("=")[0])


def _has_secret(pair: str) -> bool:
    return any(hide(text) != text for text in (pair, unquote(pair)))


def _document(body: bytes, charset: str | None) -> tuple[Any, bool]:
    """Parse a response. Returns the document, and whether it is strict JSON (no NaN or lone surrogates).

    The declared charset is used only if the body is not JSON in UTF-8. Raises ValueError.
    """
    with suppress(ValueError):
        return decoded(body), True
    try:
        return leniently_decoded(body, allow_nan=True), False
    except ValueError:
        if charset is None:
            raise
    try:
        return _document(body.decode(charset).encode(), None)
    except LookupError:
        raise ValueError(f"its charset {charset!r:.40} is unknown") from None


def _first_list_path(document: Any) -> str | None:
    if isinstance(document, list):
        return "" if document else None
    for name, value in document.items() if isinstance(document, dict) else ():
        if (rest := _first_list_path(value)) is not None:
            return f"{name}.{rest}" if rest else str(name)
    return None
