"""Backups and restores within one cluster, and the commands that errors advise."""

import asyncio
import re

from msgspec.structs import replace

from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.locations import DirectoryLocation
from ottla.backup.restore import RestoreSelection, restore
from ottla.cli.main import run
from ottla.client.cluster.origins import origin_of
from ottla.protocol.mirrors import (
    AlterOriginsRequest,
    OriginChange,
    OriginsAltered,
    TruncateMirroredRequest,
    Truncation,
)
from tests.helpers.polling import until


async def back_up(client, directory, topics):
    await make_backup(client, DirectoryLocation(directory / "backup"), BackupSelection(topics))


async def bring_back(client, directory, *lost, prefix=""):
    """Delete topics with their groups' offsets, and restore the newest backup."""
    for topic in lost:
        await client.admin.delete_topic(topic)
    await restore(client, DirectoryLocation(directory / "backup"), RestoreSelection(pattern=".*", prefix=prefix))


async def id_of(client, topic):
    return (await client.cluster.current_topic(topic)).topic_id


async def origin(client, topic):
    return await origin_of(client.cluster, await id_of(client, topic))


async def set_origin(client, topic, new=None, *, writers=("", ""), **changes):
    """Change a topic's origin and writer, as a mirror does."""
    change = OriginChange(await id_of(client, topic), *writers, replace(new or await origin(client, topic), **changes))
    response = (await client.cluster.ask_any(AlterOriginsRequest((change,)))).response
    assert isinstance(response, OriginsAltered)
    assert not response.refused


async def truncate(client, topic, offset):
    """Remove the last records of partition 0 in a new leader epoch, as an unclean election does."""
    topic_id, ask = await id_of(client, topic), client.cluster.ask_any
    await ask(AlterOriginsRequest((OriginChange(topic_id, "", "test", None),)))
    await ask(TruncateMirroredRequest("test", (Truncation(topic_id, 0, offset),)))
    await ask(AlterOriginsRequest((OriginChange(topic_id, "test", "", None),)))

    async def is_truncated():
        return (await client.admin.describe_topic(topic, current=True)).partitions[0].end_offset == offset

    await until(is_truncated)


async def follow(error, servers):
    """Run the command at the end of an error's hint."""
    (command,) = re.findall(r": ottla (.*)$", error.hint)
    assert await asyncio.to_thread(run, [*command.split(), "-y", "--servers", ",".join(servers)]) == 0
