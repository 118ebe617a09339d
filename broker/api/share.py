"""Handles the SDK's requests for the jobs of queues (share groups)."""

import asyncio

from ottla.common.cluster_clock import observed_s
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import (
    TAKE_TIMEOUT_S,
    WHOLE_KEY,
    BlockingKey,
    DeadJob,
    DescribedJobs,
    DescribeJobsRequest,
    DescribeJobsResponse,
    HeldJob,
    JobRequest,
    JobResponse,
    ResumeKeyRequest,
    ResumeKeyResponse,
    ReviveJobsRequest,
    ReviveJobsResponse,
    SettleJobsRequest,
    SettleJobsResponse,
    StopWaitingRequest,
    TakeJobsRequest,
    TakeJobsResponse,
    TakenJobs,
    TakeResult,
    WaitingStopped,
    shown_keys,
)

from ..errors import ApiError
from ..metrics.client_traffic import ClientName, acting_client
from ..peers.coordinator_messages import SharePartitionKey
from ..replication.replica_manager import ReplicaManager
from ..share.key_descriptions import count_blocked, describe_keys
from ..share.record_states import AcknowledgeType
from ..share.share_partition import SharePartition
from ..share.share_partition_manager import AcknowledgementBatch, ShareFetch, ShareFetchResult, SharePartitionManager

RESPONSE_BYTES_MAX = 4 << 20
HELD_SHOWN = 100
SCAN_S = 1.0
"""How long a description waits for the scan of the keys. The next description continues it."""
TRANSIT_S = 1.0
"""The part of a worker's timeout that is left for its request and the response to travel."""


class ShareApi:
    """Handles the requests of queue workers, using this broker's share partitions."""

    def __init__(self, manager: ReplicaManager, queues: SharePartitionManager) -> None:
        self._manager = manager
        self.queues = queues

    async def handle(self, request: JobRequest, bytes_max: int = RESPONSE_BYTES_MAX) -> tuple[JobResponse, list[bytes]]:
        """Return the response to a queue request, and its batches. Raises ApiError if the whole request is refused."""
        match request:
            case TakeJobsRequest():
                return await self._take(request, bytes_max)
            case SettleJobsRequest():
                keys = (SharePartitionKey(request.group_id, request.topic_id, n) for n in request.renewed_partitions)
                await self.queues.renew(keys, request.member_id)
                errors = await self.queues.acknowledge(_acknowledgements(request))
                return SettleJobsResponse(errors), []
            case StopWaitingRequest():
                self.queues.stop_waiting(request.wait_id)
                return WaitingStopped(), []
            case DescribeJobsRequest():
                keys_found: list[BlockingKey] = []
                until_s = asyncio.get_running_loop().time() + SCAN_S
                described = [await self._describe(request, each, keys_found, until_s) for each in request.partitions]
                return DescribeJobsResponse(tuple(described), shown_keys(keys_found)), []
            case ReviveJobsRequest():
                return ReviveJobsResponse(await self._revive_all(request)), []
            case ResumeKeyRequest():
                resumed = await asyncio.gather(*(self._resume(request, each) for each in request.partitions))
                return ResumeKeyResponse(tuple(resumed)), []

    # --- acquisition --------------------------------------------------------------------------------------------------

    async def _take(self, request: TakeJobsRequest, bytes_max: int) -> tuple[TakeJobsResponse, list[bytes]]:
        fetch = ShareFetch(
            tuple(SharePartitionKey(request.group_id, request.topic_id, number) for number in request.partitions),
            request.member_id,
            request.count,
            min(request.max_bytes, bytes_max, RESPONSE_BYTES_MAX),
            request.max_wait_ms / 1000,
            request.wait_id,
            timeout_s=request.max_wait_ms / 1000 + TAKE_TIMEOUT_S - TRANSIT_S,
        )
        fetched = await self.queues.acquire(fetch, _acknowledgements(request))
        self.note_delivered(fetched, acting_client())
        results = [self._refusal(request, key.partition, refused) for key, refused in fetched.refused.items()]
        results += [TakeResult(key.partition, ErrorCode.NONE) for key in fetched.available]
        batches: list[bytes] = []
        for share_partition, taken, parts in fetched.acquired_records:
            size = sum(map(len, parts))
            ranges = tuple(TakenJobs(*each) for each in taken)
            results.append(
                TakeResult(share_partition.key.partition, ErrorCode.NONE, size, share_partition.made_ms, ranges)
            )
            batches += parts
        deleted = self.queues.take_deleted(fetch.keys) if request.count else 0
        response = TakeJobsResponse(
            tuple(results), _lock_ms(fetched), fetched.acknowledged, fetched.is_throttled, deleted
        )
        return response, batches

    def note_delivered(self, fetched: ShareFetchResult, client: ClientName | None) -> None:
        """Count the batches of a share fetch as read by ``client``."""
        for share_partition, _, parts in fetched.acquired_records:
            self._manager.note_read(share_partition.replica, client, sum(map(len, parts)))

    def _refusal(self, request: TakeJobsRequest, partition: int, refused: ApiError) -> TakeResult:
        leader, epoch = self._manager.leader_of(request.topic_id, partition)
        return TakeResult(partition, refused.error, message=str(refused), leader=leader, leader_epoch=epoch)

    # --- administration ----------------------------------------------------------------------------------------------

    async def _describe(
        self, request: DescribeJobsRequest, partition: int, keys: list[BlockingKey], until_s: float
    ) -> DescribedJobs:
        """Return the state of one partition's jobs. Adds the keys with the most waiting jobs to ``keys``."""
        try:
            share_partition = self.queues.share_partition(
                SharePartitionKey(request.group_id, request.topic_id, partition)
            )
            in_flight = await share_partition.loaded()
            await share_partition.scan_keys(until_s)
            in_flight.count_keys()
            keys += await share_partition.replica.loader.read(describe_keys, share_partition, request.key)
            return await share_partition.replica.loader.read(_described, share_partition)
        except ApiError as refused:
            return DescribedJobs(partition, refused.error, str(refused))

    async def _resume(self, request: ResumeKeyRequest, partition: int) -> ErrorCode:
        try:
            share_partition = self.queues.share_partition(
                SharePartitionKey(request.group_id, request.topic_id, partition)
            )
            in_flight = await share_partition.loaded()
            if request.key not in in_flight.keys.postponed:
                return ErrorCode.INVALID_RECORD_STATE
            # A new leader must find the key's delayed jobs first.
            await share_partition.scan_keys(asyncio.get_running_loop().time() + SCAN_S)
            in_flight.end_postponement(request.key, self.queues.clock.now_ms())
            share_partition.state_changed()
            await share_partition.committed()
        except ApiError as refused:
            return refused.error
        return ErrorCode.NONE

    async def _revive_all(self, request: ReviveJobsRequest) -> tuple[ErrorCode, ...]:
        by_partition: dict[int, list[DeadJob]] = {}
        for job in request.jobs:
            by_partition.setdefault(job.partition, []).append(job)
        results = {
            number: iter(await self._revive(SharePartitionKey(request.group_id, request.topic_id, number), jobs))
            for number, jobs in by_partition.items()
        }
        return tuple(next(results[job.partition]) for job in request.jobs)

    async def _revive(self, key: SharePartitionKey, jobs: list[DeadJob]) -> list[ErrorCode]:
        """Revive dead jobs, and return an error code for each. Reviving all at once keeps an ordered queue's order."""
        try:
            share_partition = self.queues.share_partition(key)
            in_flight = await share_partition.loaded()
            log_start, now_ms = share_partition.replica.log.log_start_offset, self.queues.clock.now_ms()
            results = []
            for job in jobs:
                if job.offset < log_start:
                    results.append(ErrorCode.OFFSET_OUT_OF_RANGE)
                elif in_flight.revive(Offset(job.offset), job.taking, now_ms):
                    results.append(ErrorCode.NONE)
                else:
                    results.append(ErrorCode.INVALID_RECORD_STATE)
            share_partition.state_changed()
            await share_partition.committed()
        except ApiError as refused:
            return [refused.error] * len(jobs)
        return results


