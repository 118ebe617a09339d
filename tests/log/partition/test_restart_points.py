"""After a crash, recovery reads only what follows a restart point, and finds the same as if it had read everything."""

from collections.abc import Iterator
from contextlib import suppress
from random import Random
from unittest import mock

import pytest

from ottla.log.batch.markers import build_marker
from ottla.log.batch.records import batches_in, stamp
from ottla.log.cleaning.cleaner import CleanableSegment
from ottla.log.cleaning.scrub import scrub
from ottla.log.config import LogConfig
from ottla.log.errors import CorruptBatch
from ottla.log.model import BrokerEpoch, LeaderEpoch, Offset
from ottla.log.partition.producer_state import ProducerStateManager
from ottla.log.partition.recovery import _Recovery
from ottla.log.partition.restart_points import RESTART_POINTS_FILE, RestartPoints
from tests.log.builders import DIRECTORY, NOW_MS, PARTITION, TOPIC_ID, HandClock, batch, whole
from tests.log.crash_points import check_consistent
from tests.log.housekeeping import drive, inline, manager_of
from tests.log.partition.replayed import replayed
from tests.log.partition.transactions import marker
from tests.simulation.crashing_storage import CrashingStorage, PowerCut
from tests.simulation.short_histories import early_restart_points

pytestmark = pytest.mark.interpreted


@pytest.fixture(autouse=True)
def _early() -> Iterator[None]:
    with early_restart_points():
        yield


class Disk:
    """A log of interleaved transactions, with its flusher."""

    def __init__(self, seed: int = 0, segment_bytes: int = 1 << 20) -> None:
        self.rng, self.clock, self.epoch = Random(seed), HandClock(), 0
        self.config = LogConfig(segment_bytes=segment_bytes, index_interval_bytes=200)
        self.open(CrashingStorage(seed, holes=True))

    def open(self, storage: CrashingStorage) -> int:
        """Open the log, and return the number of batches that recovery has replayed."""
        self.storage, self.manager = storage, manager_of(storage, self.clock)
        self.manager.read_clean_shutdown()
        with mock.patch.object(_Recovery, "_take", autospec=True, side_effect=_Recovery._take) as take:
            self.log = self.manager.get_or_create(PARTITION, TOPIC_ID, self.config)
        return take.call_count

    def write(self, count: int) -> None:
        for _ in range(count):
            producer, end, time_ms = self.rng.randrange(3), self.log.log_end_offset, NOW_MS + self.rng.randrange(1000)
            if self.rng.random() < 0.3:
                data = bytearray(build_marker(marker(producer, 0, commits=self.rng.random() < 0.5), time_ms))
            else:
                data = bytearray(batch(producer=(producer, 0, end), transactional=True, timestamps=[time_ms]))
            stamp(data, end, LeaderEpoch(self.epoch))
            self.log.append_as_follower(bytes(data))

    def flush(self, times: int = 2) -> None:
        for _ in range(times):
            self.clock.seconds += 1
            drive(self.manager.flush(inline))

    def truncate(self, count: int) -> None:
        self.log.truncate_to(Offset(max(0, self.log.log_end_offset - count)))
        self.epoch += 1

    def check(self) -> None:
        assert not self.manager.quarantined
        check_consistent(self.log)
        expected = replayed(batches_in(whole(self.log)))
        assert list(self.log.copy_of_aborted()) == expected.aborted
        assert {each.producer_id: each.first_offset for each in self.log.open_transactions()} == expected.open


@pytest.fixture
def disk(_early: None) -> Disk:
    disk = Disk()
    disk.write(60)
    disk.flush()
    return disk


@pytest.mark.parametrize("crash", [CrashingStorage.kill, CrashingStorage.crash])
@pytest.mark.parametrize("then", ["idle", "written", "rolled", "restarted"])
def test_recovery_reads_only_the_tail(disk: Disk, crash, then: str) -> None:
    if then == "rolled":
        disk.log.roll()
    if then == "restarted":
        disk.write(3)
        disk.manager.write_clean_shutdown(BrokerEpoch(1))
        disk.open(disk.storage)
    if then in ("written", "restarted"):
        disk.write(3)
    for _ in range(2):
        assert disk.open(crash(disk.storage)) <= 6
        assert disk.log.log_end_offset >= 60
        disk.check()


