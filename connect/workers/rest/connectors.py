"""The REST handlers for connectors and their tasks."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any

from aiohttp import web

from ottla.client import connect
from ottla.client.version import VERSION
from ottla.common.tasks import wait_at_most

from ...secrets import HIDDEN, shown_settings
from ...tasks.audit import ConnectorChange, report
from ...tasks.supervisor import ConnectorStatus
from ..configs import STATES, ConfigRecords, Configs, TargetState, created, removed, restarted, restarted_task, targeted
from ..groups import ConnectorTaskId
from ..overview import DecideConfigChange, change
from ..properties import Properties, check_properties, check_storable, type_of
from ..statuses import TOPIC, Status
from ..subprocess_runner import separately
from ..worker import ConnectWorker
from .access import check_allowed, is_monitor
from .problems import RestError, body_of, json_response, unknown
from .sink_paths import check_sink_paths

LATE_S = 10.0
"""After a change, a worker waits at most this long until it has read the change itself."""


class ConnectorHandlers:
    """The handlers of /connectors. ``allowed`` restricts what connectors may use, unless it is None."""

    def __init__(self, worker: ConnectWorker, allowed: Collection[str] | None, own_files: Collection[str] = ()) -> None:
        self._own_files = own_files
        self._worker = worker
        self._allowed = allowed

    # --- reading -----------------------------------------------------------------------------------------------------

    def find(self, request: web.Request) -> str:
        """Return the connector name from the request's path. Raises RestError if no such connector exists."""
        name = request.match_info["name"]
        if name not in self._worker.configs.connectors:
            raise unknown(name)
        return name

    def _tasks_of(self, name: str) -> list[ConnectorTaskId]:
        assignment = self._worker.configs.assignment()
        return [task for task in self._worker.configs.tasks() if task[0] == name and task in assignment]

    def _info(self, name: str) -> dict[str, Any]:
        properties = self._worker.configs.connectors[name]
        tasks = [{"connector": name, "task": number} for _, number in self._tasks_of(name)]
        return {"name": name, "config": shown_settings(properties), "tasks": tasks, "type": type_of(properties)}

    def _status(self, name: str) -> dict[str, Any]:
        configs, statuses = self._worker.configs, self._worker.statuses
        unassigned = Status(ConnectorStatus.UNASSIGNED, self._worker.location.worker_id, VERSION)

        def shown(status: Status) -> dict[str, Any]:
            if is_monitor():  # errors quote settings and records
                status = status._replace(trace=None, waiting="")
            return _shown(statuses.present(status).without_secrets(configs.connectors[name]))

        found, target = shown(statuses.connectors.get(name, unassigned)), configs.target(name)
        if target is not TargetState.STARTED:  # the workers may not have reported the new status yet
            found["state"] = STATES[target]
        tasks = [{"id": task[1], **shown(statuses.tasks.get(task, unassigned))} for task in self._tasks_of(name)]
        return {"name": name, "connector": found, "tasks": tasks, "type": type_of(configs.connectors[name])}

    async def all(self, request: web.Request) -> web.Response:
        """List connectors, with ``expand`` also their settings and status."""
        names = sorted(self._worker.configs.connectors)
        shown: dict[str, Callable[[str], Any]] = {"info": self._info, "status": self._status}
        parts = [part for part in request.query.getall("expand", []) if part in shown]
        return json_response({name: {part: shown[part](name) for part in parts} for name in names} if parts else names)

    async def info(self, request: web.Request) -> web.Response:
        return json_response(self._info(self.find(request)))

    async def config(self, request: web.Request) -> web.Response:
        """Show the settings of a connector."""
        return json_response(shown_settings(self._worker.configs.connectors[self.find(request)]))

    async def status(self, request: web.Request) -> web.Response:
        """Show the state of a connector and its tasks."""
        return json_response(self._status(self.find(request)))

    async def tasks(self, request: web.Request) -> web.Response:
        name = self.find(request)
        config = shown_settings(self._worker.configs.connectors[name])
        return json_response(
            [{"id": {"connector": name, "task": task[1]}, "config": config} for task in self._tasks_of(name)]
        )

    def _find_task(self, request: web.Request) -> ConnectorTaskId:
        name, number = self.find(request), request.match_info["task"]
        task = name, int(number) if number.isdecimal() else -1
        if task not in self._tasks_of(name):
            raise RestError(404, f"Unknown task: {name}-{number}")
        return task

    async def task_status(self, request: web.Request) -> web.Response:
        name, number = self._find_task(request)
        return json_response(next(task for task in self._status(name)["tasks"] if task["id"] == number))

    async def topics(self, request: web.Request) -> web.Response:
        """List the topics that a connector has used."""
        name = request.match_info["name"]
        return json_response({name: {"topics": sorted(self._worker.statuses.topics.get(name, ()))}})

    # --- changing ----------------------------------------------------------------------------------------------------

    async def _change(self, decide: DecideConfigChange) -> None:
        """Change connectors, and wait until this worker has replayed the change."""
        location = self._worker.location
        offset = await change(location.servers, location.group, decide)
        await wait_at_most(LATE_S, self._worker.config_reader.reached(0, offset))  # it is stored in any case

    async def _set(
        self,
        request: web.Request,
        name: str,
        config: Mapping[str, Any],
        target: TargetState | None = None,
        *,
        may_exist: bool = True,
        before: Properties | None = None,
    ) -> web.Response:
        """Store a connector's settings. With ``before``, fail with 409 if the stored settings differ from it."""
        properties = {key: _text(key, value) for key, value in config.items() if value is not None}
        properties.setdefault("name", name)
        stored = self._worker.configs.connectors.get(name, {})
        # A program that reads the settings and sends them back must not replace a secret by its mask.
        properties |= {key: stored[key] for key, value in properties.items() if value == HIDDEN and key in stored}
        check_storable(properties, stored)
        if self._allowed is not None:
            check_allowed(properties, self._allowed, Path.cwd())
            others = list(self._worker.configs.connectors.values())
            await asyncio.to_thread(check_sink_paths, properties, others, self._allowed, Path.cwd(), self._own_files)
        await separately(check_properties, name, properties)
        is_new = True

        def decide(configs: Configs) -> ConfigRecords:
            nonlocal is_new
            now = configs.connectors.get(name)
            is_new = now is None
            if not is_new and not may_exist:
                raise RestError(409, f"Connector {name} already exists", hint="Change it: PUT /connectors/NAME/config")
            if before not in (None, now):
                raise RestError(409, f"Connector {name} was changed concurrently", hint="Send the request again.")
            return created(name, properties, target)

        await self._change(decide)
        if not is_new:
            return json_response({**self._info(name), "config": shown_settings(properties)})
        shown = {"name": name, "config": shown_settings(properties), "tasks": [], "type": type_of(properties)}
        return json_response(shown, 201, {"location": f"{request.scheme}://{request.host}/connectors/{name}"})

    async def create(self, request: web.Request) -> web.Response:
        body = await body_of(request)
        name, config, state = body.pop("name", None), body.pop("config", None), body.pop("initial_state", None)
        if body:
            raise RestError(400, f"Unknown field {next(iter(body))}", hint="There are name, config and initial_state.")
        if not isinstance(config, dict):
            raise RestError(400, "The field config is missing", hint='Send {"name": "logs", "config": {...}}')
        name = config.get("name") if name is None else name
        if not isinstance(name, str) or not name.strip() or "/" in name:
            raise RestError(400, "The name of the connector is missing or has a slash")
        states = {
            None: None,
            "RUNNING": TargetState.STARTED,
            "PAUSED": TargetState.PAUSED,
            "STOPPED": TargetState.STOPPED,
        }
        if state not in states:
            raise RestError(400, f"Unknown initial_state {state}", hint="Give RUNNING, PAUSED or STOPPED.")
        return await self._set(request, name, config, states[state], may_exist=False)

    async def put(self, request: web.Request) -> web.Response:
        """Create a connector, or replace its settings."""
        return await self._set(request, request.match_info["name"], await body_of(request))

    async def patch(self, request: web.Request) -> web.Response:
        """Change some settings. Null removes one."""
        body, name = await body_of(request), self.find(request)
        before = self._worker.configs.connectors[name]
        return await self._set(request, name, {**before, **body}, before=before)

    async def remove(self, request: web.Request) -> web.Response:
        name = self.find(request)
        await self._change(
            lambda configs: removed(name, configs.connectors[name]) if name in configs.connectors else {}
        )
        return web.Response(status=204)

    def target(self, target: TargetState, status: int) -> Any:
        """Return the handler that gives a connector this target state."""

        async def handle(request: web.Request) -> web.Response:
            name = self.find(request)
            await self._change(lambda configs: {} if configs.target(name) is target else targeted(name, target))
            return web.Response(status=status)

        return handle

    async def restart(self, request: web.Request) -> web.Response:
        """Restart a connector's failed tasks, or all its tasks with ``includeTasks`` and without ``onlyFailed``."""
        name = self.find(request)
        include, only = (request.query.get(key, "").lower() == "true" for key in ("includeTasks", "onlyFailed"))
        status = self._status(name)
        await self._change(lambda configs: restarted(name, include_tasks=include, only_failed=only))
        if not include and not only:
            return web.Response(status=204)
        for part in (status["connector"], *status["tasks"]):
            if part["state"] == ConnectorStatus.FAILED or not only:
                part["state"] = ConnectorStatus.RESTARTING
        return json_response(status, 202)

    async def restart_task(self, request: web.Request) -> web.Response:
        task = self._find_task(request)
        await self._change(lambda configs: restarted_task(task))
        return web.Response(status=204)

    async def reset_topics(self, request: web.Request) -> web.Response:
        """Forget the topics that a connector has used."""
        name = request.match_info["name"]
        topics, location = sorted(self._worker.statuses.topics.get(name, ())), self._worker.location
        await self._worker.write_statuses([(f"{TOPIC}{topic}:connector-{name}", None) for topic in topics])
        async with connect(location.servers) as client:
            await report(client, ConnectorChange(location.group.status, name, "alter", {"used topics": topics}, {}))
        return web.Response(status=202)


def _shown(status: Status) -> dict[str, Any]:
    found = {"state": status.state, "worker_id": status.worker_id, "version": status.version}
    if status.waiting:
        found["waiting"] = status.waiting
    return found if status.trace is None else {**found, "trace": status.trace}


def _text(name: str, value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, str | int | float):
        raise RestError(400, f"The setting {name} is not a text")
    return str(value)
