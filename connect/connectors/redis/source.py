"""The source for streams of Redis."""

from collections.abc import AsyncIterator
from typing import Any

from ...connector import Source
from ...model import Bad, CaughtUp, Record
from ...secrets import Secret
from .server import connected

ENTRIES_AT_ONCE, WAIT_MS = 1_000, 1_000
RESPONSE_S = 5.0


class RedisSource(Source):
    """The entries of streams, as JSON objects with text values, and those that come later."""

    url: Secret
    """Such as ``redis://localhost:6379/0`` or ``rediss://:${env:PASSWORD}@db``."""
    streams: list[str]
    """The keys of the streams."""
    topic: str = "{stream}"
    """The topic. ``{stream}`` is replaced."""
    key: str = ""
    """The field that becomes the key of a record."""
    value: str = ""
    """The field that becomes the value. By default the value has all fields."""

    async def open(self) -> None:
        """See Connector.open."""
        self._redis = connected(self.url)
        await self._redis.ping()

    async def close(self) -> None:
        """See Connector.close."""
        if hasattr(self, "_redis"):
            await self._redis.aclose()

    async def units(self) -> list[str]:
        """See Source.units."""
        return self.streams

    async def read(self, unit: str, position: Any) -> AsyncIterator[list[Any] | CaughtUp]:
        """See Source.read."""
        position = position or "0-0"
        while True:
            found: Any = await self._redis.xread({unit: position}, ENTRIES_AT_ONCE, WAIT_MS)
            if not found:
                yield CaughtUp(RESPONSE_S)
                return
            entries = found[0][1]
            position = entries[-1][0].decode()
            yield [self._record(unit, number.decode(), fields) for number, fields in entries]
            if len(entries) < ENTRIES_AT_ONCE:
                yield CaughtUp(RESPONSE_S)

    def _record(self, stream: str, number: str, fields: dict[bytes, bytes]) -> Record | Bad:
        """Return an entry as a record. The first half of its number is a time, unless a program has chosen it."""
        topic = self.topic.replace("{stream}", stream)
        key = fields.get(self.key.encode()) if self.key else None
        if self.value:
            return Record(topic, fields.get(self.value.encode()), key, position=number)
        try:
            value = {name.decode(): text.decode() for name, text in fields.items()}
        except UnicodeDecodeError:
            whole = Record(topic, repr(fields), key, position=number)
            return Bad(whole, "a field is no text. Set value to the name of the field that you need.")
        return Record(topic, value, key, position=number)
