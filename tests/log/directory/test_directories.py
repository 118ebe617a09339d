"""Several directories of logs: the place of new partitions, and directories that fail, are lost or belong to others."""

import asyncio
from pathlib import Path

import pytest

from ottla.log.config import LogConfig
from ottla.log.directory.directories import PROBATION_MS, DirectoryOwner, ForeignDirectory, LogDirectories, parse_paths
from ottla.log.directory.manager import restore_ballast
from ottla.log.errors import StorageFailed
from ottla.log.model import BrokerEpoch, LeaderEpoch, Offset, TopicId
from ottla.log.partition.data_directory import DataDirectory

from ...simulation.crashing_storage import CrashingStorage, SeededRandomSource
from ..builders import TOPIC_ID, HandClock, batch
from ..housekeeping import drive, log_cleaner_of
from .two_directories import DATA, ONE, OWNER, TIMES, TWO, name, opened

E0 = LeaderEpoch(0)


async def in_place(call):  # type: ignore[no-untyped-def]
    await asyncio.sleep(0)
    return call()


def filled(storage: CrashingStorage, count: int = 4) -> LogDirectories:
    """Four partitions with a record each, cleanly closed, of a registered node."""
    directories = opened(storage)
    directories.damage_reported()
    for number in range(count):
        directories.get_or_create(name(number), TOPIC_ID).append_as_leader(batch(1), E0)
    directories.write_clean_shutdown(BrokerEpoch(7))
    return directories


def held(storage: CrashingStorage, path: Path) -> list[str]:
    return [entry for entry in storage.listdir(path) if entry.startswith("orders-")]


def test_partitions_go_where_the_fewest_are_and_are_found_again() -> None:
    storage = CrashingStorage()
    filled(storage)
    assert held(storage, ONE) == ["orders-0", "orders-2"]
    assert held(storage, TWO) == ["orders-1", "orders-3"]
    again = opened(storage)
    assert again.read_clean_shutdown() == 7
    assert [again.get_or_create(name(n), TOPIC_ID).log_end_offset for n in range(4)] == [1] * 4
    assert held(storage, ONE) == ["orders-0", "orders-2"]


def test_another_order_and_another_directory_change_nothing_for_what_is_there() -> None:
    storage = CrashingStorage()
    filled(storage)
    again = opened(storage, Path("/three"), TWO, ONE)
    again.damage_reported()
    assert [again.get_or_create(name(n), TOPIC_ID).log_end_offset for n in range(4)] == [1] * 4
    again.get_or_create(name(9), TOPIC_ID)
    assert held(storage, Path("/three")) == ["orders-9"]
    assert again.lost == []


async def test_a_failed_sync_fails_one_directory_and_the_other_continues() -> None:
    storage, failed = CrashingStorage(), []
    directories = opened(storage)
    directories.damage_reported()
    directories.on_failed = failed.append
    logs = [directories.get_or_create(name(n), TOPIC_ID) for n in range(2)]
    for log in logs:
        log.append_as_leader(batch(1), E0)
    storage.fail("sync", name_contains="/one/")
    flusher = asyncio.create_task(directories.run_flusher(in_place))
    while not failed:
        directories.wake_flusher()
        await asyncio.sleep(0)
    assert [manager.path for manager in failed] == [ONE]
    assert directories.failed is None
    assert [log.directory.parent for log in directories.logs()] == [TWO]
    logs[1].append_as_leader(batch(1), E0)
    with pytest.raises(StorageFailed):
        logs[0].append_as_leader(batch(1), E0)
    with pytest.raises(StorageFailed):
        directories.get_or_create(name(0), TOPIC_ID)
    assert directories.get_or_create(name(8), TOPIC_ID).directory.parent == TWO
    storage.fail("sync", name_contains="/two/")
    await asyncio.gather(flusher, _look(directories))
    assert isinstance(directories.failed, StorageFailed)


async def _look(directories: LogDirectories) -> None:
    for _ in range(100):
        directories.wake_flusher()
        await asyncio.sleep(0)


