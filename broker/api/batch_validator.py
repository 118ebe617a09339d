"""Validates the records of produced batches, and encodes them as their topic demands, before they are appended.

Every batch is validated, as in Kafka, because readers stop at a batch that they cannot decode.

A large batch would block the event loop, so it is handled in an executor, one at a time for each partition. Later
batches of the partition wait behind it, because a partition's batches are appended in the order in which they arrive.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import islice
from typing import NamedTuple
from weakref import WeakKeyDictionary

import structlog

from ottla.common.clock import Clock
from ottla.common.compiled import IS_COMPILED
from ottla.common.scheduling import RunBlocking
from ottla.log.batch.batch_format import CODEC_MASK, MAX_DECOMPRESSED_BYTES
from ottla.log.batch.compression import Compression
from ottla.log.batch.rebuilding import recompressed
from ottla.log.batch.records import RecordBatch
from ottla.log.batch.validation import (
    RECORD_ERRORS_MAX,
    BatchRules,
    InvalidRecords,
    validate_records,
    validated_header,
)
from ottla.log.errors import CorruptBatch, DecompressionLimitExceeded, LogError
from ottla.log.model import Buffer
from ottla.log.segment.key_entries import BatchKeys
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.frames import MAX_FRAME_BYTES
from ottla.protocol.key_hash import misplaced_keys
from ottla.raft.metadata.image import Operation, ResourceType

from ..errors import ApiError
from ..metrics.client_traffic import ClientName
from ..replication.replica import Replica
from ..resources.memory_budget import MemoryBudget
from .schema_validator import InvalidSchema, SchemaIdentifier, SchemaValidator, named_in, records_naming

log = structlog.get_logger(__name__)

ON_LOOP_BYTES_MAX = 32 << 10
"""Records of this size, after decompression, are validated and compressed in about a millisecond."""
WALKED_BYTES_MAX = 2 << 20
"""The compiled build validates uncompressed records of this size in about a millisecond."""
WALKED_KEYS_MAX = 5_000
"""It finds the partitions of so many keys in about a millisecond too."""
DECOMPRESSED_BYTES_MAX = 1 << 20
"""It decompresses and validates records of this size in about a millisecond, with any codec but gzip."""
RATIO_MAX = 32
"""A batch that expands more goes to a thread, so that a small request with many batches cannot block the event loop."""
UNRESERVED_BYTES_MAX = 4 << 20
WAITING_MAX = 10_000
"""Limit of a partition's waiting batches. Above it, producers get a retriable error."""
FAULTY_CLIENTS_MAX = 10_000

_GZIP = Compression.GZIP.value


