"""Share fetches and acknowledgements over several partitions, and fetches that wait (Kafka's DelayedShareFetch)."""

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

    With a ``jobs_max`` of 0, it only reports which partitions have jobs. ``wait_id`` names it for
    ``SharePartitionManager.stop_waiting``. A ``careful`` one gets fewer jobs together after failures, since such a
    worker acknowledges all of them alike. With ``whole_batches``, it may get a few jobs more than ``jobs_max``.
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
    """A worker's acknowledgement of adjacent jobs.

    It proves ownership by the acquisition number and the state's creation time (``made_ms``), or by its member id.
    """

    key: SharePartitionKey
    first: int
    last: int
    how: AcknowledgeType
    acquisition: int | None = None
    made_ms: int | None = None
    member: str | None = None
    delay_ms: int | None = None
    reason: str = ""


class ShareFetchResult(NamedTuple):
    """The result of a share fetch. ``refused`` has errors by partition, and ``available`` partitions with jobs.

    ``acknowledged`` has the result of each acknowledgement that came with the fetch.
    """

    acquired_records: list[AcquiredRecords]
    refused: dict[SharePartitionKey, ApiError]
    available: list[SharePartitionKey]
    acknowledged: tuple[ErrorCode, ...]


class DelayedShareFetch:
    """A share fetch that waits for jobs."""

    def __init__(self, fetch: ShareFetch, share_partitions: Iterable[SharePartition]) -> None:
        self._fetch = fetch
        self._share_partitions = list(share_partitions)
        self.over: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.acquired_records: list[AcquiredRecords] = []
        self.refused: dict[SharePartitionKey, ApiError] = {}
        self.available: list[SharePartitionKey] = []
        for each in self._share_partitions:
            each.add_waiter(self)

    def try_complete(self, share_partition: SharePartition) -> None:
        self.leave()
        fetch = self._fetch
        if not fetch.jobs_max:
            self.available.append(share_partition.key)
        else:
            try:
                acquired = _acquire(share_partition, fetch, fetch.jobs_max, fetch.max_bytes)
            except ApiError as refused:
                self.refused[share_partition.key] = refused
            else:
                if acquired is None:  # the only job was removed from the log
                    for each in self._share_partitions:
                        each.add_waiter(self)
                    return
                self.acquired_records.append(acquired)
        self.end()

    def ended(self, share_partition: SharePartition, refused: ApiError) -> None:
        self.refused[share_partition.key] = refused
        self.leave()
        self.end()

    def end(self) -> None:
        """Wait no longer."""
        if not self.over.done():
            self.over.set_result(None)

    def leave(self) -> None:
        """Remove this fetch from the waiters of all its partitions."""
        for each in self._share_partitions:
            each.forget(self)


def acquire_now(
    fetch: ShareFetch, found: list[SharePartition], refused: dict[SharePartitionKey, ApiError]
) -> tuple[list[AcquiredRecords], list[SharePartitionKey]]:
    """Acquire what is available now, in the order of the fetch's partitions. Adds errors to ``refused``."""
    left, size = fetch.jobs_max, fetch.max_bytes
    acquired_records: list[AcquiredRecords] = []
    available = []
    for share_partition in found:
        if not fetch.jobs_max:
            if share_partition.has_jobs():
                available.append(share_partition.key)
            continue
        if left <= 0 or size <= 0:
            break
        try:
            acquired = _acquire(share_partition, fetch, left, size)
        except ApiError as error:
            refused[share_partition.key] = error
            continue
        if acquired is not None:
            acquired_records.append(acquired)
            left -= sum(each.size for each in acquired.acquired_ranges)
            size -= sum(map(len, acquired.batches))
            if any(each.together or (fetch.careful and each.attempt > 1) for each in acquired.acquired_ranges):
                break
    return acquired_records, available


def _acquire(share_partition: SharePartition, fetch: ShareFetch, count: int, max_bytes: int) -> AcquiredRecords | None:
    return share_partition.acquire(
        fetch.member, count, max_bytes, careful=fetch.careful, whole_batches=fetch.whole_batches
    )


def acknowledge(share_partition: SharePartition, acknowledgements: AcknowledgementBatch, clock: Clock) -> ErrorCode:
    """Apply an acknowledgement to a share partition that is loaded."""
    in_flight = share_partition.in_flight
    assert in_flight is not None
    if (
        acknowledgements.made_ms not in (None, share_partition.made_ms)
        or not 0 <= acknowledgements.last - acknowledgements.first < JOBS_MAX
    ):
        return ErrorCode.INVALID_RECORD_STATE
    now_s, now_ms = clock.monotonic(), clock.now_ms()
    share_partition.used_s = now_s
    in_flight.expire(now_s, now_ms)
    if acknowledgements.how is AcknowledgeType.ACK and in_flight.accept_range(
        Offset(acknowledgements.first),
        Offset(acknowledgements.last),
        acquisition=acknowledgements.acquisition,
        member=acknowledgements.member,
    ):
        return ErrorCode.NONE
    ok = True
    for offset in range(acknowledgements.first, acknowledgements.last + 1):
        ok &= in_flight.acknowledge(
            Offset(offset),
            acknowledgements.how,
            now_s,
            now_ms,
            acquisition=acknowledgements.acquisition,
            member=acknowledgements.member,
            delay_ms=acknowledgements.delay_ms,
            reason=acknowledgements.reason,
        )
    return ErrorCode.NONE if ok else ErrorCode.INVALID_RECORD_STATE


async def committed(decided: Iterable[SharePartition]) -> dict[SharePartition, ErrorCode]:
    """Wait until everything that was decided in these partitions is committed. Returns errors where that is impossible.

    This needs no task for each partition, since all futures are created first.
    """
    promises: dict[SharePartition, asyncio.Future[None] | None] = {}
    errors: dict[SharePartition, ErrorCode] = {}
    for share_partition in decided:
        try:
            promises[share_partition] = share_partition.promise()
        except ApiError as refused:
            errors[share_partition] = refused.error
    for share_partition, promise in promises.items():
        if promise is not None:
            try:
                await promise
            except ApiError as refused:
                errors[share_partition] = refused.error
    return errors


def confirmed(
    acknowledgements: Sequence[AcknowledgementBatch],
    results: Sequence[ErrorCode],
    errors: Mapping[SharePartition, ErrorCode],
) -> tuple[ErrorCode, ...]:
    """Return the results of acknowledgements, now that their partitions are committed or have ``errors``."""
    if not errors:
        return tuple(results)
    failed = {share_partition.key: error for share_partition, error in errors.items()}
    return tuple(failed.get(each.key, result) for each, result in zip(acknowledgements, results, strict=True))
