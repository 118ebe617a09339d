"""A data directory is guarded for the cluster's level in spite of any interruption."""

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ottla.raft.membership.identity import DowngradeGuard, open_directory
from tests.simulation.crashing_storage import CrashingStorage, PowerCut, SeededRandomSource

PATH = Path("/data")


async def guard_for(storage: CrashingStorage, level: int) -> int:
    """Start on the directory, at this level of the cluster. Returns the number of pauses until it is guarded."""
    with open_directory(PATH, storage, SeededRandomSource(2)) as directory:
        pauses: list[float] = []
        saved = asyncio.Event()

        async def run_blocking(call: Callable[[], Any]) -> None:
            call()
            saved.set()

        async def pause(seconds: float) -> None:
            pauses.append(seconds)

        guard = DowngradeGuard(directory, run_blocking, pause)
        guard.follow(level)
        running = asyncio.create_task(guard.run())
        waiting = asyncio.create_task(saved.wait())
        if guard.level < level:
            await asyncio.wait([running, waiting], return_when=asyncio.FIRST_COMPLETED, timeout=10)
        running.cancel()
        waiting.cancel()
        ended, _ = await asyncio.gather(running, waiting, return_exceptions=True)
        if isinstance(ended, BaseException) and not isinstance(ended, asyncio.CancelledError):
            raise ended
        assert guard.level == level
        return len(pauses)


async def test_a_downgrade_guard_interrupted_by_power_loss_is_written_at_the_next_start() -> None:
    for change in range(1, 100):
        storage = CrashingStorage(change)
        with open_directory(PATH, storage, SeededRandomSource()) as directory:
            before = directory.identity
        storage.cut_power_at(change)
        try:
            await guard_for(storage, 2)
        except PowerCut:
            interrupted = True
        else:
            interrupted = False
        storage = storage.crash()
        with open_directory(PATH, storage, SeededRandomSource(3)) as directory:  # a new identity would have another id
            assert directory.identity.directory_id == before.directory_id
            assert interrupted or directory.identity.format_version == 2
        await guard_for(storage, 2)
        if not interrupted:
            assert change > 4
            return
    raise AssertionError("the power was always cut")


async def test_a_full_disk_delays_the_downgrade_guard_and_a_broken_one_ends_the_node() -> None:
    full = CrashingStorage()
    with open_directory(PATH, full, SeededRandomSource()):
        pass
    full.fail("write", nth=1, error=errno.ENOSPC)
    assert await guard_for(full, 2) == 1
    full.fail("sync", nth=1, error=errno.EIO)
    with open_directory(PATH, full, SeededRandomSource()) as directory, pytest.raises(OSError):
        directory.save(directory.identity)
