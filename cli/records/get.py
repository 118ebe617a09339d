"""`ottla get`: prints the newest record of one key, or its history."""

import sys
from typing import TYPE_CHECKING

from ottla.client.cluster.grants import to_consume
from ottla.common.command_errors import NotFound

from ..sdk import with_client
from .record_text import codec_for, record_formatter, typed_bytes

if TYPE_CHECKING:
    from ottla.client.client import Client

PAGE_RECORDS = 200


def get(servers: str, topic: str, key: str, shape: str, *, history: bool, raw: bool) -> None:
    """Print a key's newest record, or with ``history`` all its records. Raises NotFound if there are none."""
    show, wanted = record_formatter(shape), typed_bytes(key)

    async def print_newest(client: "Client") -> bool:
        if (record := await client.get(topic, wanted, value=codec_for(client, shape, raw=raw))) is not None:
            sys.stdout.buffer.write(show(record))
        return record is not None

    async def print_history(client: "Client") -> bool:
        start, kind = 0, codec_for(client, shape, raw=raw)
        while records := await client.history(topic, wanted, start=start, limit=PAGE_RECORDS, value=kind):
            sys.stdout.buffer.write(b"".join(map(show, records)))
            start = records[-1].offset + 1
        return start > 0

    if not with_client(servers, print_history if history else print_newest, needs=to_consume([topic]), follows=True):
        hint = "" if history else "If it was deleted, --history may show its earlier records. "
        hint += "The key was taken as text. Keys that are stored as numbers or with a schema need the SDK."
        raise NotFound(f"the key {key!r:.100} has no {'records' if history else 'value'} in {topic}", hint=hint)
    sys.stdout.buffer.flush()
