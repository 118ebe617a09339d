"""Describes connectors, and the HTTP ports of the workers of Connect and Streams."""

import asyncio
import socket
from collections.abc import Iterable
from typing import Any
from unittest import mock

from ottla.connect.configuration import BUILT_IN, find_connector
from ottla.connect.settings import describe_settings
from ottla.connect.workers.rest import server, server as connect_figures
from ottla.streams.queries.routes import store_routes
from ottla.streams.runtime import http_server as streams_figures
from ottla.streams.runtime.http_server import http_port

from .compatible import Surface
from .node_surface import describe_routes, noting_routers


def describe_connectors() -> Surface:
    """Return the built-in connectors and their settings."""
    found: Surface = {}
    for name in BUILT_IN:
        settings = describe_settings(find_connector(name))
        arguments = [one.name if one.default is None else f"{one.name}={one.default}" for one in settings]
        found[name] = {"is": "connector", "arguments": ["*", *arguments]}
        found |= {f"{name} {one.name}": {"is": "setting", "choices": one.type.split(" or ")} for one in settings}
    return found


def describe_workers() -> Surface:
    """Return the routes and metrics of both kinds of workers."""
    return asyncio.run(_connect_worker()) | asyncio.run(_streams_worker())


async def _connect_worker() -> Surface:
    worker = mock.Mock(tasks={})
    with noting_routers() as routers, socket.create_server(("127.0.0.1", 0)) as port:
        async with server.serve(port, worker, None, None, mock.Mock()):
            routes = {f"connect {path}": entry for path, entry in describe_routes(routers).items()}
    return routes | _metrics(connect_figures.WorkerMetrics(worker).collect())


async def _streams_worker() -> Surface:
    figures = streams_figures.StreamsMetrics("app", mock.Mock(counts={}), lambda: 0)
    with noting_routers() as routers:
        async with http_port("127.0.0.1:0", figures, store_routes(mock.Mock(), mock.Mock())):
            routes = {f"streams {path}": entry for path, entry in describe_routes(routers).items()}
    return routes | _metrics(figures.collect())


def _metrics(families: Iterable[Any]) -> Surface:
    return {one.name: {"is": "metric", "type": one.type, "labels": sorted(one._labelnames)} for one in families}
