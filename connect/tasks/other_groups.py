"""Keeps a source from writing everything again only because it is started in another worker group.

Groups have separate positions, and may have unrelated connectors of the same name. So positions are never taken over.
A start is refused if the source is new in its group, has positions in another, and its topics have records.
"""

from collections.abc import Collection
from contextlib import suppress
from fnmatch import fnmatchcase

from ottla.client import Client, ConfigError, NotAuthorized, TopicNotFound
from ottla.common.connect_topics import OFFSETS_TOPIC

from .offsets_topic import has_positions, newest, read_copies

SUFFIX = "-offsets"
ANEW = {"begins": "anew"}
"""A dummy unit. ``begin_anew`` writes a tombstone for it, so that the source no longer counts as new in its group."""


async def group_with_positions(client: Client, name: str, offsets: str) -> str | None:
    """Return a group in which the user can see positions of a source, and whose offsets topic is not ``offsets``."""
    with suppress(NotAuthorized, TopicNotFound):
        if offsets != OFFSETS_TOPIC and await has_positions(client, name):
            return OFFSETS_TOPIC.removesuffix(SUFFIX)
    for topic in sorted(each.name for each in await client.admin.list_topics(current=True)):
        if topic.endswith(SUFFIX) and topic not in (offsets, OFFSETS_TOPIC):
            with suppress(NotAuthorized, TopicNotFound):
                if await _may_be_compacted(client, topic) and newest(
                    await read_copies(client, name, topic, waits=False)
                ):
                    return topic.removesuffix(SUFFIX)
    return None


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
    """Raise ConfigError if a source has positions in another group, and one of its topics has records.

    Call it for a source that is new in its own group. ``outputs`` are the patterns of its topics.
    """
    with suppress(NotAuthorized):  # then they may have records
        if not await _has_records(client, outputs):
            return
    if (other := await group_with_positions(client, name, offsets)) is None:
        return
    hint = f"To continue at those positions, run or apply it with --group {other}\n"
    if offsets != OFFSETS_TOPIC:
        topics = f"{group}-configs,{other}{SUFFIX},{group}-status"
        hint += f"Or stop it there, and let all connectors of this group use that topic: --group {group}={topics}\n"
    raise ConfigError(
        f"{name} has positions in the worker group {other}, and none in {group}, so it would write everything again.",
        hint=f"{hint}To begin anew, and write all records again: ottla connect offsets {name} --reset",
    )
