"""A log reports the first change of its size or its start, and no later one."""

import pytest

from ottla.log.config import LogConfig
from tests.log.builders import PARTITION, TOPIC_ID, HandClock, batch
from tests.log.housekeeping import manager_of
from tests.simulation.crashing_storage import CrashingStorage

CHANGES = {
    "append": lambda log: log.append_as_leader(batch(1), 0),
    "trim": lambda log: log.advance_log_start(2),
    "delete a trimmed segment": lambda log: log.detach_first(1),
    "truncate": lambda log: log.truncate_to(2),
    "start anew": lambda log: log.truncate_fully_and_start_at(10),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_reported_once(change):
    log = manager_of(CrashingStorage(), HandClock()).get_or_create(PARTITION, TOPIC_ID, LogConfig())
    for _ in range(3):
        log.append_as_leader(batch(1), 0)
        log.roll()
    log.advance_log_start(1)
    reports = []
    log.on_change = lambda: reports.append(change)
    CHANGES[change](log)
    assert reports == [change]
    log.append_as_leader(batch(1), 0)
    assert reports == [change]
