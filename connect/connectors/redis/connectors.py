"""The source for Redis streams."""

import logging
import zlib
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

from ...connector import Source
from ...model import Bad, CaughtUp, Items, Record, up_to
from ...secrets import Secret
from ...tasks.source.resolution import PositionStop
from .servers import Servers

log = logging.getLogger("ottla.connect")

SKIP_ADVICE = "If such gaps are expected, set skip_deleted = true."
ENTRIES_AT_ONCE, WAIT_MS = 1_000, 1_000
RESPONSE_S = 5.0


class RedisSource(Source):
    """Reads and follows Redis streams. Each entry becomes a JSON object with text values."""

    url: Secret
    """Such as ``redis://localhost:6379/0`` or ``rediss://:${urlencode:env:PASSWORD}@db``."""
    streams: list[str]
    """The keys of the streams."""
    topic: str = "{stream}"
    """The topic. ``{stream}`` is replaced."""
    key: str = ""
    """The field that becomes the key of a record."""
    value: str = ""
    """The field that becomes the value. An entry without it is a dead letter. By default the value has all fields."""
    skip_deleted: bool = False
    """Whether to continue if unread entries were trimmed or deleted, or a stream was created again."""

    origin_settings = ("url",)

    async def open(self) -> None:
        self._servers = Servers(self.url)
        await self._servers.open()

    async def close(self) -> None:
        if hasattr(self, "_servers"):
            await self._servers.close()

    async def units(self) -> list[str]:
        return self.streams

    async def read(self, unit: str, position: Any) -> AsyncIterator[Items]:
        """Yield a stream's new entries. A position holds the ``id`` of the last entry read, and two checks.

        ``count`` is the number of entries ever added up to that entry, if known. It reveals entries that were trimmed
        unread. ``checksums`` holds the entry's checksum, which reveals a recreated stream, since entries never change.
        `ottla connect resolve` adds ``skips``, which accepts a gap however much it has grown since the stop.
        """
        at = position if isinstance(position, dict) else {"id": position, "count": None}
        last, count, skips = at["id"], at["count"], "skips" in at
        checksums: Any = at.get("checksums", {})  # by id, which users may edit
        redis = await self._servers.owner_of(unit)
        redis.set_response_callback("XREAD", _entries)
        redis.set_response_callback("XRANGE", lambda response, **_options: response)
        while True:
            async with redis.pipeline(transaction=True) as pipeline:
                pipeline.xinfo_stream(unit)
                pipeline.xread({unit: last or "0-0"}, ENTRIES_AT_ONCE)
                pipeline.xrange(unit, last or "0-0", last or "0-0")
                info, entries, at_last = await pipeline.execute(raise_on_error=False)
            if isinstance(entries, Exception):
                raise entries
            if _is_recreated(info, last, at_last, checksums):
                cause = f"the stream {unit} was created again or restored, and may have had entries after {last}."
                self._gap(cause, "The source can read such a stream from the beginning.", unit, None)
                last = count = None
                continue
            if not entries:
                if await redis.xread({unit: last or "0-0"}, 1, WAIT_MS):
                    continue
                yield CaughtUp(RESPONSE_S)
                return
            before, cause = _entries_before(unit, info if isinstance(info, dict) else {}, last, count, entries)
            if cause and not skips:
                accepted = {"id": last, "count": count, "checksums": checksums, "skips": True}
                self._gap(
                    cause, "The source can skip what is missing, and continue with the next entry.", unit, accepted
                )
            if before is not None and count is not None:
                self.skipped_records += max(0, before - count)
            count, skips = None if before is None else before + len(entries), False
            last = entries[-1][0].decode()
            records = [self._record(unit, fields) for _, fields in entries]
            checksums = {last: _checksum(entries[-1][1])}
            yield up_to(records, {"id": last, "count": count, "checksums": checksums})
            if len(entries) < ENTRIES_AT_ONCE:
                yield CaughtUp(RESPONSE_S)

    def _gap(self, cause: str, effect: str, stream: str, accepted: Any) -> None:
        """Raise PositionStop, whose resolution stores the position ``accepted``, unless gaps are expected."""
        if not self.skip_deleted:
            raise PositionStop(cause, effect, [(stream, accepted)], SKIP_ADVICE)
        log.info("%s continues, although %s", self.connector_name, cause)

    def _record(self, stream: str, flat: list[bytes]) -> Record | Bad:
        """Convert a stream entry to a record. ``flat`` alternates field names and values, and names may repeat."""
        topic = self.topic.replace("{stream}", stream)
        pairs = list(zip(flat[::2], flat[1::2], strict=True))
        fields = dict(pairs)
        key = fields.get(self.key.encode()) if self.key else None
        for name, times in Counter(flat[::2]).items() if len(fields) < len(pairs) else ():
            shown = name.decode(errors="backslashreplace")
            if times > 1 and (not self.value or shown in (self.value, self.key)):
                return Bad(Record(topic, repr(pairs), key), f"the entry has the field {shown:.100} several times")
        if self.value and self.value.encode() in fields:
            return Record(topic, fields[self.value.encode()], key)
        if self.value:
            return Bad(Record(topic, repr(fields), key), f"the entry has no field {self.value}")
        try:
            value = {name.decode(): text.decode() for name, text in fields.items()}
        except UnicodeDecodeError:
            whole = Record(topic, repr(fields), key)
            return Bad(whole, "a field is no text. Set value to the name of the field that you need.")
        return Record(topic, value, key)


def _entries_before(
    stream: str, info: dict[str, Any], last: str | None, count: int | None, entries: list[Any]
) -> tuple[int | None, str]:
    """Return how many entries were ever added before ``entries``, or None if unknown, and the gap before them, or "".

    ``count`` is the number that were added up to the id ``last``.
    """
    added: int | None = info.get("entries-added")  # from Redis 7 on
    before = count
    if info.get("first-entry") and info["first-entry"][0] == entries[0][0]:  # all that was read is gone
        before = None if added is None else added - info["length"]
        if last and (before is None or count is None):
            return before, f"entries of {stream} after {last} may have been removed before they were read."
    elif info.get("last-generated-id") == entries[-1][0]:
        before = None if added is None else added - len(entries)
    if before is None or count is None or before == count:
        return before, ""
    if before > count:
        return before, f"{before - count} entries of {stream} after {last} were removed before they were read."
    return before, f"the stream {stream} was created again or restored, and may have had entries after {last}."


def _is_recreated(info: Any, last: str | None, at_last: Any, checksums: dict[str, Any]) -> bool:
    """Return whether the stream was deleted and created again since the entry with the id ``last`` was read."""
    if last and isinstance(info, dict) and _id(info["last-generated-id"]) < _id(last):
        return True
    if last in checksums and isinstance(at_last, list) and at_last:
        return bool(_checksum(at_last[0][1]) != checksums[last])
    return False


def _entries(response: Any, **_options: Any) -> list[Any]:
    """Return the entries in a response to XREAD of one stream. The library's own parser drops repeated fields."""
    streams = dict(response or ())  # a map in RESP3, and pairs in RESP2
    return next(iter(streams.values()), [])


def _checksum(flat: list[bytes]) -> int:
    return zlib.crc32(b"\0".join(flat))


def _id(text: bytes | str) -> tuple[int, ...]:
    return tuple(map(int, (text.decode() if isinstance(text, bytes) else text).split("-")))
