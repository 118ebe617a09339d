"""The codec of a producer or consumer whose records have schemas.

A producer with a record class encodes each record at once, so that errors are raised at once. Until the registry has
returned the schema id, records wait, keeping their order; without a class, they are encoded only then. A consumer
fetches the schemas of a batch before it decodes the batch.
"""

import asyncio
import copy
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Literal, NamedTuple, TypeVar

from ottla.log.batch.varints import decode_varint
from ottla.protocol.message import pieces
from ottla.protocol.schemas import MAGIC, PREFIX_SIZE, context_of, id_in, in_context, prefix_of, without_context

from ..administration.schemas import SchemaIncompatible, SchemaNotFound, ask_registry
from ..cluster.metadata import UNCHECKED_MIN, Cluster
from ..cluster.moves import Move, SiteListener
from ..errors import ConfigError, NotAuthorized
from ..serializers import ClusterCodec, Codec, NeedsCluster, UnencodableRecord, Unframed

log = logging.getLogger("ottla.client")

# --- schema cache -----------------------------------------------------------------------------------------------------
# The schemas that a producer or consumer has learnt from the cluster's registry.

TYPE_DEFAULT = "AVRO"
NOT_FOUND = 40403
LOOKUPS_MAX = 50
"""The most schemas that are requested concurrently."""


class KnownSchema(NamedTuple):
    """A schema from the registry. ``kind`` is "AVRO", "JSON" or "PROTOBUF".

    An Avro ``text`` has its references resolved. A Protobuf ``text`` is a file descriptor in Base64.

    ``others`` has the names and texts of the schemas that a JSON or Protobuf schema refers to, dependencies first.
    """

    kind: str
    text: str
    others: tuple[tuple[str, str], ...] = ()


class Reference(NamedTuple):
    """Another schema that a schema uses under ``name``."""

    name: str
    subject: str
    version: int


def is_foreign(versions: Iterable[Mapping[str, Any]], topic: str) -> bool:
    """Return whether a schema with these versions belongs only to other topics, and so to no key of ``topic``.

    A subject that is named after a record, and not after a topic, may belong to any.
    """
    subjects = {without_context(each["subject"]) for each in versions}
    return bool(subjects) and f"{topic}-key" not in subjects and all(it.endswith(("-key", "-value")) for it in subjects)


async def _exists(cluster: Cluster, topic: str, schema_id: int) -> bool:
    try:
        await ask_registry(cluster, "GET", "schemas", "ids", str(schema_id), query={"topic": topic})
    except SchemaNotFound:
        return False
    return True


