"""Makes records human-readable: those with a schema are converted to JSON, and all others stay unchanged."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from ottla.common.non_finite import encode_json
from ottla.common.tasks import wait_at_most
from ottla.protocol.schemas import MAGIC, PREFIX_SIZE, id_in

from ..cluster.metadata import Cluster
from ..errors import OttlaError
from ..serializers import ClusterCodec, Codec, FunctionCodec, NeedsCluster
from .codec import KnownSchema, SchemaCache

LEARN_S = 5.0
"""Records are shown as they are if the registry does not respond within this time."""


class Readable(NeedsCluster[bytes]):
    """The codec that decodes records with a schema to JSON. Give it as ``key`` or ``value`` of a consumer.

    ``with_branches`` is for JSON that may be written again: see ``shown``.
    """

    def __init__(self, *, with_branches: bool = False) -> None:
        self._with_branches = with_branches

    @property
    def plain(self) -> Codec[bytes]:
        return FunctionCodec(bytes, bytes)

    def bound(self, cluster: Cluster, what: str) -> "ReadableCodec":
        return ReadableCodec(SchemaCache(cluster), with_branches=self._with_branches)


class JsonRow(NamedTuple):
    """A key or value as JSON for a table. ``blobs`` names its bytes fields, ``unset`` its unset Protobuf fields."""

    data: bytes | None
    blobs: Sequence[str] = ()
    unset: Sequence[str] = ()


class ReadableCodec(ClusterCodec[bytes]):
    """A read-only codec that converts Avro, Protobuf and JSON Schema records to plain JSON."""

    def __init__(self, registry: SchemaCache, *, with_branches: bool = False) -> None:
        self._with_branches = with_branches
        self._registry = registry

    def for_topic(self, topic: str) -> Any:
        raise NotImplementedError("this codec only reads")

    async def learn(self, contents: Iterable[bytes | None], topic: str = "") -> bool:
        """Fetch the schemas of these keys or values, ignoring failures. Returns whether any has a known schema."""
        found = {data[1:PREFIX_SIZE] for data in contents if data and data[0] == MAGIC and len(data) >= PREFIX_SIZE}
        ids = [int.from_bytes(each, "big") for each in found]
        with suppress(OttlaError):
            await wait_at_most(LEARN_S, self._registry.learn(ids, topic))
        return any(self._registry.schema(each) is not None for each in ids)

    def decode(self, data: bytes, /) -> bytes:
        """Convert a key or value that has a schema id to JSON. Other or undecodable data is returned unchanged."""
        schema_id = id_in(data)
        written = None if schema_id is None else self._registry.schema(schema_id)
        if written is None:
            return data
        try:
            return shown(data[PREFIX_SIZE:], written, with_branches=self._with_branches)
        except Exception:  # foreign bytes that happen to begin like a record with a schema
            return data

    def row(self, data: bytes | None) -> JsonRow:
        """Convert a key or value to JSON for a table row, including Protobuf fields that have their default value."""
        schema_id = None if data is None else id_in(data)
        written = None if schema_id is None else self._registry.schema(schema_id)
        if data is None or written is None:
            return JsonRow(data)
        try:
            return _row(data[PREFIX_SIZE:], written)
        except Exception:  # as in decode
            return JsonRow(data)


def _row(content: bytes, written: KnownSchema) -> JsonRow:
    if written.kind == "PROTOBUF":
        from .protobuf_json import shown_row

        return JsonRow(*shown_row(content, written))
    if written.kind != "AVRO":
        return JsonRow(shown(content, written))
    from .avro import AvroFormat

    found = AvroFormat(None, "").decode(content, written)
    if not isinstance(found, dict):
        return JsonRow(encode_json(found))
    return JsonRow(encode_json(found), [name for name, value in found.items() if isinstance(value, bytes)])


def shown(
    content: bytes,
    written: KnownSchema,
    *,
    with_defaults: bool = False,
    with_branches: bool = False,
    with_uuid_text: bool = False,
) -> bytes:
    """Convert the bytes that follow a record's schema id to JSON. Raises an error if they cannot be decoded.

    ``with_defaults`` includes the fields that Protobuf omits because they have their default value. ``with_branches``
    names the branch of an Avro union wherever the bare value would be written back to another branch. With it or
    with ``with_uuid_text``, an Avro UUID keeps its stored text. Otherwise it is normalized, as sinks have stored it.
    """
    if written.kind == "AVRO":
        from .avro import AvroFormat
        from .avro_branches import branch_reader, with_uuids_as_text

        read = branch_reader(written.text) if with_branches else None
        if with_uuid_text:
            written = KnownSchema("AVRO", with_uuids_as_text(written.text))
        return encode_json(AvroFormat(None, "").decode(content, written) if read is None else read(content))
    if written.kind == "PROTOBUF":
        from .protobuf_json import shown as shown_message

        return shown_message(content, written, with_defaults=with_defaults)
    msgspec.json.decode(content)
    return content
