"""The sink for HTTP: a request for each record."""

import asyncio
import re
import time
from collections import defaultdict
from collections.abc import Iterable
from hashlib import blake2b
from typing import Literal
from urllib.parse import quote, urlsplit

from aiohttp import ClientResponse

from ottla.client import ConfigError

from ...checkpoints import Strategy
from ...connector import Sink
from ...model import Bad, Batch, DestinationError, Record
from ...secrets import Secret
from ...tasks.pauses import PAUSES, Pause
from ..rows import is_captured_change
from .session import (
    BUSY,
    check_url,
    exact_url,
    failed,
    plain_session,
    request,
    request_headers,
    retry_after_s,
)

MISCONFIGURED = frozenset({401, 402, 403, 405, 407, 415, 421, 426, 501, 505, 511})
"""Statuses that concern the settings or the account, not the record."""
MISCONFIGURED_PAGE = re.compile(r"<title>400 (The plain HTTP request was sent to HTTPS|Request Header Or Cookie Too)")
"""nginx responds with 400 and these pages if the settings are wrong."""
AMBIGUOUS = frozenset({404, 406, 423, 428, 431, 451})
"""Statuses that may concern one record or all. The record is a dead letter only if later ones are accepted."""
TEMPORARY = frozenset({403, 409, 413, 423})
"""With ``Retry-After``, these statuses mean that the request should be retried."""
GONE = frozenset({404, 410})
SHORT_PAUSE_S, ATTEMPTS = 2.0, 3
"""The longest ``Retry-After`` that ``write`` itself waits for, in seconds, and the attempts for each request."""