class SchemaCache:
    """A cache of the registry's schemas. An id is immutable, so each is fetched once. "Not found" is never cached.

    An id that has different schemas in several of the registry's contexts is fetched once for each topic. If two topics
    get different schemas, the cache has none for the id, since decoding goes by the id alone.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._known: dict[int, KnownSchema] = {}
        self._colliding: dict[int, set[str]] = {}  # the topics for which such an id was fetched
        self._conflicts: dict[int, str] = {}
        self._doubted: set[int] = set()  # a failover may have lost these ids, and the successor uses them again
        self._of_keys: set[tuple[str, int]] = set()  # the ids that the keys of each topic can have

    def listen(self, listener: SiteListener) -> None:
        self._cluster.succession.listen(listener)

    def site_changed(self, move: Move | None) -> None:
        if move is not None and not move.is_lossless:
            self._doubted, self._of_keys = set(self._known), set()

    def schema(self, schema_id: int) -> KnownSchema | None:
        return self._known.get(schema_id)

    def key_schema(self, topic: str, schema_id: int) -> KnownSchema | None:
        """Return a schema that ``learn_keys`` has found to be one of the topic's keys."""
        return self._known.get(schema_id) if (topic, schema_id) in self._of_keys else None

    def note_written(self, topic: str, schema_id: int) -> None:
        """Note that records of a topic get this id, so that producers refuse them if a failover loses it."""
        self._cluster.schema_ids.note(topic, schema_id, partial(_exists, self._cluster, topic, schema_id))

    def knows_topic(self, topic: str) -> bool:
        return self._cluster.known_topic(topic) is not None

    def why_unknown(self, schema_id: int) -> str:
        """Return why an id has no cached schema, as the end of an error message such as "is not in the registry"."""
        return self._conflicts.get(schema_id, "is not in the registry")

    async def learn(self, ids: Iterable[int], topic: str = "") -> None:
        """Fetch the schemas that are not known yet. Those that do not exist stay unknown. Raises OttlaError.

        The ids are from records of ``topic``, whose subjects select the registry's schema context.
        """
        for some in pieces([schema_id for schema_id in ids if self.lacks(schema_id, topic)], LOOKUPS_MAX):
            await asyncio.gather(*(self._learn(schema_id, topic) for schema_id in some))

    async def learn_keys(self, ids: Iterable[int], topic: str) -> None:
        """Fetch the schemas that the keys of a topic seem to have, and find out which they can have. Raises OttlaError.

        Other binary keys, such as those of Kafka's LongSerializer, often begin like the id of another topic's schema.
        """
        new = [each for each in ids if (topic, each) not in self._of_keys]
        with suppress(NotAuthorized):  # whoever may read a topic may see its own subjects
            await self.learn(new, topic)
        for schema_id in new:
            if schema_id in self._known and not is_foreign(await self.versions(schema_id), topic):
                self._of_keys.add((topic, schema_id))

    async def versions(self, schema_id: int) -> list[dict[str, Any]]:
        """Return the subjects and versions of a schema that the user may see. Raises OttlaError."""
        with suppress(SchemaNotFound, NotAuthorized):  # as for a schema of another context
            path = ("schemas", "ids", str(schema_id), "versions")
            return list(await ask_registry(self._cluster, "GET", *path, query={"deleted": "true"}))
        return []

    def lacks(self, schema_id: int, topic: str) -> bool:
        if schema_id in self._colliding:
            return topic not in self._colliding[schema_id]
        return schema_id not in self._known or schema_id in self._doubted

    async def _learn(self, schema_id: int, topic: str) -> None:
        self.listen(self)
        try:
            schema, document = await self._fetch(schema_id, {"topic": topic} if topic else {})
        except SchemaNotFound:
            if schema_id in self._colliding:
                self._conflict(schema_id, topic)
            elif schema_id in self._doubted:
                self._known.pop(schema_id, None)
            return
        self._doubted.discard(schema_id)
        if document.get("collides"):
            self._colliding.setdefault(schema_id, set()).add(topic)
        if document.get("ambiguous"):
            remedy = f"import its schema with this id under a subject {topic}-NAME, in one context only"
            self._conflict(schema_id, topic, f"differs between contexts, and {topic} selects none; {remedy}")
        if schema_id not in self._conflicts:
            if schema_id in self._colliding and self._known.get(schema_id, schema) != schema:
                self._conflict(schema_id, topic)
            else:
                self._known[schema_id] = schema

    def _conflict(self, schema_id: int, topic: str, reason: str = "") -> None:
        """Mark a schema id as undecodable. The default reason is that it has different schemas in different topics."""
        self._known.pop(schema_id, None)
        self._colliding[schema_id].add(topic)
        topics = ", ".join(sorted(self._colliding[schema_id]))
        self._conflicts[schema_id] = reason or f"differs between the contexts of {topics}; read these topics separately"
        log.warning("Records are not decoded: schema %d %s.", schema_id, self._conflicts[schema_id])

    async def _fetch(self, schema_id: int, query: dict[str, str]) -> tuple[KnownSchema, dict[str, Any]]:
        """Return a schema, and the registry's document about it. Raises SchemaNotFound or another OttlaError."""
        path = ("schemas", "ids", str(schema_id))
        found = await ask_registry(self._cluster, "GET", *path, query=query)
        kind = found.get("schemaType", TYPE_DEFAULT)
        others: tuple[tuple[str, str], ...] = ()
        if kind == "PROTOBUF" or found.get("references"):
            shape = {"format": "serialized" if kind == "PROTOBUF" else "resolved"}
            found = await ask_registry(self._cluster, "GET", *path, query=query | shape)
        if kind != "AVRO":
            context = found.get("context") or context_of(query.get("subject", ""))
            files = [file async for file in self._imported(context, found.get("references", ()))]
            others = tuple(dict.fromkeys(files))
        return KnownSchema(kind, found["schema"], others), found

    async def _imported(self, context: str, references: Iterable[dict[str, Any]]) -> AsyncIterator[tuple[str, str]]:
        for each in references:
            subject = in_context(context, each["subject"])
            path = ("subjects", subject, "versions", str(each["version"]))
            found = await ask_registry(self._cluster, "GET", *path, query={"format": "serialized", "deleted": "true"})
            async for file in self._imported(context_of(subject), found.get("references", ())):
                yield file
            yield each["name"], found["schema"]

    async def id_of(
        self, subject: str, kind: str, text: str, *, register: bool, references: Sequence[Reference] = ()
    ) -> int:
        """Return the id of a schema in a subject. With ``register``, register it if it is new. Raises OttlaError."""
        return int((await self._found(subject, kind, text, register, references))["id"])

    async def refer_to(
        self, name: str, kind: str, text: str, references: Sequence[Reference], *, register: bool
    ) -> Reference:
        """Return a reference to a schema in the subject ``name``. Raises OttlaError."""
        if register:
            await self._found(name, kind, text, register=True, references=references)
        found = await self._found(name, kind, text, register=False, references=references)
        return Reference(name, name, int(found["version"]))

    async def _found(
        self, subject: str, kind: str, text: str, register: bool, references: Sequence[Reference]
    ) -> dict[str, Any]:
        body = {"schema": text, "schemaType": kind, "references": [each._asdict() for each in references]}
        path = ("subjects", subject, "versions") if register else ("subjects", subject)
        found: dict[str, Any] = await ask_registry(self._cluster, "POST", *path, body=body)
        return found

    async def newest(self, subject: str) -> tuple[int, KnownSchema]:
        """Return the newest version's id and schema. Raises SchemaNotFound or another OttlaError."""
        found = await ask_registry(self._cluster, "GET", "subjects", subject, "versions", "latest")
        schema_id = int(found["id"])
        try:
            known, _ = await self._fetch(schema_id, {"subject": in_context(context_of(subject), "")})
        except SchemaNotFound:
            message = f"schema {schema_id} of {subject} was deleted."
            raise SchemaNotFound(message, "Try again.", 404, NOT_FOUND) from None
        return schema_id, known


