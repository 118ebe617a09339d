"""The journal: what was committed survives every crash, and nothing that was removed comes back."""

import errno
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import pytest

from ottla.log.batch.records import batches_in
from ottla.log.config import LogConfig
from ottla.log.errors import StorageFailed, StorageFull
from ottla.log.model import BrokerEpoch, Offset, TopicPartition
from ottla.log.partition import journal
from ottla.log.partition.journal_format import FRAME, JOURNAL_FILES
from ottla.log.partition.log_tail import JOURNALED_BYTES_MAX
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.tools.verify import verify
from tests.log.builders import TOPIC_ID, batch, whole
from tests.log.directory.moving import SOURCE, TARGET, Moving, started
from tests.log.housekeeping import drive, inline, log_cleaner_of
from tests.simulation.crashing_storage import CrashingStorage, PowerCut, count_syncs
from tests.soak.known_faults import expected_failure, known_fault

NAMES = [TopicPartition("orders", number) for number in range(3)]
JOURNAL = SOURCE / "journal.0"


def begin_commit(log: PartitionLog) -> Callable[[], None]:
    """Begin a commit as a broker does, and return the rest of it."""
    tail = log.tail
    cuts, end = tail.cuts, log.log_end_offset
    if tail.fits_journal():
        tail.add_to_journal()
        work = tail.journal.commit
    else:
        work = tail.begin_sync()

    def finish() -> None:
        with suppress(StorageFull):
            if work() is not False:
                return tail.committed(cuts, end)
        return tail.forget()

    return finish


class Node:
    """Logs in one directory, and what each must and may have after a crash."""

    def __init__(self, seed: int = 0, segment_bytes: int = 1 << 20) -> None:
        self.random = Random(seed)
        self.config = LogConfig(segment_bytes=segment_bytes, flush="ack")
        self.storage = CrashingStorage(seed, holes=True)
        self.must = dict.fromkeys(NAMES, b"")
        self.written: dict[TopicPartition, set[bytes]] = {name: set() for name in NAMES}
        self.epoch = 0
        self.start(self.storage, power_was_lost=False)

    def start(self, storage: CrashingStorage, *, power_was_lost: bool) -> None:
        self.storage, self.epoch = storage, self.epoch + 1
        self.running: dict[TopicPartition, Callable[[], None]] = {}
        self.logs = started(storage, SOURCE, power_was_lost=power_was_lost)
        self.logs.enable_journal()
        self.journal = self.logs.managers[0].journal
        for name in NAMES:
            found = whole(self.log(name))
            assert found.startswith(self.must[name])
            assert {bytes(each.buffer) for each in batches_in(found)} <= self.written[name]
        assert self.logs.quarantined == []
        assert not self.logs.managers[0].has_lost_entries
        assert not self.logs.lost_tails

    def cut_power(self) -> None:
        self.start(self.storage.crash(self.random.getrandbits(32)), power_was_lost=True)

    def lose_all_unsynced(self) -> None:
        self.start(self.storage.crash(Nothing()), power_was_lost=True)

    def log(self, name: TopicPartition = NAMES[0]) -> PartitionLog:
        return self.logs.get_or_create(name, TOPIC_ID, self.config)

    def append(self, name: TopicPartition = NAMES[0], value: bytes = b"") -> None:
        log = self.log(name)
        value = value or self.random.randbytes(self.random.choice((5, 5, 40, 700)))
        data = batch(value=value, base_offset=log.log_end_offset, epoch=self.epoch)
        self.written[name].add(data)
        with suppress(StorageFull):
            log.append_as_follower(data)

    def append_large(self, name: TopicPartition) -> None:
        self.append(name, self.random.randbytes(JOURNALED_BYTES_MAX))

    def begin(self, name: TopicPartition) -> None:
        self.finish(name)
        self.running[name] = begin_commit(self.log(name))

    def finish(self, name: TopicPartition) -> None:
        if name in self.running:
            self.running.pop(name)()
            self.must[name] = max(self.must[name], self._below(name, self.log(name).tail.durable_end), key=len)

    def _below(self, name: TopicPartition, offset: int) -> bytes:
        return b"".join(each.buffer for each in batches_in(whole(self.log(name))) if each.base_offset < offset)

    def write(self, name: TopicPartition = NAMES[0], value: bytes = b"") -> None:
        self.append(name, value)
        self.begin(name)
        self.finish(name)

    def truncate(self, name: TopicPartition) -> None:
        log = self.log(name)
        offset = Offset(max(0, log.log_end_offset - self.random.choice((1, 2, 5))))
        self.must[name] = min(self.must[name], self._below(name, offset), key=len)
        self.epoch += 1
        with suppress(StorageFull):
            while self.random.random() < 0.7 and (step := log.prepare_truncation(offset)):
                step()
            log.truncate_to(offset)
            log.save_epochs()
            log.sync()
            if not log.has_unsaved_epochs:
                self.written[name] = {bytes(each.buffer) for each in batches_in(whole(log))}
        log.end_truncation()

    def recreate(self, name: TopicPartition) -> None:
        self.running.pop(name, None)
        self.must[name] = b""
        self.storage.cut_power_at(None)  # after an interrupted removal, a node would not open the log again
        self.logs.remove(name)
        self.storage.cut_power_at(self.random.randrange(1, 100))
        self.log(name)
        self.written[name] = set()

    def flush(self, name: object = None, *, seals: bool = True) -> None:
        drive(
            self.logs.managers[0].flush(inline) if seals else self.logs.managers[0]._flusher.flush(inline, seals=False)
        )

    def flush_some(self, name: object) -> None:
        self.flush(seals=False)

    def seal(self, name: object) -> None:
        self.journal.seal()

    def kill(self, name: object) -> None:
        self.start(self.storage.kill(), power_was_lost=False)

    def refuse_a_write(self, name: TopicPartition) -> None:
        self.storage.fail("write", error=errno.ENOSPC, name_contains="journal")
        self.write(name)
        self.storage.forgive()


