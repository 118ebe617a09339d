"""Topics of captured tables that have no description in ``connect-tables``."""

from contextlib import suppress

import msgspec

from ottla.client import Client, NotAuthorized
from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import KEY, TABLE, header, parse_names, parse_table


async def sampled_tables(client: Client, topic: str) -> list[CapturedTable]:
    """Infer a topic's source table from the headers of its first record. Returns a list of one table or none.

    Sources of 0.2.0 do not write to ``connect-tables``, so only their records show which table a topic contains.
    """
    with suppress(NotAuthorized, msgspec.MsgspecError, UnicodeError):
        async with client.consumer(topic) as consumer:
            async for record in consumer.read_to_end():
                key = parse_names(header(record.headers, KEY) or b"[]")
                return [CapturedTable(topic, "", parse_table(header(record.headers, TABLE) or b""), key)]
    return []
