"""The source for what a URL answers."""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import quote

import msgspec
from aiohttp import ClientSession, ClientTimeout

from ottla.client import ConfigError

from ...connector import Source
from ...model import CaughtUp, Record
from ...secrets import Secret
from ...tasks.progress import SLOW_S
from .fields import find, text_at
from .session import check_url, failed, session

CURSOR = "{cursor}"


class HttpPollSource(Source):
    """Requests a URL again and again, and writes the items of its JSON answer.

    If the URL has ``{cursor}``, each request continues after the last one. Without it, an answer is written
    whenever it has changed.
    """

    url: str
    """Such as ``https://api.example.com/orders?after={cursor}``."""
    topic: str
    """The topic of all records."""
    items: str = ""
    """The place of the list of items in the answer, such as ``data.orders``. By default the whole answer."""
    cursor: str = ""
    """The place of the next cursor in the answer, such as ``next`` or ``data.orders.-1.id``. -1 is the last item."""
    start: str = ""
    """The cursor of the first request."""
    key: str = ""
    """The place of the record's key in an item, such as ``id``."""
    every_s: float = 60.0
    """The pause in seconds before the next request if there was nothing new."""
    authorization: Secret = Secret("")
    """The header ``Authorization``, such as ``Bearer ${env:TOKEN}``."""

    async def open(self) -> None:
        """See Connector.open."""
        check_url(self.url)
        if (CURSOR in self.url) != bool(self.cursor):
            raise ConfigError("cursor and {cursor} in url need each other.")
        self._session: ClientSession = session(self.authorization)
        self._due_s = 0.0  # the time of the next request

    async def close(self) -> None:
        """See Connector.close."""
        if hasattr(self, "_session"):
            await self._session.close()

    async def read(self, unit: Any, position: Any) -> AsyncIterator[list[Record] | CaughtUp]:
        """See Source.read."""
        if self._due_s:  # the last request has read everything
            yield CaughtUp(max(0.0, self._due_s - asyncio.get_running_loop().time()) + SLOW_S)
        await asyncio.sleep(self._due_s - asyncio.get_running_loop().time())
        while True:
            url = self.url.replace(CURSOR, quote(self.start if position is None else position, safe=""))
            async with self._session.get(url, timeout=ClientTimeout(60)) as answer:
                if answer.status >= 300:
                    raise await failed(answer)
                body = await answer.read()
            try:
                document = msgspec.json.decode(body)
            except msgspec.DecodeError as error:
                raise RuntimeError(f"{answer.url.host} answered with something else than JSON: {error}") from None
            items = find(document, self.items)
            items = items if isinstance(items, list) else [] if items is None else [items]
            after = text_at(document, self.cursor) if self.cursor else hashlib.sha256(body).hexdigest()
            if items and after != position:
                records = [Record(self.topic, item, text_at(item, self.key) if self.key else None) for item in items]
                records[-1].position = position = after if after is not None else position
                yield records
                if self.cursor and after is not None:
                    continue
            self._due_s = asyncio.get_running_loop().time() + self.every_s
            return