class Nothing:
    """Makes a power cut keep nothing that was not synced."""

    def randbelow(self, bound: int) -> int:
        return 0


def a_journaling_node(segment_bytes: int = 1 << 20) -> Node:
    node = Node(segment_bytes=segment_bytes)
    for name in NAMES * 2:
        node.write(name)
    assert all(node.log(name).is_journaled for name in NAMES)
    return node


STEPS = (
    *("write", "append", "begin", "finish") * 5,
    *("append_large", "truncate", "truncate", "recreate", "flush", "flush_some", "seal", "kill", "refuse_a_write"),
)


@pytest.mark.parametrize("seed", range(100))
def test_a_power_cut_at_any_moment_takes_nothing_committed_and_returns_nothing_removed(seed: int) -> None:
    node = Node(seed, segment_bytes=(1 << 20, 3000)[seed % 2])
    for _ in range(4):
        node.storage.cut_power_at(node.random.randrange(1, 250))
        with suppress(PowerCut):
            for _ in range(60):
                getattr(node, node.random.choice(STEPS))(node.random.choice(NAMES))
        node.cut_power()


def test_one_sync_serves_all_logs() -> None:
    node = a_journaling_node()
    synced = count_syncs(node.storage)
    for name in NAMES:
        node.append(name)
        node.begin(name)
    for name in NAMES:
        node.finish(name)
    assert synced == ["journal.0"]
    assert [node.log(name).tail.durable_end for name in NAMES] == [3, 3, 3]
    node.lose_all_unsynced()
    assert [node.log(name).log_end_offset for name in NAMES] == [3, 3, 3]


def test_a_large_batch_is_written_once_and_small_ones_return_to_the_journal() -> None:
    node = a_journaling_node()
    synced = count_syncs(node.storage)
    node.write(value=bytes(JOURNALED_BYTES_MAX))
    node.write()
    assert synced == [f"{0:020}.log", "journal.0"]


