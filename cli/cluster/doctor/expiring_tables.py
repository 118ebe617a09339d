"""The `ottla doctor` check for change data capture topics whose retention deletes table rows, or that have grown."""

import asyncio
from collections.abc import Mapping, Sequence

from ottla.client import Client, OttlaError
from ottla.common.owners import CONNECT, has_role, owner_of
from ottla.connect.capture.legacy import sampled_tables
from ottla.connect.capture.registry import TableRegistry
from ottla.connect.capture.retention import growth_problem, retention_problem
from ottla.connect.topic_selection import RESERVED
from ottla.protocol.metadata import TopicMetadata

TIMEOUT_S = 10.0


async def expiring_tables(client: Client, topics: Sequence[TopicMetadata]) -> list[tuple[bool, str, str]]:
    """Find topics whose retention deletes rows of tables that a source connector captures.

    Returns (True, problem, remedy) for each. If the check cannot finish, a last entry with False says why.
    """
    by_name = {topic.name: topic for topic in topics}
    if not any(has_role(name, by_name, CONNECT) for name in by_name):
        return []  # no source has run
    registry, problems = TableRegistry(client), []
    readable = [topic for topic in topics if all(partition.leader is not None for partition in topic.partitions)]
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await registry.refresh()
            described = {it.name: await registry.current_tables(it.name, it.topic_id or "") for it in readable}
            for topic in readable:
                for table in described[topic.name]:
                    if problem := growth_problem(registry.described[table.origin][topic.name], len(topic.partitions)):
                        problems.append((True, *problem))
            for name in sorted(described, key=lambda name: not described[name]):  # sampling the others takes longer
                if tables := described[name] or (
                    [] if _is_internal(name, by_name) else await sampled_tables(client, name)
                ):
                    config = {entry.name: entry.value for entry in await client.admin.topic_config(name)}
                    if problem := retention_problem(tables, config):
                        problems.append((True, *problem))
    except (OttlaError, TimeoutError) as error:
        reason = str(error.args[0]).rstrip(".") if error.args else "they were not read in time"
        what = f"Not all topics were examined for captured tables that expire: {reason}."
        problems.append((False, what, "Each source names such topics in its log when it starts."))
    return problems


def _is_internal(name: str, topics: Mapping[str, TopicMetadata]) -> bool:
    return bool(RESERVED.search(name) or owner_of(name, topics))
