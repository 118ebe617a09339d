"""The groups of one partition of `__consumer_offsets` on the broker that leads it."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

import structlog
from msgspec.structs import replace

from ottla.broker.errors import ApiError
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.compression import Compression
from ottla.log.batch.markers import Marker, read_marker
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.environment.clock import Clock
from ottla.log.model import Offset
from ottla.protocol.committed_offsets import OffsetFetchRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse

from ..coordinator.hosted import CoordinatorContext
from ..coordinator.record_wire import BadCoordinatorRecord
from ..replication.replica import Replica
from .offsets import must_wait
from .outcome import GroupResult
from .record_codec import decode_record, encode_key, encode_value
from .records import GroupRecord
from .refusals import OneGroupRequest, coordinator_error, refusal
from .shard import GroupCoordinatorShard

log = structlog.get_logger(__name__)

STABLE_S = 0.5
"""How long a request for stable offsets waits for transactions to end. Kafka's clients ask again after fixed pauses."""


class GroupCoordinatorContext(CoordinatorContext[GroupCoordinatorShard, GroupRecord, OneGroupRequest, GroupResponse]):
    """One shard of groups in one leader epoch. ``state`` is valid only after ``loaded``."""

    what = "the group"

    def __init__(self, replica: Replica, state: GroupCoordinatorShard, clock: Clock, commit_timeout_s: float) -> None:
        super().__init__(replica, state, clock, commit_timeout_s)
        self._changed = asyncio.Event()  # set by the next append

    @staticmethod
    def encode(records: list[GroupRecord], now_ms: int) -> bytes:
        """See CoordinatorContext.encode."""
        return make_batch(records, now_ms)

    @staticmethod
    def decode(data: bytes) -> tuple[list[tuple[GroupRecord | Marker, int]], Offset]:
        """See CoordinatorContext.decode."""
        return decode_batches(data)

    def refusal(self, request: OneGroupRequest, error: ErrorCode, message: str) -> GroupResponse:
        """See CoordinatorContext.refusal."""
        return refusal(request, error, message)

    @staticmethod
    def append_error(error: ErrorCode) -> ErrorCode:
        """See CoordinatorContext.append_error."""
        return coordinator_error(error)

    # --- transactions ------------------------------------------------------------------------------------------------

    def append_marker(self, marker: Marker, *, raises_epoch: bool) -> Offset:
        """Append and replay the end of a transaction. See Replica.append_marker."""
        self.end = self.replica.append_marker(marker, raises_epoch=raises_epoch)
        self.state.replay(marker, self._clock.now_ms())
        self._note_change()
        return self.end

    def _append(self, records: list[GroupRecord]) -> None:
        super()._append(records)
        self._note_change()

    def _note_change(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def until_stable(self, request: OffsetFetchRequest) -> None:
        """Wait a moment if the request wants stable offsets, and a transaction may still change one of them."""
        with suppress(TimeoutError):
            async with asyncio.timeout(STABLE_S):
                while self.leads and must_wait(self.state.offsets, request):
                    await self._changed.wait()

    def close(self) -> None:
        """See CoordinatorContext.close."""
        super().close()
        self._note_change()

    def report_loaded(self, records: int, seconds: float) -> None:
        """See CoordinatorContext.report_loaded."""
        log.info(
            "groups.loaded",
            partition=str(self.replica.name),
            epoch=self.epoch,
            records=records,
            groups=len(self.state.groups),
            seconds=seconds,
        )

    def sweep(self) -> None:
        """Remove expired offsets and groups, until the log refuses a record."""
        for group_id in self.state.all_ids():
            if not self.leads or not self.loaded:
                return
            records = self.state.sweep(group_id, self._clock.now_ms())
            if records:
                try:
                    self.carry_out(GroupResult(records))
                except ApiError as refused:
                    log.warning("groups.not_swept", group=group_id, problem=str(refused))
                    return

    # --- metrics -----------------------------------------------------------------------------------------------------

    @property
    def members(self) -> int:
        """The number of members of all groups."""
        return sum(len(group.members) for group in self.state.groups.values())

    @property
    def rebalances(self) -> int:
        """The number of rebalances since the shard was loaded."""
        state = self.state
        return state.rebalances + state.classic.rebalances + state.share.rebalances + state.streams.rebalances


def make_batch(records: list[GroupRecord], now_ms: int) -> bytes:
    """Encode the records of one decision as a record batch. All belong to the same transaction, or to none."""
    builder = BatchBuilder(Compression.NONE)
    for record in records:
        value = None if record.value is None else encode_value(record.value)
        builder.append(encode_key(record.key), value, timestamp_ms=now_ms)
    if records[0].producer is None:
        return builder.build()
    return builder.build(*records[0].producer, transactional=True)


def decode_batches(data: bytes) -> tuple[list[tuple[GroupRecord | Marker, int]], Offset]:
    """Return the records and markers of whole batches with their timestamps, and the offset of the next batch."""
    decoded: list[tuple[GroupRecord | Marker, int]] = []
    offset = Offset(0)
    for batch in batches_in(data):
        offset = batch.next_offset
        if not batch.is_control:
            decoded += _decode_batch(batch)
        elif (marker := read_marker(batch)) is not None:
            decoded.append((marker, batch.max_timestamp))
    return decoded, offset


def _decode_batch(batch: RecordBatch) -> Iterator[tuple[GroupRecord, int]]:
    """Yield the records of a batch.

    Unreadable records are logged and skipped: a coordinator that did not start because of one would take down all its
    groups.
    """
    producer = None
    if batch.is_transactional and batch.producer_id is not None and batch.producer_epoch is not None:
        producer = batch.producer_id, batch.producer_epoch
    for record in batch.records():
        try:
            parsed = decode_record(record.key or b"", record.value)
        except BadCoordinatorRecord as error:
            log.error("groups.bad_record", offset=record.offset, problem=str(error))
            continue
        if parsed is not None:
            yield (parsed if producer is None else replace(parsed, producer=producer)), record.timestamp_ms
