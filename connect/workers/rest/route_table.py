"""One row for each route of a worker's port: its handler, its permission and its audit rule."""

from collections.abc import Callable
from enum import Enum, auto
from typing import Any, NamedTuple

from ..configs import TargetState


class Needs(Enum):
    """What a caller needs who has neither the port's secret nor ``alter`` on the cluster."""

    PUBLIC = auto()
    MONITOR = auto()  # the route shows no settings: ``describe`` on the cluster, or as for READ
    READ = auto()  # ``read`` on the group's config topic
    WRITE = auto()  # ``read`` and ``write`` on it


class Route(NamedTuple):
    """How a worker serves one method and path. If it ``is_reported``, tasks/audit.py names its caller."""

    method: str
    path: str
    handler: Callable[[Any], Any]  # selects it from the handlers of server.py
    needs: Needs
    is_reported: bool


PUBLIC, MONITOR, READ, WRITE = Needs.PUBLIC, Needs.MONITOR, Needs.READ, Needs.WRITE
REPORTED, NO_LINE = True, False

_ROWS = (
    Route("GET", "/", lambda to: to.root, MONITOR, NO_LINE),
    Route("GET", "/health", lambda to: to.health, PUBLIC, NO_LINE),
    Route("GET", "/metrics", lambda to: to.metrics, MONITOR, NO_LINE),
    Route("GET", "/admin/loggers", lambda to: to.loggers.all, MONITOR, NO_LINE),
    Route("GET", "/admin/loggers/{logger}", lambda to: to.loggers.one, MONITOR, NO_LINE),
    Route("PUT", "/admin/loggers/{logger}", lambda to: to.loggers.set, WRITE, NO_LINE),
    Route("GET", "/connector-plugins", lambda to: to.plugins.all, MONITOR, NO_LINE),
    Route("GET", "/connector-plugins/{plugin}/config", lambda to: to.plugins.config, READ, NO_LINE),
    Route("PUT", "/connector-plugins/{plugin}/config/validate", lambda to: to.plugins.validate, WRITE, NO_LINE),
    Route("GET", "/connectors", lambda to: to.connectors.all, MONITOR, NO_LINE),
    Route("POST", "/connectors", lambda to: to.connectors.create, WRITE, REPORTED),
    Route("GET", "/connectors/{name}", lambda to: to.connectors.info, READ, NO_LINE),
    Route("DELETE", "/connectors/{name}", lambda to: to.connectors.remove, WRITE, REPORTED),
    Route("GET", "/connectors/{name}/config", lambda to: to.connectors.config, READ, NO_LINE),
    Route("PUT", "/connectors/{name}/config", lambda to: to.connectors.put, WRITE, REPORTED),
    Route("PATCH", "/connectors/{name}/config", lambda to: to.connectors.patch, WRITE, REPORTED),
    Route("GET", "/connectors/{name}/status", lambda to: to.connectors.status, MONITOR, NO_LINE),
    Route("GET", "/connectors/{name}/tasks", lambda to: to.connectors.tasks, READ, NO_LINE),
    Route("GET", "/connectors/{name}/tasks/{task}/status", lambda to: to.connectors.task_status, MONITOR, NO_LINE),
    Route("POST", "/connectors/{name}/tasks/{task}/restart", lambda to: to.connectors.restart_task, WRITE, REPORTED),
    Route("POST", "/connectors/{name}/restart", lambda to: to.connectors.restart, WRITE, REPORTED),
    Route("PUT", "/connectors/{name}/pause", lambda to: to.connectors.target(TargetState.PAUSED, 202), WRITE, REPORTED),
    Route(
        "PUT", "/connectors/{name}/resume", lambda to: to.connectors.target(TargetState.STARTED, 202), WRITE, REPORTED
    ),
    Route("PUT", "/connectors/{name}/stop", lambda to: to.connectors.target(TargetState.STOPPED, 204), WRITE, REPORTED),
    Route("GET", "/connectors/{name}/topics", lambda to: to.connectors.topics, READ, NO_LINE),
    Route("PUT", "/connectors/{name}/topics/reset", lambda to: to.connectors.reset_topics, WRITE, REPORTED),
    Route("GET", "/connectors/{name}/offsets", lambda to: to.offsets.show, READ, NO_LINE),
    Route("PATCH", "/connectors/{name}/offsets", lambda to: to.offsets.alter, WRITE, REPORTED),
    Route("DELETE", "/connectors/{name}/offsets", lambda to: to.offsets.reset, WRITE, REPORTED),
)
ROUTES = {(route.method, route.path): route for route in _ROWS}
