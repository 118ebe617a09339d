"""The promises of queues, over random histories. See histories.py."""

import pytest
from msgspec.structs import replace

from ottla.broker.coordinator.share import shard
from ottla.broker.peers.coordinator_messages import StateBatch, StoredState
from ottla.broker.share import in_flight_state
from ottla.broker.share.record_states import AcknowledgeType

from . import histories

pytestmark = pytest.mark.nightly


def first_failure(seeds):
    for seed in seeds:
        try:
            histories.run(seed)
        except AssertionError as error:
            return f"seed {seed}: {error}"
    return None


@pytest.mark.parametrize("seed", [0])
def test_random_histories(seed):
    assert first_failure(range(seed, seed + 500)) is None


def taken_before_committed(patch):
    patch.setattr(histories.History, "decide", lambda self, leader, then: then())


def old_leader_writes_on(patch):
    patch.setattr(
        shard,
        "_write",
        lambda asked, state, now_ms, real=shard._write: real(
            replace(asked, leader_epoch=state.leader_epoch), state, now_ms
        ),
    )


def late_write_counts(patch):
    patch.setattr(
        shard,
        "_write",
        lambda asked, state, now_ms, real=shard._write: real(
            replace(asked, number=max(asked.number, state.number + 1)), state, now_ms
        ),
    )


def any_taking_acks(patch):
    real = in_flight_state.InFlightRecords.acknowledge
    patch.setattr(
        in_flight_state.InFlightRecords,
        "acknowledge",
        lambda *args, acquisition, **rest: real(*args, acquisition=None, **rest),
    )


def takings_forgotten(patch):
    real = in_flight_state.InFlightRecords._restore_one
    patch.setattr(
        in_flight_state.InFlightRecords,
        "_restore_one",
        lambda self, offset, stored, *now: real(
            self, offset, StateBatch(offset, offset, stored.state, 0, stored.held), *now
        ),
    )


def locks_end_with_leader(patch):
    real = in_flight_state.InFlightRecords._restore_one
    patch.setattr(
        in_flight_state.InFlightRecords,
        "_restore_one",
        lambda self, offset, stored, *now: real(self, offset, replace(stored, held=False), *now),
    )


def start_skips_held(patch):
    def advance(self):
        self.count_keys()
        self.start = max(self.start, min([*self.keys.first_in_line(), self.end]))
        self._finished.drop_below(self.start)

    patch.setattr(in_flight_state.InFlightRecords, "advance", advance)


def dying_forgotten(patch):
    real = in_flight_state.InFlightRecords._restore_one

    def restore(self, offset, stored, *now):
        if stored.state is StoredState.ARCHIVING:
            self._finished.add(offset, offset, is_dead=True)
        else:
            real(self, offset, stored, *now)

    patch.setattr(in_flight_state.InFlightRecords, "_restore_one", restore)


def taking_used_twice(patch):
    real = in_flight_state.InFlightRecords.acknowledge

    def settle(self, offset, how, *rest, **named):
        job = self._job(offset)
        ok = real(self, offset, how, *rest, **named)
        if ok and how is AcknowledgeType.GIVE_BACK:
            job.acquisition, job.uncounted = job.acquisition - 1, job.uncounted - 1
        return ok

    patch.setattr(in_flight_state.InFlightRecords, "acknowledge", settle)


def merges_unlike(patch):
    patch.setattr(StateBatch, "continues", lambda self, before: self.first == before.last + 1)


def limit_only_at_release(patch):
    patch.setattr(in_flight_state.InFlightRecords, "_is_spent", lambda self, job: False)
    patch.setattr(in_flight_state, "_together_after_expiries", lambda job, attempts_max: 0)  # it relies on the limit
    patch.setattr(
        in_flight_state.InFlightRecords,
        "_fail",
        lambda self, offset, job, now_ms, *rest: (
            self._let_go(offset, job),
            self._make_available(offset, job, 0, now_ms),
        ),
    )


def update_deleted_too_soon(patch):
    real = shard.ShareCoordinatorShard.needed_from.fget
    patch.setattr(shard.ShareCoordinatorShard, "needed_from", property(lambda self: (real(self) or 0) + 1))


def state_compacted(patch):
    def restore(self):
        newest = {(record.key, type(record.value)): offset for offset, record in enumerate(self.log)}
        self.coordinator = shard.ShareCoordinatorShard()
        for offset in sorted(newest.values()):
            self.coordinator.replay(self.log[offset], 0)
            self.coordinator.note_offset(self.log[offset], offset)

    patch.setattr(histories.History, "restore_coordinator", restore)


BUGS = [
    taken_before_committed,
    old_leader_writes_on,
    late_write_counts,
    any_taking_acks,
    takings_forgotten,
    locks_end_with_leader,
    start_skips_held,
    dying_forgotten,
    taking_used_twice,
    merges_unlike,
    limit_only_at_release,
    update_deleted_too_soon,
    state_compacted,
]


@pytest.mark.parametrize("plant", BUGS, ids=lambda plant: plant.__name__)
def test_planted_bugs_are_caught_within_200_histories(plant, monkeypatch):
    plant(monkeypatch)
    failure = first_failure(range(200))
    assert failure is not None
    print(failure)
