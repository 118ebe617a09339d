"""A log moves to another directory while it is written, cut and cleaned, or stays where it is if a disk fails."""

import errno
from collections.abc import Callable
from contextlib import suppress

import pytest
from msgspec.structs import replace

from ottla.log.directory import log_move
from ottla.log.directory.log_move import MoveUnwanted
from ottla.log.errors import CorruptLog, LogError, StorageFull
from ottla.log.model import BrokerEpoch, Offset, TopicPartition
from ottla.log.partition import log_copy
from ottla.log.partition.checkpoint import read_epochs
from tests.log.builders import PARTITION, TOPIC_ID, whole
from tests.log.cleaning.keyed_batches import CONFIG as COMPACTED, EPOCH, keyed
from tests.log.housekeeping import drive, log_cleaner_of, records_of

from .moving import CHANGING, SOURCE, TARGET, Moving, held, started

NAME = str(PARTITION)


def at_call(number: int, change: Callable[[], object]) -> Callable[[], None]:
    """Return a function that makes the change when it is called for the ``number``-th time, counted from 0."""
    calls = iter(range(1_000_000))
    return lambda: change() if next(calls) == number else None  # type: ignore[return-value]


@pytest.mark.parametrize("seed", range(5))
def test_a_log_that_changes_moves_there_and_back(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_copy, "PIECE_BYTES", 300)
    moving = Moving(seed, CHANGING)
    for target, other in ((TARGET, SOURCE), (SOURCE, TARGET), (TARGET, SOURCE)):
        moving.move(target)
        assert (held(moving.storage, target), held(moving.storage, other)) == ([NAME], [])
        assert moving.logs.get(PARTITION) is moving.log
        moving.check(moving.log, moving.written_to)
    if seed % 3 == 0:
        moving.logs.write_clean_shutdown(BrokerEpoch(1))
        moving.synced_to = moving.written_to
    assert moving.check_start(moving.storage.crash(), power_was_lost=True) == TARGET


@pytest.mark.parametrize(
    "change", ["cut", "cut append append sync", "append sync", "trim", "sync retain", "epoch append"]
)
def test_the_log_may_change_before_any_call_of_the_switch(change: str) -> None:
    for number in range(12):
        moving = Moving(number)
        move = moving.caught_up()
        moving.do("append", "append", "sync")
        moving.meanwhile = at_call(number, lambda moving=moving: moving.do(*change.split()))  # type: ignore[misc]
        while not move.has_switched:
            drive(move.switch(Offset(0)))
        assert read_epochs(moving.storage, moving.log.directory) == moving.log.epochs.entries
        assert moving.check_start(moving.storage.crash(), power_was_lost=True) == TARGET


def test_the_checkpoints_and_the_flush_marker_move_with_the_log() -> None:
    moving = Moving()
    moving.write_flush_marker()
    moving.move()
    logs = started(moving.storage.crash())
    log = logs.get_or_create(PARTITION, TOPIC_ID, moving.config)
    assert log.survives_power_loss
    assert log.recovery_point == logs.high_watermark(PARTITION) == moving.written_to
    logs.managers[0].get_or_create(PARTITION, TOPIC_ID)
    assert logs.quarantined == [], "the source has forgotten the log, so it does not miss it"


def test_the_event_loop_does_not_copy_a_large_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_move, "LAST_BYTES", 50)
    moving = Moving()
    move = moving.caught_up()
    moving.meanwhile = lambda: moving.do("append") if moving.log.log_end_offset < 200 else None
    monkeypatch.setattr(log_move, "LAST_PASSES", 1)
    drive(move.switch(Offset(0)))
    assert not move.has_switched
    moving.do("sync")
    assert moving.synced_to == moving.written_to, "syncs are not held any more"
    moving.finish(move)
    moving.check_start(moving.storage.kill(), power_was_lost=False)


def compacted() -> Moving:
    moving = Moving(config=replace(COMPACTED, segment_bytes=700))
    for _ in range(3):
        moving.do("end")
    for number in range(20):
        moving.log.append_as_leader(keyed((f"k{number % 3}", f"{number}")), EPOCH + 1)  # type: ignore[arg-type]
    moving.do("sync")
    return moving


def clean(moving: Moving, meanwhile: Callable[[], None] = lambda: None) -> None:
    async def run_blocking(call):  # type: ignore[no-untyped-def]
        meanwhile()
        result = call()
        meanwhile()
        return result

    logs, end = moving.logs, moving.log.log_end_offset
    drive(log_cleaner_of(logs, moving.storage, lambda log: end, run_blocking=run_blocking).clean())  # type: ignore[arg-type]


