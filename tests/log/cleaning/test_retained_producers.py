"""A crash after retention does not shorten the time for which a partition recognizes a producer's retries."""

import pytest

from ottla.log.config import LogConfig
from ottla.log.model import LeaderEpoch
from tests.log.builders import PARTITION, TOPIC_ID, batch
from tests.log.housekeeping import drive, log_cleaner_of, manager_of
from tests.simulation.crashing_storage import CrashingStorage


@pytest.mark.parametrize("retention_bytes", [0, 100], ids=["all segments", "closed segments"])
@pytest.mark.parametrize("failure", [CrashingStorage.kill, CrashingStorage.crash])
def test_a_producer_is_known_after_retention_has_deleted_its_batches(retention_bytes, failure) -> None:
    storage, config = CrashingStorage(), LogConfig(segment_bytes=200, retention_bytes=retention_bytes)
    manager = manager_of(storage)
    log = manager.get_or_create(PARTITION, TOPIC_ID, config)
    log.append_as_leader(batch(producer=(7, 0, 0)), LeaderEpoch(0))
    while retention_bytes and log.segment_count < 4:
        log.append_as_leader(batch(), LeaderEpoch(0))

    drive(log_cleaner_of(manager, storage, lambda each: each.log_end_offset).retain())

    assert log.log_start_offset > 0
    log = manager_of(failure(storage)).get_or_create(PARTITION, TOPIC_ID, config)
    assert log.log_start_offset > 0
    assert log.last_batches() == {7: 0}
