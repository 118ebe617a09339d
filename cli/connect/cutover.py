"""`ottla connect cutover`: migrates consumer groups from a Kafka cluster."""

from functools import partial
from pathlib import Path

from ottla.client import Client, ConfigError, OttlaError
from ottla.common.messages import counted, eprint
from ottla.connect.configuration import Configured, read_file
from ottla.connect.workers.groups import DEFAULT_GROUP, group_of

from ..options import confirm
from ..sdk import with_client

GroupOffsetMap = dict[tuple[str, int], int]
Refusals = list[tuple[str, OttlaError]]


def cut_over(file: str, groups: list[str], servers: str, *, yes: bool, workers: str = DEFAULT_GROUP) -> None:
    """Set the offsets of groups to the translations of their committed offsets in the Kafka cluster.

    A group that cannot be moved does not hold up the others. Its OttlaError is raised at the end.
    """
    from ottla.connect.connectors.kafka.source import KafkaSource

    mirrors = [each for each in read_file(Path(file)) if issubclass(each.kind, KafkaSource)]
    if not mirrors:
        raise ConfigError(f"{file} has no kafka-source.")
    refusals: Refusals = []
    for mirror in mirrors:
        earlier = len(refusals)
        moved = with_client(servers, partial(_translate, mirror, group_of(workers).offsets, groups, refusals))
        if moved:
            confirm(f"Set the offsets of {counted(len(moved), 'group')}?", yes)
            if stored := with_client(servers, partial(_store, moved, refusals)):
                eprint(f"{counted(stored, 'group')} can resume here.")
        elif len(refusals) == earlier:
            eprint(f"No group of {mirror.name} has read a topic that was copied.")
    for group, error in refusals:
        eprint(f"{group} was not moved{':' if len(refusals) == 1 else f': {error}'}")
    if len(refusals) == 1:
        raise refusals[0][1]
    if refusals:
        kind = ConfigError if all(isinstance(error, ConfigError) for _, error in refusals) else OttlaError
        names = dict.fromkeys(group for group, _ in refusals)
        raise kind(
            f"{counted(len(names), 'group')} cannot resume here.",
            hint=f"Repeat the command with {' '.join(f'--group {name}' for name in names)}",
        )


async def _translate(
    mirror: Configured, offsets_topic: str, groups: list[str], refusals: Refusals, client: Client
) -> dict[str, GroupOffsetMap]:
    """Print and return the offsets of the groups that can be moved."""
    from ottla.connect.connectors.kafka.cutover import groups_of, translated
    from ottla.connect.connectors.kafka.source import KafkaSource

    source = mirror.make()
    assert isinstance(source, KafkaSource)
    compares = not mirror.transforms and not mirror.use_schema
    moved: dict[str, GroupOffsetMap] = {}
    notes = [] if compares else [f"{mirror.name} changes records, so they are not compared with Kafka's."]
    for group in groups or await groups_of(source):
        try:
            offsets = await translated(
                source, client, mirror.name, group, notes=notes, compares=compares, offsets_topic=offsets_topic
            )
        except OttlaError as error:
            refusals.append((group, error))
            continue
        if offsets:
            moved[group] = offsets
        elif groups:
            notes.append(f"{group} has no offset in a topic of {mirror.name}.")
        for (topic, partition), offset in sorted(offsets.items()):
            eprint(f"{group}: {topic}-{partition} resumes at {offset}")
    for note in dict.fromkeys(notes):
        eprint(note)
    return moved


async def _store(moved: dict[str, GroupOffsetMap], refusals: Refusals, client: Client) -> int:
    """Set the offsets, and return for how many groups that has succeeded."""
    stored = 0
    for group, offsets in moved.items():
        try:
            await client.admin.set_offsets(group, offsets)
            stored += 1
        except OttlaError as error:
            refusals.append((group, error))
    return stored
