"""The sink for streams of Redis, exactly once."""

import re
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Any

from redis.exceptions import ResponseError

from ottla.client import ConfigError

from ...connector import Sink
from ...model import Batch, DestinationError, Record
from ...secrets import Secret
from .server import connected

OFFSET_MAX = 10**12
"""Redis numbers entries by the time in milliseconds, which is larger."""
OLDER = "equal or smaller"
"""Redis refuses an entry so if the stream has it, or a later one."""
RESERVED = re.compile(r"(header\.)*(key|value)")
"""Names of headers that get the prefix ``header.``, so that no two names become the same."""
FOREIGN = "another program writes to the stream {}."


class RedisSink(Sink):
    """Appends records to streams. Each entry has the fields ``key``, ``value`` and those of the headers.

    The number of an entry is the record's offset and 1, so that Redis refuses a record that it has.
    """

    url: Secret
    """Such as ``redis://localhost:6379/0`` or ``rediss://:${env:PASSWORD}@db``."""
    stream: str = "{topic}-{partition}"
    """The key of the stream of a partition. No other program may write to it."""
    length: int = 0
    """Redis keeps about so many entries of each stream. By default it keeps all."""

    only_appends = refills_destination = True
    merges_partitions = False

    async def open(self) -> None:
        """See Connector.open."""
        if "{partition}" not in self.stream:
            raise ConfigError("stream needs {partition}: each partition has a stream.")
        self._redis = connected(self.url)
        await self._redis.ping()

    async def close(self) -> None:
        """See Connector.close."""
        if hasattr(self, "_redis"):
            await self._redis.aclose()

    def _name(self, topic: str, partition: int) -> str:
        return self.stream.replace("{partition}", str(partition)).replace("{topic}", topic)

    async def offsets(self, partitions: Iterable[tuple[str, int]]) -> Mapping[tuple[str, int], int]:
        """See Sink.offsets."""
        found = {}
        for place in partitions:
            name = self._name(*place)
            if await self._redis.exists(name):
                found[place] = await self._last(name)
                if found[place] > OFFSET_MAX:
                    raise ConfigError(FOREIGN.format(name), hint="Set stream.")
        return found

    async def _last(self, stream: str) -> int:
        return int((await self._redis.xinfo_stream(stream))["last-generated-id"].partition(b"-")[0])

    async def write(self, batch: Batch) -> None:
        """See Sink.write."""
        names = [self._name(record.topic, record.partition or 0) for record in batch]
        trim = ("MAXLEN", "~", self.length) if self.length else ()
        async with self._redis.pipeline(transaction=True) as pipeline:
            for name, record in zip(names, batch, strict=True):  # xadd() takes no repeated fields
                pipeline.execute_command("XADD", name, *trim, _number(record), *chain.from_iterable(_fields(record)))
            try:
                answers = await pipeline.execute(raise_on_error=False)
            except ResponseError as error:  # such as a replica, or maxmemory
                raise DestinationError(f"Redis refuses entries: {error}") from error
            for answer in answers:
                if isinstance(answer, Exception) and not (isinstance(answer, ResponseError) and OLDER in str(answer)):
                    raise DestinationError(f"Redis refuses entries: {answer}") from answer
        for name in {name for name, answer in zip(names, answers, strict=True) if isinstance(answer, Exception)}:
            if await self._last(name) > OFFSET_MAX:  # the refused entries are no repetitions
                raise DestinationError(FOREIGN.format(name))

    def describe(self, batch: Batch) -> Iterable[str]:
        """See Sink.describe."""
        for record in batch:
            name = self._name(record.topic, record.partition or 0)
            fields = ", ".join(f"{field!r}: {value!r}" for field, value in _fields(record))
            yield f"XADD {name} {_number(record)} {{{fields}}}"


def _number(record: Record) -> str:
    return f"{record.place.offset + 1}-{record.place.part}"


def _fields(record: Record) -> list[tuple[str, Any]]:
    """Return the fields of an entry. A record without a value has no such field, unless the entry would be empty."""
    fields = [(f"header.{name}" if RESERVED.fullmatch(name) else name, value or b"") for name, value in record.headers]
    if record.key is not None:
        fields.append(("key", record.key))
    if record.value is not None or not fields:
        fields.append(("value", record.value or b""))
    return fields
