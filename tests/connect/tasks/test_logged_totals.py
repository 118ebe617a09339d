"""The log gets a connector's true totals of skipped and unfit records, whatever its own messages leave out."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from ottla.connect import Sink, Source
from ottla.connect.tasks import progress
from ottla.connect.tasks.sink.task import SinkTask
from ottla.connect.testing import read_source


class Skipping(Source):
    connector_name = "skipping"

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Any]:
        self.skipped_records = 7
        for item in ():
            yield item


async def test_the_total_is_logged_when_a_source_ends(caplog: pytest.LogCaptureFixture) -> None:
    await read_source(Skipping())
    assert caplog.messages == ["skipping has skipped records. Total since its last start: 7."]


async def test_totals_are_logged_while_a_sink_is_quiet_and_when_it_ends(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    @asynccontextmanager
    async def join(sink: Sink) -> AsyncIterator[Any]:
        sink.skipped_records = 3
        yield await asyncio.Event().wait()

    async def write_dead_letters(_: object) -> None: ...

    monkeypatch.setattr(progress, "WATCH_S", 0)
    sink = Sink()
    running = asyncio.create_task(SinkTask(sink, join, write_dead_letters).run())
    for _ in range(5 * progress.TOTALS_TURNS):
        await asyncio.sleep(0)
    sink.unfit_records = 4
    assert [message.rpartition(" ")[2] for message in caplog.messages] == ["3."]
    running.cancel()
    await asyncio.wait([running])
    assert [message.rpartition(" ")[2] for message in caplog.messages] == ["3.", "4."]
