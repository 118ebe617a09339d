"""Finds the topics of captured tables whose retention deletes rows, or that have grown, for a node's diagnosis."""

from collections.abc import AsyncIterator

from ottla.client import Client
from ottla.common.owners import CONNECT, has_role, owner_of

from ..topic_selection import RESERVED
from .legacy import sampled_tables
from .registry import TableRegistry
from .retention import growth_problem, retention_problem


async def table_problems(
    client: Client, *, samples: bool, ignored: frozenset[str] = frozenset()
) -> AsyncIterator[tuple[str, str, str]]:
    """Yield topic, problem and remedy for the tables that a source connector captures. Raises OttlaError.

    With ``samples``, it also reads a few records of each topic that no source has described.
    """
    by_name = {topic.name: topic for topic in await client.admin.list_topics() if topic.name not in ignored}
    if not any(has_role(name, by_name, CONNECT) for name in by_name):
        return  # no source has run
    registry = TableRegistry(client)
    await registry.refresh()
    readable = [each for each in by_name.values() if all(state.leader is not None for state in each.partitions)]
    described = {each.name: await registry.current_tables(each.name, each.topic_id or "") for each in readable}
    for name in sorted(described, key=lambda name: not described[name]):  # sampling the others takes longer
        tables = described[name]
        for table in tables:
            if problem := growth_problem(registry.described[table.origin][name], len(by_name[name].partitions)):
                yield name, *problem
        if samples and not (tables or RESERVED.search(name) or owner_of(name, by_name)):
            tables = await sampled_tables(client, name)
        if tables:
            config = {entry.name: entry.value for entry in await client.admin.topic_config(name)}
            if problem := retention_problem(tables, config):
                yield name, *problem
