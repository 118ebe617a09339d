"""The sink for HTTP: a request for each record."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from typing import Literal
from urllib.parse import quote

from aiohttp import ClientSession, ClientTimeout

from ...connector import Sink
from ...model import Bad, Batch, DestinationError, Record
from ...secrets import Secret
from .session import check_url, failed, session

LATER = frozenset({401, 403, 404, 408, 425, 429})
"""Statuses of clients' errors that say nothing against the record."""


class HttpSink(Sink):
    """Sends the value of each record to a URL. Records with the same key are sent one after the other.

    A record may be sent twice. Then both requests have the same header ``Idempotency-Key``. A status from 400 to 499
    makes a dead letter of the record, except 401, 403, 404, 408, 425 and 429.
    """

    url: str
    """``{topic}`` and ``{key}`` are replaced."""
    method: Literal["POST", "PUT", "PATCH"] = "POST"
    """A record without a value is sent as DELETE if the URL has ``{key}``."""
    content_type: str = "application/json"
    """The header ``Content-Type``."""
    authorization: Secret = Secret("")
    """The header ``Authorization``, such as ``Bearer ${env:TOKEN}``."""
    concurrency: int = 20
    """So many requests may be open at once."""

    identifies_by_offset = True  # in Idempotency-Key

    async def open(self) -> None:
        """See Connector.open."""
        check_url(self.url)
        self._session: ClientSession = session(self.authorization)
        self._limit = asyncio.Semaphore(max(1, self.concurrency))
        self._sent: set[str] = set()  # of a batch that failed, so that its parts do not send them again

    async def close(self) -> None:
        """See Connector.close."""
        if hasattr(self, "_session"):
            await self._session.close()

    async def write(self, batch: Batch) -> None:
        """See Sink.write."""
        chains: defaultdict[object, list[Record]] = defaultdict(list)
        for record in batch:
            chains[record.topic, record.partition if record.key is None else record.key].append(record)
        done = await asyncio.gather(*map(self._send_all, chains.values()), return_exceptions=True)
        for error in done:
            if error is not None:
                raise error
        self._sent.difference_update(map(_identity, batch))

    async def _send_all(self, records: list[Record]) -> None:
        for record in records:
            if _identity(record) not in self._sent:
                async with self._limit:
                    await self._send(record)
                self._sent.add(_identity(record))

    def _request(self, record: Record) -> tuple[str, str]:
        url = self.url.replace("{topic}", quote(record.topic, safe=""))
        is_gone = record.value is None and "{key}" in url
        return "DELETE" if is_gone else self.method, url.replace("{key}", quote(record.key or b"", safe=""))

    async def _send(self, record: Record) -> None:
        method, url = self._request(record)
        headers = {"Content-Type": self.content_type, "Idempotency-Key": _identity(record)}
        data = record.value or b""
        async with self._session.request(method, url, data=data, headers=headers, timeout=ClientTimeout(60)) as answer:
            if answer.status < 300 or (method == "DELETE" and answer.status in (404, 410)):
                return
            error = await failed(answer)
            if 400 <= answer.status < 500 and answer.status not in LATER:
                raise Bad(record, str(error)) from error
            if answer.status in (401, 403) or (answer.status == 404 and "{key}" not in self.url):
                raise DestinationError(str(error)) from error
            raise error

    def describe(self, batch: Batch) -> Iterable[str]:
        """See Sink.describe."""
        for record in batch:
            method, url = self._request(record)
            yield f"{method} {url} {(record.value or b'').decode('utf-8', 'backslashreplace')}"


def _identity(record: Record) -> str:
    return str(record.place)
