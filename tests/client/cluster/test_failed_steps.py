"""A bug in the scheduling of requests is logged, and producers and consumers continue."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from ottla.client.client import connect
from ottla.client.consume.fetcher import Fetcher
from ottla.client.produce.sender import Sender
from tests.client.fake_broker import FakeCluster

pytestmark = pytest.mark.slow


def failing_once(method: Callable[..., Any]) -> Callable[..., Any]:
    left = [RuntimeError("a bug of ours")]

    def call(*arguments: Any) -> Any:
        if left:
            raise left.pop()
        return method(*arguments)

    return call


@pytest.mark.interpreted
async def test_they_continue(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(Sender, "_metadata_is_old", failing_once(Sender._metadata_is_old))
    monkeypatch.setattr(Fetcher, "_is_fetchable", staticmethod(failing_once(Fetcher._is_fetchable)))
    async with asyncio.timeout(120), FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        async with client.producer() as producer, client.consumer("t") as consumer:
            await producer.send("t", b"v")
            assert (await anext(consumer)).value == b"v"
    assert caplog.text.count("RuntimeError: a bug of ours") == 2
