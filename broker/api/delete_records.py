"""The request DeleteRecords: it raises the log start offset of partitions.

The response is sent once every live replica has the new log start (Kafka's low watermark) and this broker has written
it to disk. So deleted records do not come back with another leader or a restart.
"""

import asyncio

from ottla.broker.errors import ApiError
from ottla.log.model import Offset
from ottla.protocol.dry_runs import ValidateDeleteRecordsRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsResult,
)

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager

WAIT_S_MAX = 300.0
"""Limit of the time that a request can wait for the followers."""


async def delete_records(manager: ReplicaManager, request: DeleteRecordsRequest) -> DeleteRecordsResponse:
    """Delete records as requested. Returns one result per partition, in order."""
    validate_only = isinstance(request, ValidateDeleteRecordsRequest)
    pending = [_Trim(manager, target, validate_only) for target in request.partitions]  # all before any waiting
    try:
        if any(trim.wanted is not None for trim in pending):
            await manager.run_blocking(manager.logs.checkpoint_log_starts)
    except OSError as error:
        for trim in pending:
            trim.refuse(ErrorCode.KAFKA_STORAGE_ERROR, f"the log start offset cannot be written to disk: {error}")
    timeout_s = min(request.timeout_ms / 1000, WAIT_S_MAX)
    return DeleteRecordsResponse(tuple(await asyncio.gather(*(trim.finish(timeout_s) for trim in pending))))


class _Trim:
    """One partition of a request. ``wanted`` is its new log start offset, or None if the result is known."""

    def __init__(self, manager: ReplicaManager, target: DeleteRecordsPartition, validate_only: bool) -> None:
        self.wanted: Offset | None = None
        self._manager = manager
        self._target = target
        self._news = asyncio.Event()
        try:
            self._replica = manager.require(target.topic_id, target.partition)
            offset = None if target.offset is None else Offset(target.offset)
            wanted = self._replica.delete_below(offset, validate_only=validate_only)
        except ApiError as refused:
            self._result = self._refusal(refused.error, str(refused))
            return
        if validate_only:
            start = max(wanted, self._replica.log.log_start_offset)
            self._result = DeleteRecordsResult(target.topic_id, target.partition, ErrorCode.NONE, start)
        else:
            self.wanted = wanted

    def readable(self, replica: Replica) -> None:
        """Check the low watermark again: it may have risen, or the role changed."""
        self._news.set()

    def refuse(self, error: ErrorCode, message: str) -> None:
        """Answer with this error, unless there is one already."""
        if self.wanted is not None:
            self.wanted, self._result = None, self._refusal(error, message)

    async def finish(self, timeout_s: float) -> DeleteRecordsResult:
        """Return the result once every live replica's log starts at the new offset, or after ``timeout_s``."""
        if self.wanted is None:
            return self._result
        self._replica.watch_trims(self)
        try:
            async with asyncio.timeout(timeout_s):
                while (low := self._replica.low_watermark(self._manager.may_join_isr)) < self.wanted:
                    self._news.clear()
                    await self._news.wait()
        except TimeoutError:
            return self._refusal(ErrorCode.REQUEST_TIMED_OUT, "not all live replicas deleted the records in time")
        except ApiError as refused:
            return self._refusal(refused.error, str(refused))
        finally:
            self._replica.unwatch(self)
        return DeleteRecordsResult(self._target.topic_id, self._target.partition, ErrorCode.NONE, low)

    def _refusal(self, error: ErrorCode, message: str) -> DeleteRecordsResult:
        leader, _ = self._manager.leader_of(self._target.topic_id, self._target.partition)
        return DeleteRecordsResult(self._target.topic_id, self._target.partition, error, message=message, leader=leader)