# --- codec ------------------------------------------------------------------------------------------------------------

T = TypeVar("T")
Subject = Literal["topic", "record", "topic-record"] | Callable[[str, str], str]
"""How the subject is named: after the topic, the record, or both. A function gets the topic, and "key" or "value"."""


def read_message_indexes(data: bytes, position: int) -> tuple[tuple[int, ...], int]:
    """Return the indexes that locate a Protobuf record's message type in its schema, and the payload's start."""
    count, position = decode_varint(data, position)
    indexes = []
    for _ in range(count):
        index, position = decode_varint(data, position)
        indexes.append(index)
    return tuple(indexes) or (0,), position


class RecordFormatCodec[T](ABC):
    """The base of the Avro, JSON and Protobuf formats, which encode values without the schema id in front.

    ``name`` is the record's name. ``schema`` is None if no class was given, and the subject's newest one applies.

    ``record`` is the class of the records, or None. ``plain`` is a codec of the same objects without a schema.
    """

    kind: str
    name: str
    schema: str | None
    record: Any
    plain: Codec[T]
    former_schema: str | None = None
    """The schema that version 0.2.0 registered for the class, which may not describe its records."""

    async def references(self, registry: SchemaCache, *, register: bool) -> tuple[Reference, ...]:
        """Return the references to the schemas that this one imports. ``register`` adds those that are missing."""
        return ()

    @abstractmethod
    def encode(self, value: T, schema: str) -> bytes:
        """Encode a value with a schema. Raises TypeError or ValueError."""

    def encoder(self, schema: KnownSchema) -> Callable[[T], bytes]:
        """Return the function that encodes values with a schema. It raises TypeError or ValueError."""
        encode, text = self.encode, schema.text
        return lambda value: encode(value, text)

    @abstractmethod
    def decode(self, data: bytes, written: KnownSchema) -> T:
        """Decode a payload without its schema id. ``written`` is the writer's schema. Raises ValueError."""


class SchemaKind(NeedsCluster[T]):
    """The base of the codecs ``Avro``, ``Json`` and ``Protobuf``, which applications pass as ``key`` or ``value``."""

    def __init__(self, form: RecordFormatCodec[T], subject: Subject, *, register: bool) -> None:
        if subject not in ("topic", "record", "topic-record") and not callable(subject):
            raise ConfigError(
                f"subject is {subject!r:.100}.", hint='Give "topic", "record", "topic-record" or a function.'
            )
        if subject in ("record", "topic-record") and not form.name:
            raise ConfigError(f"subject is {subject!r}, but no class is given, and so no record has a name.")
        self._form = form
        self._subject = subject
        self._register = register and form.schema is not None

    @property
    def plain(self) -> Codec[T]:
        return self._form.plain

    def bound(self, cluster: Cluster, what: str) -> ClusterCodec[T]:
        return BoundCodec(
            SchemaCache(cluster), self._form, partial_subject(self._subject, self._form, what), self._register
        )


