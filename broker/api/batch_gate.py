"""Looks into the batches of topics that need it, before they are appended.

A compacted topic takes no records without a key, a topic with a ``compression.type`` stores batches in that codec, and
some topics refuse records without a schema. For this, the broker must decode the batch. A large or compressed one would
block the event loop, so it is handled in an executor, one at a time for each partition. Later batches of the partition
wait behind it, because a partition's batches are appended in the order in which they arrive.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ottla.log.batch.compression import Compression
from ottla.log.batch.recompression import recompressed
from ottla.log.batch.records import CODEC_MASK, RecordBatch
from ottla.log.batch.validation import check_keys
from ottla.log.config import LogConfig
from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.errors import CorruptBatch, InvalidBatch
from ottla.protocol.error_codes import ErrorCode

from ..replication.replica import Refused, Replica
from .schema_gate import Named, SchemaGate, named_in

ON_LOOP_BYTES_MAX = 8 << 10
"""An uncompressed batch of this size has about a thousand records at most. Checking and compressing them takes less
than a millisecond."""
WAITING_MAX = 10_000
"""Limit of a partition's waiting batches. Above it, producers get a retriable error."""

Then = Callable[[memoryview | Refused], None]

_CODECS: Mapping[str, Compression | None] = {
    "producer": None,
    "uncompressed": Compression.NONE,
    "gzip": Compression.GZIP,
    "snappy": Compression.SNAPPY,
    "lz4": Compression.LZ4,
    "zstd": Compression.ZSTD,
}
_LOW_ATTRIBUTES = 22  # position of the byte that has the codec


class BatchGate:
    """Checks and encodes batches as their topics demand.

    ``pass_through`` calls ``then`` with the batch to append, or with the reason why it is refused. If possible, it does
    so at once.
    """

    def __init__(self, run_blocking: RunBlocking, schemas: SchemaGate) -> None:
        self._run_blocking = run_blocking
        self._schemas = schemas
        self._waiting: WeakKeyDictionary[Replica, deque[tuple[memoryview, Then]]] = WeakKeyDictionary()
        self._tasks: set[asyncio.Task[None]] = set()

    def is_open(self, replica: Replica) -> bool:
        """Return whether all batches of this partition can be appended at once, as they are."""
        return replica.log.stores_as_sent and (not self._tasks or replica not in self._waiting)

    def pass_through(self, replica: Replica, batch: memoryview, then: Then) -> None:
        """Check and encode a batch, and call ``then`` with the outcome.

        A damaged batch passes: the log refuses it with a better reason.
        """
        if self.is_open(replica):
            then(batch)
            return
        queue = self._waiting.get(replica)
        config = replica.log.config
        if queue is None and _is_quick(batch, config):
            prepared = _prepared(batch, config)
            if prepared.schemas is None or self._schemas.knows(replica, prepared.schemas):
                then(prepared.outcome)
                return
        if queue is None:
            queue = self._waiting[replica] = deque()
            task = asyncio.create_task(self._drain(replica, queue), name=f"batches-{replica.name}")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        if len(queue) >= WAITING_MAX:
            then(
                Refused(
                    ErrorCode.REQUEST_TIMED_OUT,
                    f"{replica.name} has {WAITING_MAX} batches that must be checked first; try again",
                )
            )
            return
        queue.append((batch, then))

    async def _drain(self, replica: Replica, queue: deque[tuple[memoryview, Then]]) -> None:
        try:
            while queue:
                outcome = await self._look(replica, queue[0][0])
                queue.popleft()[1](outcome)
        finally:  # when the node stops too, every waiting producer gets an answer
            del self._waiting[replica]
            for _, then in queue:
                then(Refused(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} is no longer served by this broker"))

    async def _look(self, replica: Replica, batch: memoryview) -> memoryview | Refused:
        config = replica.log.config  # the topic's configs may have changed since the batch came
        if _is_quick(batch, config):
            prepared = _prepared(batch, config)
        else:
            prepared = await self._run_blocking(lambda: _prepared(batch, config))
        refused = None if prepared.schemas is None else await self._schemas.check(replica, prepared.schemas)
        return refused or prepared.outcome


def _is_quick(batch: memoryview, config: LogConfig) -> bool:
    codec = batch[_LOW_ATTRIBUTES] & CODEC_MASK if len(batch) > _LOW_ATTRIBUTES else Compression.NONE
    if not config.compacts and not config.checks_schemas and _CODECS[config.compression_type] in (None, codec):
        return True  # there is nothing to do
    return len(batch) <= ON_LOOP_BYTES_MAX and codec == Compression.NONE


class _Prepared(NamedTuple):
    """A batch that is ready to be appended, or the reason why it is refused.

    ``schemas`` lists the schemas that must be found in the registry first.
    """

    outcome: memoryview | Refused
    schemas: list[Named] | None = None


def _prepared(batch: memoryview, config: LogConfig) -> _Prepared:
    codec = _CODECS[config.compression_type]
    try:
        if config.compacts:
            check_keys(RecordBatch.parse(batch))
        schemas = named_in(batch, config) if config.checks_schemas else None
        return _Prepared(batch if codec is None else memoryview(recompressed(batch, codec)), schemas)
    except InvalidBatch as error:
        return _Prepared(Refused(ErrorCode.named(error.code), str(error)))
    except CorruptBatch:
        return _Prepared(batch)  # the header is damaged: the log refuses the batch with the exact reason
