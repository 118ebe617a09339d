"""Finds the records that a sink has read for those that its transforms have produced."""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property

from ...model import Batch, Columns, Record
from ...tasks.sink.transformed import TransformedBatch
from .records import RecordRun
from .staging import Coordinates, ReadRecords


class BatchRoutes(Mapping[Coordinates, Sequence[Record]]):
    """The ``ReadRecords`` of a batch. Most writes need only ``input_topics``, so the records are created on demand."""

    def __init__(self, batch: TransformedBatch) -> None:
        self.batch = batch

    @cached_property
    def _read(self) -> ReadRecords:
        routes: dict[Coordinates, list[Record]] = {}
        for written, read in zip(self.batch, self.batch.origins, strict=True):
            routes.setdefault((written.topic, written.partition or 0, written.offset or 0), []).append(read)
        return routes

    def __getitem__(self, coordinates: Coordinates) -> Sequence[Record]:
        return self._read[coordinates]

    def __iter__(self) -> Iterator[Coordinates]:
        return iter(self._read)

    def __len__(self) -> int:
        return len(self._read)

    def __bool__(self) -> bool:
        return bool(self.batch)


def routes_of(batch: Batch) -> ReadRecords:
    """Return the input records of a batch's transforms. It is empty without transforms."""
    return BatchRoutes(batch) if isinstance(batch, TransformedBatch) else {}


def input_topics(routes: ReadRecords, records: Columns) -> list[str]:
    """Return the topics from which records were read, before any transform renamed them."""
    if isinstance(routes, BatchRoutes):
        return routes.batch.input_topics(records)
    if not routes:
        return [records.topic]
    read = (each for offset in records.offsets for each in routes[records.topic, records.partition, offset])
    return list(dict.fromkeys(record.topic for record in read))


def first_topic(runs: Sequence[RecordRun], routes: ReadRecords) -> str:
    """Return the topic from which the first record was read, or "" if there is none."""
    if not runs:
        return ""
    records = runs[0].records
    return input_topics(routes, records.part(slice(1)))[0] if routes else records.topic
