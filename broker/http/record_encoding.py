"""Encodes the JSON of requests that write records, if the topic's records have a schema."""

from collections.abc import Sequence
from typing import NamedTuple
from weakref import WeakKeyDictionary, proxy

from ottla.client.client import Client
from ottla.client.schemas.topic_encoder import SchemaChoice, TopicEncoder
from ottla.client.schemas.topic_formats import Part, TopicFormats
from ottla.client.serializers import UnencodableRecord
from ottla.common.scheduling import in_slices

from .memory import DecodedBatches
from .record_json import Data, Outgoing, Posted, SchemaReference, kind_of

RAW_HINT = 'To store bytes unchanged, send them as {"type": "BINARY", "data": BASE64}.'

_formats: WeakKeyDictionary[Client, TopicFormats] = WeakKeyDictionary()


def formats_of(client: Client) -> TopicFormats:
    """Return the formats of topics as this client sees them. All handlers of one user share the client."""
    if client not in _formats:
        _formats[client] = TopicFormats(proxy(client), DecodedBatches)
    return _formats[client]


class Encoded(NamedTuple):
    """Records that are ready to be sent. ``warning`` names a schema of the topic that was not applied."""

    records: list[Outgoing]
    warning: str = ""


async def encode_records(client: Client, topic: str, posted: Sequence[Posted]) -> Encoded:
    """Encode the keys and values that need it. Raises UnencodableRecord, or another OttlaError, before any is sent."""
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
    bodies = [each.body for each in posted]
    await encoder.learn({_choice(body.key, body.key_schema) for body in bodies})
    await encoder.learn({_choice(body.value, body.value_schema) for body in bodies})
    records = [record async for some in in_slices(_encoded(encoder, each) for each in posted) for record in some]
    return Encoded(records, " ".join(encoder.warnings.values()))


def _encoded(encoder: TopicEncoder, posted: Posted) -> Outgoing:
    record, body, location = posted
    try:
        return record._replace(
            key=_part(encoder, "key", record.key, body.key, body.key_schema),
            value=_part(encoder, "value", record.value, body.value, body.value_schema),
        )
    except UnencodableRecord as error:
        raise UnencodableRecord(f"{location}{error.args[0]}", hint=error.hint) from error


def _part(
    encoder: TopicEncoder, part: Part, data: bytes | None, given: Data | None, read_with: SchemaReference | None
) -> bytes | None:
    if data is None or given is None or _is_raw(given, data):
        return data
    return encoder.encode(part, data, _choice(given, read_with), is_text=kind_of(given) == "STRING")


def _is_raw(given: Data | None, data: bytes | None) -> bool:
    return given is None or data is None or kind_of(given) == "BINARY"


def _choice(given: Data | None, read_with: SchemaReference | None) -> SchemaChoice | None:
    if given is not None and given.schema_id is not None:
        return SchemaChoice(given.schema_id, given.message, is_required=True)
    return None if read_with is None else SchemaChoice(read_with.id, read_with.message)
