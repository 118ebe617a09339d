"""Keeps a source from writing everything again only because it is started in another worker group.

Each group has its own source offsets (*positions*). Two groups may have unrelated connectors of one name, so positions
move between groups only on request. A start is refused if the source is new in its group, has positions in another, and
its topics have records. A start is also refused in a group from which the source's positions were moved.
"""

from collections.abc import AsyncIterator, Collection
from contextlib import suppress
from fnmatch import fnmatchcase
from shlex import quote
from typing import Any

from ottla.client import Client, ConfigError, NotAuthorized, TopicNotFound
from ottla.common.connect_topics import OFFSETS_TOPIC, own_offsets_topic

from ..encoding import unit_key
from ..offsets_topic import Copies, has_positions, newest, positions_in, read_copies, read_positions

SUFFIX = "-offsets"
ANEW = {"begins": "anew"}
"""A dummy unit. ``begin_anew`` writes a tombstone for it, so that the source no longer counts as new in its group.

So does a source before it creates a replication slot, which shows that a missing position was not lost.
"""
LEFT = {"moved": "to another group"}
"""A dummy unit of a source that was moved away. Its position is null: it is not listed, but outlasts compaction."""


def has_left(name: str, copies: Copies) -> bool:
    """Return whether source ``name`` moved to another group. ``copies`` are its records in the offsets topic."""
    return unit_key(name, LEFT) in newest(copies)


async def positions_elsewhere(client: Client, name: str, offsets: str) -> AsyncIterator[tuple[str, list[Any]]]:
    """Yield (group, positions) for each other worker group that has readable positions of the source ``name``."""
    with suppress(NotAuthorized, TopicNotFound):
        if offsets not in (OFFSETS_TOPIC, own_offsets_topic(name)) and await has_positions(client, name):
            found = await read_positions(client, name, waits=False)
            yield OFFSETS_TOPIC.removesuffix(SUFFIX), [position for _, position in found]
    for topic in sorted(each.name for each in await client.admin.list_topics(current=True)):
        if topic.endswith(SUFFIX) and topic not in (offsets, OFFSETS_TOPIC, own_offsets_topic(name)):
            with suppress(NotAuthorized, TopicNotFound):
                if await _may_be_compacted(client, topic) and (
                    found := positions_in(newest(await read_copies(client, name, topic, waits=False)))
                ):
                    yield topic.removesuffix(SUFFIX), [position for _, position in found]


async def group_with_positions(client: Client, name: str, offsets: str) -> str | None:
    """Return another worker group that has positions of the source, or None. ``offsets`` is this group's topic."""
    return next(iter([group async for group, _ in positions_elsewhere(client, name, offsets)]), None)


async def _may_be_compacted(client: Client, topic: str) -> bool:
    try:
        config = await client.admin.topic_config(topic)
    except NotAuthorized:
        return True
    return any(entry.name == "cleanup.policy" and entry.value == "compact" for entry in config)


async def _has_records(client: Client, patterns: Collection[str]) -> bool:
    for topic in await client.admin.list_topics(current=True):
        if any(fnmatchcase(topic.name, pattern) for pattern in patterns):
            with suppress(TopicNotFound):
                async with client.consumer(topic.name, isolation="read_uncommitted") as consumer:
                    if any((await consumer.end_offsets()).values()):
                        return True
    return False


async def check_first_start(client: Client, name: str, group: str, offsets: str, outputs: Collection[str]) -> None:
    """Raise ConfigError if a source that is new in this worker group would repeat what it wrote in another group.

    That is so if it has positions there, and a topic that matches the patterns ``outputs`` has records.
    """
    with suppress(NotAuthorized):  # then they may have records
        if not await _has_records(client, outputs):
            return
    if (other := await group_with_positions(client, name, offsets)) is None:
        return
    here = f"its present offsets topic {offsets}" if other == group else group
    raise ConfigError(
        f"{name} has positions in the worker group {other}, and none in {here}, so it would write everything again.",
        hint=_remedies(name, other),
    )


async def moved_away(client: Client, name: str, group: str, offsets: str) -> ConfigError:
    """Return the error for starting a source in a worker group out of which its positions were moved."""
    other = await group_with_positions(client, name, offsets) or "GROUP"
    return ConfigError(
        f"the positions of {name} were moved out of the worker group {group}.", hint=_remedies(name, other)
    )


def _remedies(name: str, other: str) -> str:
    return (
        f"To continue here, and stop it there: ottla connect offsets {name} --move-from {quote(other)}\n"
        f"Or leave it where its positions are, with --group {other}\n"
        f"To begin anew, and write all records again: ottla connect offsets {name} --reset"
    )
