"""A codec that converts records to JSON as ``Readable`` does, and notes the schema of each key and value."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from ottla.common.tasks import wait_at_most
from ottla.protocol.json_text import is_document
from ottla.protocol.schemas import HEADERS, MAGIC, guid_in, id_in

from ..errors import OttlaError
from ..records import ConsumerRecord
from ..serializers import ClusterCodec, Codec, FunctionCodec, NeedsCluster
from .readable import LEARN_S
from .topic_formats import PARTS, Part, SchemaLabel, SchemaLabels, TopicFormats


class HeaderLabel(NamedTuple):
    """The label of data whose schema is named in a header. It is not decoded, so unless it is JSON, it is binary."""

    guid: str
    header: str
    is_binary: bool

    def document(self) -> dict[str, Any]:
        return {"guid": self.guid, "error": f"data whose schema is named in the header {self.header} is not decoded"}


class HasLabel:
    """A key or value with the label of its schema. That is None if it lacks one in a topic that has a schema."""

    label: SchemaLabel | HeaderLabel | None


class _LabelledBytes(bytes, HasLabel):
    stored: bytes


def labelled(data: bytes, label: SchemaLabel | None, *, stored: bytes, has_schema: bool) -> bytes:
    """Attach a label to the shown form of ``stored``.

    In a topic without a schema, data that only begins like a schema id gets none.
    """
    if not has_schema and (label is None or label.error):
        return data
    found = _LabelledBytes(data)
    found.label, found.stored = label, stored
    return found


def with_header_labels(record: ConsumerRecord[Any, Any]) -> ConsumerRecord[Any, Any]:
    """Label the key and the value whose schema a header names. A codec cannot, since it does not see the headers.

    They get their stored bytes back, which a codec has decoded if they happen to begin like a schema id.
    """
    if not record.headers:
        return record
    for part, data in zip(PARTS, (record.key, record.value), strict=True):
        if data is None or isinstance(getattr(data, "label", None), HeaderLabel):
            continue
        if (guid := guid_in(record.headers, part)) is not None:
            found = _LabelledBytes(getattr(data, "stored", data))
            found.label = HeaderLabel(str(guid), HEADERS[part], not is_document(found))
            record = record._replace(key=found) if part == "key" else record._replace(value=found)
    return record


def is_binary(data: bytes | None) -> bool:
    """Return whether data must not be shown as text even if it is valid UTF-8, since an edit would corrupt it."""
    label = getattr(data, "label", None)
    return isinstance(label, HeaderLabel) and label.is_binary


def schema_fields(record: ConsumerRecord[Any, Any]) -> dict[str, Any]:
    """Return the fields ``key_schema`` and ``value_schema`` of a record's JSON, as far as it has them."""
    fields = {}
    for name, data in (("key_schema", record.key), ("value_schema", record.value)):
        if isinstance(data, HasLabel):
            fields[name] = None if data.label is None else data.label.document()
    return fields


class Labelled(NeedsCluster[bytes]):
    """The codec for ``key`` and ``value`` of a consumer. With ``is_raw``, the data stays as it is stored."""

    def __init__(self, formats: TopicFormats, *, is_raw: bool = False) -> None:
        self._formats = formats
        self._is_raw = is_raw

    @property
    def plain(self) -> Codec[bytes]:
        return FunctionCodec(bytes, bytes)

    def bound(self, cluster: Any, what: str) -> "LabellingCodec":
        return LabellingCodec(self._formats, cluster, "key" if what == "key" else "value", self._is_raw)


class LabellingCodec(ClusterCodec[bytes]):
    """Decodes the batch that ``learn`` has seen last, which is the order in which a consumer calls them."""

    def __init__(self, formats: TopicFormats, cluster: Any, part: Part, is_raw: bool) -> None:
        self._formats = formats
        self._cluster = cluster
        self._part = part
        self._is_raw = is_raw
        self._topics: dict[str, SchemaLabels] = {}  # not shared, so that each read is authorized by the registry
        self._labels = SchemaLabels(cluster, "")
        self._has_schema = False

    def for_topic(self, topic: str) -> Any:
        raise NotImplementedError("this codec only reads")

    async def learn(self, contents: Iterable[bytes | None], topic: str = "") -> bool:
        """Fetch the schemas of these keys or values, ignoring failures. Returns whether any may get a label."""
        present = [data for data in contents if data is not None]
        ids = {id_in(data) or 0 for data in present if data and data[0] == MAGIC}
        if topic not in self._topics:
            self._topics[topic] = SchemaLabels(self._cluster, topic)
        self._labels = labels = self._topics[topic]
        if ids := ids - {0}:
            with suppress(OttlaError):
                await wait_at_most(LEARN_S, labels.learn(ids))
        self._has_schema = any(labels.schemas.schema(each) is not None for each in ids) and all(map(id_in, present))
        if present and not self._has_schema and not topic.startswith("__"):
            self._has_schema = (await self._formats.for_display(topic)).of(self._part).has_schema
        return self._has_schema or bool(ids)

    def decode(self, data: bytes, /) -> bytes:
        if not self._has_schema and data[:1] != b"\0":
            return data
        decoded, label = self._labels.decode(data, self._part)
        return labelled(data if self._is_raw else decoded, label, stored=data, has_schema=self._has_schema)
