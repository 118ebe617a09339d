"""A move between directories loses no record if the node dies at any of its writes, or starts without one disk."""

import errno
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from ottla.log.errors import StorageFailed
from ottla.log.model import BrokerEpoch, LeaderEpoch, Offset
from tests.log.builders import PARTITION, TOPIC_ID, batch, whole
from tests.log.housekeeping import batches_of, drive
from tests.simulation.crashing_storage import CrashingStorage, PowerCut, SeededRandomSource

from .moving import CHANGING, GROWING, SOURCE, TARGET, Moving, held, opened, started

pytestmark = pytest.mark.slow

LAST_WRITES = 60
"""The switch and everything after it is among so many writes at the end."""


def interrupted(seed: int, steps: Sequence[str], last: int | None = None) -> Iterator[Moving]:
    """Yield the same history, stopped at each write in turn, or at each of the ``last`` ones."""
    moving = Moving(seed, steps)
    before = moving.storage.changes
    history(moving)
    writes = moving.storage.changes - before
    for change in range(1 if last is None else writes - last, writes + 2):
        moving = Moving(seed, steps)
        moving.storage.cut_power_at(change)
        with suppress(PowerCut):
            history(moving)
        yield moving


def history(moving: Moving) -> None:
    moving.move()
    moving.do("append", "sync", "end")


def died(moving: Moving, power: bool) -> CrashingStorage:
    return moving.storage.crash(moving.storage.changes) if power else moving.storage.kill()


@pytest.mark.parametrize("power", [False, True])
@pytest.mark.parametrize("seed", range(1))
def test_no_record_is_lost_at_any_write_of_a_move(seed: int, power: bool) -> None:
    histories = interrupted(seed, GROWING if seed % 4 == 3 else CHANGING)
    assert {moving.check_start(died(moving, power), power_was_lost=power) for moving in histories} == {SOURCE, TARGET}


@pytest.mark.parametrize("seed", range(1))
def test_a_start_after_a_kill_may_lose_the_power_at_any_write(seed: int) -> None:
    for moving in interrupted(seed, GROWING, LAST_WRITES):
        storage = moving.storage.kill()
        for change in count(1):  # each start gets one write further than the one before
            storage.cut_power_at(change)
            with suppress(PowerCut):
                for path in started(storage).unused:
                    storage.remove_tree(path)
                    storage.sync_directory(path.parent)
                break
            storage = storage.kill() if (change + seed) % 3 else storage.crash()
        moving.check_start(storage.crash(), power_was_lost=True)


@pytest.mark.parametrize("dead", [SOURCE, TARGET], ids=["source", "target"])
@pytest.mark.parametrize("seed", range(1))
def test_while_one_disk_is_dead_the_log_is_whole_or_offline(seed: int, dead: Path) -> None:
    served = set()
    for moving in interrupted(seed, GROWING, LAST_WRITES):
        power = (moving.storage.changes + seed) % 2 == 0
        storage = died(moving, power)
        storage.break_below(dead)
        logs = started(storage, power_was_lost=power)
        try:
            log = logs.get_or_create(PARTITION, TOPIC_ID, moving.config)
        except StorageFailed:
            served.add(False)
        else:
            served.add(True)
            moving.check(log, moving.synced_to if power else moving.written_to)
            log.append_as_leader(batch(), LeaderEpoch(99))  # the other disk lacks it when it is back
            moving.written_to = moving.synced_to = log.log_end_offset
            moving.stored = [each for each in moving.stored if each.base_offset < log.log_start_offset]
            moving.stored += batches_of(whole(log))
        for path in logs.unused:
            storage.remove_tree(path)
        logs.write_clean_shutdown(BrokerEpoch(1))
        storage.repair(dead)
        moving.check_start(storage.kill(), power_was_lost=power)
    assert served == {False, True}


@pytest.mark.parametrize("left", [SOURCE, TARGET], ids=["source", "target"])
@pytest.mark.parametrize("seed", range(1))
def test_if_one_disk_is_gone_the_log_is_whole_or_reported_as_lost(seed: int, left: Path) -> None:
    for moving in interrupted(seed, GROWING, LAST_WRITES):
        storage = moving.storage.kill()
        had = held(storage, left)
        logs = started(storage, left, power_was_lost=False)
        log = logs.get_or_create(PARTITION, TOPIC_ID, moving.config)
        if had == [str(PARTITION)]:
            assert log.log_end_offset >= moving.written_to
        else:
            assert {lost.topic_partition for lost in logs.quarantined} == {PARTITION}
            assert logs.unused == [], "the other files may have the only records that are left"


class NothingLasts(SeededRandomSource):
    """Lets a power failure lose every change that was not synced."""

    def randbelow(self, bound: int) -> int:
        return 0


@pytest.mark.parametrize("deletes", [False, True])
def test_a_start_does_not_rely_on_changes_that_a_killed_process_had_not_synced(
    deletes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process is killed before it syncs its decision, or the removal of the note."""
    moving = Moving()
    move, sync_directory = moving.caught_up(), moving.storage.sync_directory

    def die_before(path: Path) -> None:
        if path == (TARGET / str(PARTITION) if deletes else SOURCE):
            raise PowerCut
        sync_directory(path)

    monkeypatch.setattr(moving.storage, "sync_directory", die_before)
    with pytest.raises(PowerCut):
        moving.finish(move)
    storage = moving.storage.kill()
    storage.fail("create", error=errno.ENOSPC, name_contains=str(SOURCE))  # a new checkpoint would sync the directory
    [old] = opened(storage).unused
    if deletes:
        storage.remove_tree(old)
        storage.sync_directory(SOURCE)
    assert moving.check_start(storage.crash(NothingLasts()), power_was_lost=True) == TARGET


def switched() -> Moving:
    """Return a log that has records in the target, where the note is not yet removed."""
    moving = Moving()
    drive(moving.caught_up().switch(Offset(0)))
    moving.do("append", "sync")
    return moving


def test_each_start_reports_a_copy_whose_source_is_gone_until_the_quorum_knows() -> None:
    moving = switched()
    storage = moving.storage
    for _ in range(2):
        logs = started(storage := storage.kill(), TARGET)
        assert logs.get_or_create(PARTITION, TOPIC_ID).log_end_offset == moving.written_to
        assert [lost.topic_partition for lost in logs.quarantined] == [PARTITION]
    logs.damage_reported()
    logs = started(storage.crash(), TARGET)
    assert logs.get_or_create(PARTITION, TOPIC_ID).log_end_offset == moving.written_to
    assert logs.quarantined == []


def test_a_copy_is_kept_if_its_disk_returns_after_an_empty_log_has_replaced_it() -> None:
    storage = switched().storage.kill()
    logs = started(storage, SOURCE)
    logs.get_or_create(PARTITION, TOPIC_ID)
    logs.damage_reported()
    logs = started(storage := storage.kill())
    assert (logs.path_of(PARTITION), logs.unused, held(storage, TARGET)) == (SOURCE, [], ["quarantined"])


def test_a_copy_is_recovered_although_its_disk_was_closed_cleanly() -> None:
    moving = Moving()
    move = moving.caught_up()
    moving.do("append", "end", "end")  # the index of aborted transactions has these only in memory
    moving.storage.fail("sync_directory", name_contains=str(SOURCE))
    with pytest.raises(StorageFailed):
        drive(move.switch(Offset(0)))
    drive(move.clear_away())
    assert [manager.path for manager in moving.logs.healthy] == [TARGET]
    moving.logs.write_clean_shutdown(BrokerEpoch(1))
    assert moving.check_start(moving.storage.kill(), power_was_lost=False) == TARGET
