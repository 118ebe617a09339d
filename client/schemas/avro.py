"""Records in Avro, written and read by fastavro."""

import json
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from io import BytesIO
from typing import Any
from uuid import UUID

import fastavro
import msgspec

from ..errors import ConfigError
from ..serializers import codec_for
from .avro_checks import check_of
from .avro_defaults import writer_schema
from .avro_types import has_fields, is_flat, is_pydantic, record_schema
from .codec import KnownSchema, RecordFormatCodec

_KEPT = (bytes, date, datetime, Decimal, UUID)
"""Types that fastavro writes and returns itself."""
_WRITTEN = (*_KEPT, bytearray, memoryview)
"""msgspec would convert these to Base64."""


@lru_cache(maxsize=1_000)
def _parsed(text: str) -> Any:
    return fastavro.parse_schema(json.loads(text))


class AvroFormat(RecordFormatCodec[Any]):
    """``kind`` is the class of the records; None for dictionaries."""

    kind = "AVRO"

    def __init__(self, record: Any, name: str) -> None:
        if record is not None and not has_fields(record):
            raise ConfigError(
                f"ottla.Avro({getattr(record, '__name__', record)}) is not possible.",
                hint="Give a dataclass, a msgspec struct or a pydantic model, or nothing for dictionaries.",
            )
        self.record = record
        self.plain = codec_for(dict if record is None else record)  # type: ignore[assignment]
        self.name = "" if record is None else name or record.__name__
        schema = None if record is None else record_schema(record, self.name)
        self.schema = None if schema is None else json.dumps(schema, separators=(",", ":"))
        self._wanted = None if self.schema is None else _parsed(self.schema)
        self._check = None if self.schema is None else check_of(self.schema, of_class=True)
        self._is_pydantic = is_pydantic(record)
        self._is_flat = record is not None and is_flat(record)

    def encode(self, value: Any, schema: str) -> bytes:
        if self.record is not None:
            if not isinstance(value, self.record):
                raise TypeError(f"{value!r:.100} is not of type {self.record.__name__}")
            value = self._document(value)
        out = BytesIO()
        try:
            (self._check or check_of(schema))(value)
            fastavro.schemaless_writer(out, self._wanted or writer_schema(schema).parsed, value)
        except (KeyError, AttributeError, OverflowError) as error:
            raise ValueError(f"it does not fit the schema: {error!r}") from error
        return out.getvalue()

    def _document(self, value: Any) -> Any:
        if self._is_flat:
            return value.__dict__
        return value.model_dump() if self._is_pydantic else msgspec.to_builtins(value, builtin_types=_WRITTEN)

    def decode(self, data: bytes, written: KnownSchema) -> Any:
        """See RecordFormatCodec. Fields that the writer did not know yet have their defaults."""
        schema = _parsed(written.text)
        try:
            found = fastavro.schemaless_reader(BytesIO(data), schema, None if schema is self._wanted else self._wanted)
        except (EOFError, IndexError, KeyError, fastavro.read.SchemaResolutionError) as error:
            raise ValueError(f"its bytes do not fit its schema: {error!r}") from error
        if self.record is None:
            return found
        if self._is_pydantic:
            return self.record.model_validate(found)
        if self._is_flat:
            return self.record(**found)  # type: ignore[arg-type]  # fastavro has checked the types
        return msgspec.convert(found, self.record, builtin_types=_KEPT)
