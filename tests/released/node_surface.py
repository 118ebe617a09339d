"""Describes a running node.

These are the routes of its HTTP port, the fields of the documents that requests and commands return, and the metrics.
"""

import contextlib
import importlib.metadata
import io
import json
import re
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any
from unittest import mock

from aiohttp.web import UrlDispatcher
from prometheus_client.parser import text_string_to_metric_families

import ottla.client.sync as ottla
from ottla.client import TopicExists
from ottla.client.testing import cluster
from ottla.raft.controller.controller import Controller

from .compatible import Entry, Surface

FOR_NODES = "/internal"
"""The prefix of routes that only nodes use."""
TOPIC, GROUP = "surface", "readers"
REQUESTS = (
    "/health/live",
    "/health/ready",
    "/v1/node",
    f"/v1/topics/{TOPIC}/records?from=start&partition=0&limit=10",
    f"/v1/topics/{TOPIC}/records?group={GROUP}&from=0",
    f"/v1/topics/{TOPIC}/records?from=@-1h",
    "/v1/topics/missing/records",
    "/v1/groups",
    f"/v1/groups/{GROUP}",
    "/v1/groups/missing",
)
RECORD = {
    "key": {"type": "STRING", "data": "k"},
    "value": {"type": "JSON", "data": {"id": 1}},
    "headers": [{"name": "h", "value": "eA=="}],
    "partition_id": 0,
    "timestamp": 1_780_000_000_000,
}
COMMANDS = (
    "status",
    "health",
    "doctor",
    "node ls",
    "top -n 1 -i 0.1",
    "topic ls",
    f"topic show {TOPIC}",
    f"partition ls {TOPIC}",
    f"partition show {TOPIC} -p 0",
    "config ls --all",
    "group ls",
    f"group show {GROUP}",
    f"consume {TOPIC} -n 1",
)
"""These commands print documents and change nothing."""


def describe_node() -> dict[str, Surface]:
    """Return the surface of one node, which is started for this, by section."""
    # A new controller pauses automatic moves for some seconds, and only during a pause do documents have its fields.
    paused = mock.patch.object(Controller, "_pause_reason", return_value="quorum")
    with paused, noting_routers() as routers, cluster(kafka=True) as servers:
        address = servers.servers[0]
        path = f"/v3/clusters/-/topics/{TOPIC}/records"
        responses = {f"POST {path}": _handle(f"http://{address}{path}", json.dumps(RECORD).encode())}
        # The group leaves this second record unread, so its retention risk has a sample, which shows the labels.
        _handle(f"http://{address}{path}", json.dumps(RECORD).encode())
        with _member(address):
            responses |= {f"GET {path}": _handle(f"http://{address}{path}") for path in REQUESTS}
            responses |= {f"ottla {command} -o json": _shown_by(command, address) for command in COMMANDS}
        return {
            "routes": describe_routes(routers),
            "answers": responses,
            "operations": _operations(f"http://{address}/openapi.json"),
            "metrics": _metrics(f"http://{address}/metrics"),
            "kafka metrics": _metrics(f"http://{address}/metrics/kafka"),
        }


@contextlib.contextmanager
def noting_routers() -> Iterator[list[UrlDispatcher]]:
    """Collect the routers of the HTTP servers that start within the block."""
    routers: list[UrlDispatcher] = []
    freeze = UrlDispatcher.freeze

    def noted(router: UrlDispatcher) -> None:
        routers.append(router)
        freeze(router)

    with mock.patch.object(UrlDispatcher, "freeze", noted):
        yield routers


@contextlib.contextmanager
def _member(address: str) -> Iterator[None]:
    """Let a group have a member within the block.

    One request was refused before, so that the metrics count an error.
    """
    with ottla.connect(address) as client:
        with contextlib.suppress(TopicExists):
            client.admin.create_topic(TOPIC)
        client.admin.alter_topic_config(TOPIC, {"retention.ms": 1})  # its first check is minutes away
        client.admin.set_offsets(GROUP, "earliest", topics=TOPIC)
        with client.consumer(TOPIC, group=GROUP) as consumer:
            next(consumer)
            yield


