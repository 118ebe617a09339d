"""Encodes the JSON input of `ottla produce` by the schemas of its topic."""

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from ottla.client.errors import OttlaError
from ottla.common.messages import eprint

from .input_records import BadPart, FileReader, InputRecord, RecordParser, kept
from .record_text import BadInputRecord, TextRecord

if TYPE_CHECKING:
    from ottla.client.schemas.topic_encoder import TopicEncoder
    from ottla.client.schemas.topic_formats import TopicFormats

RAW_HINT = "To store the input unchanged, add --raw."


async def input_encoder(
    formats: "TopicFormats", topic: str, key: bytes | None, *, by_schema: bool
) -> "InputEncoder | None":
    """Return the encoder for a topic, or None if the topic has no schema. Raises OttlaError.

    ``key`` is that of all records. With ``by_schema``, values are encoded whatever the topic's records are.
    """
    from ottla.client.schemas.from_json import no_schema
    from ottla.client.schemas.topic_encoder import TopicEncoder

    found = await formats.of(topic)
    if found.warning:
        eprint(f"Warning: {found.warning}")
    if by_schema:
        if not found.value.has_schema:
            raise no_schema(f"{topic}-value")
        found = found._replace(
            value=found.value._replace(is_encoded=True, in_header="" if found.value.newest else found.value.in_header)
        )
    return InputEncoder(TopicEncoder(topic, found, formats.labels(topic), RAW_HINT), key) if found.has_schema else None


class InputEncoder:
    """Encodes the keys and values of parsed records. ``key`` replaces their keys."""

    def __init__(self, encoder: "TopicEncoder", key: bytes | None) -> None:
        self._encoder = encoder
        self._key = key

    async def read(self, read: Callable[[], Iterable[InputRecord]], reader: RecordParser) -> list[InputRecord]:
        """Return the encoded records of ``read``. Raises BadPart at one that is invalid or does not fit the schema."""
        try:
            records = list(read())
        except BadPart as error:
            raise BadPart(error, await self._encoded(error.before, reader)) from error
        return await self._encoded(records, reader)

    async def _encoded(self, records: list[InputRecord], reader: RecordParser) -> list[InputRecord]:
        await self._encoder.learn({it for each in records for it in (each.record.key_schema, each.record.value_schema)})
        return kept(self._each(records, reader))

    def _each(self, records: Iterable[InputRecord], reader: RecordParser) -> Iterator[InputRecord]:
        encode = self._encoder.encode
        skips_empty = self._encoder.format.value.is_encoded and not isinstance(reader, FileReader)
        for given in records:
            if skips_empty and not given.size:
                continue
            record = given.record
            key, value = record.key if self._key is None else self._key, record.value
            try:
                key = None if key is None else encode("key", key, record.key_schema, record.headers)
                value = None if value is None else encode("value", value, record.value_schema, record.headers)
            except OttlaError as error:
                raise BadInputRecord(f"{reader.location(given.line)}: {error.args[0]}", hint=error.hint) from error
            yield InputRecord(TextRecord(value, key, *record[2:]), given.line, given.size)

    def report(self) -> None:
        """Print the schemas that were applied."""
        from ottla.client.schemas.topic_encoder import described

        for part, label in self._encoder.used:
            eprint(f"The {part}s were encoded by {described(label)}.")
