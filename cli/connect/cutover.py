"""`ottla connect cutover`: migrates consumer groups from a Kafka cluster."""

import asyncio
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from ottla.client import Client, ConfigError, OttlaError
from ottla.common.messages import counted, eprint
from ottla.connect.configuration import Configured, read_file
from ottla.connect.workers.groups import DEFAULT_GROUP, group_of

from ..options import confirm
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.connect.connectors.kafka.cutover import CutoverPlan

GROUPS_AT_ONCE = 16
Refusals = list[tuple[str, OttlaError]]


def cut_over(file: str, groups: list[str], servers: str, *, yes: bool, workers: str = DEFAULT_GROUP) -> None:
    """Move consumer groups from Kafka to this cluster, by translating their committed offsets to the copied topics.

    Neither a group that cannot be moved nor an incomplete copy stops the others. An OttlaError reports them at the end.
    """
    from ottla.connect.connectors.kafka.source import NOT_COPIED, KafkaSource

    sources = [each for each in read_file(Path(file)) if issubclass(each.kind, KafkaSource)]
    if not sources:
        raise ConfigError(f"{file} has no kafka-source.")
    eprint(NOT_COPIED)
    refusals: Refusals = []
    incomplete: list[OttlaError] = []
    for source in sources:
        plan = with_client(servers, partial(_plan, source, group_of(workers).offsets, groups))
        if plan.offsets:
            left = f", although {counted(len(plan.refusals), 'other')} cannot be moved" if plan.refusals else ""
            confirm(f"Set the offsets of {counted(len(plan.offsets), 'group')}{left}?", yes)
            if stored := with_client(servers, partial(_set_offsets, plan, validate_only=False)):
                eprint(f"{counted(len(stored), 'group')} can resume here.")
        elif not plan.refusals:
            eprint(f"No group of {source.name} has read a topic that was copied.")
        refusals += sorted(plan.refusals.items())
        incomplete += plan.incomplete
    _raise_failures(refusals, incomplete)


def _raise_failures(refusals: Refusals, incomplete: list[OttlaError]) -> None:
    for group, error in refusals:
        eprint(f"{group} was not moved{':' if len(refusals) == 1 else f': {error}'}")
    if len(refusals) == 1:
        raise refusals[0][1]
    errors = [error for _, error in refusals] or incomplete
    kind = ConfigError if all(isinstance(error, ConfigError) for error in errors) else OttlaError
    if refusals:
        names = dict.fromkeys(group for group, _ in refusals)
        raise kind(
            f"{counted(len(names), 'group')} cannot resume here.",
            hint=f"Repeat the command with {' '.join(f'--group {name}' for name in names)}",
        )
    if incomplete:
        raise kind(
            "not everything has been copied.",
            hint="The lines above name what is missing. Keep Kafka until that is copied.",
        )


async def _plan(configured: Configured, offsets_topic: str, groups: list[str], client: Client) -> "CutoverPlan":
    """Print and return the plan: the groups that can be moved, with their offsets, and those that cannot."""
    from ottla.connect.connectors.kafka.cutover import planned
    from ottla.connect.connectors.kafka.source import KafkaSource

    source, name = configured.make(), configured.name
    assert isinstance(source, KafkaSource)
    compares = not configured.transforms and not configured.use_schema
    plan = await planned(source, client, name, groups, compares=compares, offsets_topic=offsets_topic)
    for group, present in (await _set_offsets(plan, client, validate_only=True)).items():
        if error := _rewinding(group, present, plan.offsets[group]):
            plan.refusals[group] = error
            del plan.offsets[group]
            continue
        for (topic, partition), offset in sorted(plan.offsets[group].items()):
            before, change = present.get((topic, partition)), ""
            if before is not None and before != offset:
                change = f". It is at {before} here, so it skips records"
            eprint(f"{group}: {topic}-{partition} resumes at {offset}{change}")
    if not compares:
        eprint(
            f"{name} changes records, so they are not compared with Kafka's. If it drops or adds records, or another "
            "producer has written to these topics, the groups skip or repeat some."
        )
    for line in dict.fromkeys([*plan.notes, *map(str, plan.incomplete)]):
        eprint(line)
    if not plan.incomplete:
        eprint(f"{name} has reached the end of {'the topics of these groups' if groups else 'all its topics'}.")
    return plan


def _rewinding(
    group: str, present: Mapping[tuple[str, int], int | None], planned: Mapping[tuple[str, int], int]
) -> OttlaError | None:
    """Return an error if a group has read further here than in Kafka. Only the user knows which offsets count."""
    for (topic, partition), offset in sorted(planned.items()):
        if (before := present.get((topic, partition))) is not None and before > offset:
            return ConfigError(
                f"{group} is at offset {before} of {topic}-{partition} here, beyond {offset}, its position in Kafka.",
                hint="If it has moved already, leave it out. If these offsets are from a trial, delete them first: "
                f"ottla group rm {group}",
            )
    return None


async def _set_offsets(
    plan: "CutoverPlan", client: Client, *, validate_only: bool
) -> dict[str, Mapping[tuple[str, int], int | None]]:
    """Set the groups' offsets, and return their previous ones. A group that fails is moved to ``plan.refusals``."""
    slots, earlier = asyncio.Semaphore(GROUPS_AT_ONCE), {}

    async def set_group(group: str) -> None:
        try:
            async with slots:
                changes = await client.admin.set_offsets(group, plan.offsets[group], validate_only=validate_only)
            earlier[group] = {(each.topic, each.partition): each.before for each in changes}
        except OttlaError as error:
            plan.refusals[group] = error
            del plan.offsets[group]

    await asyncio.gather(*map(set_group, plan.offsets))
    return {group: earlier[group] for group in plan.offsets}
