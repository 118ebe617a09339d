"""Encodes JSON with a topic's newest Avro, Protobuf or JSON schema. It is the inverse of readable.py."""

from collections.abc import Callable

import msgspec

from ottla.common.extras import needs_extra
from ottla.common.non_finite import encode_json
from ottla.protocol.schemas import prefix_of

from ..administration.schemas import SchemaNotFound
from ..cluster.metadata import Cluster
from ..serializers import UnencodableRecord
from .codec import KnownSchema, SchemaCache

NO_SUBJECT = 40401


class JsonWriter:
    """Converts JSON, such as ``{"number": 1}``, to the format of one schema, with the schema's id in front."""

    def __init__(self, subject: str, schema_id: int, schema: KnownSchema) -> None:
        self.schema_id = schema_id
        self.schema = schema
        self._subject = subject
        self._prefix = prefix_of(schema_id)
        self._write = writer_for(schema)

    def encode(self, given: object) -> bytes:
        """Encode JSON that is given as bytes, as text, or as a JSON-compatible object. Raises UnencodableRecord."""
        data = given.encode() if isinstance(given, str) else given
        try:
            return self._prefix + self._write(data if isinstance(data, bytes) else encode_json(data))
        except (TypeError, ValueError, RecursionError) as error:
            raise UnencodableRecord(
                f"the value does not fit the newest schema of {self._subject}: {mismatch(error)}."
            ) from error


async def newest_writer(cluster: Cluster, topic: str) -> JsonWriter:
    """Return a JsonWriter for the newest schema of a topic's values. Raises SchemaNotFound or another OttlaError."""
    subject, registry = f"{topic}-value", SchemaCache(cluster)
    try:
        writer = JsonWriter(subject, *await registry.newest(subject))
    except SchemaNotFound as error:
        raise no_schema(subject, error.number) from error
    registry.note_written(topic, writer.schema_id)
    return writer


def no_schema(subject: str, number: int = NO_SUBJECT) -> SchemaNotFound:
    """Return the error for a subject that is needed and has no schema."""
    return SchemaNotFound(f"{subject} has no schema.", f"Register one: ottla schema add {subject} FILE", 404, number)


def mismatch(error: Exception) -> str:
    """Return why JSON does not fit a schema, from the error of a writer."""
    return (f"it is not JSON: {error}" if isinstance(error, msgspec.DecodeError) else str(error)).rstrip(".")


def writer_for(schema: KnownSchema, message: str | None = None) -> Callable[[bytes], bytes]:
    """Return a function that converts JSON to the schema's format, without the schema id. It raises ValueError.

    ``message`` is the full name of a Protobuf message type. The default is the file's first one.
    """
    if schema.kind == "AVRO":
        with needs_extra("avro"):
            from .avro_from_json import avro_writer

        return avro_writer(schema.text)
    if schema.kind == "PROTOBUF":
        with needs_extra("protobuf"):
            from .protobuf_json import protobuf_writer

        return protobuf_writer(schema, message)
    from .json_schema import validator

    return validator(schema)
