"""A source's position moves on even if its records fail."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ottla.connect import Bad, Record, Source
from ottla.connect.tasks.encoding import position_of, position_value, unit_key
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.tasks.transforms import AwaitableTransform, chain
from ottla.connect.testing import MemoryOffsetStore, read_source
from tests.client.time_limit import limited


class Numbers(Source):
    """Yields 100 records."""

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Record]:
        for number in range(position or 0, 100):
            yield Record("t", number, position=number + 1)


def drop(record: Record) -> list[Record]:
    return []


def refuse(record: Record) -> list[Record]:
    raise Bad(record, "no")


@pytest.mark.parametrize("transform", [drop, refuse])
@limited
async def test_a_stream_of_which_nothing_is_left_still_moves_on(transform: Any) -> None:
    offset_store, dead = MemoryOffsetStore(), []
    task = SourceTask(
        Numbers(), offset_store, lambda _, bad: dead.append(bad), transform, poll_interval_s=0, quiet_commit_s=0
    )
    running = asyncio.create_task(task.run())
    while (await offset_store.positions()) != {unit_key("", ""): 100} and not running.done():
        await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running])
    assert await offset_store.positions() == {unit_key("", ""): 100}
    assert (offset_store.seen, len(dead)) == ([], 100 if transform is refuse else 0)


@limited
async def test_a_position_is_confirmed_only_once_it_is_stored_with_its_records() -> None:
    offset_store, confirmed = MemoryOffsetStore(), []

    class Confirming(Numbers):
        async def confirm(self, unit: Any, position: Any) -> None:
            confirmed.append((position, len(offset_store.records), *(await offset_store.positions()).values()))

    await read_source(Confirming(), offset_store)
    assert confirmed[-1] == (100, 100, 100)
    assert all(position == records == stored for position, records, stored in confirmed)


@limited
async def test_a_transform_that_returns_a_coroutine_stops_the_task_and_makes_no_dead_letter() -> None:
    async def enrich(record: Record) -> Record:
        return record

    source, dead = Numbers(), []
    source.errors_tolerance = "all"
    task = SourceTask(
        source, MemoryOffsetStore(), lambda _, bad: dead.append(bad), chain([lambda record: enrich(record)])
    )
    with pytest.raises(AwaitableTransform, match="transforms cannot wait"):
        await task.run()
    assert dead == []


@limited
async def test_a_source_that_cannot_list_its_units_fails():
    class Unreachable(Numbers):
        async def units(self):
            raise OSError("no route")

    with pytest.raises(OSError, match="no route"):
        await SourceTask(Unreachable(), MemoryOffsetStore(), None).run()


@pytest.mark.parametrize("position", [5, {"position": 5}, {"position": None}, {"position": {"position": 5}}, {"a": 5}])
def test_a_position_is_loaded_as_it_was_stored(position: Any) -> None:
    assert position_of(position_value(position)) == position