def record_format[T](kind: NeedsCluster[T]) -> RecordFormatCodec[T] | None:
    """Return the format of ``Avro``, ``Json`` or ``Protobuf``, or None for another codec."""
    return kind._form if isinstance(kind, SchemaKind) else None


def partial_subject(subject: Subject, form: RecordFormatCodec[Any], what: str) -> Callable[[str], str]:
    """Return a function from a topic to its subject, by the strategy ``subject``. ``what`` is "key" or "value"."""
    if callable(subject):
        return lambda topic: subject(topic, what)
    if subject == "topic":
        return lambda topic: f"{topic}-{what}"
    return lambda topic: form.name if subject == "record" else f"{topic}-{form.name}"


def _ids_in(contents: Iterable[bytes | None]) -> list[int]:
    ids = {data[1:PREFIX_SIZE] for data in contents if data}
    return [int.from_bytes(each, "big") for each in ids if len(each) == PREFIX_SIZE - 1]


class BoundCodec(ClusterCodec[T]):
    """A schema codec that is bound to a cluster's registry, for the keys or values of one producer or consumer."""

    def __init__(
        self,
        registry: SchemaCache,
        form: RecordFormatCodec[T],
        subject: Callable[[str], str],
        register: bool,
    ) -> None:
        self._registry = registry
        self.form = form
        self._subject = subject
        self._register = register
        self._topics: dict[str, SchemaTopicCodec[T]] = {}
        self._prune_at = UNCHECKED_MIN

    def for_topic(self, topic: str) -> "SchemaTopicCodec[T]":
        found = self._topics.get(topic)
        if found is None:
            if len(self._topics) >= self._prune_at:  # any thread may call this, so the dict is replaced
                self._topics = {
                    name: it for name, it in self._topics.copy().items() if self._registry.knows_topic(name)
                }
                self._prune_at = 2 * len(self._topics) + UNCHECKED_MIN
            found = self._topics[topic] = SchemaTopicCodec(
                self._registry, self.form, topic, self._subject(topic), self._register
            )
        return found

    async def learn(self, contents: Iterable[bytes | None], topic: str = "") -> bool:
        await self._registry.learn(_ids_in(contents), topic)
        return True

    def has_learnt(self, contents: Iterable[bytes | None], topic: str) -> bool:
        return not any(self._registry.lacks(each, topic) for each in _ids_in(contents))

    def decode(self, data: bytes, /) -> T:
        """Decode a key or value. ``learn`` must have fetched its schema before. Raises ValueError."""
        return self.form.decode(*self.split(data))

    def split(self, data: bytes) -> tuple[bytes, KnownSchema]:
        """Return the payload of a key or value, and its writer's schema. Raises ValueError."""
        schema_id = id_in(data)
        if schema_id is None:
            guess = "; it looks like plain JSON" if data[:1] in (b"{", b"[", b'"') else ""
            raise ValueError(f"it has no schema id{guess}")
        written = self._registry.schema(schema_id)
        if written is None:
            raise ValueError(f"its schema {schema_id} {self._registry.why_unknown(schema_id)}")
        if written.kind != self.form.kind:
            raise ValueError(f"its schema {schema_id} is of the type {written.kind}, not {self.form.kind}")
        return data[PREFIX_SIZE:], written


def _copied(value: Any) -> Any:
    """Return a deep copy of a value. Parts that cannot be copied, such as a memoryview, stay shared."""
    if isinstance(value, Mapping):
        return {name: _copied(part) for name, part in value.items()}
    try:
        return copy.deepcopy(value)
    except TypeError:
        return value