def test_what_may_be_in_a_directory_that_cannot_be_opened_is_offline_and_not_recreated() -> None:
    storage = CrashingStorage()
    filled(storage)
    storage.break_below(ONE)
    again = opened(storage)
    assert list(again.broken) == [ONE]
    assert again.read_clean_shutdown() is None
    for number in (0, 2):
        with pytest.raises(StorageFailed, match="/one"):
            again.get_or_create(name(number), TOPIC_ID)
    assert again.get_or_create(name(1), TOPIC_ID).log_end_offset == 1
    again.damage_reported()
    assert again.get_or_create(name(7), TOPIC_ID).directory.parent == TWO, "new since the node has registered"
    again.close()
    storage.repair(ONE)
    healed = opened(storage)
    assert healed.get_or_create(name(0), TOPIC_ID).log_end_offset == 1
    assert healed.quarantined == []


def test_what_was_in_a_directory_that_was_replaced_is_known_to_be_lost() -> None:
    storage = CrashingStorage()
    filled(storage)
    storage.replace_disk(ONE)
    again = opened(storage)
    assert again.lost == [str(ONE)]
    assert again.read_clean_shutdown() is None
    for number in range(4):
        assert again.get_or_create(name(number), TOPIC_ID).log_end_offset == number % 2
    assert {lost.topic_partition for lost in again.quarantined} == {name(0), name(2)}
    # The node dies before it has reported this, so the next start must still know it.
    third = opened(storage.kill())
    for number in range(4):
        third.get_or_create(name(number), TOPIC_ID)
    assert {lost.topic_partition for lost in third.quarantined} >= {name(0), name(2)}


def test_a_directory_that_is_no_longer_named_is_lost_too() -> None:
    storage = CrashingStorage()
    filled(storage)
    again = opened(storage, TWO)
    assert again.lost == [str(ONE)]
    again.get_or_create(name(0), TOPIC_ID)
    assert [lost.topic_partition for lost in again.quarantined] == [name(0)]


@pytest.mark.parametrize("other", [DirectoryOwner("cluster-id", 2), DirectoryOwner("other-id", 1)])
def test_another_nodes_directory_is_refused(other: DirectoryOwner) -> None:
    storage = CrashingStorage()
    filled(storage)
    with pytest.raises(ForeignDirectory, match="belongs to node 1 of cluster cluster-id"):
        opened(storage, owner=other)


def test_a_node_without_any_directory_does_not_start() -> None:
    storage = CrashingStorage()
    filled(storage)
    storage.break_below(ONE)
    storage.break_below(TWO)
    with pytest.raises(StorageFailed, match=r"/one.*/two"):
        opened(storage)


def test_strays_are_retired_and_a_second_copy_is_a_stray() -> None:
    storage = CrashingStorage()
    filled(storage)
    storage.mkdir(TWO / "orders-0")
    again = opened(storage)
    wanted = {name(number): TOPIC_ID for number in (0, 1)}
    aside = {path.parent / path.name.partition(".")[0] for path in again.rename_strays(wanted)}
    assert aside == {TWO / "orders-0", ONE / "orders-2", TWO / "orders-3"}


def test_checkpoints_are_each_directorys_own() -> None:
    storage = CrashingStorage()
    filled(storage)
    again = opened(storage)
    again.checkpoint_high_watermarks({name(number): Offset(number) for number in range(4)})
    third = opened(storage)
    assert [third.high_watermark(name(number)) for number in range(4)] == [0, 1, 2, 3]
    assert b"orders 0" not in storage.read_bytes(TWO / "replication-offset-checkpoint")
    again.remove(name(0))
    assert held(storage, ONE) != ["orders-0", "orders-2"]
    assert again.get(name(0)) is None


def test_paths() -> None:
    assert parse_paths("/a, /b,,/a") == (Path("/a"), Path("/b"))
    assert parse_paths("") == ()


def test_a_new_topic_of_the_name_may_live_elsewhere() -> None:
    storage = CrashingStorage()
    filled(storage)
    again = opened(storage)
    again.damage_reported()
    again.remove(name(0))
    again.get_or_create(name(0), TopicId("B" * 22))
    assert sum(f"orders-{0}" in held(storage, path) for path in (ONE, TWO)) == 1


def test_an_append_to_a_failed_directory_triggers_a_check() -> None:
    """A node ends itself at the first write to it, and not only a second later."""
    directory = DataDirectory(CrashingStorage(), DATA, HandClock())
    looked: list[bool] = []
    directory.on_flush_wanted = lambda: looked.append(True)
    directory.fail(StorageFailed("no"))
    with pytest.raises(StorageFailed):
        directory.admit(1, 0)
    assert looked == [True]


