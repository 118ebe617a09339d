"""Jobs as they arrive from the leader of their partition."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from ottla.log.batch.records import batches_in
from ottla.protocol.jobs import TakeResult

from ..records import ConsumerRecord
from .lock import Lock


class AcquiredJob(NamedTuple):
    """A job as it arrived. Its lock ends at ``until_s``. ``rank`` is the number of its topic."""

    rank: int
    lock: Lock
    record: ConsumerRecord[Any, Any]
    attempt: int
    is_last: bool
    until_s: float
    together: int = 0  # see TakenJobs


def jobs_in(topic: str, rank: int, result: TakeResult, part: memoryview, until_s: float) -> Iterator[AcquiredJob]:
    """Return the jobs of one partition. Raises CorruptBatch."""
    about = {
        offset: (taken.taking, taken.attempt, taken.is_last, taken.together)
        for taken in result.jobs
        for offset in range(taken.first, taken.last + 1)
    }
    partition, made_ms = result.partition, result.made_ms
    for batch in batches_in(part):
        batch.verify_crc()
        for record in batch.columns().rows(ConsumerRecord, topic, partition):
            taking, attempt, is_last, together = about[record.offset]
            lock = Lock(partition, record.offset, taking, made_ms)
            yield AcquiredJob(rank, lock, record, attempt, is_last, until_s, together)
