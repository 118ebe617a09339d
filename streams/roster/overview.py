"""Shows the applications of a cluster with their workers."""

from typing import NamedTuple

from ottla.client import Client, OttlaError
from ottla.client.administration.group_descriptions import GroupDescription
from ottla.client.administration.permissions import check_permission

from .entries import SUFFIX, WorkerEntry
from .reading import read_roster


class Application(NamedTuple):
    """An application, its running workers, and how many records it has still to read."""

    name: str
    workers: tuple[WorkerEntry, ...]
    lag: int


async def applications(client: Client) -> list[Application]:
    """Return all applications that have run on a cluster, by name. Raises OttlaError."""
    topics = {topic.name for topic in await client.admin.list_topics()}
    groups = [group.group_id for group in (await client.admin.list_groups()).groups]
    return [await _application(client, name) for name in sorted(groups) if name + SUFFIX in topics]


async def application(client: Client, name: str) -> Application:
    """Return one application. Raises OTTLA-NOT-FOUND, and other OttlaErrors."""
    if name + SUFFIX not in {topic.name for topic in await client.admin.list_topics()}:
        await check_permission(client.cluster, "describe", "topic", name + SUFFIX)  # or it may exist
        raise OttlaError(f"no application {name} has run here.", code="OTTLA-NOT-FOUND")
    return await _application(client, name)


async def _application(client: Client, name: str) -> Application:
    entries = await read_roster(client, name)
    group: GroupDescription = await client.admin.describe_group(name)
    members = {member.member_id for member in group.members}  # a killed worker has left its entry
    return Application(name, tuple(entry for entry in entries if entry.member in members), group.lag)
