"""Checks connectors, and the topics of captured tables."""

import asyncio
from shlex import quote
from typing import TYPE_CHECKING

from ottla.client.errors import OttlaError
from ottla.common.messages import visible

from .findings import ADVICE, WARNING, DoctorFinding

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.protocol.metadata import TopicMetadata


CONNECTORS_S = 5.0
"""The time for reading the topics of a worker group, whose partitions may have no leader."""


async def connector_problems(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    """Report the failing connectors of each worker group whose internal topics are among ``topics``."""
    names = {topic.name for topic in topics}
    groups = sorted(name.removesuffix("-work") for name in names if name.endswith("-work"))
    found = (_of_workers(client, group) for group in groups if {f"{group}-configs", f"{group}-status"} <= names)
    return [finding for findings in await asyncio.gather(*found) for finding in findings]


async def captured_table_problems(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    """Report the topics of captured tables that lose rows, or have gained partitions."""
    from .expiring_tables import expiring_tables

    problems = await expiring_tables(client, topics)
    return [DoctorFinding(WARNING if loses else ADVICE, visible(what), then) for loses, what, then in problems]


async def _of_workers(client: "Client", group: str) -> list[DoctorFinding]:
    from ottla.connect.tasks.supervisor import ConnectorStatus
    from ottla.connect.workers.groups import DEFAULT_GROUP, group_of
    from ottla.connect.workers.overview import overview

    option = "" if group == DEFAULT_GROUP else f" --group {group}"
    try:
        async with asyncio.timeout(CONNECTORS_S):
            connectors = (await overview(client, group_of(group))).connectors
    except (OttlaError, TimeoutError) as error:
        reason = visible(str(error.args[0])).rstrip(".") if error.args else "its topics were not read in time"
        what = f"The connectors of the worker group {group} were not examined: {reason}."
        return [DoctorFinding(ADVICE, what, f"To see them: ottla connect ls{option}")]
    findings = []
    for name, each in connectors.items():
        # Workers of earlier releases report no failure, but a trace until the next attempt.
        problems = [task.failure or task.summary for task in each.tasks.values()]
        problem = next(filter(None, problems), "").partition("\n")[0].rstrip(".")
        if problem and each.state not in (ConnectorStatus.PAUSED, ConnectorStatus.STOPPED):
            command = "restart" if each.state is ConnectorStatus.FAILED else "show"
            then = "Remove the cause, then" if command == "restart" else "It tries again. To see its tasks"
            what = visible(f"The connector {name} fails: {problem}.")
            findings.append(
                DoctorFinding(WARNING, what, visible(f"{then}: ottla connect {command} {quote(name)}{option}"))
            )
    return findings
