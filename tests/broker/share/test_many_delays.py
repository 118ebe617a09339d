"""Many delayed jobs are scanned, and become available, in several turns of the event loop."""

import asyncio

from ottla.broker.share.in_flight_state import InFlightRecords
from ottla.broker.share.limits import ShareLimits
from ottla.broker.share.log_reader import ShareLogReader
from ottla.common.scheduling import TurnLimit
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.model import Offset
from ottla.protocol.jobs import DELIVER_AT
from tests.broker.small_quorum import TOPIC, A, OneBroker, SmallQuorum

DUE_MS = 1_000


def no_jobs() -> InFlightRecords:
    return InFlightRecords(Offset(0), ShareLimits, lambda: 0.0)


async def test_all_partitions_share_one_limit_for_each_turn() -> None:
    quorum = SmallQuorum(A, flush="os")
    quorum.create("t", TOPIC, A)
    broker = OneBroker(quorum)
    await broker.start()
    for _ in range(4):
        builder = BatchBuilder()
        for _ in range(5):
            builder.append(None, b"job", [(DELIVER_AT, b"%d" % DUE_MS)], timestamp_ms=0)
        broker.replica().append(builder.build(), need_all=False)
    limit = TurnLimit(10)
    partitions = [(ShareLogReader(broker.replica(), limit), no_jobs()) for _ in range(2)]
    seen = []
    for _ in range(5):
        more = [reader.scan(jobs, 0, committed=False) for reader, jobs in partitions]
        seen.append(([jobs.delayed for _, jobs in partitions], any(more)))
        await asyncio.sleep(0)
    assert seen == [([10, 0], True), ([20, 0], True), ([20, 10], True), ([20, 20], False), ([20, 20], False)]


def test_delays_that_end_together_are_ended_in_parts() -> None:
    jobs, offsets = no_jobs(), [Offset(number) for number in range(25)]
    jobs.add_scanned(Offset(25), offsets, dict.fromkeys(offsets, DUE_MS), 0)
    jobs.expire(7.0, DUE_MS, 10)
    assert (jobs.delayed, jobs.next_event(7.0, DUE_MS)) == (15, 7.0)
