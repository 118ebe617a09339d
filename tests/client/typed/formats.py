"""Sends a value through each format, with jsonschema and Apache's Avro library as judges of the bytes."""

import json
from io import BytesIO

import avro.io
import avro.schema
import jsonschema

from ottla.client.schemas.avro import AvroFormat
from ottla.client.schemas.codec import KnownSchema
from ottla.client.schemas.json_schema import JsonFormat
from ottla.client.serializers import codec_for
from ottla.streams.state.codecs import store_codec


def plain(kind, value):
    return codec_for(kind).decode(codec_for(kind).encode(value))


def with_json_schema(kind, value):
    form = JsonFormat(kind, "")
    data = form.encode(value, form.schema)
    jsonschema.Draft202012Validator(json.loads(form.schema)).validate(json.loads(data))
    return form.decode(data, KnownSchema("JSON", form.schema))


def with_avro(kind, value):
    form = AvroFormat(kind, "")
    source = BytesIO(data := form.encode(value, form.schema))
    avro.io.DatumReader(avro.schema.parse(form.schema)).read(avro.io.BinaryDecoder(source))
    assert not source.read()
    return form.decode(data, KnownSchema("AVRO", form.schema))


def stored(kind, value):
    return store_codec(kind).decode(store_codec(kind).encode(value))


JSON = [plain, with_json_schema]
TOPICS = [*JSON, with_avro]