def test_the_flusher_leaves_journaled_logs_until_it_seals() -> None:
    node = a_journaling_node()
    node.flush()
    for name in NAMES:
        node.write(name)
    synced = count_syncs(node.storage)
    node.flush(seals=False)
    assert synced == []
    node.flush()
    assert synced.count(f"{0:020}.log") == len(NAMES)
    assert not any(node.log(name).is_journaled for name in NAMES)


def test_no_record_stays_in_the_journal() -> None:
    node = a_journaling_node()
    node.write(value=bytes(3000) + b"secret")
    node.flush()
    assert node.journal.is_empty
    assert not any(node.storage.crash(Nothing()).read_bytes(JOURNAL)[1:])


def test_without_the_feature_level_no_journal_is_written() -> None:
    node = Node()
    node.journal.is_enabled = False
    for _ in range(3):
        node.write()
    assert not node.storage.exists(JOURNAL)
    node.lose_all_unsynced()
    assert node.log().log_end_offset == 3


@pytest.mark.interpreted
def test_a_full_generation_makes_logs_sync_themselves(monkeypatch: pytest.MonkeyPatch) -> None:
    node = a_journaling_node()
    monkeypatch.setattr(journal, "GENERATION_BYTES_MAX", 1)
    synced = count_syncs(node.storage)
    node.write()
    assert synced == [f"{0:020}.log"]


def test_a_full_disk_stops_no_commit_and_the_journal_returns_its_space() -> None:
    node = a_journaling_node()
    node.append(value=bytes(30_000))
    node.storage.capacity = node.storage.used_bytes()
    for _ in range(2):
        node.begin(NAMES[0])
        node.finish(NAMES[0])
    assert node.log().tail.durable_end == 3
    assert node.journal.needs_flush()
    node.flush()
    assert node.storage.file_size(JOURNAL) == journal.FILE_BYTES_MIN
    assert node.logs.failed is None
    node.lose_all_unsynced()


def test_a_failed_sync_fails_the_directory_and_is_not_repeated() -> None:
    node = a_journaling_node()
    node.storage.fail("sync")
    for name in NAMES[:2]:
        node.append(name)
        node.begin(name)
    for name in NAMES[:2]:
        with pytest.raises(StorageFailed):
            node.finish(name)
    assert node.logs.failed is not None
    node.cut_power()


def test_after_a_failed_sync_of_a_segment_the_replay_repairs_the_disk() -> None:
    node = a_journaling_node()
    node.storage.fail("sync", name_contains=".log")
    node.flush()
    assert node.logs.failed is not None
    node.start(node.storage.kill(), power_was_lost=True)
    node.flush()
    node.lose_all_unsynced()


@pytest.mark.parametrize("size", [10, JOURNALED_BYTES_MAX])
def test_a_start_does_not_trust_what_a_failed_sync_has_left_in_the_page_cache(size: int) -> None:
    node = a_journaling_node()
    node.flush()
    node.storage.fail("sync")
    with pytest.raises(StorageFailed):
        node.write(value=bytes(size))
    node.start(node.storage.kill(), power_was_lost=True)
    node.write()
    node.lose_all_unsynced()
    # The segment of a small append has not been synced yet, so its pages are still written.
    assert node.log().log_end_offset == 3 + (size < JOURNALED_BYTES_MAX)


def test_a_log_that_a_registered_node_creates_has_the_flush_guarantee_at_once() -> None:
    node = Node()
    assert not node.log().survives_power_loss, "it may replace a lost log"
    node.logs.damage_reported()
    node.logs.remove(NAMES[0])
    node.log()
    node.lose_all_unsynced()
    assert node.log().survives_power_loss


def test_a_clean_stop_leaves_nothing_to_replay() -> None:
    node = a_journaling_node()
    node.logs.write_clean_shutdown(BrokerEpoch(1))
    node.lose_all_unsynced()
    assert node.journal.is_empty


def last_frame_end(storage: CrashingStorage) -> int:
    return len(storage.read_bytes(JOURNAL).rstrip(b"\0"))


def overwrite(storage: CrashingStorage, path: Path, position: int, data: bytes) -> None:
    with closing(storage.open(path)) as file:
        file.write(position, data)
        file.sync()


