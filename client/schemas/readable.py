"""Makes records human-readable: those with a schema are converted to JSON, and all others stay unchanged."""

import json
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

import msgspec

from ottla.common.extras import missing_extra
from ottla.common.non_finite import encode_json
from ottla.common.tasks import wait_at_most
from ottla.protocol.schemas import PREFIX_SIZE, id_in

from ..cluster.metadata import Cluster
from ..errors import ConfigError, OttlaError
from ..serializers import ClusterCodec, Codec, FunctionCodec, NeedsCluster
from .codec import KnownSchema, SchemaCache, schema_ids

LEARN_S = 5.0
"""Records are shown as they are if the registry does not respond within this time."""
LONG_BYTES = 8
"""Kafka's LongSerializer writes 8 bytes, which often begin like a schema id."""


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
        return ReadableCodec(SchemaCache(cluster), what, with_branches=self._with_branches)


class ReadableCodec(ClusterCodec[bytes]):
    """A read-only codec that converts Avro, Protobuf and JSON Schema records to plain JSON."""

    def __init__(self, registry: SchemaCache, what: str, *, with_branches: bool = False) -> None:
        self._registry, self._is_key, self._with_branches = registry, what == "key", with_branches
        self._topic = ""

    def for_topic(self, topic: str) -> Any:
        raise NotImplementedError("this codec only reads")

    async def learn(self, contents: Iterable[bytes | None], topic: str = "") -> bool:
        """Fetch the schemas of these keys or values, ignoring failures. Returns whether any has a known schema."""
        ids, self._topic = schema_ids(list(contents)), topic
        learn = self._registry.learn_keys if self._is_key else self._registry.learn
        with suppress(OttlaError):
            await wait_at_most(LEARN_S, learn(ids, topic))
        return any(self._registry.schema(each) is not None for each in ids)

    def decode(self, data: bytes, /) -> bytes:
        """Convert a key or value of the batch that ``learn`` has seen last."""
        may_be_long = self._is_key and len(data) == LONG_BYTES
        schema = partial(self._registry.key_schema, self._topic) if may_be_long else self._registry.schema
        with suppress(ConfigError):
            return readable(data, schema, with_branches=self._with_branches)
        return data


def readable(data: bytes, schema: Callable[[int], KnownSchema | None], **form: bool) -> bytes:
    """Convert a key or value that has a schema id to JSON. Other or undecodable data is returned unchanged.

    ``form`` has the options of ``shown``. Raises ConfigError if the library of its format is missing.
    """
    if (schema_id := id_in(data)) is None or (written := schema(schema_id)) is None:
        return data
    try:
        return shown(data[PREFIX_SIZE:], written, **form)
    except ModuleNotFoundError as error:
        raise missing_extra(f"the module {error.name}", written.kind.lower()) from error
    except Exception:  # foreign bytes that happen to begin like a record with a schema
        return data


@lru_cache(maxsize=1_000)
def _avro_reader(text: str, with_branches: bool, with_uuid_text: bool, as_name: bool) -> Callable[[bytes], Any]:
    from .avro import exact_reader
    from .avro_branches import branch_reader, with_uuids_as_text
    from .avro_connect import with_connect_texts

    text = text if as_name else with_connect_texts(text)
    read = branch_reader(text) if with_branches else None
    return read or exact_reader(json.loads(with_uuids_as_text(text) if with_uuid_text else text))


def shown(
    content: bytes,
    written: KnownSchema,
    *,
    with_defaults: bool = False,
    with_branches: bool = False,
    with_uuid_text: bool = False,
    as_name: bool = False,
) -> bytes:
    """Convert the bytes that follow a record's schema id to JSON. Raises an error if they cannot be decoded.

    ``with_defaults`` includes the fields that Protobuf omits because they have their default value. ``with_branches``
    names the branch of an Avro union wherever the bare value would be written back to another branch. With it or
    with ``with_uuid_text``, an Avro UUID keeps its stored text. Otherwise it is normalized, as sinks have stored it.
    ``as_name`` is for a key that names a sink's document, and so must never change: Debezium's times stay numbers.
    """
    if written.kind == "AVRO":
        return encode_json(_avro_reader(written.text, with_branches, with_uuid_text, as_name)(content))
    if written.kind == "PROTOBUF":
        from .protobuf_json import shown as shown_message

        return shown_message(content, written, with_defaults=with_defaults)
    msgspec.json.decode(content)
    return content
