"""Which batches a busy leader validates."""

import pytest
from structlog.testing import capture_logs

from ottla.broker.api import batch_validator
from ottla.broker.api.batch_validator import FIRST_BATCHES, SAMPLE_INTERVAL, BatchSource, BatchValidator, RecordSampler
from ottla.broker.errors import ApiError
from ottla.common.compiled import IS_COMPILED
from ottla.log.batch.records import RecordBatch
from ottla.protocol.error_codes import ErrorCode

from ...compatibility.differential.batches import GZIP, Batch, Record
from ...log.builders import NOW_MS, HandClock
from ..small_quorum import TOPIC, A, OneBroker, SmallQuorum

GOOD = Batch([Record(NOW_MS)] * 2).encode()
EQUAL_OFFSETS = Batch([Record(NOW_MS, offset_delta=0)] * 2).encode()
HUGE = RecordBatch.parse(Batch([Record(NOW_MS)], header={"count": 10**6}).encode())


def selected(sampler, source, batch, count):
    return [number for number in range(1, count + 1) if sampler.selects(source, batch)]


def test_above_the_budget_the_first_batches_and_a_sample_are_validated():
    sampler = RecordSampler(HandClock().monotonic)
    for source in BatchSource(), BatchSource():
        found = selected(sampler, source, HUGE, 2 * SAMPLE_INTERVAL)
        assert found == [*range(1, FIRST_BATCHES + 1), SAMPLE_INTERVAL, 2 * SAMPLE_INTERVAL]


def test_moderate_traffic_is_validated_completely_and_heavy_traffic_is_not():
    clock, source, batch = HandClock(), BatchSource(), RecordBatch.parse(Batch([Record(NOW_MS)] * 100).encode())
    sampler = RecordSampler(clock.monotonic)
    for _ in range(100):  # 10,000 records a second
        clock.seconds += 1
        assert len(selected(sampler, source, batch, 100)) == 100
    assert len(selected(sampler, source, batch, 20_000)) < 2_000


def test_the_setting_validates_all():
    assert len(selected(RecordSampler(HandClock().monotonic, validates_all=True), BatchSource(), HUGE, 200)) == 200


@pytest.fixture
async def replica(monkeypatch):
    monkeypatch.setattr(batch_validator, "BATCH_NS", 10**12)  # the node is busy
    quorum = SmallQuorum(A)
    quorum.create("t", TOPIC, A)
    broker = OneBroker(quorum)
    await broker.start()
    return broker.replica()


def past_its_first_batches(validator, replica, *client):
    source = BatchSource(*client)
    for _ in range(FIRST_BATCHES):
        assert validator.admit(replica, memoryview(GOOD), source, NOW_MS).buffer == GOOD
    return source


def test_a_client_that_was_wrong_is_validated_on_all_its_connections(replica):
    validator = BatchValidator(None, None, HandClock())
    faulty, again, other = (past_its_first_batches(validator, replica, "h", name) for name in ("old", "old", "new"))
    unset = memoryview(Batch([Record(NOW_MS)] * 2, header={"max_timestamp": -1}).encode())
    with capture_logs() as logs:
        assert validator.admit(replica, unset, faulty, NOW_MS).buffer == GOOD
        assert isinstance(validator.admit(replica, memoryview(EQUAL_OFFSETS), again, NOW_MS), ApiError)
    assert [(each["event"], each["client"]) for each in logs] == [("produce.invalid_batch", "old")]
    assert validator.admit(replica, memoryview(GOOD), other, NOW_MS).buffer == GOOD
    valid, skipped = (1, 0) if IS_COMPILED else (0, 1)  # compiled, every uncompressed batch is validated
    assert validator.counts == {"valid": 3 * FIRST_BATCHES + valid, "corrected": 1, "refused": 1, "skipped": skipped}


def test_no_batch_is_stored_that_followers_could_not_fetch(replica):
    validator = BatchValidator(None, None, HandClock(), batch_bytes_max=1000)
    replica.log.config = type(replica.log.config)(compression_type="uncompressed")
    refused = validator.admit(
        replica, memoryview(Batch([Record(NOW_MS, value=bytes(1000))], GZIP).encode()), BatchSource(), NOW_MS
    )
    assert refused.error is ErrorCode.MESSAGE_TOO_LARGE
