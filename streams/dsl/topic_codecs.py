"""Codecs of topics whose records have schemas: ``app.stream("orders", value=ottla.Avro(Order))``.

The steps of a task cannot wait for the schema registry. So a worker fetches the schemas of input records before the
steps get them, and the schemas of its output topics at its start. Stores and internal topics encode the same objects
without schemas. So do the topics of tests, which have no cluster.
"""

import asyncio
from collections.abc import Container, Iterable
from contextlib import suppress
from typing import Any, TypeVar

from ottla.client import Client, Codec, OttlaError
from ottla.client.spi.records import ClusterCodec, JsonCodec, NeedsCluster, TypeExpression, codec_for, union_classes
from ottla.client.spi.schemas import BoundCodec, record_format

from ..rows import InputBatch
from ..state.codecs import exact, format_of
from ..state.own_bytes import AvroStoreCodec, OwnBytes

T = TypeVar("T")
TopicKind = TypeExpression[T] | Codec[T] | NeedsCluster[T]
"""The type or codec that an application gives for the keys or values of a topic."""


class TopicCodec:
    """The schema codec for the keys or values of one topic.

    ``plain`` encodes the same objects without the schema registry, for tests, and ``stored`` does so for stores.
    """

    def __init__(self, kind: NeedsCluster[Any], topic: str, what: str) -> None:
        self.plain = kind.plain
        self.topic = topic
        self.what = what
        self._kind = kind
        form = record_format(kind)
        stored = AvroStoreCodec(form) if form and form.kind == "AVRO" and what == "value" else exact(self.plain, what)
        assert stored is not None
        self.stored: Codec[Any] = stored
        self._bound: ClusterCodec[Any] | None = None

    def open(self, client: Client) -> None:
        """Bind the codec to the schema registry of the client's cluster. Until then it uses ``plain``."""
        self._bound = self._kind.bound(client.cluster, self.what)

    async def learn(self, contents: Iterable[bytes | None]) -> None:
        """Fetch the schemas of these keys or values. Raises OttlaError."""
        if self._bound is not None:
            await self._bound.learn(contents, self.topic)

    async def learn_newest(self) -> None:
        """Prefetch the topic's newest schema, which is used to encode ``dict`` keys or values.

        A dict that violates the schema then fails in its step, where ``on_error`` applies, and not in the producer.
        If the fetch fails, the producer tries again for the first record, and reports the error.
        """
        if isinstance(self._bound, BoundCodec):
            with suppress(OttlaError):
                await self._bound.for_topic(self.topic).schema()

    def encode(self, given: Any, /) -> bytes:
        """Encode a key or value. If the schema has no id yet, the producer waits for the id and adds it."""
        codec: Codec[Any] = self.plain if self._bound is None else self._bound.for_topic(self.topic)
        return codec.encode(given)

    def decode(self, data: bytes, /) -> Any:
        return self.plain.decode(data) if self._bound is None else self._bound.decode(data)

    def entry_of(self, value: Any, data: bytes) -> bytes:
        """Return bytes for ``stored`` that have all fields of the record ``data``, whose decoded form is ``value``."""
        if self._bound is None:
            return data
        if isinstance(self._bound, BoundCodec):
            if isinstance(self.stored, AvroStoreCodec):
                return self.stored.entry_of(value, *self._bound.split(data))
            if self._bound.form.kind == "JSON" and self._bound.form.record is not None:
                return self._bound.split(data)[0]
        return self.stored.encode(value)


def codec_of_topic(given: Any, topic: str, what: str) -> Codec[Any] | None:
    """Return the codec for a topic's keys or values, or None for bytes. Raises ConfigError."""
    return TopicCodec(given, topic, what) if isinstance(given, NeedsCluster) else codec_for(given, what)


def without_schema(codec: Codec[Any] | None) -> Codec[Any] | None:
    """Return the ``plain`` codec of a TopicCodec, which needs no schema registry. Other codecs stay as they are."""
    return codec.plain if isinstance(codec, TopicCodec) else codec


def encoded_for_test(codecs: Iterable[Codec[Any] | None], topic: str, what: str, given: Any) -> Any:
    """Encode a test's key or value if the topic's type is a union of classes. Return anything else unchanged.

    The union's codec may have to record which class the object has.
    """
    for codec in codecs:
        if isinstance(codec, TopicCodec) and (codec.topic, codec.what) == (topic, what):
            classes = union_classes(codec.plain.kind) if isinstance(codec.plain, JsonCodec) else []
            if isinstance(given, tuple(classes)):
                return codec.plain.encode(given)
    return given


def for_stores(codec: Codec[Any] | None, what: str) -> Codec[Any] | None:
    """Convert a topic's codec to a state store codec, which needs no schema registry and preserves types exactly."""
    return codec.stored if isinstance(codec, TopicCodec) else exact(codec, what)


def own_bytes_of(codec: Codec[Any] | None, stored: Codec[Any] | None, *, may_differ: bool) -> OwnBytes | None:
    """Return how a table keeps the values of a topic with ``codec``, or None if they have no fields, as numbers."""
    if stored is None or format_of(stored) not in ("JSON", ""):
        return None
    return OwnBytes(stored, codec.entry_of if isinstance(codec, TopicCodec) else lambda _, data: data, may_differ)


async def open_codecs(codecs: Iterable[Codec[Any] | None], outputs: Container[str], client: Client) -> list[TopicCodec]:
    """Bind each TopicCodec to the registry, fetch the newest schemas of ``outputs``, and return the bound codecs."""
    found = [codec for codec in codecs if isinstance(codec, TopicCodec)]
    for codec in found:
        codec.open(client)
    await asyncio.gather(*(codec.learn_newest() for codec in found if codec.topic in outputs))
    return found


async def learn(codecs: Iterable[TopicCodec], batches: Iterable[InputBatch]) -> None:
    """Have the codecs fetch the schemas that they need to decode ``batches``. Raises OttlaError."""
    for batch in batches:
        for codec in codecs:
            if codec.topic == batch.topic:
                await codec.learn(batch.keys if codec.what == "key" else batch.values)
