"""The records of a sink, read as a member of its consumer group."""

from bisect import bisect_right
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import accumulate

from ottla.client import Client, GroupConsumer
from ottla.client.group.positions import topic_id_of
from ottla.client.schemas.readable import Readable
from ottla.client.serializers import ClusterCodec

from ..connector import Sink
from ..model import Batch, Columns
from .calls import call
from .sink_task import SinkInputs

Place = tuple[str, int]

SESSION_S = 6.0
"""If a sink dies, another process goes on with its partitions after this time."""


class GroupInputs:
    """See SinkInputs. ``readable`` turns records with a schema into JSON, which all sinks understand."""

    def __init__(
        self, consumer: GroupConsumer[bytes, bytes], sink: Sink, readable: ClusterCodec[bytes] | None = None
    ) -> None:
        self._consumer = consumer
        self._readable = readable
        self._batches = consumer.column_batches(sink.batch_records, sink.batch_s)
        self._bytes_max = sink.batch_bytes
        self._left: Sequence[Columns] = ()

    async def read(self) -> Batch:
        """See SinkInputs.read.

        The consumer gives up a partition once the next list is requested. So nothing is read ahead during a write.
        """
        while not (found := self._still_owned(self._left)):
            self._left = [await self._plain(columns) for columns in await anext(self._batches)]
        some, self._left = _cut(found, self._bytes_max)
        return Batch.of(some)

    async def _plain(self, columns: Columns) -> Columns:
        codec = self._readable
        if codec is None or not await codec.learn((*columns.keys, *columns.values)):
            return columns
        keys, values = (
            [None if data is None else codec.decode(data) for data in column]
            for column in (columns.keys, columns.values)
        )
        return columns._replace(keys=keys, values=values)

    def _still_owned(self, found: Sequence[Columns]) -> list[Columns]:
        owned = self._consumer.assignment
        return [columns for columns in found if (columns.topic, columns.partition) in owned]

    async def commit(self, ends: Mapping[Place, int]) -> None:
        """See SinkInputs.commit."""
        owned = self._consumer.assignment
        await self._consumer.commit({place: end for place, end in ends.items() if place in owned})


@asynccontextmanager
async def group_inputs(client: Client, name: str, topics: Sequence[str], sink: Sink) -> AsyncIterator[SinkInputs]:
    """Join the sink's group, and begin where the sink says that its destination is, or at the group's commits."""

    async def begin(places: Collection[Place]) -> None:
        sink.topic_ids = {**sink.topic_ids, **{place[0]: topic_id_of(consumer, *place) for place in places}}
        for (topic, partition), offset in (await call(sink.offsets, list(places))).items():
            await consumer.seek(topic, partition, offset)

    consumer = client.consumer(
        list(topics),
        group=f"connect-{name}",
        protocol="classic",  # sessions of the other one last 45 s
        session_timeout_s=SESSION_S,
        start="earliest",
        auto_commit=False,
        on_assigned=begin,
    )
    async with consumer:
        yield GroupInputs(consumer, sink, Readable().bound(client.cluster, "value"))


def _cut(found: Sequence[Columns], bytes_max: int) -> tuple[list[Columns], list[Columns]]:
    """Return the first records, which have at most so many bytes, but one at least, and the rest."""
    some: list[Columns] = []
    for index, columns in enumerate(found):
        size = sum(map(len, filter(None, columns.values)))
        if size > bytes_max:
            ends = list(accumulate(len(value or b"") for value in columns.values))
            count = bisect_right(ends, bytes_max) or (0 if some else 1)
            if count:
                some.append(columns.part(slice(count)))
            rest = [columns.part(slice(count, None))] if count < len(ends) else []
            return some, [*rest, *found[index + 1 :]]
        bytes_max -= size
        some.append(columns)
    return some, []
