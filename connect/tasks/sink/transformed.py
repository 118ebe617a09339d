"""Applies a sink's transforms to a batch, and relates the results to the records that were read."""

import logging
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from itertools import groupby, islice
from typing import Any

from ottla.client.spi.schemas import ADDED_HEADERS, as_json

from ...connector import Sink
from ...model import Bad, Batch, Columns, DestinationError, Headers, Origin, Record
from ...typed_sink import TypedSink
from ..encoding import field_values, json_fields
from ..record_lists import CHUNK_RECORDS, RecordLists, equal_rows, taken
from ..transforms import Chain, Errors, Failure, Transform, as_bad

log = logging.getLogger("ottla.connect")

FATAL = (OSError, DestinationError)
"""The errors of a system that a transform calls. No record is at fault."""
Chunk = tuple[RecordLists, RecordLists]
"""Some records that were read, and the encoded records that are derived from them."""


class _LazyRecords(Sequence[Record]):
    def __init__(self, count: int, create: Callable[[], list[Record]]) -> None:
        self._count, self._create = count, create

    @cached_property
    def _records(self) -> list[Record]:
        return self._create()

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, index: Any) -> Any:
        return self._records[index]

    def __iter__(self) -> Iterator[Record]:
        return iter(self._records)


class TransformedBatch(Batch):
    """The result of a sink's transforms. Like a consumed batch, it creates Record objects only on demand."""

    def __init__(self, read: Batch, chunks: Sequence[Chunk]) -> None:
        super().__init__()
        self.read, self._chunks, self._records = read, chunks, None
        self.origins = _LazyRecords(sum(derived.size for _, derived in chunks), lambda: _origins(read, chunks))

    def __len__(self) -> int:
        return len(self.origins)

    @property
    def columns(self) -> Sequence[Columns]:
        if self._columns is None:
            found: dict[tuple[str, int], list[list[Any]]] = defaultdict(lambda: [[], [], [], [], []])
            for _, derived in self._chunks:
                fields = _or_zero(derived.offsets), _or_zero(derived.timestamps_ms), derived.keys, derived.values
                groups = equal_rows([derived.topics, _or_zero(derived.partitions)], range(derived.size))
                for (topic, partition), indexes in groups.items():
                    for column, items in zip(found[topic, partition], (*fields, derived.headers), strict=True):
                        column += taken(items, indexes)
            self._columns = [Columns(topic, partition, *lists) for (topic, partition), lists in found.items()]
        return self._columns

    def _materialized(self) -> list[Record]:
        if self._records is None:
            self._records = []
            for given, derived in self._chunks:
                self._records += map(Record, *derived[:8], _coordinates(given, derived.inputs))
        return self._records

    @cached_property
    def _topics(self) -> set[str]:
        return {topic for topic, _ in self.ends}

    @cached_property
    def _inputs(self) -> dict[tuple[str, int], dict[str, set[int]]]:
        """The offsets in each partition of ``columns``, by the topic from which their records were read."""
        found: dict[tuple[str, int], dict[str, set[int]]] = defaultdict(lambda: defaultdict(set))
        for given, derived in self._chunks:
            routes: list[Sequence[Any]] = [derived.topics, derived.partitions, taken(given.topics, derived.inputs)]
            for (topic, partition, read), offsets in equal_rows(routes, _or_zero(derived.offsets)).items():
                found[topic, partition or 0][read].update(offsets)
        return found

    def input_topics(self, records: Columns) -> list[str]:
        """Return the topics from which a part of one of the ``columns`` was read."""
        if len(self._topics) == 1:
            return list(self._topics)
        inputs = self._inputs[records.topic, records.partition]
        return [topic for topic, offsets in inputs.items() if not offsets.isdisjoint(records.offsets)]


def _or_zero(numbers: Sequence[Any]) -> Sequence[Any]:
    return [number or 0 for number in numbers] if None in numbers else numbers


def _origins(read: Batch, chunks: Sequence[Chunk]) -> list[Record]:
    records = iter(read)
    return [each for given, derived in chunks for each in taken(list(islice(records, given.size)), derived.inputs)]


