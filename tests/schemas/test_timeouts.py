"""A busy registry delays no disk work, and its timeouts have a code and the cause."""

import asyncio
import json
import threading
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp.test_utils import make_mocked_request

from ottla.broker.coordinator.schemas import coordinator
from ottla.broker.coordinator.schemas.preparation import Preparation
from ottla.broker.http import schemas as http
from ottla.broker.resources.environment import LOG_WORKERS, Executors
from ottla.client.errors import ConnectFailed
from ottla.protocol.schemas import SchemasRequest
from ottla.schemas import subprocess_runner

from .memory_registry import MemoryRegistry


async def test_schema_jobs_leave_the_threads_of_the_logs_free() -> None:
    workers, release = Executors(), threading.Event()
    jobs = [workers.run_for_schemas(release.wait) for _ in range(LOG_WORKERS)]
    try:
        assert await asyncio.wait_for(workers.run_for_logs(lambda: "flushed"), 10) == "flushed"
    finally:
        release.set()
        await asyncio.gather(*jobs)
        workers.stop()


async def test_a_request_that_gets_no_thread_reports_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "PREPARE_S", 0)
    busy = coordinator.SchemaCoordinator.__new__(coordinator.SchemaCoordinator)
    busy._preparation = Preparation(lambda call: asyncio.Event().wait())
    request = SchemasRequest("POST", ("subjects", "a", "versions"), {}, b'{"schema": "int"}')
    response = json.loads((await asyncio.wait_for(busy._decided(None, request), 10)).body)
    assert (response["error_code"], "busy checking schemas" in response["message"]) == (50002, True)


async def test_status_503_has_an_error_code(monkeypatch: pytest.MonkeyPatch) -> None:
    async def ask_any(*given: Any, **limits: float) -> None:
        raise ConnectFailed([("n1", "timed out")])

    async def client() -> Any:
        return SimpleNamespace(cluster=SimpleNamespace(ask_any=ask_any))

    async def read_body(request: object) -> bytes:
        return b""

    monkeypatch.setattr(http, "read_body", read_body)
    monkeypatch.setattr(
        http, "current_caller", lambda: SimpleNamespace(mode="on", principal="", host="", program="", port="")
    )
    response = await http.SchemaHandlers(client, "", lambda request: None).handle(
        make_mocked_request("GET", "/subjects")
    )
    message = "the registry did not answer within 10 seconds: timed out"
    assert (response.status, json.loads(response.body)) == (503, {"error_code": 50002, "message": message})


def test_a_check_that_times_out_does_not_call_the_schema_invalid(monkeypatch: pytest.MonkeyPatch) -> None:
    registry = MemoryRegistry()
    registry.add("a", '"int"')
    monkeypatch.setattr(subprocess_runner, "TIMEOUT_S", -1)
    assert registry.add("a", '"long"') == 50002
    assert "try again" in registry.message
