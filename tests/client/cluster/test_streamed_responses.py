"""A streamed response goes on while its reader accepts anything."""

import asyncio
from itertools import count
from types import SimpleNamespace

import pytest

from ottla.client.cluster import streamed_responses


@pytest.mark.parametrize("step", [0, 1])
async def test_only_a_reader_without_progress_times_out(step: int, monkeypatch: pytest.MonkeyPatch) -> None:
    written, checks, has_room = [], count(), asyncio.Event()

    def sent_bytes(transport: None) -> int:
        if (number := next(checks)) == 5:
            has_room.set()
        return number * step

    async def write(data: bytes) -> None:
        written.append(data)
        await has_room.wait()

    monkeypatch.setattr(streamed_responses, "sent_bytes", sent_bytes)
    request, data = SimpleNamespace(transport=None), bytes(range(256)) * 300
    writing = streamed_responses.write_while_read(request, SimpleNamespace(write=write), data, 0.001)
    if step:
        await writing
        assert b"".join(written) == data
    else:
        with pytest.raises(TimeoutError):
            await writing
