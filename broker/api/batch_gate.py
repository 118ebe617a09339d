"""Validates the records of produced batches, and encodes them as their topic demands, before they are appended.

Every batch is validated if it must be compressed anew, or if its topic has a rule for records: compaction needs keys,
and some topics a schema or recent timestamps. record_sampling.py chooses among the other batches.

A large batch would block the event loop, so it is handled in an executor, one at a time for each partition. Later
batches of the partition wait behind it, because a partition's batches are appended in the order in which they arrive.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ottla.broker.errors import ApiError
from ottla.log.batch.batch_format import CODEC_MASK, MAX_DECOMPRESSED_BYTES
from ottla.log.batch.compression import Compression
from ottla.log.batch.recompression import recompressed
from ottla.log.batch.record_validation import InvalidRecords, needs_validation, validate_records
from ottla.log.batch.records import RecordBatch
from ottla.log.batch.validation import validated_header
from ottla.log.config import LogConfig
from ottla.log.environment.clock import Clock
from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.errors import CorruptBatch, DecompressionLimitExceeded, LogError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.frames import MAX_FRAME_BYTES

from ..concurrency.memory_budget import MemoryBudget
from ..replication.replica import Replica
from .record_sampling import BatchSource, RecordSampler
from .schema_gate import SchemaIdentifier, SchemaValidator, named_in

ON_LOOP_BYTES_MAX = 32 << 10
"""Records of this size, after decompression, are validated and compressed in about a millisecond."""
UNRESERVED_BYTES_MAX = 4 << 20
WAITING_MAX = 10_000
"""Limit of a partition's waiting batches. Above it, producers get a retriable error."""

OnValidated = Callable[[memoryview | ApiError], None]

_CODECS: Mapping[str, Compression | None] = {
    "producer": None,
    "uncompressed": Compression.NONE,
    "gzip": Compression.GZIP,
    "snappy": Compression.SNAPPY,
    "lz4": Compression.LZ4,
    "zstd": Compression.ZSTD,
}


class _Prepared(NamedTuple):
    """A batch that is ready to be appended, or the reason why it is refused.

    ``schemas`` lists the schemas that must be found in the registry first. ``is_faulty`` means that validation has
    found what the log would not have noticed: invalid records, or a wrong timestamp in the header.
    """

    outcome: memoryview | ApiError
    schemas: list[SchemaIdentifier] | None = None
    is_faulty: bool = False


class _QueuedBatch(NamedTuple):
    batch: memoryview
    source: BatchSource
    is_selected: bool  # False: the sampler has not seen it yet
    then: OnValidated


