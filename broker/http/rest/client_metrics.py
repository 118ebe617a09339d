"""The metrics that Kafka clients report about themselves, if the config telemetry.clients is "on"."""

from typing import Any

import msgspec

from ottla.client.errors import RequestFailed
from ottla.protocol.clients import ClientMetricsRequest, ClientMetricsResponse, ReportingClient
from ottla.protocol.error_codes import ErrorCode

from .all_nodes import ask_all
from .answers import Unanswered
from .clusters import NoQuery
from .door import RestContext
from .lists import PartQuery, part_of


class ReportingRow(msgspec.Struct, kw_only=True):
    """A client that has reported ``count`` metrics to ``node``, ``age_s`` ago. It chooses their names itself."""

    instance: str
    client: str
    software: str
    user: str
    node: int
    age_s: float
    count: int


class ReportingList(msgspec.Struct):
    """A part of the clients that report."""

    clients: list[ReportingRow]
    total: int
    next: str | None
    unanswered: list[Unanswered]


class ClientMetric(msgspec.Struct):
    """A metric with its attributes, such as the topic."""

    name: str
    attributes: dict[str, str]
    value: float


class MetricsOfClient(msgspec.Struct, kw_only=True):
    """The last report of a client."""

    instance: str
    client: str
    software: str
    user: str
    node: int
    age_s: float
    metrics: list[ClientMetric]


async def list_reporting(door: RestContext, query: PartQuery) -> ReportingList:
    """List the Kafka clients that report their metrics."""
    answers, silent = await ask_all(door, ClientMetricsRequest(), ClientMetricsResponse)
    rows = [
        ReportingRow(**_about(node, each), count=each.count)
        for node, answer in answers.items()
        for each in answer.clients
    ]
    return ReportingList(*part_of(rows, query, _reporter_text, ReportingRow.__struct_fields__), silent)


def _reporter_text(row: ReportingRow) -> str:
    return f"{row.client} {row.software} {row.user} {row.instance} n{row.node}"


async def show_metrics(door: RestContext, query: NoQuery, *, instance: str) -> MetricsOfClient:
    """Return the metrics that a client has reported."""
    answers, _ = await ask_all(door, ClientMetricsRequest(instance), ClientMetricsResponse)
    found = [(each.age_s, node, each) for node, answer in answers.items() for each in answer.clients]
    if not found:
        raise RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, f"no client {instance:.50} has reported metrics lately")
    _, node, client = min(found, key=lambda each: each[0])
    metrics = [ClientMetric(each.name, dict(each.attributes), each.value) for each in client.metrics]
    return MetricsOfClient(**_about(node, client), metrics=sorted(metrics, key=lambda each: each.name))


def _about(node: int, client: ReportingClient) -> dict[str, Any]:
    return {
        "instance": client.instance,
        "client": client.client_id,
        "software": client.software,
        "user": client.principal.removeprefix("User:"),
        "node": node,
        "age_s": client.age_s,
    }