DAMAGE = {
    "first frame": lambda storage: storage.rot(JOURNAL, FRAME.size + 30, 1),
    "first tag": lambda storage: storage.rot(JOURNAL, 12, 1),
    "first sector": lambda storage: overwrite(storage, JOURNAL, 0, bytes(512)),
    "last frame": lambda storage: storage.rot(JOURNAL, last_frame_end(storage) - 20, 1),
    "cut short": lambda storage: storage.tear(JOURNAL, last_frame_end(storage) - 20),
    "emptied": lambda storage: storage.tear(JOURNAL, 0),
    "deleted": lambda storage: [storage.remove(SOURCE / name) for name in JOURNAL_FILES],
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_journal_ends_the_guarantee_of_all_logs(damage: str) -> None:
    node = a_journaling_node()
    for name in NAMES:
        node.write(name, b"x" * 200)
        node.log(name).store_flush_policy()
    assert node.log().survives_power_loss
    storage = node.storage.crash(Nothing())
    DAMAGE[damage](storage)
    storage.sync_directory(SOURCE)
    for _ in range(2):  # also after a start that has not registered
        storage = storage.crash(Nothing())
        logs = started(storage, SOURCE)
        assert logs.managers[0].has_lost_entries
    logs.damage_reported()
    node.must = dict.fromkeys(NAMES, b"")
    node.start(storage.crash(Nothing()), power_was_lost=True)
    assert not any(node.log(name).survives_power_loss for name in NAMES)
    for _ in range(2):
        node.write()
    node.lose_all_unsynced()


@pytest.mark.parametrize("position", [0, 5, 12])
def test_a_changed_start_of_the_journal_is_noticed_although_a_record_looks_like_a_hole(position: int) -> None:
    node = a_journaling_node()
    node.write(value=bytes(2000))
    storage = node.storage.crash(Nothing())
    storage.rot(JOURNAL, position, 1)
    assert started(storage, SOURCE).managers[0].has_lost_entries


def lost_tails(storage: CrashingStorage, *paths: Path) -> set[TopicPartition]:
    """Return the logs that two starts report, of which only the second registers."""
    found = []
    for _ in range(2):
        logs = started(storage, *paths)
        for name in NAMES:
            logs.get_or_create(name, TOPIC_ID)
        drive(logs.managers[0].flush(inline))
        found.append(set(logs.lost_tails))
        if len(found) == 2:
            logs.damage_reported()
        storage = storage.crash(Nothing())
    logs = started(storage, *paths)
    for name in NAMES:
        logs.get_or_create(name, TOPIC_ID)
    assert not logs.lost_tails
    assert found[0] == found[1]
    return found[0]


@pytest.mark.parametrize("is_last", [False, True])
@pytest.mark.parametrize(
    ("back", "data", "is_damage"),
    [(30_000, b"?", True), (2, b"?", True), (30_000, bytes(512), False), (5, bytes(5), False)],
    ids=["changed", "changed at its end", "hole", "unwritten end"],
)
def test_a_changed_large_batch_is_no_unfinished_write(back: int, data: bytes, is_damage: bool, is_last: bool) -> None:
    node = a_journaling_node()
    node.write(value=b"x" * JOURNALED_BYTES_MAX)
    segment = node.log().active_segment
    path, end = segment.path, segment.size_bytes
    if not is_last:
        node.write()
    storage = node.storage.crash(Nothing())
    overwrite(storage, path, end - back, data)
    assert lost_tails(storage, SOURCE) == ({NAMES[0]} if is_damage else set())


@known_fault("damage to the last write may look like a write that was not finished")
def test_a_zeroed_sector_of_the_last_acknowledged_write_is_reported() -> None:
    node = a_journaling_node()
    node.write(value=b"x" * JOURNALED_BYTES_MAX)
    segment = node.log().active_segment
    storage = node.storage.crash(Nothing())
    overwrite(storage, segment.path, segment.size_bytes - 512, bytes(512))
    with expected_failure("not reported"):
        assert lost_tails(storage, SOURCE) == {NAMES[0]}, "the loss is not reported"


@pytest.mark.parametrize("is_readable", [False, True])
def test_logs_that_were_moved_out_of_a_dropped_directory_after_a_crash_are_reported(is_readable: bool) -> None:
    node = a_journaling_node()
    node.logs.damage_reported()
    node.flush()
    node.write(NAMES[0])
    storage = node.storage.crash(Nothing())
    storage.mkdir(TARGET)
    for name in NAMES:
        storage.replace(SOURCE / str(name), TARGET / str(name))
    if not is_readable:
        storage.remove_tree(SOURCE)
    assert lost_tails(storage, TARGET) == ({NAMES[0]} if is_readable else set(NAMES))


def test_logs_that_were_moved_out_of_a_dropped_directory_after_a_clean_stop_are_complete() -> None:
    node = a_journaling_node()
    node.logs.close()
    logs = started(storage := node.storage.kill(), SOURCE, TARGET)
    logs.damage_reported()
    for name in NAMES:
        logs.get_or_create(name, TOPIC_ID)
    logs.write_clean_shutdown(BrokerEpoch(1))
    for name in NAMES:
        storage.replace(SOURCE / str(name), TARGET / str(name))
    storage.remove_tree(SOURCE)
    logs = started(storage, TARGET)
    assert [logs.get_or_create(name, TOPIC_ID).log_end_offset for name in NAMES] == [2, 2, 2]
    assert not logs.lost_tails


def test_a_log_that_was_moved_by_hand_after_a_crash_stops_the_start() -> None:
    storage = a_journaling_node().storage.crash(Nothing())
    here, there = SOURCE / str(NAMES[0]), TARGET / str(NAMES[0])
    storage.mkdir(TARGET)
    storage.replace(here, there)
    with pytest.raises(StorageFailed, match="Move it back"):
        started(storage, SOURCE, TARGET)
    storage.replace(there, here)
    assert started(storage, SOURCE, TARGET).get_or_create(NAMES[0], TOPIC_ID).log_end_offset == 2


def test_a_replay_on_a_full_disk_says_what_to_do_and_loses_nothing() -> None:
    node = a_journaling_node()
    storage = node.storage.crash(Nothing())
    storage.capacity = storage.used_bytes()
    with pytest.raises(StorageFull, match="Free 1 MiB"):
        started(storage, SOURCE)
    storage.capacity = None
    node.start(storage.kill(), power_was_lost=True)


def test_verify_asks_for_a_start_if_the_journal_has_more_than_the_segments() -> None:
    node = a_journaling_node()
    directory = node.log().directory
    assert verify(node.storage, directory).problems == []
    (problem,) = verify(node.storage.crash(Nothing()), directory).problems
    assert "start the node first" in problem


def test_the_first_write_of_a_new_log_and_after_a_clean_stop_uses_the_journal() -> None:
    node = a_journaling_node()
    node.logs.write_clean_shutdown(BrokerEpoch(1))
    node.lose_all_unsynced()
    node.logs.remove(NAMES[1])
    node.must[NAMES[1]] = b""
    node.log(NAMES[1])
    synced = count_syncs(node.storage)
    node.write(NAMES[0])
    node.write(NAMES[1])
    assert synced == ["journal.0"] * 2
    node.lose_all_unsynced()


def test_a_removed_log_keeps_its_journaled_records() -> None:
    node = a_journaling_node()
    (stray,) = node.logs.remove(NAMES[0]).values()
    assert isinstance(stray, Path)
    assert node.storage.crash(Nothing()).read_bytes(stray / f"{0:020}.log") == node.must[NAMES[0]]


def test_a_replay_does_not_write_into_a_compacted_segment() -> None:
    node = Node()
    node.config = LogConfig(flush="ack", cleanup_policy=frozenset({"compact"}))
    log = node.log()
    log.config = node.config
    for size in range(1, 6):
        node.write(value=bytes(100 * size))
    log.roll()
    node.write()
    log.sync()
    drive(log_cleaner_of(node.logs.managers[0], node.storage, lambda each: each.log_end_offset).clean())
    compacted = whole(log)
    assert len(compacted) < len(node.must[NAMES[0]])
    node.must[NAMES[0]] = compacted
    node.start(node.storage.kill(), power_was_lost=False)


def test_the_entries_of_a_log_that_is_not_opened_are_synced_before_they_are_retired() -> None:
    node = a_journaling_node()
    node.storage = node.storage.crash(Nothing())
    drive(started(node.storage, SOURCE).managers[0].flush(inline))
    node.lose_all_unsynced()


def test_an_entry_that_is_added_while_a_cancellation_waits_for_its_thread_stays() -> None:
    node = a_journaling_node()
    cancel = node.log().cancelling()
    node.write()
    cancel()
    assert node.log().is_journaled


def test_a_cancellation_that_a_truncation_has_overtaken_cancels_no_newer_entries() -> None:
    node = a_journaling_node()
    node.write(value=bytes(1000))
    log, active = node.log(), node.log().active_segment

    def meanwhile() -> None:
        node.must[NAMES[0]] = b""
        log.truncate_to(Offset(1))
        for _ in range(2):
            node.write(value=b"new")

    node.journal.cancelling(log.tail.name, meanwhile, active.base_offset, active.size_bytes)()
    node.lose_all_unsynced()


@pytest.mark.parametrize("is_broken", [False, True])
def test_a_directory_that_was_absent_in_the_last_run_may_have_torn_tails(is_broken: bool) -> None:
    storage = CrashingStorage()
    started(storage).damage_reported()
    if is_broken:
        storage.break_below(TARGET)
    storage = storage.crash()
    started(storage, *((SOURCE, TARGET) if is_broken else (SOURCE,))).damage_reported()
    storage.repair(TARGET)
    logs = started(storage.kill(), power_was_lost=False)
    assert [manager.power_was_lost for manager in logs.managers] == [False, True]


def test_a_start_syncs_a_cancellation_that_a_killed_process_has_left() -> None:
    node = a_journaling_node()
    node.journal.seal()
    node.storage.on_wait = lambda operation, path: path == JOURNAL and pytest.fail("killed before the sync")
    with pytest.raises(pytest.fail.Exception):
        node.journal.retire()
    node.storage.on_wait = lambda operation, path: None
    node.start(node.storage.kill(), power_was_lost=False)
    node.truncate(NAMES[0])
    node.lose_all_unsynced()


def test_a_log_that_is_about_to_move_loses_nothing_when_the_journal_is_retired() -> None:
    node = a_journaling_node()
    with node.log().syncs_held():
        node.log().wait_for_syncs()
        node.flush()
    node.lose_all_unsynced()


def test_a_log_that_moves_back_gets_no_entries_of_its_earlier_stay() -> None:
    moving = JournaledMove(0, (), LogConfig(flush="ack"))
    moving.do("commit", "append", "commit")
    moving.move(TARGET)
    moving.do("cut", "append", "append", "commit")
    moving.move(SOURCE)
    moving.check_start(moving.storage.kill(), power_was_lost=False)


class JournaledMove(Moving):
    """Commits its records through the journals, also while it moves."""

    def _commit(self) -> None:
        self.logs.enable_journal()
        if not self.log.tail.is_held():
            begin_commit(self.log)()
            self.synced_to = max(self.synced_to, self.log.tail.durable_end)

    def _sync(self) -> None:
        synced_to = self.synced_to
        super()._sync()
        self.synced_to = max(self.synced_to, synced_to)


@pytest.mark.parametrize("seed", range(40))
def test_a_log_moves_between_directories_with_entries_in_both_journals(seed: int) -> None:
    steps = ("append", "commit") * 6 + ("sync", "cut")
    moving = JournaledMove(seed, steps, LogConfig(flush="ack"))
    moving.do("commit", "append", "commit")
    assert moving.log.is_journaled
    moving.storage.cut_power_at(Random(seed).randrange(1, 300))
    with suppress(PowerCut):
        for target in (TARGET, SOURCE):
            moving.move(target)
            moving.do("cut", "append", "commit", "append", "commit")
    moving.check_start(moving.storage.crash(seed), power_was_lost=True)