class BatchValidator:
    """The validation of one node. ``counts`` has the number of batches by result, for the metrics.

    No stored batch has more than ``batch_bytes_max``, because followers could not fetch it.
    """

    def __init__(
        self,
        run_blocking: RunBlocking,
        schemas: SchemaValidator,
        clock: Clock,
        *,
        validates_all: bool = False,
        batch_bytes_max: int = MAX_FRAME_BYTES,
        memory: MemoryBudget | None = None,
    ) -> None:
        self._memory = memory
        self._run_blocking = run_blocking
        self._schemas = schemas
        self._clock = clock
        self._batch_bytes_max = batch_bytes_max
        self._sampler = RecordSampler(clock.monotonic, validates_all=validates_all)
        self._waiting: WeakKeyDictionary[Replica, deque[_QueuedBatch]] = WeakKeyDictionary()
        self._tasks: set[asyncio.Task[None]] = set()
        self.counts = Counter({"valid": 0, "corrected": 0, "refused": 0, "skipped": 0})

    def admit(self, replica: Replica, batch: memoryview, source: BatchSource) -> memoryview | ApiError | None:
        """Return the batch to append, or the reason why it is refused. None means that the caller must ``defer`` it."""
        if self._tasks and replica in self._waiting:
            return None
        if not self._is_selected(replica, batch, source):
            return batch
        prepared = self._prepare_on_loop(batch, replica.log.config)
        if prepared is None or not (prepared.schemas is None or self._schemas.knows(replica, prepared.schemas)):
            return None
        return self._count(prepared, replica, source)

    def defer(self, replica: Replica, batch: memoryview, source: BatchSource, then: OnValidated) -> None:
        """Call ``then`` with the outcome of a batch that ``admit`` has just returned None for."""
        queue = self._waiting.get(replica)
        if queue is None:
            queue = self._waiting[replica] = deque([_QueuedBatch(batch, source, True, then)])
            task = asyncio.create_task(self._drain(replica, queue), name=f"batches-{replica.name}")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        elif len(queue) >= WAITING_MAX:
            message = f"{replica.name} has {WAITING_MAX} batches that must be checked first; try again"
            then(ApiError(ErrorCode.REQUEST_TIMED_OUT, message))
        else:
            queue.append(_QueuedBatch(batch, source, False, then))

    def _is_selected(self, replica: Replica, data: memoryview, source: BatchSource) -> bool:
        try:
            batch = RecordBatch.parse(data)
        except CorruptBatch:
            return True
        config = replica.log.config
        if not replica.log.stores_as_sent and (
            config.has_record_rules or _CODECS[config.compression_type] != batch.attributes & CODEC_MASK
        ):
            return True
        if self._sampler.selects(source, batch) or needs_validation(batch, config, self._clock.now_ms()):
            return True
        self.counts["skipped"] += 1
        return False

    async def _drain(self, replica: Replica, queue: deque[_QueuedBatch]) -> None:
        try:
            while queue:
                outcome = await self._outcome(replica, queue[0])
                queue.popleft().then(outcome)
        finally:  # when the node stops too, every waiting producer gets a response
            del self._waiting[replica]
            for waiting in queue:
                message = f"{replica.name} is no longer served by this broker"
                waiting.then(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, message))

    async def _outcome(self, replica: Replica, waiting: _QueuedBatch) -> memoryview | ApiError:
        batch, source, is_selected, _ = waiting
        config = replica.log.config  # the topic's configs may have changed since the batch came
        if not is_selected and not self._is_selected(replica, batch, source):
            return batch
        prepared = self._prepare_on_loop(batch, config)
        if prepared is None:
            prepared = await self._prepare_in_executor(batch, config)
        if prepared.schemas is not None and (refused := await self._schemas.check(replica, prepared.schemas)):
            return refused
        return self._count(prepared, replica, source)

    async def _prepare_in_executor(self, batch: memoryview, config: LogConfig) -> _Prepared:
        """Each thread may decompress a few megabytes. More than that needs a reservation."""
        now_ms = self._clock.now_ms()
        if self._memory is None:
            return await self._run_blocking(lambda: self._prepare_large(batch, config, now_ms))
        with suppress(DecompressionLimitExceeded):
            unreserved = max(len(batch), UNRESERVED_BYTES_MAX)
            return await self._run_blocking(lambda: self._prepare(batch, config, now_ms, unreserved))
        with self._memory.reservation("decompression") as reservation:
            await reservation.acquire(2 * max(RecordBatch.parse(batch).decompressed_bytes_max(), unreserved))
            return await self._run_blocking(lambda: self._prepare_large(batch, config, now_ms))

    def _count(self, prepared: _Prepared, replica: Replica, source: BatchSource) -> memoryview | ApiError:
        outcome = prepared.outcome
        is_refused = isinstance(outcome, ApiError)
        self.counts["refused" if is_refused else "corrected" if prepared.is_faulty else "valid"] += 1
        if prepared.is_faulty:
            problem = f"refused: {outcome}" if is_refused else "stored, with a corrected timestamp in its header"
            self._sampler.note_faulty(source, str(replica.name), problem)
        return outcome

    def _prepare_on_loop(self, batch: memoryview, config: LogConfig) -> _Prepared | None:
        """Return None if the batch is too large for the event loop."""
        if len(batch) > ON_LOOP_BYTES_MAX:
            return None
        try:
            return self._prepare(batch, config, self._clock.now_ms(), ON_LOOP_BYTES_MAX)
        except DecompressionLimitExceeded:
            return None

    def _prepare_large(self, batch: memoryview, config: LogConfig, now_ms: int) -> _Prepared:
        try:
            return self._prepare(batch, config, now_ms, MAX_DECOMPRESSED_BYTES)
        except DecompressionLimitExceeded:
            message = f"the records have more than {MAX_DECOMPRESSED_BYTES} bytes uncompressed; send smaller batches"
            return _Prepared(ApiError(ErrorCode.MESSAGE_TOO_LARGE, message), is_faulty=True)

    def _prepare(self, data: memoryview, config: LogConfig, now_ms: int, max_bytes: int) -> _Prepared:
        """Validate and encode a batch. Changes no state, so any thread may call it."""
        codec = _CODECS[config.compression_type]
        try:
            batch = validated_header(data, config.max_message_bytes)
        except LogError as error:
            return _Prepared(ApiError(ErrorCode.named(error.code), str(error)))
        try:
            stored = memoryview(checked := validate_records(batch, config, now_ms, max_bytes))
            schemas = named_in(stored, config) if config.checks_schemas else None
            if codec is not None:
                stored = memoryview(recompressed(stored, codec, config.compression_level))
        except DecompressionLimitExceeded:
            raise
        except LogError as error:
            record_errors = error.record_errors if isinstance(error, InvalidRecords) else ()
            return _Prepared(ApiError(ErrorCode.named(error.code), str(error), record_errors), is_faulty=True)
        if len(stored) > self._batch_bytes_max:
            message = f"the batch has {len(stored)} bytes in the topic's codec, which is more than frame.bytes.max"
            return _Prepared(ApiError(ErrorCode.MESSAGE_TOO_LARGE, message))
        return _Prepared(stored, schemas, checked is not batch.buffer)