def _acknowledgements(request: TakeJobsRequest | SettleJobsRequest) -> list[AcknowledgementBatch]:
    return [
        AcknowledgementBatch(
            SharePartitionKey(request.group_id, request.topic_id, item.partition),
            item.first,
            item.last,
            AcknowledgeType(item.how.removesuffix(WHOLE_KEY)),
            item.taking,
            item.made_ms,
            None,
            item.delay_ms,
            item.reason,
            item.how.endswith(WHOLE_KEY),
        )
        for item in request.settled
    ]


def _lock_ms(fetched: ShareFetchResult) -> int:
    return min(
        (int(share_partition.limits().lock_s * 1000) for share_partition, _, _ in fetched.acquired_records), default=0
    )


def _described(share_partition: SharePartition) -> DescribedJobs:
    jobs = share_partition.in_flight
    assert jobs is not None
    now_s, now_ms = observed_s(share_partition.clock), share_partition.clock.now_ms()
    held = [
        HeldJob(offset, job.attempts, max(0, int(((job.until_s or now_s) - now_s) * 1000)), job.member)
        for offset, job in jobs.acquired_records()
    ]
    return DescribedJobs(
        partition=share_partition.key.partition,
        error=ErrorCode.NONE,
        start=jobs.start,
        end=share_partition.replica.high_watermark,
        waiting=jobs.count_waiting(
            share_partition.replica.log.log_start_offset, share_partition.replica.high_watermark, now_ms
        ),
        held_count=jobs.held,
        delayed=jobs.count_delayed(now_ms),
        dying=len(jobs.archiving),
        oldest_ms=share_partition.reader.timestamp_ms(share_partition.first_unfinished),
        held=tuple(sorted(held, key=lambda each: each.left_ms)[:HELD_SHOWN]),
        blocked=count_blocked(jobs),
        is_stalled=jobs.is_full and (jobs.end < share_partition.replica.high_watermark or jobs.buckets.size > 0),
    )