def describe_routes(routers: list[UrlDispatcher]) -> Surface:
    """Return the public paths with their methods."""
    found: Surface = {}
    for route in (route for router in routers for route in router.routes()):
        path = re.sub(r"\{.*?\}", "{}", route.resource.canonical if route.resource else "")
        if not path.startswith(FOR_NODES):
            found.setdefault(path, {"is": "route", "methods": []})["methods"].append(route.method)
    return {path: {**entry, "methods": sorted(set(entry["methods"]))} for path, entry in sorted(found.items())}


def _handle(url: str, body: bytes | None = None) -> Entry:
    request = urllib.request.Request(url, body, {"content-type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=20) as response:
            return {"is": "answer", "status": response.status, "shows": _names(json.load(response))}
    except urllib.error.HTTPError as refusal:
        with refusal:
            return {"is": "answer", "status": refusal.code, "shows": _names(json.load(refusal))}


def _shown_by(command: str, address: str) -> Entry:
    """Run a command in this process, through the entry point of the installed command, and describe its document."""
    (point,) = importlib.metadata.entry_points(group="console_scripts", name="ottla")
    output = io.TextIOWrapper(io.BytesIO(), write_through=True)
    with contextlib.redirect_stdout(output), contextlib.suppress(SystemExit):
        point.load()([*command.split(), "--servers", address, "-o", "json"])
    return {"is": "answer", "shows": _names(json.loads(output.buffer.getvalue()))}


def _names(document: Any) -> list[str]:
    return sorted(set(_paths(document, "")))


def _paths(document: Any, within: str) -> Iterator[str]:
    """Yield the fields of a document: ``groups`` and ``groups[].state`` of ``{"groups": [{"state": ...}]}``."""
    if isinstance(document, list):
        for one in document:
            yield from _paths(one, f"{within}[]")
    elif isinstance(document, dict):
        for name, value in document.items():
            path = "clusters.{}" if within == "clusters" else f"{within}.{name}".lstrip(".")  # by cluster id
            yield path
            yield from _paths(value, path)


def _operations(url: str) -> Surface:
    """Return the query parameters of each operation of the REST API, and the fields of its request and response."""
    with urllib.request.urlopen(url, timeout=20) as response:
        document = json.load(response)
    schemas, found = document["components"]["schemas"], {}
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            names = [f"?{one['name']}" for one in operation.get("parameters", ()) if one["in"] == "query"]
            bodies = {"request": operation.get("requestBody", {}), **operation["responses"]}
            for name, body in bodies.items():
                for content in body.get("content", {}).values():
                    names += _fields(content.get("schema", {}), name, schemas, ())
            found[f"{method.upper()} {re.sub(r'{.*?}', '{}', path)}"] = {"is": "operation", "shows": sorted(set(names))}
    return found


def _fields(schema: Any, within: str, schemas: dict[str, Any], seen: tuple[str, ...]) -> Iterator[str]:
    if not isinstance(schema, dict) or (reference := schema.get("$ref")) in seen:
        return
    if reference is not None:
        yield from _fields(schemas[reference.rpartition("/")[2]], within, schemas, (*seen, reference))
    for part in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), schema.get("additionalProperties")):
        yield from _fields(part, within, schemas, seen)
    yield from _fields(schema.get("items"), f"{within}[]", schemas, seen)
    for name, part in schema.get("properties", {}).items():
        yield f"{within}.{name}"
        yield from _fields(part, f"{within}.{name}", schemas, seen)


def _metrics(url: str) -> Surface:
    with urllib.request.urlopen(url, timeout=20) as response:
        families = list(text_string_to_metric_families(response.read().decode()))
    return {
        family.name: {
            "is": "metric",
            "type": family.type,
            "labels": sorted({label for sample in family.samples for label in sample.labels}),
        }
        for family in families
        if not family.name.endswith("_created")  # the library adds these, and a variable turns them off
    }
