"""The rule of sinks whose outputs (streams or chains of files) are ordered by offset: each has one input partition."""

from collections.abc import Sequence

from ottla.client import ConfigError
from ottla.client.spi.records import TopicPartitionKey

from .checkpoints import Checkpoint, CheckpointUpdate
from .model import Batch

OUTPUTS_MAX = 100
"""A checkpoint names the ends of this many outputs, since a transform may begin a new one every day."""


def updates_of(batch: Batch) -> Sequence[CheckpointUpdate]:
    """Return the checkpoints of a batch, for a sink that writes by input partition. Raises ConfigError without any."""
    if batch and not batch.checkpoints:
        raise ConfigError("the batch has no checkpoints.", hint="Give it those of the batch that the task has passed.")
    return batch.checkpoints


def inputs_of(batch: Batch) -> dict[TopicPartitionKey, TopicPartitionKey]:
    """Return the input partition of each partition after the transforms. Raises ConfigError if one has two."""
    if batch.read is None:
        return {key: key for key in batch.ends}
    inputs: dict[TopicPartitionKey, TopicPartitionKey] = {}
    for output, source in dict.fromkeys(((it.topic, it.partition or 0), it.coordinates[:2]) for it in batch):
        if inputs.setdefault(output, source) != source:
            raise shared_output(*(f"{topic}-{number}" for topic, number in (output, inputs[output], source)))
    return inputs


def shared_output(output: str, first: str, second: str) -> ConfigError:
    """Return the error for an output to which two input partitions are written."""
    return ConfigError(
        f"{first} and {second} would both be written to {output}, where their offsets collide.",
        hint="Route each topic to a name of its own, and give the destination a name with {topic}-{partition}.",
    )


def foreign_output(output: str, own: Checkpoint) -> ConfigError:
    """Return the error for an output with records that the sink's checkpoint does not account for."""
    return ConfigError(
        f"{output} has records of another sink, or of an earlier topic {own.topic}.",
        hint=f"Give this sink other names. If you have renamed it, run `ottla connect resolve {own.owner} --adopt`. "
        f"To add the whole topic there: ottla connect resolve {own.owner} --to start -t {own.topic}",
    )
