"""Typed records that a release has written are read as they were sent, and are still written in the same way."""

import json

import jsonschema
import pydantic
import pytest

from ottla.client.schemas.avro import AvroFormat
from ottla.client.schemas.codec import KnownSchema
from ottla.client.schemas.json_schema import JsonFormat
from ottla.client.serializers import codec_for
from ottla.streams.state.codecs import store_codec
from tests.released.releases import TYPED_RECORDS as RELEASED
from tests.released.typed_records import VALUES, written

pytestmark = pytest.mark.skipif(
    "serialize_by_alias" not in pydantic.ConfigDict.__annotations__, reason="the records are of pydantic 2.11 or later"
)


@pytest.mark.parametrize("name", VALUES)
@pytest.mark.parametrize("release", RELEASED)
def test_what_was_written_is_read_as_it_was_sent(release, name):
    (kind, value), old = VALUES[name], RELEASED[release][name]
    readers = {
        "plain": codec_for(kind).decode,
        "store": store_codec(kind).decode,
        "key": store_codec(kind, "key").decode,
        "json": lambda data: JsonFormat(kind, "").decode(data, KnownSchema("JSON", old["json schema"])),
        "avro": lambda data: AvroFormat(kind, "").decode(data, KnownSchema("AVRO", old["avro schema"])),
    }
    assert readers.keys() & old.keys()
    for form in readers.keys() & old.keys():
        assert readers[form](old[form].encode("latin-1")) == value, form


@pytest.mark.parametrize("name", VALUES)
@pytest.mark.parametrize("release", RELEASED)
def test_readers_get_the_same_bytes_and_stores_find_their_keys(release, name):
    old, new = RELEASED[release][name], written(*VALUES[name])
    for form in {"plain", "key", "json", "avro", "avro schema"} & old.keys():
        assert new[form] == old[form], form


@pytest.mark.parametrize(
    ("release", "name"),
    [(release, name) for release in RELEASED for name, old in RELEASED[release].items() if "json" in old],
)
def test_a_json_schema_changes_only_if_it_did_not_describe_the_records(release, name):
    old, form = RELEASED[release][name], JsonFormat(VALUES[name][0], "")
    record = json.loads(old["json"])
    jsonschema.validate(record, json.loads(form.schema))
    if form.schema != old["json schema"]:
        assert form.former_schema == old["json schema"]
        assert name == "Swapped" or not jsonschema.Draft202012Validator(json.loads(old["json schema"])).is_valid(record)
