"""Records in Avro, written and read by fastavro."""

import json
from collections.abc import Callable
from functools import lru_cache, partial
from io import BytesIO
from typing import Any

import fastavro

from ..errors import ConfigError
from ..serializers import class_in, codec_for, codec_with_class_names
from ..typed.annotations import alternatives, has_fields, name_of, unaliased, union_classes
from ..typed.round_trip import RoundTrip
from .avro_checks import check_of
from .avro_defaults import writer_schema
from .avro_documents import Documents
from .avro_types import record_schema, union_schema
from .codec import KnownSchema, RecordFormatCodec


@lru_cache(maxsize=1_000)
def _parsed(text: str) -> Any:
    return fastavro.parse_schema(json.loads(text))


def exact_reader(schema: Any) -> Callable[[bytes], Any]:
    """Return the function that decodes one value of a schema. It raises ValueError, also if bytes follow the value."""
    parsed = fastavro.parse_schema(schema)

    def read(data: bytes) -> Any:
        try:
            found = fastavro.schemaless_reader(source := BytesIO(data), parsed, None)
        except (EOFError, LookupError, ArithmeticError, RecursionError) as error:
            raise ValueError(str(error) or type(error).__name__) from error
        if left := len(data) - source.tell():
            raise ValueError(f"{left} bytes follow its last field")
        return found

    return read


class AvroFormat(RecordFormatCodec[Any]):
    """The Avro format. ``record`` is the class of the records, a union of classes, or None for dictionaries."""

    kind = "AVRO"

    def __init__(self, record: Any, name: str) -> None:
        self._classes = [] if record is None else union_classes(record) or alternatives(record)
        if not all(map(has_fields, self._classes)):
            raise ConfigError(
                f"ottla.Avro({getattr(record, '__name__', record)}) is not possible.",
                hint="Give a dataclass, a msgspec struct, a pydantic model, a union of them, or nothing for "
                "dictionaries.",
            )
        self._is_union = len(self._classes) > 1
        self.record = record = self._classes[0] if len(self._classes) == 1 else unaliased(record)
        self.name = name or "Or".join(kind.__name__ for kind in self._classes) if self._classes else ""
        self.schema = self._wanted = self._check = None
        self.plain = _plain_codec(record, self._is_union)
        if record is not None:
            schema = union_schema(self._classes) if self._is_union else record_schema(record, self.name)
            self.schema = json.dumps(schema, separators=(",", ":"))
            self._wanted = _parsed(self.schema)
            self._check = check_of(self.schema, of_class=True)
        self._documents = {kind: Documents(kind) for kind in self._classes}
        self._by_name = {kind.__name__: each for kind, each in self._documents.items()}
        self._check_round_trip = RoundTrip(record).check

    def encode(self, value: Any, schema: str) -> bytes:
        if self.record is None:
            return self._written(value, schema)
        documents = self._documents.get(type(value)) or self._documents[class_in(self._classes, value)]
        document = documents.of(value)
        data = self._written((documents.kind.__name__, document) if self._is_union else document, schema)
        if not documents.is_certain(value, document):
            self._check_round_trip(value, partial(self._read, schema=self._wanted), data)
        return data

    def _written(self, document: Any, schema: str) -> bytes:
        out = BytesIO()
        try:
            (self._check or check_of(schema))(document)
            fastavro.schemaless_writer(out, self._wanted or writer_schema(schema).parsed, document)
        except (KeyError, AttributeError, OverflowError) as error:
            raise ValueError(f"it does not fit the schema: {error!r}") from error
        return out.getvalue()

    def decode(self, data: bytes, written: KnownSchema) -> Any:
        """Decode Avro bytes with the writer's schema ``written``. Fields that only the reader has get defaults."""
        return self._read(data, _parsed(written.text))

    def _read(self, data: bytes, schema: Any) -> Any:
        source = BytesIO(data)
        try:
            found = fastavro.schemaless_reader(source, schema, None if schema is self._wanted else self._wanted)
        except (EOFError, IndexError, KeyError, fastavro.read.SchemaResolutionError) as error:
            raise ValueError(f"its bytes do not fit its schema: {error!r}") from error
        if self.record is None:
            return found
        documents = self._by_name.get(_record_name(data, schema)) if self._is_union else self._documents[self.record]
        if documents is None:
            raise ValueError(f"it is not of type {name_of(self.record)}")
        return documents.build(found)


def _plain_codec(record: Any, is_union: bool) -> Any:
    try:
        return codec_for(dict if record is None else record)
    except ConfigError:
        if not is_union:
            raise
        return codec_with_class_names(record)  # Avro tells apart what plain JSON cannot


def _record_name(data: bytes, schema: Any) -> str:
    """Return the name of the record type encoded in ``data``. Avro resolves schemas by this unqualified name."""
    if isinstance(schema, list):
        index: Any = fastavro.schemaless_reader(BytesIO(data), "long")
        schema = schema[index]
    return str(schema.get("name", "") if isinstance(schema, dict) else schema).rpartition(".")[2]
