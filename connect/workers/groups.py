"""Groups of workers, and the topics that they share. Their names and their content are those of Kafka Connect."""

from typing import NamedTuple

from ottla.client import Client, ConfigError

from ..tasks.ledger import OFFSETS_PARTITIONS, create_compacted

DEFAULT_GROUP = "connect"
SLOTS = 60
"""The tasks of connectors sit in so many slots, which the workers share."""


class WorkerGroup(NamedTuple):
    """A group's name, and those of its topics.

    * ``configs`` has the connectors as they should be, and the slot of each task.
    * ``offsets`` has the positions of sources.
    * ``status`` has the state of each connector and task, and which slots each worker has.
    * ``work`` is always empty. Its partitions are the slots.
    """

    name: str
    configs: str
    offsets: str
    status: str
    work: str


def group_of(text: str = DEFAULT_GROUP) -> WorkerGroup:
    """Return the group ``NAME``, or ``NAME=CONFIGS,OFFSETS,STATUS`` with topics of other names. Raises ConfigError."""
    name, has_names, names = text.partition("=")
    topics = names.split(",") if has_names else [f"{name}-configs", f"{name}-offsets", f"{name}-status"]
    if not name or len(topics) != 3 or not all(topics):
        raise ConfigError(f"group is {text!r:.100}.", hint="Give NAME, or NAME=CONFIGS,OFFSETS,STATUS with its topics.")
    configs, offsets, status = topics
    return WorkerGroup(name, configs, offsets, status, f"{name}-work")


async def create_topics(client: Client, group: WorkerGroup, *, validate_only: bool = False) -> None:
    """Create the topics that are missing. Raises ConfigError if one of them would lose records."""
    for name, partitions in zip(group[1:], (1, OFFSETS_PARTITIONS, 5, SLOTS), strict=True):
        await create_compacted(client, name, partitions, validate_only=validate_only)