def check_compacted(moving: Moving) -> None:
    assert moving.logs.failed_count == 0
    content = whole(moving.log)
    newest = {record.key: record.value for record in records_of(content)}
    assert [newest[key] for key in (b"k0", b"k1", b"k2")] == [b"18" * 20, b"19" * 20, b"17" * 20]
    assert (held(moving.storage, SOURCE), held(moving.storage, TARGET)) == ([], [NAME])
    logs = started(moving.storage.kill())
    assert whole(logs.get_or_create(PARTITION, TOPIC_ID, moving.config)) == content


@pytest.mark.parametrize("number", range(0, 48, 3))
def test_a_log_is_compacted_while_it_moves(number: int) -> None:
    moving = compacted()
    moving.meanwhile = at_call(number, lambda: clean(moving))
    moving.move()
    check_compacted(moving)


@pytest.mark.parametrize("number", range(12, 26))
def test_a_log_moves_while_it_is_compacted(number: int) -> None:
    moving = compacted()
    move = moving.caught_up()
    clean(moving, at_call(number, lambda: drive(move.switch(Offset(0)))))
    moving.finish(move)
    clean(moving)
    assert moving.log.has_gaps
    check_compacted(moving)


def test_a_log_moves_after_a_full_disk_has_stopped_a_swap() -> None:
    moving = compacted()

    def fill_the_disk() -> None:
        if moving.log.is_swapping and not moving.storage.has_faults:
            moving.storage.fail("sync_directory", 1, errno.ENOSPC, name_contains=NAME)

    clean(moving, fill_the_disk)
    moving.storage.forgive()
    move = moving.caught_up()
    drive(move.switch(moving.log.log_end_offset))
    assert move.has_switched
    moving.finish(move)
    clean(moving)
    check_compacted(moving)


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO], ids=["full", "failing"])
@pytest.mark.parametrize("operation", ["write", "sync", "create", "replace", "sync_directory"])
def test_an_error_of_the_target_ends_the_move_and_costs_no_record(operation: str, error: int) -> None:
    for nth in range(1, 100, 1 if operation in ("replace", "sync_directory") else 4):
        moving = Moving(nth)
        moving.storage.fail(operation, nth, error, name_contains=str(TARGET))
        move = moving.new_move()
        with suppress(LogError, OSError):
            drive(move.begin())
            moving.finish(move)
        if moving.storage.has_faults:
            break
        drive(move.clear_away())
        if not move.has_switched:
            assert (held(moving.storage, TARGET), moving.logs.failed_count) == ([], 0)
            moving.do("append", "sync")
        moving.check_start(moving.storage.crash(), power_was_lost=True)
    assert nth > 1


def test_a_copy_does_not_use_the_reserve_of_its_disk() -> None:
    moving = Moving()
    moving.storage.capacity = moving.storage.used_bytes() + moving.log.size_bytes - 1
    with pytest.raises(StorageFull, match=r"/two has .* bytes free above its reserve"):
        drive(moving.new_move().begin())
    moving.storage.capacity = None
    drive((move := moving.new_move()).begin())
    moving.storage.capacity = moving.storage.used_bytes() + 100
    with pytest.raises(StorageFull):
        drive(move.catch_up())
    assert move.copy.size_bytes == 0


def test_a_source_that_is_too_full_for_a_new_name_keeps_the_log() -> None:
    moving = Moving()
    move = moving.caught_up()
    moving.storage.fail("replace", error=errno.ENOSPC, name_contains="-moved")
    with pytest.raises(StorageFull):
        drive(move.switch(Offset(0)))
    drive(move.clear_away())
    assert held(moving.storage, TARGET) == []
    moving.do("append", "sync")
    assert moving.check_start(moving.storage.crash(), power_was_lost=True) == SOURCE


def test_a_segment_that_has_lost_bytes_ends_the_move() -> None:
    moving = Moving()
    moving.storage.tear(moving.log.segments[0].path, 10)
    with pytest.raises(CorruptLog, match="shorter than it was written"):
        moving.move()


def test_a_cancelled_move_leaves_nothing_in_the_target() -> None:
    moving = Moving()
    move = moving.caught_up()
    moving.meanwhile = at_call(1, lambda: setattr(moving, "is_wanted", False))
    with pytest.raises(MoveUnwanted):
        drive(move.switch(Offset(5)))
    drive(move.clear_away())
    assert held(moving.storage, TARGET) == []
    moving.logs.managers[1].get_or_create(PARTITION, TOPIC_ID)
    assert moving.logs.quarantined == [], "the target does not expect the log any more"


def test_a_partition_with_the_longest_name_moves() -> None:
    moving, name = Moving(), TopicPartition("t" * 249, 12_345)
    moving.log = moving.logs.get_or_create(name, TOPIC_ID)
    drive((move := moving.new_move(SOURCE)).begin())
    drive(move.switch(Offset(0)))
    assert {len(each) for each in moving.storage.listdir(TARGET) if each.startswith("ttt")} == {255}
    logs = started(moving.storage.crash())
    assert (logs.path_of(name), [path.parent for path in logs.unused]) == (SOURCE, [TARGET])
