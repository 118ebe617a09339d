"""Encodes the JSON that a person or a script gives for a topic whose records have a schema, or refuses it."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

import msgspec

from ottla.protocol.json_text import is_document
from ottla.protocol.schemas import HEADERS, guid_in, id_in, prefix_of

from ..serializers import UnencodableRecord
from .codec import KnownSchema
from .from_json import mismatch, writer_for
from .topic_formats import Part, SchemaLabel, SchemaLabels, TopicFormat

NAMING = {
    "key": '"key_schema": {"id": ID} in the record\'s JSON',
    "value": "--schema in a command, schema_id over HTTP",
}


class SchemaChoice(NamedTuple):
    """The schema that the input names for a key or value. ``message`` selects a Protobuf message type.

    Unless ``is_required``, it is only the schema that the record had when it was read, perhaps from another topic.
    """

    id: int
    message: str | None = None
    is_required: bool = False


class TopicEncoder:
    """Encodes the keys and values of one topic. ``raw_hint`` tells the user how to store bytes unchanged.

    ``used`` has the schemas that were applied.
    """

    def __init__(self, topic: str, found: TopicFormat, labels: SchemaLabels, raw_hint: str) -> None:
        self.format = found
        self._topic = topic
        self._labels = labels
        self._raw_hint = raw_hint
        self._defaults = {"key": found.key.defaults, "value": found.value.defaults}
        self._chosen: dict[tuple[Part, SchemaChoice], SchemaLabel | None] = {}
        self._usual: dict[Part, Callable[[bytes], bytes]] = {}  # the fast path, once the only default schema has fitted
        self.used: dict[tuple[Part, SchemaLabel], None] = {}

    async def learn(self, choices: Iterable[SchemaChoice | None]) -> None:
        """Fetch the schemas that the input names, before ``encode`` gets them. Raises OttlaError."""
        await self._labels.learn(
            each.id for each in choices if each is not None and (each.is_required or self.format.has_schema)
        )

    def encode(
        self,
        part: Part,
        data: bytes,
        choice: SchemaChoice | None,
        headers: Sequence[tuple[str, bytes | None]],
        *,
        is_text: bool = True,
    ) -> bytes:
        """Return the bytes to store for JSON. Raises UnencodableRecord.

        Data that begins with a schema id, or whose schema the record's ``headers`` name, stays unchanged. With
        ``is_text``, the data may also be a string without quotes.
        """
        if headers and guid_in(headers, part) is not None:
            return self._with_header(part, data, is_required=choice is not None and choice.is_required)
        if choice is None and (write := self._usual.get(part)) is not None and data[:1] == b"{":
            try:
                return write(data)
            except TypeError, ValueError, RecursionError:  # which the general path explains
                pass
        found, chosen = self.format.of(part), None if choice is None else self._choose(part, choice)
        if id_in(data):
            return data
        if chosen is None and not found.is_encoded:
            # An encoded key would be another key than those of the topic, so plain keys are not in doubt.
            if found.newest is not None and not (part == "key" and found.has_plain):
                why = "other records of the topic have none" if found.has_plain else "it may describe plain JSON"
                raise UnencodableRecord(
                    f"the {part} may or may not need the schema of {found.newest.subject}, since {why}.",
                    hint=f"To encode it, name the schema: {NAMING[part]}. {self._raw_hint}",
                )
            return data
        if chosen is not None:
            try:
                return self._by_one_of([chosen], part, data, is_text)
            except UnencodableRecord:  # an edited record may need a newer version
                if choice is not None and choice.is_required:
                    raise
        return self._by_one_of(self._defaults[part], part, data, is_text)

    def _with_header(self, part: Part, data: bytes, *, is_required: bool) -> bytes:
        """Return data whose schema a header names, unless it is JSON where consumers expect Avro or Protobuf."""
        found = self.format.of(part)
        kinds = {each.type for each in (found.newest, *found.in_use) if each is not None}
        is_binary = found.in_header == "binary" or (not found.in_header and kinds and "JSON" not in kinds)
        if is_required or (is_binary and is_document(data)):
            raise UnencodableRecord(
                f"the header {HEADERS[part]} names the schema of the {part}, and JSON cannot be encoded in that form.",
                hint=f"Leave the header out. {self._raw_hint}",
            )
        return data

    def _choose(self, part: Part, choice: SchemaChoice) -> SchemaLabel | None:
        """Return the label of the schema that the input names, or None if it does not apply to this topic."""
        if (part, choice) not in self._chosen:
            found, label = self.format.of(part), self._labels.label(choice.id, part)._replace(message=choice.message)
            if choice.is_required and label.error:
                raise UnencodableRecord(f"the schema {choice.id} is not in the registry, or you may not see it.")
            is_own = any(
                each.id == label.id or (each.subject is not None and each.subject == label.subject)
                for each in filter(None, (found.newest, *found.in_use))
            )
            applies = choice.is_required or (not label.error and (is_own or (found.is_encoded and not found.newest)))
            self._chosen[part, choice] = label if applies else None
        return self._chosen[part, choice]

    def _by_one_of(self, labels: list[SchemaLabel], part: Part, data: bytes, is_text: bool) -> bytes:
        fitting: dict[SchemaLabel, bytes] = {}
        reasons = []
        for label in labels:
            try:
                fitting[label] = self._by(label, data, is_text and (part == "key" or label.type == "AVRO"))
            except (TypeError, ValueError, RecursionError) as error:
                is_newest = label._replace(message=None) == self.format.of(part).newest
                name = f"the newest schema of {label.subject}" if is_newest else described(label)
                reasons.append(f"{name}: {mismatch(error)}")
        if len(fitting) == 1:
            [(label, encoded)] = fitting.items()
            self.used[part, label] = None
            self._labels.schemas.note_written(self._topic, label.id)
            if labels is self._defaults[part] and len(labels) == 1 and self.format.of(part).is_encoded:
                prefix, write = prefix_of(label.id), self._writer(label)
                self._usual[part] = lambda data: prefix + write(data)
            return encoded
        if fitting:
            reason = f"fits several schemas of {self._topic}: {', '.join(map(described, fitting))}"
            hint = f'Name one in the record\'s JSON: "{part}_schema": {{"id": ID, "message": PROTOBUF_TYPE}}.'
            raise UnencodableRecord(f"the {part} {reason}.", hint=hint)
        if reasons:
            raise UnencodableRecord(f"the {part} does not fit {'; nor '.join(reasons)}.", hint=self._raw_hint)
        if self.format.of(part).needs_header:
            raise UnencodableRecord(
                f"the records of {self._topic} name the schema of their {part} in the header {HEADERS[part]}, "
                "and JSON cannot be encoded in that form.",
                hint="If the consumers also accept a schema id in front of the data, name the schema: --schema in a "
                f"command, schema_id over HTTP. {self._raw_hint}",
            )
        ids = ", ".join(str(each.id) for each in self.format.of(part).in_use)
        reason = (
            f"the {part}s of {self._topic} have the schema {ids}, which is not in the registry, or hidden from you."
        )
        raise UnencodableRecord(reason, hint=self._raw_hint)

    def _writer(self, label: SchemaLabel) -> Callable[[bytes], bytes]:
        if (schema := self._labels.schemas.schema(label.id)) is None:
            raise ValueError("the registry has not returned it")
        return _writer(schema, label.message)

    def _by(self, label: SchemaLabel, data: bytes, is_text: bool) -> bytes:
        write = self._writer(label)
        try:
            return prefix_of(label.id) + write(data)
        except ValueError:
            # Such as the key ann, for the schema "string". Mistyped JSON must not become a string.
            if is_text and label.type != "PROTOBUF" and not data.lstrip().startswith((b"{", b"[", b'"')):
                with suppress(ValueError):
                    return prefix_of(label.id) + write(msgspec.json.encode(data.decode()))
            raise


@lru_cache(maxsize=100)
def _writer(schema: KnownSchema, message: str | None) -> Callable[[bytes], bytes]:
    return writer_for(schema, message)


def described(label: SchemaLabel) -> str:
    """Return a schema's name for a message, such as ``the schema 7 (AVRO, orders-value, version 2)``."""
    version = None if label.version is None else f"version {label.version}"
    return f"the schema {label.id} ({', '.join(filter(None, (label.type, label.subject, version, label.message)))})"
