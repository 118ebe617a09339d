"""The adapter for sinks that declare no ``checkpoint_strategy``, such as all that were written for release 0.4.0."""

from collections.abc import Iterable, Mapping, Sequence

from ottla.client import ConfigError
from ottla.client.spi.records import TopicPartitionKey

from ...checkpoints import LOST, Checkpoint, Strategy
from ...connector import Sink
from ...errors import CheckpointConflict
from ...model import Batch
from ...outputs import inputs_of, shared_output
from ..calls import call
from .decision import Traits


def traits_of(sink: Sink) -> Traits:
    """Return what a sink declares, or else what its methods and flags imply."""
    if sink.checkpoint_strategy is not None:
        return Traits(Strategy(sink.checkpoint_strategy), sink.follows_recreated_topics)
    stores_offsets = getattr(sink.offsets, "__func__", None) is not Sink.offsets
    strategy = Strategy.STORED_CHECKPOINT if stores_offsets else Strategy.GROUP_OFFSETS
    return Traits(strategy, refills=sink.refills_destination, identifies_by_offset=sink.identifies_by_offset)


def uses_offsets_topic(sink: Sink) -> bool:
    """Whether a sink depends on offsets whose topic id its destination does not store."""
    traits = traits_of(sink)
    if traits.strategy is Strategy.RECORD_IDS or traits.identifies_by_offset:
        return True
    return traits.strategy is Strategy.STORED_CHECKPOINT and not (sink.checkpoint_strategy or sink.checks_topic_ids)


class ReleasedSink(Sink):
    """Presents the bare offsets of ``Sink.offsets`` and ``Batch.ends`` as checkpoints."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._seen: dict[TopicPartitionKey, int] = {}
        self._routes: dict[TopicPartitionKey, TopicPartitionKey] = {}  # the input of each output partition

    async def load_checkpoints(self, partitions: Sequence[TopicPartitionKey]) -> Iterable[Checkpoint]:
        sink, found = self._sink, await call(self._sink.offsets, list(partitions))
        self._seen |= {key: found.get(key) or 0 for key in partitions}
        ids = sink.topic_ids if sink.checks_topic_ids else {}
        stored = (key for key in partitions if found.get(key) is not None)
        return [Checkpoint(*key, found[key], ids.get(key[0], ""), owner=sink.connector_name) for key in stored]

    async def write(self, batch: Batch) -> Mapping[TopicPartitionKey, int] | None:
        for output, source in () if self._sink.merges_partitions else inputs_of(batch).items():
            if (other := self._routes.setdefault(output, source)) != source:
                raise shared_output(*(f"{topic}-{number}" for topic, number in (output, other, source)))
        routed = {source: LOST for output, source in self._routes.items() if output != source}  # under other names
        # Such a sink cannot compare and write atomically, so this fences only a task that paused before this line.
        found = await self._offsets(batch)
        for expected, new in batch.checkpoints:
            offset = found.get(key := (new.topic, new.partition)) or 0
            if key not in routed and not self._seen.get(key, 0) <= offset <= (expected.offset if expected else 0):
                raise CheckpointConflict(f"the offset of {new.topic}-{new.partition} has changed")
            self._seen[key] = min(offset, new.offset)
        ahead = await call(self._sink.write, batch) or {}
        found = {} if batch else await self._offsets(batch)
        if any(found.get(key, 0) > end for key, end in batch.ends.items()):
            hint = "Give it another destination. To withdraw a move, move it to its former offsets."
            raise ConfigError("the sink cannot rewind, since it ignores the ends of an empty batch.", hint=hint)
        return {**routed, **ahead}

    async def _offsets(self, batch: Batch) -> Mapping[TopicPartitionKey, int]:
        return await call(self._sink.offsets, list(batch.ends)) if batch.ends else {}
