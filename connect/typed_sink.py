"""The base class of sinks that keep the types of records with a schema, such as those for Parquet."""

from collections.abc import Sequence

from ottla.client import Client, OttlaError
from ottla.client.spi.schemas import SchemaCache

from .connector import Sink
from .model import Bad, Batch, DestinationError

LOOKUPS_MAX = 50
"""The number of schemas that are requested at once."""


class BadRecords(Exception):
    """Lists all records of a batch that a TypedSink cannot write. Nothing after a bad record has been written yet."""

    def __init__(self, bad: Sequence[Bad]) -> None:
        super().__init__(f"{len(bad)} records cannot be written")
        self.bad = bad


class TypedSink(Sink):
    """A sink that receives schema-encoded keys and values as raw bytes, not converted to JSON.

    A failed batch is never split to find its bad records. If ``write`` raises BadRecords, the task stores their dead
    letters, and then calls ``write`` with the other records. Other errors restart or stop the task.
    """

    previews_each_topic = False
    """Whether `ottla connect try` reads its number of records from each topic, instead of from all together."""
    _registry: SchemaCache | None = None

    def attach(self, client: Client) -> None:
        self._registry = SchemaCache(client.cluster)

    @property
    def registry(self) -> SchemaCache:
        """The schemas that ``learn_schemas`` has fetched."""
        assert self._registry is not None, "attach was not called"
        return self._registry

    def schema_ids(self, batch: Batch) -> set[int]:
        """Return the ids of the registry schemas that may be needed to decode this batch."""
        raise NotImplementedError

    async def learn_schemas(self, batch: Batch) -> None:
        """Fetch and cache the batch's schemas. A registry failure raises DestinationError: no record is at fault."""
        try:
            for topic in dict.fromkeys(each.topic for each in batch.columns):
                ids = sorted(self.schema_ids(Batch.of([each for each in batch.columns if each.topic == topic])))
                for start in range(0, len(ids), LOOKUPS_MAX):
                    await self.registry.learn(ids[start : start + LOOKUPS_MAX], topic)
        except OttlaError as error:
            raise DestinationError(f"the schemas of the records cannot be fetched: {error.args[0]}") from error
