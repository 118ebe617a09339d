"""A state log stays about as large as its live records, however long its history is."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ottla.broker.replication.state_topics import early_roll_bytes
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.markers import read_marker
from ottla.log.config import LogConfig
from ottla.log.model import ProducerEpoch, ProducerId
from tests.helpers.owners import COMPACT, JAVA_CHANGELOG, OLD_CHANGELOG, OLD_REGISTRY, described
from tests.log.builders import DIRECTORY, PARTITION, TOPIC_ID, HandClock, whole
from tests.log.housekeeping import batches_of, drive, inline, log_cleaner_of, manager_of
from tests.log.partition.transactions import EPOCH, end, marker
from tests.simulation.crashing_storage import CrashingStorage

LIMIT = 2_000
CONFIG = LogConfig(cleanup_policy=frozenset({"compact"}), early_roll_bytes=LIMIT, file_delete_delay_ms=0)


class State:
    """A state log that is written like `__consumer_offsets`, with its cleaner."""

    def __init__(self, config: LogConfig = CONFIG, *, raises_epoch: bool = True) -> None:
        self.clock, self.epoch, self.raises_epoch, self.in_sync = HandClock(), 0, raises_epoch, True
        self.open(CrashingStorage(), config)

    def open(self, storage: CrashingStorage, config: LogConfig = CONFIG) -> None:
        self.storage, self.manager = storage, manager_of(storage, self.clock)
        self.log = self.manager.get_or_create(PARTITION, TOPIC_ID, config)
        self.cleaner = log_cleaner_of(self.manager, storage, lambda log: log.log_end_offset, self.clock)
        self.cleaner._others = SimpleNamespace(awaited=lambda log: [], are_all_in_sync=lambda log: self.in_sync)

    def write(self, keys: list[int], value: bytes | None = b"v", *, commits: bool = True) -> None:
        for key in keys:
            builder = BatchBuilder()
            builder.append(b"%d" % key, value, timestamp_ms=self.clock.now_ms())
            data = builder.build(ProducerId(1), ProducerEpoch(self.epoch), None, transactional=True)
            self.log.append_as_leader(data, EPOCH, in_transaction=True, by_coordinator=True)
            self.epoch += self.raises_epoch
            end(self.log, marker(1, self.epoch, commits=commits), raises_epoch=self.raises_epoch)

    def clean(self, after_s: float = 0) -> None:
        self.clock.seconds += after_s
        drive(self.manager.flush(inline))
        drive(self.cleaner.clean())

    def markers(self) -> int:
        return sum(each.is_control and read_marker(each) is not None for each in batches_of(whole(self.log)))


@pytest.mark.parametrize("raises_epoch", [True, False])
def test_transactions_leave_only_their_live_records(raises_epoch: bool) -> None:
    state = State(raises_epoch=raises_epoch)
    state.write([7])
    for _ in range(8):
        state.write([0, 1] * 10)
        state.clean()
        assert state.markers() == 3
    assert sum(name.endswith(".snapshot") for name in state.storage.listdir(DIRECTORY)) == 1
    state.open(state.storage.crash())
    keys = [record.key for each in batches_of(whole(state.log)) if not each.is_control for record in each.records()]
    assert (keys, state.log.open_transactions()) == ([b"7", b"0", b"1"], [])


def test_the_markers_that_an_earlier_release_has_kept_are_removed_without_a_write() -> None:
    state = State(replace(CONFIG, early_roll_bytes=None))
    state.write([0] * 200)
    state.log.roll()
    state.clean()
    assert state.markers() == 200
    state.open(state.storage.kill())
    state.clean()
    assert state.markers() == 1


@pytest.mark.parametrize("returns", [True, False])
def test_commit_markers_wait_ten_minutes_for_a_replica(returns: bool) -> None:
    state = State()
    state.in_sync = False
    state.write([0] * 200)
    state.clean()
    state.clean(after_s=590)
    assert state.markers() == 200
    state.in_sync = returns
    state.clean(after_s=0 if returns else 300)
    assert state.markers() == 1


@pytest.mark.parametrize("commits", [True, False], ids=["tombstones", "aborts"])
def test_tombstones_and_abort_markers_stay_for_their_retention_and_no_longer(commits: bool) -> None:
    state = State()
    state.write(list(range(200)), None, commits=commits)
    state.clean()
    state.clean(after_s=86_000)
    assert (state.markers(), state.cleaner.tally.cleanings) == (200, 1)
    state.clean(after_s=700)
    assert state.log.size_bytes < LIMIT


def test_a_large_state_is_compacted_only_after_as_many_new_bytes() -> None:
    state = State()
    state.write(list(range(200)))
    for _ in range(9):
        state.clean(after_s=600)
        state.write([0] * 20)
    assert (state.cleaner.tally.cleanings, state.log.segment_count) == (1, 2)


def test_a_log_that_may_not_be_compacted_is_not_rolled_again_and_again() -> None:
    state = State(replace(CONFIG, min_compaction_lag_ms=3_600_000))
    for _ in range(4):
        state.write([0] * 20)
        state.clean()
    assert state.log.segment_count == 2


def test_state_topics_are_known_by_their_owners_or_settings() -> None:
    ours = {name: {} for name in ("__consumer_offsets", "__transaction_state", "__schemas")}
    ours |= {"a": {"owner": "streams:a:changelog"}, "b": {"owner": "connect:b:status"}, "j-n-changelog": JAVA_CHANGELOG}
    ours |= {"shop-counts-changelog": OLD_CHANGELOG, "shop-roster": OLD_REGISTRY, "connect-offsets.crm": COMPACT}
    ours |= dict.fromkeys(("connect-offsets", "connect-tables", "east-configs", "east-offsets", "east-status"), COMPACT)
    others = dict.fromkeys(("orders", "order-status", "team-roster", "shop-price-changelog", "print-offsets"), COMPACT)
    topics = described(ours | others, {"east-offsets": 25})
    assert [name for name, topic in topics.items() if early_roll_bytes(SimpleNamespace(topics=topics), topic)] == [
        *ours
    ]
