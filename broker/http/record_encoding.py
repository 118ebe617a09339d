"""Adapts the records of requests to their topic: encodes JSON by its schema, and checks the partitions of keys."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ottla.client.client import Client
from ottla.client.produce.partitioner import crc32_partition
from ottla.client.schemas.key_placement import KeyPlacement
from ottla.client.schemas.topic_encoder import SchemaChoice, TopicEncoder
from ottla.client.schemas.topic_formats import TopicFormats
from ottla.client.serializers import UnencodableRecord
from ottla.common.scheduling import in_slices
from ottla.log.model import new_tuple

from .local_logs import learn_new_partitions
from .memory import DecodedBatches
from .record_json import Data, Outgoing, Posted, SchemaReference, kind_of

RAW_HINT = 'To store bytes unchanged, send them as {"type": "BINARY", "data": BASE64}.'
BY_CRC32 = "The partition was chosen by CRC-32, as librdkafka has done for the topic's other keys."
NOT_SAMPLED = (
    "The partition was chosen by murmur2, since a sample of the topic's keys needs the permission read. "
    'If librdkafka writes these keys too, send "partitioner": "crc32".'
)

_formats: WeakKeyDictionary[Client, TopicFormats] = WeakKeyDictionary()


def formats_of(client: Client) -> TopicFormats:
    """Return the formats of topics as this client sees them. All handlers of one user share the client."""
    if client not in _formats:
        # A reader that holds decoded batches may need a sample, so the two must not wait in one queue.
        _formats[client] = TopicFormats(client, lambda: DecodedBatches("samples"))
    return _formats[client]


class Encoded(NamedTuple):
    """Records that are ready to be sent. ``warning`` is about a schema that was not applied, or about keys."""

    records: list[Outgoing]
    warning: str = ""


async def encode_records(client: Client, topic: str, posted: Sequence[Posted]) -> Encoded:
    """Encode the keys and values that need it. Raises UnencodableRecord, or another OttlaError, before any is sent."""
    await learn_new_partitions(client, topic)
    records, of_schema = await encode_by_schema(client, topic, posted)
    by_key = {at: posted[at].body.partitioner for at, it in enumerate(records) if it.key and it.partition is None}
    is_sampled = not {None, "sampled"}.isdisjoint(by_key.values())
    placement = await formats_of(client).placement(topic) if is_sampled else KeyPlacement()
    count = len((await client.cluster.topic(topic, auto_create=True)).partitions) if "crc32" in by_key.values() else 0
    warnings = {"schema": of_schema, "sampled": _without_sample(placement, by_key.values())}
    for at, partitioner in by_key.items() if count or placement.crc32_keys else ():
        key = records[at].key or b""
        if partitioner == "crc32":
            records[at] = records[at]._replace(partition=crc32_partition(key, count))
        elif partitioner != "murmur2" and (other := placement.other_partition(key)) is not None:
            records[at], warnings["sampled"] = records[at]._replace(partition=other), BY_CRC32
    return Encoded(records, " ".join(filter(None, warnings.values())))


def _without_sample(placement: KeyPlacement, partitioners: Iterable[str | None]) -> str:
    return NOT_SAMPLED if placement.is_unreadable and placement.partitions > 1 and "sampled" in partitioners else ""


async def encode_by_schema(client: Client, topic: str, posted: Sequence[Posted]) -> Encoded:
    """Do as ``encode_records``, but leave the partitions alone."""
    if all(_is_raw(each.body.value, each.record.value) and _is_raw(each.body.key, each.record.key) for each in posted):
        return Encoded([each.record for each in posted])
    formats = formats_of(client)
    found = await formats.of(topic)
    if not found.has_schema and not any(each.body.requires_schema for each in posted):
        return Encoded([each.record for each in posted], found.warning)
    try:
        return await _encode(TopicEncoder(topic, found, formats.labels(topic), RAW_HINT), posted)
    except UnencodableRecord:
        if (current := await formats.of(topic, current=True)) == found:  # a version may just have been registered
            raise
        return await _encode(TopicEncoder(topic, current, formats.labels(topic), RAW_HINT), posted)


async def _encode(encoder: TopicEncoder, posted: Sequence[Posted]) -> Encoded:
    bodies = [each.body for each in posted if each.body.names_schema]
    await encoder.learn({_choice(body.key, body.key_schema) for body in bodies})
    await encoder.learn({_choice(body.value, body.value_schema) for body in bodies})
    records: list[Outgoing] = []
    has_plain_keys = not bodies and not encoder.format.key.has_schema
    async for some in in_slices(_encoded(encoder, each, has_plain_keys) for each in posted):
        records += some
    return Encoded(records)


def _encoded(encoder: TopicEncoder, posted: Posted, has_plain_keys: bool) -> Outgoing:
    (value, key, headers, partition, timestamp_ms), body = posted.record, posted.body
    given = None if has_plain_keys and not headers else body.key
    try:
        if key is not None and given is not None and (kind := kind_of(given)) != "BINARY":
            key = encoder.encode("key", key, _choice(given, body.key_schema), headers, is_text=kind == "STRING")
        if value is not None and (given := body.value) is not None and (kind := kind_of(given)) != "BINARY":
            value = encoder.encode("value", value, _choice(given, body.value_schema), headers, is_text=kind == "STRING")
    except UnencodableRecord as error:
        raise UnencodableRecord(f"{posted.location}{error.args[0]}", hint=error.hint) from error
    return new_tuple(Outgoing, (value, key, headers, partition, timestamp_ms))


def _is_raw(given: Data | None, data: bytes | None) -> bool:
    return given is None or data is None or kind_of(given) == "BINARY"


def _choice(given: Data | None, read_with: SchemaReference | None) -> SchemaChoice | None:
    if given is not None and given.schema_id is not None:
        return SchemaChoice(given.schema_id, given.message, is_required=True)
    return None if read_with is None or read_with.id is None else SchemaChoice(read_with.id, read_with.message)