def test_a_log_that_is_trimmed_to_its_end_is_not_read(disk: Disk) -> None:
    disk.log.advance_log_start(Offset(60))
    disk.log.accept_start()
    disk.manager.checkpoint_log_starts()
    assert disk.open(disk.storage.kill()) == 0
    assert disk.log.latest_epoch == 0


def test_an_idle_log_of_an_earlier_release_gets_a_restart_point_and_then_costs_nothing(disk: Disk) -> None:
    disk.manager.write_clean_shutdown(BrokerEpoch(1))
    disk.storage.remove(DIRECTORY / RESTART_POINTS_FILE)
    disk.open(disk.storage)
    disk.flush()
    changes = disk.storage.changes
    disk.flush(10)
    assert (disk.storage.changes, disk.manager._shared.changed_logs) == (changes, {})
    assert disk.open(disk.storage.crash()) == 0


def test_a_truncation_below_the_last_restart_point_replays_from_the_one_before(disk: Disk) -> None:
    for _ in range(5):
        disk.write(5)
        disk.flush()
    assert sum(name.endswith(".snapshot") for name in disk.storage.listdir(DIRECTORY)) == 2
    with mock.patch.object(
        ProducerStateManager, "update", autospec=True, side_effect=ProducerStateManager.update
    ) as spy:
        disk.truncate(2)
    assert spy.call_count == 3
    assert disk.open(disk.storage.kill()) == 3
    disk.check()


def test_a_restart_point_that_an_earlier_release_has_truncated_is_not_used(disk: Disk) -> None:
    with mock.patch.object(RestartPoints, "write"):
        disk.truncate(30)
        disk.write(30)
        disk.flush()
    assert disk.open(disk.storage.kill()) == 60
    disk.check()


@pytest.mark.parametrize("harm", ["delete", "cut", "flip"])
@pytest.mark.parametrize("suffix", [".index", ".timeindex", ".txnindex", ".snapshot", RESTART_POINTS_FILE])
def test_damaged_files_beside_the_segment_are_rebuilt(disk: Disk, suffix: str, harm: str) -> None:
    storage = disk.storage.kill()
    [path] = [DIRECTORY / name for name in storage.listdir(DIRECTORY) if name.endswith(suffix)]
    if harm == "delete":
        storage.remove(path)
    elif harm == "cut":
        storage.tear(path, 34 if suffix == ".txnindex" else 0)
    else:
        storage.rot(path, 9, 1)
    assert disk.open(storage) == 60
    disk.check()


def test_a_segment_that_ends_before_its_restart_point_is_damaged(disk: Disk) -> None:
    disk.storage.tear(disk.log.active_segment.path, disk.log.active_segment.position_of(Offset(59)))
    disk.open(disk.storage.kill())
    assert disk.manager.quarantined


def test_the_scrub_finds_damage_that_recovery_has_not_read(disk: Disk) -> None:
    disk.storage.rot(disk.log.active_segment.path, 65, 1)
    assert disk.open(disk.storage.kill()) == 0
    with pytest.raises(CorruptBatch):
        list(scrub(disk.storage, [CleanableSegment.of(disk.log.active_segment)], disk.log.epochs, gaps=False))


def test_a_full_disk_only_postpones_a_restart_point(disk: Disk) -> None:
    disk.write(20)
    disk.storage.capacity = disk.storage.used_bytes()
    disk.flush(5)
    disk.storage.capacity = None
    disk.flush(3)
    assert disk.open(disk.storage.crash()) == 0
    disk.check()


@pytest.mark.parametrize("seed", range(8))
def test_a_power_cut_at_any_step_leaves_a_consistent_log(seed: int) -> None:
    disk = Disk(seed, segment_bytes=(1_500, 1 << 20)[seed % 2])
    for _ in range(6):
        disk.storage.cut_power_at(disk.rng.randrange(1, 100))
        with suppress(PowerCut):
            while True:
                disk.write(disk.rng.randrange(6))
                step = disk.rng.randrange(8)
                if step == 0:
                    disk.truncate(disk.rng.randrange(12))
                elif step == 1:
                    disk.manager.write_clean_shutdown(BrokerEpoch(1))
                    disk.open(disk.storage)
                elif step == 2 and disk.log.active_segment.size_bytes:
                    disk.log.roll()
                else:
                    disk.flush(1)
        disk.open(disk.storage.crash(disk.rng.getrandbits(32)) if disk.rng.random() < 0.7 else disk.storage.kill())
        disk.epoch += 1
        disk.check()