@pytest.mark.parametrize("is_written", [False, True])
def test_a_directory_that_returns_has_its_logs_back_unless_their_replacements_have_records(is_written: bool) -> None:
    storage = CrashingStorage()
    filled(storage)
    without = opened(storage, ONE)
    replacement = without.get_or_create(name(1), TOPIC_ID)
    without.damage_reported()
    if is_written:
        replacement.append_as_leader(batch(5), E0)
    without.write_clean_shutdown(BrokerEpoch(8))
    for paths in ((ONE, TWO), (TWO, ONE)):
        again = opened(storage.copy(), *paths)
        assert [manager.path for manager in again.returned] == [TWO]
        again.rename_strays({name(number): TOPIC_ID for number in range(4)})
        assert again.get_or_create(name(1), TOPIC_ID).log_end_offset == (5 if is_written else 1)
        assert again.get_or_create(name(3), TOPIC_ID).log_end_offset == 1


def test_new_partitions_avoid_a_directory_that_has_replaced_another_for_a_day() -> None:
    storage, clock = CrashingStorage(), HandClock()
    filled(storage)
    storage.replace_disk(TWO)
    clock.seconds = next(TIMES)
    for number in (4, 5):  # a restart does not end the probation
        directories = LogDirectories.open(storage, DATA, (ONE, TWO), OWNER, clock, SeededRandomSource(1))
        for old in range(4):
            directories.get_or_create(name(old), TOPIC_ID)
        directories.damage_reported()
        assert held(storage, TWO) == ["orders-1", "orders-3"], "the lost replicas are copied to it at once"
        directories.get_or_create(name(number), TOPIC_ID)
        assert directories.path_of(name(number)) == ONE
    clock.seconds += PROBATION_MS / 1000
    directories.get_or_create(name(6), TOPIC_ID)
    assert directories.path_of(name(6)) == TWO


def test_a_directory_on_probation_is_used_if_the_others_are_full(monkeypatch: pytest.MonkeyPatch) -> None:
    storage = CrashingStorage()
    filled(storage)
    storage.replace_disk(TWO)
    directories = opened(storage)
    directories.damage_reported()
    monkeypatch.setattr(directories.managers[0], "usable_bytes", lambda: 0)
    directories.get_or_create(name(4), TOPIC_ID)
    assert directories.path_of(name(4)) == TWO


@pytest.mark.parametrize(("has_ballast", "start"), [(True, 3), (False, 2)])
def test_retention_works_on_a_disk_without_a_free_byte(has_ballast: bool, start: int) -> None:
    storage, clock = CrashingStorage(), HandClock()
    directories = opened(storage)
    log = directories.get_or_create(name(0), TOPIC_ID, LogConfig(retention_ms=1, segment_bytes=80))
    for _ in range(3):
        log.append_as_leader(batch(1), E0)
    restore_ballast(storage, DATA, 10_000 if has_ballast else 0)
    storage.capacity = storage.used_bytes()
    clock.seconds = 1e6
    cleaner = log_cleaner_of(directories, storage, lambda _: Offset(3), clock, make_room=directories.free_ballast)
    drive(cleaner.retain())
    assert log.log_start_offset == start


def test_a_trim_is_stored_on_a_disk_without_a_free_byte() -> None:
    storage = CrashingStorage()
    filled(storage)
    directories = opened(storage)
    directories.get_or_create(name(0), TOPIC_ID).advance_log_start(Offset(1))
    restore_ballast(storage, DATA, 10_000)
    storage.capacity = storage.used_bytes()
    directories.checkpoint_log_starts()
    assert opened(storage).get_or_create(name(0), TOPIC_ID).log_start_offset == 1


def test_all_directories_share_one_budget_for_recent_batches() -> None:
    directories = opened(CrashingStorage())
    first, second = (directories.get_or_create(name(number), TOPIC_ID) for number in range(2))
    assert first.directory.parent != second.directory.parent
    first.append_as_leader(batch(1), E0)
    first._shared.recent_budget.free_bytes = 0
    second.append_as_leader(batch(1), E0)
    assert [log.recent.read(0, 1 << 20, 1) is not None for log in (first, second)] == [False, True]
