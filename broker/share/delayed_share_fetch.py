"""The requests of workers to queues: for jobs from several partitions, and with words about jobs that they have."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from ottla.log.environment.clock import Clock
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import JOBS_MAX

from ..errors import ApiError
from ..peers.share_messages import SharePartitionKey
from .record_states import AcknowledgeType
from .share_partition import AcquiredRecords, SharePartition


class ShareFetch(NamedTuple):
    """A request for up to ``jobs_max`` jobs, which waits up to ``wait_s`` if there are none.

    With a ``jobs_max`` of 0, it only asks which partitions have jobs. ``wait_id`` names it for ``SharePartitionManager.stop_waiting``.
    A ``careful`` one gets fewer jobs together after failures, since such a worker settles all of them alike. With
    ``whole_batches``, it may get a few jobs more than ``jobs_max``.
    """

    keys: tuple[SharePartitionKey, ...]
    member: str
    jobs_max: int
    max_bytes: int
    wait_s: float
    wait_id: int = 0
    careful: bool = False
    whole_batches: bool = False


class AcknowledgementBatch(NamedTuple):
    """A worker's word about neighbouring jobs.

    It proves that they are its own by the number of their taking and the birth of the progress, or by its name.
    """

    key: SharePartitionKey
    first: int
    last: int
    how: AcknowledgeType
    taking: int | None = None
    made_ms: int | None = None
    member: str | None = None
    delay_ms: int | None = None
    reason: str = ""


class ShareFetchResult(NamedTuple):
    """The answer to an order. ``refused`` has errors by partition, and ``available`` partitions with jobs.

    ``settled`` has the result for everything that the worker has said.
    """

    handfuls: list[AcquiredRecords]
    refused: dict[SharePartitionKey, ApiError]
    available: list[SharePartitionKey]
    settled: tuple[ErrorCode, ...]


class DelayedShareFetch:
    """An order that waits for jobs."""

    def __init__(self, order: ShareFetch, served: Iterable[SharePartition]) -> None:
        self._order = order
        self._served = list(served)
        self.over: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.handfuls: list[AcquiredRecords] = []
        self.refused: dict[SharePartitionKey, ApiError] = {}
        self.available: list[SharePartitionKey] = []
        for each in self._served:
            each.await_jobs(self)

    def feed(self, served: SharePartition) -> None:
        """See served.FetchWaiter."""
        self.leave()
        order = self._order
        if not order.jobs_max:
            self.available.append(served.key)
        else:
            try:
                handful = _take(served, order, order.jobs_max, order.max_bytes)
            except ApiError as refused:
                self.refused[served.key] = refused
            else:
                if handful is None:  # the only job was removed from the log
                    for each in self._served:
                        each.await_jobs(self)
                    return
                self.handfuls.append(handful)
        self.end()

    def ended(self, served: SharePartition, refused: ApiError) -> None:
        """See served.FetchWaiter."""
        self.refused[served.key] = refused
        self.leave()
        self.end()

    def end(self) -> None:
        """Wait no longer."""
        if not self.over.done():
            self.over.set_result(None)

    def leave(self) -> None:
        """Tell all partitions that this order does not wait any more."""
        for each in self._served:
            each.forget(self)


def acquire_now(
    order: ShareFetch, found: list[SharePartition], refused: dict[SharePartitionKey, ApiError]
) -> tuple[list[AcquiredRecords], list[SharePartitionKey]]:
    """Take what is available now, from the partition on that the order names first. Adds errors to ``refused``."""
    left, size = order.jobs_max, order.max_bytes
    handfuls: list[AcquiredRecords] = []
    available = []
    for served in found:
        if not order.jobs_max:
            if served.has_jobs():
                available.append(served.key)
            continue
        if left <= 0 or size <= 0:
            break
        try:
            handful = _take(served, order, left, size)
        except ApiError as error:
            refused[served.key] = error
            continue
        if handful is not None:
            handfuls.append(handful)
            left -= sum(each.size for each in handful.taken)
            size -= sum(map(len, handful.batches))
            if any(each.together or (order.careful and each.attempt > 1) for each in handful.taken):
                break
    return handfuls, available


def _take(served: SharePartition, order: ShareFetch, count: int, max_bytes: int) -> AcquiredRecords | None:
    return served.take(order.member, count, max_bytes, careful=order.careful, whole_batches=order.whole_batches)


def acknowledge(served: SharePartition, said: AcknowledgementBatch, clock: Clock) -> ErrorCode:
    """Carry out what a worker says of jobs whose progress is loaded."""
    jobs = served.jobs
    assert jobs is not None
    if said.made_ms not in (None, served.made_ms) or not 0 <= said.last - said.first < JOBS_MAX:
        return ErrorCode.INVALID_RECORD_STATE
    now_s, now_ms = clock.monotonic(), clock.now_ms()
    served.used_s = now_s
    jobs.expire(now_s, now_ms)
    if said.how is AcknowledgeType.ACK and jobs.acknowledge(
        Offset(said.first), Offset(said.last), taking=said.taking, member=said.member
    ):
        return ErrorCode.NONE
    ok = True
    for offset in range(said.first, said.last + 1):
        ok &= jobs.settle(
            Offset(offset),
            said.how,
            now_s,
            now_ms,
            taking=said.taking,
            member=said.member,
            delay_ms=said.delay_ms,
            reason=said.reason,
        )
    return ErrorCode.NONE if ok else ErrorCode.INVALID_RECORD_STATE


async def committed(decided: Iterable[SharePartition]) -> dict[SharePartition, ErrorCode]:
    """Wait until everything that was decided in these partitions is committed. Returns errors where that is impossible.

    This needs no task for each partition, since all promises are made first.
    """
    promises: dict[SharePartition, asyncio.Future[None] | None] = {}
    errors: dict[SharePartition, ErrorCode] = {}
    for served in decided:
        try:
            promises[served] = served.promise()
        except ApiError as refused:
            errors[served] = refused.error
    for served, promise in promises.items():
        if promise is not None:
            try:
                await promise
            except ApiError as refused:
                errors[served] = refused.error
    return errors


def confirmed(
    said: Sequence[AcknowledgementBatch], results: Sequence[ErrorCode], errors: Mapping[SharePartition, ErrorCode]
) -> tuple[ErrorCode, ...]:
    """Return the results of what a worker has said, now that its partitions are committed or have ``errors``."""
    if not errors:
        return tuple(results)
    failed = {served.key: error for served, error in errors.items()}
    return tuple(failed.get(each.key, result) for each, result in zip(said, results, strict=True))
