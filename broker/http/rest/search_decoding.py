"""Decodes the schema-encoded keys and values that a search request reads.

Schemas are fetched as the requesting user and are not shared between requests, so the registry's permissions apply.
"""

import asyncio
import time
from collections.abc import Iterable

import msgspec

from ottla.client.cluster.metadata import Cluster
from ottla.client.errors import OttlaError
from ottla.client.records import ConsumerRecord
from ottla.client.schemas.codec import KnownSchema
from ottla.client.schemas.readable import LEARN_S, shown
from ottla.client.schemas.topic_formats import Part, SchemaLabel, SchemaLabels, with_message
from ottla.protocol.schemas import MAGIC, PREFIX_SIZE, id_in

from .search_terms import Terms

INLINE_BYTES = 8 << 10
"""Larger data is decoded in a thread, as is the first record of a schema, for which a library may have to be loaded."""
UNKNOWN_IDS_MAX = 100
"""Binary data without a schema can look like a different id in each record. Lookups stop after so many misses."""


def has_schema_id(contents: Iterable[bytes | None]) -> bool:
    """Return whether any of these keys or values begins with a schema id. Id 0, as in small integers, is ignored."""
    present = list(filter(None, contents))
    return bool(present) and min(present)[0] == MAGIC and any(map(id_in, present))


class Undecodable(Exception):
    """A key or value begins with a schema id, but cannot be decoded. The message says why."""


class SearchDecoder:
    """Decodes keys, or values, to JSON. ``lookup_s`` is the total time that it has waited for the registry."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._labels = SchemaLabels(cluster, topic)
        self._registry = self._labels.schemas
        self._unknown: set[int] = set()
        self._used: set[int] = set()
        self._registry_error: str | None = None
        self.lookup_s = 0.0

    async def decode(self, data: bytes | None, **form: bool) -> bytes | None:
        """Decode ``data`` to JSON if it begins with a schema id, or else return it unchanged. Raises Undecodable.

        ``form`` has the options of ``readable.shown``.
        """
        if data is None or not (schema_id := id_in(data)):
            return data
        schema = self._registry.schema(schema_id) or await self._fetch(schema_id)
        is_inline = len(data) <= INLINE_BYTES and schema_id in self._used
        self._used.add(schema_id)
        form["with_uuid_text"] = True  # a term must match what the response shows
        try:
            if is_inline:
                return shown(data[PREFIX_SIZE:], schema, **form)
            return await asyncio.to_thread(shown, data[PREFIX_SIZE:], schema, **form)
        except Exception as error:  # each format's library has its own errors
            raise Undecodable(f"cannot be decoded with schema {schema_id}: {str(error)[:200]}") from error

    async def shown(self, data: bytes, part: Part) -> tuple[bytes, SchemaLabel | None]:
        """Return the data as a response shows it, and the label of its schema."""
        if not (schema_id := id_in(data)):
            return data, None
        try:
            decoded = await self.decode(data, with_branches=True)
        except Undecodable as error:
            return data, self._labels.label(schema_id, part)._replace(error=f"the data {error}")
        if self._labels.is_long(data, part):
            return data, None
        schema = self._registry.schema(schema_id)
        assert decoded is not None
        assert schema is not None
        return decoded, with_message(self._labels.label(schema_id, part), data, schema)

    async def _fetch(self, schema_id: int) -> KnownSchema:
        if schema_id not in self._unknown:
            if self._registry_error is None and len(self._unknown) < UNKNOWN_IDS_MAX:
                await self._look_up(schema_id)
            elif self._registry_error is None:
                raise Undecodable(f"has schema id {schema_id}, which was not looked up after too many unknown ids")
            if (schema := self._registry.schema(schema_id)) is not None:
                return schema
            if self._registry_error is not None:
                raise Undecodable(f"has schema id {schema_id}, which could not be fetched: {self._registry_error}")
            self._unknown.add(schema_id)
        raise Undecodable(f"has schema id {schema_id}, which is not in the registry, or which you may not see")

    async def _look_up(self, schema_id: int) -> None:
        began_s = time.perf_counter()
        try:
            async with asyncio.timeout(LEARN_S):
                await self._labels.learn([schema_id])
        except (OttlaError, TimeoutError) as error:
            self._registry_error = str(error) or "the registry did not respond"
        self.lookup_s += time.perf_counter() - began_s


async def searched_form(
    record: ConsumerRecord, terms: Terms, keys: SearchDecoder, values: SearchDecoder
) -> tuple[ConsumerRecord, str | None]:
    """Return the record with key and value decoded, if the terms need them, and the reason if that has failed."""
    key, value, reason = record.key, record.value, None
    try:
        if terms.reads_keys and (decoded := await keys.decode(key)) and decoded is not key:
            key = _unquoted_key(decoded)
    except Undecodable as error:
        reason = f"its key {error}"
    try:
        if terms.reads_values:
            value = await values.decode(value, with_defaults=True)
    except Undecodable as error:
        reason = f"its value {error}"
    return record._replace(key=key, value=value), reason


async def matching(cluster: Cluster, topic: str, terms: Terms, records: list[ConsumerRecord]) -> list[ConsumerRecord]:
    """Return those of some stored records that a search would find."""
    if not has_schema_id(part for record in records for part in (record.key, record.value)):
        return list(filter(terms, records))
    keys, values = SearchDecoder(cluster, topic), SearchDecoder(cluster, topic)
    return [record for record in records if terms((await searched_form(record, terms, keys, values))[0])]


def _unquoted_key(decoded: bytes) -> bytes:
    """Unquote a decoded key that is a JSON string, so that it can be compared with the search's ``key`` filter."""
    return msgspec.json.decode(decoded, type=str).encode() if decoded.startswith(b'"') else decoded
