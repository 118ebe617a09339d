"""The limits of the Kafka port for its connections."""

import asyncio
import math
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.config import load_settings
from ottla.broker.kafka import server as server_module
from ottla.broker.kafka.codec.frames import CLIENT_ID_MAX, read_header
from ottla.broker.kafka.request_context import KafkaClient
from ottla.broker.kafka.server import KafkaComponents, KafkaServer
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.security.quotas import QuotaManager
from tests.helpers.budgets import budgets

from .fake_server import FakeServer, Story
from .kio_bytes import frame_of, request_class

MAX = 1 << 20


class Silent:
    """A connection whose time is over."""

    deadline_s = log_in_by_s = 0.0
    caller = KafkaClient("", "")

    def __init__(self, busy: bool) -> None:
        self.busy = busy
        self.ended = asyncio.Event()

    def disconnect(self) -> None:
        self.ended.set()


async def nothing() -> None: ...


def server_of(tmp_path: Path, inflight: int = MAX, **served: Any) -> KafkaServer:
    settings = load_settings({"data": str(tmp_path), "kafka": "127.0.0.1:0", "inflight_bytes_max": 256 << 20})
    server = KafkaServer(settings, Metrics(), budgets(inflight))
    view: Any = SimpleNamespace(api=SimpleNamespace(meter=QuotaManager()))
    server._components = KafkaComponents(view, served.get("has_room", lambda: True), nothing)
    server._metadata, server.disk_has_capacity = view, server._components.has_capacity
    return server


async def test_a_client_that_waits_for_a_response_is_not_idle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "SWEEP_S", 0.0)
    server, busy, idle = server_of(tmp_path), Silent(True), Silent(False)
    server._connections = {busy: None, idle: None}  # type: ignore[dict-item]
    sweeping = asyncio.create_task(server._sweep())
    await idle.ended.wait()
    sweeping.cancel()
    assert not busy.ended.is_set()


async def test_the_sweep_begins_with_the_first_connection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "SWEEP_S", 0.0)
    server, idle = server_of(tmp_path), Silent(False)
    sweeping = asyncio.create_task(server._sweep())
    await asyncio.sleep(0)
    assert server.opened(idle)  # type: ignore[arg-type]
    await asyncio.wait_for(idle.ended.wait(), 10)
    sweeping.cancel()


async def test_who_must_log_in_and_does_not_is_hung_up_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "SWEEP_S", 0.0)
    server, late, early = server_of(tmp_path), Silent(False), Silent(False)
    late.deadline_s = early.deadline_s = early.log_in_by_s = math.inf
    server._connections = {early: None, late: None}  # type: ignore[dict-item]
    server.must_log_in = True
    sweeping = asyncio.create_task(server._sweep())
    await asyncio.wait_for(late.ended.wait(), 10)
    sweeping.cancel()
    assert not early.ended.is_set()


async def test_a_pending_connection_is_not_accepted_when_the_server_drains(tmp_path: Path) -> None:
    server, first, second = server_of(tmp_path), Silent(False), Silent(False)
    assert server.opened(first)  # type: ignore[arg-type]
    server.closed(first)  # type: ignore[arg-type]
    server.finish()
    assert not server.opened(second)  # type: ignore[arg-type]


@pytest.mark.parametrize(("inflight", "disk", "room"), [(MAX, True, True), (5, True, False), (MAX, False, False)])
async def test_the_next_request_waits_for_capacity_in_the_node(
    tmp_path: Path, inflight: int, disk: bool, room: bool
) -> None:
    server, fake = server_of(tmp_path, inflight, has_room=lambda: disk), FakeServer()
    fake.memory, fake.disk_has_capacity, fake.has_room = server.memory, server.disk_has_capacity, asyncio.Event()
    story = Story(server=fake)
    story.send(ApiKey.PRODUCE, 1)
    assert story.transport.reading == room


@pytest.mark.parametrize("version", [0, 3])
def test_a_name_of_a_client_is_kept_to_a_length(version: int) -> None:
    header = read_header(memoryview(frame_of(request_class(ApiKey.LIST_GROUPS, version)(), "x" * 3_000)))
    assert header.client_id == "x" * CLIENT_ID_MAX


async def test_a_connection_that_cannot_be_closed_keeps_no_other_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Broken(Silent):
        def disconnect(self) -> None:
            raise AssertionError("a bug of ours")

    monkeypatch.setattr(server_module, "SWEEP_S", 0.0)
    server, idle = server_of(tmp_path), Silent(False)
    server._connections = {Broken(False): None, idle: None}  # type: ignore[dict-item]
    sweeping = asyncio.create_task(server._sweep())
    await asyncio.wait_for(idle.ended.wait(), 10)
    sweeping.cancel()
