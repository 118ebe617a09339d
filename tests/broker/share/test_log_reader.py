"""Reads of single jobs from the log."""

from ottla.broker.share.log_reader import ShareLogReader
from ottla.broker.share.record_states import AcquiredRange
from ottla.common.scheduling import TurnLimit
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.model import Offset
from tests.broker.small_quorum import TOPIC, A, B, OneBroker, SmallQuorum


async def test_a_restored_job_above_the_high_watermark_is_not_taken_for_deleted() -> None:
    """A new leader's high watermark may be below jobs that the old leader has delivered."""
    quorum = SmallQuorum(A, B, flush="os")
    quorum.create("t", TOPIC, A, B)
    broker = OneBroker(quorum)
    await broker.start()
    builder, replica, offset = BatchBuilder(), broker.replica(), Offset(0)
    builder.append(None, b"job", timestamp_ms=0)
    replica.append(builder.build(), need_all=False)
    assert replica.high_watermark == offset

    record = ShareLogReader(replica, TurnLimit(10)).record(offset)
    assert record is not None
    assert record.value == b"job"
    job = AcquiredRange(offset, offset, 2, 1, False, 0)
    cut = ShareLogReader(replica, TurnLimit(10)).cut([job], 1000)
    assert (cut.acquired_ranges, cut.gone) == ([job], [])