def _coordinates(given: RecordLists, inputs: Sequence[int]) -> Iterator[Origin]:
    parts = [0] * len(inputs)
    if len(set(inputs)) < len(inputs):
        parts = [part for _, same in groupby(inputs) for part, _ in enumerate(same)]
    fields = (taken(field, inputs) for field in (given.topics, _or_zero(given.partitions), _or_zero(given.offsets)))
    return map(Origin._make, zip(*fields, parts, strict=True))


def _chunks(batch: Batch) -> Iterator[RecordLists]:
    if batch.has_record_objects:
        # This may be the rest of a batch after a bad record. If the next one follows soon, little work is wasted.
        records, size = iter(batch), 1
        while (chunk := RecordLists.of(islice(records, size))).size:
            yield chunk
            size = min(4 * size, CHUNK_RECORDS)
        return
    for columns in batch.columns:
        for begin in range(0, len(columns.offsets), CHUNK_RECORDS):
            topic, partition, offsets, times, keys, values, headers = columns.part(slice(begin, begin + CHUNK_RECORDS))
            size = len(offsets)
            yield RecordLists([topic] * size, values, keys, headers, times, [None] * size, [partition] * size, offsets)


def _inherited(own: Sequence[Any], given: Sequence[Any], inputs: Sequence[int]) -> Sequence[Any]:
    """Fill in a field that new records lack from their inputs."""
    if own is given or None not in own:
        return own
    return [given[index] if item is None else item for item, index in zip(own, inputs, strict=True)]


def _restored(new: Sequence[Any], shown: Sequence[Any], raw: Sequence[Any], inputs: Sequence[int]) -> list[Any]:
    return [raw[index] if item == shown[index] else item for item, index in zip(new, inputs, strict=True)]


def _undeclared(headers: Headers, stored: Headers) -> Headers:
    """Remove the headers that describe the JSON of a record which gets its stored bytes back."""
    return tuple([pair for pair in headers if pair[0] not in ADDED_HEADERS or pair in stored])


def _derived(chain: Chain, given: RecordLists) -> tuple[RecordLists, Errors]:
    """Return the encoded results of the inputs that can be transformed, and the errors of the others."""
    records, keys, values, errors, unencodable = chain.apply(given, FATAL)
    inputs = records.inputs
    for index in sorted(unencodable):
        errors.setdefault(inputs[index], unencodable[index])
    records = records._replace(
        keys=keys,
        values=values,
        partitions=_inherited(records.partitions, given.partitions, inputs),
        offsets=_inherited(records.offsets, given.offsets, inputs),
        timestamps_ms=_inherited(records.timestamps_ms, given.timestamps_ms, inputs),
        decoded=(),
    )
    return records.where([index not in errors for index in inputs]) if errors else records, errors