class SchemaTopicCodec[T]:
    """Encodes the keys or values of one topic, and prefixes each with the registry's id of its schema."""

    def __init__(
        self, registry: SchemaCache, form: RecordFormatCodec[T], topic: str, subject: str, register: bool
    ) -> None:
        self._registry = registry
        self._form = form
        self._topic = topic
        self._subject = subject
        self._register = register
        self._schema = form.schema
        self._by_newest: Callable[[T], bytes] | None = None  # for a form without a schema, once the id is known
        self._prefix = b""
        self._id_lookup: asyncio.Future[None] | None = None

    def site_changed(self, move: Move | None) -> None:
        """Look the id up again after a failover, which may have lost its registration."""
        if move is not None and not move.is_lossless:
            self._prefix = b""

    def encode(self, value: T, /) -> bytes:
        """Encode a key or value. Raises TypeError or ValueError.

        While the schema id is unknown, this returns an ``Unframed`` placeholder, which is completed later.
        """
        prefix = self._prefix  # the event loop's thread may reset it
        if prefix and self._by_newest is not None:
            return prefix + self._by_newest(value)
        if (schema := self._form.schema) is None:
            kept = _copied(value)  # the caller may change its object before the schema arrives
            return _unframed(b"", lambda: self._encoded_later(kept))
        content = self._form.encode(value, schema)
        return prefix + content if prefix else _unframed(content, lambda: self._framed(content))

    async def schema(self) -> str:
        """Return the text of the writer's schema. Without a record class, this fetches the subject's newest one."""
        if self._schema is None:
            await self._know_id()
        assert self._schema is not None
        return self._schema

    async def _framed(self, content: bytes) -> bytes:
        await self._know_id()
        return self._prefix + content

    async def _encoded_later(self, value: T) -> bytes:
        await self._know_id()
        assert self._by_newest is not None
        try:
            return self._prefix + self._by_newest(value)
        except (TypeError, ValueError) as error:
            raise UnencodableRecord(f"it does not fit the schema of {self._subject}: {error}.") from error

    async def _know_id(self) -> None:
        """Wait until the schema id is known. Concurrent callers share one lookup. Raises OttlaError."""
        while not self._prefix:
            if self._id_lookup is None:
                self._id_lookup = asyncio.ensure_future(self._look_up_id())
            try:
                await asyncio.shield(self._id_lookup)
            finally:
                if self._id_lookup is not None and self._id_lookup.done():
                    self._id_lookup = None

    async def _look_up_id(self) -> None:
        form = self._form
        self._registry.listen(self)
        if form.schema is None:
            schema_id, newest = await self._registry.newest(self._subject)
            if newest.kind != form.kind:
                raise ConfigError(
                    f"the newest schema of {self._subject} is of the type {newest.kind}, not {form.kind}."
                )
            self._by_newest, self._schema = form.encoder(newest), newest.text
        else:
            schema_id = await self._id_of(form.schema)
        self._registry.note_written(self._topic, schema_id)
        self._prefix = prefix_of(schema_id)

    async def _id_of(self, schema: str) -> int:
        """Return the id of ``schema`` in the subject. If the subject refuses it, try the format's ``former_schema``."""
        form, subject = self._form, self._subject
        references = await form.references(self._registry, register=self._register)
        try:
            return await self._registry.id_of(
                subject, form.kind, schema, register=self._register, references=references
            )
        except (SchemaIncompatible, SchemaNotFound) as refusal:
            if form.former_schema is None or form.former_schema == schema:
                raise
            try:
                schema_id = await self._registry.id_of(subject, form.kind, form.former_schema, register=False)
            except SchemaNotFound:
                raise refusal from None
        log.warning(
            "Records of %s keep schema %d, which describes what the class reads and not what it writes. To correct "
            "that, let a producer register its schema while the compatibility of %s is NONE.",
            *(form.name, schema_id, subject),
        )
        return schema_id


def _unframed(content: bytes, framed: Callable[[], Awaitable[bytes]]) -> Unframed:
    """Prefix ``content`` with a placeholder for the schema id. ``framed`` returns the final bytes later."""
    unframed = Unframed(bytes(PREFIX_SIZE) + content)
    unframed.framed = framed
    return unframed


def may_have_schemas(contents: Sequence[bytes | None]) -> bool:
    """Return whether any key or value begins with the magic byte that precedes a schema id.

    That byte is zero, so such data sorts first, and ``min`` finds it without a loop in Python.
    """
    return min(filter(None, contents), default=b"{")[0] == MAGIC


def schema_ids(contents: Sequence[bytes | None]) -> set[int]:
    """Return the schema ids with which these keys or values seem to begin. Other binary data may yield false ids."""
    if not may_have_schemas(contents):
        return set()
    found = {data[1:PREFIX_SIZE] for data in contents if data and data[0] == MAGIC and len(data) >= PREFIX_SIZE}
    return {number for each in found if 0 < (number := int.from_bytes(each)) < 1 << 31}
