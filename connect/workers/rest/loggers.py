"""The requests about the levels of loggers, which apply to a worker and its tasks."""

import logging
import time
from typing import Any

from aiohttp import web

from ..worker import ConnectWorker
from .problems import RestError, answer, body_of

LEVELS = {"TRACE": 5, "DEBUG": 10, "INFO": 20, "WARN": 30, "ERROR": 40, "FATAL": 50, "OFF": 60}


class LoggerHandlers:
    """Answers requests."""

    def __init__(self, worker: ConnectWorker) -> None:
        self._worker = worker
        self._changed_ms: dict[str, int] = {}

    def routes(self) -> list[web.RouteDef]:
        """Return the paths."""
        one = "/admin/loggers/{logger}"
        return [web.get("/admin/loggers", self._all), web.get(one, self._one), web.put(one, self._set)]

    def _shown(self, name: str) -> dict[str, Any]:
        level = logging.getLogger(None if name == "root" else name).getEffectiveLevel()
        return {
            "level": next((text for text, number in LEVELS.items() if number >= level), "OFF"),
            "last_modified": self._changed_ms.get(name),
        }

    async def _all(self, request: web.Request) -> web.Response:
        known = logging.root.manager.loggerDict
        names = [name for name, each in known.items() if isinstance(each, logging.Logger) and each.level]
        return answer({name: self._shown(name) for name in sorted({"root", *names})})

    async def _one(self, request: web.Request) -> web.Response:
        name = request.match_info["logger"]
        if name != "root" and name not in logging.root.manager.loggerDict:
            raise RestError(404, f"Logger {name} not found.")
        return answer(self._shown(name))

    async def _set(self, request: web.Request) -> web.Response:
        body, name = await body_of(request), request.match_info["logger"]
        if "level" not in body:
            raise RestError(400, "Desired 'level' parameter was not specified in request.")
        level = str(body["level"]).upper()
        if level not in LEVELS:
            raise RestError(404, f"invalid log level '{level}'.", hint=f"Give one of {', '.join(LEVELS)}.")
        self._changed_ms[name] = time.time_ns() // 1_000_000
        self._worker.set_level(name, LEVELS[level])
        return answer([name])
