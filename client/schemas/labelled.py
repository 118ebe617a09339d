"""A codec that converts records to JSON as ``Readable`` does, and notes the schema of each key and value."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from ottla.common.tasks import wait_at_most
from ottla.protocol.schemas import MAGIC, id_in

from ..errors import OttlaError
from ..records import ConsumerRecord
from ..serializers import ClusterCodec, Codec, FunctionCodec, NeedsCluster
from .readable import LEARN_S
from .topic_formats import PARTS, Part, SchemaLabel, SchemaLabels, TopicFormats


class HasLabel:
    """A key or value with the label of its schema. That is None if it lacks one in a topic that has a schema."""

    label: SchemaLabel | None


class _LabelledBytes(bytes, HasLabel):
    pass


def labelled(data: bytes, label: SchemaLabel | None, *, has_schema: bool) -> bytes:
    """Attach a label to data. In a topic without a schema, data that only begins like a schema id gets none."""
    if not has_schema and (label is None or label.error):
        return data
    found = _LabelledBytes(data)
    found.label = label
    return found


def schema_fields(record: ConsumerRecord[Any, Any]) -> dict[str, Any]:
    """Return the fields ``key_schema`` and ``value_schema`` of a record's JSON, as far as it has them."""
    if not isinstance(record.key, HasLabel) and not isinstance(record.value, HasLabel):
        return {}
    return {
        f"{part}_schema": None if data.label is None else data.label.document()
        for part, data in zip(PARTS, (record.key, record.value), strict=True)
        if isinstance(data, HasLabel)
    }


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
        decoded, label = self._labels.decode(data, self._part)
        return labelled(data if self._is_raw else decoded, label, has_schema=self._has_schema)
