"""Fixtures that several test modules of the client share."""

import asyncio
import threading
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from tests.client.asked_coordinators import Asked
from tests.client.both_apis import APIS, Connect, connect_with
from tests.client.fake_broker import FakeCluster

SECONDS_MAX = 120


@pytest.fixture(params=APIS)
def connect(request: pytest.FixtureRequest) -> Connect:
    """Run a case twice: with the asyncio SDK's ``connect``, and with one that drives the blocking SDK."""
    return partial(connect_with, request.param)


@pytest.fixture
def api() -> str:
    """The API of a module's fixture ``client``. ``@both_apis`` runs a case with each."""
    return "asyncio"


@pytest.fixture
def fake() -> Iterator[FakeCluster]:
    """Start a fake cluster whose loop runs in another thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    def run(work: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(work, loop).result(SECONDS_MAX)

    cluster = FakeCluster(2)
    run(cluster.__aenter__())
    yield cluster
    run(cluster.__aexit__())
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Asked:
    """Note the requests to coordinators."""
    return Asked(monkeypatch)
