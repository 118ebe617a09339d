"""An observer writes a copy of the metadata while it follows the quorum, and never replaces it by an older one."""

import asyncio
import errno
from pathlib import Path
from typing import Any

from ottla.raft.consensus.snapshot_manager import Captured
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ottla.raft.consensus.wal import EntryId
from ottla.raft.membership.log_position import LogPosition
from ottla.raft.membership.observer_snapshots import FILE, INTERVAL_S, ObserverSnapshots, read_copy
from tests.simulation.crashing_storage import CrashingStorage, PowerCut

DIRECTORY = Path("/raft")
VOTERS = VoterRecord(7, VoterSet({1: VoterEndpoint("a", 7080, "d1")}))


class Observer:
    """The state of an observer in one run. ``place`` is None while it votes."""

    def __init__(self, storage: CrashingStorage, index: int) -> None:
        self.storage = storage
        self.position: LogPosition | None = LogPosition(EntryId(index, 3), VOTERS)
        self.pauses: list[float] = []
        self.copies = ObserverSnapshots(
            directory=DIRECTORY,
            storage=storage,
            cluster_id="c",
            get_position=lambda: self.position,
            capture=lambda: Captured(2, lambda: iter((b"state at ", b"%d" % self.index))),
            run_blocking=self.run_blocking,
            sleep=self.pause,
        )

    @property
    def index(self) -> int:
        return 0 if self.position is None else self.position.entry.index

    async def run_blocking(self, call: Any) -> Any:
        return call()

    async def pause(self, seconds: float) -> None:
        self.pauses.append(seconds)
        await asyncio.Event().wait()


def saved(storage: CrashingStorage) -> bytes | None:
    found = read_copy(DIRECTORY, storage, "c")
    assert found is None or found.meta.voter_record == VOTERS
    return None if found is None else found.state


async def test_a_copy_has_the_newest_state_and_voters_and_is_not_repeated() -> None:
    storage = CrashingStorage()
    observer = Observer(storage, 10)
    await observer.copies.save()
    assert saved(storage) == b"state at 10"
    storage.fail("write", nth=1, error=errno.EIO)
    await observer.copies.save()  # nothing changed, so nothing is written
    storage.forgive()
    observer.position = LogPosition(EntryId(11, 3), VOTERS)
    await observer.copies.save()
    assert saved(storage) == b"state at 11"


async def test_a_restart_without_voters_keeps_the_copy() -> None:
    storage = CrashingStorage()
    await Observer(storage, 10).copies.save()
    for index in (1, 9, 10):
        await Observer(storage, index).copies.save()
        assert saved(storage) == b"state at 10"
    voter = Observer(storage, 12)
    voter.position = None
    await voter.copies.save()
    assert saved(storage) == b"state at 10"


async def test_a_copy_is_whole_wherever_the_power_is_cut() -> None:
    for change in range(1, 100):
        storage = CrashingStorage(change)
        await Observer(storage, 10).copies.save()
        storage.cut_power_at(change)
        try:
            await Observer(storage, 11).copies.save()
        except PowerCut:
            assert saved(storage.crash()) in (b"state at 10", b"state at 11")
        else:
            assert change > 3
            assert saved(storage.crash()) == b"state at 11"
            return
    raise AssertionError("the power was always cut")


async def test_a_full_disk_only_delays_the_copy() -> None:
    storage = CrashingStorage()
    observer = Observer(storage, 10)
    storage.fail("write", nth=1, error=errno.ENOSPC)
    running = asyncio.create_task(observer.copies.run())
    while not observer.pauses:
        await asyncio.sleep(0)
    running.cancel()
    assert observer.pauses == [INTERVAL_S]
    assert not storage.exists(DIRECTORY / FILE)
    storage.forgive()
    await observer.copies.save()
    assert saved(storage) == b"state at 10"
