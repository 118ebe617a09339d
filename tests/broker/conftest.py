"""Fixtures that the tests of stopping nodes share."""

import asyncio

import pytest

from ottla.broker.api.fetch import LongPoll


@pytest.fixture
def polled(monkeypatch: pytest.MonkeyPatch) -> asyncio.Event:
    """Return an event that is set when a request waits for new records."""
    event, begin = asyncio.Event(), LongPoll.begin

    def noted(poll: LongPoll, *arguments: object) -> None:
        begin(poll, *arguments)
        if not poll.is_done:
            event.set()

    monkeypatch.setattr(LongPoll, "begin", noted)
    return event
