"""The cluster time from the clocks in heartbeats, and what a node makes of it."""

from types import SimpleNamespace

import pytest

from ottla.common.cluster_clock import NOTHING_EXPIRES, ClusterClock
from ottla.raft.controller.clock_votes import ClockVotes
from ottla.raft.controller.sessions import ClockReport

NOW, YEAR, SILENT, OLD_RELEASE = 1_700_000_000_000, 365 * 86_400_000, "silent", None


@pytest.mark.parametrize(
    ("machines", "times", "verdict"),
    [
        ("abc", [NOW + YEAR, NOW, NOW + 5], (NOW + 5, False)),
        ("abc", [NOW - YEAR, NOW, NOW + 5], (NOW, False)),
        ("abc", [NOW + YEAR, SILENT, SILENT], (None, False)),
        ("abc", [NOW + YEAR, NOW, SILENT], (None, False)),
        ("abc", [NOW + YEAR, NOW, NOW - YEAR], (None, False)),
        ("abcd", [NOW + YEAR, NOW + YEAR, NOW, NOW], (None, False)),
        ("aaabc", [NOW + YEAR] * 3 + [NOW] * 2, (NOW, False)),
        ("aaa", [NOW] * 3, (NOW, True)),
        ("abc", [NOW, OLD_RELEASE, OLD_RELEASE], (NOW, True)),
    ],
)
def test_each_machine_has_one_vote(machines, times, verdict):
    votes = ClockVotes(3.0)
    for number, time_ms in enumerate(times):
        if time_ms != SILENT:
            votes.note(number, time_ms and ClockReport(time_ms), 0.0)
    brokers = {number: SimpleNamespace(machine=name, fenced=False) for number, name in enumerate(machines)}
    assert votes.verdict(brokers, [0], 0.0) == verdict


def test_heartbeats_that_have_waited_for_a_paused_controller_do_not_vote():
    votes = ClockVotes(3.0)
    for now_s, time_ms, expected in (0.0, NOW, NOW), (600.0, NOW, None), (602.0, NOW + 602_000, NOW + 602_000):
        for number in 1, 2:
            votes.note(number, time_ms and ClockReport(time_ms), now_s)
        assert votes.verdict({}, [0, 1, 2], now_s).time_ms == expected


@pytest.mark.parametrize("is_alone", [False, True])
@pytest.mark.parametrize("is_wrong_at_first", [False, True])
def test_a_stamp_does_not_expire_if_its_clock_is_corrected_before_the_first_vote(is_wrong_at_first, is_alone):
    local_ms = NOW - YEAR if is_wrong_at_first else NOW
    clock = ClusterClock(SimpleNamespace(now_ms=lambda: local_ms, monotonic=lambda: 0.0), 3600)
    clock.begin()
    local_ms = NOW - YEAR
    stamp_ms = clock.now_ms()
    local_ms = NOW
    clock.set_alone(True) if is_alone else clock.confirm(NOW)
    assert (clock.now_ms(), clock.expiry_ms()) == (NOW, stamp_ms)


def test_nothing_expires_when_both_clocks_of_a_node_jump():
    ahead_ms = 0
    clock = ClusterClock(SimpleNamespace(now_ms=lambda: NOW + ahead_ms, monotonic=lambda: ahead_ms / 1000), 3600)
    assert clock.expiry_ms() == NOTHING_EXPIRES
    clock.confirm(NOW)
    assert clock.expiry_ms() == NOW
    ahead_ms = YEAR
    assert clock.expiry_ms() == NOTHING_EXPIRES
    clock.tick()
    assert clock.expiry_ms() == NOTHING_EXPIRES
    clock.confirm(NOW)
    assert (clock.now_ms(), clock.expiry_ms(), clock.skew_ms) == (NOW, NOTHING_EXPIRES, YEAR)
