"""Lets a table or join keep its records' own bytes, so that a later version can read fields that today's class lacks.

An entry needs no schema registry, and the codecs of 0.4.0 read it too:

* JSON, and a program's own codec: the bytes of the record.
* JSON Schema: the same without the schema id.
* Protobuf: the message is encoded again, which keeps its unknown fields.
* Avro: see ``AvroStoreCodec``.
"""

import json
import logging
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from ottla.client import Codec
from ottla.client.spi.records import FunctionCodec, JsonCodec
from ottla.client.spi.schemas import KnownSchema, RecordFormatCodec

from ..rows import Rows
from ..values import is_same
from .codecs import MARK, ExactCodec

log = logging.getLogger("ottla.streams")


class ValueAndRecord(NamedTuple):
    """A value, and the bytes of the record from which it was decoded."""

    value: Any
    data: bytes


def with_records(rows: Rows) -> list[ValueAndRecord | None]:
    """Return what the codec of ``OwnBytes`` encodes for each row. A tombstone stays None."""
    records = rows.batch.values
    return [
        None if value is None else ValueAndRecord(value, records[index])
        for value, index in zip(rows.values, rows.indices, strict=True)
    ]


class OwnBytes(NamedTuple):
    """Says that the values of a stream are still those of its input records.

    ``entry_of`` converts a value and its record to bytes that the store codec ``codec`` reads. ``may_differ`` is set
    once a function has had the values, since it may have changed them in place.
    """

    codec: Codec[Any]
    entry_of: Callable[[Any, bytes], bytes]
    may_differ: bool = False

    def codec_for(self, store: str) -> Codec[Any]:
        """Return a codec that encodes a ValueAndRecord, and decodes the value."""
        has_warned = False

        def encode(given: ValueAndRecord) -> bytes:
            nonlocal has_warned
            entry = self.entry_of(*given)
            if not self.may_differ or self._is_entry_of(given.value, entry):
                return entry
            if not has_warned:
                has_warned = True
                log.warning(
                    "A value for the store %s differs from its record, as after a change in place. The store keeps "
                    "such values instead of their records, so a field that their class gains later has its default.",
                    store,
                )
            return self.codec.encode(given.value)

        return FunctionCodec(encode, self.codec.decode)

    def _is_entry_of(self, value: Any, entry: bytes) -> bool:
        codec, original = self.codec, self.codec.decode(entry)
        if isinstance(codec, ExactCodec):
            return is_same(original, value)
        return codec.encode(original) == codec.encode(value)  # its objects may have no equality


# --- Avro -------------------------------------------------------------------------------------------------------------

RECORD = "ottla.record"
"""The field of a stored object with its Avro record. No class can have it."""
_RECORD_JSON = msgspec.json.encode(RECORD)


class AvroStoreCodec(ExactCodec):
    """The store codec for the values of an Avro topic.

    Avro cannot be read without the writer's schema, and steps cannot wait for the registry. So a record whose schema
    is not that of the class is stored with its schema, as one more field of the tagged object:

        | 0 | ["object", module, class, ["dict", RECORD, "SCHEMA PAYLOAD", fields of the class ...], ...] |

    Both parts are in Base64, and the schema is compressed. Only 0.4.0 reads the other fields; it ignores this one.
    """

    def __init__(self, form: RecordFormatCodec[Any]) -> None:
        assert isinstance(form.plain, JsonCodec)
        super().__init__(form.plain.kind, form.plain)
        self._form = form

    def entry_of(self, value: Any, payload: bytes, written: KnownSchema) -> bytes:
        """Encode a value that was decoded from ``payload``, without losing a field of the schema ``written``."""
        schema = _packed_schema(written.text)
        if self._form.schema is None or schema == _packed_schema(self._form.schema):
            return self.encode(value)
        try:
            packed = msgspec.json.decode(self._tagged.encode(value))
        except TypeError:  # a field has a type without a tag; 0.4.0 refuses this entry
            packed = ["record", "", "", ["dict"]]
        packed[3][1:1] = RECORD, f"{schema} {b64encode(payload).decode()}"
        return MARK + msgspec.json.encode(packed)

    def decode(self, data: bytes, /) -> Any:
        if data.startswith(MARK) and _RECORD_JSON in data:
            packed = msgspec.json.decode(data[len(MARK) :])
            if packed[0] in ("object", "record") and packed[3][1] == RECORD:
                schema, _, payload = packed[3][2].partition(" ")
                return self._form.decode(b64decode(payload), _unpacked_schema(schema))
        return super().decode(data)


@lru_cache(1_000)
def _packed_schema(text: str) -> str:
    """Return an Avro schema without its documentation, compressed and in Base64."""

    def without_doc(part: Any) -> Any:
        if isinstance(part, dict):
            return {key: each if key == "default" else without_doc(each) for key, each in part.items() if key != "doc"}
        return list(map(without_doc, part)) if isinstance(part, list) else part

    short = json.dumps(without_doc(json.loads(text)), separators=(",", ":"), sort_keys=True)
    return b64encode(zlib.compress(short.encode())).decode()


@lru_cache(1_000)
def _unpacked_schema(packed: str) -> KnownSchema:
    return KnownSchema("AVRO", zlib.decompress(b64decode(packed)).decode())