class BatchSource:
    """A connection that sends batches. ``permits`` checks the client's permissions; None allows everything."""

    __slots__ = ("_permits", "client_id", "has_dropped", "host", "name")

    def __init__(
        self,
        host: str = "",
        client_id: str = "",
        permits: Callable[[Operation, ResourceType, str], bool] | None = None,
    ) -> None:
        self._permits = permits
        self.host = host
        self.client_id = client_id
        self.name: ClientName | None = None  # in the lists of a topic's clients; None for a node
        self.has_dropped = False  # a batch with acks=0 was refused

    def is_permitted(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        return self._permits is None or self._permits(operation, resource_type, name)


OnValidated = Callable[[RecordBatch | ApiError], None]

_CODECS: Mapping[str, Compression | None] = {
    "producer": None,
    "uncompressed": Compression.NONE,
    "gzip": Compression.GZIP,
    "snappy": Compression.SNAPPY,
    "lz4": Compression.LZ4,
    "zstd": Compression.ZSTD,
}


class _Prepared:
    """A batch that is ready to be appended, or the reason why it is refused.

    ``schemas`` lists the schemas that must be found in the registry first. ``is_faulty`` means that the batch has a
    defect for which the log itself does not check: invalid records, or a wrong timestamp in the header.
    """

    __slots__ = ("is_faulty", "outcome", "schemas")

    def __init__(
        self, outcome: RecordBatch | ApiError, schemas: list[SchemaIdentifier] | None = None, is_faulty: bool = False
    ) -> None:
        self.outcome = outcome
        self.schemas = schemas
        self.is_faulty = is_faulty


class _QueuedBatch(NamedTuple):
    batch: Buffer
    source: BatchSource
    was_tried: bool  # ``admit`` could not finish it on the event loop
    then: OnValidated


class BatchValidator:
    """Validates the produced batches of one node. ``counts`` has the number of batches by result, for the metrics.

    No stored batch is larger than ``batch_bytes_max``, because followers could not fetch a larger one.
    """

    def __init__(
        self,
        run_blocking: RunBlocking,
        schemas: SchemaValidator,
        clock: Clock,
        *,
        batch_bytes_max: int = MAX_FRAME_BYTES,
        memory: MemoryBudget | None = None,
    ) -> None:
        self._memory = memory
        self._run_blocking = run_blocking
        self._schemas = schemas
        self._clock = clock
        self._batch_bytes_max = batch_bytes_max
        self._faulty: dict[tuple[str, str], None] = {}  # the hosts and ids of the clients whose fault was logged
        self._waiting: WeakKeyDictionary[Replica, deque[_QueuedBatch]] = WeakKeyDictionary()
        self._tasks: set[asyncio.Task[None]] = set()
        self.counts = {"valid": 0, "corrected": 0, "refused": 0}

    def admit(self, replica: Replica, data: Buffer, source: BatchSource, now_ms: int) -> RecordBatch | ApiError | None:
        """Return the batch to append, or the reason why it is refused. None means that the caller must ``defer`` it.

        The batch is parsed, so that the log need not do this again.
        """
        if self._tasks and replica in self._waiting:
            return None
        prepared = self._prepare_on_loop(data, replica.log.rules, replica.partition, now_ms)
        if prepared is None or not (prepared.schemas is None or self._schemas.knows(replica, prepared.schemas)):
            return None
        return self._count(prepared, replica, source)

    def defer(self, replica: Replica, batch: Buffer, source: BatchSource, then: OnValidated) -> None:
        """Queue a batch for validation after ``admit`` has returned None. ``then`` is called with the outcome."""
        queue = self._waiting.get(replica)
        if queue is None:
            queue = self._waiting[replica] = deque([_QueuedBatch(batch, source, was_tried=True, then=then)])
            task = asyncio.create_task(self._drain(replica, queue), name=f"batches-{replica.name}")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        elif len(queue) >= WAITING_MAX:
            message = f"{replica.name} has {WAITING_MAX} batches that must be checked first; try again"
            then(ApiError(ErrorCode.REQUEST_TIMED_OUT, message))
        else:
            queue.append(_QueuedBatch(batch, source, was_tried=False, then=then))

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

    async def _outcome(self, replica: Replica, waiting: _QueuedBatch) -> RecordBatch | ApiError:
        batch, source, was_tried, _ = waiting
        rules = replica.log.rules  # the topic's configs may have changed since the batch came
        prepared = None if was_tried else self._prepare_on_loop(batch, rules, replica.partition, self._clock.now_ms())
        if prepared is None:
            prepared = await self._prepare_in_executor(batch, rules, replica.partition)
        if prepared.schemas is not None and (refused := await self._schemas.check(replica, prepared.schemas)):
            if isinstance(refused, InvalidSchema):
                await self._name_records(batch, refused)
            return refused
        return self._count(prepared, replica, source)

    async def _name_records(self, batch: Buffer, refused: InvalidSchema) -> None:
        """Name all records with the refused schema, or the producer would need a request to find each of them."""
        parsed = RecordBatch.parse(batch)
        if parsed.record_count > 1 and parsed.decompressed_bytes_max() <= UNRESERVED_BYTES_MAX:
            indexes = islice(records_naming(memoryview(batch), refused.named), RECORD_ERRORS_MAX)
            refused.record_errors = await self._run_blocking(lambda: [(index, refused.reason) for index in indexes])

    async def _prepare_in_executor(self, batch: Buffer, rules: BatchRules, partition: int) -> _Prepared:
        """Run ``_prepare`` in a thread. Memory is reserved first if the batch decompresses to more than a few MB."""
        now_ms = self._clock.now_ms()
        if self._memory is None:
            return await self._run_blocking(lambda: self._prepare_large(batch, rules, partition, now_ms))
        with suppress(DecompressionLimitExceeded):
            unreserved = max(len(batch), UNRESERVED_BYTES_MAX)
            return await self._run_blocking(lambda: self._prepare(batch, rules, partition, now_ms, unreserved))
        with self._memory.reservation("decompression") as reservation:
            await reservation.acquire(2 * max(RecordBatch.parse(batch).decompressed_bytes_max(), unreserved))
            return await self._run_blocking(lambda: self._prepare_large(batch, rules, partition, now_ms))

    def _count(self, prepared: _Prepared, replica: Replica, source: BatchSource) -> RecordBatch | ApiError:
        outcome = prepared.outcome
        is_refused = isinstance(outcome, ApiError)
        self.counts["refused" if is_refused else "corrected" if prepared.is_faulty else "valid"] += 1
        if prepared.is_faulty:
            problem = f"refused: {outcome}" if is_refused else "stored, with a corrected timestamp in its header"
            self._log_fault(source, replica, problem)
        return outcome

    def _log_fault(self, source: BatchSource, replica: Replica, problem: str) -> None:
        """Log only a client's first invalid batch, since some clients get every batch wrong."""
        if (client := (source.host, source.client_id)) in self._faulty:
            return
        if len(self._faulty) == FAULTY_CLIENTS_MAX:
            del self._faulty[next(iter(self._faulty))]
        self._faulty[client] = None
        log.warning(
            "produce.invalid_batch",
            host=source.host,
            client=source.client_id,
            partition=str(replica.name),
            problem=problem,
        )

    def _prepare_on_loop(self, data: Buffer, rules: BatchRules, partition: int, now_ms: int) -> _Prepared | None:
        """Validate and encode a batch on the event loop. Returns None if it is so large that it needs a thread."""
        batch = _parsed(data)
        max_bytes = ON_LOOP_BYTES_MAX if batch is None else _on_loop_bytes_max(batch, rules)
        if len(data) > max_bytes:
            return None
        try:
            return self._prepare(data if batch is None else batch, rules, partition, now_ms, max_bytes)
        except DecompressionLimitExceeded:
            return None

    def _prepare_large(self, batch: Buffer, rules: BatchRules, partition: int, now_ms: int) -> _Prepared:
        try:
            return self._prepare(batch, rules, partition, now_ms, MAX_DECOMPRESSED_BYTES)
        except DecompressionLimitExceeded:
            message = f"the records have more than {MAX_DECOMPRESSED_BYTES} bytes uncompressed; send smaller batches"
            return _Prepared(ApiError(ErrorCode.MESSAGE_TOO_LARGE, message), is_faulty=True)

    def _prepare(
        self, data: Buffer | RecordBatch, rules: BatchRules, partition: int, now_ms: int, max_bytes: int
    ) -> _Prepared:
        """Validate and encode a batch. Changes no state, so any thread may call it."""
        schemas, config = None, rules.config
        try:
            batch = validated_header(data, rules.max_message_bytes)
        except LogError as error:
            return _Prepared(ApiError(ErrorCode.named(error.code), str(error), info=error.info))
        try:
            stored = checked = validate_records(batch, rules, now_ms, max_bytes)
            if rules.needs_more and config.key_partitions > 1:
                _check_partition(batch, partition, config.key_partitions)
            if rules.needs_more and config.checks_schemas:
                schemas = named_in(memoryview(stored), config)
            if rules.needs_more and (codec := _CODECS[config.compression_type]) is not None:
                stored = recompressed(memoryview(stored), codec, config.compression_level)
        except DecompressionLimitExceeded:
            raise
        except LogError as error:
            record_errors = error.record_errors if isinstance(error, InvalidRecords) else ()
            return _Prepared(
                ApiError(ErrorCode.named(error.code), str(error), record_errors, info=error.info), is_faulty=True
            )
        if len(stored) > self._batch_bytes_max:
            message = f"the batch has {len(stored)} bytes in the topic's codec, which is more than frame.bytes.max"
            return _Prepared(ApiError(ErrorCode.MESSAGE_TOO_LARGE, message))
        ready = batch if stored is batch.buffer else RecordBatch.parse(stored)
        return _Prepared(ready, schemas, checked is not batch.buffer)


def _on_loop_bytes_max(batch: RecordBatch, rules: BatchRules) -> int:
    """Return the size of the records, after decompression, up to which this batch is handled on the event loop."""
    codec = batch.attributes & CODEC_MASK
    if not IS_COMPILED or (rules.needs_more and not _checks_few_keys(batch, rules)):
        return ON_LOOP_BYTES_MAX
    if not codec:
        return WALKED_BYTES_MAX
    if codec == _GZIP:
        return ON_LOOP_BYTES_MAX
    return max(ON_LOOP_BYTES_MAX, min(RATIO_MAX * batch.size_bytes, DECOMPRESSED_BYTES_MAX))


def _checks_few_keys(batch: RecordBatch, rules: BatchRules) -> bool:
    """Whether all that a batch needs beyond the walk over its records is a short check of its keys."""
    config = rules.config
    return not config.checks_schemas and config.compression_type == "producer" and batch.record_count <= WALKED_KEYS_MAX


_MISPLACED = (
    "the topic has key.index, and a key in partition {} belongs to partition {}. "
    "Name no partition, and use the partitioner of Kafka's Java client; in librdkafka: partitioner=murmur2_random"
)


def _check_partition(batch: RecordBatch, partition: int, partitions: int) -> None:
    """Raise InvalidRecords if a key belongs to another partition, where a lookup would not find this record."""
    errors: list[tuple[int, str]] = []
    reader, count = BatchKeys(batch), 0
    while not reader.is_done:
        reader.step()
        if homes := misplaced_keys(reader.keys, partition, partitions):
            for key, offset in zip(reader.keys, reader.offsets, strict=True):
                count += key in homes
                if key in homes and count <= RECORD_ERRORS_MAX:
                    errors.append((offset - batch.base_offset, _MISPLACED.format(partition, homes[key])))
    if errors:
        raise InvalidRecords("INVALID_RECORD", errors, count, batch.record_count, [])


def _parsed(data: Buffer) -> RecordBatch | None:
    """Parse ``data`` as exactly one batch. Returns None if it is malformed, which the full validation reports."""
    try:
        batch = RecordBatch(data, 0)
    except CorruptBatch:
        return None
    batch.buffer = data
    return batch if batch.size_bytes == len(data) else None