class HttpSink(Sink):
    """Sends the value of each record to a URL. Records with the same key are sent one after the other.

    A record may be sent twice. Then both requests have the same header ``Idempotency-Key``. A status from 200 to
    299 is a delivery. One from 400 to 499 makes a dead letter, unless it concerns the settings or the server's load.
    A DELETE that gets 404 or 410 is delivered.
    """

    url: str
    """``{topic}`` and ``{key}`` are replaced. A record whose key is missing, ``.`` or ``..`` is then a dead letter."""
    method: Literal["POST", "PUT", "PATCH"] = "POST"
    """A record without a value is sent as DELETE if the URL has ``{key}``."""
    content_type: str = "application/json"
    """The header ``Content-Type``."""
    authorization: Secret = Secret("")
    """The header ``Authorization``, such as ``Bearer ${env:TOKEN}``."""
    headers: list[str] = []  # noqa: RUF012
    """Further headers of each request, such as ``["X-Api-Key: ${env:KEY}"]``."""
    concurrency: int = 20
    """The maximum number of requests in flight."""

    checkpoint_strategy = Strategy.RECORD_IDS

    def destination_identity(self) -> object:
        parts = urlsplit(self.url)  # without its login
        return self.method, parts.netloc.rpartition("@")[2], parts.path, parts.query

    def replaces_row(self, record: Record) -> bool:
        return "{key}" in self.url and is_captured_change(record)

    async def open(self) -> None:
        check_url(self.url)
        if "{key}" in urlsplit(self.url).fragment:
            raise ConfigError("url has {key} after #, which is not sent.", hint="Write %23 for a # in the path.")
        if part := re.search(r"\{(?!key\}|topic\})\w+\}", self.url):
            hint = "Only {topic} and {key} are replaced. Write %7B and %7D for braces that are part of the URL."
            raise ConfigError(f"url has the unknown placeholder {part[0]}.", hint=hint)
        self._headers = {"content-type": self.content_type} | request_headers(self.authorization, self.headers)
        if "idempotency-key" in self._headers:
            raise ConfigError("the header Idempotency-Key is set already.")
        self._session = plain_session()
        self._limit = asyncio.Semaphore(max(1, self.concurrency))
        # After Retry-After, delivered records are remembered, or a batch above a rate limit would never be finished.
        self._pause = PAUSES.get((self.connector_name, self.url)) or Pause()
        self._sent = self._pause.sent  # of a batch that failed, so that its parts do not send them again

    async def close(self) -> None:
        if hasattr(self, "_session"):
            await self._session.close()

    async def write(self, batch: Batch) -> None:
        chains: defaultdict[object, list[tuple[str, Record]]] = defaultdict(list)
        for record in batch:
            chain = chains[record.topic, record.partition if record.key is None else record.key]
            chain.append((batch.record_id(record), record))
        done = await asyncio.gather(*map(self._send_all, chains.values()), return_exceptions=True)
        if errors := [error for error in done if error is not None]:
            raise next((error for error in errors if isinstance(error, DestinationError)), errors[0])
        self._sent.difference_update(_digest(record_id) for chain in chains.values() for record_id, _ in chain)
        if self._pause.until_s <= time.monotonic():
            PAUSES.pop((self.connector_name, self.url), None)

    async def _send_all(self, records: list[tuple[str, Record]]) -> None:
        for record_id, record in records:
            if (digest := _digest(record_id)) not in self._sent:
                async with self._limit:
                    await self._send(record, record_id)
                self._sent.add(digest)

    def _request(self, record: Record) -> tuple[str, str]:
        """Return the method and URL for a record. Raises Bad if the URL needs a key that is missing or like ``..``."""
        url = self.url
        for name, value in (("topic", record.topic), ("key", record.key)):
            if (part := f"{{{name}}}") in url:
                text = quote(value or b"", safe="")
                if not text:
                    raise Bad(record, f"url has {part}, and the record has no {name}")
                url = url.replace(part, text)
                segments = set(text.split("%2F"))  # nginx decodes %2F before it resolves dot segments
                if (segments & {".", ".."} or segments == {""}) and part in urlsplit(self.url).path:
                    raise Bad(record, f"the {name} {text!r:.200} would address another resource")
        return "DELETE" if record.value is None and "{key}" in self.url else self.method, url

    async def _send(self, record: Record, record_id: str) -> None:
        method, text = self._request(record)
        url, headers = exact_url(text), self._headers | {"Idempotency-Key": record_id}
        for _ in range(ATTEMPTS):
            while (left_s := self._pause.until_s - time.monotonic()) > 0:
                if left_s > SHORT_PAUSE_S:
                    raise DestinationError(f"{url.host} has sent a Retry-After, which has not expired")
                await asyncio.sleep(left_s)
            async with request(self._session, method, url, url, headers, record.value or b"") as response:
                if 200 <= response.status < 300 or (method == "DELETE" and response.status in GONE):
                    return
                is_limited = response.status in BUSY or response.status in TEMPORARY or response.status >= 500
                if not is_limited or not (pause_s := retry_after_s(response.headers)):
                    raise await self._error(record, response)
                self._pause.until_s = max(self._pause.until_s, time.monotonic() + pause_s)
                PAUSES[self.connector_name, self.url] = self._pause
                reason = f"{await failed(response)} (Retry-After: {pause_s:g} s)"
            if pause_s > SHORT_PAUSE_S:
                break
        raise DestinationError(reason)

    async def _error(self, record: Record, response: ClientResponse) -> Exception:
        error, status = await failed(response), response.status
        if status == 405 and response.method == "DELETE":  # the other records can be sent
            return Bad(record, str(error))
        if status == 400 and MISCONFIGURED_PAGE.search(str(error)):
            return DestinationError(str(error))
        if status < 400 or status in MISCONFIGURED or (status in GONE and "{key}" not in self.url):
            return DestinationError(str(error))
        return Bad(record, str(error)) if status < 500 and status not in BUSY | AMBIGUOUS else error

    def describe(self, batch: Batch) -> Iterable[str]:
        for record in batch:
            try:
                method, url = self._request(record)
            except Bad as bad:
                yield f"dead letter: {bad}"
                continue
            yield f"{method} {url} {(record.value or b'').decode('utf-8', 'backslashreplace')}"


def _digest(record_id: str) -> str:
    """Return a fixed-length hash of a record's id, which may contain a long topic name."""
    return blake2b(record_id.encode(), digest_size=12).hexdigest()
