"""How sinks get records with a schema: as JSON, or as they are stored if they keep the types, as those for Parquet."""

from collections.abc import Sequence

from ottla.client import Client, OttlaError
from ottla.client.spi.schemas import SchemaCache, as_json, learn_schemas, with_tombstones

from .connector import Sink
from .model import Bad, Batch, Columns, DestinationError


class BadRecords(Exception):
    """Lists all records of a batch that a sink cannot write.

    The task then writes the others, unless the sink ``has_written_others``, which needs a sink without checkpoints.
    """

    def __init__(self, bad: Sequence[Bad], *, has_written_others: bool = False) -> None:
        super().__init__(f"{len(bad)} records cannot be written. The first: {bad[0]}")
        self.bad, self.has_written_others = bad, has_written_others


class TypedSink(Sink):
    """A sink that receives schema-encoded keys and values as raw bytes, not converted to JSON.

    A failed batch is never split to find its bad records. If ``write`` raises BadRecords, the task stores their dead
    letters, and then calls ``write`` with the other records. Other errors restart or stop the task.
    """

    previews_each_topic = False
    """Whether `ottla connect try` reads its number of records from each topic, instead of from all together."""
    decodes_keys = decodes_values = True
    _registry: SchemaCache | None = None

    def attach(self, client: Client) -> None:
        self._registry = SchemaCache(client.cluster)

    @property
    def registry(self) -> SchemaCache:
        """The schemas that ``learn_schemas`` has fetched."""
        assert self._registry is not None, "attach was not called"
        return self._registry

    async def learn_schemas(self, batch: Batch) -> None:
        """Fetch and cache the batch's schemas. Raises DestinationError."""
        await _learn(batch.columns, self.registry, keys=self.decodes_keys, values=self.decodes_values)


async def decoded(partitions: Sequence[Columns], registry: SchemaCache, sink: Sink) -> Sequence[Columns]:
    """Convert records to the ``record_form`` of a sink, unless it is a TypedSink. Raises DestinationError."""
    if isinstance(sink, TypedSink):
        return list(map(with_tombstones, partitions)) if sink.decodes_values else partitions
    await _learn(partitions, registry)
    return [as_json(records, registry, sink.record_form()) for records in partitions]


async def _learn(partitions: Sequence[Columns], registry: SchemaCache, **parts: bool) -> None:
    """If the registry does not answer, no record is at fault, so the task restarts and reads the records again."""
    try:
        for records in partitions:
            await learn_schemas(registry, records, **parts)
    except OttlaError as error:
        raise DestinationError(f"the schemas of the records cannot be fetched: {error.args[0]}") from error