class SinkTransforms:
    """The transforms of one sink task."""

    def __init__(self, sink: Sink, transform: Transform) -> None:
        self._sink, self._chain = sink, Chain.of(transform)
        self._has_warned = False

    async def prepare(self, batch: Batch) -> None:
        """Fetch the schemas that ``apply`` needs for a batch."""
        if isinstance(self._sink, TypedSink) and self._chain is not None:
            await self._sink.learn_schemas(batch)

    def apply(self, part: Batch, refused: list[Bad] | None = None) -> Batch:
        """Apply the transforms, if there are any. The result's ``origins`` then has each record's input record.

        If a transform fails, its Bad is appended to ``refused``, or raised if that is None.
        """
        if self._chain is None:
            return part
        chunks, begin = list[Chunk](), 0
        for given in _chunks(part):
            derived, errors = self._applied(self._chain, given)
            for index in sorted(errors):
                bad = as_bad(part[begin + index], errors[index])
                if refused is None:
                    raise bad
                refused.append(bad)
            chunks.append((given, derived))
            begin += given.size
        return TransformedBatch(part, chunks)

    def _applied(self, chain: Chain, given: RecordLists) -> tuple[RecordLists, Errors]:
        if isinstance(self._sink, TypedSink):
            return self._keeping_schemas(self._sink, chain, given)
        return _derived(chain, given)

    def _keeping_schemas(self, sink: TypedSink, chain: Chain, given: RecordLists) -> tuple[RecordLists, Errors]:
        """Transform schema-encoded keys and values as JSON. Unchanged ones get their bytes back, and so their types."""
        keys, values, headers = list(given.keys), list(given.values), list(given.headers)
        for (topic,), indexes in equal_rows([given.topics], range(given.size)).items():
            parts: list[Any] = [list(taken(part, indexes)) for part in (keys, values, headers)]
            shown = as_json(Columns(topic, 0, [], [], *parts), sink.registry, sink.record_form())
            for at, key, value, own in zip(indexes, shown.keys, shown.values, shown.headers, strict=True):
                keys[at], values[at], headers[at] = key, value, own
        derived, errors = _derived(chain, given._replace(keys=keys, values=values, headers=headers))
        for value, index in () if self._has_warned else zip(derived.values, derived.inputs, strict=True):
            if values[index] != given.values[index] and value not in (None, values[index]):
                self._has_warned = True
                text = "%s: a transform changes values of %s that have a schema. Some lose its types; set columns."
                log.warning(text, sink.connector_name, given.topics[index])
                break
        results = zip(derived.headers, derived.values, derived.inputs, strict=True)
        return derived._replace(
            keys=_restored(derived.keys, keys, given.keys, derived.inputs),
            values=_restored(derived.values, values, given.values, derived.inputs),
            headers=[_undeclared(own, given.headers[at]) if value == values[at] else own for own, value, at in results],
        ), errors

    def withheld(self, origin: Record) -> Sequence[str]:
        """Return the parts of an untransformed record in which the transforms may mask or drop something."""
        if self._chain is None or not self._chain.may_hide:
            return ()
        derived, errors = self._applied(self._chain, RecordLists.of([origin]))
        if isinstance(failure := errors.get(0), Failure) and not self._chain.hides_despite(failure):
            return ()
        if not derived.size or any(key != origin.key for key in derived.keys):
            return "key", "value", "headers"
        # The value and the headers go together, since a transform may move a field to a header that is then dropped.
        is_same = derived.size == 1 and (derived.values[0], derived.headers[0]) == (origin.value, origin.headers)
        return () if is_same else ("value", "headers")

    def replaces_row(self, origin: Record) -> bool:
        """Return ``Sink.replaces_row`` for the records into which an untransformed record is transformed."""
        try:
            return any(map(self._sink.replaces_row, self.apply(Batch([origin]))))
        except Bad:
            return self._sink.replaces_row(origin)

    def identity(self, origin: Record) -> Sequence[str] | None:
        """Return an untransformed record's ``Sink.identity_fields``, or None if the transforms make them unknown."""
        if self._sink.only_appends:
            return ()
        if self._chain is None:
            return self._sink.identity_fields(origin)
        try:
            transformed = self.apply(Batch([origin]))
        except Bad:  # so the key after the transforms is unknown
            fields = self._sink.identity_fields(origin)
            return fields if origin.key is not None or fields == () else None
        identities = {self._transformed_identity(origin, record) for record in transformed} or {()}
        return identities.pop() if len(identities) == 1 else None

    def _transformed_identity(self, origin: Record, transformed: Record) -> tuple[str, ...] | None:
        """Return the fields of ``origin`` that identify the row which ``transformed`` writes.

        Empty if the record's key identifies the row. None if the transforms have changed the identifying values.
        """
        fields, is_same_key = self._sink.identity_fields(transformed), transformed.key == origin.key
        if fields is not None and not fields and (is_same_key or transformed.key is None):
            return ()
        names = tuple(fields or json_fields(transformed.key))
        values = field_values(names, transformed.key, transformed.value)
        if values is not None and values == field_values(names, origin.key, origin.value):
            return names
        return () if is_same_key and origin.key is not None else None
